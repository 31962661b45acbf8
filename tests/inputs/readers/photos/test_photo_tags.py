"""Fractions of a second in EXIF."""

from pathlib import Path

import pytest

from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files.photo_files import exif_block, write_photo


@pytest.mark.parametrize(
    ("original", "changed", "microsecond"),
    [(None, "2024:06:01 08:12:03", 750_000), ("25", "2024:06:01 08:12:03", 250_000), (None, "2025:01:01 10:00:00", 0)],
)
def test_subsec_time_counts_unless_it_is_that_of_an_edit(
    tmp_path: Path, original: str | None, changed: str, microsecond: int
) -> None:
    exif = exif_block(taken="2024:06:01 08:12:03", x9290="75", x9291=original)
    exif[0x0132] = changed
    assert read_photo(str(write_photo(tmp_path / "a.jpg", exif=exif))).time.microsecond == microsecond

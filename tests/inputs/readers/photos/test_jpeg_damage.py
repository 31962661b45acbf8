"""A JPEG with a hole is not usable, and one with a quirk of its camera is."""

import io
from pathlib import Path

import cv2
import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.inputs.images.cache import store_copies
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_reduced
from tests.support.ingesting import flight, ingest

END = b"\xff\xd9"
NOISE = np.random.default_rng(0).bytes(1024)


def picture() -> np.ndarray:
    return cv2.resize(np.random.default_rng(0).integers(0, 256, (120, 160, 3), np.uint8), (320, 240))


def encode(pixels: np.ndarray, **options: object) -> bytes:
    stream = io.BytesIO()
    Image.fromarray(pixels).save(stream, "JPEG", quality=95, **options)
    return stream.getvalue()


def with_hole(data: bytes, hole: bytes, start: int) -> bytes:
    return data[:start] + hole + data[start + len(hole) :]


QUIRKS = {
    "none": lambda data: data,
    "bytes in the header": lambda data: data.replace(b"\xff\xdb", b"\0\1\2\xff\xdb", 1),
    "scan of Samsung": lambda data: data.replace(b"\x03\x11\x00\x3f\x00", b"\x03\x11\x00\x00\x00", 1),
    "JFIF 2": lambda data: data.replace(b"JFIF\0\1", b"JFIF\0\2", 1),
    "a few bytes before the end": lambda data: data[:-2] + bytes(range(1, 30)) + END,
    "zeros before the end": lambda data: data[:-2] + bytes(3000) + END,
    "second picture": lambda data: data + bytes(700) + data,
}


@pytest.mark.parametrize("quirk", QUIRKS)
@pytest.mark.parametrize("hole", [bytes(512), bytes(4096), b"\xff" * 2048, NOISE], ids=len)
def test_a_quirk_is_no_damage_and_hides_none(quirk: str, hole: bytes) -> None:
    whole = encode(picture())
    data = QUIRKS[quirk](whole)
    assert (data == whole) == (quirk == "none")
    assert np.array_equal(decode_reduced(data, 320), Image.open(io.BytesIO(whole)))
    with pytest.raises(UnusablePhotoError, match="damaged"):
        decode_reduced(with_hole(data, hole, len(whole) // 4), 320)


@pytest.mark.parametrize("options", [{}, {"optimize": True}, {"progressive": True}, {"restart_marker_rows": 1}])
def test_zeros_are_found_wherever_they_are(options: dict[str, object]) -> None:
    data = encode(picture(), **options)
    # The last scan of a progressive file has only the lowest bits, and zeros are valid there.
    end = data.rindex(b"\xff\xda") if "progressive" in options else len(data)
    for start in range(2000, end - 2000, 1500):
        with pytest.raises(UnusablePhotoError, match="damaged"):
            decode_reduced(with_hole(data, bytes(512), start), 1)


def test_the_zeros_of_a_flat_area_are_no_hole() -> None:
    pixels = np.zeros((1200, 1600, 3), np.uint8)
    pixels[-32:, -32:] = picture()[:32, :32]
    data = encode(pixels, optimize=True)
    assert bytes(4096) in data
    assert np.array_equal(decode_reduced(data, 1600), Image.open(io.BytesIO(data)))


@pytest.mark.parametrize("mode", ["L", "CMYK"])
def test_other_colour_spaces_are_read(mode: str) -> None:
    stream = io.BytesIO()
    Image.fromarray(picture()).convert(mode).save(stream, "JPEG")
    expected = np.asarray(Image.open(stream).convert("RGB"), int)
    assert np.abs(decode_reduced(stream.getvalue(), 320) - expected).max() <= 2


def test_the_preview_of_an_earlier_release_does_not_vouch_for_a_photo(tmp_path: Path) -> None:
    (tmp_path / "previews").mkdir()
    (tmp_path / "previews" / "abc.jpg").write_bytes(encode(picture()))
    with pytest.raises(UnusablePhotoError, match="damaged"):
        store_copies(tmp_path, "abc", with_hole(encode(picture()), bytes(4096), 9000))


def test_ingest_names_a_damaged_photo_and_leaves_it_out(tmp_path: Path) -> None:
    (flight(tmp_path) / "DJI_0002.JPG").write_bytes(with_hole(encode(picture()), bytes(4096), 9000))
    found = ingest(tmp_path)
    assert [row["usable"] for row in found.rows("frames") if row["frame_id"] == "DJI_0002"] == [False]
    assert "DJI_0002.JPG" in found.warnings[0]
    assert "damaged" in found.warnings[0]

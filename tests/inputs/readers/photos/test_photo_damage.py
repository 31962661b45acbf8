"""Damaged photos through everything that reads them: tags, wholeness, pixels. Never a crash, a hang or much memory."""

from __future__ import annotations

import io
import multiprocessing
import resource
import sys
import time
from collections import Counter
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.images.reading import read_colour, read_grey
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files.photo_files import GIMBAL, exif_block, xmp_packet
from tests.support.fuzzing import mutations, mutations_wanted

SLOWEST_S = 5.0
MOST_BYTES = 1 << 30
_TAGS = {**GIMBAL, "RelativeAltitude": "+40.00", "DewarpData": "2024-05-01;370,372,1,-2,-0.1,0.01,0,0,0"}


def picture() -> np.ndarray:
    v, u = np.mgrid[:120, :160]
    return np.stack([u + v, 255 - u, (u * v) % 256], axis=-1).clip(0, 255).astype(np.uint8)


def jpeg() -> bytes:
    out = io.BytesIO()
    block = exif_block(maker={"CameraYaw": 1.0, "CameraPitch": -90.0, "CameraRoll": 0.0, "Yaw": 3.0})
    Image.fromarray(picture()).save(out, "JPEG", exif=block, xmp=xmp_packet(_TAGS))
    return out.getvalue()


def tiff(compression: str, *, deep: bool = False) -> bytes:
    out = io.BytesIO()
    image = Image.fromarray(picture()[..., 0].astype(np.uint16) << 4 if deep else picture())
    image.save(out, "TIFF", compression=compression, exif=exif_block())
    return out.getvalue()


SOURCES = {
    "jpeg": jpeg,
    "tiff": lambda: tiff("raw"),
    "tiff_lzw": lambda: tiff("tiff_lzw"),
    "tiff_deflate": lambda: tiff("tiff_adobe_deflate"),
    "tiff_jpeg": lambda: tiff("jpeg"),
    "tiff_16_bit": lambda: tiff("raw", deep=True),
}


def read_all(path: Path, data: bytes, count: int, number: Synchronized[int], results: multiprocessing.Queue) -> None:
    """Reads every mutation, in a process of its own: an abort of a library would end the tests."""
    outcomes: Counter[str] = Counter()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    slowest = 0.0
    for at, mutated in enumerate(mutations(data, count)):
        number.value = at
        path.write_bytes(mutated)
        began = time.process_time()
        outcomes[outcome(path)] += 1
        slowest = max(slowest, time.process_time() - began)
    grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) << 10
    results.put((dict(outcomes), slowest, grown))


def outcome(path: Path) -> str:
    """What ingest takes, later stages can decode."""
    record = read_photo(str(path))
    try:
        grey, colour = read_grey(path), read_colour(path)
    except InputError:
        assert not record.width, "ingest takes what cannot be decoded"
        return "refused"
    assert colour.shape == (*grey.shape, 3)
    if not record.width:
        return "refused by ingest"
    assert grey.shape == (record.height, record.width)
    return "read"


@pytest.mark.fuzz
@pytest.mark.slow
@pytest.mark.parametrize("kind", SOURCES)
def test_damaged_photos(tmp_path: Path, kind: str) -> None:
    count = mutations_wanted()
    context = multiprocessing.get_context("forkserver" if sys.platform == "linux" else "spawn")
    number, results = context.Value("i", -1), context.Queue()
    process = context.Process(
        target=read_all, args=(tmp_path / f"DJI_0001.{kind[:4]}", SOURCES[kind](), count, number, results)
    )
    process.start()
    last, since = -2, time.monotonic()
    while process.is_alive():
        process.join(0.2)
        if number.value != last:
            last, since = number.value, time.monotonic()
        elif last >= 0 and time.monotonic() - since > 4 * SLOWEST_S:
            process.kill()
            pytest.fail(f"mutation {last} hangs")
    assert process.exitcode == 0, f"mutation {number.value} ended the process ({process.exitcode})"
    outcomes, slowest, grown = results.get(timeout=10)
    sys.stdout.write(f"{kind}: {outcomes}, slowest {slowest:.2f} s, {grown >> 20} MiB\n")
    assert sum(outcomes.values()) == count
    assert slowest < SLOWEST_S
    assert grown < MOST_BYTES

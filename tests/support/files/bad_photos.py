"""Files that are named like photos but cannot be used."""

import struct
import zlib
from pathlib import Path

import numpy as np
from PIL import Image

from tests.support.files.photo_files import GIMBAL, exif_block, write_photo


def truncated(path: Path) -> None:
    data = write_photo(path, size=(400, 300)).read_bytes()
    path.write_bytes(data[: len(data) * 2 // 3])


def cut_in_the_header(path: Path) -> None:
    path.write_bytes(write_photo(path).read_bytes()[:300])


def bomb(path: Path, side: int = 30000) -> None:
    """A PNG of 900 megapixels in a few hundred bytes."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    header = struct.pack(">IIBBBBB", side, side, 8, 0, 0, 0, 0)
    path.write_bytes(
        b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(b"\0" * 99)) + chunk(b"IEND", b"")
    )


def small_bomb(path: Path) -> None:
    """A PNG of 169 megapixels, within every decoder's limit, in a hundred bytes."""
    bomb(path, side=13000)


def postscript(path: Path) -> None:
    """Pillow would start Ghostscript for it."""
    path.write_bytes(b"%!PS-Adobe-3.0 EPSF-3.0\n%%BoundingBox: 0 0 80 60\n%%EndComments\nshowpage\n%%EOF\n")


def float_tiff(path: Path) -> None:
    Image.fromarray(np.full((60, 80), np.nan, np.float32)).save(path, "TIFF")


def tiff_without_its_end(path: Path) -> None:
    """Pillow reads it without a word when a damaged tag says that a strip is one row; OpenCV does not."""
    Image.new("RGB", (80, 60), (90, 120, 60)).save(path, "TIFF")
    data = path.read_bytes()
    entry = data.index(struct.pack("<HHI", 278, 4, 1))
    path.write_bytes((data[: entry + 8] + struct.pack("<I", 1) + data[entry + 12 :])[: len(data) // 2])


BAD = {
    "tiff": (tiff_without_its_end, "cannot be decoded"),
    "small_bomb": (small_bomb, "cannot hold 13000 x 13000 px"),
    "postscript": (postscript, "not an image"),
    "webp": (lambda path: Image.new("RGB", (80, 60)).save(path, "WEBP"), "not an image"),
    "float": (float_tiff, "no pixel has a value"),
    "empty": (lambda path: path.touch(), "0 bytes"),
    "text": (lambda path: path.write_text("this is a text, not a photo\n" * 9), "not an image"),
    "truncated": (truncated, "truncated"),
    "header": (cut_in_the_header, "copy it again"),
    "bomb": (bomb, "megapixels"),
    "no_gps": (lambda path: write_photo(path, exif=exif_block(place=None)), "no GPS position"),
    "no_tags": (lambda path: write_photo(path, xmp=None, exif=exif_block(place=None, x920A=None)), "no GPS position"),
    "null_island": (
        lambda path: write_photo(path, exif=exif_block(place={"latitude": 0.0, "longitude": 0.0, "altitude": 5.0})),
        "(0, 0)",
    ),
    "nan": (lambda path: write_photo(path, xmp=dict.fromkeys(GIMBAL, "nan")), "no camera attitude"),
    "no_height": (
        lambda path: write_photo(path, exif=exif_block(gps={5: b"\x00", 6: 0}, place=None)),
        "no GPS position",
    ),
}

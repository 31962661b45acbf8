"""Puts tags and compressed blocks into a TIFF file, in the order that GDAL's driver COG documents.

All directories come first. The blocks follow from the smallest overview to the raster, each with its mask.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import numpy as np

from epitransfer.pipeline.products.rasters.tiff_blocks import BLOCK_CELLS, Block, BlockLayout, BlockPlace

# By the number of a tag: the type of its values, and their bytes.
_Tags = dict[int, tuple[int, bytes]]
_SHORT, _LONG, _LONG8 = 3, 4, 16
_TYPE_BYTES = {1: 1, 2: 1, _SHORT: 2, _LONG: 4, 5: 8, 7: 1, 12: 8, _LONG8: 8}
_KIND, _WIDTH, _HEIGHT, _OFFSETS, _SIZES, _JPEG_TABLES, NO_DATA_TAG = 254, 256, 257, 324, 325, 347, 42113
_IS_OVERVIEW, _IS_MASK = 1, 4
# From here on, tags give the place and the meaning of the raster. Overviews do not repeat them.
_FIRST_PRIVATE = 32768
# One bit, Deflate, a mask, one band, interleaved; the size of blocks.
_MASK_TAGS = {258: 1, 259: 8, 262: 4, 277: 1, 284: 1, 322: BLOCK_CELLS, 323: BLOCK_CELLS}
_STRUCTURE = (
    "LAYOUT=IFDS_BEFORE_DATA\nBLOCK_ORDER=ROW_MAJOR\nBLOCK_LEADER=SIZE_AS_UINT4\n"
    "BLOCK_TRAILER=LAST_4_BYTES_REPEATED\nKNOWN_INCOMPATIBLE_EDITION=NO\n "
)
# With more bytes in its blocks, a file is a BigTIFF.
_MOST_CLASSIC_BYTES = 4_000_000_000


def write_tiff(
    path: Path,
    model: bytes,
    layout: BlockLayout,
    sizes: Mapping[BlockPlace, Sequence[int]],
    read: Callable[[BlockPlace], Block],
) -> None:
    """Writes a file with the tags of `model`, a small classic TIFF. `sizes` are those of what `read` gives."""
    levels = [layout.list_blocks(level) for level in range(len(layout.shapes))]
    order = [place for blocks in reversed(levels) for place in blocks]
    lengths = np.array([sizes[place] for place in order], np.int64)
    starts = np.cumsum(lengths + 8).reshape(lengths.shape) - lengths - 4
    is_big, own = bool(lengths.sum() > _MOST_CLASSIC_BYTES), _read_tags(model)

    def describe(level: int, is_mask: bool, first: int) -> _Tags:
        tags = {tag: one for tag, one in own.items() if not level or tag < _FIRST_PRIVATE or tag == NO_DATA_TAG}
        if is_mask:
            tags = {tag: _numbers(_SHORT, value) for tag, value in _MASK_TAGS.items()}
        if kind := _IS_OVERVIEW * bool(level) + _IS_MASK * is_mask:
            tags[_KIND] = _numbers(_LONG, kind)
        skipped = sum(map(len, levels[level + 1 :]))
        at = slice(skipped, skipped + len(levels[level])), int(is_mask)
        return tags | {
            _HEIGHT: _numbers(_LONG, layout.shapes[level][0]), _WIDTH: _numbers(_LONG, layout.shapes[level][1]),
            _OFFSETS: _numbers(_LONG8 if is_big else _LONG, first + starts[at]), _SIZES: _numbers(_LONG, lengths[at]),
        }  # fmt: skip

    masks = (False, True)[: 1 + layout.has_mask]
    images = [(0, is_mask) for is_mask in masks] + [(k, is_mask) for is_mask in masks for k in range(1, len(levels))]
    structure = _STRUCTURE + "MASK_INTERLEAVED_WITH_IMAGERY=YES\n" * layout.has_mask
    head = b""
    # The first round finds its length.
    for _ in range(2):
        head = _pack_head([describe(*image, len(head)) for image in images], structure, is_big=is_big)
    with path.open("wb") as file:
        file.write(head)
        for place in order:
            for data in read(place):
                file.writelines((struct.pack("<I", len(data)), data, data[-4:]))


def _numbers(kind: int, values: object) -> tuple[int, bytes]:
    return kind, np.asarray(values).astype(f"<u{_TYPE_BYTES[kind]}").tobytes()


def _read_tags(model: bytes) -> _Tags:
    """Those of the first directory. Each block of JPEG has its own tables."""
    (start,), tags = struct.unpack_from("<I", model, 4), {}
    for number in range(*struct.unpack_from("<H", model, start)):
        entry = start + 2 + 12 * number
        tag, kind, count, offset = struct.unpack_from("<HHII", model, entry)
        size = count * _TYPE_BYTES[kind]
        tags[tag] = kind, model[offset if size > 4 else entry + 8 :][:size]
    tags.pop(_JPEG_TABLES, None)
    return tags


def _pack_head(images: Sequence[_Tags], structure: str, *, is_big: bool) -> bytes:
    """All that precedes the blocks: header, directories, the values of their tags, and last the lists of blocks."""
    magic, count_format, offset_format = (b"II+\0\x08\0\0\0", "<Q", "<Q") if is_big else (b"II*\0", "<H", "<I")
    width = struct.calcsize(offset_format)
    note = _even(f"GDAL_STRUCTURAL_METADATA_SIZE={len(structure):06} bytes\n{structure}".encode())
    head = bytearray(magic + bytes(width) + note)
    link, values = len(magic), []
    for tags in images:
        struct.pack_into(offset_format, head, link, len(head))
        head += struct.pack(count_format, len(tags))
        for tag, (kind, data) in sorted(tags.items()):
            head += struct.pack("<HH", tag, kind) + struct.pack(offset_format, len(data) // _TYPE_BYTES[kind])
            if len(data) > width:
                values.append((tag in (_OFFSETS, _SIZES), len(head), data))
            head += data[:width].ljust(width, b"\0")
        link = len(head)
        head += bytes(width)
    for _, link, data in sorted(values):
        struct.pack_into(offset_format, head, link, len(head))
        head += _even(data)
    return bytes(head)


def _even(data: bytes) -> bytes:
    return data + bytes(len(data) % 2)

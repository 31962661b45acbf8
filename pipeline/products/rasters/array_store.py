"""Keeps arrays that take long to compute in a folder.

A file that is damaged counts as missing. Each is written whole or not at all, so processes share a folder.
"""

from __future__ import annotations

import math
import os
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
from zlib_ng import zlib_ng

from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.inputs.images.cache import write_cache_file

# It packs little but the empty parts, and takes hardly any time.
_CODEC, _CHECK_BYTES = pa.Codec("lz4_raw"), 4


@dataclass(frozen=True, slots=True)
class ArrayStore:
    """Arrays by name."""

    folders: tuple[Path, ...]  # new arrays go into the first that can be written
    finished: tuple[Path, ...] = ()  # the output of a stage, which is only read

    def has(self, name: str) -> bool:
        """Whether there is a file; it may be damaged."""
        return any(os.path.isfile(folder / name) for folder in self.finished + self.folders)  # noqa: PTH113

    def load(self, name: str) -> Singles | None:
        """None if it is missing or damaged. The array is read only."""
        for folder in self.finished + self.folders:
            with suppress(OSError):
                data = memoryview((folder / name).read_bytes())
                if len(data) > _CHECK_BYTES and data[-_CHECK_BYTES:] == _check(data[:-_CHECK_BYTES]):
                    shape = np.frombuffer(data, np.int64, data[0], 1).tolist()
                    values = _CODEC.decompress(data[1 + 8 * len(shape) : -_CHECK_BYTES], 4 * math.prod(shape))
                    return np.frombuffer(values, np.float32).reshape(shape)
        return None

    def save(self, name: str, values: Singles) -> Singles:
        """Returns the values."""
        packed = _CODEC.compress(np.ascontiguousarray(values, np.float32).ravel().data, asbytes=True)
        data = bytes([values.ndim]) + np.array(values.shape, np.int64).tobytes() + packed
        for folder in self.folders:
            with nullcontext() if folder == self.folders[-1] else suppress(OSError):
                write_cache_file(folder / name, data + _check(data))
                break
        return values


def _check(data: bytes | memoryview) -> bytes:
    return zlib_ng.crc32(data).to_bytes(_CHECK_BYTES)

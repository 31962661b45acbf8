"""Keeps arrays that take long to compute in a folder of the run's cache.

Any file may be damaged, or vanish at any time; it is then computed again. So processes share a folder without a lock.
"""

from __future__ import annotations

import io
import os
import shutil
import zlib
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from pipeline.geometry.arrays import Singles
from pipeline.images.cache import write_cache_file

# Folders beside a new one that stay: those of other CRSs and qualities, or of earlier results.
_MOST_FOLDERS = 4


@dataclass(frozen=True, slots=True)
class ArrayStore:
    """Arrays by name. They go into the first folder that can be written: a run may be read only, or its disk full."""

    folders: tuple[Path, ...]

    def make_room(self) -> None:
        """Deletes the folders beside the first one that were not used for the longest time."""
        with suppress(OSError):
            self.folders[0].mkdir(parents=True, exist_ok=True)
            os.utime(self.folders[0])
            for old in sorted(self.folders[0].parent.iterdir(), key=os.path.getmtime)[:-_MOST_FOLDERS]:
                shutil.rmtree(old, ignore_errors=True)

    def has(self, name: str) -> bool:
        """Whether there is a file; it may be damaged."""
        return any(os.path.isfile(folder / name) for folder in self.folders)  # noqa: PTH113 - never raises

    def load(self, name: str) -> Singles | None:
        """None if it is missing or damaged."""
        for folder in self.folders:
            with suppress(OSError, ValueError, zlib.error):
                return np.asarray(np.load(io.BytesIO(zlib.decompress((folder / name).read_bytes()))), np.float32)
        return None

    def save(self, name: str, values: Singles) -> Singles:
        """Returns the values."""
        stream = io.BytesIO()
        np.save(stream, values)
        for folder in self.folders:
            with suppress(OSError):
                write_cache_file(folder / name, zlib.compress(stream.getvalue(), 1))
                break
        return values

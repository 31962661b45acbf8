"""Keeps the decoded returns of a tile, so that the score after a tie need not decode them again."""

from __future__ import annotations

import hashlib
import shutil
import zipfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.inputs.readers.archives import name_version

# No more is kept once the disk has less than this free: the results come first.
_LEAST_FREE_BYTES = 10 << 30


class DecodedChunk(NamedTuple):
    """n returns, as a tile stores them."""

    steps: AnyArray  # (3, n) whole numbers
    scales: Floats  # (3,)
    offsets: Floats  # (3,)
    classes: AnyArray  # (n,)
    withheld: Bools  # (n,)


@dataclass(frozen=True, slots=True)
class KeptReturns:
    """The decoded pieces of tiles in the cache of a run."""

    cache: Path
    is_filled: bool = False  # whether pieces are added; otherwise this is their last reader

    @property
    def _folder(self) -> Path:
        return self.cache / "returns"

    def read(self, tile: Path, first: int, count: int, decoded: Iterable[DecodedChunk]) -> Iterable[DecodedChunk]:
        """The chunks of a piece. `decoded` is run only if they are not all kept."""
        key = f"{name_version(tile)} {first}"
        folder = self._folder / hashlib.sha256(ascii(key).encode()).hexdigest()
        with suppress(OSError, ValueError, EOFError, zipfile.BadZipFile):
            kept = [_load(path) for path in sorted(folder.glob("*.npz"))]
            if sum(len(chunk.classes) for chunk in kept) == count:
                return kept
        return _keep(decoded, folder) if self.is_filled else decoded

    def clear(self) -> None:
        """Deletes all pieces."""
        shutil.rmtree(self._folder, ignore_errors=True)


def _load(path: Path) -> DecodedChunk:
    with path.open("rb") as file, np.load(file) as arrays:
        return DecodedChunk(**arrays)


def _keep(decoded: Iterable[DecodedChunk], folder: Path) -> Iterator[DecodedChunk]:
    for number, chunk in enumerate(decoded):
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            if shutil.disk_usage(folder).free > _LEAST_FREE_BYTES:
                np.savez(folder / f"{number:06d}.npz", **chunk._asdict())
        yield chunk

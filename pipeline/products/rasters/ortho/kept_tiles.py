"""Keeps the finished tiles of an orthophoto, so that a new patch costs only the tiles that it touches."""

from __future__ import annotations

import io
import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from zipfile import BadZipFile

import numpy as np

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.inputs.images.cache import write_cache_file
from epitransfer.pipeline.products.rasters.coverage import Coverage
from epitransfer.pipeline.products.rasters.geotiff import RasterTile
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.ortho.sources import SourceTile
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockPart, EncodedTile


@dataclass(frozen=True, slots=True)
class TileFacts:
    """All of a tile but its pixels."""

    sigma: RasterTile
    coverage: Coverage
    sources: SourceTile


@dataclass(frozen=True, slots=True)
class KeptTiles:
    """A folder of tiles. A file that is damaged counts as missing."""

    folder: Path
    key: str  # changes with all that decides the orthophoto, but for the patches

    def name(self, *parts: object) -> str:
        """The name of a tile, from what tells it from others."""
        return f"{digest_json([self.key, *parts])[:24]}.npz"

    def save(self, name: str, facts: TileFacts, pixels: EncodedTile) -> None:
        """Without room on the disk, the tile is only not kept."""
        index = {
            "windows": [astuple(facts.sigma.window), astuple(facts.sources.window)],
            "coverage": astuple(facts.coverage),
            "blocks": [(place, list(map(len, block))) for place, block in pixels.blocks.items()],
            "parts": [(part.place, [(at.start, at.stop) for at in part.at]) for part in pixels.parts],
            "has_values": pixels.has_values,
        }
        data = b"".join(piece for block in pixels.blocks.values() for piece in block)
        stream = io.BytesIO()
        np.savez(
            stream,
            *(array for part in pixels.parts for array in (part.values, part.valid)),
            index=np.frombuffer(json.dumps(index, default=int).encode(), np.uint8),
            blocks=np.frombuffer(data, np.uint8),
            sigma=facts.sigma.values,
            runs=facts.sources.runs,
        )
        with suppress(OSError):
            write_cache_file(self.folder / name, stream.getvalue())

    def load(self, name: str) -> tuple[TileFacts, EncodedTile] | None:
        """What `save` wrote."""
        try:
            with (self.folder / name).open("rb") as stream, np.load(stream) as file:
                arrays = dict(file)
        except (OSError, ValueError, EOFError, BadZipFile):
            return None
        index = json.loads(arrays["index"].tobytes())
        data = io.BytesIO(arrays["blocks"].tobytes())
        of_sigma, of_sources = (Grid(*window) for window in index["windows"])
        facts = TileFacts(
            RasterTile(of_sigma, arrays["sigma"]), Coverage(*index["coverage"]), SourceTile(of_sources, arrays["runs"])
        )
        blocks = {tuple(place): tuple(map(data.read, lengths)) for place, lengths in index["blocks"]}
        parts = [
            BlockPart(tuple(place), (slice(*rows), slice(*columns)), arrays[f"arr_{2 * k}"], arrays[f"arr_{2 * k + 1}"])
            for k, (place, (rows, columns)) in enumerate(index["parts"])
        ]
        return facts, EncodedTile(blocks, parts, index["has_values"])

    def keep_only(self, names: Collection[str]) -> None:
        """Removes the tiles of earlier orthophotos."""
        with suppress(OSError):
            for file in self.folder.iterdir():
                if file.name not in names:
                    file.unlink()

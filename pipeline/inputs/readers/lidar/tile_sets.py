"""Reads the headers of many tiles, sets the unusable ones aside, and corrects extents that the returns contradict."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.geodesy.vertical_datums import CONTROL
from epitransfer.pipeline.inputs.readers.files import as_list
from epitransfer.pipeline.inputs.readers.lidar.decoding import find_true_extent, run_decoder
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_height_tile
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile, allow_for_zone_prefix, overrule_header

_TileError = InputError | MissingInformationError


@dataclass(frozen=True, slots=True)
class TileSet:
    """The files of a reference."""

    tiles: tuple[LidarTile, ...]
    errors: dict[Path, _TileError] = field(default_factory=dict)  # of the files that cannot be used
    copies: dict[Path, Path] = field(default_factory=dict)  # the tile that each of these files repeats
    corrected: tuple[Path, ...] = ()  # the tiles whose header has a wrong extent


def read_stated_tile(path: Path, height_datum: str | None, crs: str | None, *, local: bool = False) -> LidarTile:
    """The header of a tile or a raster, with the user's settings. Heights without a datum stay as they are."""
    tile = read_height_tile(path, height_datum or CONTROL, local=local, crs=crs)
    return tile if local else allow_for_zone_prefix(overrule_header(tile, height_datum, crs))


def read_tile_set(
    paths: Iterable[Path], read: Callable[[Path], LidarTile], given: str | Sequence[str] | None = None
) -> TileSet:
    """The headers. A problem is an error for a file that is `given` itself, or if no other file is usable."""
    tiles, errors = _try_each(paths, read, given)
    originals: dict[tuple[str, LidarTile], LidarTile] = {}
    copies = {}
    for tile in tiles:
        # Downloads often have a tile as LAS and as LAZ. Its returns would count twice.
        content = tile.path.name.partition(".")[0].lower(), replace(tile, path=Path())
        if not tile.is_raster and content in originals:
            copies[tile.path] = originals[content].path
        originals.setdefault(content, tile)
    return TileSet(tuple(tile for tile in tiles if tile.path not in copies), errors, copies)


def check_extents(found: TileSet, given: str | Sequence[str] | None = None) -> TileSet:
    """The same tiles, each with the extent that its returns have. A header alone could hide a tile from the flight."""
    stated = {tile.path: tile for tile in found.tiles}

    def check(path: Path) -> LidarTile:
        tile = stated[path]
        return tile if tile.is_raster or not tile.point_count else run_decoder(find_true_extent, tile, path)

    tiles, errors = _try_each(stated, check, given)
    corrected = tuple(tile.path for tile in tiles if tile != stated[tile.path])
    return TileSet(tuple(tiles), found.errors | errors, found.copies, corrected)


def _try_each(
    paths: Iterable[Path], read: Callable[[Path], LidarTile], given: str | Sequence[str] | None
) -> tuple[list[LidarTile], dict[Path, _TileError]]:
    named = {Path(name).expanduser().absolute() for name in as_list(given)}
    tiles, errors = [], {}
    for path in paths:
        try:
            tiles.append(read(path))
        except (InputError, MissingInformationError) as error:
            if path in named:
                raise
            errors[path] = error
    if errors and not any(tile.point_count for tile in tiles):
        raise next(iter(errors.values()))
    return tiles, errors

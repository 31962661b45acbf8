"""The tiles and rasters of `refine.reference`: their headers, and the datum that they give a map."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from pyproj import CRS

from epitransfer.pipeline.core.errors import EpiTransferError, MissingInformationError
from epitransfer.pipeline.core.facts import IngestFacts, RecordedDatum
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at
from epitransfer.pipeline.core.geodesy.site_grid import in_map_grid, is_site_grid
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import TileSet, read_stated_tile, read_tile_set
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile


def read_reference_tiles(paths: Iterable[Path], height_datum: str | None, crs: str | None) -> tuple[LidarTile, ...]:
    """The headers of the usable tiles; see `read_reference_set`."""
    return read_reference_set(paths, height_datum, crs).tiles


def read_reference_set(
    paths: Iterable[Path], height_datum: str | None, crs: str | None, given: str | Sequence[str] | None = None
) -> TileSet:
    """As `read_tile_set`. Heights without a known datum stay as they are, like those of such control points."""

    def read(path: Path) -> LidarTile:
        with name_reference_keys():
            return read_stated_tile(path, height_datum, crs)

    return read_tile_set(paths, read, given)


def with_map_grid(tiles: tuple[LidarTile, ...], facts: IngestFacts) -> tuple[LidarTile, ...]:
    """Tiles of an earlier flight keep their coordinates if the map has the same site grid."""
    if (of_map := MapDatum.from_facts(facts).crs) == "auto" or not is_site_grid(grid := CRS.from_wkt(of_map)):
        return tiles
    return tuple(replace(one, crs_wkt=in_map_grid(CRS.from_wkt(one.crs_wkt), grid).to_wkt()) for one in tiles)


def reference_datum(tile: LidarTile, facts: IngestFacts, geoid: float | str | None) -> RecordedDatum:
    """The datum that a tile gives the map."""
    if facts.origin is None:
        raise MissingInformationError(
            "E-REFERENCE-05", "a reference cannot be used: this flight has no GNSS positions", where="refine.reference",
            expected="photos or a log with latitude and longitude", hint="remove the setting refine.reference",
        )  # fmt: skip
    crs = CRS.from_wkt(tile.crs_wkt)
    return MapDatum.from_survey(crs, crs_height_datum(crs), frame_at(facts.origin), geoid).to_record()


@contextmanager
def name_reference_keys() -> Iterator[None]:
    """Lets the errors of the readers of tiles name the keys of `refine`, which are parallel to those of `score`."""
    try:
        yield
    except EpiTransferError as error:
        for part in ("message", "where", "hint"):
            setattr(error, part, getattr(error, part).replace("score.lidar", "refine.reference"))
        raise

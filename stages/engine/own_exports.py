"""No export of a flight is a reference for that flight."""

from __future__ import annotations

from dataclasses import replace

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import TileSet
from epitransfer.pipeline.inputs.source_digests import list_flight_names
from epitransfer.stages.engine.stage import Context


def without_own_exports(context: Context, found: TileSet) -> TileSet:
    """Sets them aside, and warns of the maps of other flights; raises an InputError if no tile is left."""
    if not any(tile.flights for tile in found.tiles):
        return found
    names = list_flight_names(context.folder.manifest["stages"], context.input_path("frames"))
    errors = {
        tile.path: InputError(
            "E-LIDAR-14", "an export of this flight cannot be its reference", where=str(tile.path),
            hint="keep exports apart from the tiles of an independent survey",
        )
        for tile in found.tiles
        if any(flight[-1] in names for flight in tile.flights)
    }  # fmt: skip
    if not (tiles := tuple(tile for tile in found.tiles if tile.path not in errors)):
        raise next(iter(errors.values()))
    if others := [f"{tile.path.name} ({flight[0]})" for tile in tiles for flight in tile.flights]:
        context.warn(f"the reference has the map of another flight, with its own errors: {list_first(others)}")
    return replace(found, tiles=tiles, errors={**found.errors, **errors})

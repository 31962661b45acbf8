"""No export of a flight is a reference for that flight."""

from __future__ import annotations

from dataclasses import replace

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight_label import label_flight
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import TileSet
from epitransfer.stages.engine.stage import Context


def without_own_exports(context: Context, found: TileSet) -> TileSet:
    """Sets them aside, and warns of the maps of other flights; raises an InputError if no tile is left."""
    if not any(tile.flights for tile in found.tiles):
        return found
    # Without records, the label has the id that the photos give.
    frames, records = context.input_path("frames"), context.folder.manifest["stages"]
    labels = label_flight({}, "ingest", frames, ""), label_flight(records, "ingest", frames, "")
    names = {name for label in labels for name in (label.flight_id, label.inputs[0]["sha256"])}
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

"""Loads what several stages need from the run folder: the flight, its distances, its datum and control points."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, date, datetime

from epitransfer.pipeline.core.facts import (
    Conversion,
    IngestFacts,
    PairFacts,
    RefineFacts,
    RunFacts,
    ScoreFacts,
    SiteGrid,
    require,
)
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.conversion_record import conversion_warnings, record_conversion, rerun_command
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.map_datum import map_geoid, with_map_datum
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.inputs.control_points import (
    GroundControlPoint,
    control_datum,
    find_visible_points,
    load_places,
    warn_of_height_unit,
)
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.stages.engine.stage import Context


def load_flight(context: Context, *inputs: str) -> Flight:
    """The flight from `frames` and other inputs of a stage; `images` needs the facts of ingest."""
    tables = {name: context.read(name) for name in ("frames", *inputs) if name != "images"}
    if "images" not in inputs:
        return Flight.from_tables(tables)
    photo_root = require(context.facts_of(IngestFacts).photo_root)
    return Flight.from_tables(
        tables, image_files(tables["frames"], photo_root, context.input_path("images"), context.cache)
    )


def add_orientation(context: Context, flight: Flight) -> Flight:
    """The flight with its first poses and tie points; older run folders have none."""
    if context.facts_of(IngestFacts).orientation is None:
        return flight
    return flight.with_first_poses(*map(context.read, ("frames", "first_poses", "first_cameras", "tie_points")))


def read_overlaps(context: Context, flight: Flight) -> dict[tuple[str, str], int]:
    """The numbers of tie points by ref and src; empty if a few pairs have confirmed the log above level ground."""
    oriented = context.facts_of(IngestFacts).orientation
    if not (flight.first_poses or (oriented and oriented.is_log_kept)):
        return {}
    rows = context.read("overlaps").to_pylist()
    return {(row["frame_id"], row["other_frame_id"]): row["n_tie_points"] for row in rows}


def resolve_nearest(context: Context, setting: float | str) -> float:
    """A setting in metres; for "auto" the nearest distance that `pair` found."""
    return require(context.facts_of(PairFacts).distances).nearest_m if setting == "auto" else float(setting)


def resolve_farthest(context: Context, setting: float | str) -> float:
    """A setting in metres; for "auto" the farthest distance that `pair` found."""
    return context.facts_of(PairFacts).farthest_m if setting == "auto" else float(setting)


def load_date(context: Context) -> date | None:
    """The day of the flight, if a photo has a time."""
    times_ns = context.read("frames").column("time").drop_null().cast("int64")
    return datetime.fromtimestamp(times_ns[0].as_py() / 1e9, UTC).date() if len(times_ns) else None


def load_map_facts(context: Context) -> IngestFacts:
    """The facts of ingest, with the datum that the control points or the reference of refine gave the map."""
    return with_map_datum(context.facts_of(IngestFacts), context.facts_of(RefineFacts).map_datum)


def load_control_conversion(context: Context) -> Conversion | None:
    """See `RunFacts.control_conversion`."""
    return RunFacts(ingest=context.facts_of(IngestFacts), refine=context.facts_of(RefineFacts)).control_conversion


def find_control_points(
    context: Context,
    section: str,
    location: str,
    height_datum: str | None,
    sigma_m: float,
    cameras: Mapping[str, Camera],
    site: SiteGrid | None = None,
) -> list[GroundControlPoint]:
    """The control points of a configuration section that are visible in photos; `cameras` are by frame_id.

    Those of refine define the datum of the map, which is recorded as a fact. Others are converted to it.
    """
    facts, geoid = context.facts_of(IngestFacts), context.setting("ingest.geoid")
    if section == "refine":
        datum, of_reference = (
            control_datum(location, height_datum, facts, geoid, site),
            RefineFacts.of(context.recorded_facts),
        )
        facts, control = (
            with_map_datum(facts, datum or of_reference.map_datum),
            of_reference.conversion or facts.conversion,
        )
    else:
        datum, facts, control = None, load_map_facts(context), load_control_conversion(context)
        geoid = map_geoid(geoid, facts, context.setting("ingest.crs"))
    listed, places, transform = load_places(location, height_datum, facts, geoid, section)
    warnings = list(listed.losses)
    if not isinstance(transform, CrsTransform):
        if (metres_per_unit(listed.crs) != 1.0).any():
            warnings.append("without positions, the map has the coordinates of the site grid converted to metres")
    elif datum:
        # Fuse knows whether an error of this conversion reaches the map.
        conversion = Conversion.of(record_conversion(transform, section))
        context.record_facts(RefineFacts(map_datum=datum, conversion=conversion))
    else:
        warnings += conversion_warnings(transform, rerun_command(section), control)
    context.record_facts((RefineFacts if section == "refine" else ScoreFacts)(control_heights=transform.height_note))
    for text in warnings:
        context.warn(f"control points: {text}")
    frames = context.read("frames")
    points = find_visible_points(context, listed, places, sigma_m, frames, cameras, needs_control=bool(datum))
    warn_of_height_unit(context, listed, height_datum, section)
    return points

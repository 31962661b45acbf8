"""fuse: merges the depths of all pairs into georeferenced points with covariance."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.engine.tables import distinct_texts, parquet_files
from pipeline.flight import Flight, pair_poses_from_table
from pipeline.fusion.flight_fusion import FusionFolders, fuse_depths
from pipeline.fusion.map_accuracy import summarize_accuracy
from pipeline.fusion.observations import FusionInputs
from pipeline.fusion.tile_fusion import FusionLimits
from pipeline.geodesy.conversion_record import (
    CONVERSION,
    check_same_conversion,
    map_warnings,
    record_conversion,
    rerun_command,
)
from pipeline.geodesy.crs import CrsTransform, FrameTransform, MetricTransform
from pipeline.geodesy.enu import EARTH, LOCAL_WORLD
from pipeline.geodesy.map_datum import MAP_DATUM, map_facts, map_geoid
from pipeline.georeferencing.control_points import expected_map_facts
from pipeline.points.reprojection import run_transform
from pipeline.points.stac import build_stac_item
from stages.runs.settings import FuseConfig

_STAC_ITEM = "points.stac.json"


def run(config: FuseConfig, context: Context) -> str:
    """Fuses the depths tile by tile; writes `points`, their `observations` and a STAC item."""
    flight = Flight.load(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images")
    facts = map_facts(context.facts("ingest"), context.facts("refine"))
    if MAP_DATUM in facts:
        # The points keep this datum, even if refine runs again with other control points.
        context.record_fact(MAP_DATUM, facts[MAP_DATUM])
    features = parquet_files(context.input_path("features"))
    scene = FusionInputs(
        flight,
        flight.lenses(),
        pair_poses_from_table(context.read("relative_poses")),
        MetricTransform(_output_transform(context, facts)),
        context.setting("depth.methods")[0],
        context.cache,
        {frame: file for file in features for frame in distinct_texts(file, "frame_id")},
    )
    folders = FusionFolders(context.scratch, context.output_path("points"), context.output_path("observations"))
    limits = FusionLimits(config.min_observations, config.voxel_m, config.tile_m)
    written, counts, spread = fuse_depths(scene, parquet_files(context.input_path("depths")), limits, folders, context)
    for name, number in asdict(counts).items():
        context.record_fact(name, number)
    rows = sum(tile.rows for tile in written)
    if not rows:
        raise EmptyResultError(
            "E-FUSE-01",
            "no points are left after merging the depths",
            found="depths and removed points: "
            + ", ".join(f"{number} {name.replace('_', ' ')}" for name, number in asdict(counts).items()),
            expected=f"points observed by at least {pluralize(config.min_observations, 'pair')}",
            hint="if fuse.min_observations is above 1: --set fuse.min_observations=1",
        )
    accuracy = summarize_accuracy(spread, flight.pose_covariances, context.output_path("points"))
    context.record_fact("accuracy", accuracy)
    described = build_stac_item(written, scene.transform.crs, "points", "Points by epipolar transfer, with covariance")
    context.output_path(_STAC_ITEM).write_text(json.dumps(described, indent=1) + "\n", encoding="utf-8")
    return (
        f"{rows} points in {pluralize(len(written), 'tile')}, {scene.transform.crs.name}; "
        f"{pluralize(counts.contradictory, 'contradictory track')} dropped, "
        f"{pluralize(counts.isolated + counts.looked_through, 'outlier')} removed"
    )


def _output_transform(context: Context, facts: Mapping[str, Any]) -> FrameTransform:
    """The transform to the CRS of the points; records it, and warns if it could be more accurate."""
    geoid = map_geoid(context.setting("ingest.geoid"), facts)
    control = context.facts("refine").get(CONVERSION) or facts.get(CONVERSION)
    check_same_conversion(control, geoid)
    transform = run_transform(context.setting("ingest.crs"), geoid, facts)
    context.record_fact("crs", transform.crs.name)
    context.record_fact("heights", transform.height_note)
    if isinstance(transform, CrsTransform):
        context.record_fact(CONVERSION, record_conversion(transform))
        for text in map_warnings(transform, rerun_command("fuse"), control):
            context.warn(text)
    return transform


def preflight(config: FuseConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the points can be converted to the output CRS and height datum."""
    del config
    # A flight on earth without usable frames has no origin and no points.
    if facts["origin"] is not None or facts.get("world", EARTH) == LOCAL_WORLD:
        run_transform(setting("ingest.crs"), setting("ingest.geoid"), expected_map_facts(setting, facts))

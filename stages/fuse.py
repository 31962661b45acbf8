"""fuse: merges the depths of all pairs into georeferenced points with covariance."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from epitransfer.pipeline.core.facts import DepthFacts, FuseFacts, IngestFacts, RefineFacts
from epitransfer.pipeline.core.geodesy.conversion_record import check_same_conversion, map_warnings, rerun_command
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform, MetricTransform, check_map_axes
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geodesy.map_datum import map_geoid
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.core.points.tiling import USUAL_TILE_M
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.fuse.flight_fusion import FusionFolders
from epitransfer.pipeline.fuse.settings import FuseConfig
from epitransfer.pipeline.fuse.step import FusedPoints, FuseInputs, fuse_points, propose_tile_sizes
from epitransfer.pipeline.fuse.tile_fusion import FusionLimits
from epitransfer.pipeline.inputs.control_points import with_expected_datum
from epitransfer.stages.engine.loading import load_control_conversion, load_flight, load_map_facts
from epitransfer.stages.engine.stage import Context

_STAC_ITEM = "points.stac.json"


def run(config: FuseConfig, context: Context) -> str:
    """Fuses the depths tile by tile; writes `points`, their `observations`, `ghosts` and a STAC item."""
    inputs = _load(context)
    tile_m, dense_tile_m = _choose_tiles(config, inputs, context)
    limits = FusionLimits(config.min_observations, config.voxel_m, tile_m)
    folders = FusionFolders(context.scratch, *map(context.output_path, ("points", "observations", "ghosts")))
    points = fuse_points(inputs, limits, folders, context)
    context.output_path(_STAC_ITEM).write_text(json.dumps(points.stac_item, indent=1) + "\n", encoding="utf-8")
    context.record_facts(FuseFacts(map_datum=load_map_facts(context).map_datum, dense_tile_m=dense_tile_m))
    context.record_facts(points.facts)
    if isinstance(inputs.crs_from_enu, CrsTransform):
        for warning in map_warnings(inputs.crs_from_enu, rerun_command("fuse"), inputs.control_conversion):
            context.warn(warning)
    return _summarise(points, MetricTransform(inputs.crs_from_enu).crs.name)


def _load(context: Context) -> FuseInputs:
    return FuseInputs(
        flight=load_flight(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images"),
        relative_poses=context.read("relative_poses"),
        depths=context.input_path("depths"),
        further_depths=context.input_path("further_depths"),
        features=context.input_path("features"),
        depth_facts=context.facts_of(DepthFacts),
        crs_from_enu=_load_transform(context),
        method=context.setting("depth.methods")[0],
        label=context.label_points(),
        separate_parts=context.facts_of(RefineFacts).separate_parts,
        control_conversion=load_control_conversion(context),
    )


def _load_transform(context: Context) -> FrameTransform:
    facts = load_map_facts(context)
    geoid = map_geoid(context.setting("ingest.geoid"), facts)
    check_same_conversion(load_control_conversion(context), geoid)
    transform = run_transform(context.setting("ingest.crs"), geoid, facts)
    check_map_axes(transform.crs)
    return transform


def _choose_tiles(config: FuseConfig, inputs: FuseInputs, context: Context) -> tuple[int, int]:
    """The edges for sparse points, and for dense ones, which fill the smaller tiles."""
    if config.tile_m:
        return config.tile_m, config.tile_m
    enlarged_m, least_m = propose_tile_sizes(inputs, partial(context.map_each, label="shards"))
    if not config.fits_voxels(least_m):
        least_m = USUAL_TILE_M
    return enlarged_m if config.fits_voxels(enlarged_m) else least_m, least_m


def _summarise(points: FusedPoints, crs_name: str) -> str:
    counts = points.counts
    ghosts = {"mirrored": counts.mirrored, "on vehicles": counts.moving, "drifting": counts.drifting}
    listed = ", ".join(f"{count} {cause}" for cause, count in ghosts.items() if count)
    return (
        f"{sum(tile.rows for tile in points.tiles)} points in {pluralize(len(points.tiles), 'tile')}, {crs_name}; "
        f"{pluralize(counts.contradictory, 'point')} dropped whose pairs disagree, "
        f"{pluralize(counts.isolated + counts.looked_through, 'outlier')} removed"
        + (f"; ghosts removed: {listed}" if listed else "")
    )


def preflight(config: FuseConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the points can be converted to the output CRS and height datum."""
    del config
    ingested = IngestFacts.of(facts)
    # A flight on earth without usable frames has no origin and no points.
    if ingested.origin is not None or ingested.world == LOCAL_WORLD:
        expected = with_expected_datum(setting, ingested)
        check_map_axes(run_transform(setting("ingest.crs"), setting("ingest.geoid"), expected).crs)

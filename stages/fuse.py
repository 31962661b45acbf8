"""fuse: merges the depths of all pairs into georeferenced points with covariance."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any

from pipeline.depth._completion.views import label_places
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.facts import Conversion, DepthFacts, FuseFacts, IngestFacts, MapAccuracy
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.engine.tables import distinct_texts, parquet_files
from pipeline.flight import pair_poses_from_table
from pipeline.fusion._error_parts import label_datum, predict_depth_error, summarize_errors
from pipeline.fusion.flight_fusion import FusionFolders, fuse_depths
from pipeline.fusion.map_accuracy import summarize_accuracy
from pipeline.fusion.observations import FusionInputs
from pipeline.fusion.tile_fusion import FusionLimits
from pipeline.geodesy.conversion_record import check_same_conversion, map_warnings, record_conversion, rerun_command
from pipeline.geodesy.crs import CrsTransform, FrameTransform, MetricTransform, check_map_axes
from pipeline.geodesy.enu import LOCAL_WORLD
from pipeline.geodesy.map_datum import map_geoid
from pipeline.georeferencing.control_points import with_expected_datum
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import run_transform
from pipeline.points.stac import build_stac_item
from pipeline.points.tiling import USUAL_TILE_M, choose_tile_size
from stages.runs.loading import load_control_conversion, load_flight, load_map_facts
from stages.runs.settings import FuseConfig

_STAC_ITEM = "points.stac.json"


def run(config: FuseConfig, context: Context) -> str:
    """Fuses the depths tile by tile; writes `points`, their `observations` and a STAC item."""
    flight = load_flight(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images")
    mapped = load_map_facts(context)
    transform = _output_transform(context, mapped)
    features = parquet_files(context.input_path("features"))
    further = context.input_path("further_depths")
    scene = FusionInputs(
        flight,
        flight.lenses(),
        pair_poses_from_table(context.read("relative_poses")),
        MetricTransform(transform),
        context.setting("depth.methods")[0],
        context.cache,
        {frame: file for file in features for frame in distinct_texts(file, "frame_id")},
        label_datum(context.label_points(), flight.pose_covariances.datum, MetricTransform(transform)),
        further if parquet_files(further) else None,
        label_places(flight),
        context.facts_of(DepthFacts).scale_sigma or 0.0,
    )
    folders = FusionFolders(context.scratch, context.output_path("points"), context.output_path("observations"))
    limits = FusionLimits(config.min_observations, config.voxel_m, _choose_tile(config, context))
    written, counts, spread = fuse_depths(scene, parquet_files(context.input_path("depths")), limits, folders, context)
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
    if flight.pose_covariances.datum:
        accuracy = summarize_errors(PointDataset(folders.points))
    else:
        accuracy = MapAccuracy.of(summarize_accuracy(spread, flight.pose_covariances, folders.points))
    depth = predict_depth_error(context.input_path("depths"), scene.method)
    facts = FuseFacts(
        map_datum=mapped.map_datum,
        crs=transform.crs.name,
        heights=transform.height_note,
        conversion=Conversion.of(record_conversion(transform)) if isinstance(transform, CrsTransform) else None,
        tile_m=limits.tile_m,
        near_m=context.facts_of(DepthFacts).near_m,
        accuracy=accuracy.model_copy(update={"depth": depth}),
        **asdict(counts),
    )
    context.record_facts(facts)
    described = build_stac_item(
        written, scene.transform.crs, "points", "Points by epipolar transfer, with covariance", scene.label
    )
    context.output_path(_STAC_ITEM).write_text(json.dumps(described, indent=1) + "\n", encoding="utf-8")
    return (
        f"{rows} points in {pluralize(len(written), 'tile')}, {scene.transform.crs.name}; "
        f"{pluralize(counts.contradictory, 'contradictory track')} dropped, "
        f"{pluralize(counts.isolated + counts.looked_through, 'outlier')} removed"
    )


def _choose_tile(config: FuseConfig, context: Context) -> int:
    tile_m = config.tile_m or choose_tile_size(context.facts_of(DepthFacts).distance_m)
    return tile_m if config.fits_voxels(tile_m) else USUAL_TILE_M


def _output_transform(context: Context, facts: IngestFacts) -> FrameTransform:
    """The transform to the CRS of the points; warns if it could be more accurate."""
    geoid = map_geoid(context.setting("ingest.geoid"), facts)
    control = load_control_conversion(context)
    check_same_conversion(control, geoid)
    transform = run_transform(context.setting("ingest.crs"), geoid, facts)
    check_map_axes(transform.crs)
    if isinstance(transform, CrsTransform):
        for text in map_warnings(transform, rerun_command("fuse"), control):
            context.warn(text)
    return transform


def preflight(config: FuseConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the points can be converted to the output CRS and height datum."""
    del config
    ingested = IngestFacts.of(facts)
    # A flight on earth without usable frames has no origin and no points.
    if ingested.origin is not None or ingested.world == LOCAL_WORLD:
        expected = with_expected_datum(setting, ingested)
        check_map_axes(run_transform(setting("ingest.crs"), setting("ingest.geoid"), expected).crs)

"""Loads what `score` and `sensitivity` compare: the depths of a run, and their reference."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.facts import (
    NAMED_TILES,
    OWN_SWEEPS,
    DepthFacts,
    HeightModel,
    RefineFacts,
    RoughConversion,
    ScoreFacts,
    TileState,
)
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.flight import frame_covariances_from_table, numpy_column, relative_poses_from_table
from epitransfer.pipeline.core.geodesy.conversion_record import (
    check_same_conversion,
    conversion_warnings,
    find_rough_conversion,
    rerun_command,
)
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, map_geoid
from epitransfer.pipeline.core.geometry.epipolar import EpipolarTolerance
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits
from epitransfer.pipeline.inputs.control_points import is_checkpoint, load_surveyed_points
from epitransfer.pipeline.inputs.readers.files import find_logs, find_remote_tiles, find_tiles
from epitransfer.pipeline.inputs.readers.lidar.depth_images import find_depth_images
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tile_copies import fetch_tiles
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import check_extents, read_stated_tile, read_tile_set
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile, read_tile
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.pipeline.inputs.reference_tiles import with_map_grid
from epitransfer.pipeline.match.matcher import SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions, choose_matcher_device
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.refine.control.checkpoints import ReferenceShift, control_metrics, fit_reference_shift
from epitransfer.pipeline.score.cloud_comparison import CloudScoring, FusedPointIndex, return_covariance
from epitransfer.pipeline.score.coverage import TileAccount
from epitransfer.pipeline.score.depth_samples import (
    DenseSampleSource,
    DepthOptions,
    MatchSampleSource,
    distinct_values,
    locate_map,
)
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.reference import (
    DepthImages,
    FrameView,
    LidarReference,
    build_lidar_reference,
    check_datums,
    is_local,
    missing_reference_error,
)
from epitransfer.stages.engine.loading import (
    find_control_points,
    load_control_conversion,
    load_date,
    load_flight,
    load_map_facts,
    resolve_farthest,
    resolve_nearest,
)
from epitransfer.stages.engine.own_exports import without_own_exports
from epitransfer.stages.engine.stage import Context


def load_frame_views(context: Context, wanted: set[str]) -> list[FrameView]:
    """The wanted frames with their cameras and poses, in the order of `poses`."""
    flight = load_flight(context, "refined_cameras", "poses")
    covariances = frame_covariances_from_table(context.read("poses"))
    return [
        FrameView(frame_id, flight.cameras[frame_id], pose, covariances[frame_id])
        for frame_id, pose in flight.refined_poses.items()
        if frame_id in wanted
    ]


def load_depth_options(context: Context) -> DepthOptions:
    """The settings of the stage `depth`."""
    relative, miss = (context.setting(f"depth.{name}") for name in ("max_relative_sigma", "max_miss_sigmas"))
    range_m = resolve_farthest(context, context.setting("depth.max_range_m"))
    return DepthOptions(
        tuple(context.setting("depth.methods")),
        VirtualView(context.setting("depth.virtual_view")),
        context.setting("depth.virtual_baseline_m"),
        DepthLimits(relative, range_m, miss),
    )


def load_match_samples(context: Context) -> MatchSampleSource:
    """The depths of a run."""
    depths, published = context.input_path("depths"), context.setting("depth.methods")[0]
    methods = sorted(distinct_values(depths, "depths", "method"), key=lambda name: (name != published, name))
    return MatchSampleSource(depths, tuple(methods))


def load_dense_samples(context: Context, matcher: str) -> DenseSampleSource:
    """Dense matches with the settings of a run, for the matcher "raft" or "dis"."""

    def match(key: str) -> Any:
        return context.setting(f"match.{key}")

    relative = context.read("relative_poses")
    errors_px = np.nan_to_num(numpy_column(relative, "median_after_px")).tolist()
    weights = find_matcher_weights(matcher, match("weights"))
    device = choose_matcher_device(matcher, match("device"))
    tolerance = EpipolarTolerance(match("band_sigmas"), match("sigma_px"), resolve_nearest(context, match("nearest_m")))
    return DenseSampleSource(
        load_depth_options(context),
        load_flight(context, "refined_cameras", "poses", "pairs", "images"),
        relative_poses_from_table(relative),
        dict(zip(numpy_column(relative, "pair_id"), errors_px, strict=True)),
        MatcherOptions(matcher, match("max_image_px"), weights=weights, device=device),
        SearchLimits(tolerance, match("consensus_px"), match("max_image_px")),
    )


def load_cloud_scoring(
    context: Context, survey: LidarSurvey | None, max_range_m: float, lidar_sigma_m: float | None
) -> CloudScoring | None:
    """The points of a run; None without points or tiles. `lidar_sigma_m` is the stated sigma of a return."""
    folder = context.input_path("points")
    if survey is None or not folder.exists():
        return None
    of_points = survey
    if not (survey.frame or is_local(of_map := load_map_facts(context))):
        # Sweeps are in the frame of the run, but the points are in a CRS.
        of_points = _place_in_plan(context, (), MapDatum.from_facts(of_map).frame_heights)
    points = FusedPointIndex.from_folder(folder, of_points)
    if "classes" in context.folder.workflow and context.input_path(PRODUCTS["classes"]).exists():
        from epitransfer.stages.engine.surfaces import open_classes  # noqa: PLC0415 - loads GDAL

        points = replace(points, classify=open_classes(context.folder).classify)
    covariance = return_covariance(survey.tiles, lidar_sigma_m)
    context.record_facts(ScoreFacts(returns_carry_covariance=covariance is not None))
    return CloudScoring(points, max_range_m, covariance)


def load_depth_images(context: Context, location: str, units_per_metre: float, max_range_m: float) -> DepthImages:
    """The reference from depth images of the photos, in a folder or glob."""
    times = load_flight(context).time_ns
    found, gap_s = find_depth_images(location, {name: None if t is None else t * 1e-9 for name, t in times.items()})
    counts = {"frames": len(times), "with_depth": len(found), "largest_gap_s": gap_s}
    context.record_facts(ScoreFacts(depth_images=counts))
    return DepthImages(found, units_per_metre, max_range_m)


def load_lidar_reference(
    context: Context,
    lidar: str | tuple[str, ...] | None,
    height_datum: str | None,
    views: Sequence[FrameView],
    max_range_m: float,
    margin_m: float,
    crs: str | None = None,
    classes: tuple[int, ...] = (),
    account: TileAccount | None = None,
    kind: str = "auto",
) -> tuple[LidarReference, LidarSurvey]:
    """The reference from LiDAR tiles, or without `lidar` from the sweeps of the run, and the tiles near the flight.

    `account` is that of `read_tiles`, if the caller has it. `kind` is `score.lidar_kind`.
    """
    if lidar is None:
        survey = _load_sweeps(context)
    else:
        survey = LidarSurvey((account or read_tiles(context, lidar, height_datum, crs)).found.tiles)
        if not is_local(of_map := load_map_facts(context)):
            survey = _place_in_plan(context, survey.tiles, MapDatum.from_facts(of_map).frame_heights)
    survey = replace(survey, tiles=tuple(replace(tile, classes=classes) for tile in survey.tiles))
    survey = replace(survey, has_map_heights=_has_tied_map(context, survey))
    area = locate_map(load_match_samples(context), views, max_range_m) if survey.from_above else None
    flown, kept = load_date(context), KeptReturns(context.folder.cache)
    stated = find_tied_kind(context, survey) if kind == "auto" else HeightModel(kind)
    reference, near = build_lidar_reference(context, survey, views, max_range_m, margin_m, area, flown, kept, stated)
    _warn_of_conversions(context, near)
    facts = ScoreFacts(
        lidar=OWN_SWEEPS if lidar is None else NAMED_TILES,
        lidar_tiles={"given": len(survey.tiles), "used": len(near.tiles)},
        lidar_heights=sorted({transform.height_note for transform in near.transforms().values()}),
        scan_per_photo=reference.per_photo,
        is_aerial=near.from_above,
        has_rasters=any(tile.is_raster for tile in near.tiles),
    )
    context.record_facts(facts)
    return reference, near


def find_tied_kind(context: Context, survey: LidarSurvey | None) -> HeightModel | None:
    """The kind that the tie has found, if the map is tied to these tiles."""
    tie = context.facts_of(RefineFacts).reference
    return HeightModel(tie.kind) if tie and tie.kind and survey and _has_tied_map(context, survey) else None


def load_rough_conversion(context: Context, survey: LidarSurvey | None) -> RoughConversion | None:
    """What missing grids do to the conversion of the tiles."""
    transforms = survey.transforms().values() if survey else ()
    control = load_control_conversion(context)
    found = (find_rough_conversion(one, control) for one in transforms if isinstance(one, CrsTransform))
    return next(filter(None, found), None)


def _has_tied_map(context: Context, survey: LidarSurvey) -> bool:
    """Whether the map has its heights from one of these tiles."""
    tied = {Path(one.file).name for one in context.facts_of(RefineFacts).reference_tiles if one.state == TileState.USED}
    return any(tile.path.name in tied for tile in survey.tiles)


def _load_sweeps(context: Context) -> LidarSurvey:
    """Places the sweeps that `ingest` has planned. Up to version 0.4.0, it stored them as tiles."""
    from epitransfer.pipeline.ingest.georeferencing.sweep_plans import SweepPlan, place_sweeps  # noqa: PLC0415 - only for bags

    stored, placed = context.input_path("sweeps"), context.output_path("scores") / "sweeps"
    clock = context.facts_of(RefineFacts).shared_errors.get("clock")
    for file in sorted(stored.glob("*.npz")):
        # The key of `ingest` has their content, so they may move.
        bags = find_logs(context.configuration.value("ingest.bags"))
        place_sweeps(
            SweepPlan.load(file),
            bags,
            load_flight(context, "poses"),
            clock.correction if clock else 0.0,
            placed / file.stem,
        )
    found = sorted([*stored.rglob("*.laz"), *placed.rglob("*.laz")])
    if not found:
        raise missing_reference_error()
    return LidarSurvey(tuple(read_tile(path, local=True) for path in found))


def read_tiles(
    context: Context, lidar: str | tuple[str, ...], height_datum: str | None, crs: str | None
) -> TileAccount:
    """The headers of the tiles; warns of the files that cannot be used."""
    local = is_local(load_map_facts(context))
    files = fetch_tiles(context, [*find_tiles(lidar), *find_remote_tiles(lidar)])
    read = partial(read_stated_tile, height_datum=height_datum, local=local, crs=crs)
    found = check_extents(read_tile_set(files.paths, read, lidar), lidar)
    account = TileAccount.of(without_own_exports(context, found), lidar, files.sources)
    for text in account.list_warnings():
        context.warn(text)
    if account.unused:
        context.record_facts(ScoreFacts(unused_inputs=account.unused))
    if crs and local:
        context.warn("score.lidar_crs is not used: the run has only local coordinates")
    return account


def _place_in_plan(context: Context, tiles: tuple[LidarTile, ...], height_datum: str) -> LidarSurvey:
    facts = load_map_facts(context)
    geoid = map_geoid(context.setting("ingest.geoid"), facts, context.setting("ingest.crs"))
    check_same_conversion(load_control_conversion(context), geoid)
    return LidarSurvey(with_map_grid(tiles, facts), frame_at(facts.origin), geoid, height_datum, keeps_heights=True)


def _warn_of_conversions(context: Context, survey: LidarSurvey) -> None:
    for transform in survey.transforms().values():
        if isinstance(transform, CrsTransform):
            for text in conversion_warnings(transform, rerun_command("score"), load_control_conversion(context)):
                context.warn(f"LiDAR: {text}")


def resolve_range(context: Context, setting: float | str) -> float:
    """`score.max_range_m` in metres; "auto" is the range up to which depths are kept."""
    if setting == "auto" and (kept_m := context.facts_of(DepthFacts).range_m):
        return kept_m
    return resolve_farthest(context, context.setting("depth.max_range_m") if setting == "auto" else setting)


def flight_height_datum(context: Context) -> str | None:
    """The height datum of the flight, which must be comparable; None in a local frame."""
    facts = load_map_facts(context)
    if is_local(facts):
        return None
    if facts.map_datum:
        datums = [facts.map_datum.frame_heights]
    else:
        frames = context.read("frames")
        datums = sorted(set(frames.filter(frames.column("usable")).column("height_datum").to_pylist()))
    check_datums(datums)
    return datums[0]


def evaluate_control_points(
    context: Context, location: str, height_datum: str | None, sigma_m: float
) -> tuple[ReferenceShift, dict[str, Any], dict[str, Any] | None]:
    """The shift of the reference from at least three control points, and their `control_metrics`."""
    flight_height_datum(context)
    flight = load_flight(context, "refined_cameras", "poses", "pose_covariances")
    points = find_control_points(context, "score", location, height_datum, sigma_m, flight.cameras)
    shift = fit_reference_shift(points, flight, location)
    for warning in shift.warnings:
        context.warn(warning)
    used_m = np.zeros((0, 3))
    if (refined_with := surveyed_list(context.setting("refine.control_points"))) is not None:
        datum, geoid = context.setting("refine.control_height_datum"), context.setting("ingest.geoid")
        listed, places_m, _ = load_surveyed_points(refined_with, datum, load_map_facts(context), geoid, "refine")
        used_m = places_m[[not is_checkpoint(point.name) for point in listed.points]]
    return shift, *control_metrics(points, shift, used_m, sigma_m)

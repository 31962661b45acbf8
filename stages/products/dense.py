"""dense: computes a depth map for each photo, and fuses the maps into coloured points."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import numpy as np
import pyarrow.compute as pc

from epitransfer.pipeline.core.errors import EmptyResultError, memory_hint
from epitransfer.pipeline.core.facts import DenseFacts, FuseFacts
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH, DENSE_POINTS
from epitransfer.pipeline.core.files.tables import open_parquet, parquet_files
from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.flight import Flight, numpy_columns, split_by_pair
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.conversion_record import check_same_conversion
from epitransfer.pipeline.core.geodesy.crs import MetricTransform, coordinate_epoch
from epitransfer.pipeline.core.geodesy.map_datum import map_geoid
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.core.points.tiling import USUAL_TILE_M
from epitransfer.pipeline.core.progress import count_item, pluralize
from epitransfer.pipeline.core.rules import turn_off
from epitransfer.pipeline.fuse.error_parts import label_datum
from epitransfer.pipeline.inputs.images.cache import remove_working_copies
from epitransfer.pipeline.products.settings import DenseConfig
from epitransfer.pipeline.products.stereo.dense_photos import DenseJob, PhotoYield
from epitransfer.pipeline.products.stereo.dense_tiles import TileShare, write_tile
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.sparse_ghosts import SparseGhosts
from epitransfer.pipeline.products.stereo.view_selection import ViewPlan, plan_views
from epitransfer.pipeline.products.stereo.views import PinholeView, count_levels, resize_for_map
from epitransfer.stages.engine.loading import load_flight, load_map_facts, resolve_farthest
from epitransfer.stages.engine.stage import Context

Result = TypeVar("Result")
_SHARD = 2
# Sparse points that a pair must have.
_FEWEST_SEEDS = 10
# Sparse points that are taken from a pair.
_MOST_SEEDS = 150
# Points within this number of spacings share the errors of their matches.
_CORRELATED_SPACINGS = 5.0
# With fewer pixels filled, unrefined poses are the likely cause.
_POOR_FILL = 0.5
# The sizes of depth maps that a hint may suggest after the memory was full.
_SMALLEST_PX, _AFFORDABLE_PX = 128, 1600


def run(config: DenseConfig, context: Context, options: DenseOptions = DENSE_OPTIONS) -> str:
    """Writes `dense`: the depth maps, their local sigmas and skies, and the points."""
    job, plans = plan_photos(config, context, options)
    side_px = max(max(one.camera.width, one.camera.height) for one in job.views.values())
    smaller_px = min(max(side_px // 2, _SMALLEST_PX), _AFFORDABLE_PX)
    with memory_hint(f"smaller depth maps need less memory: --set dense.max_image_px={smaller_px}"):
        return _compute(context, job, plans)


def _compute(context: Context, job: DenseJob, plans: list[ViewPlan]) -> str:
    seen = dict.fromkeys(name for plan in plans for name in (plan.frame_id, *plan.sources))
    alone = [ViewPlan(name, np.zeros((0, 3)), (), (), ()) for name in seen]
    _for_each_photo(context, DenseJob.prepare, job, alone, "photos")
    remove_working_copies(context.cache)
    _for_each_photo(context, DenseJob.search, job, plans, "searches")
    if partial_plans := [plan for plan in plans if plan.ranks is not None]:
        lenders = {name for plan in partial_plans for name in plan.lenders}
        lending = [plan for plan in plans if plan.frame_id in lenders]
        _for_each_photo(context, DenseJob.check_early, job, lending, "first checks")
        _for_each_photo(context, DenseJob.search_more, job, partial_plans, "rough places")
    _for_each_photo(context, DenseJob.check, job, plans, "checks")
    _for_each_photo(context, DenseJob.complete, job, plans, "gaps")
    yields = _for_each_photo(context, DenseJob.finish, job, plans, "maps")
    by_tile: dict[str, list[TileShare]] = {}
    for share in (share for one in yields for share in one.shares):
        by_tile.setdefault(share.tile, []).append(share)
    if not by_tile:
        raise _nothing_found(context)
    times = {name: job.flight.time_ns.get(name) for name in job.flight.pose_covariances.index}
    folder = context.output_path("dense") / DENSE_POINTS
    transform = _transform_of_points(context)
    label = label_datum(context.label_points(), job.flight.pose_covariances.datum, transform)
    write = partial(_write_tile, folder, job.scratch, transform, times, label)
    rows = sum(context.map(write, sorted(by_tile.values(), key=len, reverse=True), shard=1, label="tiles"))
    shutil.rmtree(job.scratch)
    return _summarize(context, job, plans, yields, rows)


def plan_photos(
    config: DenseConfig, context: Context, options: DenseOptions = DENSE_OPTIONS
) -> tuple[DenseJob, list[ViewPlan]]:
    """What the steps need, and the plan of each mapped photo."""
    flight = load_flight(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images")
    transform = _transform_of_points(context)
    seeds = _read_seeds(flight, context.input_path("depths"), context.setting("depth.methods")[0])
    if not seeds:
        raise _nothing_found(context)
    mapped, lenses = {name for pair in seeds for name in pair}, flight.lenses()
    cameras = {
        name: resize_for_map(camera, None if config.max_image_px == "auto" else config.max_image_px)
        for name, camera in flight.cameras.items()
        if name in mapped
    }
    levels = count_levels(max(max(camera.width, camera.height) for camera in cameras.values()))
    views = {
        name: PinholeView.from_camera(camera, flight.refined_poses[name], lenses[name].velocity_m_s, levels)
        for name, camera in cameras.items()
    }
    range_m = resolve_farthest(context, context.setting("depth.max_range_m"))
    folders = context.scratch / "photos", context.output_path("dense") / DENSE_DEPTH
    # Earlier versions of fuse recorded neither.
    fused = context.facts_of(FuseFacts)
    tile_m = fused.dense_tile_m or fused.tile_m or context.setting("fuse.tile_m") or USUAL_TILE_M
    options = replace(options, sky=config.mask_sky)
    if config.maps == "all":
        options = turn_off(options, "smooth_maps")
    job = DenseJob(
        flight, lenses, views, levels, range_m, transform, tile_m, *folders, options=options, cache=context.cache
    )
    if fused.tile_m and fused.has_ghosts:
        points, ghosts = map(context.input_path, ("points", "ghosts"))
        job = replace(job, ghosts=SparseGhosts(points, ghosts, fused.tile_m, metres_per_unit(transform.crs)))
    if context.setting("depth.max_range_m") != "auto":
        job = replace(job, map_range_m=range_m)
    return job, list(plan_views(views, seeds, options.smooth_maps, options))


def _transform_of_points(context: Context) -> MetricTransform:
    """The conversion that the sparse points have."""
    facts = load_map_facts(context)
    geoid = map_geoid(context.setting("ingest.geoid"), facts)
    fused = context.facts_of(FuseFacts)
    check_same_conversion(fused.conversion, geoid)
    return MetricTransform(run_transform(context.setting("ingest.crs"), geoid, facts), fused.conversion_sigma_m)


def _read_seeds(flight: Flight, depths: Path, method: str) -> dict[tuple[str, str], Floats]:
    """Some sparse points (n, 3) of each pair, ENU."""
    seeds, numbers = {}, ("u", "v", "depth_m")
    for path in parquet_files(depths):
        with open_parquet(path, ["pair_id", "method"]) as file:
            table = file.read(["pair_id", "method", "kept", *numbers], use_threads=False)
        for pair_id, rows in split_by_pair(table.filter(pc.and_(table["kept"], pc.equal(table["method"], method)))):
            if rows.num_rows >= _FEWEST_SEEDS:
                pair, some = flight.pairs[pair_id], numpy_columns(rows, numbers)[:: 1 + rows.num_rows // _MOST_SEEDS]
                pose, rays = flight.refined_poses[pair.ref], flight.cameras[pair.ref].rays(some[:, :2])
                seeds[pair.ref, pair.src] = (rays * some[:, 2:]) @ pose.rotation.T + pose.centre
    return seeds


def _for_each_photo(
    context: Context, step: Callable[[DenseJob, ViewPlan], Result], job: DenseJob, plans: list[ViewPlan], label: str
) -> list[Result]:
    shards = (plans[start : start + _SHARD] for start in range(0, len(plans), _SHARD))
    items = (item for shard in shards for item in zip([job.subset(shard)] * len(shard), shard, strict=True))
    done = context.map(partial(_run_step, step), items, shard=_SHARD, label=label, total=len(plans))
    return [result for results in done for result in results]


def _run_step(step: Callable[[DenseJob, ViewPlan], Result], items: Sequence[tuple[DenseJob, ViewPlan]]) -> list[Result]:
    results = []
    for job, plan in items:
        results.append(step(job, plan))
        count_item()
    return results


def _write_tile(
    folder: Path,
    scratch: Path,
    transform: MetricTransform,
    time_ns: Mapping[str, int | None],
    label: FlightLabel,
    tiles: Sequence[Sequence[TileShare]],
) -> int:
    (shares,) = tiles
    with finished_file(folder / f"{shares[0].tile}.parquet", scratch) as path:
        return write_tile(path, shares, transform.crs, time_ns, coordinate_epoch(transform), label, transform.sigma_m)


def _summarize(
    context: Context, job: DenseJob, plans: Sequence[ViewPlan], yields: Sequence[PhotoYield], rows: int
) -> str:
    empty = [plan.frame_id for plan, one in zip(plans, yields, strict=True) if not one.filled]
    lacking = job.views.keys() - {plan.frame_id for plan in plans} | {*empty}
    maps, photos = len(plans) - len(empty), context.read("frames").num_rows
    filled = sum(one.filled for one in yields) / maps
    spacing_m = float(np.median(np.concatenate([one.spacings_m for one in yields])))
    searched = sum(one.searched for one in yields) / len(yields)
    sky_shares = {plan.frame_id: round(one.sky, 4) for plan, one in zip(plans, yields, strict=True) if one.sky}
    sparse = context.facts_of(FuseFacts)
    facts = DenseFacts(
        map_datum=sparse.map_datum,
        crs=sparse.crs,
        heights=sparse.heights,
        conversion=sparse.conversion,
        photos=photos,
        maps=maps,
        frames_without_map=[name for name in job.views if name in lacking],
        filled_share=filled,
        sky_shares=sky_shares,
        points=rows,
        spacing_m=spacing_m,
        correlation_m=_CORRELATED_SPACINGS * spacing_m,
    )
    context.record_facts(facts)
    context.record_item_counts(len(plans), len(empty))
    if filled + sum(sky_shares.values()) / maps < _POOR_FILL and (hint := _refine_hint(context)):
        context.warn(f"only {100.0 * filled:.0f} % of the pixels have a depth; {hint}")
    return (
        f"depth maps for {maps} of {pluralize(photos, 'photo')}, {100.0 * filled:.0f} % of their pixels; "
        f"{rows} dense points, {spacing_m:.2g} m apart"
        + (f"; {100.0 * searched:.0f} % of the pixels were searched, the rest is drawn" if searched < 1.0 else "")
        + (f"; the sky of {pluralize(len(sky_shares), 'photo')} is left out" if sky_shares else "")
    )


def _refine_hint(context: Context) -> str:
    if context.setting("refine.mode") == "flight":
        return ""
    return "depth maps need poses that fit within a pixel: epitransfer run --out RUN --dense --set refine.mode=flight"


def _nothing_found(context: Context) -> EmptyResultError:
    return EmptyResultError(
        "E-DENSE-01",
        "no two photos agree on a dense depth; the sparse points are unchanged",
        expected="sharp photos of a still scene, taken from different places",
        hint=_refine_hint(context),
    )

"""depth: computes the depth of every match, with its sigma."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, compress
from pathlib import Path

import numpy as np
import pyarrow as pa

from pipeline.depth._completion.corners import list_tracked_corners
from pipeline.depth._completion.far_depths import measure_farthest
from pipeline.depth._completion.options import COMPLETION_OPTIONS
from pipeline.depth._completion.search import SearchPlan
from pipeline.depth._completion.views import label_places, list_candidates
from pipeline.depth.estimation import FAR_UNCONFIRMED, TOO_FAR, DepthLimits, count_hinged_photos, measure_parts
from pipeline.depth.refusals import UsualDepth, explain_no_depths
from pipeline.depth.strips import measure_beside_share, measure_distances
from pipeline.depth.tables import DepthInputs, estimate_frames, survey_depths
from pipeline.engine.facts import DepthFacts, MatchFacts, RefineFacts
from pipeline.engine.progress import pluralize
from pipeline.engine.run_folder import finished_file
from pipeline.engine.stage import Context
from pipeline.engine.tables import count_rows, parquet_files, write_table
from pipeline.flight import Flight, frames_of_pairs, numpy_column, relative_poses_from_table
from pipeline.geometry.transfer import VirtualView
from pipeline.images.cache import WORKING_PX, ensure_working_copy
from pipeline.images.image_files import ImageFile
from pipeline.pairing import two_digits
from pipeline.refinement.pair.refined_pair import FLIGHT
from stages.runs.loading import load_flight, resolve_farthest
from stages.runs.settings import DepthConfig

_PHOTO_SHARD = 32
# Rounding to two digits takes at most this factor away.
_ROUNDING_ROOM = 1.05


def run(config: DepthConfig, context: Context) -> str:
    """Computes the depths of all inliers, and checks them in further photos; writes `depths` and `further_depths`."""
    inputs = _load(config, context)
    files = parquet_files(context.input_path("matches"))
    common, usual = survey_depths(inputs, files)
    inputs = replace(inputs, limits=replace(inputs.limits, common=common))
    estimate = partial(_estimate_shard, context.output_path("further_depths"))
    context.map_to_dataset("depths", estimate, inputs.split(files), shard=1, label="shards", total=len(files))
    summary = _summarise(context, inputs, usual)
    facts = _collect_facts(context, inputs.flight, config.methods[0]) | _measure_range(context, inputs)
    context.record_facts(facts | DepthFacts(scale_sigma=round(common.sigma, 6)))
    return summary


def _load(config: DepthConfig, context: Context) -> DepthInputs:
    relative = context.read("relative_poses")
    errors_px = dict(zip(numpy_column(relative, "pair_id"), numpy_column(relative, "median_after_px"), strict=True))
    is_adjusted = numpy_column(relative, "mode") == FLIGHT
    flight = load_flight(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images")
    range_m = resolve_farthest(context, config.max_range_m)
    search = None
    if is_adjusted.any():
        adjusted = [name for name in compress(errors_px, is_adjusted) if np.isfinite(errors_px[name])]
        search = _plan_search(context, flight, frames_of_pairs(flight.pairs[name] for name in adjusted), range_m)
        if config.max_range_m == "auto":
            range_m *= search.options.far_reach
    return DepthInputs(
        config.methods,
        VirtualView(config.virtual_view),
        config.virtual_baseline_m,
        DepthLimits(config.max_relative_sigma, range_m, config.max_miss_sigmas),
        flight,
        flight.lenses(),
        relative_poses_from_table(relative),
        errors_px,
        cross_checked=search is not None,
        search=search,
    )


def _plan_search(context: Context, flight: Flight, frames: Sequence[str], near_m: float) -> SearchPlan:
    """The search among the adjusted frames; warns of those whose photos are gone."""
    images = [flight.images[name] for name in frames]
    is_there = context.map(partial(_find_readable, context.cache), images, shard=_PHOTO_SHARD, label="photos")
    usable = list(compress(frames, chain.from_iterable(is_there)))
    if gone := sorted(set(frames) - set(usable)):
        context.warn(
            f"{pluralize(len(gone), 'photo')} gone or changed, such as {gone[0]}: no further photo checks their "
            "depths. Restore them, then: epitransfer run --out RUN --from depth"
        )
    places = label_places(flight)
    candidates = list_candidates(flight, usable, places, COMPLETION_OPTIONS)
    matching_px = context.facts_of(MatchFacts).matching_px or WORKING_PX
    tracked = list_tracked_corners(parquet_files(context.input_path("features")))
    return SearchPlan(candidates, places, tracked, matching_px, context.cache, near_m, COMPLETION_OPTIONS)


def _find_readable(cache: Path, images: Sequence[ImageFile]) -> list[bool]:
    return [ensure_working_copy(image, cache) for image in images]


def _estimate_shard(further_folder: Path, shard: Sequence[tuple[list[Path], DepthInputs]]) -> pa.Table:
    """A part of `depths`. That of `further_depths` is written first, so an interrupted run has both."""
    ((files, inputs),) = shard
    depths, further = estimate_frames(files, inputs)
    with finished_file(further_folder / files[0].name, further_folder.parent / "unfinished") as temporary:
        write_table(temporary, further)
    return depths


def _measure_range(context: Context, inputs: DepthInputs) -> DepthFacts:
    """The usual or given range, or that of the farthest kept depth beyond it."""
    if inputs.search is None:
        return DepthFacts(range_m=inputs.limits.max_range_m)
    farthest_m = measure_farthest(context.output_path("depths"), inputs.flight.cameras)
    if farthest_m <= inputs.search.near_m:
        return DepthFacts(range_m=inputs.search.near_m)
    return DepthFacts(range_m=two_digits(_ROUNDING_ROOM * farthest_m), near_m=inputs.search.near_m)


def _collect_facts(context: Context, flight: Flight, method: str) -> DepthFacts:
    """How much of the flight became a map, how its photos lie, and the image size that residuals refer to."""
    counts = count_rows(context.output_path("depths"), ("pair_id", "method", "kept"))
    kept = {(pair.ref, pair.src): counts[name, method, True] for name, pair in flight.pairs.items()}
    joints = context.facts_of(RefineFacts).joints
    parts = measure_parts(kept, joints)
    distances_m = measure_distances(context.output_path("depths"), method)
    cameras = [flight.cameras[pair.src] for pair in flight.pairs.values()]
    long_side_px = int(np.median([max(camera.width, camera.height) for camera in cameras]))
    return DepthFacts(
        photos=context.read("frames").num_rows,
        mapped=sum(parts),
        parts=parts,
        hinged=count_hinged_photos(kept, joints),
        long_side_px=long_side_px,
        distance_m=round(float(np.median([*distances_m.values()])), 3),
        beside_share=round(measure_beside_share(flight, kept, distances_m, joints), 3),
    )


def _summarise(context: Context, inputs: DepthInputs, usual: UsualDepth) -> str:
    counts = count_rows(context.output_path("depths"), ("method", "reason", "kept"))
    first = {(reason, kept): number for (method, reason, kept), number in counts.items() if method == inputs.methods[0]}
    reasons = {reason: number for (reason, kept), number in first.items() if not kept}
    total = sum(first.values())
    kept = total - sum(reasons.values())
    if not kept:
        raise explain_no_depths(reasons, usual, inputs.limits, is_adjusted=inputs.cross_checked)
    summary = f"{kept} of {total} depths kept ({inputs.methods[0]}, {inputs.view.value} virtual view)"
    if further := count_rows(context.output_path("further_depths"), ("kept",))[True,]:
        summary += f", {further} more from further photos"
    if cut := reasons.get(TOO_FAR, 0) + reasons.get(FAR_UNCONFIRMED, 0):
        summary += f"; {cut} too far (depth.max_range_m)"
    return summary

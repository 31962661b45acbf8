"""Step 5: the depth of every match by epipolar transfer. The formula is in `core/geometry/transfer.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, compress
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import DepthFacts, MatchFacts, PairFacts, RefineFacts, require
from epitransfer.pipeline.core.files.datasets import map_to_dataset
from epitransfer.pipeline.core.files.tables import count_rows, parquet_files, write_table
from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.flight import Flight, ImageFile, frames_of_pairs, numpy_column, relative_poses_from_table
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.core.workers.work import Map, Work
from epitransfer.pipeline.depth.completion.corners import list_tracked_corners
from epitransfer.pipeline.depth.completion.far_depths import FarDepths, find_far_depths
from epitransfer.pipeline.depth.completion.options import COMPLETION_OPTIONS
from epitransfer.pipeline.depth.completion.search import SearchPlan
from epitransfer.pipeline.depth.completion.views import label_places, list_candidates
from epitransfer.pipeline.depth.estimation import (
    DepthLimits,
    count_hinged_photos,
    label_parts,
    measure_parts,
)
from epitransfer.pipeline.depth.photo_depths import DepthInputs
from epitransfer.pipeline.depth.refusals import explain_no_depths
from epitransfer.pipeline.depth.settings import DepthConfig
from epitransfer.pipeline.depth.strips import measure_beside_share, measure_distances
from epitransfer.pipeline.depth.tables import estimate_frames, survey_depths
from epitransfer.pipeline.depth.unmapped import explain_unmapped
from epitransfer.pipeline.inputs.images.cache import WORKING_PX, ensure_working_copy
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.pipeline.pair.pairing import two_digits
from epitransfer.pipeline.refine.pair.refined_pair import FLIGHT

_PHOTO_SHARD = 16
# Rounding to two digits takes at most this factor away.
_ROUNDING_ROOM = 1.05


@dataclass(frozen=True, slots=True)
class OrientedMatches:
    """The matches of a flight, with its refined poses."""

    flight: Flight  # with pairs, images and the covariances of its poses
    relative_poses: pa.Table
    matches: Path  # the folder of this dataset
    features: Path  # likewise
    n_photos: int  # also those that are not usable
    paired: PairFacts
    matched: MatchFacts
    refined: RefineFacts
    candidates: pa.Table | None = None  # the table `pairs`, which says why a photo has none


@dataclass(frozen=True, slots=True)
class DepthFolders:
    """Where the two datasets are written."""

    depths: Path
    further_depths: Path


@dataclass(frozen=True, slots=True)
class EstimatedDepths:
    """What they hold, of the first method."""

    n_kept: int
    rejected: Mapping[str, int]  # by reason
    n_further: int
    missing_photos: Sequence[str]
    facts: DepthFacts


def estimate_flight_depths(
    inputs: OrientedMatches, config: DepthConfig, folders: DepthFolders, work: Work
) -> EstimatedDepths:
    """Epipolar transfer with error propagation, then a check of each depth in further photos."""
    adjusted = _list_adjusted_frames(inputs)
    readable = _select_readable(inputs.flight, adjusted, work)
    plan = _plan_transfer(inputs, config, readable, work.cache)

    files = parquet_files(inputs.matches)
    common_scale, usual_depth = survey_depths(plan, files)
    plan = replace(plan, limits=replace(plan.limits, common=common_scale))
    folders.further_depths.mkdir(parents=True, exist_ok=True)
    transfer = partial(_estimate_shard, folders.further_depths, RecentPhotos(COMPLETION_OPTIONS.candidates + 1))
    map_to_dataset(
        work, folders.depths, "depths", transfer, plan.split(files), shard=1, label="shards", total=len(files)
    )

    run = partial(work.map_each, label="shards")
    counts = count_rows(folders.depths, ("pair_id", "method", "reason"), run)
    n_kept, rejected = _sum_counts(counts, config.methods[0])
    if not n_kept:
        raise explain_no_depths(rejected, usual_depth, plan.limits, is_adjusted=plan.cross_checked)
    usual_m = _find_usual_range(plan)
    far = find_far_depths(folders.depths, plan.flight.cameras, usual_m, run) if plan.search else FarDepths()
    facts = _measure_coverage(inputs, folders.depths, config.methods[0], far, counts, run) | _measure_range(
        far, usual_m
    )
    return EstimatedDepths(
        n_kept=n_kept,
        rejected=rejected,
        n_further=count_rows(folders.further_depths, ("kept",), run)[True,],
        missing_photos=sorted(set(adjusted) - set(readable)),
        facts=facts | DepthFacts(scale_sigma=round(common_scale.sigma, 6)),
    )


def _list_adjusted_frames(inputs: OrientedMatches) -> Sequence[str]:
    """Those that were adjusted together, and so can check each other's depths."""
    pairs = inputs.relative_poses
    is_adjusted = (numpy_column(pairs, "mode") == FLIGHT) & np.isfinite(numpy_column(pairs, "median_after_px"))
    return frames_of_pairs(inputs.flight.pairs[name] for name in numpy_column(pairs, "pair_id")[is_adjusted])


def _select_readable(flight: Flight, frames: Sequence[str], work: Work) -> list[str]:
    if not frames:
        return []
    images = [flight.images[name] for name in frames]
    is_there = work.map(partial(_find_readable, work.cache), images, shard=_PHOTO_SHARD, label="photos")
    return list(compress(frames, chain.from_iterable(is_there)))


def _find_readable(cache: Path, images: Sequence[ImageFile]) -> list[bool]:
    return [ensure_working_copy(image, cache) for image in images]


def _plan_transfer(inputs: OrientedMatches, config: DepthConfig, readable: Sequence[str], cache: Path) -> DepthInputs:
    pairs = inputs.relative_poses
    errors_px = dict(zip(numpy_column(pairs, "pair_id"), numpy_column(pairs, "median_after_px"), strict=True))
    range_m = require(inputs.paired.distances).farthest_m if config.max_range_m == "auto" else config.max_range_m
    range_factors = (inputs.paired.range_factors if config.max_range_m == "auto" else None) or {}
    search = None
    if FLIGHT in numpy_column(pairs, "mode"):
        search = replace(_plan_search(inputs, readable, range_m, cache), range_factors=range_factors)
        if config.max_range_m == "auto":
            range_m *= search.options.far_reach
    return DepthInputs(
        methods=config.methods,
        view=VirtualView(config.virtual_view),
        virtual_baseline_m=config.virtual_baseline_m,
        limits=DepthLimits(config.max_relative_sigma, range_m, config.max_miss_sigmas),
        flight=inputs.flight,
        lenses=inputs.flight.lenses(),
        poses=relative_poses_from_table(pairs),
        median_epipolar_error_px=errors_px,
        cross_checked=search is not None,
        search=search,
        range_factors=range_factors,
    )


def _plan_search(inputs: OrientedMatches, frames: Sequence[str], near_m: float, cache: Path) -> SearchPlan:
    """In which of these frames each corner is sought again."""
    places = label_places(inputs.flight)
    return SearchPlan(
        candidates=list_candidates(inputs.flight, frames, places, COMPLETION_OPTIONS),
        places=places,
        tracked=list_tracked_corners(parquet_files(inputs.features)),
        matching_px=inputs.matched.matching_px or WORKING_PX,
        cache=cache,
        near_m=near_m,
        options=COMPLETION_OPTIONS,
    )


def _estimate_shard(
    further_folder: Path, photos: RecentPhotos[Any], shard: Sequence[tuple[list[Path], DepthInputs]]
) -> pa.Table:
    """A part of `depths`. That of `further_depths` is written first, so an interrupted run has both."""
    ((files, inputs),) = shard
    depths, further = estimate_frames(files, inputs, photos)
    with finished_file(further_folder / files[0].name, further_folder.parent / "unfinished") as temporary:
        write_table(temporary, further)
    return depths


def _sum_counts(counts: Counter[tuple[Any, ...]], method: str) -> tuple[int, dict[str, int]]:
    """The kept depths, and the others by their reason; from their numbers by pair, method and reason."""
    by_reason: Counter[str] = Counter()
    for (_, name, reason), count in counts.items():
        if name == method:
            by_reason[reason] += count
    return by_reason.pop("", 0), dict(by_reason)


def _find_usual_range(plan: DepthInputs) -> float:
    """Up to which depths need no further proof, in the frame that is farthest from the scene."""
    return (plan.search.near_m if plan.search else plan.limits.max_range_m) * max([1.0, *plan.range_factors.values()])


def _measure_range(far: FarDepths, usual_m: float) -> DepthFacts:
    """The usual or given range, or that of the farthest kept depth beyond it."""
    if not far.counts:
        return DepthFacts(range_m=usual_m)
    return DepthFacts(range_m=two_digits(_ROUNDING_ROOM * far.farthest_m), near_m=usual_m)


def _measure_coverage(
    inputs: OrientedMatches, depths: Path, method: str, far: FarDepths, counts: Counter[tuple[Any, ...]], run: Map
) -> DepthFacts:
    """How much of the flight became a map, how its photos lie, and the image size that residuals refer to."""
    flight = inputs.flight
    kept = {(pair.ref, pair.src): counts[name, method, ""] for name, pair in flight.pairs.items()}
    far_by_pair = {(pair.ref, pair.src): far.counts[name, method] for name, pair in flight.pairs.items()}
    joints = inputs.refined.joints
    parts = measure_parts(kept, joints)
    distances_m = measure_distances(depths, method, run)
    cameras = [flight.cameras[pair.src] for pair in flight.pairs.values()]
    long_side_px = int(np.median([max(camera.width, camera.height) for camera in cameras]))
    unmapped = DepthFacts()
    if inputs.candidates is not None:
        rejected = {
            (pair, reason): count for (pair, name, reason), count in counts.items() if reason and name == method
        }
        mapped = label_parts(kept, joints)
        if causes := explain_unmapped(flight, mapped, inputs.candidates, inputs.relative_poses, rejected):
            unmapped = DepthFacts(unmapped=causes)
    return unmapped | DepthFacts(
        photos=inputs.n_photos,
        mapped=sum(parts),
        parts=parts,
        hinged=count_hinged_photos(kept, joints, far_by_pair),
        long_side_px=long_side_px,
        distance_m=round(float(np.median([*distances_m.values()])), 3),
        beside_share=round(measure_beside_share(flight, kept, distances_m, joints), 3),
    )

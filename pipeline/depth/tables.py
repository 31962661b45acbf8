"""Turns files of `matches` into rows of `depths` and `further_depths`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, groupby
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from pipeline.depth._completion.corners import Corners
from pipeline.depth._completion.far_depths import limit_range
from pipeline.depth._completion.search import CornerSearch, SearchPlan, count_objections
from pipeline.depth._degeneracy import name_epipole, name_trifocal_plane
from pipeline.depth.checks import check_depths
from pipeline.depth.estimation import (
    NO_DEPTH,
    DepthLimits,
    MethodDepths,
    VirtualBaseline,
    estimate_by_methods,
    estimate_depths,
    has_fixed_view,
)
from pipeline.depth.refusals import UsualDepth
from pipeline.depth.shared_errors import CommonScale, follow_lens_errors
from pipeline.engine.tables import distinct_texts, read_table, row_runs
from pipeline.flight import Flight, FramePair, frames_of_pairs, numpy_columns, select
from pipeline.geometry.arrays import AnyArray, Floats, Ints
from pipeline.geometry.epipolar import epipolar_sines
from pipeline.geometry.matches import SeenLens
from pipeline.geometry.poses import RelativePose
from pipeline.geometry.transfer import VirtualView
from pipeline.images._recent_photos import RecentPhotos
from schemas import DEPTHS, FURTHER_DEPTHS, TableSchema

_COVARIANCE = ("cov_uu", "cov_uv", "cov_vv")
# These are enough for the medians of a flight.
_SURVEYED_FILES, _SURVEYED_PAIRS, _SURVEYED_MATCHES = 6, 30, 100
_Item = TypeVar("_Item")


@dataclass(frozen=True, slots=True)
class DepthInputs:
    """What the depths of some pairs need."""

    methods: Sequence[str]  # The first one finds the gross errors
    view: VirtualView
    virtual_baseline_m: VirtualBaseline
    limits: DepthLimits
    flight: Flight
    lenses: Mapping[str, SeenLens]  # By frame
    poses: Mapping[str, RelativePose]  # By pair
    median_epipolar_error_px: Mapping[str, float]  # By pair; NaN if refine set its matches aside
    cross_checked: bool  # Whether pairs can check each other, because their poses were refined together
    search: SearchPlan | None = None  # Without it, no corner is sought in further photos
    range_factors: Mapping[str, float] = field(default_factory=dict)  # By frame: of its own range, unless it is 1

    def subset(self, matches: Path) -> tuple[Path, DepthInputs]:
        """A file of matches with the inputs for its pairs only."""
        return matches, self._select(distinct_texts(matches, "pair_id"))

    def split(self, files: Sequence[Path]) -> Iterator[tuple[list[Path], DepthInputs]]:
        """For each file of matches, the files and inputs of the ref frames that begin in it."""
        home: dict[str, Path] = {}
        sources: dict[Path, dict[str, Path]] = {file: {} for file in files}
        for file in files:
            for name in distinct_texts(file, "pair_id"):
                first_file = home.setdefault(self.flight.pairs[name].ref, file)
                sources[first_file][name] = file
        for file, by_pair in sources.items():
            yield sorted({file, *by_pair.values()}), self._select(by_pair)

    def _select(self, pair_ids: Iterable[str]) -> DepthInputs:
        pairs = select(self.flight.pairs, pair_ids)
        frames = frames_of_pairs(pairs.values())
        search = self.search
        if search:
            search = search.subset([pair.ref for pair in pairs.values()])
            frames = list(dict.fromkeys(chain(frames, *search.candidates.values())))
        return replace(
            self,
            flight=self.flight.subset(frames, pairs.values()),
            lenses=select(self.lenses, frames),
            poses=select(self.poses, pairs),
            median_epipolar_error_px=select(self.median_epipolar_error_px, pairs),
            search=search,
        )


def estimate_shards(parts: Sequence[tuple[Path, DepthInputs]]) -> pa.Table:
    """The depths of all inliers in some files, from `DepthInputs.subset`."""
    return _join_tables(DEPTHS, [estimate_frames([file], inputs)[0] for file, inputs in parts])


def estimate_frames(
    files: Sequence[Path], inputs: DepthInputs, photos: RecentPhotos[Any] | None = None
) -> tuple[pa.Table, pa.Table]:
    """The rows of `depths` and of `further_depths` for a shard from `DepthInputs.split`; shards may share `photos`."""
    search = CornerSearch(inputs.search, inputs.flight, inputs.lenses, photos) if inputs.search else None
    matched = chain.from_iterable(_read_pairs(inputs, file) for file in files)
    by_ref = groupby(matched, lambda one: one.pair.ref)
    tables = [_estimate_frame(inputs, search, list(pairs)) for _, pairs in by_ref]
    return _join_tables(DEPTHS, [one[0] for one in tables]), _join_tables(FURTHER_DEPTHS, [one[1] for one in tables])


def _join_tables(schema: TableSchema, tables: Sequence[pa.Table]) -> pa.Table:
    return pa.concat_tables(tables).combine_chunks() if tables else schema.empty_table()


@dataclass(frozen=True, slots=True)
class _MatchedPair:
    pair: FramePair
    ref_px: Floats
    src_px: Floats
    covariance_px2: Floats
    n_objections: Ints | None = None  # See the column


def _read_pairs(inputs: DepthInputs, file: Path) -> list[_MatchedPair]:
    matches = read_table(file, "matches")
    matches = matches.filter(matches["inlier"])
    ref_px = numpy_columns(matches, ("ref_u", "ref_v"))
    src_px = numpy_columns(matches, ("src_u", "src_v"))
    covariance_px2 = numpy_columns(matches, _COVARIANCE)
    return [
        _MatchedPair(inputs.flight.pairs[name], ref_px[rows], src_px[rows], covariance_px2[rows])
        for name, rows in row_runs(matches, "pair_id")
        if name in inputs.flight.pairs
    ]


def survey_depths(inputs: DepthInputs, files: Sequence[Path]) -> tuple[CommonScale, UsualDepth]:
    """What all depths share, and what a usual one has beside it; from a few matches all over the flight."""
    used = {name: pose for name, pose in inputs.poses.items() if np.isfinite(inputs.median_epipolar_error_px[name])}
    pairs = [one for file in _spread(files, _SURVEYED_FILES) for one in _read_pairs(inputs, file)]
    by_lens, columns = [], []
    for one in _spread([one for one in pairs if one.pair.pair_id in used], _SURVEYED_PAIRS):
        step, pose = 1 + len(one.ref_px) // _SURVEYED_MATCHES, used[one.pair.pair_id]
        some = one.ref_px[::step], one.src_px[::step], one.covariance_px2[::step]
        rays = inputs.flight.match_rays(one.pair, *some, inputs.lenses)
        found = estimate_depths(inputs.methods[0], inputs.view, inputs.virtual_baseline_m, rays, pose, inputs.limits)
        depth_m = np.where(found.reason == NO_DEPTH, np.nan, found.depths.depth_m)
        range_m = depth_m * np.linalg.norm(rays.ref, axis=1)
        with np.errstate(invalid="ignore", over="ignore"):
            by_lens.append(follow_lens_errors(found.depths, rays, pose) / depth_m[:, None])
        columns.append([range_m, found.depths.variance_m2 / depth_m**2, found.pixel_sigma_m / depth_m])
    common = CommonScale.from_pairs(by_lens, [*used.values()] if inputs.cross_checked else [])
    if not columns:
        return common, UsualDepth(0.0, 0.0, 0.0, 0.0)
    (range_m, variance, of_matches), of_lens = np.hstack(columns), np.concatenate(by_lens)
    of_poses = np.sqrt(np.maximum(variance - of_matches**2 - np.sum(of_lens**2, axis=1) - common.of_baselines**2, 0.0))
    parts = np.column_stack([range_m, of_matches, of_poses, np.linalg.norm(of_lens - common.by_lens, axis=1)])
    parts = parts[np.isfinite(parts).all(axis=1)]
    return common, UsualDepth(*(np.median(parts, axis=0) if len(parts) else np.zeros(4)).tolist())


def _spread(items: Sequence[_Item], count: int) -> Sequence[_Item]:
    return items[:: 1 + len(items) // count]


def _estimate_frame(
    inputs: DepthInputs, search: CornerSearch | None, pairs: Sequence[_MatchedPair]
) -> tuple[pa.Table, pa.Table]:
    """The depths of one ref frame: from its pairs, and from further photos."""
    selected = len(pairs)
    ref = pairs[0].pair.ref
    range_m = inputs.limits.max_range_m * inputs.range_factors.get(ref, 1.0)
    inputs = replace(inputs, limits=replace(inputs.limits, max_range_m=range_m))
    found = [_estimate_pair(inputs, matched) for matched in pairs]
    if search:
        pairs, found = _complete_tracks(inputs, search, pairs, found)
    camera = inputs.flight.cameras[ref]
    pixels = [one.ref_px for one in pairs]
    if inputs.cross_checked:
        found = check_depths(pixels, found, camera.focal_px, inputs.limits.max_relative_sigma)
    if search:
        places = search.plan.find_places([one.pair.src for one in pairs])
        found = limit_range(pixels, found, places, camera, replace(search.plan, near_m=search.plan.find_near_m(ref)))
    for k, matched in enumerate(pairs[:selected]):
        baseline_m = inputs.poses[matched.pair.pair_id].centre
        found[k] = [name_epipole(one, matched.ref_px, camera, baseline_m) for one in found[k]]
    return (
        _depths_table(DEPTHS, pairs[:selected], inputs.methods, found[:selected]),
        _depths_table(FURTHER_DEPTHS, pairs[selected:], inputs.methods[:1], found[selected:]),
    )


def _complete_tracks(
    inputs: DepthInputs, search: CornerSearch, pairs: Sequence[_MatchedPair], found: Sequence[list[MethodDepths]]
) -> tuple[list[_MatchedPair], list[list[MethodDepths]]]:
    """Appends a pair with its depths for each further photo that shows some of the corners."""
    ref = pairs[0].pair.ref
    corners = Corners.of([one.ref_px for one in pairs], [by_method[0] for by_method in found])
    sightings = list(search.seek(ref, [one.pair.src for one in pairs], corners))
    n_objections = count_objections(corners, sightings, search.plan.options)
    pairs = list(pairs)
    found = list(found)
    for sighting in sightings:
        if len(sighting.fits.ref_px):
            fits = sighting.fits
            pairs.append(_MatchedPair(FramePair("", ref, sighting.src), fits.ref_px, fits.src_px, fits.covariance))
            found.append([_estimate_further(inputs, pairs[-1], sighting.pose)])
    return [replace(one, n_objections=corners.look_up(n_objections, one.ref_px)) for one in pairs], found


def _estimate_further(inputs: DepthInputs, matched: _MatchedPair, pose: RelativePose) -> MethodDepths:
    rays = inputs.flight.match_rays(matched.pair, matched.ref_px, matched.src_px, matched.covariance_px2, inputs.lenses)
    baselines_m = pose.centre if rays.lens is None else pose.centre + rays.lens.shift_m
    sines = np.nan_to_num(epipolar_sines(rays.ref, rays.src @ pose.rotation, baselines_m))
    limits = replace(inputs.limits, median_epipolar_error_rad=float(np.median(np.abs(sines))))
    return estimate_depths(inputs.methods[0], inputs.view, inputs.virtual_baseline_m, rays, pose, limits)


def _estimate_pair(inputs: DepthInputs, matched: _MatchedPair) -> list[MethodDepths]:
    pair, flight = matched.pair, inputs.flight
    rays = flight.match_rays(pair, matched.ref_px, matched.src_px, matched.covariance_px2, inputs.lenses)
    usual_rad = inputs.median_epipolar_error_px[pair.pair_id] / flight.cameras[pair.src].focal_px
    pose, limits = inputs.poses[pair.pair_id], replace(inputs.limits, median_epipolar_error_rad=usual_rad)
    found = estimate_by_methods(inputs.methods, inputs.view, inputs.virtual_baseline_m, rays, pose, limits)
    if fixed := [k for k, method in enumerate(inputs.methods) if has_fixed_view(method, inputs.view)]:
        adaptive = estimate_depths("epitransfer", VirtualView.ADAPTIVE, "auto", rays, pose, limits)
        for k in fixed:
            found[k] = name_trifocal_plane(found[k], adaptive)
    return found


def _depths_table(
    schema: TableSchema, matched: Sequence[_MatchedPair], names: Sequence[str], by_pair: Sequence[list[MethodDepths]]
) -> pa.Table:
    """The rows of some pairs, with their depths by the methods `names`."""
    if not matched:
        return schema.empty_table()
    pairs = [one for one in matched for _ in names]
    methods = [*names] * len(matched)
    found = list(chain(*by_pair))
    keys = [one.pair.pair_id if schema is DEPTHS else one.pair.src for one in pairs]
    n_objections = [one.n_objections for one in pairs if one.n_objections is not None]
    which = pa.array(np.repeat(np.arange(len(found)), [len(one.kept) for one in found]))
    u, v, src_u, src_v = np.hstack([[*one.ref_px.T, *one.src_px.T] for one in pairs])
    depth, variance, own_variance, pixel_sigma = np.hstack(
        [(one.depths.depth_m, one.depths.variance_m2, one.own_m2, one.pixel_sigma_m) for one in found]
    )
    parallax, angle = np.degrees(np.hstack([(one.parallax_rad, one.transfer_angle_rad) for one in found])).astype(
        np.float32
    )
    normal = np.hstack([one.depths.normal.T for one in found]).astype(np.float32)
    good = np.isfinite(depth) & np.isfinite(variance) & np.isfinite(normal).all(axis=0)
    kept = np.concatenate([one.kept for one in found])
    reasons = pa.array(["", *(reason for one in found for reason in one.reason[~one.kept])])

    def known(values: AnyArray) -> pa.Array:
        return pa.array(values, mask=None if good.all() else ~good)

    return schema.from_columns(
        {
            schema.columns[0].name: pa.array(keys).take(which),
            "frame_id": pa.repeat(pairs[0].pair.ref, len(which)),
            "u": u,
            "v": v,
            "src_u": src_u,
            "src_v": src_v,
            "method": pa.array(methods).take(which),
            "depth_m": known(depth),
            "sigma_depth_m": known(np.sqrt(variance)),
            "sigma_pixel_m": known(pixel_sigma),
            "sigma_own_m": known(np.sqrt(own_variance).astype(np.float32)),
            "parallax_deg": parallax,
            "transfer_angle_deg": known(angle),
            **{f"normal_{axis}": known(values) for axis, values in zip("xyz", normal, strict=True)},
            "kept": kept & good,
            "reason": reasons.take(np.cumsum(~kept) * ~kept),
            "n_objections": np.concatenate(n_objections) if n_objections else pa.nulls(len(which), pa.int8()),
        }
    )

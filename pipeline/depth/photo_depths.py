"""The method of `depth`: all depths of one photo, from its pairs and from further photos."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.files.tables import distinct_texts
from epitransfer.pipeline.core.flight import Flight, FramePair, frames_of_pairs, select
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import epipolar_sines
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.checks import NO_PARALLAX, check_depths
from epitransfer.pipeline.depth.completion.corners import Corners
from epitransfer.pipeline.depth.completion.far_depths import limit_range
from epitransfer.pipeline.depth.completion.search import CornerSearch, SearchPlan, count_objections
from epitransfer.pipeline.depth.estimation import (
    NEAR_EPIPOLE,
    NEAR_TRIFOCAL_PLANE,
    NO_DEPTH,
    TOO_FAR,
    TOO_UNCERTAIN,
    DepthLimits,
    MethodDepths,
    VirtualBaseline,
    estimate_by_methods,
    estimate_depths,
    has_fixed_view,
)

# A ray so near to the baseline has a sixth of the parallax of one across it.
_EPIPOLE_RAD = np.radians(10.0)
# A smaller transfer angle more than doubles the error.
_TRIFOCAL_RAD = np.radians(30.0)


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


@dataclass(frozen=True, slots=True)
class MatchedPair:
    """The inliers of a pair."""

    pair: FramePair
    ref_px: Floats
    src_px: Floats
    covariance_px2: Floats
    n_objections: Ints | None = None  # See the column


def estimate_photo_depths(
    inputs: DepthInputs, search: CornerSearch | None, pairs: Sequence[MatchedPair]
) -> tuple[Sequence[MatchedPair], Sequence[list[MethodDepths]]]:
    """The pairs of one ref frame, then one for each further photo; and the depths of each, by method."""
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
    return pairs, found


def _complete_tracks(
    inputs: DepthInputs, search: CornerSearch, pairs: Sequence[MatchedPair], found: Sequence[list[MethodDepths]]
) -> tuple[list[MatchedPair], list[list[MethodDepths]]]:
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
            pairs.append(MatchedPair(FramePair("", ref, sighting.src), fits.ref_px, fits.src_px, fits.covariance))
            found.append([_estimate_further(inputs, pairs[-1], sighting.pose)])
    return [replace(one, n_objections=corners.look_up(n_objections, one.ref_px)) for one in pairs], found


def _estimate_further(inputs: DepthInputs, matched: MatchedPair, pose: RelativePose) -> MethodDepths:
    rays = inputs.flight.match_rays(matched.pair, matched.ref_px, matched.src_px, matched.covariance_px2, inputs.lenses)
    baselines_m = pose.centre if rays.lens is None else pose.centre + rays.lens.shift_m
    sines = np.nan_to_num(epipolar_sines(rays.ref, rays.src @ pose.rotation, baselines_m))
    limits = replace(inputs.limits, median_epipolar_error_rad=float(np.median(np.abs(sines))))
    return estimate_depths(inputs.methods[0], inputs.view, inputs.virtual_baseline_m, rays, pose, limits)


def _estimate_pair(inputs: DepthInputs, matched: MatchedPair) -> list[MethodDepths]:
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


def name_trifocal_plane(fixed: MethodDepths, adaptive: MethodDepths) -> MethodDepths:
    """The depths of a fixed virtual view. That view is the cause where the adaptive one can measure the match."""
    rows = _find_masked(fixed, NO_DEPTH, TOO_UNCERTAIN, TOO_FAR)
    is_steep = fixed.transfer_angle_rad[rows] > _TRIFOCAL_RAD
    is_only_far = (adaptive.reason[rows] == TOO_FAR) & (fixed.reason[rows] != TOO_FAR)
    is_measurable = adaptive.kept[rows] | is_only_far
    return _with_reason(fixed, rows[is_measurable & ~is_steep], NEAR_TRIFOCAL_PLANE)


def name_epipole(found: MethodDepths, pixels: Floats, camera: Camera, baseline_m: Floats) -> MethodDepths:
    """The depths at pixels (n, 2) of ref; `baseline_m` (3,) is on its axes."""
    rows = _find_masked(found, NO_DEPTH, TOO_UNCERTAIN, NO_PARALLAX)
    if not len(rows):
        return found
    rays = camera.rays(pixels[rows])
    lengths_m = np.linalg.norm(rays, axis=1) * np.linalg.norm(baseline_m)
    is_near = np.abs(rays @ baseline_m) > np.cos(_EPIPOLE_RAD) * lengths_m
    return _with_reason(found, rows[is_near], NEAR_EPIPOLE)


def _find_masked(found: MethodDepths, *reasons: str) -> Ints:
    rows = np.flatnonzero(~found.kept)
    return rows[np.isin(found.reason[rows], reasons)]


def _with_reason(found: MethodDepths, rows: Ints, text: str) -> MethodDepths:
    reason = found.reason.copy()
    reason[rows] = text
    return replace(found, reason=reason)

"""Selects the pairs of frames that can give depth, and gives the reason for each rejected pair.

The rules are checked in this order: baseline, view angle, epipole, overlap. Limits of distances are shares of the
height above ground. An overlap that no third photo shares gets up to four pairs beside it, and parts that are still
separate are joined where they overlap by 15 %. In forward motion, baselines near 15 % of the distance are preferred.
Each photo has the limits of its own distance, and its own motion decides whether it may have the epipole in view.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Any

import numpy as np
from scipy.cluster.hierarchy import DisjointSet
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.coarse_depth import interpolate_inverse_depths
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose

# Frames per distance query; limits memory when the drone hovers and all frames are close together.
_CANDIDATE_BLOCK = 256


def pairs_within_distance(centres: Floats, nearest_m: float, farthest_m: float) -> Iterator[Ints]:
    """Yields all pairs (m, 2) of positions (n, 3) within a range of distances, as sorted indices (later, earlier)."""
    everywhere = cKDTree(centres)
    for start in range(0, len(centres), _CANDIDATE_BLOCK):
        here = cKDTree(centres[start : start + _CANDIDATE_BLOCK])
        found = here.sparse_distance_matrix(everywhere, farthest_m, output_type="ndarray")
        later, earlier = found["i"].astype(np.int64) + start, found["j"].astype(np.int64)
        wanted = (earlier < later) & (found["v"] >= nearest_m)
        pairs = np.stack([later[wanted], earlier[wanted]], axis=1)
        yield pairs[np.lexsort((pairs[:, 1], pairs[:, 0]))]


# Epipoles farther away count as at infinity.
INFINITE_PX = 1e6


def view_angles(ref: CameraPose, src: CameraPose) -> Floats:
    """Angles between the optical axes, (m,) rad."""
    a, b = ref.rotation[:, :, 2], src.rotation[:, :, 2]
    return np.arctan2(np.linalg.norm(np.cross(a, b), axis=1), np.sum(a * b, axis=1))


def epipoles(ref: CameraPose, src: CameraPose, camera: Camera) -> Floats:
    """The epipoles in the ref images, (m, 2) undistorted pixels; NaN at infinity.

    Distortion is not applied, because its polynomial is not valid outside the image.
    """
    centre = np.einsum("mji,mj->mi", ref.rotation, src.centre - ref.centre)
    with np.errstate(divide="ignore", invalid="ignore", over="ignore"):
        pixels = centre[:, :2] / centre[:, 2:] * (camera.fx, camera.fy) + (camera.cx, camera.cy)
    far = ~(np.abs(pixels) < INFINITE_PX).all(axis=1)
    return np.where(far[:, None], np.nan, pixels)


def epipole_margins(
    ref: CameraPose,
    epipole_px: Floats,
    camera: Camera,
    rules: PairRules,
    above_ground_m: Floats,
    range_m: Floats | None = None,
) -> Floats:
    """Signed distances (m,) from epipoles to the region of interest, px, negative inside; infinite at infinity.

    The region is where image and ground overlap: far from a corner between both, a distance may be too short.
    `range_m` (m,) replaces that of the rules.
    """
    plane = (epipole_px - (camera.cx, camera.cy)) / (camera.fx, camera.fy)
    rays = np.concatenate([plane, np.ones((len(plane), 1))], axis=1)
    # Distortion applies in the image and around it; its polynomial is not valid further out.
    size, seen = np.array([camera.width, camera.height]), camera.project(rays)
    near = np.all(np.abs(seen - 0.5 * size) <= size, axis=1, keepdims=True)
    pixels = np.where(near, seen, epipole_px)
    box = np.reshape((0.0, 0.0, 1.0, 1.0) if isinstance(rules.region, str) else rules.region, (2, 2))
    first, last = box * size - 0.5
    beyond = np.maximum(first - pixels, pixels - last)
    margin = np.linalg.norm(np.maximum(beyond, 0.0), axis=1) + np.minimum(beyond.max(axis=1), 0.0)
    if rules.region == "ground":
        down = -ref.rotation[:, 2, :]
        least = above_ground_m / (rules.max_range_m if range_m is None else range_m)
        grid = camera.rays(_grid(camera, _GRID))
        grid = grid[np.isfinite(grid).all(axis=1)]
        lowest = np.max(down @ (grid / np.linalg.norm(grid, axis=1, keepdims=True)).T, axis=1)
        # The ground in the image is at most a diagonal further away than the image. For a frame without ground in range
        # (façade), the region is the whole image.
        to_ground = _distances_to_cone(plane, down, least) * camera.focal_px
        to_ground = np.minimum(to_ground, np.abs(margin) + np.linalg.norm(size))
        margin = np.where(lowest < least, margin, np.maximum(margin, to_ground))
    return np.where(np.isnan(epipole_px).any(axis=1), np.inf, margin)


def _distances_to_cone(plane: Floats, down: Floats, least: Floats) -> Floats:
    """Signed distances (m,) on the plane z = 1 from points (m, 2) to where rays point down by a sine of `least`.

    They are measured in the direction in which the sine changes most; infinite where it never has this value.
    """
    length = np.sqrt(1.0 + np.sum(plane**2, axis=1))
    low = np.sum(down[:, :2] * plane, axis=1) + down[:, 2]
    with np.errstate(divide="ignore", invalid="ignore"):
        towards = down[:, :2] - (low / length**2)[:, None] * plane
        towards /= np.linalg.norm(towards, axis=1, keepdims=True)
        # (low + t rise)^2 = least^2 |ray + t towards|^2
        rise, along = np.sum(down[:, :2] * towards, axis=1), np.sum(plane * towards, axis=1)
        a, b, c = rise**2 - least**2, low * rise - least**2 * along, low**2 - (least * length) ** 2
        roots = (np.array([[1.0], [-1.0]]) * np.sqrt(b**2 - a * c) - b) / a
        nearest = np.min(np.where(low + roots * rise > 0.0, np.abs(roots), np.inf), axis=0)
    return np.where(low >= least * length, -nearest, nearest)


def _grid(camera: Camera, per_side: int) -> Floats:
    """Pixels (k, 2) in the middle of equal cells of the image, so that each has the same weight."""
    middles = (np.arange(per_side) + 0.5) / per_side
    return np.stack(np.meshgrid(middles * camera.width, middles * camera.height), axis=-1).reshape(-1, 2) - 0.5


# The distances of a flight as shares of the distance of its scene.
# Shorter baselines give no depth with usual poses; photos further apart see no common ground.
_BASELINES = 0.04, 1.0
_NEAREST, _FARTHEST = 0.15, 3.2
# A baseline gives depth if it and its parallax have `_LEAST_SIGMAS` of their errors. A match has `_MATCH_SIGMA_PX`.
_LEAST_SIGMAS, _MATCH_SIGMA_PX = 10.0, 0.1


def two_digits(value: float) -> float:
    """The value rounded to two significant digits."""
    return float(f"{value:.2g}")


def round_coarsely(value_m: float, scene_m: float) -> float:
    """A height or distance rounded to about a tenth of the scene's distance, so that added photos rarely change it."""
    step_m = 2.0 ** round(math.log2(scene_m)) / 8.0
    return step_m * round(value_m / step_m)


def flight_distances(scene_m: float) -> dict[str, Any]:
    """Baselines and ranges (m) that fit the distance of the scene: height above ground, or distance without ground."""
    shortest, longest, farthest = (two_digits(share * scene_m) for share in (*_BASELINES, _FARTHEST))
    # Rounded, so that a few new photos do not change it and old matches can be reused.
    nearest = two_digits(_NEAREST * round_coarsely(scene_m, scene_m))
    return {"scene_m": scene_m, "baseline_m": (shortest, longest), "nearest_m": nearest, "farthest_m": farthest}


def shortest_baseline(scene_m: float, poses: Iterable[MeasuredPose], focal_px: float) -> float:
    """The shortest baseline (m) that gives depths of a scene at this distance, by the stated accuracy of the poses."""
    sigmas = [(np.max(pose.own.position_m), np.max(pose.own.gimbal_rad)) for pose in poses]
    shift_m, turn_rad = math.sqrt(2.0) * np.median(sigmas, axis=0)
    return two_digits(_LEAST_SIGMAS * math.hypot(shift_m, scene_m * turn_rad, scene_m * _MATCH_SIGMA_PX / focal_px))


_BLOCK = 4096
_GRID = 6


@dataclass(frozen=True, slots=True)
class PairRules:
    """Limits for selected pairs."""

    baseline_m: tuple[float, float]  # Shortest and longest baseline
    max_view_angle_rad: float  # Largest angle between the optical axes
    min_overlap: float  # Smallest share of the ground in the ref image that src sees too
    epipole_margin_px: float  # Smallest distance between the epipole and the region of interest
    # "ground", "image", or left, top, right, bottom as fractions of the image
    region: str | tuple[float, float, float, float]
    max_range_m: float  # Maximum range of the ground for region and overlap
    scene_m: float | None = None  # Distance of the scene for frames that see no ground; None for twice their height
    report_factor: float = 1.5  # Rejected pairs are reported if their baseline is within this factor of the limits
    # (n,) the factor by which each frame's own distances differ from these; None for 1. A pair has the smaller one.
    baseline_factors: Floats | None = None
    range_factors: Floats | None = None  # Likewise; a pair has that of its ref

    def scale_baselines(self, ref: Ints, src: Ints) -> Floats:
        """(m,) the factor of the baselines of some pairs."""
        factors = self.baseline_factors
        return np.ones(len(ref)) if factors is None else np.minimum(factors[ref], factors[src])

    def limit_baselines(self, ref: Ints, src: Ints) -> tuple[Floats, Floats]:
        """(m,) the shortest and the longest one."""
        factors = self.scale_baselines(ref, src)
        return factors * self.baseline_m[0], factors * self.baseline_m[1]

    def limit_ranges(self, ref: Ints) -> Floats:
        """(m,) of some frames."""
        return self.max_range_m * (np.ones(len(ref)) if self.range_factors is None else self.range_factors[ref])


@dataclass(frozen=True, slots=True)
class PairingFrames:
    """The usable frames of a flight, sorted by time."""

    rotation: Floats  # (n, 3, 3) enu_from_cam
    centre: Floats  # (n, 3) m, ENU
    above_ground_m: Floats  # (n,) height above the ground; infinite without level ground
    camera: Ints  # (n,) index into `cameras`
    cameras: tuple[Camera, ...]
    # (n, k) from `scene_inverse_depths`; NaN for frames without tie points, whose ground counts as level
    inverse_depths: Floats | None = None

    def poses(self, index: Ints) -> CameraPose:
        """The poses of some frames."""
        return CameraPose(self.rotation[index], self.centre[index])


@dataclass(frozen=True, slots=True)
class PairCandidates:
    """Selected and rejected pairs, one per row."""

    ref: Ints  # (m,) index of the later frame
    src: Ints  # (m,) index of the earlier frame
    baseline_m: Floats  # (m,)
    view_angle_rad: Floats  # (m,)
    epipole_px: Floats  # (m, 2) undistorted pixels of ref; NaN at infinity
    margin_px: Floats  # (m,) infinite if the epipole is at infinity
    overlap: Floats  # (m,) NaN if an earlier rule rejected the pair
    reason: AnyArray  # (m,) why the pair is rejected; empty if selected


def scene_inverse_depths(tie_points: Floats | None, camera: Camera) -> Floats:
    """(k,) inverse depths at the pixels that measure the overlap, from a frame's tie points (n, 3); NaN without."""
    pixels = _grid(camera, _GRID)
    return (
        np.full(len(pixels), np.nan) if tie_points is None else interpolate_inverse_depths(tie_points, camera, pixels)
    )


def select_pairs(frames: PairingFrames, rules: PairRules) -> PairCandidates:
    """The selected pairs, and those rejected near the limits, sorted by (later, earlier) frame."""
    low, high = rules.baseline_m
    # The first block is empty, so that a flight without candidates has columns too.
    blocks = [_evaluate_pairs(frames, np.empty((0, 2), np.int64), rules)]
    factors = np.ones(1) if rules.baseline_factors is None else rules.baseline_factors
    shortest_m = low * factors.min(initial=1.0) / rules.report_factor
    longest_m = high * factors.max(initial=1.0) * rules.report_factor
    for near in pairs_within_distance(frames.centre, shortest_m, longest_m):
        pairs = near if rules.baseline_factors is None else _select_near_limits(frames, near, rules)
        parts = (pairs[start : start + _BLOCK] for start in range(0, len(pairs), _BLOCK))
        blocks += [_evaluate_pairs(frames, part, rules) for part in parts]
    columns = (np.concatenate([getattr(block, name) for block in blocks]) for name in PairCandidates.__slots__)
    return PairCandidates(*columns)


def _select_near_limits(frames: PairingFrames, pairs: Ints, rules: PairRules) -> Ints:
    baseline_m = np.linalg.norm(frames.centre[pairs[:, 0]] - frames.centre[pairs[:, 1]], axis=1)
    shortest_m, longest_m = rules.limit_baselines(*pairs.T)
    return pairs[(baseline_m >= shortest_m / rules.report_factor) & (baseline_m <= longest_m * rules.report_factor)]


def select_by_own_motion(frames: PairingFrames, rules: PairRules, least_margin_px: float) -> PairCandidates:
    """As `select_pairs`; but the pairs of a frame that moves towards the scene only keep `least_margin_px`.

    Its motion is that of its nearest pair in time. The sigma of each depth then masks the surroundings of the epipole.
    """
    found = select_pairs(frames, replace(rules, epipole_margin_px=min(least_margin_px, rules.epipole_margin_px)))
    is_inside = (found.margin_px < rules.epipole_margin_px) & np.isfinite(found.overlap)
    rows = np.tile(np.flatnonzero(found.reason == ""), 2)
    frame = np.concatenate([ends[found.reason == ""] for ends in (found.ref, found.src)])
    is_nearest = rank_in_group(frame, (found.ref - found.src)[rows], ~is_inside[rows]) == 0
    is_forward = np.zeros(len(frames.centre), np.bool_)
    is_forward[frame[is_nearest]] = is_inside[rows[is_nearest]]
    is_refused = is_inside & ~(is_forward[found.ref] | is_forward[found.src])
    reason = np.where(is_refused, "", found.reason)
    _set_reason(reason, is_refused, "epipole margin", found.margin_px, "px, below", rules.epipole_margin_px)
    return replace(found, overlap=np.where(is_refused, np.nan, found.overlap), reason=reason)


def is_forward_flight(found: PairCandidates, rules: PairRules, n_frames: int) -> bool:
    """Whether most of the paired frames have only pairs with the epipole in view."""
    is_aside = (found.reason == "") & (found.margin_px >= rules.epipole_margin_px)
    n_aside = len(np.union1d(found.ref[is_aside], found.src[is_aside]))
    return 2 * n_aside < min(n_frames, _count_paired(found))


def select_for_any_motion(
    frames: PairingFrames, rules: PairRules, least_margin_px: float
) -> tuple[PairCandidates, bool]:
    """The pairs, and whether the camera moves towards the scene, so that they only keep `least_margin_px`.

    It decides once for the whole flight, as the protocol of the paper does.
    """
    found = select_pairs(frames, rules)
    if least_margin_px < rules.epipole_margin_px and _count_paired(found) < 0.5 * len(frames.centre):
        forward = select_pairs(frames, replace(rules, epipole_margin_px=least_margin_px))
        if _count_paired(forward) > 2 * _count_paired(found):
            return forward, True
    return found, False


def allow_short_baselines(frames: PairingFrames, rules: PairRules, shortest_m: float) -> PairRules:
    """The rules with baselines from `shortest_m`, if most frames have no other one as far away as they ask."""
    low, high = rules.baseline_m
    if shortest_m >= low:
        return rules
    tree = cKDTree(frames.centre)
    near, within = (tree.query_ball_point(frames.centre, limit, return_length=True) for limit in (low, high))
    return replace(rules, baseline_m=(shortest_m, high)) if np.mean(within > near) < 0.5 else rules


def _count_paired(found: PairCandidates) -> int:
    return len(np.union1d(found.ref[found.reason == ""], found.src[found.reason == ""]))


def _evaluate_pairs(frames: PairingFrames, pairs: Ints, rules: PairRules) -> PairCandidates:
    i, j = pairs[:, 0], pairs[:, 1]
    ref, src = frames.poses(i), frames.poses(j)
    baseline = np.linalg.norm(ref.centre - src.centre, axis=1)
    angle = view_angles(ref, src)
    reason = np.full(len(pairs), "", dtype=object)
    low, high = rules.limit_baselines(i, j)
    _set_reason(reason, baseline < low, "baseline", baseline, "m, below", low)
    _set_reason(reason, baseline > high, "baseline", baseline, "m, above", high)
    wide, widest_deg = angle > rules.max_view_angle_rad, np.degrees(rules.max_view_angle_rad)
    _set_reason(reason, wide, "view angle", np.degrees(angle), "deg, above", widest_deg)
    epipole, margin = _epipoles_and_margins(frames, pairs, rules)
    _set_reason(
        reason, margin < rules.epipole_margin_px, "epipole margin", margin, "px, below", rules.epipole_margin_px
    )
    overlap = _overlaps(frames, pairs, rules, reason == "")
    _set_reason(reason, overlap < rules.min_overlap, "overlap", overlap, "below", rules.min_overlap)
    return PairCandidates(i, j, baseline, angle, epipole, margin, overlap, reason)


def _epipoles_and_margins(frames: PairingFrames, pairs: Ints, rules: PairRules) -> tuple[Floats, Floats]:
    epipole, margin = np.full((len(pairs), 2), np.nan), np.full(len(pairs), np.nan)
    for index, camera in enumerate(frames.cameras):
        rows = np.flatnonzero(frames.camera[pairs[:, 0]] == index)
        ref, src = frames.poses(pairs[rows, 0]), frames.poses(pairs[rows, 1])
        epipole[rows] = epipoles(ref, src, camera)
        above_ground_m, range_m = frames.above_ground_m[pairs[rows, 0]], rules.limit_ranges(pairs[rows, 0])
        margin[rows] = epipole_margins(ref, epipole[rows], camera, rules, above_ground_m, range_m)
    return epipole, margin


def _overlaps(frames: PairingFrames, pairs: Ints, rules: PairRules, alive: Bools) -> Floats:
    """Share of the ground in the ref image that src sees too, (m,) from 0 to 1; NaN for rejected pairs."""
    overlap = np.full(len(pairs), np.nan)
    ref_camera, src_camera = frames.camera[pairs[:, 0]], frames.camera[pairs[:, 1]]
    for (a, ref), (b, src) in product(enumerate(frames.cameras), repeat=2):
        rows = np.flatnonzero(alive & (ref_camera == a) & (src_camera == b))
        if rows.size:
            overlap[rows] = _ground_overlap(frames, pairs[rows], rules, ref.rays(_grid(ref, _GRID)), src)
    return overlap


def _ground_overlap(frames: PairingFrames, pairs: Ints, rules: PairRules, rays: Floats, src_camera: Camera) -> Floats:
    ref, src = frames.poses(pairs[:, 0]), frames.poses(pairs[:, 1])
    above_ground_m = frames.above_ground_m[pairs[:, 0], None]
    seen = np.isfinite(rays).all(axis=1)
    rays = rays[seen]
    world = np.einsum("mij,kj->mki", ref.rotation, rays)
    with np.errstate(divide="ignore"):
        scale = np.where(world[:, :, 2] < 0.0, above_ground_m / -world[:, :, 2], np.inf)
        if frames.inverse_depths is not None:
            inverse = frames.inverse_depths[pairs[:, 0]][:, seen]
            scale = np.where(np.isnan(inverse), scale, 1.0 / inverse)
    counted = scale * np.linalg.norm(rays, axis=1) <= rules.limit_ranges(pairs[:, 0])[:, None]
    # If ref sees no ground (it looks at a façade), assume a distance.
    none = ~counted.any(axis=1, keepdims=True)
    own = rules.scale_baselines(pairs[:, 0], pairs[:, 0])[:, None]
    scale = np.where(none, 2.0 * above_ground_m if rules.scene_m is None else own * rules.scene_m, scale)
    counted |= none
    points = world * np.where(counted, scale, 1.0)[:, :, None] + (ref.centre - src.centre)[:, None, :]
    inside = src_camera.contains(src_camera.project(np.einsum("mji,mkj->mki", src.rotation, points)))
    return (inside & counted).sum(axis=1) / counted.sum(axis=1)


def _set_reason(reason: AnyArray, failed: Bools, what: str, found: Floats, unit: str, limit: float | Floats) -> None:
    limits = np.broadcast_to(limit, len(reason))
    for row in np.flatnonzero(failed & (reason == "")):
        reason[row] = f"{what} {found[row]:.3g} {unit} {limits[row]:.3g}"


# The best pairs of a photo come first in each direction, so that neighbouring strips are tied to each other.
_SECTORS = 8
# Longer baselines, as a share of the distance, no longer make a pair better: the photos look less alike.
_BEST_BASELINE = 0.25
# Towards the scene they make it worse: the overlap stays whole, but the scale changes.
_BEST_FORWARD = 0.15


def keep_best_pairs(found: PairCandidates, centres: Floats, scene_m: float | Floats, per_photo: int) -> PairCandidates:
    """Rejects the selected pairs that are not among the `per_photo` best of their photos.

    The two best pairs of a photo always stay. `scene_m` is the distance of the scene, of all pairs or (m,) of each.
    """
    rows = np.flatnonzero(found.reason == "")
    share = (found.baseline_m / scene_m)[rows]
    limit = np.where(found.margin_px[rows] < 0.0, _BEST_FORWARD**2 / share, _BEST_BASELINE)
    score = found.overlap[rows] * np.minimum(share, limit)
    step = centres[found.src[rows]] - centres[found.ref[rows]]
    sector = np.floor(np.arctan2(step[:, 1], step[:, 0]) / (2.0 * np.pi / _SECTORS)).astype(np.int64)
    # Each pair belongs to both of its photos, which see it in opposite directions.
    photo = np.concatenate([found.ref[rows], found.src[rows]])
    towards = np.concatenate([sector, sector + _SECTORS // 2]) % _SECTORS
    twice = np.concatenate([score, score])
    in_sector = rank_in_group(photo * _SECTORS + towards, -twice)
    rank = rank_in_group(photo, in_sector, -twice).reshape(2, -1)
    surplus = (rank.max(axis=0) >= per_photo) & (rank.min(axis=0) >= min(per_photo, 2))
    reason = found.reason.copy()
    reason[rows[surplus]] = f"surplus, one of its photos has {per_photo} better pairs"
    return replace(found, reason=reason)


def keep_consecutive_pairs(found: PairCandidates) -> PairCandidates:
    """Rejects the selected pairs of each ref but that with the latest src."""
    rows = np.flatnonzero(found.reason == "")
    reason = found.reason.copy()
    reason[rows[rank_in_group(found.ref[rows], -found.src[rows]) > 0]] = "not consecutive (pair.consecutive)"
    return replace(found, reason=reason)


# Each photo keeps its three strongest overlaps, and three separate sets of them connect the flight.
_STRONGEST = 3
# Number of pairs that support a lone overlap, and the least overlap of a pair that no tie points confirm.
_BESIDE, LEAST_OVERLAP = 4, 0.15


def add_connecting_pairs(
    found: PairCandidates, frames: PairingFrames, rules: PairRules, overlaps: Mapping[tuple[int, int], int]
) -> PairCandidates:
    """Also selects the strongest overlaps that hold the flight together, if they keep to wider rules.

    `overlaps` has the number of common tie points by the indices of the later and the earlier frame.
    """
    tried = _evaluate_pairs(frames, np.array([*overlaps], np.int64).reshape(-1, 2), rules)
    left = [row for row in np.argsort([-n for n in overlaps.values()], kind="stable").tolist() if not tried.reason[row]]
    chosen = np.zeros(len(overlaps), np.bool_)
    for _ in range(_STRONGEST):
        # Kruskal's maximum spanning forest.
        parts = DisjointSet(range(len(frames.centre)))
        for row in left:
            chosen[row] = chosen[row] or parts.merge(int(tried.ref[row]), int(tried.src[row]))
    linked: dict[int, set[int]] = defaultdict(set)
    for ref, src in overlaps:
        linked[ref].add(src)
        linked[src].add(ref)
    blocks = [(tried, np.flatnonzero(chosen))]
    for ref, src in zip(tried.ref[chosen].tolist(), tried.src[chosen].tolist(), strict=True):
        if not linked[ref] & linked[src]:
            # One pair alone does not pass the scale on. Poses now let the neighbours of its photos be matched too.
            pairs = {(max(a, b), min(a, b)) for a, b in product(linked[ref], linked[src]) if b not in linked[a]}
            beside = _evaluate_pairs(frames, np.array(sorted(pairs), np.int64).reshape(-1, 2), rules)
            good = np.flatnonzero((beside.reason == "") & (beside.overlap >= LEAST_OVERLAP))
            blocks.append((beside, good[np.argsort(-beside.overlap[good], kind="stable")[:_BESIDE]]))
    return _join_candidates([*blocks, (found, np.arange(len(found.ref)))], len(frames.centre))


def _join_candidates(blocks: Sequence[tuple[PairCandidates, Ints]], n_frames: int) -> PairCandidates:
    """Some rows of each, sorted. Of a pair in several, the first counts."""
    columns = [
        np.concatenate([getattr(some, name)[rows] for some, rows in blocks]) for name in PairCandidates.__slots__
    ]
    _, rows = np.unique(columns[0] * n_frames + columns[1], return_index=True)
    return PairCandidates(*(column[rows] for column in columns))


# A frame without a pair tries so many frames before and after it, and takes so many of them.
_NEXT_FRAMES, _LAST_RESORTS = 40, 2


def pair_lone_frames(found: PairCandidates, frames: PairingFrames, rules: PairRules) -> PairCandidates:
    """Also selects, for each frame without a pair, its nearest pairs in time that keep to wider rules."""
    n_frames, is_selected = len(frames.centre), found.reason == ""
    lone = np.setdiff1d(np.arange(n_frames), [found.ref[is_selected], found.src[is_selected]])
    frame = np.repeat(lone, 2 * _NEXT_FRAMES + 1)
    other = frame + np.tile(np.arange(-_NEXT_FRAMES, _NEXT_FRAMES + 1), len(lone))
    exists = (other >= 0) & (other < n_frames) & (other != frame)
    frame, other = frame[exists], other[exists]
    tried = _evaluate_pairs(frames, np.column_stack([np.maximum(frame, other), np.minimum(frame, other)]), rules)
    rows = np.flatnonzero(tried.reason == "")
    chosen = rows[rank_in_group(frame[rows], np.abs(frame - other)[rows]) < _LAST_RESORTS]
    return _join_candidates([(tried, chosen), (found, np.arange(len(found.ref)))], n_frames)


def add_next_frames(found: PairCandidates, frames: PairingFrames, rules: PairRules) -> PairCandidates:
    """Also each frame with the one before it. So a flight without a pair shows how far it is from the limits."""
    later = np.arange(1, len(frames.centre))
    tried = _evaluate_pairs(frames, np.column_stack([later, later - 1]), rules)
    blocks = [(found, np.arange(len(found.ref))), (tried, np.flatnonzero(tried.reason != ""))]
    return _join_candidates(blocks, len(frames.centre))


def join_separate_parts(found: PairCandidates, n_frames: int, least_overlap: float) -> PairCandidates:
    """Also selects each frame's largest overlap with another part of the flight, as between strips far apart."""
    selected = found.reason == ""
    part = label_components(np.column_stack([found.ref, found.src])[selected], n_frames)
    rows = np.flatnonzero((part[found.ref] != part[found.src]) & (found.overlap >= least_overlap))
    reason = found.reason.copy()
    reason[rows[rank_in_group(found.ref[rows] * n_frames + part[found.src[rows]], -found.overlap[rows]) == 0]] = ""
    return replace(found, reason=reason)


def rank_in_group(group: Ints, *keys: AnyArray) -> Ints:
    """Place of each row in its group, from 0, sorted by the keys; the first key counts most."""
    order = np.lexsort((*keys[::-1], group))
    inside = group[order]
    first = np.searchsorted(inside, inside)
    rank = np.empty(len(group), np.int64)
    rank[order] = np.arange(len(group)) - first
    return rank


def broken_limits(found: PairCandidates, rules: PairRules) -> dict[str, Bools]:
    """The pairs (m,) that break each limit, by its setting in [pair], in the order in which they are checked."""
    low, high = rules.limit_baselines(found.ref, found.src)
    return {
        "baseline_m": (found.baseline_m < low) | (found.baseline_m > high),
        "max_view_angle_deg": found.view_angle_rad > rules.max_view_angle_rad,
        "epipole_margin_px": found.margin_px < rules.epipole_margin_px,
        "min_overlap": found.overlap < rules.min_overlap,
    }

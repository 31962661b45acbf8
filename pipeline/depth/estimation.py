"""Computes the depths of a pair's matches by each method, and decides which to keep."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, AnyArray, Bools, Floats
from epitransfer.pipeline.core.geometry.epipolar import epipolar_residuals
from epitransfer.pipeline.core.geometry.groups import label_loops, label_named_components
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import (
    Depths,
    VirtualView,
    dlt_depth,
    parallax,
    transfer_angle,
    transfer_by_views,
)
from epitransfer.pipeline.depth.shared_errors import CommonScale

NO_DEPTH = "the rays do not meet in front of the cameras"
TOO_UNCERTAIN = "sigma above depth.max_relative_sigma"
TOO_FAR = "beyond depth.max_range_m"
FAR_UNCONFIRMED = "far, and uncertain or not confirmed by a third photo; see depth.max_range_m"
RAYS_MISS = "the rays miss each other by more than depth.max_miss_sigmas"
NEAR_EPIPOLE = "near the epipole"
NEAR_TRIFOCAL_PLANE = "near the trifocal plane"
PAIR_SET_ASIDE = "refine set the matches of this pair aside"
# Arrays of fixed-width text are slow, so the rows share a few strings.
_REASONS = np.array(["", TOO_FAR, TOO_UNCERTAIN, RAYS_MISS, NO_DEPTH, PAIR_SET_ASIDE], object)
# A pair with this many kept depths puts both of its photos on the map.
FEWEST_DEPTHS = 30
VirtualBaseline = float | Literal["auto"]
"""The distance of a lateral or vertical view from ref, m."""
# "auto" is so many real baselines. A nearer view lies almost in each epipolar plane; a farther one gains nothing.
_VIRTUAL_BASELINES = 10.0
_FIXED_VIEWS = {"epitransfer-lateral": VirtualView.LATERAL, "epitransfer-vertical": VirtualView.VERTICAL}


@dataclass(frozen=True, slots=True)
class DepthLimits:
    """Limits for a published depth."""

    max_relative_sigma: float  # Predicted sigma over depth, without `common`
    max_range_m: float  # Distance from the ref camera
    max_miss_sigmas: float = np.inf  # Distance between the two rays, in sigmas of pose and pixels
    # Of the pair. With an uncalibrated lens all rays miss by more than their sigmas; this median keeps the usual ones.
    # NaN for a pair without any right match.
    median_epipolar_error_rad: float = 0.0
    common: CommonScale = field(default_factory=CommonScale)  # The errors that all depths of the flight share


@dataclass(frozen=True, slots=True)
class MethodDepths:
    """Depths by one method."""

    depths: Depths  # With variance and normal
    pixel_sigma_m: Floats  # (n,) part of the depth's sigma that comes from the matched positions
    parallax_rad: Floats  # (n,)
    transfer_angle_rad: Floats  # (n,)
    kept: Bools  # (n,)
    reason: AnyArray  # (n,) text; empty if kept
    # (n,) the part of the variance that all depths of the flight share
    common_m2: Floats | float = 0.0

    @property
    def own_m2(self) -> Floats:
        """(n,) the variance by which a depth is judged."""
        return self.depths.variance_m2 - self.common_m2


def has_fixed_view(method: str, view: VirtualView) -> bool:
    """Whether a method transfers to a lateral or vertical view; "epitransfer" uses `view`."""
    return method != "dlt" and _FIXED_VIEWS.get(method, view) is not VirtualView.ADAPTIVE


def estimate_depths(
    method: str,
    view: VirtualView,
    virtual_baseline_m: VirtualBaseline,
    rays: MatchRays,
    pose: RelativePose,
    limits: DepthLimits,
) -> MethodDepths:
    """The depths of a pair's matches by one `Method` of stage depth; "epitransfer" uses `view`."""
    return estimate_by_methods([method], view, virtual_baseline_m, rays, pose, limits)[0]


def estimate_by_methods(
    methods: Sequence[str],
    view: VirtualView,
    virtual_baseline_m: VirtualBaseline,
    rays: MatchRays,
    pose: RelativePose,
    limits: DepthLimits,
) -> list[MethodDepths]:
    """As `estimate_depths`, for several methods."""
    ref, src = (np.ascontiguousarray(xyz.T[:2]) for xyz in (rays.ref, rays.src))
    # The depth is that of the ref pixel as given, so all noise is in src.
    xx, xy, yy = noise = np.ascontiguousarray(rays.noise.T)
    if virtual_baseline_m == "auto":
        virtual_baseline_m = _VIRTUAL_BASELINES * float(np.linalg.norm(pose.translation))
    views = [
        dlt_depth(ref, src, pose, rays.lens) if name == "dlt" else _FIXED_VIEWS.get(name, view) for name in methods
    ]
    out = []
    # Without a virtual plane the normal is infinite and the angle NaN.
    with np.errstate(invalid="ignore", over="ignore"):
        misses, parallax_rad = _exceeds_epipolar_error(rays, pose, limits), parallax(ref, src, pose)
        length, ahead = np.sqrt(1.0 + ref[0] ** 2 + ref[1] ** 2), rays.ref @ pose.rotation[2]
        for found in transfer_by_views(
            ref, src, pose, views, noise, virtual_baseline_m=virtual_baseline_m, lens=rays.lens
        ):
            depth, (x, y) = found.depth_m, pose.rotation[:2] @ found.normal.T
            in_src = depth * ahead + pose.translation[2]
            pixel_sigma_m = np.abs(in_src) * np.sqrt(x * (x * xx + 2.0 * y * xy) + y * y * yy)
            own_m2 = np.maximum(limits.common.remove(found, rays, pose), pixel_sigma_m**2)
            common_m2 = np.maximum(found.variance_m2 - own_m2, 0.0)
            # In the order of `_REASONS`; the last one that applies is given.
            failures = (
                depth * length > limits.max_range_m,
                ~(np.sqrt(found.variance_m2 - common_m2) <= limits.max_relative_sigma * depth),
                misses,
                ~(np.isfinite(depth) & (depth > 0.0)) | (in_src <= 0.0),
                np.isnan(limits.median_epipolar_error_rad),
            )
            rule = np.zeros(len(depth), np.int64)
            for number, failed in enumerate(failures, 1):
                rule[failed] = number
            angle = transfer_angle(src, pose, found.normal)
            out.append(MethodDepths(found, pixel_sigma_m, parallax_rad, angle, rule == 0, _REASONS[rule], common_m2))
    return out


def _exceeds_epipolar_error(rays: MatchRays, pose: RelativePose, limits: DepthLimits) -> Bools:
    """Whether the src ray is too far from the plane of the ref ray and the baseline."""
    if not np.isfinite(limits.max_miss_sigmas):
        return np.zeros(len(rays.ref), np.bool_)
    shift_m = None if rays.lens is None else rays.lens.shift_m
    found = epipolar_residuals(rays.ref, rays.src @ pose.rotation, pose, rays.noise.T, shift_m)
    allowed = np.maximum(found.sigma_rad, SIGMA_PER_MAD * limits.median_epipolar_error_rad)
    return np.abs(found.angle_rad) > limits.max_miss_sigmas * allowed


def measure_parts(kept_by_pair: Mapping[tuple[str, str], int], joints: Sequence[Sequence[str]] = ()) -> list[int]:
    """Photos in each connected part of the map, largest first, from the number of kept depths by (ref, src)."""
    return sorted(Counter(label_parts(kept_by_pair, joints).values()).values(), reverse=True)


def count_hinged_photos(
    kept_by_pair: Mapping[tuple[str, str], int],
    joints: Sequence[Sequence[str]] = (),
    far_by_pair: Mapping[tuple[str, str], int] | None = None,
) -> int:
    """The photos of the largest part that hang on single pairs. Such a joint leaves their size to the positions.

    The far ones among the kept depths close no loop: a skyline fixes the rotation of a pair, but hardly its baseline.
    """
    if not (part_of := label_parts(kept_by_pair, joints)):
        return 0
    ((largest, size),) = Counter(part_of.values()).most_common(1)
    of_any_photo = label_named_components([*_list_mapping_pairs(kept_by_pair), *joints])
    near_by_pair = Counter(kept_by_pair) - Counter(far_by_pair)
    pairs = [pair for pair in (*_list_mapping_pairs(near_by_pair), *joints) if of_any_photo[pair[0]] == largest]
    if not pairs:
        return size - 1
    names, ends = np.unique(pairs, return_inverse=True)
    loops = label_loops(ends.reshape(-1, 2), len(names))
    return size - int(np.bincount(loops[np.isin(names, list(part_of))]).max(initial=1))


def label_parts(kept_by_pair: Mapping[tuple[str, str], int], joints: Sequence[Sequence[str]] = ()) -> dict[str, int]:
    """The number of the part of each mapped photo. The pairs in `joints` hold parts together, but map nothing."""
    pairs = _list_mapping_pairs(kept_by_pair)
    mapped = {name for pair in pairs for name in pair}
    return {name: part for name, part in label_named_components([*pairs, *joints]).items() if name in mapped}


def _list_mapping_pairs(kept_by_pair: Mapping[tuple[str, str], int]) -> list[Sequence[str]]:
    return [frames for frames, kept in kept_by_pair.items() if kept >= FEWEST_DEPTHS]

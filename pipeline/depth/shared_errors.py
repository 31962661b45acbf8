"""The error that all depths of a flight share, such as that of an open focal length, and what is left for each.

It scales all depths alike. So it stays in their sigmas, but says nothing about which of them are good.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import Depths


@dataclass(frozen=True, slots=True)
class CommonScale:
    """Independent errors of one sigma that scale all depths of a flight, as shares."""

    by_lens: Floats = field(default_factory=lambda: np.zeros(6))  # (6,) by each main lens error
    of_baselines: float = 0.0  # By the scale of all poses, if the lenses are right

    @classmethod
    def from_pairs(cls, by_lens: Sequence[Floats], adjusted: Sequence[RelativePose]) -> CommonScale:
        """From `follow_lens_errors` of some pairs, as shares, and the poses of all that were adjusted together."""
        known = np.concatenate([np.zeros((0, 6)), *by_lens])
        known = known[np.isfinite(known).all(axis=1)]
        # Each baseline has the error of the whole flight, and the best one little more.
        of_baselines = min(map(_measure_baseline, adjusted), default=0.0)
        return cls(np.median(known, axis=0) if len(known) else np.zeros(6), of_baselines)

    @property
    def sigma(self) -> float:
        """Of all together."""
        return float(np.hypot(np.linalg.norm(self.by_lens), self.of_baselines))

    def remove(self, found: Depths, rays: MatchRays, pose: RelativePose) -> Floats:
        """(n,) the variances of some depths without these errors, m^2."""
        variance_m2 = found.variance_m2 - (self.of_baselines * found.depth_m) ** 2
        if not self.by_lens.any():
            return variance_m2
        whole_m = follow_lens_errors(found, rays, pose)
        rest_m = whole_m - found.depth_m[:, None] * self.by_lens
        # A depth that has less than the common error keeps its own.
        return variance_m2 - np.maximum(np.einsum("nk,nk->n", whole_m + rest_m, whole_m - rest_m), 0.0)


def follow_lens_errors(found: Depths, rays: MatchRays, pose: RelativePose) -> Floats:
    """(n, 6) change of each depth by each main lens error, with the change of the pose that goes with it, m."""
    if rays.lens is None:
        return np.zeros((len(rays.ref), 6))
    normal, depth_m = found.normal, found.depth_m[:, None]
    from_src = rays.ref * depth_m - pose.centre
    by_src = (normal @ pose.rotation[:2].T) * (from_src @ pose.rotation[2])[:, None]
    change_m = np.einsum("ni,nik->nk", by_src, rays.lens.src)
    change_m -= np.einsum("ni,nik->nk", normal[:, :2] * depth_m, rays.lens.ref)
    change_m += np.einsum("ni,nik->nk", normal, rays.lens.shift)
    if pose.by_lens is not None:
        change_m += np.cross(from_src, normal) @ pose.by_lens[:3] + normal @ pose.by_lens[3:]
    return np.asarray(change_m, np.float64)


def _measure_baseline(pose: RelativePose) -> float:
    """The sigma of its length without the lens errors, as a share."""
    covariance = pose.covariance if pose.by_lens is None else pose.covariance - pose.by_lens @ pose.by_lens.T
    along = pose.centre / max(float(pose.centre @ pose.centre), 1e-18)
    return float(np.sqrt(max(float(along @ covariance[3:, 3:] @ along), 0.0)))

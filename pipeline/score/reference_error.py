"""The error of the reference itself: as stated, or from the disagreement of overlapping depth images."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.score.depth_samples import evenly_spaced_rows
from epitransfer.pipeline.score.lidar_depth import ReferenceDepths
from epitransfer.pipeline.score.reference import DepthImages, FrameView

# Enough for two sigmas, whatever the size of the flight.
_MOST_PAIRS, _MOST_PIXELS, _FEWEST_PIXELS = 16, 1000, 100
# Depths that differ by a larger share are of two surfaces: one is hidden, or has moved.
_SAME_SURFACE = 0.1
_ALIGNMENT_STEPS = 6
# Scale of the Cauchy distribution that fits a standard normal one best.
_CAUCHY_SCALE = 0.612
# Smallest relative sigma; exact images have no error to divide by.
_TINY = 1e-6


@dataclass(frozen=True, slots=True)
class ReferenceAccuracy:
    """Errors of a reference beside the scatter around its local planes; one sigma each."""

    depth_share: float = 0.0  # measured error that neighbours share, as a share of the depth
    offset_px: float = 0.0  # measured offset in the image, per axis
    n_pairs: int = 0  # pairs of depth images that these two come from
    stated_offset_px: float | None = None  # replaces `offset_px`
    stated_return_m: float | None = None  # of a return, per axis; replaces a smaller scatter

    def with_stated(self, offset_px: float | None, return_m: float | None) -> ReferenceAccuracy:
        """The same with the user's settings."""
        return replace(self, stated_offset_px=offset_px, stated_return_m=return_m)

    @property
    def registration_px(self) -> float:
        """The offset between reference and photo that is used."""
        return self.offset_px if self.stated_offset_px is None else self.stated_offset_px

    def sigma_m(self, camera: Camera, pixels: Floats, reference: ReferenceDepths) -> Floats:
        """(n,) sigma of the reference depths at pixels (n, 2), to be added to their scatter in quadrature."""
        scatter, *parts = _variance_terms(reference).T
        variance = parts[0] * self.depth_share**2 + parts[1] * self.registration_px**2
        if self.stated_return_m is not None:
            stated = self.stated_return_m**2 * np.sum(reference.planes(camera, pixels) ** 2, axis=1)
            variance += np.maximum(stated - scatter, 0.0)
        return np.asarray(reference.depth_m * np.sqrt(variance))

    def metrics(self) -> dict[str, Any]:
        """What was used, for `truth.error` of metrics.json."""
        measured = "overlapping depth images" if self.n_pairs else None
        return {
            "depth_share": self.depth_share,
            "depth_share_from": measured,
            "registration_px": self.registration_px,
            "registration_from": measured if self.stated_offset_px is None else "score.registration_sigma_px",
            "lidar_sigma_m": self.stated_return_m,
            "n_pairs": self.n_pairs,
        }


def _variance_terms(reference: ReferenceDepths) -> Floats:
    """(n, 3) relative variance of a depth from its scatter, per squared share, and per squared pixel of offset."""
    depth = reference.depth_m
    per_px = depth * np.linalg.norm(reference.slope, axis=1)
    return np.column_stack([reference.spread_m / depth, np.ones(len(depth)), per_px]) ** 2


def measure_accuracy(
    images: DepthImages, views: Sequence[FrameView], pairs: Iterable[tuple[str, str]]
) -> ReferenceAccuracy:
    """The errors that explain how the depth images of pairs of frames disagree; zero if none overlap.

    No estimated depth takes part, and the poses are only a start. Errors that a rigid motion of a whole image explains,
    or that all images share, stay unseen. So this is a lower limit.
    """
    by_name = {view.frame_id: view for view in views if view.frame_id in images.images}
    usable = [(by_name[a], by_name[b]) for a, b in sorted(pairs) if a in by_name and b in by_name]
    chosen = (usable[row] for row in evenly_spaced_rows(len(usable), _MOST_PAIRS))
    found = [one for a, b in chosen if (one := _disagreement(images, a, b)) is not None]
    if not found:
        return ReferenceAccuracy()
    residual, terms = (np.concatenate(part) for part in zip(*found, strict=True))

    def cost(percent_and_px: Floats) -> float:
        percent, px = percent_and_px
        variance = _TINY**2 + np.einsum("ni,i->n", terms, np.array([1.0, percent / 100.0, px]) ** 2)
        return float(np.mean(0.5 * np.log(variance) + np.log1p((residual / _CAUCHY_SCALE) ** 2 / variance)))

    from scipy.optimize import minimize  # noqa: PLC0415 - slow, and only depth images need it

    percent, px = np.abs(minimize(cost, np.full(2, 0.5), method="Nelder-Mead").x).round(3).tolist()
    return ReferenceAccuracy(percent / 100.0, px, len(found))


def _disagreement(images: DepthImages, a: FrameView, b: FrameView) -> tuple[Floats, Floats] | None:
    """Relative depth differences (n,) of two images after their rigid alignment, and the `_variance_terms` of these."""
    seen_a, seen_b = images.seen_by(a), images.seen_by(b)
    pixels = seen_a.pixels
    pixels = pixels[evenly_spaced_rows(len(pixels), _MOST_PIXELS)]
    own = seen_a.depths_at(pixels)
    pixels, own = pixels[own.valid], own.select(own.valid)
    # Both in the camera frame of b.
    centre = (a.pose.centre - b.pose.centre) @ b.pose.rotation
    rays = (a.camera.rays(pixels) * own.depth_m[:, None]) @ a.pose.rotation.T @ b.pose.rotation
    for _ in range(_ALIGNMENT_STEPS):
        points = centre + rays
        at = np.full((len(points), 2), np.nan)
        at[points[:, 2] > 0.0] = b.camera.project(points[points[:, 2] > 0.0])
        other = seen_b.depths_at(at)
        residual = points[:, 2] / other.depth_m - 1.0
        same = other.valid & (np.abs(residual) <= _SAME_SURFACE)
        if same.sum() < _FEWEST_PIXELS:
            return None
        residual, other = residual[same], other.select(same)
        planes = other.planes(b.camera, at[same])
        jacobian = np.column_stack([np.cross(rays[same], planes), planes])
        weight = 1.0 / np.hypot(residual, 2.0 * np.median(np.abs(residual)) + _TINY)
        # One wall leaves some of the motion open; `rcond` holds that part.
        step = np.linalg.lstsq(jacobian * weight[:, None], -residual * weight, rcond=1e-3)[0]
        rays, centre = Rotation.from_rotvec(step[:3]).apply(rays), centre + step[3:]
    # A relative error of a's depth changes the residual by this factor.
    gain = np.einsum("ni,ni->n", planes, rays[same])
    return residual, gain[:, None] ** 2 * _variance_terms(own.select(same)) + _variance_terms(other)

"""The subject of a flight: the one thing that its photos look at from several sides, as in an orbit."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats

# The axes of the photos must differ horizontally: the smaller variance of their offsets from a place, in its units.
_LEAST_SPREAD = 0.1
# This share of the photos has the subject within this part of the way from their middle to their corner.
_LEAST_SHARE, _MIDDLE = 0.75, 0.5
# What a photo looks at lies within this tangent of its axis.
_AXIS_TAN = 0.1
# The subject reaches this multiple beyond most such places.
_BEYOND = 1.2
_MOST_PLACES = 20_000
_ROUNDS = 5


@dataclass(frozen=True, slots=True)
class Subject:
    """An upright cylinder."""

    centre: Floats  # (3,) ENU, where the axes of the photos meet
    radius_m: float
    pixel_m: float  # the usual size of a pixel of the photos on it

    def contains(self, places: Floats) -> Bools:
        """Which places (..., 2 or more) lie in it."""
        return np.asarray(np.linalg.norm(places[..., :2] - self.centre[:2], axis=-1) < self.radius_m)


def find_subject(flight: Flight, places: Floats) -> Subject | None:
    """From the poses and some points (n, 3); None if the photos look at no single thing."""
    eyes = np.array([pose.centre for pose in flight.refined_poses.values()])
    axes = np.array([pose.rotation[:, 2] for pose in flight.refined_poses.values()])
    cameras = [flight.cameras[name] for name in flight.refined_poses]
    focals_px, sizes_px = np.array([one.focal_px for one in cameras]), np.array([(c.width, c.height) for c in cameras])
    if (centre := _intersect(eyes, axes)) is None:
        return None
    along_m = np.sum((centre - eyes) * axes, axis=1)
    across_m = np.linalg.norm(np.cross(centre - eyes, axes), axis=1)
    looks = across_m < _MIDDLE * along_m * 0.5 * np.linalg.norm(sizes_px, axis=1) / focals_px
    if looks.mean() < _LEAST_SHARE:
        return None
    some = places[:: 1 + len(places) // _MOST_PLACES]
    depths_m = np.array([_measure_depth(eye, axis, some) for eye, axis in zip(eyes, axes, strict=True)])
    if not (looks := looks & np.isfinite(depths_m)).any():
        return None
    # It holds what all photos show, and the nearest things that they look at: it may be wider than they are.
    half_width_m = np.median((along_m * np.sin(np.arctan(0.5 * sizes_px[:, 0] / focals_px)))[looks])
    seen_m = np.linalg.norm((eyes + np.minimum(depths_m, along_m)[:, None] * axes - centre)[looks, :2], axis=1)
    radius_m = max(half_width_m, _BEYOND * np.quantile(seen_m, 0.9))
    return Subject(centre, float(radius_m), float(np.median((depths_m / focals_px)[looks])))


def _intersect(eyes: Floats, axes: Floats) -> Floats | None:
    """The place nearest to most of some lines, by reweighted least squares; None if they are nearly parallel."""
    across = np.eye(3) - axes[:, :, None] * axes[:, None]
    if np.linalg.eigvalsh(across.mean(axis=0))[0] < _LEAST_SPREAD:
        return None
    weights = np.ones(len(eyes))
    for _ in range(_ROUNDS):
        centre = np.linalg.solve(
            np.einsum("n,nij->ij", weights, across), np.einsum("n,nij,nj->i", weights, across, eyes)
        )
        apart = np.linalg.norm(np.cross(centre - eyes, axes), axis=1)
        weights = 1.0 / (apart + np.median(apart) + 1e-9)
    return np.asarray(centre, np.float64)


def _measure_depth(eye: Floats, axis: Floats, places: Floats) -> float:
    """That of the nearest things around the axis of a photo; NaN if there are none."""
    along_m = (places - eye) @ axis
    is_near = np.sum((places - eye) ** 2, axis=1) < (1.0 + _AXIS_TAN**2) * np.maximum(along_m, 0.0) ** 2
    return float(np.quantile(along_m[is_near], 0.1)) if is_near.any() else np.nan

"""What cameras and ground say about the vertical of a model.

Each clue is usually right and sometimes far off: a kite sways, a site slopes, a drone climbs. So each has a sigma and
a largest cost, and the others can outvote it. All photos together count as one measurement of a clue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import CameraPose
from pipeline.orientation.links import Link, unit_vectors

# The sigma of each clue, rad, and its largest cost.
_LOGGED = np.radians(2.0), 18.0  # The log has the tilt
_SIDE = np.radians(4.0), 9.0  # One side of the image is level, as on a gimbal, an aircraft, or in the hand
_NADIR = np.radians(2.0), 4.0  # A steady camera that faces the ground looks straight down
_GROUND = np.radians(6.0), 4.0  # A flat scene is level ground, or else a wall
_PATH = np.radians(3.0), 4.0  # The camera keeps its height
_UPRIGHT = np.radians(20.0), 1.0  # If nothing else is known, it looks ahead
# The cost of the rarer case: an upright image, a wall.
_RARER = 2.0
# A camera is steady if its axis usually turns by less than the first angle, and faces the ground within the second.
_STEADY_RAD, _FACING_RAD = np.radians(1.0), np.radians(15.0)
# A logged tilt helps if it is this near to what the photos show.
_USEFUL_TILT_RAD = np.radians(20.0)
# More photos and links do not change the result.
_MOST = 100
_DIRECTIONS = 2000


@dataclass(frozen=True, slots=True)
class VerticalClues:
    """Directions in the frame of a model."""

    axes: Floats  # (n, 3, 3) rotations of some cameras
    logged: Floats  # (k, 3) up, as logged
    normals: Floats  # (m, 3) of the scene of some links, towards the cameras; zero where it is not flat
    path: Floats  # (3, 3) main axes of the centres, each times its share of their spread

    @classmethod
    def of(cls, poses: CameraPose, logged: Floats, links: Sequence[Link]) -> VerticalClues:
        """From n poses, their logged rotations (n, 3, 3) or NaN, and links that count the photos from 0."""
        up = np.einsum("nij,nj->ni", poses.rotation, logged[:, 2])
        normals = np.array([poses.rotation[link.ref] @ link.normal for link in links]).reshape(-1, 3)
        _, spread, axes = np.linalg.svd(poses.centre - poses.centre.mean(axis=0), full_matrices=False)
        rotations, up, normals = (
            rows[:: 1 + len(rows) // _MOST] for rows in (poses.rotation, up[np.isfinite(up[:, 0])], normals)
        )
        return cls(rotations, up, normals, unit_vectors(spread)[:, None] * axes)

    def residuals(self, up: Floats) -> Floats:
        """(..., r) residuals in sigmas, if the unit vectors (..., 3) point up."""
        seen = np.einsum("nij,...i->...nj", self.axes, up)
        upside_down = np.maximum(seen[..., 1:2] + seen[..., 2:], 0.0).mean(axis=-2, keepdims=True)
        ground = np.where(self.normals.any(axis=1, keepdims=True), up[..., None, :] - self.normals, 0.0)
        parts = [
            _limit(_LOGGED, up[..., None, :] - self.logged),
            _limit(_SIDE, seen[..., :1], rarer=seen[..., 1]),
            _limit(_SIDE, upside_down),
            _limit(_GROUND, ground, rarer=up @ self.normals.T),
            _limit(_PATH, (up @ self.path.T)[..., None, :]),
            _limit(_UPRIGHT, seen[..., 2:]),
            _limit(_NADIR, up[..., None, :] + self._nadir()),
        ]
        return np.concatenate(parts, axis=-1)

    def likeliest(self) -> Floats:
        """(3,) the direction that is most likely up, to a few degrees."""
        height, angle = np.linspace(-1.0, 1.0, _DIRECTIONS), np.arange(_DIRECTIONS) * np.pi * (3.0 - np.sqrt(5.0))
        ups = np.column_stack([*np.sqrt(1.0 - height**2) * [np.cos(angle), np.sin(angle)], height])
        return np.asarray(ups[np.argmin(np.sum(self.residuals(ups) ** 2, axis=1))])

    def _nadir(self) -> Floats:
        """(1, 3) the axis of a camera that seems to hang from a gimbal and look straight down; otherwise (0, 3)."""
        axis = unit_vectors(np.median(self.axes[:, :, 2], axis=0, keepdims=True))
        is_steady = np.median(np.linalg.norm(np.diff(self.axes[:, :, 2], axis=0), axis=1)) < _STEADY_RAD
        faces_ground = np.linalg.norm(axis + unit_vectors(self.normals.sum(axis=0))) < _FACING_RAD
        return axis[: int(is_steady and faces_ground and not len(self.logged))]


def _limit(clue: tuple[float, float], off_rad: Floats, rarer: Floats | None = None) -> Floats:
    """(..., n d) residuals of n errors (..., n, d); `rarer` (..., n) are the errors if the rarer case holds."""
    (sigma_rad, largest), square = clue, np.sum(off_rad**2, axis=-1)
    cost = square / sigma_rad**2
    cost = cost / (1.0 + cost / largest)
    if rarer is not None:
        other = (rarer / sigma_rad) ** 2
        cost = np.minimum(cost, _RARER + other / (1.0 + other / largest))
    scaled = off_rad * np.sqrt(cost / np.maximum(square, 1e-30) / max(square.shape[-1], 1))[..., None]
    return scaled.reshape(*square.shape[:-1], square.shape[-1] * off_rad.shape[-1])


def tilt_errors(rotations: Floats, logged: Floats) -> Floats:
    """(n,) angles between the verticals of rotations (n, 3, 3) and of the logged ones, rad; NaN without these."""
    return np.arccos(np.clip(np.sum(rotations[:, 2] * logged[:, 2], axis=1), -1.0, 1.0))


def level_directions(rotations: Floats, logged: Floats) -> Floats:
    """(n, 2, 3) level directions on each camera's axes: two from a plausible logged tilt, or else its right side."""
    right = np.diag([1.0, 0.0, 0.0])[:2] * (np.abs(rotations[:, 2:, :1]) < _USEFUL_TILT_RAD)
    return np.where((tilt_errors(rotations, logged) < _USEFUL_TILT_RAD)[:, None, None], logged[:, :2], right)

"""What cameras, ground and vertical edges say about the vertical of a model.

Each clue is usually right and sometimes far off: a kite sways, a site slopes, a drone climbs. So each has a sigma and
a largest cost, and the others can outvote it. All photos together count as one measurement of a clue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.level_images import observe_vertical
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.orientation.links import Link, unit_vectors
from epitransfer.pipeline.ingest.orientation.vanishing_point import VanishingPoint

# The sigma of each clue, rad, and its largest cost.
_LOGGED = np.radians(2.0), 18.0  # The log has the tilt
_SIDE = np.radians(4.0), 9.0  # One side of the image is level, as on a gimbal, an aircraft, or in the hand
_STEADY_ROLL = 1.0, 18.0  # A stabilised camera keeps its roll while it turns; its errors are in sigmas already
_NADIR = np.radians(2.0), 4.0  # A steady camera that faces the ground looks straight down
_GROUND = np.radians(6.0), 4.0  # A flat scene is level ground, or else a wall
_PATH = np.radians(3.0), 4.0  # The camera keeps its height
_UPRIGHT = np.radians(20.0), 1.0  # If nothing else is known, it looks ahead
_RIGHT_WAY_UP = np.radians(4.0), 18.0  # Nobody holds a camera upside down; only a rig does, and that has a log
_EDGES_COST = 12.0  # Edges that meet near the vertical are vertical; they have a sigma of their own
# The cost of the rarer case: an image on its side, a wall.
_RARER = 2.0
# The same for an image on its side, from a camera that tags how it is held.
_AGAINST_TAGS = 6.0
# The downward direction of the scene on the axes of a camera, by the orientation tag of EXIF, unless it is (0, 1, 0).
_DOWN_BY_TAG = {3: (0, -1, 0), 4: (0, -1, 0), 5: (1, 0, 0), 6: (1, 0, 0), 7: (-1, 0, 0), 8: (-1, 0, 0)}
# A camera is steady if its axis usually turns by less than the first angle, and faces the ground within the second.
_STEADY_RAD, _FACING_RAD = np.radians(1.0), np.radians(15.0)
# A logged tilt helps if it is this near to what the photos show.
_USEFUL_TILT_RAD = np.radians(20.0)
# More photos and links do not change the result.
_MOST = 100
_DIRECTIONS = 2000
# The sigma comes from so many rings of directions, at these angles from the likeliest one.
_RINGS, _SIGMA_RANGE_RAD = 32, (np.radians(0.5), np.radians(35.0))


@dataclass(frozen=True, slots=True)
class VerticalPriors:
    """What the photos of a model tell about its vertical, besides their poses."""

    tags: Sequence[int] = ()  # The orientation tag of each photo; empty if none is known
    edges: VanishingPoint | None = None
    # Sigmas (3,) of the positions if the heights come from a plain GNSS receiver, with no barometer and no RTK
    receiver_sigma_m: Floats | None = None
    sorties: Sequence[int] = ()  # That of each photo; such a receiver has another error of its heights in each


NO_PRIORS = VerticalPriors()


@dataclass(frozen=True, slots=True)
class VerticalClues:
    """Directions in the frame of a model."""

    axes: Floats  # (n, 3, 3) rotations of some cameras, as if their pixels were stored upright
    logged: Floats  # (k, 3) up, as logged
    normals: Floats  # (m, 3) of the scene of some links, towards the cameras; zero where it is not flat
    path: Floats  # (3, 3) main axes of the centres, each times its share of their spread
    priors: VerticalPriors = NO_PRIORS
    level: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (k, 3) see `observe_vertical`

    @classmethod
    def of(
        cls, poses: CameraPose, logged: Floats, links: Sequence[Link], priors: VerticalPriors = NO_PRIORS
    ) -> VerticalClues:
        """From n poses, their logged rotations (n, 3, 3) or NaN, and links that count the photos from 0."""
        up = np.einsum("nij,nj->ni", poses.rotation, logged[:, 2])
        normals = np.array([poses.rotation[link.ref] @ link.normal for link in links]).reshape(-1, 3)
        _, spread, axes = np.linalg.svd(poses.centre - poses.centre.mean(axis=0), full_matrices=False)
        upright = _turn_upright(poses.rotation, priors.tags)
        rotations, up, normals = (
            rows[:: 1 + len(rows) // _MOST] for rows in (upright, up[np.isfinite(up[:, 0])], normals)
        )
        return cls(rotations, up, normals, unit_vectors(spread)[:, None] * axes, priors)

    def with_level_images(self, rough_up: Floats) -> VerticalClues:
        """The clues with that of a steady roll, unless the log has the tilt."""
        return self if len(self.logged) else replace(self, level=observe_vertical(self.axes, rough_up))

    def without_edges(self) -> VerticalClues:
        """The clues of the poses and the ground alone."""
        return replace(self, priors=replace(self.priors, edges=None))

    def residuals(self, up: Floats) -> Floats:
        """(..., r) residuals in sigmas, if the unit vectors (..., 3) point up."""
        seen = np.einsum("nij,...i->...nj", self.axes, up)
        upside_down = np.maximum(seen[..., 1:2] + seen[..., 2:], 0.0)
        has_tags = any(tag in _DOWN_BY_TAG for tag in self.priors.tags)
        ground = np.where(self.normals.any(axis=1, keepdims=True), up[..., None, :] - self.normals, 0.0)
        parts = [
            _limit(_LOGGED, up[..., None, :] - self.logged),
            _limit(_SIDE, seen[..., :1], rarer=seen[..., 1], rarity=_AGAINST_TAGS if has_tags else _RARER),
            _limit(_SIDE if len(self.logged) else _RIGHT_WAY_UP, upside_down),
            _limit(_GROUND, ground, rarer=up @ self.normals.T),
            _limit(_PATH, (up @ self.path.T)[..., None, :]),
            _limit(_UPRIGHT, seen[..., 2:]),
            _limit(_NADIR, up[..., None, :] + self._nadir()),
            _limit(_STEADY_ROLL, (up @ self.level.T)[..., None, :]),
        ]
        if edges := self.priors.edges:
            parts.append(_limit((edges.sigma_rad, _EDGES_COST), (up - edges.up)[..., None, :]))
        return np.concatenate(parts, axis=-1)

    def likeliest(self) -> Floats:
        """(3,) the direction that is most likely up, to a few degrees."""
        height, angle = np.linspace(-1.0, 1.0, _DIRECTIONS), np.arange(_DIRECTIONS) * np.pi * (3.0 - np.sqrt(5.0))
        ups = np.column_stack([*np.sqrt(1.0 - height**2) * [np.cos(angle), np.sin(angle)], height])
        return np.asarray(ups[np.argmin(np.sum(self.residuals(ups) ** 2, axis=1))])

    def measure_sigma(self, up: Floats) -> float:
        """The sigma of the tilt, rad, of a Gaussian whose 90 % reach as far from `up` as those of the clues.

        The curvature at the minimum would not show that clues contradict each other.
        """
        angles = np.geomspace(*_SIGMA_RANGE_RAD, _RINGS)
        turns = np.linspace(0.0, 2.0 * np.pi, _RINGS, endpoint=False)
        aside = np.column_stack([np.cos(turns), np.sin(turns)]) @ np.linalg.svd(up[None])[2][1:]
        rings = np.cos(angles)[:, None, None] * up + np.sin(angles)[:, None, None] * aside
        costs = np.sum(self.residuals(rings) ** 2, axis=-1)
        # The area of a ring grows with the square of its angle.
        mass = angles**2 * np.exp(-0.5 * (costs - costs.min())).sum(axis=1)
        within = (np.cumsum(mass) - 0.5 * mass) / mass.sum()
        return float(np.interp(0.9, within, angles) / np.sqrt(-2.0 * np.log(0.1)))

    def looks_ahead(self, up: Floats, within_rad: float) -> bool:
        """Whether no tilt is logged, and the median camera looks less than this angle below the horizon."""
        return not len(self.logged) and bool(np.median(self.axes[:, :, 2] @ up) > -np.sin(within_rad))

    def _nadir(self) -> Floats:
        """(1, 3) the axis of a camera that seems to hang from a gimbal and look straight down; otherwise (0, 3)."""
        axis = unit_vectors(np.median(self.axes[:, :, 2], axis=0, keepdims=True))
        is_steady = np.median(np.linalg.norm(np.diff(self.axes[:, :, 2], axis=0), axis=1)) < _STEADY_RAD
        faces_ground = np.linalg.norm(axis + unit_vectors(self.normals.sum(axis=0))) < _FACING_RAD
        return axis[: int(is_steady and faces_ground and not len(self.logged))]


def _turn_upright(rotations: Floats, tags: Sequence[int]) -> Floats:
    """Rotations (n, 3, 3) of cameras, each turned about its optical axis as its orientation tag asks."""
    if not tags:
        return rotations
    down = np.array([_DOWN_BY_TAG.get(tag, (0, 1, 0)) for tag in tags], np.float64)
    forward = np.tile([0.0, 0.0, 1.0], (len(down), 1))
    return rotations @ np.stack([np.cross(down, forward), down, forward], axis=2)


def _limit(clue: tuple[float, float], off_rad: Floats, rarer: Floats | None = None, rarity: float = _RARER) -> Floats:
    """(..., n d) residuals of n errors (..., n, d); `rarer` (..., n) are the errors if the rarer case holds."""
    (sigma_rad, largest), square = clue, np.sum(off_rad**2, axis=-1)
    cost = square / sigma_rad**2
    cost = cost / (1.0 + cost / largest)
    if rarer is not None:
        other = (rarer / sigma_rad) ** 2
        cost = np.minimum(cost, rarity + other / (1.0 + other / largest))
    scaled = off_rad * np.sqrt(cost / np.maximum(square, 1e-30) / max(square.shape[-1], 1))[..., None]
    return scaled.reshape(*square.shape[:-1], square.shape[-1] * off_rad.shape[-1])


def tilt_errors(rotations: Floats, logged: Floats) -> Floats:
    """(n,) angles between the verticals of rotations (n, 3, 3) and of the logged ones, rad; NaN without these."""
    return np.arccos(np.clip(np.sum(rotations[:, 2] * logged[:, 2], axis=1), -1.0, 1.0))


def level_directions(rotations: Floats, logged: Floats) -> Floats:
    """(n, 2, 3) level directions on each camera's axes: two from a plausible logged tilt, or else its right side."""
    right = np.diag([1.0, 0.0, 0.0])[:2] * (np.abs(rotations[:, 2:, :1]) < _USEFUL_TILT_RAD)
    return np.where((tilt_errors(rotations, logged) < _USEFUL_TILT_RAD)[:, None, None], logged[:, :2], right)

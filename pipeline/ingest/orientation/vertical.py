"""What cameras, ground and vertical edges say about the vertical of a model.

Each clue is usually right and sometimes far off: a kite sways, a site slopes, a drone climbs. So each has a sigma and
a largest cost, and the others can outvote it. All photos together count as one measurement of a clue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.flight import PhotoTags
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.level_images import observe_vertical
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import find_median
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, rotation_from_vector
from epitransfer.pipeline.ingest.orientation.links import Link, unit_vectors
from epitransfer.pipeline.ingest.orientation.vanishing_point import VanishingPoint
from epitransfer.pipeline.ingest.orientation.view_graph import link_ends

# The sigma of each clue, rad, and its largest cost.
_LOGGED = np.radians(2.0), 18.0  # The log has the tilt
_MOUNTED = np.radians(5.0), 18.0  # The user states the mount, and the vehicle is about level
_SIDE = np.radians(4.0), 9.0  # The rows of the image are level, as on a gimbal, an aircraft, or in the hand
_STEADY_ROLL = 1.0, 18.0  # A stabilised camera keeps its roll while it turns; its errors are in sigmas already
_NADIR = np.radians(2.0), 4.0  # A steady camera that faces the ground looks straight down
_GROUND = np.radians(6.0), 4.0  # A flat scene is level ground, or else a wall
_PATH = np.radians(3.0), 6.0  # The camera keeps its height
_UPRIGHT = np.radians(20.0), 1.0  # If nothing else is known, it looks ahead
_RIGHT_WAY_UP = np.radians(4.0), 18.0  # The top of the image is not its lower side, unless a stated tilt says so
_EDGES_COST = 12.0  # Edges that meet near the vertical are vertical; they have a sigma of their own
# These two have their sigmas in metres. They cost nothing in a small scene, or above ordinary ground.
_STEEP = 10.0, 14.0  # Walls and ceilings are small: a large plane is no steeper than `_HILLSIDE_RAD`
_OVERHEAD = 10.0, 9.0  # The scene is not far above the camera, and below it by `_LEAST_DROP` of its flying height
_HILLSIDE_RAD, _LEAST_DROP = np.radians(25.0), 0.4
_WALL_COST = 2.0
# The pixels may be turned against the gravity and against the log: by 0 to 3 quarter turns, at these costs.
_TURNS = rotation_from_vector(np.outer(np.arange(4), (0.0, 0.0, 0.5 * np.pi)))
_TURN_COSTS = np.array([0.0, 6.0, 10.0, 6.0])
# The downward direction of the scene on the axes of a camera, by the orientation tag of EXIF, unless it is (0, 1, 0).
_DOWN_BY_TAG = {3: (0, -1, 0), 4: (0, -1, 0), 5: (1, 0, 0), 6: (1, 0, 0), 7: (-1, 0, 0), 8: (-1, 0, 0)}
# A camera is steady if its axis usually turns by less than the first angle, and faces the ground within the second.
_STEADY_RAD, _FACING_RAD = np.radians(1.0), np.radians(15.0)
# A logged tilt helps if it is this near to what the photos show.
_USEFUL_TILT_RAD = np.radians(20.0)
# More photos and links do not change the result.
_MOST = 40
_DIRECTIONS = 2000
# A link with less parallax does not show the distance of its scene.
_LEAST_SPREAD = 0.002
# The sigma comes from so many rings of directions, at these angles from the likeliest one.
_RINGS, _SIGMA_RANGE_RAD = 32, (np.radians(0.5), np.radians(35.0))


@dataclass(frozen=True, slots=True)
class Statements:
    """What files and settings state about the n photos of a model, besides their poses. Unknown lists are empty."""

    tags: Sequence[PhotoTags] = ()
    edges: VanishingPoint | None = None
    # Sigmas (3,) of the positions if the heights come from a plain GNSS receiver, with no barometer and no RTK
    receiver_sigma_m: Floats | None = None
    sorties: Sequence[int] = ()
    zero_sigma_m: float = 0.0  # Of the error that the heights of one sortie share
    time_s: Sequence[float] = ()


NOTHING_STATED = Statements()


@dataclass(frozen=True)
class VerticalClues:
    """Directions in the frame of a model."""

    axes: Floats  # (n, 3, 3) rotations of some cameras, as if their pixels were stored upright
    stated_ups: Floats  # (n, 3) on these axes, by the log or else by the mount; zero where neither states it
    is_logged: bool  # Whether the log has any tilt
    normals: Floats  # (m, 3) of the scene of some links, towards the cameras; zero where it is not flat
    middles: Floats  # (m, 3) unit rays from a camera to the middle of that scene
    distance: float  # The usual one of these scenes
    flying_heights_m: Floats  # (m,) of that camera above take-off; 0 if unknown
    path: Floats  # (3, 3) main axes of the centres, each times its share of their spread
    stated: Statements = NOTHING_STATED
    level: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (k, 3) see `observe_vertical`
    unit_m: float = 0.0  # The metres in a unit of the model; 0 if unknown

    @classmethod
    def of(
        cls, poses: CameraPose, logged: Floats, links: Sequence[Link], stated: Statements = NOTHING_STATED
    ) -> VerticalClues:
        """From n poses, their logged rotations (n, 3, 3) or NaN, and links that count the photos from 0."""
        tags = stated.tags or [PhotoTags()] * len(logged)
        has_tilt = np.isfinite(logged[:, 2, 0])
        ups = logged[:, 2] if has_tilt.any() else np.array([find_mounted_up(one) for one in tags])
        rows = np.union1d(thin_out(len(logged)), np.flatnonzero(has_tilt)[thin_out(has_tilt.sum())])
        turns = _turn_upright([tags[row].orientation for row in rows])
        stated_ups = np.nan_to_num(np.einsum("nij,ni->nj", turns, ups[rows]))

        links = [links[row] for row in thin_out(len(links))]
        refs, srcs = link_ends(links).T
        normals = np.einsum("mij,mj->mi", poses.rotation[refs], np.reshape([one.normal for one in links], (-1, 3)))
        rays = np.einsum("mij,mj->mi", poses.rotation[refs], np.reshape([one.middle for one in links], (-1, 3)))
        baselines = np.linalg.norm(poses.centre[srcs] - poses.centre[refs], axis=1)
        distance = find_median(baselines / np.maximum([link.spread for link in links], _LEAST_SPREAD)) if links else 0.0
        heights_m = np.array([tags[ref].above_takeoff_m for ref in refs])

        _, spread, main_axes = np.linalg.svd(poses.centre - poses.centre.mean(axis=0), full_matrices=False)
        path = unit_vectors(spread)[:, None] * main_axes
        axes = poses.rotation[rows] @ turns
        return cls(axes, stated_ups, bool(has_tilt.any()), normals, rays, distance, heights_m, path, stated)

    @property
    def distance_m(self) -> float:
        """Of the scene; 0 if unknown."""
        return self.unit_m * self.distance

    def with_level_images(self, rough_up: Floats) -> VerticalClues:
        """The clues with that of a steady roll, unless the log has the tilt."""
        return self if self.is_logged else replace(self, level=observe_vertical(self.axes, rough_up))

    def without_edges(self) -> VerticalClues:
        """The clues of the poses and the ground alone."""
        return replace(self, stated=replace(self.stated, edges=None))

    def measure_cost(self, up: Floats) -> Floats:
        """(...) twice the negative logarithm of the likelihood that the unit vectors (..., 3) point up."""
        return _sum_squares(self.residuals(up))

    def residuals(self, up: Floats) -> Floats:
        """(..., r) residuals in sigmas, if the unit vectors (..., 3) point up."""
        of_cameras = self._camera_residuals(np.tensordot(up, self.axes, (-1, 1)))
        return np.concatenate([_pool(of_cameras), self._other_residuals(up)], axis=-1)

    def _other_residuals(self, up: Floats) -> Floats:
        """(..., r) those that do not depend on how the pixels are turned."""
        parts = [
            self._scene_residuals(up),
            _limit(_PATH, (up @ self.path.T)[..., None, :]),
            _limit(_UPRIGHT, (up @ self.axes[:, :, 2].T)[..., None]),
            _limit(_NADIR, up[..., None, :] + self._nadir),
            _limit(_STEADY_ROLL, (up @ self.level.T)[..., None, :]),
        ]
        if edges := self.stated.edges:
            parts.append(_limit((edges.sigma_rad, _EDGES_COST), (up - edges.up)[..., None, :]))
        return np.concatenate([_pool(part) for part in parts], axis=-1)

    def _camera_residuals(self, seen: Floats) -> Floats:
        """(..., n, d) of the vertical (..., n, 3) that each camera sees, under the likeliest turn of its pixels."""
        turned = np.moveaxis(np.tensordot(seen, _TURNS, (-1, 1)), -2, 0)
        is_stated = self.stated_ups.any(axis=1, keepdims=True)
        weights = is_stated / np.sqrt(is_stated.mean() or 1.0)
        upside_down = np.maximum(turned[..., 1:2] + turned[..., 2:], 0.0)
        parts = [
            weights * _limit(_LOGGED if self.is_logged else _MOUNTED, turned - self.stated_ups),
            _limit(_SIDE, turned[..., :1]),
            _limit(_SIDE if is_stated.any() else _RIGHT_WAY_UP, upside_down),
        ]
        return _choose_likeliest(np.concatenate(parts, axis=-1), _TURN_COSTS)

    def _scene_residuals(self, up: Floats) -> Floats:
        """(..., m, d) of the scene of each link."""
        is_flat = self.normals.any(axis=1, keepdims=True)
        cosines = (up @ self.normals.T)[..., None]
        as_ground = _limit(_GROUND, is_flat * (up[..., None, :] - self.normals))
        as_wall = _limit(_GROUND, cosines * self.normals)
        too_steep_m = is_flat * self.distance_m * np.maximum(np.arccos(cosines.clip(-1.0, 1.0)) - _HILLSIDE_RAD, 0.0)
        highest_m = np.where(self.flying_heights_m > 0.0, -_LEAST_DROP * self.flying_heights_m, _OVERHEAD[0])
        too_high_m = np.maximum(self.distance_m * up @ self.middles.T - highest_m, 0.0) * bool(self.unit_m)
        parts = [
            _choose_likeliest(np.array([as_ground, as_wall]), np.array([0.0, _WALL_COST])),
            _limit(_STEEP, too_steep_m),
            _limit(_OVERHEAD, too_high_m[..., None]),
        ]
        return np.concatenate(parts, axis=-1)

    def likeliest(self) -> Floats:
        """(3,) the direction that is most likely up, to a few degrees."""
        height, angle = np.linspace(-1.0, 1.0, _DIRECTIONS), np.arange(_DIRECTIONS) * np.pi * (3.0 - np.sqrt(5.0))
        ups = np.column_stack([*np.sqrt(1.0 - height**2) * [np.cos(angle), np.sin(angle)], height])
        # A part of the cost is quick to compute, and rules most directions out.
        least_costs = _sum_squares(self._other_residuals(ups))
        ups = ups[least_costs <= self.measure_cost(ups[np.argsort(least_costs)[:_MOST]]).min() + 1e-9]
        return np.asarray(ups[np.argmin(self.measure_cost(ups))])

    def measure_sigma(self, up: Floats) -> float:
        """The sigma of the tilt, rad, of a Gaussian whose 90 % reach as far from `up` as those of the clues.

        The curvature at the minimum would not show that clues contradict each other.
        """
        angles = np.geomspace(*_SIGMA_RANGE_RAD, _RINGS)
        turns = np.linspace(0.0, 2.0 * np.pi, _RINGS, endpoint=False)
        aside = np.column_stack([np.cos(turns), np.sin(turns)]) @ np.linalg.svd(up[None])[2][1:]
        rings = np.cos(angles)[:, None, None] * up + np.sin(angles)[:, None, None] * aside
        costs = self.measure_cost(rings)
        # The area of a ring grows with the square of its angle.
        mass = angles**2 * np.exp(-0.5 * (costs - costs.min())).sum(axis=1)
        within = (np.cumsum(mass) - 0.5 * mass) / mass.sum()
        return float(np.interp(0.9, within, angles) / np.sqrt(-2.0 * np.log(0.1)))

    def looks_ahead(self, up: Floats, within_rad: float) -> bool:
        """Whether no tilt is logged, and the median camera looks less than this angle below the horizon."""
        return not self.is_logged and bool(np.median(self.axes[:, :, 2] @ up) > -np.sin(within_rad))

    @cached_property
    def _nadir(self) -> Floats:
        """(1, 3) the axis of a camera that seems to hang from a gimbal and look straight down; otherwise (0, 3)."""
        axis = unit_vectors(np.median(self.axes[:, :, 2], axis=0, keepdims=True))
        is_steady = np.median(np.linalg.norm(np.diff(self.axes[:, :, 2], axis=0), axis=1)) < _STEADY_RAD
        faces_ground = np.linalg.norm(axis + unit_vectors(self.normals.sum(axis=0))) < _FACING_RAD
        return axis[: int(is_steady and faces_ground and not self.stated_ups.any())]


def find_mounted_up(tags: PhotoTags) -> Floats:
    """(3,) the vertical on the axes of a camera with this mount, if its vehicle is level; NaN without a mount."""
    return np.full(3, np.nan) if tags.mount_rad is None else enu_from_cam(*tags.mount_rad)[2]


def thin_out(count: int) -> Ints:
    """Evenly spaced rows, enough for any statistic of so many photos or links."""
    return np.arange(0, count, 1 + count // _MOST)


def _turn_upright(orientations: Sequence[int]) -> Floats:
    """Rotations (n, 3, 3) about the optical axis, as the orientation tags of the photos ask."""
    down = np.array([_DOWN_BY_TAG.get(tag, (0, 1, 0)) for tag in orientations], np.float64)
    forward = np.tile([0.0, 0.0, 1.0], (len(down), 1))
    return np.stack([np.cross(down, forward), down, forward], axis=2)


def _limit(clue: tuple[float, float], errors: Floats) -> Floats:
    """The residuals of errors (..., d), whose squares sum to less than the largest cost (Geman and McClure)."""
    sigma, largest = clue
    return np.asarray(errors / np.sqrt(sigma**2 + _sum_squares(errors)[..., None] / largest))


def _sum_squares(values: Floats) -> Floats:
    """(...) of values (..., d). Along a short axis, `np.sum` takes several times as long."""
    return np.asarray(np.einsum("...i,...i->...", values, values))


def _choose_likeliest(residuals: Floats, costs: Floats) -> Floats:
    """(..., d + 1) of the best of k rivals, which have the residuals (k, ..., d) and the prior costs (k,)."""
    best = np.argmin(np.moveaxis(_sum_squares(residuals), 0, -1) + costs, axis=-1)
    chosen = residuals[best, *np.indices(best.shape, sparse=True)]
    return np.concatenate([chosen, np.sqrt(costs)[best, None]], axis=-1)


def _pool(residuals: Floats) -> Floats:
    """(..., n d) from the residuals (..., n, d) of n photos or links, which count as one measurement together."""
    *leading, count, size = residuals.shape
    return np.asarray(residuals.reshape(*leading, count * size) / np.sqrt(max(count, 1)))


def tilt_errors(rotations: Floats, logged: Floats) -> Floats:
    """(n,) angles between the verticals of rotations (n, 3, 3) and of the logged ones, rad; NaN without these."""
    return np.arccos(np.clip(np.sum(rotations[:, 2] * logged[:, 2], axis=1), -1.0, 1.0))


def level_directions(rotations: Floats, logged: Floats) -> Floats:
    """(n, 2, 3) level directions on each camera's axes: two from a plausible logged tilt, or else its right side."""
    right = np.diag([1.0, 0.0, 0.0])[:2] * (np.abs(rotations[:, 2:, :1]) < _USEFUL_TILT_RAD)
    return np.where((tilt_errors(rotations, logged) < _USEFUL_TILT_RAD)[:, None, None], logged[:, :2], right)

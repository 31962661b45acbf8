"""A surveyed surface as control: its local planes, the points of a map that lie on it, and the shift between both."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from pipeline.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from pipeline.geometry.planes import HeightPlanes, fit_heights, fit_normals
from pipeline.refinement.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS
from pipeline.refinement.control.surface_shift import SAMPLE_POINTS, fit_bend, quadratic_terms, search_shift

LOOSE_M = (0.6, 0.3, 0.15, 0.05)
"""The horizontal sigma of the points in each round of a fit."""
FEWEST_POINTS = 30
"""Fewer points show neither their scatter nor a bend."""
_BLOCK_SHARE = 0.3  # width of a block, as a share of the distance of the scene
_SPACING_SHARE = 0.01  # spacing of returns that is dense enough, as a share of that distance
_NEAR = 12  # neighbours that make a plane, or show whether a place is rough or has changed
_WIDE = 96  # returns of a wider plane, which has a better slope on even ground
_INDEPENDENT = 4.0  # the mean of the `_NEAR` neighbours is as accurate as that of four independent points
_GAP = 2.5  # a plane lies in a gap if its returns reach 2.5 times as far as usual
_STEEPEST = 1.2  # slope of ground and roofs
_TILT = 0.1  # a plane with less tilt counts as level, or as upright
_THIN = 5.0  # the returns of a wall are at least five times as wide as thick
_MOST_STRETCH = 0.1  # of the relief, by a wrong focal length
_ANY_SHIFT_M = 2.0  # sigma of the horizontal shift before the relief shows it


def is_held_out(p_in_enu_m: Floats, block_m: float) -> Bools:
    """(n,) whether points (n, 2+) lie in one of the blocks that no adjustment uses: every second one on each axis."""
    return np.all(np.floor(p_in_enu_m[:, :2] / block_m) % 2 == 1, axis=1)


@dataclass(frozen=True, slots=True)
class SurfaceComparison:
    """n points of a map beside the surface."""

    above_m: Floats  # (n,) above it, or before a wall
    upward: Floats  # (n, 3) derivative of `above_m` by the point: minus the slope and 1, or the normal of a wall
    trend_m: Floats  # (n,) the part of `above_m` that a shifted, tilted, bent or stretched map explains
    sigma_m: Floats  # (n,) expected of the rest
    covered: Bools  # (n,) whether the survey has returns there
    even: Bools  # (n,) whether both show ground, a roof or the same wall, and no tree or edge
    unchanged: Bools  # (n,) even, and at the same height
    factor: float  # By which the even points scatter more than expected; at least 1

    @property
    def on_wall(self) -> Bools:
        """(n,) whether a point is compared with a wall."""
        return self.upward[:, 2] == 0.0


class ReferenceSurface:
    """The returns (n, 3) of a survey from above, ENU m.

    `sigma_m` is that of its heights: all share an error of this size, and those of each block another one.
    `distance_m` is the usual distance of the scene from the photos.
    """

    def __init__(self, returns: Floats, sigma_m: float, distance_m: float) -> None:
        self.sigma_m, self.distance_m, self.block_m = sigma_m, distance_m, _BLOCK_SHARE * distance_m
        # One return of each small cube, chosen at random.
        mixed = np.random.default_rng(0).permutation(returns)
        cube = ((mixed - mixed.min(axis=0)) / (_SPACING_SHARE * distance_m)).astype(np.int64)
        self._returns = mixed[
            np.unique(np.ravel_multi_index(tuple(cube.T), cube.max(axis=0) + 1), return_index=True)[1]
        ]
        self._tree, self._tree_3d = (cKDTree(self._returns[:, :axes], balanced_tree=False) for axes in (2, 3))
        usual, reach_m = self._fit_planes(mixed[:SAMPLE_POINTS, :2], _NEAR)
        self._reach_m = _GAP * float(np.median(reach_m))
        self.spacing_m = float(np.median(reach_m) * np.sqrt(np.pi / _NEAR))
        # A low quantile, since trees may cover most of a site.
        self._noise_m = float(np.clip(1.25 * np.quantile(usual.scatter, 0.2), 0.3 * sigma_m, 2.0 * sigma_m))

    def compare(
        self, points: Floats, covariance: Floats, *, loose_m: float = 0.0, most_factor: float = np.inf
    ) -> SurfaceComparison:
        """Compares points (n, 3), whose own errors have covariances (n, 3, 3), with the surface.

        `loose_m` is the sigma of their horizontal places; without it, roofs would look changed before they fit.
        """
        planes, reach_m = self._fit_planes(points[:, :2], _NEAR)
        surface_m = planes.height_at(points[:, :2])
        slope, above_m = self._significant_slopes(points[:, :2], planes), points[:, 2] - surface_m
        upward = np.column_stack([-slope, np.ones(len(points))])
        own_m2 = np.einsum("ni,nij,nj->n", upward, covariance, upward) + planes.scatter**2 / _INDEPENDENT
        sigma_m, covered = np.sqrt(own_m2 + self.sigma_m**2), reach_m < self._reach_m
        even = covered & (planes.scatter < OUTLIER_SIGMAS * self._noise_m) & (np.hypot(*planes.slope.T) < _STEEPEST)
        if even.sum() < FEWEST_POINTS:
            return SurfaceComparison(above_m, upward, above_m, sigma_m, covered, even, even & False, 1.0)
        trend_m = _fit_trend(points, surface_m, above_m, even)
        off_m = above_m - trend_m
        factor = float(np.clip(SIGMA_PER_MAD * np.median(np.abs(off_m / sigma_m)[even]), 1.0, most_factor))
        around_m = off_m[even][cKDTree(points[even, :2]).query(points[:, :2], _NEAR)[1]]
        middle_m = np.median(around_m, axis=1)
        # A model of the terrain has no trees, but the map has.
        of_one_m, of_middle_m = (
            OUTLIER_SIGMAS * np.hypot(factor * some, loose_m * np.hypot(*slope.T))
            for some in (sigma_m, np.sqrt(self.sigma_m**2 + own_m2 / _INDEPENDENT))
        )
        even &= np.median(np.abs(around_m - middle_m[:, None]), axis=1) < of_one_m
        same = (np.abs(off_m) < of_one_m) & (np.abs(middle_m) < of_middle_m)
        found = SurfaceComparison(above_m, upward, trend_m, sigma_m, covered, even, even & same, factor)
        self._add_walls(found, points - np.outer(trend_m, (0.0, 0.0, 1.0)), covariance, loose_m)
        return found

    def _add_walls(self, found: SurfaceComparison, points: Floats, covariance: Floats, loose_m: float) -> None:
        """Rewrites the rows of points on walls that the survey has too. Among flat roofs, only these fix x and y."""
        rows = np.flatnonzero(found.covered & ~found.even)
        distance, nearest = map(np.asarray, self._tree_3d.query(points[rows], _NEAR))
        middle, normal, spread_m2 = fit_normals(self._returns[nearest])
        # The plane took three degrees of freedom.
        lean, normal, spread_m2 = normal[:, 2], normal * (1.0, 1.0, 0.0), spread_m2 * _NEAR / (_NEAR - 3)
        before_m = np.sum(normal * (points[rows] - middle), axis=1)
        own_m2 = np.einsum("ni,nij,nj->n", normal, covariance[rows], normal) + spread_m2[:, 0]
        sigma_m = np.sqrt(own_m2 + self.sigma_m**2)
        wall = (lean < _TILT) & (spread_m2[:, 0] < (OUTLIER_SIGMAS * self._noise_m) ** 2)
        wall &= (spread_m2[:, 1] > _THIN**2 * spread_m2[:, 0]) & (distance[:, 0] < self._reach_m + loose_m)
        wall &= np.abs(before_m) < OUTLIER_SIGMAS * np.hypot(found.factor * sigma_m, loose_m)
        rows = rows[wall]
        found.above_m[rows], found.upward[rows], found.sigma_m[rows] = before_m[wall], normal[wall], sigma_m[wall]
        found.trend_m[rows], found.even[rows], found.unchanged[rows] = 0.0, True, True

    def weigh(self, points: Floats, found: SurfaceComparison, rows: Ints) -> Floats:
        """(m,) sigmas with which some rows count as independent: together, those of a block are no better than it."""
        facing, on_wall = found.upward[rows] @ (1, 1j, 0), found.on_wall[rows]
        way = np.where(np.abs(facing) < _TILT, 4, np.round(np.angle(facing) * 2.0 / np.pi) % 4)
        keys = np.column_stack([np.floor(points[rows, :2] / self.block_m), way, on_wall])
        _, group, count = np.unique(keys, axis=0, return_inverse=True, return_counts=True)
        return found.factor * np.sqrt(found.sigma_m[rows] ** 2 + (count[group.ravel()] - 1) * self.sigma_m**2)

    def find_shift(self, points: Floats, covariance: Floats) -> tuple[Floats, Floats] | None:
        """The shift (3,) that brings points onto the surface, and its covariance; None if too few lie on it.

        The map may be tilted and bent. Where the relief does not show a horizontal shift, it stays small.
        """
        covered = np.asarray(self._tree.query(points[:, :2])[0]) < self._reach_m
        if covered.sum() < FEWEST_POINTS:
            return None
        shift_m, least_m = search_shift(points[covered], self._tree, self._returns[:, 2], self.sigma_m)
        prior = np.append(np.full(2, 1.0 / (_ANY_SHIFT_M**2 + least_m @ least_m)), 0.0)
        for loose_m in LOOSE_M:
            found = self.compare(points + shift_m, covariance, loose_m=loose_m)
            if len(rows := np.flatnonzero(found.unchanged)) < FEWEST_POINTS:
                return None
            weight = self.weigh(points, found, rows) ** -2.0
            upward, bends = found.upward[rows], np.column_stack(quadratic_terms(*points[rows, :2].T)[1:])
            design = np.hstack([upward, upward[:, 2:] * (bends - np.average(bends, 0, weight * upward[:, 2]))])
            normal, gradient = design.T @ (design * weight[:, None]), design.T @ (weight * found.above_m[rows])
            normal[:3, :3] += np.diag(prior)
            gradient[:3] += prior * (shift_m - least_m)
            inverse = np.linalg.pinv(normal, hermitian=True)
            shift_m = shift_m - (inverse @ gradient)[:3]
        return shift_m, np.asarray(inverse[:3, :3], np.float64)

    def _fit_planes(self, xy: Floats, count: int) -> tuple[HeightPlanes, Floats]:
        """The planes through the returns around n places, and the distance (n,) of the farthest return of each."""
        distance, rows = map(np.asarray, self._tree.query(xy, min(count, len(self._returns))))
        return fit_heights(self._returns[rows]), distance[:, -1]

    def _significant_slopes(self, xy: Floats, planes: HeightPlanes) -> Floats:
        """(n, 2) slopes without the noise of the survey, which would seem to fix the position on flat ground."""
        slope, noise_m = planes.slope, np.maximum(planes.scatter, self._noise_m)
        for simpler in (np.zeros_like(slope), self._fit_planes(xy, _WIDE)[0].slope):
            off = planes.slope - simpler
            fits = np.einsum("ni,nij,nj->n", off, planes.moments, off) < (MISTAKE_SIGMAS * noise_m) ** 2
            slope = np.where(fits[:, None], simpler, slope)
        return slope


def _fit_trend(points: Floats, surface_m: Floats, above_m: Floats, used: Bools) -> Floats:
    """(n,) a quadratic and a share of the relief that explain most of the used differences."""
    (x, y), relief_m = points.T[:2], surface_m - np.median(surface_m[used])
    stretched_m = np.clip(fit_bend(x, y, above_m, used, [relief_m])[1], -_MOST_STRETCH, _MOST_STRETCH) * relief_m
    return stretched_m + fit_bend(x, y, above_m - stretched_m, used)[0]

"""A surveyed surface as control: its local planes, the points of a map that lie on it, and the shift between both."""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group, sum_by_group
from epitransfer.pipeline.core.geometry.planes import HeightPlanes, fit_heights, fit_normals, measure_noise
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure
from epitransfer.pipeline.refine.control.limits import LEVEL_PER_VERTICAL, MISTAKE_SIGMAS, MOST_STRETCH, OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.return_filters import find_spikes, find_top_returns, select_lowest
from epitransfer.pipeline.refine.control.roof_edges import find_roof_edges
from epitransfer.pipeline.refine.control.surface_errors import weigh_distances
from epitransfer.pipeline.refine.control.surface_shift import (
    SAMPLE_POINTS,
    find_rival_shifts,
    fit_bend,
    fits_better,
    list_far_shifts,
    search_shift,
    search_turn,
)
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree
from epitransfer.pipeline.refine.control.survey_errors import INDEPENDENT, SurveyErrors

LOOSE_STEPS = (0.6, 0.3, 0.15, 0.05)
"""The horizontal sigma of the points in each round of a fit, in steps of the search."""
STEP_SHARE = 0.025
"""A step of the search, as a share of the distance of the scene."""
FEWEST_POINTS = 30
"""Fewer points show neither their scatter nor a bend."""
_BLOCK_SHARE = 0.3  # width of a block, as a share of the distance of the scene
_SPACING_SHARE = 0.01  # spacing of returns that is dense enough, as a share of that distance
N_NEAR = 12  # neighbours that make a plane, or show whether a place is rough or has changed
_CLEAR = 24  # returns of a plane that reaches beyond the `N_NEAR` ones, to any edge beside them
_SMOOTHEST_SHARE = 0.02  # of the planes through `N_NEAR` returns
_SMOOTHEST_SIGMAS = 0.53  # their scatter, by the chi distribution with nine degrees of freedom
_LEAST_NOISE = 0.3  # of the sigma of a survey; an exact model still has curved ground
_CROWN_M, _CROWN_SHARE = 0.4, 0.004  # ground scatters less about a plane: in metres, or of the distance of the scene
_CURVED = 36  # returns of a quadratic, whose height is about as accurate as that of the `N_NEAR` ones
_WIDE = 96  # returns of a wider plane, which has a better slope on even ground
_SMOOTH = 1.5  # a wider fit that scatters 1.5 times as much as the returns do has an edge in it
_DAMPING = 1e-9  # of the normal equations of a quadratic, as a share
PLANE_ROUNDS = 10  # of the robust fit of the main plane of a site
_GAP = 2.5  # a plane lies in a gap if its returns reach 2.5 times as far as usual
_RIM = 1.15  # likewise for the rim of a raster, whose cells are regular
_STEEPEST = 1.2  # slope of ground and roofs
_TILT = 0.1  # a plane with less tilt counts as level, or as upright
_THIN = 5.0  # the returns of a wall are at least five times as wide as thick
_STOREY_M = 2.0  # a roof is at least this far above the ground
_EDGE_SHARE = 0.2  # sigma of the place of an edge, as a share of the spacing of the returns
_SIGMA_SHARE = 0.001  # of the distance of the scene; photos and a survey do not show the same ground any better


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
    # (n,) the rest, but measured from the relief that is surely there: a point without it has neither source's noise
    noise_m: Floats = field(default_factory=lambda: np.zeros(0))
    # (n,) whether a point lies on a wall that the survey shows only by the edge of its roof; it is not `even`
    under_edge: Bools = field(default_factory=lambda: np.zeros(0, np.bool_))
    # (n,) of the level parts of `upward`, by the noise of the returns
    slope_sigma: Floats = field(default_factory=lambda: np.zeros(0))
    # (n,) whether the survey has ground or a roof there, whatever the map shows
    over_plane: Bools = field(default_factory=lambda: np.zeros(0, np.bool_))
    of_survey: SurveyErrors = field(default_factory=SurveyErrors.nowhere)

    @property
    def on_wall(self) -> Bools:
        """(n,) whether a point is compared with a wall."""
        return self.upward[:, 2] == 0.0


@dataclass(frozen=True, slots=True)
class SurveyTraits:
    """What the files of a survey and the settings say about its kind."""

    kind: HeightModel | None = None  # None leaves it to `decide_kind`
    is_raster: bool = False
    has_only_ground: bool = False  # by its classes


_OF_SURFACE = SurveyTraits(HeightModel.SURFACE)


class ReferenceSurface:
    """The returns (n, 3) of a survey from above, ENU m.

    `sigma_m` is that of its heights: all share an error of this size, and those of each block may have another one.
    If it is None, the noise of the returns gives it, but it is at least `least_sigma_m`.
    `distance_m` is the usual distance of the scene from the photos.
    Spikes are left out. Of a laser, only the returns that a photo could show are used, and its noise is that of ground
    and roofs.
    """

    def __init__(
        self, returns: Floats, sigma_m: float | None, distance_m: float, least_sigma_m: float = 0.0, *,
        is_laser: bool = False, traits: SurveyTraits = _OF_SURFACE,
    ) -> None:  # fmt: skip
        self.distance_m = distance_m
        self.traits = traits
        # In a wood, the usual scatter is that of crowns. So a limit in metres decides what is ground.
        self._roughest_m = max(_CROWN_M, _CROWN_SHARE * distance_m, OUTLIER_SIGMAS * (sigma_m or least_sigma_m))
        self.block_m = _BLOCK_SHARE * distance_m
        self.step_m = STEP_SHARE * distance_m
        # One return of each small cube, chosen at random.
        mixed = returns.take(np.random.default_rng(0).permutation(len(returns)), axis=0)
        cube = ((mixed - mixed.min(axis=0)) / (_SPACING_SHARE * distance_m)).astype(np.int64)
        thinned = mixed[np.unique(np.ravel_multi_index(tuple(cube.T), cube.max(axis=0) + 1), return_index=True)[1]]
        noise_m = self._index(thinned, mixed[:SAMPLE_POINTS])
        if (is_spike := find_spikes(thinned, self.spacing_m)).any():
            thinned = thinned[~is_spike]
            noise_m = self._index(thinned, mixed[:SAMPLE_POINTS])
        # Also those in pits and narrow streets, which the top of a laser's returns lacks.
        self._all_tree, self._all_heights = self._tree, thinned[:, 2]
        if is_laser:
            noise_m = min(noise_m, _measure_ground_noise(select_lowest(thinned, self.spacing_m)))
            if not (is_top := find_top_returns(thinned, self.spacing_m, noise_m)).all():
                noise_m = min(noise_m, self._index(thinned[is_top], mixed[:SAMPLE_POINTS]))
        self.sigma_m = sigma_m or max(noise_m, _SIGMA_SHARE * distance_m, least_sigma_m)
        self._noise_m = float(np.clip(noise_m, _LEAST_NOISE * self.sigma_m, 2.0 * self.sigma_m))

    @property
    def is_terrain(self) -> bool:
        """Whether it is known to lack all that stands on the ground."""
        return self.traits.kind is HeightModel.TERRAIN

    @property
    def has_cell_tops(self) -> bool:
        """Whether each height may be that of the highest return in a cell. No file says so."""
        return self.traits.is_raster and not self.is_terrain

    def with_kind(self, kind: HeightModel) -> ReferenceSurface:
        """The same returns, once their kind is decided."""
        decided = copy(self)
        decided.traits = replace(self.traits, kind=kind)
        return decided

    def _index(self, returns: Floats, sample: Floats) -> float:
        """Takes these returns (n, 3); gives their noise at some places (k, 3), m."""
        self._returns = returns
        self._tree = SurfaceTree(returns[:, :2], balanced_tree=False)
        # With a list of ranks, the tree answers. So few places would not repay its grid.
        distance_m, rows = self._tree.query(sample[:, :2], [*range(1, min(N_NEAR, len(returns)) + 1)])
        usual_m = float(np.median(distance_m[:, -1]))
        self._reach_m = _GAP * usual_m
        self.spacing_m = float(usual_m * np.sqrt(np.pi / N_NEAR))
        return measure_noise(fit_heights(returns[rows]).scatter)

    @cached_property
    def _tree_3d(self) -> SurfaceTree:
        return SurfaceTree(self._returns, balanced_tree=False)

    def find_neighbours(self, points: Floats, count: int) -> tuple[Floats, Bools]:
        """The returns (n, count, 3) nearest in the plan to points (n, 3), and whether (n,) they are near enough."""
        near, reach_m = self._find_returns(points[:, :2], count)
        return near, reach_m < self._reach_m

    def compare(
        self, points: Floats, covariance: Floats, *, loose_m: float = 0.0, most_factor: float = np.inf
    ) -> SurfaceComparison:
        """Compares points (n, 3), whose own errors have covariances (n, 3, 3), with the surface.

        `loose_m` is the sigma of their horizontal places; without it, roofs would look changed before they fit.
        """
        near, reach_m = self._find_returns(points[:, :2])
        planes = fit_heights(near[:, :N_NEAR])
        surface_m = self._find_heights(points[:, :2], near[:, :_CURVED], planes)
        above_m, covered = points[:, 2] - surface_m, reach_m < self._reach_m
        even = covered & self._is_smooth(planes)
        relief_m, slope, slope_sigma = self._find_relief(points, planes, fit_heights(near), even)
        upward = np.column_stack([-slope, np.ones(len(points))])
        of_survey = SurveyErrors.of(points, planes, surface_m, self.spacing_m, has_cell_tops=self.has_cell_tops)
        own_m2 = np.einsum("ni,nij,nj->n", upward, covariance, upward) + of_survey.sigma_m**2
        sigma_m = np.sqrt(own_m2 + self.sigma_m**2)
        none = np.zeros(len(points), np.bool_)
        if even.sum() < FEWEST_POINTS:
            return SurfaceComparison(above_m, upward, above_m, sigma_m, covered, even, none, 1.0, 0.0 * above_m, none)
        # On flat ground, the noise of the returns would pass for a stretch, and all roofs for changed.
        trend_m = _fit_trend(points, relief_m, above_m, even)
        off_m = above_m - trend_m
        factor = float(np.clip(SIGMA_PER_MAD * np.median(np.abs(off_m / sigma_m)[even]), 1.0, most_factor))
        around_m = off_m[even][SurfaceTree(points[even, :2]).query(points[:, :2], N_NEAR)[1]]
        middle_m = np.median(around_m, axis=1)
        # A model of the terrain has no trees, but the map has.
        of_one_m, of_middle_m = (
            OUTLIER_SIGMAS * np.hypot(factor * some, loose_m * np.hypot(*slope.T))
            for some in (sigma_m, np.sqrt(self.sigma_m**2 + own_m2 / INDEPENDENT))
        )
        over_plane = even
        even = over_plane & (np.median(np.abs(around_m - middle_m[:, None]), axis=1) < of_one_m)
        same = (np.abs(off_m) < of_one_m) & (np.abs(middle_m) < of_middle_m)
        noise_m = points[:, 2] - trend_m - relief_m
        found = SurfaceComparison(above_m, upward, trend_m, sigma_m, covered, even, even & same, factor, noise_m, none)
        found = replace(found, slope_sigma=slope_sigma, over_plane=over_plane, of_survey=of_survey)
        levelled = points - np.outer(trend_m, (0.0, 0.0, 1.0))
        self._add_walls(found, levelled, covariance, loose_m)
        self._add_edges(found, levelled, covariance, near)
        found.slope_sigma[found.on_wall] = _TILT
        return found

    def rescale_covariances(self, points: Floats, covariance: Floats) -> Floats:
        """The covariances (n, 3, 3) of points (n, 3), times the variance factor that they show over ground and roofs.

        Only their scatter among neighbours counts, so the points need not be in their exact place.
        """
        near, covered = self.find_neighbours(points, N_NEAR)
        planes = fit_heights(near)
        used = covered & self._is_smooth(planes) & (covariance[:, 2, 2] > 0.0)
        if used.sum() < FEWEST_POINTS:
            return covariance
        xy = points[:, :2]
        differences = np.column_stack([xy, points[:, 2] - planes.height_at(xy)])[used]
        neighbours = SurfaceTree(xy[used]).query(xy[used], N_NEAR)[1]
        stated_m = np.sqrt(covariance[used, 2, 2][neighbours].mean(axis=1))
        return covariance * measure_noise(fit_heights(differences[neighbours]).scatter / stated_m) ** 2

    def is_clear(self, points: Floats) -> Bools:
        """(n,) whether points (n, 3) over planes are clear of edges and low plants. Only the returns decide.

        A fit can use the other points too, but their differences are partly errors of the survey.
        """
        near, _ = self._find_returns(points[:, :2], _CLEAR)
        # Among sparse returns, most planes of a town span a hedge or a ridge. So the smoothest give the noise.
        smoothest_m = float(np.quantile(fit_heights(near[:, :N_NEAR]).scatter, _SMOOTHEST_SHARE))
        noise_m = max(smoothest_m / _SMOOTHEST_SIGMAS, _LEAST_NOISE * _SIGMA_SHARE * self.distance_m)
        return fit_heights(near).scatter < min(OUTLIER_SIGMAS * noise_m, self._roughest_m)

    def is_steep(self, points: Floats) -> Bools:
        """(n,) whether the returns around points (n, 3) form a face that is too steep to compare heights on."""
        _, normal, spread_m2 = fit_normals(self._returns[self._tree_3d.query(points, _CLEAR)[1]])
        is_thin = spread_m2[:, 1] > _THIN**2 * spread_m2[:, 0]
        return np.asarray(is_thin & (np.hypot(*normal[:, :2].T) > _STEEPEST * np.abs(normal[:, 2])))

    def _is_smooth(self, planes: HeightPlanes) -> Bools:
        """(n,) whether planes through returns are ground or roofs."""
        limit_m = min(OUTLIER_SIGMAS * self._noise_m, np.inf if self.is_terrain else self._roughest_m)
        return np.asarray((planes.scatter < limit_m) & (np.hypot(*planes.slope.T) < _STEEPEST))

    def _add_walls(self, found: SurfaceComparison, points: Floats, covariance: Floats, loose_m: float) -> None:
        """Rewrites the rows of points on walls that the survey has too. Among flat roofs, only these fix x and y."""
        rows = np.flatnonzero(found.covered & ~found.even)
        distance, nearest = map(np.asarray, self._tree_3d.query(points[rows], N_NEAR))
        middle, normal, spread_m2 = fit_normals(self._returns[nearest])
        # The plane took three degrees of freedom.
        lean, normal, spread_m2 = normal[:, 2], normal * (1.0, 1.0, 0.0), spread_m2 * N_NEAR / (N_NEAR - 3)
        before_m = np.sum(normal * (points[rows] - middle), axis=1)
        own_m2 = np.einsum("ni,nij,nj->n", normal, covariance[rows], normal) + spread_m2[:, 0]
        sigma_m = np.sqrt(own_m2 + self.sigma_m**2)
        wall = (lean < _TILT) & (spread_m2[:, 0] < (OUTLIER_SIGMAS * self._noise_m) ** 2)
        wall &= (spread_m2[:, 1] > _THIN**2 * spread_m2[:, 0]) & (distance[:, 0] < self._reach_m + loose_m)
        wall &= np.abs(before_m) < OUTLIER_SIGMAS * np.hypot(found.factor * sigma_m, loose_m)
        rows = rows[wall]
        found.above_m[rows], found.upward[rows], found.sigma_m[rows] = before_m[wall], normal[wall], sigma_m[wall]
        found.trend_m[rows], found.even[rows], found.unchanged[rows] = 0.0, True, True
        found.noise_m[rows] = before_m[wall]

    def _add_edges(self, found: SurfaceComparison, points: Floats, covariance: Floats, near: Floats) -> None:
        """As `_add_walls`, of the other points under the edges of roofs. Heights alone hardly fix a map's size."""
        # Under wide eaves, a point of a wall looks like a roof that has sunk.
        rows = np.flatnonzero(found.covered & ~found.unchanged)
        edges = find_roof_edges(points[rows], near[rows], self.spacing_m, OUTLIER_SIGMAS * self._noise_m)
        rows = rows[edges.is_found]
        outward, before_m = edges.outward[edges.is_found], edges.before_m[edges.is_found]
        if not len(rows):
            return
        own_m2 = np.einsum("ni,nij,nj->n", outward, covariance[rows], outward) + (_EDGE_SHARE * self.spacing_m) ** 2
        found.above_m[rows], found.upward[rows], found.under_edge[rows] = before_m, outward, True
        found.sigma_m[rows], found.even[rows] = np.sqrt(own_m2 + self.sigma_m**2), False
        found.trend_m[rows] = np.median(before_m)
        found.noise_m[rows] = before_m - found.trend_m[rows]

    def weigh(self, points: Floats, found: SurfaceComparison, rows: Ints) -> Floats:
        """(m,) sigmas with which some rows count as independent: together, those of a block are no better than it."""
        facing = found.upward[rows] @ (1, 1j, 0)
        way = np.where(np.abs(facing) < _TILT, 4, np.round(np.angle(facing) * 2.0 / np.pi) % 4)
        keys = np.column_stack([np.floor(points[rows, :2] / self.block_m), way])
        off_m = (found.above_m - found.trend_m)[rows]
        own_m = np.sqrt(found.sigma_m[rows] ** 2 - self.sigma_m**2)
        # Ground, walls and edges each have errors of their own.
        kind = found.on_wall[rows] * (1 + found.under_edge[rows])
        sigma_m = np.zeros(len(rows))
        for number, some in rows_by_group(kind).items():
            group = np.unique(keys[some], axis=0, return_inverse=True)[1].ravel()
            stated_m = self.sigma_m * (LEVEL_PER_VERTICAL if number else 1.0)
            sigma_m[some] = weigh_distances(off_m[some], own_m[some], group, stated_m)
        return sigma_m

    def search(self, points: Floats, *, is_wide: bool = True) -> Floats | None:
        """As `search_shift`; None if the survey covers too few of the points (n, 3).

        A wide search also tries every place where half of these still lie on the survey.
        """
        if len(covered := self._select_covered(points)) < FEWEST_POINTS:
            return None
        survey = self._tree, self._returns[:, 2], self.sigma_m
        found = search_shift(covered, *survey, self.step_m)
        for far_m in list_far_shifts(points, self._returns, self.step_m) if is_wide else ():
            there = self._select_covered(points + far_m) - far_m
            if 2 * len(there) >= len(covered) and fits_better(there, np.array([far_m, found[0]]), *survey):
                found = far_m + search_shift(there + far_m, *survey, self.step_m)
        return found

    def find_turn(self, points: Floats) -> complex:
        """As `search_turn`, about the middle of points (n, 3) that `search` has shifted."""
        if len(covered := self._select_covered(points)) < FEWEST_POINTS:
            return 0j
        return search_turn(covered, points.mean(axis=0), self._tree, self._returns[:, 2], self.sigma_m, self.step_m)

    def find_rivals(self, points: Floats) -> Floats:
        """As `find_rival_shifts`, for points (n, 3) that lie on the surface."""
        covered = self._select_covered(points)
        return find_rival_shifts(covered, self._tree, self._returns[:, 2], self.sigma_m, self.step_m)

    def measure_heights(self, points: Floats) -> tuple[Floats, Floats]:
        """How far (n,) points (n, 3) lie above the surface, NaN beyond its returns; and its slopes (n, 2) there."""
        xy = points[:, :2]
        near, reach_m = self._find_returns(xy, _CURVED)
        above_m = points[:, 2] - self._find_heights(xy, near, fit_heights(near[:, :N_NEAR]))
        # A quadratic says little beyond its returns.
        is_among = np.linalg.norm(near[:, 0, :2] - xy, axis=1) < self.spacing_m
        return np.where(is_among & (reach_m < self._reach_m), above_m, np.nan), fit_heights(near).slope

    def measure_gaps(self, points: Floats) -> Floats:
        """(m,) how far those of some points (n, 3) that the survey covers lie above the return at their place."""
        covered = self._select_covered(points)
        return covered[:, 2] - self._returns[self._tree.query(covered[:, :2])[1], 2]

    def find_nearest_heights(self, points: Floats) -> Floats:
        """(n,) those of the returns nearest in the plan to points (n, 3), on top or not."""
        return self._all_heights[self._all_tree.query(points[:, :2])[1]]

    def search_finely(self, points: Floats) -> Floats:
        """(3,) the best level shift within about a step. Flat roofs show it, although no plane does."""
        if len(covered := self._select_covered(points)) < FEWEST_POINTS:
            return np.zeros(3)
        return np.asarray(search_shift(covered, self._tree, self._returns[:, 2], self.sigma_m, self.step_m / 10.0)[0])

    def covers(self, points: Floats) -> Bools:
        """(n,) whether the survey has returns at the places of points (n, 3)."""
        return np.asarray(np.isfinite(self._tree.query(points[:, :2], distance_upper_bound=self._reach_m)[0]))

    def is_at_rim(self, points: Floats) -> Bools:
        """(n,) whether points (n, 3) lie within a few cells of a raster's gap, or of its end."""
        reach_m = np.ravel(self._all_tree.query(points[:, :2], [_CURVED])[0])
        return np.asarray(reach_m > _RIM * np.sqrt(_CURVED / np.pi) * self.spacing_m)

    def _select_covered(self, points: Floats) -> Floats:
        return points[self.covers(points)]

    def _find_returns(self, xy: Floats, count: int = _WIDE) -> tuple[Floats, Floats]:
        """The returns (n, k, 3) around n places, nearest first, and the distance (n,) of the last `N_NEAR` one."""
        distance, rows = map(np.asarray, self._tree.query(xy, min(count, len(self._returns))))
        return self._returns.take(rows, axis=0), distance[:, :N_NEAR][:, -1]

    def _find_heights(self, xy: Floats, near: Floats, planes: HeightPlanes) -> Floats:
        """(n,) of quadratics through returns (n, k, 3); of the planes beside an edge.

        Planes cut hills and fill hollows. That lower relief would shrink the map.
        """
        u, v = np.moveaxis((near[:, :, :2] - xy[:, None]) / self.spacing_m, 2, 0)
        terms = np.stack([np.ones_like(u), u, v, u * u, u * v, v * v], axis=1).swapaxes(1, 2)
        plane_m = planes.height_at(xy)
        above_m = (near[:, :, 2] - plane_m[:, None])[:, :, None]
        normal = terms.swapaxes(1, 2) @ terms
        # Returns may lie in a row, or far from their place.
        normal += _DAMPING * (1.0 + normal) * np.eye(6)
        factors = np.linalg.solve(normal, terms.swapaxes(1, 2) @ above_m)
        scatter_m = np.sqrt(np.sum((above_m - terms @ factors) ** 2, axis=(1, 2)) / (near.shape[1] - 6))
        return plane_m + factors[:, 0, 0] * (scatter_m < _SMOOTH * np.maximum(planes.scatter, self._noise_m))

    def _find_relief(
        self, points: Floats, near: HeightPlanes, wide: HeightPlanes, even: Bools
    ) -> tuple[Floats, Floats, Floats]:
        """Heights (n,) and slopes (n, 2) without the errors of the survey, which would seem to fix size and position.

        They are those of the main plane of the site, unless the returns around a place clearly differ from it.
        Also returns the sigmas (n,) that the slopes still have.
        """
        xy, noise_m = points[:, :2], np.maximum(near.scatter, self._noise_m)

        def count_sigmas(off: Floats, moments: Floats) -> Floats:
            return np.sqrt(np.abs(np.einsum("ni,nij,nj->n", off, moments, off))) / noise_m

        is_wide = wide.scatter < _SMOOTH * noise_m
        is_wide &= count_sigmas(near.slope - wide.slope, near.moments) < MISTAKE_SIGMAS
        height_m = np.where(is_wide, wide.height_at(xy), near.height_at(xy))
        slope = np.where(is_wide[:, None], wide.slope, near.slope)
        if even.sum() < FEWEST_POINTS:
            return height_m, slope, np.zeros(len(xy))
        terms = np.column_stack([xy - xy[even].mean(axis=0), np.ones(len(xy))])
        main = fit_most(terms[even], height_m[even], geman_mcclure, PLANE_ROUNDS)
        has_main_height = np.abs(height_m - terms @ main) < OUTLIER_SIGMAS * self.sigma_m
        # A gentle slope shows only in a whole block. Without it, a shift would pass for a stretch of the relief.
        of_block, planes = self._average_slopes(np.column_stack([xy, height_m]), wide.slope, is_wide & even)
        is_main = count_sigmas(of_block - main[:2], wide.moments * planes[:, None, None]) < OUTLIER_SIGMAS
        of_block = np.where((is_main | (planes == 0))[:, None], main[:2], of_block)
        moments = np.where(is_wide[:, None, None], wide.moments, near.moments)
        has_block_slope = count_sigmas(slope - of_block, moments) < MISTAKE_SIGMAS
        slope = np.where(has_block_slope[:, None], of_block, slope)
        own_weight, wide_weight = (np.trace(some, axis1=1, axis2=2) / 2.0 for some in (moments, wide.moments))
        weight = np.where(has_block_slope, wide_weight * np.maximum(planes, 1.0), own_weight)
        slope_sigma = noise_m / np.sqrt(np.maximum(weight, self._noise_m**2))
        slope_sigma[has_block_slope & (is_main | (planes == 0))] = 0.0
        return np.where(has_main_height, terms @ main, height_m), slope, slope_sigma

    def _average_slopes(self, places: Floats, slope: Floats, used: Bools) -> tuple[Floats, Floats]:
        """The mean (n, 2) of the used slopes in the block and storey of each place, and how many planes (n,) it has."""
        size_m = self.block_m, self.block_m, _STOREY_M
        cell = np.unique(np.floor(places / size_m), axis=0, return_inverse=True)[1].ravel()
        # Places near each other have the same returns, so they count once.
        patch = np.floor(places[used, :2] / (np.sqrt(_WIDE) * self.spacing_m))
        apart = np.unique(np.column_stack([cell[used], patch]), axis=0)[:, 0].astype(np.int64)
        count = np.bincount(cell, used)
        mean = sum_by_group(slope * used[:, None], cell) / np.maximum(count, 1.0)[:, None]
        return mean[cell], np.bincount(apart, minlength=len(count))[cell].astype(np.float64)


def _measure_ground_noise(lowest: Floats) -> float:
    """An upper limit of the noise, from the lowest return (m, 3) at each place. These scatter half as much."""
    if len(lowest) < FEWEST_POINTS:
        return np.inf
    rows = SurfaceTree(lowest[:, :2]).query(lowest[:: 1 + len(lowest) // SAMPLE_POINTS, :2], N_NEAR)[1]
    return 2.0 * measure_noise(fit_heights(lowest[rows]).scatter)


def _fit_trend(points: Floats, surface_m: Floats, above_m: Floats, used: Bools) -> Floats:
    """(n,) a quadratic and a share of the relief that explain most of the used differences."""
    (x, y), relief_m = points.T[:2], surface_m - np.median(surface_m[used])
    # No stretch explains the points of walls under eaves, and there may be more of them than on the roofs.
    off_m = np.abs(above_m - fit_bend(x, y, above_m, used)[0])
    usual_m = OUTLIER_SIGMAS * SIGMA_PER_MAD * np.median(off_m[used])
    stretch = fit_bend(x, y, above_m, used & (off_m <= MOST_STRETCH * np.abs(relief_m) + usual_m), [relief_m])[1]
    stretched_m = np.clip(stretch, -MOST_STRETCH, MOST_STRETCH) * relief_m
    return stretched_m + fit_bend(x, y, above_m - stretched_m, used)[0]

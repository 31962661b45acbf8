"""Ties an adjusted flight to a reference surface, and checks how well both fit."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.facts import NO_GROUND, HeightModel, ReferenceFit, SimilarityErrors
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats, Ints
from epitransfer.pipeline.refine.control.datum_shift import measure_gap
from epitransfer.pipeline.refine.control.gcp_solver import FEWEST_POINTS as FEWEST_CONTROL_POINTS
from epitransfer.pipeline.refine.control.limits import (
    EAVES_M,
    FREE_M,
    LEAST_OPEN,
    LEAST_UNCHANGED,
    LEVEL_PER_VERTICAL,
    OUTLIER_SIGMAS,
    PLAIN_GNSS,
)
from epitransfer.pipeline.refine.control.reference_kinds import decide_kind, is_open_site
from epitransfer.pipeline.refine.control.reference_surface import (
    FEWEST_POINTS,
    LOOSE_STEPS,
    ReferenceSurface,
    SurfaceComparison,
    is_held_out,
)
from epitransfer.pipeline.refine.control.registration import Registration, fit_map
from epitransfer.pipeline.refine.control.surface_errors import fit_similarity
from epitransfer.pipeline.refine.control.surface_shift import SEARCH_M
from epitransfer.pipeline.refine.control.terrain_registration import MOST_SEARCHED, find_ground, register_ground
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState
from epitransfer.pipeline.refine.flight.surface_ties import PairPoints, SurfaceTies
from epitransfer.pipeline.refine.flight.systematic_errors import POSITION

KEY = "refine.reference"
_AXES = ("east", "north", "up")
# The constant errors of the ties, with their sigmas: how far roofs reach beyond their walls, and the share of the
# relief that a patch as wide as a hill would lose.
_OF_TIES = {"eaves_m": EAVES_M, "smoothing": 1.0}
_HILL_SHARE = 0.5  # width of a hill that the tie can use, as a share of the distance of the scene
_SAME_M = 0.001  # sigma of the log's datum across, where it is taken for that of the reference
_BETTER = 2.0  # that datum is free across if the relief fixes the position twice as well as the log
_SHIFT_POINTS = 5000  # are enough for the first shift
_DONE = 0.1  # largest last step of a round, in sigmas of the log
_MOST_FACTOR = 2.0  # points that fit may scatter twice as much as expected
_MOST_APART = 0.01  # between control points and reference in one datum, as a share of the distance of the scene


@dataclass(frozen=True, slots=True)
class ReferenceControl:
    """A surface, and the points of a flight that are compared with it."""

    surface: ReferenceSurface
    seen: PairPoints
    ground_fit: Registration | None = None  # of these points, if they are the open ground over a terrain model

    def decide_kind(self, problem: BundleProblem, state: AdjustmentState) -> ReferenceControl:
        """The same with the kind of the surface. Over terrain, only the points on open ground remain."""
        seen, points, covariance = self._locate(problem, state)
        some = points[:: 1 + len(points) // MOST_SEARCHED]
        surface = self.surface.with_kind(decide_kind(self.surface, some))
        if not surface.is_terrain or surface.covers(some).sum() < FEWEST_POINTS:
            return replace(self, surface=surface)
        if ground := find_ground(surface, some):
            rows = np.flatnonzero(ground.open.contains(points))
            fitted = rows[:: 1 + len(rows) // _SHIFT_POINTS]
            # This is only the start. The adjustment has the true priors of the log.
            if fit := register_ground(surface, points[fitted], covariance[fitted], ground, np.array(PLAIN_GNSS)):
                return ReferenceControl(surface, seen.take(rows), fit)
        if is_open_site(some, surface.distance_m):
            # The map has ground, so something else is wrong. The tie will tell what.
            return replace(self, surface=surface)
        raise EmptyResultError(
            "E-REFERENCE-02", "the map and the reference have too little open ground in common", where=KEY,
            found=f"the reference is a terrain model, and {NO_GROUND}",
            hint="give a surface model or the full point cloud, or use control points in place of a reference",
        )  # fmt: skip

    def tie(
        self, problem: BundleProblem, state: AdjustmentState
    ) -> tuple[BundleProblem, AdjustmentState, ReferenceFit]:
        """Moves a solved flight onto the surface and bends it to fit; also returns by how much."""
        _, points, covariance = self._locate(problem, state)
        # Points at the horizon would decide the middle and the size of the map.
        rows = np.flatnonzero(self.surface.covers(points))[:: 1 + len(points) // _SHIFT_POINTS]
        if (fit := self.ground_fit or fit_map(self.surface, points[rows], covariance[rows])) is None:
            raise _misfit_error(self.surface.compare(points, covariance))
        shift_m, sigma_m = -fit.shift_m, np.sqrt(np.diag(fit.shift_covariance))
        first = self.surface.compare(points + shift_m, covariance)
        if problem.control:
            self._check_with_control(shift_m, sigma_m)
        moved_m = np.zeros(3) if problem.control else shift_m
        problem, state = self._with_datums(problem, state, moved_m, sigma_m)
        for steps in LOOSE_STEPS:
            problem = self.with_planes(problem, state, steps * self.surface.step_m)
            problem.solve(state, ROBUST_SCALE, _DONE)
        bend_m = float(np.std(first.trend_m[first.unchanged & ~first.on_wall]))
        kind = HeightModel.TERRAIN if self.surface.is_terrain else HeightModel.SURFACE
        return problem, state, ReferenceFit(shift_m=shift_m.round(3).tolist(), bend_m=round(bend_m, 3), kind=kind.value)

    def with_planes(self, problem: BundleProblem, state: AdjustmentState, loose_m: float = 0.0) -> BundleProblem:
        """The problem with the points now on unchanged ground, roofs or walls, outside the blocks for checks."""
        seen, points, covariance = self._locate(problem, state)
        points = points - state.constant[-3:]
        found = self.surface.compare(points, covariance, loose_m=loose_m)
        rows = np.flatnonzero((found.unchanged | found.under_edge) & ~is_held_out(points, self.surface.block_m))
        if len(rows) < FEWEST_POINTS:
            raise _misfit_error(found)
        return replace(problem, ties=self._build_ties(problem, state, seen, points, found, rows))

    def _build_ties(
        self, problem: BundleProblem, state: AdjustmentState, seen: PairPoints, points: Floats,
        found: SurfaceComparison, rows: Ints,
    ) -> SurfaceTies:  # fmt: skip
        """The ties of some rows of a comparison of these points."""
        upward, sigma_m = found.upward[rows], self.surface.weigh(points, found, rows)
        on_plane_m = points[rows] - upward * (found.above_m[rows] / np.sum(upward**2, axis=1))[:, None]
        # A smaller map has less noise, so noisy points would shrink it. The noise moves from them into their planes.
        seen, poses = seen.take(rows), (problem.lenses, state.placed, state.lens, state.turned)
        noisy = seen.triangulate(*poses)
        seen = seen.lower(noisy, upward, found.noise_m[rows])
        smooth = seen.triangulate(*poses).points
        smooth = np.where(np.isnan(smooth), noisy.points, smooth)
        on_plane_m += smooth - noisy.points
        # A match averages its patch, and so cuts hills and fills hollows. That is no error of the map's size.
        terms = np.column_stack([smooth[:, :2] - smooth[:, :2].mean(axis=0), np.ones(len(rows))])
        weight = upward[:, 2] / sigma_m
        relief_m = smooth[:, 2] - terms @ np.linalg.lstsq(terms * weight[:, None], smooth[:, 2] * weight)[0]
        patch_m = seen.measure_patches(problem.lenses, state.placed, smooth, upward)
        by_smoothing = upward[:, 2] * relief_m * (patch_m / (_HILL_SHARE * self.surface.distance_m)) ** 2
        by_errors = np.column_stack([found.under_edge[rows], by_smoothing])
        return SurfaceTies(seen, on_plane_m, upward / sigma_m[:, None], by_errors / sigma_m[:, None])

    def measure_residuals(self, problem: BundleProblem, state: AdjustmentState) -> tuple[ReferenceFit, float, float]:
        """How well the final map fits, the median sigma of a point that fits, m, and their mean square in sigmas.

        Raises an error if most of the map does not fit.
        """
        seen, points, covariance = self._locate(problem, state)
        points = points - state.constant[-3:]
        found = self.surface.compare(points, covariance, most_factor=_MOST_FACTOR)
        # A trend is now a misfit too: the photos did not allow that bend.
        fits = found.unchanged & (np.abs(found.above_m) < OUTLIER_SIGMAS * found.factor * found.sigma_m)
        if fits.sum() < max(LEAST_UNCHANGED * found.even.sum(), LEAST_OPEN * found.covered.sum(), FEWEST_POINTS):
            raise _misfit_error(replace(found, unchanged=fits))
        tied = problem.ties.seen.frames if problem.ties else np.zeros((0, 2), np.int64)
        held = np.bincount(tied.ravel(), minlength=problem.n_frames) >= FEWEST_CONTROL_POINTS
        is_unused = is_held_out(points, self.surface.block_m)
        checks_m = _drop_changes(found.above_m[found.over_plane & ~found.on_wall & is_unused])
        rows = np.flatnonzero((found.unchanged | found.under_edge) & is_unused)
        unused = self._build_ties(problem, state, seen, points, found, rows) if len(rows) >= FEWEST_POINTS else None
        fit = ReferenceFit(
            points=len(tied),
            changed_share=round(1.0 - fits.sum() / found.even.sum(), 3),
            gap_share=round(measure_gap(state.placed.centre, state.placed.centre[held]), 3),
            block_m=self.surface.block_m,
            check_points=len(checks_m),
            check_rmse_m=round(float(np.sqrt(np.mean(checks_m**2))), 4) if len(checks_m) else None,
            check=_check_similarity(unused, problem, state) if unused else None,
        )
        square = np.mean((found.above_m[fits] / found.sigma_m[fits]) ** 2)
        return fit, float(np.median(found.sigma_m[fits])), float(square)

    def _locate(self, problem: BundleProblem, state: AdjustmentState) -> tuple[PairPoints, Floats, Floats]:
        """The points that lie before their cameras, their positions (n, 3) and covariances."""
        found = self.seen.triangulate(problem.lenses, state.placed, state.lens, state.turned)
        rows = np.flatnonzero(np.isfinite(found.points[:, 0] + found.covariance[:, 0, 0]))
        return self.seen.take(rows), found.points[rows], found.covariance[rows]

    def _with_datums(
        self, problem: BundleProblem, state: AdjustmentState, shift_m: Floats, sigma_m: Floats
    ) -> tuple[BundleProblem, AdjustmentState]:
        """Adds constant errors: the shift of the log's datum, those of the ties, then the shift of the reference."""
        shared = problem.shared
        logged_m = np.array([dict(zip(shared.names, shared.sigma, strict=True)).get(name, 0.0) for name in POSITION])
        apart_m = np.sqrt(logged_m**2 + shared.drift_sigma_m**2 + (LEVEL_PER_VERTICAL * self.surface.sigma_m) ** 2)
        is_elsewhere = np.any((np.abs(shift_m) > OUTLIER_SIGMAS * np.hypot(apart_m, sigma_m))[:2])
        is_free = is_elsewhere or np.all((_BETTER * sigma_m < logged_m)[:2])
        level_m = max(SEARCH_M, np.hypot(*shift_m[:2])) if is_free else _SAME_M
        survey_m = self.surface.sigma_m
        effect = np.zeros((problem.n_frames, 6, 6 + len(_OF_TIES)))
        effect[:, 3:, :3] = np.eye(3)
        # Terrain has no walls. The ties would take the noise of its slopes for a place that its fit has not found.
        unfound_m = sigma_m[:2] if self.ground_fit else np.zeros(2)
        of_survey_m = *np.hypot(LEVEL_PER_VERTICAL * survey_m, unfound_m), survey_m
        of_datum, of_reference = ([f"{what}_{axis}_m" for axis in _AXES] for what in ("datum", "reference"))
        shared = replace(
            shared,
            names=(*shared.names, *of_datum, *_OF_TIES, *of_reference),
            sigma=np.append(shared.sigma, [level_m, level_m, FREE_M, *_OF_TIES.values(), *of_survey_m]),
            jacobian=np.dstack([shared.jacobian, effect]),
        )
        moved_m = shift_m * (is_free, is_free, True)
        constant = np.concatenate([state.constant, moved_m, np.zeros(len(_OF_TIES) + 3)])
        placed = replace(state.placed, centre=state.placed.centre + shift_m)
        return replace(problem, shared=shared), replace(state, placed=placed, constant=constant)

    def _check_with_control(self, shift_m: Floats, sigma_m: Floats) -> None:
        if np.any(np.abs(shift_m) > _MOST_APART * self.surface.distance_m + OUTLIER_SIGMAS * sigma_m):
            raise InputError(
                "E-REFERENCE-04", "the reference and the control points disagree", where=KEY,
                found="the reference lies {:+.2f} m east, {:+.2f} m north and {:+.2f} m up".format(*shift_m),
                expected="both at the same place",
                hint="check the CRS and the height datum of both, or use only one of them",
            )  # fmt: skip


def _drop_changes(above_m: Floats) -> Floats:
    """Height differences (n,) without outliers. Their own scatter sets the limit: a sigma would cap the RMSE."""
    if not len(above_m):
        return above_m
    return above_m[np.abs(above_m) <= OUTLIER_SIGMAS * SIGMA_PER_MAD * np.median(np.abs(above_m))]


def _check_similarity(unused: SurfaceTies, problem: BundleProblem, state: AdjustmentState) -> SimilarityErrors:
    """The errors of scale and position that ties outside the adjustment show. Their heights alone would hide them."""
    found = unused.seen.triangulate(problem.lenses, state.placed, state.lens, state.turned)
    # These blocks estimate eaves and smoothing anew.
    residuals = unused.residuals(found, np.append(np.zeros(len(_OF_TIES)), state.constant[-3:]))
    points = np.where(np.isnan(found.points), unused.on_plane_m, found.points)
    return fit_similarity(points, unused.upward, residuals, unused.by_errors * [*_OF_TIES.values()])


def _misfit_error(found: SurfaceComparison) -> InputError | EmptyResultError:
    covered, even, fits = (int(some.sum()) for some in (found.covered, found.even, found.unchanged))
    if covered < FEWEST_POINTS:
        return EmptyResultError(
            "E-REFERENCE-01", "the reference is of another place: it does not cover the map", where=KEY,
            found=f"returns at {covered} of {len(found.covered):,} points of the map",
            hint="give the tiles of this site, and check their CRS",
        )  # fmt: skip
    if even < FEWEST_POINTS or fits >= LEAST_UNCHANGED * even:
        return EmptyResultError(
            "E-REFERENCE-02", "the map and the reference have too little open ground in common", where=KEY,
            found=f"ground or roofs at {even} of {covered:,} points; the rest is rough, as trees are",
            hint="check that the tiles show this site; in a forest, use control points in place of a reference",
        )  # fmt: skip
    return InputError(
        "E-REFERENCE-03", "the map does not fit the reference: the site has changed, or it shows another place",
        where=KEY, found=f"{fits / even:.0%} of the ground and roofs have the same shape in both",
        expected=f"at least {LEAST_UNCHANGED:.0%}, at the place that fits best",
        hint="check the date and the CRS of the reference; if the site has changed, cut the changed part out of it",
    )  # fmt: skip

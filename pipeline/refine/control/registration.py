"""Registers a map to a survey from above by its ground, slopes, walls and roof edges (point-to-plane ICP with scale).

It moves nothing. The score, the tie to a reference and the changes between two flights all start from it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
from scipy.linalg import eigh
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.facts import Estimate
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.datum import height_jacobian
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure
from epitransfer.pipeline.refine.control.form_fit import GROWTH_M, FormFit, fit_forms
from epitransfer.pipeline.refine.control.jackknife import estimate_covariance, measure_shared_error, measure_spread
from epitransfer.pipeline.refine.control.limits import (
    EAVES_M,
    FREE_M,
    LEAST_OPEN,
    LEAST_UNCHANGED,
    LOW_PLANTS_M,
    MISTAKE_SIGMAS,
    MOST_SCALE_ERROR,
    MOST_STRETCH,
    OUTLIER_SIGMAS,
    PREDICTION_SLACK,
    STANDING_M,
)
from epitransfer.pipeline.refine.control.reference_surface import (
    FEWEST_POINTS,
    LOOSE_STEPS,
    PLANE_ROUNDS,
    ReferenceSurface,
    SurfaceComparison,
)
from epitransfer.pipeline.refine.control.surface_errors import ALIKE, N_SIMILARITY, similarity_terms, strain_terms
from epitransfer.pipeline.refine.control.surface_shift import SEARCH_M, measure_likeness, quadratic_terms
from epitransfer.pipeline.refine.control.survey_errors import SurveyErrors, is_coarse, measure_rise_m

EAST, NORTH, UP, ABOUT_EAST, ABOUT_NORTH, TURN, SCALE = range(7)
"""The parameters of a similarity: a shift in m, a rotation vector in rad, and the error of the scale as a share."""

USUAL_LIDAR_M = 0.05
"""Sigma of the heights of airborne LiDAR."""

_IN_PLAN, _IN_HEIGHT = [EAST, NORTH, TURN, SCALE], [UP, ABOUT_EAST, ABOUT_NORTH]
_TILTS = [ABOUT_EAST, ABOUT_NORTH]
_MOST_TURN_RAD = 0.1
# While planes and edges are searched, what they do not show moves the points by about so many steps of the search.
_HELD_STEPS = 2.0
# A parameter is shown by the survey if its sigma moves the points by less than so many steps.
_SHOWN_STEPS = 0.5
# In a large map, the far parts come within reach of their planes one round after the other.
_MOST_ROUNDS = 6
# Of the search, which tries shifts and turns in turn.
_SEARCH_ROUNDS = 2
# A movement is not seen if the noise of the slopes explains a larger share of what resists it.
_MOST_NOISE = 0.3
_FREE_SIGMAS = 1e4
# The forms of other ground correlate less. Among the many far places, chance reaches more.
_LIKENESS, _FAR_LIKENESS = 0.3, 0.7
# The same for a fit of all forms, which has chosen its place by them.
_FORM_LIKENESS = 0.5
# Sigma of the doming of a map before the fit, as a share of the distance of the scene.
_DOMING_SHARE = 0.05
# Photos and survey both round the relief off. One of them may do so by this multiple of `SurveyErrors.rounding_m`.
_ROUNDINGS = 3.0
# The slopes of a terrain model may all lie too high or too low, as do the tops of cells of so many steps.
_BANK_STEPS = 0.5
_EXPLAINED_SIGMAS = 2.0
# The height of a point on a flatter ray tells little about the error of its depth.
_FLATTEST_SINE = 0.2
# This share of the scatter of the heights is a bias of matches and planes, which no number of points averages out.
# Measured on rendered sites.
_LIFT_SHARE = 0.08
# Where heights share errors, the plan is distorted too. Shift, turn and scale then depend on which points count: each
# moves them by this share of these errors. Measured on rendered flights over real tiles.
_ASIDE_SHARE = 0.7
# Such errors also hide a tilt, which moves the points by this share of them. Likewise.
_TILT_SHARE = 0.25
# The column of `_linearise` for the tops of cells. Its factor is 1 if cells hold their highest return, and 0 for means.
_TOPS = N_SIMILARITY


@dataclass(frozen=True, slots=True)
class Registration:
    """The similarity from a survey to a map, about the middle of the map, and what it leaves. All is in ENU."""

    middle_m: Floats  # (3,) the mean of the points
    around_m: Floats  # (n, 3) the points, from there
    ground_m: float  # the mean height of those on ground and roofs, from there
    similarity: Floats  # (7,) see `EAST`
    covariance: Floats  # (7, 7); what the survey does not show has a huge sigma
    shift_m: Floats  # (3,) as in `similarity`, but small along what the survey does not show
    shift_covariance: Floats  # (3, 3)
    heights_left_m: Floats  # (h,) of the points on ground and roofs, above the survey
    walls_left_m: Floats  # (w,) of the points on walls, before those of the survey
    fits: bool = True  # whether enough of the map lies on the survey to trust these figures
    # (m,) errors of the heights of `measured_rows` without the similarity. Empty if only crowns were compared
    shape_m: Floats = field(default_factory=lambda: np.zeros(0))
    rough_left_m: Floats = field(default_factory=lambda: np.zeros(0))  # (r,) of the points on plants and at edges
    # (p,) heights of all points over ground and roofs of the survey, right or wrong, with the tilt of the map
    over_planes_m: Floats = field(default_factory=lambda: np.zeros(0))
    noise_m: float = 0.0  # of the survey
    measured_rows: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (m,) the points that it can judge
    within_m: Floats = field(default_factory=lambda: np.zeros(0))  # (m,) as `shape_m`, but with height and tilt
    of_survey: SurveyErrors = field(default_factory=SurveyErrors.nowhere)  # under them
    upward: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (m, 3) minus its slope there, and 1
    outlier_share: float = 0.0  # of the points over clear ground and roofs; `measured_rows` has the others
    is_steep: bool = False  # whether it lacks ground and roofs because most points lie on steep faces
    is_held: bool = False  # whether `shift_m` was held near the predicted datum
    is_on_terrain: bool = False  # whether the points are the open ground over a terrain model
    # (m,) by how much the survey may lie beside what the photos show at `measured_rows`, beyond `height_bias_m`
    unseen_m: Floats | float = 0.0
    # Of all these places by the tops of cells on slopes, m. `similarity` is free of it, and `shift_m` is not
    lift: Estimate = field(default_factory=lambda: Estimate(value=0.0, sigma=0.0))
    unknown_lift_m: float = 0.0  # the sigma of what else they share, such as grass

    @property
    def height_bias_m(self) -> float:
        """By how much the whole survey, as it is, may lie beside what the photos show."""
        return math.hypot(self.lift.value, self.lift.sigma, self.unknown_lift_m)

    def measure_height(self) -> tuple[float, float]:
        """How far the compared ground lies above the survey, and its sigma without `unknown_lift_m`, m."""
        if self.is_held:
            # On a slope, a free place would leave the height open too.
            sigma_m = math.sqrt(self.shift_covariance[UP, UP] + self.lift.sigma**2)
            return float(self.shift_m[UP] + self.lift.value), sigma_m
        at_ground = np.zeros(N_SIMILARITY)
        at_ground[[UP, SCALE]] = 1.0, self.ground_m
        return float(at_ground @ self.similarity), float(np.sqrt(at_ground @ self.covariance @ at_ground))


class _Equations(NamedTuple):
    """Those of the last round of a fit; see `_linearise` and `_solve`."""

    places: Floats  # (m, 3) of the first rows; the forms give any further ones
    design: Floats
    residuals: Floats
    now: Floats
    expected: Floats


def find_own_covariances(sights: Floats, sigma_local_m: Floats) -> Floats:
    """(n, 3, 3) the errors that points do not share, along their rays (n, 3), from those of their heights (n,)."""
    rays = sights / np.linalg.norm(sights, axis=1, keepdims=True)
    along_m = rays * (sigma_local_m / np.maximum(np.abs(rays[:, 2]), _FLATTEST_SINE))[:, None]
    return np.asarray(along_m[:, :, None] * along_m[:, None], np.float64)


def register_map(
    surface: ReferenceSurface, points: Floats, covariance: Floats, stated_m: Floats | None = None
) -> Registration | None:
    """Registers points (n, 3); None if they do not fit the surface.

    The covariances (n, 3, 3) of their own errors are only relative weights, so no result depends on their size.
    A map from logged poses may be too rough to show its place. It fits if the sigmas of its shape (n,) explain that.
    """
    found = fit_map(surface, points, covariance, estimates_noise=True)
    if found is None or found.fits:
        return found
    if stated_m is None:
        return None
    n_explained = np.sum(np.abs(found.shape_m) < _EXPLAINED_SIGMAS * stated_m[found.measured_rows])
    return replace(found, fits=True) if n_explained > LEAST_UNCHANGED * len(points) else None


def register_near(
    surface: ReferenceSurface, points: Floats, covariance: Floats, shift_m: Floats, predicted: Floats
) -> Registration | None:
    """As `fit_map`, from a level shift (3,). The fit stays near a datum with these sigmas (7,), if the data allow."""
    start = np.zeros((2, N_SIMILARITY))
    start[:, :UP] = shift_m[:UP]
    return _fit_from(start, surface, points, covariance, estimates_noise=True, predicted=PREDICTION_SLACK * predicted)


def fit_map(
    surface: ReferenceSurface,
    points: Floats,
    covariance: Floats,
    *,
    is_placed: bool = False,
    estimates_noise: bool = False,
) -> Registration | None:
    """As `register_map`, but with the best similarity even if it fits badly. A map that `is_placed` needs no search."""
    if len(points) < FEWEST_POINTS:
        return None
    start = np.zeros((2, N_SIMILARITY)) if is_placed else _search_place(surface, points, is_wide=True)
    found = _fit_from(start, surface, points, covariance, estimates_noise=estimates_noise)
    # Rows of trees or panels also fit far away, but give no unique place.
    is_unique = found and found.fits and np.diag(found.shift_covariance).max() < surface.step_m**2
    if _is_far(start, surface) and not is_unique:
        start = _search_place(surface, points, is_wide=False)
        return _fit_from(start, surface, points, covariance, estimates_noise=estimates_noise)
    return found


def _is_far(start: Floats, surface: ReferenceSurface) -> bool:
    return bool(np.abs(start[0, :2]).max() > max(SEARCH_M, surface.block_m))


def _fit_from(
    start: Floats,
    surface: ReferenceSurface,
    points: Floats,
    covariance: Floats,
    *,
    estimates_noise: bool,
    predicted: Floats | None = None,
) -> Registration | None:
    """`start` is that of `_search_place`, and `predicted` that of `register_near`."""
    # 1. Find the height.
    middle_m = points.mean(axis=0)
    around_m = points - middle_m
    held, expected = start.copy()
    if len(gaps_m := surface.measure_gaps(middle_m + _undo_similarity(held, around_m))) < FEWEST_POINTS:
        return None
    held[UP] = expected[UP] = np.median(gaps_m)
    placed = middle_m + _undo_similarity(held, around_m)
    if estimates_noise:
        covariance = surface.rescale_covariances(placed, covariance)

    # 2. Match all forms.
    forms = None if surface.is_terrain else fit_forms(surface, placed, middle_m - held[:3])
    if forms is None or forms.likeness < (_FAR_LIKENESS if _is_far(start, surface) else _FORM_LIKENESS):
        return _fit_planes(np.array([held, expected]), surface, points, covariance, None, predicted)
    forms = replace(forms, similarity=held + forms.similarity)
    found = _fit_planes(np.array([forms.similarity] * 2), surface, points, covariance, forms, predicted)
    moved = middle_m + _undo_similarity(forms.similarity, around_m)
    if (found and found.fits) or has_open_ground(beside := surface.compare(moved, covariance)):
        return found

    # In a wood, the crowns are all that both show. A rock face has no heights to compare either.
    of_forms = forms.covariance.copy()
    of_forms[:3, :3] += _spread_of_rivals(surface.find_rivals(moved), np.eye(3)[UP:])
    radius_m = np.linalg.norm(around_m[:, :2].std(axis=0))
    of_forms[_IN_HEIGHT, _IN_HEIGHT] += (GROWTH_M / np.array([1.0, radius_m, radius_m])) ** 2
    similarity = forms.similarity + forms.growth_m * np.eye(N_SIMILARITY)[UP]
    return Registration(
        middle_m, around_m, 0.0, similarity, of_forms, similarity[:3], of_forms[:3, :3], np.zeros(0), np.zeros(0),
        rough_left_m=beside.above_m[beside.covered & ~beside.on_wall] - forms.growth_m,
        is_steep=bool(2 * surface.is_steep(moved[beside.covered]).sum() > beside.covered.sum()),
    )  # fmt: skip


def has_open_ground(found: SurfaceComparison) -> bool:
    """Whether the survey has enough ground and roofs under a map to hold it."""
    return bool(found.over_plane.sum() * LEAST_UNCHANGED > LEAST_OPEN * found.covered.sum())


def _fit_planes(
    start: Floats,
    surface: ReferenceSurface,
    points: Floats,
    covariance: Floats,
    forms: FormFit | None,
    predicted: Floats | None,
) -> Registration | None:
    """The further steps of `_fit_from`."""
    # 3. Find planes and edges, and fit the similarity to them, in turn.
    middle_m = points.mean(axis=0)
    around_m = points - middle_m
    held, expected = start
    radius_m = float(np.sqrt(np.mean(np.sum(around_m[:, :2] ** 2, axis=1))))
    metres_per_unit = np.array([1.0, 1.0, 1.0, radius_m, radius_m, radius_m, radius_m])
    unknown = _list_unknown(surface)
    held_sigma = unknown.copy()
    held_sigma[_IN_PLAN] = _HELD_STEPS * surface.step_m / metres_per_unit[_IN_PLAN]
    shown = _SHOWN_STEPS * surface.step_m / metres_per_unit
    # The forms have done the work of the first rounds.
    for loose_m in surface.step_m * np.array(LOOSE_STEPS[2:] if forms else LOOSE_STEPS):
        for _ in range(_MOST_ROUNDS):
            before = held
            moved = middle_m + _undo_similarity(before, around_m)
            found = surface.compare(moved, covariance, loose_m=loose_m)
            if np.sum(found.unchanged & ~found.on_wall) < FEWEST_POINTS:
                return None
            design, residuals = _linearise(surface, moved, found, middle_m - before[:3])
            if forms:
                design, residuals = _add_forms(design, residuals, forms, before)
            held, of_held = _solve_near(design, residuals, before, expected, held_sigma, predicted, shown)
            # Points come and go at the edges, so the steps never get much smaller than their sigmas.
            beyond = np.abs(held - before) - np.sqrt(np.diag(of_held))
            if is_settled := np.max(beyond * metres_per_unit) < loose_m:
                break

    # 4. Test the fit.
    is_level = found.even & ~found.on_wall
    left_m = found.above_m - similarity_terms(moved - middle_m + before[:3], found.upward) @ (held - before)
    if found.under_edge.any():
        # The eaves of the roofs are no error of the map.
        left_m -= found.under_edge * np.median(left_m[found.under_edge])
    scatter_m = SIGMA_PER_MAD * float(np.median(np.abs(left_m[is_level])))
    has_place, has_height = _judge_fit(
        surface, moved, found, scatter_m, is_far=_is_far(start, surface), has_forms=bool(forms)
    )
    if not has_place:
        design = np.hstack([design, design[:, _IN_PLAN] * unknown[_IN_PLAN]])
        held, of_held = _solve_near(design, residuals, before, expected, held_sigma, predicted, shown)

    # 5. Free what was held, and take out the lift by the tops of cells.
    rise_m = _measure_cell_rise(surface, found)
    equations = _Equations(moved[found.unchanged | found.under_edge], design, residuals, before, expected)
    similarity, of_similarity, tops = _fit_freely(
        surface, equations, forms, _fit_lift(around_m[is_level], rise_m[is_level])
    )

    # 6. Add the errors that no number of points averages out.
    shared_m = measure_shared_error(moved[is_level], (left_m + tops.value * rise_m)[is_level])
    of_similarity += np.diag(_measure_distortion(around_m, found, left_m, shared_m) ** 2)
    of_similarity[UP, UP] += (_LIFT_SHARE * scatter_m) ** 2
    on_ground = found.unchanged & is_level
    unknown_m, tilt_rad = _measure_bias(surface, around_m[on_ground], found.of_survey.take(on_ground), tops)
    of_similarity[_TILTS, _TILTS] += tilt_rad**2
    of_rivals = _spread_of_rivals(surface.find_rivals(moved[~found.on_wall]), found.upward[is_level])
    of_similarity[:3, :3] += of_rivals
    rows, outlier_share = _select_measured(surface, moved, found)
    # The fit also uses smooth crowns and low plants, which a laser enters. Clear ground shows what that does.
    by_plants_m = np.median(left_m[rows]) if len(rows) else 0.0
    above_m = left_m + height_jacobian(around_m) @ held
    top_m = rise_m + found.of_survey.top_m
    return Registration(
        middle_m=middle_m,
        around_m=around_m,
        ground_m=float(np.mean(around_m[on_ground, 2])),
        similarity=similarity,
        covariance=of_similarity,
        shift_m=held[:3],
        shift_covariance=of_held[:3, :3] + of_rivals,
        heights_left_m=left_m[is_level],
        walls_left_m=left_m[found.on_wall],
        fits=bool(is_settled and has_height),
        shape_m=left_m[rows],
        rough_left_m=left_m[found.covered & ~found.even & ~found.on_wall],
        over_planes_m=above_m[found.over_plane & ~found.on_wall],
        noise_m=surface.sigma_m,
        measured_rows=rows,
        outlier_share=outlier_share,
        within_m=above_m[rows],
        of_survey=found.of_survey.take(rows),
        unseen_m=np.hypot(top_m[rows] - top_m[on_ground].mean(), LOW_PLANTS_M * surface.has_cell_tops),
        lift=Estimate(value=tops.value * rise_m[is_level].mean(), sigma=tops.sigma * rise_m[is_level].mean()),
        unknown_lift_m=float(np.hypot(unknown_m, by_plants_m)),
        upward=found.upward[rows],
        is_held=predicted is not None,
        is_on_terrain=surface.is_terrain,
    )


def _measure_cell_rise(surface: ReferenceSurface, found: SurfaceComparison) -> Floats:
    """(n,) by how much the slope lifts the top of the cell under each point; 0 unless it is a raster's surface."""
    return surface.has_cell_tops * found.upward[:, 2] * measure_rise_m(found.upward[:, :2], surface.spacing_m)


def _fit_lift(around_m: Floats, heights_m: Floats) -> Floats:
    """(3,) the shift up and the two tilts that explain the heights (n,) at some points (n, 3)."""
    return np.asarray(np.linalg.lstsq(height_jacobian(around_m)[:, _IN_HEIGHT], heights_m)[0], np.float64)


def _fit_freely(
    surface: ReferenceSurface, equations: _Equations, forms: FormFit | None, lift: Floats
) -> tuple[Floats, Floats, Estimate]:
    """The similarity (7,) with its covariance, and the factor of the tops of cells, which cause this `lift` (3,)."""
    places, design, residuals, now, expected = equations
    sigma = _list_unknown(surface)
    step = _find_step(design, residuals, now, expected, sigma)[0]
    figures = np.eye(_TOPS + 1, len(step))
    figures[_IN_HEIGHT, _TOPS] = lift
    values = figures @ step

    weight = _weigh_priors(sigma, len(step))
    whiten = np.linalg.inv(np.linalg.cholesky(design.T @ design + np.diag(weight)))
    gain = whiten @ figures.T
    of_points, of_forms = np.split(design @ whiten.T, [len(places)])
    left = (residuals - design @ step)[: len(places)]
    by_priors = gain.T @ whiten * np.sqrt(weight)
    covariance = estimate_covariance(places, of_points, left, gain, surface.block_m)
    if forms:
        by_forms = gain.T @ of_forms.T @ design[len(places) :, :N_SIMILARITY]
        covariance += by_forms @ forms.beside_planes @ by_forms.T
    else:
        # On gentle slopes, few blocks may agree by chance. Their variance components then count as much as they do.
        by_weights = np.sum((of_points @ gain) ** 2, axis=0) / ALIKE
        covariance += np.diag(np.maximum(by_weights - np.diag(covariance), 0.0) / 2.0)
    covariance += by_priors @ by_priors.T
    covariance[_IN_PLAN, _IN_PLAN] += _measure_strain(equations, sigma)[_IN_PLAN] ** 2
    tops = Estimate(value=values[_TOPS], sigma=np.sqrt(covariance[_TOPS, _TOPS]))
    return now + values[:N_SIMILARITY], covariance[:N_SIMILARITY, :N_SIMILARITY], tops


def _measure_strain(equations: _Equations, sigma: Floats) -> Floats:
    """(7,) by how much the similarity that the planes give changes if the map may also be sheared, and may lean."""
    places, design, residuals, now, expected = equations
    of_planes = design[: len(places)]
    strained = np.hstack([of_planes, strain_terms(places - places.mean(axis=0), of_planes[:, :3])])
    distances = residuals[: len(places)]
    with_strain, _ = _solve(strained, distances, now, expected, sigma)
    without_strain, _ = _solve(of_planes, distances, now, expected, sigma)
    return with_strain - without_strain


def _measure_distortion(around_m: Floats, found: SurfaceComparison, left_m: Floats, shared_m: float) -> Floats:
    """(7,) by how much the similarity of all points (n, 3) may differ from that of the measured ones.

    The fit leaves the heights `left_m` (n,), and neighbours share errors with a sigma of `shared_m`.
    """
    radius_m = np.linalg.norm(around_m[:, :2].std(axis=0))
    # Where the plants are, the map may be bent more than on its open ground.
    rows = found.covered & ~found.on_wall
    bend_m = (found.trend_m + left_m - found.above_m)[rows]
    terms = np.column_stack(quadratic_terms(*around_m[rows, :2].T))
    dome_m = measure_spread(terms @ np.linalg.lstsq(terms, bend_m)[0])
    sigma = np.zeros(N_SIMILARITY)
    sigma[_IN_PLAN] = _ASIDE_SHARE * max(shared_m, dome_m) / np.array([1.0, 1.0, radius_m, radius_m])
    # The tilt that a dome gives is known, and is added below.
    sigma[_TILTS] = _TILT_SHARE * np.sqrt(max(shared_m**2 - dome_m**2, 0.0)) / radius_m
    sigma[_IN_HEIGHT] = np.hypot(sigma[_IN_HEIGHT], _fit_lift(around_m[rows], bend_m))
    return sigma


def _measure_bias(
    surface: ReferenceSurface, around_m: Floats, errors: SurveyErrors, tops: Estimate
) -> tuple[float, Floats]:
    """The sigmas by which the survey's resolution lifts all of some points (m, 3), m, and tilts them, (2,) rad."""
    tops_share = min(np.hypot(tops.value, tops.sigma), 1.0)
    bias_m = np.hypot(tops_share * errors.top_m, errors.hidden_m)
    # What a fine terrain model hides is the grass, which `register_ground` allows for.
    is_fine_terrain = surface.is_terrain and not is_coarse(surface.spacing_m, surface.distance_m)
    return 0.0 if is_fine_terrain else float(bias_m.mean()), _fit_lift(around_m, bias_m)[1:]


def _select_measured(surface: ReferenceSurface, points: Floats, found: SurfaceComparison) -> tuple[Ints, float]:
    """The rows of the points on clear ground and roofs, and the share of those over such places that are outliers.

    These lie on walls, cars or new houses, or are wrong. The scatter of the others sets the limit, and no sigma.
    """
    if surface.is_terrain:
        # The open ground is chosen already. To ask for more would leave out the noisy parts of the map.
        rows = np.flatnonzero(found.over_plane & ~found.on_wall)
    else:
        rows = np.flatnonzero(found.even & ~found.on_wall)
        rows = rows[surface.is_clear(points[rows])]
    if not len(rows):
        return rows, 0.0
    off_m = (found.above_m - found.trend_m)[rows]
    off_m = np.abs(off_m - np.median(off_m))
    limit_m = MISTAKE_SIGMAS * SIGMA_PER_MAD * np.median(off_m)
    is_outlier = off_m > (max(limit_m, STANDING_M) if surface.is_terrain else limit_m)
    return rows[~is_outlier], float(is_outlier.mean())


def _judge_fit(
    surface: ReferenceSurface,
    points: Floats,
    found: SurfaceComparison,
    scatter_m: float,
    *,
    is_far: bool,
    has_forms: bool,
) -> tuple[bool, bool]:
    """Whether the fit shows the place of a map, and whether it shows its height and its tilt.

    Small residuals do not prove a place: flat ground fits anywhere, one house fits another, and a tilted and domed
    map fits many a hill. So the forms of both must be alike.
    """
    is_level = found.even & ~found.on_wall
    is_enough = found.unchanged.sum() >= max(LEAST_UNCHANGED * found.even.sum(), LEAST_OPEN * found.covered.sum())
    likeness = measure_likeness(points[is_level], found.above_m[is_level], surface.step_m)
    is_noise = scatter_m < float(np.median(found.sigma_m[is_level]))
    has_relief = _find_relief(points, found, surface.sigma_m)
    fitting = np.sum(has_relief & found.unchanged) + found.on_wall.sum()
    changed = np.sum(found.over_plane & ~found.unchanged & ~found.on_wall)
    least_likeness = _FAR_LIKENESS if is_far and not is_noise else _LIKENESS
    is_alike = likeness > least_likeness or (is_noise and not is_far)
    has_place = has_forms or (fitting >= changed and is_alike)
    # Without its place, a map still has a height over a plane, or over ground that fits as it is.
    is_plane = has_relief.sum() < LEAST_OPEN * found.over_plane.sum()
    has_height = has_place or (not is_far and (is_plane or is_noise or likeness > _FAR_LIKENESS))
    return bool(has_place), bool(has_height and is_enough and found.factor < MISTAKE_SIGMAS)


def _search_place(surface: ReferenceSurface, points: Floats, *, is_wide: bool) -> Floats:
    """(2, 7) the similarity in the plan that fits best, and the smallest one that fits as well."""
    found, middle_m = np.zeros((2, N_SIMILARITY)), points.mean(axis=0)
    for _ in range(_SEARCH_ROUNDS):
        found[:, :3] = 0.0
        turned = middle_m + _undo_similarity(found[0], points - middle_m)
        if (shifts_m := surface.search(turned, is_wide=is_wide)) is None:
            break
        found[:, :3] = -shifts_m
        if not (change := surface.find_turn(turned + shifts_m[0])):
            break
        found[:, [SCALE, TURN]] -= change.real, change.imag
    return found


def _list_unknown(surface: ReferenceSurface) -> Floats:
    """(7,) the sigmas of the parameters before the fit: what the surface does not show may be this large."""
    level_m = max(SEARCH_M, surface.block_m)
    return np.array([level_m, level_m, FREE_M, _MOST_TURN_RAD, _MOST_TURN_RAD, _MOST_TURN_RAD, MOST_SCALE_ERROR])


def _find_relief(points: Floats, found: SurfaceComparison, sigma_m: float) -> Bools:
    """(n,) whether the survey has ground or a roof under a point that is not in the plane of the site."""
    used = found.unchanged & ~found.on_wall
    terms = np.column_stack(quadratic_terms(*points[:, :2].T)[:3])
    relief_m = _measure_relief(points, found)
    off_m = relief_m - terms @ fit_most(terms[used], relief_m[used], geman_mcclure, PLANE_ROUNDS)
    return (np.abs(off_m) > OUTLIER_SIGMAS * sigma_m) & found.over_plane & ~found.on_wall


def _measure_relief(points: Floats, found: SurfaceComparison) -> Floats:
    """(n,) the heights of points (n, 3) without their noise, which would pass for a relief that fixes the scale."""
    return np.where(found.on_wall, points[:, 2], points[:, 2] - found.trend_m - found.noise_m)


def _spread_of_rivals(rivals_m: Floats, upward: Floats) -> Floats:
    """(3, 3) the covariance that other places (r, 3) that fit add to the shift, on ground with gradients (n, 3)."""
    rise_m = rivals_m @ -upward.mean(axis=0)
    aside_m = np.column_stack([rivals_m[:, :2], rise_m])
    return aside_m.T @ aside_m / max(len(aside_m), 1)


def _undo_similarity(similarity: Floats, around_m: Floats) -> Floats:
    """(n, 3) where the points of a map lie in the survey, both from the middle of the map."""
    turned = Rotation.from_rotvec(-similarity[ABOUT_EAST:SCALE]).apply(around_m)
    return np.asarray(turned / (1.0 + similarity[SCALE]) - similarity[:3], np.float64)


def _linearise(
    surface: ReferenceSurface, points: Floats, found: SurfaceComparison, middle_m: Floats
) -> tuple[Floats, Floats]:
    """The derivatives (m, 7 + k) of the distances that are used, and these distances (m,), in sigmas.

    The last k columns are errors of one sigma that are no similarity: the tops of cells, a stretch of the relief,
    doming, two more effects of the survey's resolution, eaves, whatever only the noise of the slopes seems to show,
    and banks.
    """
    rows = np.flatnonzero(found.unchanged | found.under_edge)
    is_level = found.even & ~found.on_wall
    relief_m = _measure_relief(points, found)
    around_m = np.column_stack([points[:, :2], relief_m]) - middle_m
    terms = np.column_stack(quadratic_terms(*points[:, :2].T))
    of_survey = found.of_survey
    of_map_m = np.column_stack([MOST_STRETCH * relief_m, _DOMING_SHARE * surface.distance_m * terms[:, 3:]])
    by_tops_m = -_measure_cell_rise(surface, found)
    shapes_m = np.column_stack([by_tops_m, of_map_m, _ROUNDINGS * of_survey.rounding_m, of_survey.hidden_m])
    shapes_m = _remove_plane(shapes_m, terms[:, :3], is_level)
    design = np.column_stack(
        [similarity_terms(around_m, found.upward), found.upward[:, 2:] * shapes_m, EAVES_M * found.under_edge]
    )
    sigma_m = surface.weigh(points, found, rows)
    design = design[rows] / sigma_m[:, None]
    noise = found.slope_sigma[rows] / sigma_m
    by_noise = np.vstack([similarity_terms(around_m[rows], np.outer(noise, axis)) for axis in np.eye(3)[:2]])
    blind = _find_blind_columns(design, by_noise, _list_unknown(surface))
    # Both banks of a ditch may lie too low. That would pass for a wider ditch, and so for a scale.
    banks_m = surface.is_terrain * measure_rise_m(found.upward[:, :2], _BANK_STEPS * surface.step_m)
    banks_m = _remove_plane(banks_m, terms[:, :3], is_level)
    return np.column_stack([design, blind, banks_m[rows] / sigma_m]), found.above_m[rows] / sigma_m


def _add_forms(design: Floats, residuals: Floats, forms: FormFit, now: Floats) -> tuple[Floats, Floats]:
    """The place that the forms give, as four more observations."""
    whiten = np.linalg.inv(np.linalg.cholesky(forms.covariance[np.ix_(_IN_PLAN, _IN_PLAN)]))
    rows = np.zeros((len(_IN_PLAN), design.shape[1]))
    rows[:, _IN_PLAN] = whiten
    return np.vstack([design, rows]), np.append(residuals, whiten @ (forms.similarity - now)[_IN_PLAN])


def _find_blind_columns(design: Floats, by_noise: Floats, unknown: Floats) -> Floats:
    """(m, b) the effects of the movements that only the errors of the slopes resist, as along a ridge or one wall.

    As free unknowns, they take what these errors seem to tell. `by_noise` (2 m, 7) is their part in the design.
    """
    normal = design.T @ design + np.diag(_weigh_priors(unknown, design.shape[1]))
    of_noise = np.zeros_like(normal)
    of_noise[:N_SIMILARITY, :N_SIMILARITY] = by_noise.T @ by_noise
    noise_share, movements = eigh(of_noise, normal)
    return np.asarray(_FREE_SIGMAS * design @ movements[:, noise_share > _MOST_NOISE], np.float64)


def _weigh_priors(sigma: Floats, unknowns: int) -> Floats:
    """The weights of a similarity with these sigmas (7,), and of further unknowns of one sigma."""
    return np.append(sigma**-2.0, np.ones(unknowns - N_SIMILARITY))


def _remove_plane(heights: Floats, plane_terms: Floats, used: Bools) -> Floats:
    """(n, k) heights without their plane through the used rows, which belongs to the shift and the tilt."""
    return heights - plane_terms @ np.linalg.lstsq(plane_terms[used], heights[used])[0]


def _solve_near(
    design: Floats,
    residuals: Floats,
    now: Floats,
    expected: Floats,
    sigma: Floats,
    predicted: Floats | None,
    shown: Floats,
) -> tuple[Floats, Floats]:
    """As `_solve`. A parameter gets its `predicted` sigma (7,) as its prior, unless the data contradict it.

    One with a smaller sigma than `shown` (7,) needs no prior, so that no measurement depends on a prediction.
    """
    free, covariance = _solve(design, residuals, now, expected, sigma)
    if predicted is None:
        return free, covariance
    free_sigma = np.sqrt(np.diag(covariance))
    is_free = np.abs(free) > OUTLIER_SIGMAS * np.hypot(free_sigma, predicted)
    for both in ([EAST, NORTH], _TILTS):
        is_free[both] = is_free[both].any()
    is_free |= free_sigma < shown
    is_free[UP] = True
    return _solve(design, residuals, now, expected * is_free, np.where(is_free, sigma, np.minimum(sigma, predicted)))


def _solve(design: Floats, residuals: Floats, now: Floats, expected: Floats, sigma: Floats) -> tuple[Floats, Floats]:
    """The similarity (7,) after a step from `now`, and its covariance; `expected` with `sigma` is its prior."""
    step, covariance = _find_step(design, residuals, now, expected, sigma)
    return now + step[:N_SIMILARITY], covariance[:N_SIMILARITY, :N_SIMILARITY]


def _find_step(
    design: Floats, residuals: Floats, now: Floats, expected: Floats, sigma: Floats
) -> tuple[Floats, Floats]:
    """The step (k,) of all unknowns of `_solve`, and its covariance by the weights."""
    weight = _weigh_priors(sigma, design.shape[1])
    gradient = design.T @ residuals
    gradient[:N_SIMILARITY] += (expected - now) / sigma**2
    covariance = np.linalg.inv(design.T @ design + np.diag(weight)).astype(np.float64)
    return covariance @ gradient, covariance

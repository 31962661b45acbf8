"""What a registration says about a map: the entry `registration` of metrics.json."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial

import numpy as np
from scipy.spatial import KDTree

from epitransfer.pipeline.core.facts import Estimate, MapRegistration, RemainingErrors, RoughConversion
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure
from epitransfer.pipeline.quality.span import LEAST_SPAN, SURFACE_MARGIN, measure_span
from epitransfer.pipeline.refine.control.jackknife import split_into_sectors
from epitransfer.pipeline.refine.control.reference_surface import PLANE_ROUNDS
from epitransfer.pipeline.refine.control.registration import (
    ABOUT_EAST,
    ABOUT_NORTH,
    EAST,
    NORTH,
    SCALE,
    TURN,
    UP,
    USUAL_LIDAR_M,
    Registration,
)
from epitransfer.pipeline.refine.control.surface_errors import similarity_terms
from epitransfer.pipeline.refine.control.surface_shift import SAMPLE_POINTS, quadratic_terms
from epitransfer.pipeline.score.error_checks import FEWEST_ERRORS, ONE_SIGMA_SHARE, check_errors
from epitransfer.pipeline.score.metrics import describe_errors
from epitransfer.pipeline.score.within_bound import bound_within_error

_RIM_SHARE = 0.05  # of the points, the farthest from the middle
_CURVED = slice(3, 6)  # of the terms of a quadratic

# A parameter is determined if its sigma moves the points by less than this share of the distance of the scene.
# Plain GNSS does about as well, and planes and edges are found no farther away.
_DETERMINED_SHARE = 0.02
_LEAST_RADIUS_SHARE = 0.4  # of that distance; one photo shows so much
_NEIGHBOURS = 16  # the noise of their median adds 5 % to that of a point
_DRAWS = 200  # give a sigma to 5 %
_DEG_PER_RAD, _PERCENT = math.degrees(1.0), 100.0


def measure_map_errors(found: Registration, distance_m: float, grid_from_enu: Floats | None = None) -> MapRegistration:
    """The parameters that are determined, and by how much they move the median point.

    With `grid_from_enu` (2, 2), the shift is along the axes of the map's grid, so that it can correct its coordinates.
    """
    to_grid = np.eye(len(found.similarity))
    if grid_from_enu is not None:
        to_grid[:2, :2] = grid_from_enu
    value = to_grid @ found.similarity
    sigma = np.sqrt(np.diag(to_grid @ found.covariance @ to_grid.T))
    radius_m = float(np.sqrt(np.mean(np.sum(found.around_m[:, :2] ** 2, axis=1))))
    # In a small part, even a scale that nothing shows would hardly move the points.
    radius_m = max(radius_m, _LEAST_RADIUS_SHARE * distance_m)
    limit = _DETERMINED_SHARE * distance_m / np.where(np.arange(len(sigma)) <= UP, 1.0, radius_m)
    if sigma[SCALE] >= limit[SCALE]:
        # Without a scale, the height is known only where it was compared, and not above that, among the trees.
        value[UP], sigma[UP] = found.measure_height()
    is_known = sigma < limit
    sigma[UP] = math.hypot(sigma[UP], found.unknown_lift_m)

    def estimate(parameter: int, unit: float = 1.0) -> Estimate | None:
        return Estimate(value=unit * value[parameter], sigma=unit * sigma[parameter]) if is_known[parameter] else None

    def move(parameters: Sequence[int], axes: Sequence[int]) -> Estimate | None:
        return _measure_movement(found, parameters, axes) if is_known[[*parameters]].all() else None

    tilts, level = [ABOUT_EAST, ABOUT_NORTH], [EAST, NORTH]
    tilt, high_side_deg = None, None
    if is_known[tilts].all():
        tilt = _measure_length(found, tilts, _DEG_PER_RAD * np.eye(2)[None])
        high_side_deg = math.degrees(math.atan2(-value[ABOUT_NORTH], value[ABOUT_EAST])) % 360.0
    return _measure_shape(found) | MapRegistration(
        east_m=estimate(EAST),
        north_m=estimate(NORTH),
        up_m=estimate(UP),
        turn_deg=estimate(TURN, _DEG_PER_RAD),
        tilt_deg=tilt,
        scale_percent=estimate(SCALE, _PERCENT),
        high_side_deg=high_side_deg,
        horizontal_m=move([*level, TURN, SCALE], level),
        by_turn_m=move([TURN], level),
        by_tilt_m=move(tilts, [UP]),
        by_scale_m=move([SCALE], level),
        middle_m=found.middle_m.tolist(),
        remaining=RemainingErrors.of(
            {
                "heights": describe_errors(found.heights_left_m),
                "walls": describe_errors(found.walls_left_m),
                "rough": describe_errors(found.rough_left_m),
            }
        ),
        noise_m=found.noise_m or None,
        is_steep=found.is_steep or None,
        problem=None,
    )


def measure_reach(found: Registration, covered: Floats, mapped: Floats, mapped_share: float) -> MapRegistration:
    """How much of a map the registration speaks for, and its bound for all of the map.

    The reference has returns at the places `covered` (m, 2). `mapped` (n, 2) stand for `mapped_share` of the points.
    """
    span = mapped_share * measure_span(covered, mapped, SURFACE_MARGIN)
    if len(found.measured_rows) < FEWEST_ERRORS:
        return MapRegistration(span=span, ground_span=None, within_bound_m=None)
    measured = (found.middle_m + found.around_m[found.measured_rows])[:, :2]
    ground_span = mapped_share * measure_span(measured, mapped, SURFACE_MARGIN)
    # From a small part, a quadratic says nothing about the rest.
    places = mapped if ground_span >= LEAST_SPAN else measured
    bound_m = bound_within_error(measured, found.within_m, places)
    return MapRegistration(span=span, ground_span=ground_span, within_bound_m=bound_m)


def add_conversion_error(found: MapRegistration, rough: RoughConversion) -> MapRegistration:
    """The same, with the error of our own conversion to the datum of the reference in the sigmas of the shifts."""
    level_m, up_m = rough.sigma_m
    errors_m = {"east_m": level_m, "north_m": level_m, "horizontal_m": level_m, "up_m": up_m}
    known = {name: one for name in errors_m if (one := getattr(found, name))}
    return found | MapRegistration.of(
        {name: Estimate(value=one.value, sigma=math.hypot(one.sigma, errors_m[name])) for name, one in known.items()}
    )


def leave_unregistered(problem: str) -> MapRegistration:
    """The record of a map of which nothing is determined, with all of its keys."""
    return MapRegistration.of(dict.fromkeys(MapRegistration.model_fields) | {"problem": problem})


def check_map_sigmas(
    found: Registration, shape_m: Floats, local_m: Floats, sights: Floats, stated_m: float | None
) -> MapRegistration:
    """Tests the predicted sigmas (n,) of the registered points where they are measured.

    `sights` (n, 3) are their rays. `stated_m` is the sigma of the survey, if the user gives one.
    """
    rows = found.measured_rows
    if len(rows) < FEWEST_ERRORS:
        return MapRegistration()
    # On a slope, the horizontal part of an error shows in the height too.
    gain = np.sum(found.upward * sights[rows], axis=1) / sights[rows, UP]
    local_m2 = (gain * local_m[rows]) ** 2
    shared_m2 = np.maximum(shape_m[rows] ** 2 - local_m[rows] ** 2, 0.0) * np.sum(found.upward**2, axis=1)
    noise_m = np.hypot(np.maximum(found.of_survey.sigma_m, stated_m or 0.0), found.unseen_m)
    # The strips of a survey have errors that no scatter shows. Neighbours share them, so they belong to the shape.
    with_strips_m = np.maximum(noise_m, np.hypot(stated_m or USUAL_LIDAR_M, found.unseen_m))
    return MapRegistration(
        shape_check=check_errors(
            found.shape_m - np.median(found.shape_m), np.sqrt(shared_m2 + local_m2), with_strips_m
        ),
        local_check=check_errors(_list_local_errors(found), np.sqrt(local_m2), noise_m),
    )


def _measure_shape(found: Registration) -> MapRegistration:
    """The figures of the points on ground and roofs; all are None if these are too few."""
    names = "without_shift_m", "without_datum_m", "local_m", "outlier_share", "dome_m", "shape_check", "local_check"
    unknown = MapRegistration.of(dict.fromkeys(names))
    if len(found.measured_rows) < FEWEST_ERRORS:
        return unknown
    measure = partial(_measure_two_thirds, found.outlier_share) if found.is_on_terrain else _measure_robust_sigma
    return unknown | MapRegistration(
        without_shift_m=measure(found.within_m),
        without_datum_m=measure(found.shape_m),
        local_m=measure(_list_local_errors(found)),
        outlier_share=found.outlier_share,
        dome_m=_measure_dome(found.around_m[found.measured_rows], found.shape_m),
    )


def _measure_robust_sigma(errors_m: Floats) -> float:
    return float(describe_errors(errors_m)["sigma_m"])


def _measure_two_thirds(outlier_share: float, errors_m: Floats) -> float:
    """The size that 68 % stay below. The outliers, which these errors lack, count as the largest.

    Open ground has rough rims around a smooth middle, which a median would hide.
    """
    share = min(ONE_SIGMA_SHARE / (1.0 - outlier_share), 1.0)
    return float(np.quantile(np.abs(errors_m - np.median(errors_m)), share))


def _list_local_errors(found: Registration) -> Floats:
    """(m,) the errors of the measured heights, without what neighbouring points share."""
    points = found.around_m[found.measured_rows]
    near = np.asarray(KDTree(points).query(points, _NEIGHBOURS + 1)[1])[:, 1:]
    return np.asarray(found.shape_m - np.median(found.shape_m[near], axis=1))


def _measure_movement(found: Registration, parameters: Sequence[int], axes: Sequence[int]) -> Estimate:
    """How far some parameters move the median point along some axes, m, and the sigma of that length."""
    gains: Floats = np.stack(
        [similarity_terms(found.around_m, np.broadcast_to(axis, found.around_m.shape)) for axis in np.eye(3)[[*axes]]],
        axis=1,
    )
    return _measure_length(found, parameters, gains[:, :, parameters])


def _measure_length(found: Registration, parameters: Sequence[int], gains: Floats) -> Estimate:
    """The median length of n vectors, which `gains` (n, a, p) make of some parameters, and its sigma."""
    values = found.similarity[[*parameters]]
    length = float(np.median(np.linalg.norm(gains @ values, axis=1)))
    # A length near zero is far from linear in the parameters, so their errors are drawn.
    covariance = found.covariance[np.ix_(parameters, parameters)]
    drawn = np.random.default_rng(0).multivariate_normal(values, covariance, _DRAWS, method="cholesky")
    lengths = np.median(np.linalg.norm(gains[:: 1 + len(gains) // SAMPLE_POINTS] @ drawn.T, axis=1), axis=0)
    return Estimate(value=length, sigma=float(np.sqrt(np.mean((lengths - length) ** 2))))


def _measure_dome(points: Floats, errors_m: Floats) -> Estimate:
    """By how much the height errors (n,) in the middle of points (n, 3) exceed those at their rim, m.

    It is a robust quadratic, with a block jackknife for its sigma.
    """
    east, north, up = (points - points.mean(axis=0)).T
    terms = np.column_stack(quadratic_terms(east, north))
    # A wrong focal length stretches houses and hills, which is no dome.
    relief_m = up - errors_m
    relief_m -= terms @ np.linalg.lstsq(terms, relief_m)[0]
    design = np.column_stack([terms, relief_m])
    radius_m = np.hypot(east, north)
    is_on_rim = radius_m >= np.quantile(radius_m, 1.0 - _RIM_SHARE)
    at_rim = terms[is_on_rim, _CURVED].mean(axis=0)

    heights_m = []
    for sector in split_into_sectors(points):
        rows = np.delete(np.arange(len(points)), sector)
        factors = fit_most(design[rows], errors_m[rows], geman_mcclure, PLANE_ROUNDS)
        heights_m.append(-at_rim @ factors[_CURVED])
    sigma_m = np.sqrt(len(heights_m) - 1) * np.std(heights_m)
    return Estimate(value=float(np.mean(heights_m)), sigma=float(sigma_m))

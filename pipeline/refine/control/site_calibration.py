"""Finds where a site's own grid lies on earth, from its control points in a flight that was adjusted without them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

import numpy as np
from scipy.optimize import least_squares

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.facts import SiteGrid
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import FEWEST_POINTS, MarkedFlight
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, MOST_SCALE_ERROR, OUTLIER_SIGMAS

# The largest misfit of the points, as a share of their spread.
_MOST_MISFIT = 0.1
# Pairs among the first 30 points are tried as a start.
_MOST_TRIED = 30


def calibrate_site(points: Sequence[GroundControlPoint], flight: Flight, where: str) -> SiteGrid:
    """Fits a rotation and a shift to points whose `surveyed_m` are site coordinates in metres.

    The grid keeps its lengths. The scale only shows how far the log was off, or that the unit is wrong.
    """
    seen = MarkedFlight(points, flight)
    found = seen.intersect_marks()
    if len(found) < FEWEST_POINTS:
        raise MissingInformationError(
            "E-CONTROL-18", "too few control points to place the site grid", where=where,
            found=f"{len(found)} that are marked in at least two photos", expected=f"at least {FEWEST_POINTS}",
            hint="mark the points in more photos",
        )  # fmt: skip
    site = np.array([complex(*points[i].surveyed_m[:2]) for i in found])
    enu = np.array([complex(*position[:2]) for position in found.values()])
    (turn, fits, misfit_m), mirrored_m = _fit_similarity(site, enu), _fit_similarity(site.conj(), enu)[2]
    is_mirrored = MISTAKE_SIGMAS * mirrored_m < misfit_m
    if is_mirrored or misfit_m > _MOST_MISFIT * np.std(enu) or abs(abs(turn) - 1.0) > MOST_SCALE_ERROR:
        raise InputError(
            "E-CONTROL-19", "the site grid does not fit the flight", where=where,
            found="its points are a mirror image of those in the photos" if is_mirrored
            else f"a metre of the grid is {abs(turn):.2f} m in the flight, and the points are {misfit_m:.2f} m off",
            expected="the same pattern of points, turned and shifted",
            hint="swap the columns x and y: y must point 90 degrees to the left of x" if is_mirrored
            else "check the unit in the first line of this file, and the names and coordinates of the points",
        )  # fmt: skip
    middle = np.mean([points[i].surveyed_m for i in found], axis=0, where=fits[:, None])
    turn, place = _fit_marks(seen, middle, turn, np.mean([*found.values()], axis=0, where=fits[:, None]))
    origin = complex(*middle[:2]) - complex(*place[:2]) * abs(turn) / turn
    return SiteGrid(
        origin_m=[round(origin.real, 3), round(origin.imag, 3)],
        north_deg=round(float(-np.angle(turn, deg=True)), 5),
        scale=round(abs(turn), 6),
        misfit_m=round(misfit_m, 3),
        points=int(fits.sum()),
    )


def _fit_marks(seen: MarkedFlight, middle: Floats, turn: complex, place: Floats) -> tuple[complex, Floats]:
    """Improves scale, rotation and the ENU place (3,) of a site's middle: marks show directions better than depths."""
    around = seen.surveyed_m - middle

    def residuals(values: Floats) -> Floats:
        level = around @ (1, 1j, 0) * complex(*values[:2])
        points = values[2:] + np.column_stack([level.real, level.imag, around[:, 2] * np.hypot(*values[:2])])
        return seen.rays.linearise(points)[0].ravel()

    found = least_squares(
        residuals, [turn.real, turn.imag, *place], loss="cauchy", f_scale=OUTLIER_SIGMAS, x_scale="jac"
    ).x
    return complex(*found[:2]), found[2:]


def _fit_similarity(site: AnyArray, enu: AnyArray) -> tuple[complex, Bools, float]:
    """Scale and rotation from complex site coordinates (n,) to ENU, the points that fit, and their RMS distance."""

    def fit(rows: AnyArray) -> tuple[complex, AnyArray]:
        one, other = site - site[rows].mean(), enu - enu[rows].mean()
        turn = complex(np.vdot(one[rows], other[rows]) / max(np.sum(np.abs(one[rows]) ** 2), 1e-12))
        return turn, np.abs(other - turn * one)

    # Two points always fit, so the usual distance is the median of the others.
    starts = (fit(np.array(pair))[1] for pair in combinations(range(min(len(site), _MOST_TRIED)), 2))
    usual_m, off_m = min(((np.sort(some)[(len(site) + 1) // 2], some) for some in starts), key=lambda one: one[0])
    fits = off_m <= MISTAKE_SIGMAS * usual_m
    turn, off_m = fit(fits)
    return turn, fits, float(np.sqrt(np.mean(off_m[fits] ** 2)))

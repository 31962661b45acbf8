"""Adjusts a model that only control points hold. No log checks them, so their errors must show their noise."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

import numpy as np

from pipeline.engine.errors import EmptyResultError, InputError
from pipeline.engine.facts import ModelPlacement, require
from pipeline.engine.findings import MARK_ERROR
from pipeline.engine.progress import format_length
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import PoseSigmas
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.refinement.control.limits import OUTLIER_SIGMAS
from pipeline.refinement.flight.refined_flight import RefinedFlight
from pipeline.refinement.flight.survey_checks import check_gcps

# No lens error changes level distances in first poses by this share, so such a misfit is that of the points.
_SURE_MISFIT = 0.03
# The noise has settled if it changes by a smaller factor.
_SETTLED = 1.3
_ROUNDS = 3
# Cameras and ground give the vertical to about this angle, rad.
_TILT_RAD = np.radians(3.0)
# The priors come from the control points, so their sigma is that of all these points together, times this factor.
_WEAKER = 3.0
# The same for the attitudes: so wide that only the positions hold the tilt about a row, rad.
_ATTITUDE_RAD = np.radians(10.0)


def adjust_to_control(
    adjust: Callable[..., RefinedFlight], log: Flight, control: Sequence[GroundControlPoint], placement: ModelPlacement
) -> tuple[Flight, RefinedFlight, Floats | None]:
    """The flight with its priors, its adjustment, and the noise (2,) that replaces the sigmas of the points, if any.

    `adjust` is `refine_flight` with its tracks.
    The stated sigmas hold unless most points are far off. Good photos are then not bent to fit them.
    """
    distance_m = float(np.median([pose.distance_m for pose in log.first_poses.values()]))

    def attempt(noise_m: Floats) -> tuple[Flight, RefinedFlight]:
        points = with_noise(control, noise_m)
        held_m = _WEAKER * float(np.median([point.sigmas_m.max() for point in points]) / np.sqrt(len(points)))
        loose = loosen_priors(log, max(held_m, placement.in_row * _TILT_RAD * distance_m))
        return loose, adjust(loose, control=points)

    stated_m, noise_m = np.median([point.sigmas_m[1:] for point in control], axis=0), np.array(placement.noise_m)
    if np.all(noise_m <= np.maximum(stated_m, MARK_ERROR * distance_m)):
        return *attempt(np.zeros(2)), None
    if placement.misfit < _SURE_MISFIT or noise_m[0] < OUTLIER_SIGMAS * stated_m[0]:
        with suppress(EmptyResultError, InputError):
            loose, flight = attempt(np.zeros(2))
            if not _are_most_off(control, loose, flight, MARK_ERROR * distance_m):
                return loose, flight, None
    found_m = np.maximum(noise_m, stated_m)
    for _ in range(_ROUNDS):
        noise_m = found_m
        loose, flight = attempt(noise_m)
        found_m = np.maximum(_measure_noise(flight, noise_m), stated_m)
        if np.abs(np.log(found_m / noise_m)).max() < np.log(_SETTLED):
            break
    return loose, flight, noise_m


def with_noise(points: Sequence[GroundControlPoint], noise_m: Floats) -> list[GroundControlPoint]:
    """The points with sigmas of at least a noise (2,): horizontal and vertical."""
    sigmas_m = (np.maximum(point.sigmas_m[1:], noise_m).tolist() for point in points)
    return [replace(one, sigma_m=level, sigma_vertical_m=up) for one, (level, up) in zip(points, sigmas_m, strict=True)]


def describe_noise(noise_m: Floats) -> str:
    """The warning about control points that are worse than stated."""
    return (
        "most control points are much further off than their sigmas allow, so they get the noise that they show: "
        f"{format_length(noise_m[0])} horizontally and {format_length(noise_m[1])} in height. An error that all of "
        "them share is in no sigma. Check their coordinates; if they are that rough, set refine.control_sigma_m"
    )


def loosen_priors(log: Flight, together_m: float) -> Flight:
    """The flight whose positions only steady the search: all together have at least this sigma."""
    own_m, priors = together_m * np.sqrt(len(log.priors)), {}
    for name, pose in log.priors.items():
        own = replace(pose.own, position_m=np.maximum(pose.own.position_m, own_m))
        common = PoseSigmas(np.zeros(3), np.maximum(pose.common.gimbal_rad, _ATTITUDE_RAD))
        priors[name] = replace(pose, own=own, common=common, offsets=None)
    return replace(log, prior_poses=priors)


def _are_most_off(control: Sequence[GroundControlPoint], log: Flight, flight: RefinedFlight, least_m: float) -> bool:
    """Whether the adjustment rejects at least half of the points, or misses them if each is left out."""
    off = {
        one.name
        for one in flight.left_out
        if np.any(np.abs(one.error_m) > np.maximum(OUTLIER_SIGMAS * one.sigma_m, least_m))
    }
    off |= {*check_gcps(control, log, flight, "")[0]["rejected"]}
    return not flight.converged or 2 * len(off) > len(control)


def _measure_noise(flight: RefinedFlight, used_m: Floats) -> Floats:
    """(2,) the noise of the survey, from its squared residuals over their redundancy; `used_m` if it has none."""
    if not flight.left_out:
        return used_m
    errors_m = np.array([one.error_m for one in flight.left_out])
    redundancy = np.array([(require(one.survey_sigma_m) / one.sigma_m) ** 2 for one in flight.left_out])
    square, count = np.sum((redundancy * errors_m) ** 2, axis=0), redundancy.sum(axis=0)
    level_m2 = (square[:2].sum() + used_m[0] ** 2) / (count[:2].sum() + 1.0)
    return np.sqrt([level_m2, (square[2] + level_m2) / (count[2] + 1.0)])

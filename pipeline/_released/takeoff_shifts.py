"""Finds flights of one map whose logged positions are shifted against each other, as after moving a base station."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import numpy as np

from pipeline.engine.facts import FlightShift
from pipeline.geometry._motion import list_legs
from pipeline.geometry._paths import guess_sorties
from pipeline.geometry._significance import BLUNDER_SIGMAS
from pipeline.geometry.arrays import Floats, Ints
from pipeline.geometry.groups import rows_by_group
from pipeline.geometry.poses import MeasuredPose
from pipeline.geometry.rotations import skew
from pipeline.refinement.flight._network import RTK_M

# Prior of the rotation, rad, and of the change of scale by which the map has given way to a shift.
_YIELD_SIGMA = 0.02


def number_takeoffs(centre_m: Floats, time_s: Floats, longest_pause_s: float) -> Ints:
    """As `guess_sorties`."""
    return guess_sorties(time_s, centre_m, longest_pause_s)


def split_legs(time_s: Floats, centre_m: Floats) -> list[Ints]:
    """Splits frames in the order of time at gaps, and where two drones flew at the same time."""
    return sorted(list_legs(time_s, centre_m, guess_sorties(time_s, centre_m)), key=lambda rows: rows[0])


def find_flight_shifts(
    logged: Mapping[str, MeasuredPose], adjusted_m: Mapping[str, Floats], pause_s: float
) -> Iterator[FlightShift]:
    """Fits one similarity and a shift for each flight to the logged minus the adjusted centres."""
    names = list(adjusted_m)
    poses = [logged[name] for name in names]
    centre_m = np.array([*adjusted_m.values()]).reshape(-1, 3)
    takeoff = number_takeoffs(centre_m, np.array([pose.time_s for pose in poses]), pause_s)
    if not takeoff.any():
        return
    flights = [rows for _, rows in sorted(rows_by_group(takeoff).items())]
    arm_m = centre_m - centre_m.mean(axis=0)
    shifts = [np.eye(3) * (takeoff == number)[:, None, None] for number in range(len(flights))]
    design = np.dstack([skew(arm_m), arm_m[:, :, None], *shifts]).reshape(3 * len(names), -1)
    off_m = (np.array([pose.centre for pose in poses]) - centre_m).ravel()

    residual_m = off_m - design @ np.linalg.lstsq(design, off_m, rcond=None)[0]
    noise_m = np.hypot(residual_m.std(), np.median([pose.own.position_m for pose in poses]))
    normal = design.T @ design
    normal[:4, :4] += np.eye(4) * (noise_m / _YIELD_SIGMA) ** 2
    inverse = np.linalg.pinv(normal)
    solution = inverse @ design.T @ off_m

    receivers_m = [np.median([poses[row].receiver_sigma_m for row in rows], axis=0) for rows in flights]
    axes = np.eye(len(solution))[4:].reshape(len(flights), 3, -1)
    for number in range(1, len(flights)):
        difference = axes[number] - axes[0]
        shift_m = difference @ solution
        stated_m = np.hypot(receivers_m[0], receivers_m[number])
        sigma_m = np.sqrt(stated_m**2 + noise_m**2 * np.diag(difference @ inverse @ difference.T))
        if np.any(np.abs(shift_m) > BLUNDER_SIGMAS * sigma_m):
            photos = [names[flights[k][0]] for k in (0, number)]
            yield FlightShift(photos=photos, shift_m=shift_m.round(3).tolist(), has_rtk=bool(stated_m[0] < RTK_M))

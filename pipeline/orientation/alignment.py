"""Turns connected photos so that they fit the logged positions, and finds how well these determine the rotation."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.robust_fit import best_rotation
from pipeline.geometry.rotations import rotation_from_vector
from pipeline.orientation.links import unit_vectors

# Errors of neighbouring positions are alike, so that many photos count no more than this number of independent ones.
_INDEPENDENT_PHOTOS = 4
# Positions on one line leave the rotation about it open. The right side of an image is then assumed to be level, with
# this sigma, as on a gimbal or an aircraft.
_LEVEL_SIGMA_RAD = np.radians(4.0)
# Largest cost of a camera that is not level, so that the positions win if they say so.
_LARGEST_LEVEL_COST = 9.0
# A logged tilt helps if it is this near to what the photos show.
_USEFUL_TILT_RAD = np.radians(20.0)
# More photos do not change the rotation about a line.
_MOST_PHOTOS = 100
_ANGLE_STEP_RAD = np.radians(0.1)
_ROUNDS = 20


def estimate_rotation(
    poses: CameraPose, logged: CameraPose, sigma_m: float, largest_rad: float
) -> tuple[Floats, Floats] | str:
    """How n poses that fit the logged positions still have to turn together, and the covariance (3, 3) of that in ENU.

    Says why instead if a sigma is above `largest_rad`. `sigma_m` is the least sigma of a position against the others.
    """
    # A wrong lens may leave the poses turned and shrunk, which says nothing against the positions.
    off_m = poses.centre - logged.centre
    off_m = np.linalg.norm(off_m - np.median(off_m, axis=0), axis=1)
    usual = off_m <= 3.0 * max(float(np.median(off_m)), sigma_m)
    ours, theirs = (at.centre[usual] - at.centre[usual].mean(axis=0) for at in (poses, logged))
    ours = ours @ best_rotation(ours, theirs).T * np.linalg.norm(theirs) / np.linalg.norm(ours)
    variance_m2 = np.median(np.mean((ours - theirs) ** 2, axis=1)) + sigma_m**2
    spread, axes = np.linalg.eigh(np.cov(theirs.T, bias=True) * min(_INDEPENDENT_PHOTOS, len(theirs)))
    # A rotation about an axis moves the photos that are away from it.
    information = np.maximum((spread.sum() - spread) / variance_m2, 1e-9)
    angle, sigma = _rotation_about_line(axes[:, 2], information[2], poses.rotation, logged.rotation)
    sigmas = np.array([*information[:2] ** -0.5, sigma])
    if np.max(sigmas[:2]) > largest_rad:
        return "their positions are too close together"
    if sigma > largest_rad:
        return "their positions are on one line, and the rotation about it is unknown"
    return rotation_from_vector(angle * axes[:, 2]), (axes * sigmas**2) @ axes.T


def _rotation_about_line(line: Floats, information: float, rotations: Floats, logged: Floats) -> tuple[float, float]:
    """Additional rotation about the main direction of the flight, and its sigma, rad.

    `information` is that of the positions about this rotation, 1/rad^2; `rotations`, (n, 3, 3), fit the positions.
    """
    angles = np.arange(-np.pi, np.pi, _ANGLE_STEP_RAD)
    some = slice(None, None, 1 + len(rotations) // _MOST_PHOTOS)
    # Up, as the cameras see it after each rotation.
    up = np.einsum("nji,aj->nai", rotations[some], rotation_from_vector(-angles[:, None] * line)[:, :, 2])
    level = np.mean(np.minimum((up[..., 0] / _LEVEL_SIGMA_RAD) ** 2, _LARGEST_LEVEL_COST), axis=0)
    upside_down = np.mean(up[..., 1] + up[..., 2], axis=0) > 0.0
    level += _LARGEST_LEVEL_COST * upside_down
    if np.any(known := np.isfinite(logged[some, 2, 0])):
        off_rad = np.median(np.linalg.norm(up[known] - logged[some][known, 2:], axis=2), axis=0)
        if off_rad.min() < _USEFUL_TILT_RAD:
            level = np.minimum((off_rad**2 - off_rad.min() ** 2) / _LEVEL_SIGMA_RAD**2, 2.0 * _LARGEST_LEVEL_COST)
    cost = 2.0 * information * (1.0 - np.cos(angles)) + level
    best = int(np.argmin(cost))
    return float(angles[best]), float(0.5 * _ANGLE_STEP_RAD * np.count_nonzero(cost - cost[best] < 1.0))


def align_baselines(seen: Floats, logged_m: Floats, sigma_rad: Floats, rotations: Floats, logged: Floats) -> Floats:
    """Turns the rotations (n, 3, 3) of cameras so that the directions (m, 3) of their baselines fit the logged ones.

    `sigma_rad` (m,) belongs to the directions; `logged` (n, 3, 3) are the logged rotations, NaN if unknown.
    """
    wanted, weights, turn = unit_vectors(logged_m), sigma_rad**-2.0, np.eye(3)
    for _ in range(_ROUNDS):
        turn = best_rotation(seen, weights[:, None] * wanted)
        errors = np.linalg.norm(wanted - seen @ turn.T, axis=1)
        weights = 1.0 / (sigma_rad**2 + np.median(errors) ** 2 + errors**2)
    # What both agree on, so that the noise of the positions does not count as a second direction of the flight.
    axes, spread, _ = np.linalg.svd((weights * wanted.T) @ seen * min(1.0, _INDEPENDENT_PHOTOS / len(seen)))
    angle, _ = _rotation_about_line(axes[:, 0], float(spread[1]), turn @ rotations, logged)
    return rotation_from_vector(angle * axes[:, 0]) @ turn @ rotations


def tilt_errors(rotations: Floats, logged: Floats) -> Floats:
    """(n,) angles between the verticals of rotations (n, 3, 3) and of the logged ones, rad; NaN without these."""
    return np.arccos(np.clip(np.sum(rotations[:, 2] * logged[:, 2], axis=1), -1.0, 1.0))


def level_directions(rotations: Floats, logged: Floats) -> Floats:
    """(n, 2, 3) level directions on each camera's axes: two from a plausible logged tilt, or else its right side."""
    right = np.diag([1.0, 0.0, 0.0])[:2] * (np.abs(rotations[:, 2:, :1]) < _USEFUL_TILT_RAD)
    return np.where((tilt_errors(rotations, logged) < _USEFUL_TILT_RAD)[:, None, None], logged[:, :2], right)

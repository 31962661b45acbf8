"""Turns connected photos so that they fit the logged positions, and finds how well these determine the rotation."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from pipeline.geometry.arrays import Floats, Ints
from pipeline.geometry.rotations import rotation_from_vector
from pipeline.orientation.links import unit_vectors

# Errors of neighbouring positions are alike, so that many photos count no more than this number of independent ones.
_INDEPENDENT_PHOTOS = 4
# Positions on one line leave the rotation about it open. The right side of an image is then assumed to be level, with
# this sigma, as on a gimbal or an aircraft.
_LEVEL_SIGMA_RAD = np.radians(4.0)
# Largest cost of a camera that is not level, so that the positions win if they say so.
_LARGEST_LEVEL_COST = 9.0
_LARGEST_SIGMA_RAD = np.radians(10.0)
# A logged tilt helps if it is this near to what the photos show.
_USEFUL_TILT_RAD = np.radians(20.0)
# More photos do not change the rotation about a line.
_MOST_PHOTOS = 100
_MEDIAN_OF_NORM = 1.538
_ROUNDS = 20


@dataclass(frozen=True, slots=True)
class Reconstruction:
    """Relative poses of photos that are connected by matches, in a frame of any scale and direction."""

    rows: Ints  # (n,) indices of the photos
    centres: Floats  # (n, 3) camera centres
    rotations: Floats  # (n, 3, 3) from the camera to the reconstruction


@dataclass(frozen=True, slots=True)
class Alignment:
    """The direction of a reconstruction."""

    rotation: Floats  # (3, 3) ENU from the reconstruction
    covariance: Floats  # (3, 3) of its error as a rotation vector in ENU, rad^2


def align(part: Reconstruction, positions: Floats, sigma_m: float, logged: Floats | None = None) -> Alignment | str:
    """Rotates a reconstruction so that its camera centres fit the logged positions, or says why this is not possible.

    `positions` are (n, 3) ENU m; `sigma_m` is the least sigma of a position against the others; `logged` are
    the logged rotations (n, 3, 3), NaN if unknown.
    """
    if len(positions) < 2:
        return "too few of them overlap"
    rotation, weights, residual_m = _fit_similarity(part.centres, positions)
    freedom = max(1.0 - 7.0 / (3.0 * len(positions)), 0.1)
    sigma_m = float(np.hypot(residual_m / np.sqrt(freedom), sigma_m))
    places = positions - np.average(positions, axis=0, weights=weights)
    scatter = (weights * places.T) @ places / weights.sum() * min(_INDEPENDENT_PHOTOS, len(places)) / sigma_m**2
    spread, axes = np.linalg.eigh(scatter)
    # A rotation about an axis moves the photos that are away from it.
    information = np.maximum(spread.sum() - spread, 1e-9)
    line = axes[:, 2]
    angle, sigma = _rotation_about_line(line, information[2], rotation @ part.rotations, logged)
    sigmas = np.array([*information[:2] ** -0.5, sigma])
    if np.max(sigmas[:2]) > _LARGEST_SIGMA_RAD:
        return "their positions are too close together"
    if sigma > _LARGEST_SIGMA_RAD:
        return "their positions are on one line, and the rotation about it is unknown"
    return Alignment(rotation_from_vector(angle * line) @ rotation, (axes * sigmas**2) @ axes.T)


def _fit_similarity(centres: Floats, positions: Floats) -> tuple[Floats, Floats, float]:
    """Rotation from centres (n, 3) to positions (n, 3), the weights of the photos, and the residual per axis, m.

    Umeyama's method, repeated with Cauchy weights, so that single wrong positions do not count.
    """
    weights = np.ones(len(centres))
    for _ in range(_ROUNDS):
        ours, theirs = (points - np.average(points, axis=0, weights=weights) for points in (centres, positions))
        rotation, product = _best_rotation(ours, theirs, weights)
        scale = product / max(np.sum(weights * np.sum(ours**2, axis=1)), 1e-18)
        distance_m = np.linalg.norm(theirs - scale * ours @ rotation.T, axis=1)
        sigma_m = max(float(np.median(distance_m)) / _MEDIAN_OF_NORM, 1e-6)
        weights = 1.0 / (1.0 + (distance_m / (3.0 * sigma_m)) ** 2)
    return rotation, weights, sigma_m


def _rotation_about_line(
    line: Floats, information: float, rotations: Floats, logged: Floats | None
) -> tuple[float, float]:
    """Additional rotation about the main direction of the flight, and its sigma, rad.

    `information` is that of the positions about this rotation, 1/rad^2; `rotations`, (n, 3, 3), fit the positions.
    """
    angles = np.radians(np.arange(-1800, 1800) / 10.0)
    some = slice(None, None, 1 + len(rotations) // _MOST_PHOTOS)
    # Up, as the cameras see it after each rotation.
    up = np.einsum("nji,aj->nai", rotations[some], rotation_from_vector(-angles[:, None] * line)[:, :, 2])
    level = np.mean(np.minimum((up[..., 0] / _LEVEL_SIGMA_RAD) ** 2, _LARGEST_LEVEL_COST), axis=0)
    upside_down = np.mean(up[..., 1] + up[..., 2], axis=0) > 0.0
    level += _LARGEST_LEVEL_COST * upside_down
    if logged is not None and np.any(known := np.isfinite(logged[some, 2, 0])):
        off_rad = np.median(np.linalg.norm(up[known] - logged[some][known, 2:], axis=2), axis=0)
        if off_rad.min() < _USEFUL_TILT_RAD:
            level = np.minimum((off_rad**2 - off_rad.min() ** 2) / _LEVEL_SIGMA_RAD**2, 2.0 * _LARGEST_LEVEL_COST)
    cost = 2.0 * information * (1.0 - np.cos(angles)) + level
    best = int(np.argmin(cost))
    likely = np.count_nonzero(cost - cost[best] < 1.0)
    return float(angles[best]), float(np.radians(likely / 20.0))


def align_baselines(seen: Floats, logged_m: Floats, sigma_rad: Floats, rotations: Floats, logged: Floats) -> Floats:
    """Turns the rotations (n, 3, 3) of cameras so that the directions (m, 3) of their baselines fit the logged ones.

    `sigma_rad` (m,) belongs to the directions; `logged` (n, 3, 3) are the logged rotations, NaN if unknown.
    """
    wanted, weights, turn = unit_vectors(logged_m), sigma_rad**-2.0, np.eye(3)
    for _ in range(_ROUNDS):
        turn, _ = _best_rotation(seen, wanted, weights)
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


def _best_rotation(ours: Floats, theirs: Floats, weights: Floats) -> tuple[Floats, float]:
    """The rotation of vectors (n, 3) to others, and the weighted sum of their products after it."""
    left, values, right = np.linalg.svd((weights * theirs.T) @ ours)
    signs = np.array([1.0, 1.0, np.linalg.det(left @ right)])
    return (left * signs) @ right, float(np.sum(values * signs))

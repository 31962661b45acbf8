"""Absolute orientation: the similarity from a model to its positions, by their noise, and to the vertical."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.vertical import NO_PRIORS, VerticalClues, VerticalPriors
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.flight.systematic_errors import ONE_CAUSE

# Errors of neighbouring positions are alike. Unless they show otherwise, all count as this number of independent ones.
_INDEPENDENT = 4.0
# Sigma of a compass, rad, and the largest cost of one that is wrong.
_COMPASS_RAD, _COMPASS_COST = np.radians(10.0), 4.0
# A camera that looks less than this angle below the horizon, and has only a plain receiver, is carried near the ground.
CARRIED_RAD = np.radians(35.0)
# Walls and trees reflect signals there. Positions then drift by their whole sigma, and heights by this one, m.
_CARRIED_HEIGHT_M = 10.0
# Such heights cannot hold a model if they leave its tilt open by more than this angle.
_OPEN_TILT_RAD = np.radians(DEFAULT_OPTIONS.open_tilt_deg)
_ROUNDS = 4
_ROLLS_RAD = np.radians(np.arange(0.0, 360.0, 10.0))
# Information that keeps the sigmas of what is open finite.
_FLOOR = 1e-2
_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class Similarity:
    """Takes points from one frame to another: scales, turns, then shifts them."""

    scale: float
    rotation: Floats  # (3, 3)
    shift: Floats  # (3,)

    def points(self, points: Floats) -> Floats:
        """Points (..., 3) in the other frame."""
        return self.scale * points @ self.rotation.T + self.shift

    def poses(self, poses: CameraPose) -> CameraPose:
        """One or n poses in the other frame."""
        return CameraPose(self.rotation @ poses.rotation, self.points(poses.centre))


@dataclass(frozen=True, slots=True)
class PlacementFit:
    """Where a model lies, and how well that is known."""

    enu_from_model: Similarity
    covariance: Floats  # (3, 3) of its rotation, ENU, rad^2
    scale_sigma: float  # As a share; infinite without two positions
    noise_m: Floats  # (3,) root mean square of the errors of the positions, without mistakes; the same east and north
    misfit: float = 0.0  # That noise over the spread of the positions
    is_tilt_open: bool = False  # Whether the heights drift too much to level the model

    @property
    def tilt_sigma_rad(self) -> float:
        """About the level axis that is known least."""
        return float(np.sqrt(np.linalg.eigvalsh(self.covariance[:2, :2])[-1]))


def place_poses(
    poses: CameraPose,
    logged: CameraPose,
    links: Sequence[Link],
    least_m: float | None = None,
    priors: VerticalPriors = NO_PRIORS,
) -> PlacementFit:
    """Fits n poses to their log, which may have NaN; links count the photos from 0.

    `least_m` is the least sigma of a position against the others. Without it, the positions are not used.
    """
    compass = logged.rotation @ poses.rotation.swapaxes(1, 2)
    clues = VerticalClues.of(poses, logged.rotation, links, priors)
    positions_m = logged.centre * (1.0 if least_m else np.nan)
    compass = compass[np.isfinite(compass[:, 0, 0])]
    return fit_placement(poses.centre, positions_m, least_m or 0.0, clues, compass, priors.sorties)


def fit_placement(
    points: Floats,
    positions_m: Floats,
    least_m: float,
    clues: VerticalClues,
    compass: Floats | None = None,
    sorties: Sequence[int] = (),
) -> PlacementFit:
    """Fits points (n, 3) of a model, in order of time, to their positions (n, 3) in ENU, which may be NaN.

    `least_m` is the least sigma of a position against the others. `compass` (k, 3, 3) are measurements of the rotation
    from the model to ENU, of which only the heading counts. Without positions, the model keeps its scale and origin.
    The heights of a plain receiver have another error in each of the n `sorties`.
    """
    known, up = np.isfinite(positions_m).all(axis=1), clues.likeliest()
    # Rows of crops meet in one point too. So the vertical that all other priors show stays a candidate.
    ups = [up, clues.without_edges().likeliest()] if clues.priors.edges else [up]
    clues = clues.with_level_images(ups[-1])
    sigma_m, drift_m = np.full(3, least_m), 0.0
    if (stated_m := clues.priors.receiver_sigma_m) is not None and clues.looks_ahead(up, CARRIED_RAD):
        drift_m = _CARRIED_HEIGHT_M
        sigma_m = np.maximum(stated_m, (least_m, least_m, drift_m))
    compass = np.zeros((0, 3, 3)) if compass is None else compass
    sortie = np.array(sorties)[known] if sorties and stated_m is not None else np.zeros(known.sum(), np.int64)
    sortie_sigma_m = 0.0 if stated_m is None else ONE_CAUSE * float(stated_m[2])
    problem = _PlacementProblem(points[known], positions_m[known], sigma_m, clues, compass, sortie, sortie_sigma_m)
    if np.count_nonzero(known) < 2 or not np.ptp(points[known], axis=0).any():
        return problem.level(best_rotation(up[None], _UP[None]))
    ours, theirs = (some - np.median(some, axis=0) for some in (problem.points, problem.positions_m))
    # After a long hover, the few photos that give the scale are far from the others, but in the model too.
    # The limit is lower there, or noise would decide on those that are near it.
    usual = ~_lie_far_out(theirs, BLUNDER_SIGMAS) | _lie_far_out(ours, BLUNDER_SIGMAS / 2.0)
    ours, theirs = (some[usual] - some[usual].mean(axis=0) for some in (ours, theirs))
    # The clues may be wrong, and positions on a line or with much noise may suggest any tilt. So each is a start.
    weight = 10.0 * np.linalg.norm(ours) * np.linalg.norm(theirs)
    starts = [best_rotation(ours, theirs)]
    starts += problem.roll_about_line(starts[0], np.linalg.svd(theirs, full_matrices=False)[2][0])
    starts += [best_rotation(np.vstack([ours, one]), np.vstack([theirs, weight * _UP])) for one in ups]
    scale = float(np.linalg.norm(theirs) / (np.linalg.norm(ours) + 1e-12))
    _, fit = min((problem.solve(scale, rotation, usual) for rotation in starts), key=lambda found: found[0])
    spread_m = np.linalg.norm(theirs.std(axis=0))
    return replace(fit, is_tilt_open=bool(drift_m > _OPEN_TILT_RAD * spread_m))


def _lie_far_out(centred: Floats, factor: float) -> Bools:
    """(n,) which points (n, 3) are further from the origin than most, by this factor."""
    distance = np.linalg.norm(centred, axis=1)
    return np.asarray(distance > factor * np.quantile(distance, 0.75, method="lower"))


@dataclass(frozen=True, slots=True)
class _PlacementProblem:
    points: Floats  # (n, 3) those with a position
    positions_m: Floats  # (n, 3)
    least_m: Floats  # (3,)
    clues: VerticalClues
    compass: Floats  # (k, 3, 3)
    sortie: Ints  # (n,)
    sortie_sigma_m: float  # Of the error that the heights of one sortie share

    def level(self, rotation: Floats) -> PlacementFit:
        """The placement by the clues and the compass alone."""
        turns = self._headings(rotation)
        rotation = rotation_from_vector(np.angle(np.exp(1j * turns).sum()) * _UP) @ rotation

        def residuals(turn: Floats) -> Floats:
            return self._clue_residuals(rotation_from_vector(turn) @ rotation)

        turn, jacobian = _minimise(residuals, 3)
        placed = Similarity(1.0, rotation_from_vector(turn) @ rotation, np.zeros(3))
        # An open heading would leak into the tilt.
        covariance = np.diag([0.0, 0.0, _invert(jacobian)[2, 2]])
        covariance[:2, :2] = _invert(jacobian[:, :2])
        if self.clues.looks_ahead(placed.rotation[2], CARRIED_RAD):
            # Near the ground, the clues often contradict each other.
            covariance[:2, :2] = self.clues.measure_sigma(placed.rotation[2]) ** 2 * np.eye(2)
        return PlacementFit(placed, covariance, np.inf, np.zeros(3))

    def roll_about_line(self, rotation: Floats, line: Floats) -> list[Floats]:
        """The rotation with that roll about a direction in ENU which suits the clues best; none if it has that.

        Positions on a line leave this roll open, and the clues have several minima in it.
        """
        rolled = rotation_from_vector(np.outer(_ROLLS_RAD, line)) @ rotation
        best = int(np.argmin([np.sum(self._clue_residuals(one) ** 2) for one in rolled]))
        return [rolled[best]] if best else []

    def solve(self, scale: float, rotation: Floats, usual: Bools) -> tuple[float, PlacementFit]:
        """The nearest placement, after its cost. Each round finds the mistakes and the noise of the positions anew."""

        def errors_m(rows: Bools, scale: float, rotation: Floats) -> Floats:
            off_m = scale * self.points @ rotation.T - self.positions_m
            return np.asarray(off_m - off_m[rows].mean(axis=0))

        def residuals(step: Floats) -> Floats:
            turned = rotation_from_vector(step[:3]) @ rotation
            off_m = errors_m(usual, scale * (1.0 + step[3]), turned)[usual]
            of_positions = self._discount_steps(off_m, usual, sigma_m[2]) / sigma_m
            return np.append(of_positions, self._clue_residuals(turned))

        covariance: Floats = np.eye(4)
        sigma_m = self.least_m
        for _ in range(_ROUNDS):
            off_m = errors_m(usual, scale, rotation)[usual]
            noise_m, sigma_m = self._measure_noise(self._discount_steps(off_m, usual, sigma_m[2]))
            step, jacobian = _minimise(residuals, 4)
            scale, rotation = scale * (1.0 + step[3]), rotation_from_vector(step[:3]) @ rotation
            covariance = _invert(jacobian * (1.0, 1.0, 1.0, 1.0 + step[3]))
            off_m = np.linalg.norm(errors_m(usual, scale, rotation), axis=1)
            usual = off_m <= BLUNDER_SIGMAS * max(float(np.median(off_m)), self.least_m.max())
        off_m = errors_m(usual, scale, rotation)[usual]
        noise_m, _ = self._measure_noise(self._discount_steps(off_m, usual, sigma_m[2]))
        cost = _INDEPENDENT * np.sum(np.log(noise_m**2 + self.least_m**2)) + np.sum(self._clue_residuals(rotation) ** 2)
        shift_m = np.mean((self.positions_m - scale * self.points @ rotation.T)[usual], axis=0)
        scale_sigma = float(np.sqrt(covariance[3, 3])) if scale > 0.0 else np.inf
        misfit = float(np.linalg.norm(noise_m) / (np.linalg.norm(self.positions_m[usual].std(axis=0)) + 1e-9))
        return cost, PlacementFit(
            Similarity(scale, rotation, shift_m), covariance[:3, :3], scale_sigma, noise_m, misfit
        )

    def _discount_steps(self, errors_m: Floats, rows: Bools, sigma_m: float) -> Floats:
        """The errors (k, 3) of these rows, decorrelated: the mean height of a sortie has a larger sigma than `sigma_m`.

        Otherwise a step between two strips would pass for a tilt.
        """
        _, sortie, counts = np.unique(self.sortie[rows], return_inverse=True, return_counts=True)
        if len(counts) < 2:
            return errors_m
        means_m = np.bincount(sortie, errors_m[:, 2]) / counts
        weights = sigma_m / np.sqrt(sigma_m**2 + counts * self.sortie_sigma_m**2)
        return errors_m - np.outer(((1.0 - weights) * means_m)[sortie], _UP)

    def _measure_noise(self, errors_m: Floats) -> tuple[Floats, Floats]:
        """(3,) noise of errors (n, 3), and the sigma that each would have if they were independent."""
        count, same = len(errors_m), np.array([[0.5, 0.5, 0.0], [0.5, 0.5, 0.0], [0.0, 0.0, 1.0]])
        square, steps = (np.sum(some**2, axis=0) @ same + 1e-12 for some in (errors_m, np.diff(errors_m, axis=0)))
        # A Gauss-Markov process with the correlation r has (1 - r) / (1 + r) independent values per step.
        change = np.minimum(0.5 * steps / square, 1.0)
        fewest = min(_INDEPENDENT, count)
        independent = np.maximum(count * change / (2.0 - change), fewest)
        noise_m2 = square / max(count - 2.0, 1.0)
        return np.sqrt(noise_m2), np.sqrt(count * (noise_m2 / independent + self.least_m**2 / fewest))

    def _headings(self, rotation: Floats) -> Floats:
        """(k,) by how much each compass would turn the model further, rad."""
        turn = self.compass @ rotation.T
        return np.arctan2(turn[:, 1, 0] - turn[:, 0, 1], turn[:, 0, 0] + turn[:, 1, 1])

    def _clue_residuals(self, rotation: Floats) -> Floats:
        off = self._headings(rotation) / _COMPASS_RAD
        return np.append(self.clues.residuals(rotation[2]), off / np.sqrt((1.0 + off**2 / _COMPASS_COST) * len(off)))


def _minimise(residuals: Callable[[Floats], Floats], count: int) -> tuple[Floats, Floats]:
    """The unknowns (count,) near zero with the least squares, and the derivatives of the residuals there."""
    from scipy.optimize import least_squares  # noqa: PLC0415 - slow to import, and a confirmed log needs none

    found = least_squares(residuals, np.zeros(count), ftol=1e-4)
    return found.x, np.asarray(found.jac, np.float64)


def _invert(jacobian: Floats) -> Floats:
    """The covariance of the unknowns from the derivatives of residuals in sigmas."""
    return np.asarray(np.linalg.inv(jacobian.T @ jacobian + _FLOOR * np.eye(jacobian.shape[1])), np.float64)

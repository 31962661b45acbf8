"""Absolute orientation: one fit of a model to all that the files state of its poses.

The unknowns are a similarity, the noise of the positions, and for each sortie a zero of heights and a delay. Each local
minimum is an explanation of the flight, and one likelihood compares them. One that is not ruled out stays in the sigma.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.motion import velocities
from epitransfer.pipeline.core.geometry.poses import TAG_AGE_S, CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector, vector_from_rotation
from epitransfer.pipeline.core.geometry.significance import (
    BLUNDER_SIGMAS,
    RIVAL_SHARE,
    SYSTEMATIC_SIGMAS,
    sigma_from_reach,
)
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.vertical import NOTHING_STATED, Statements, VerticalClues
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS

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
# Least sigma of a position, as a share of the distance of the scene.
LEAST_SHARE = 0.01
# A sortie with fewer positions has no errors of its own: these would look like single wrong positions.
_FEWEST_PHOTOS = 3
# The cost of a sortie whose heights count from another zero, and the sigma of an offset that is free, m.
_STEP_COST, _FREE_M = 9.0, 1e4
# Verticals that are further apart are two explanations. One is ruled out if it costs this much more.
_APART_RAD = np.radians(30.0)
_RULED_OUT_COST = 2.0 * np.log(1.0 / RIVAL_SHARE - 1.0)
# A start that costs this much more than the best one cannot catch up. Nearer starts than this angle end alike.
_HOPELESS_COST, _SAME_START_RAD = 25.0, np.radians(5.0)
_ROUNDS = 4
# The rounds end when no sigma of the positions changes by more than this share.
_SAME_SIGMA = 0.01
_ROLLS_RAD = np.radians(np.arange(0.0, 360.0, 10.0))
# Information that keeps the sigmas of what is open finite.
_FLOOR = 1e-2
# The step of a numerical derivative: rad, or a share of the scale.
_NUDGE = 1e-8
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
    # By sortie: how much higher its logged heights are than those of the first one allow, if that is beyond chance
    height_steps_m: Mapping[int, float] = field(default_factory=dict)
    rival_up: Floats | None = None  # (3,) in ENU: another vertical that the evidence does not rule out

    @property
    def tilt_sigma_rad(self) -> float:
        """About the level axis that is known least."""
        return float(np.sqrt(np.linalg.eigvalsh(self.covariance[:2, :2])[-1]))


def place_poses(
    poses: CameraPose,
    logged: CameraPose,
    links: Sequence[Link],
    least_m: float | None = None,
    stated: Statements = NOTHING_STATED,
) -> PlacementFit:
    """Fits n poses to their log, which may have NaN; links count the photos from 0.

    `least_m` is the least sigma of a position against the others. Without it, the positions are not used.
    """
    compass = logged.rotation @ poses.rotation.swapaxes(1, 2)
    clues = VerticalClues.of(poses, logged.rotation, links, stated)
    positions_m = logged.centre * (1.0 if least_m else np.nan)
    compass = compass[np.isfinite(compass[:, 0, 0])]
    return fit_placement(poses.centre, positions_m, least_m or 0.0, clues, compass, stated)


def fit_placement(
    points: Floats,
    positions_m: Floats,
    least_m: float,
    clues: VerticalClues,
    compass: Floats | None = None,
    stated: Statements = NOTHING_STATED,
) -> PlacementFit:
    """Fits points (n, 3) of a model, in order of time, to their positions (n, 3) in ENU, which may be NaN.

    `least_m` is the least sigma of a position against the others. `compass` (k, 3, 3) are measurements of the rotation
    from the model to ENU, of which only the heading counts. Without positions, the model keeps its scale and origin.
    `stated` has the sorties and times of the points.
    """
    known = np.asarray(np.isfinite(positions_m).all(axis=1))
    has_scale = np.count_nonzero(known) > 1 and np.ptp(points[known], axis=0).any()
    sortie = _number_sorties(stated.sorties or [0] * len(points), known)
    clouds = _centre_clouds(points[known], positions_m[known], sortie) if has_scale else []
    clues = replace(clues, unit_m=clouds[-1].scale if clouds else 0.0)
    up = clues.likeliest()
    # Rows of crops meet in one point too. So the vertical that all other priors show stays a candidate.
    ups = [up, clues.without_edges().likeliest()] if clues.stated.edges else [up]
    clues = clues.with_level_images(ups[-1])

    sigma_m, drift_m = np.full(3, least_m), 0.0
    if (receiver_m := clues.stated.receiver_sigma_m) is not None and clues.looks_ahead(up, CARRIED_RAD):
        drift_m = _CARRIED_HEIGHT_M
        sigma_m = np.maximum(receiver_m, (least_m, least_m, drift_m))
    compass = np.zeros((0, 3, 3)) if compass is None else compass
    velocity_m_s = np.zeros((len(sortie), 3))
    if stated.time_s and clouds:
        velocity_m_s = velocities(clues.unit_m * points[known], np.array(stated.time_s)[known], sortie)[0]
    problem = _PlacementProblem(
        points[known], positions_m[known], sigma_m, clues, compass, sortie, velocity_m_s, stated.zero_sigma_m
    )
    if not clouds:
        return problem.level(best_rotation(up[None], _UP[None]))
    starts = [(cloud.scale, rotation, cloud.usual) for cloud in clouds for rotation in problem.list_starts(cloud, ups)]
    fit = _choose_explanation([problem.solve(*start) for start in problem.select_promising(starts)])
    return replace(fit, is_tilt_open=bool(drift_m > _OPEN_TILT_RAD * np.linalg.norm(clouds[0].theirs.std(axis=0))))


def _choose_explanation(solutions: Sequence[tuple[float, PlacementFit]]) -> PlacementFit:
    """The placement with the least cost. Its covariance spans the best one that is far from it, unless ruled out."""
    (least_cost, best), *others = sorted(solutions, key=lambda solution: solution[0])
    for cost, other in others:
        up = best.enu_from_model.rotation @ other.enu_from_model.rotation[2]
        if cost < least_cost + _RULED_OUT_COST and up[2] < np.cos(_APART_RAD):
            turn = vector_from_rotation(other.enu_from_model.rotation @ best.enu_from_model.rotation.T)
            covariance = best.covariance + sigma_from_reach(1.0) ** 2 * np.outer(turn, turn)
            return replace(best, covariance=covariance, rival_up=up)
    return best


def _number_sorties(sorties: Sequence[int], known: Bools) -> Ints:
    """(k,) the sortie of each known position. Those with few positions count as the first that has enough."""
    numbers = np.array(sorties, np.int64)[known]
    is_large = np.bincount(numbers, minlength=1)[numbers] >= _FEWEST_PHOTOS
    return np.where(is_large, numbers, numbers[is_large].min() if is_large.any() else 0)


@dataclass(frozen=True, slots=True)
class _Clouds:
    """The points of a model and their positions, both without their means."""

    ours: Floats  # (k, 3) of the usual points
    theirs: Floats  # (k, 3)
    usual: Bools  # (n,) which positions are not far out

    @property
    def scale(self) -> float:
        return float(np.linalg.norm(self.theirs) / (np.linalg.norm(self.ours) + 1e-12))


def _centre_clouds(points: Floats, positions_m: Floats, sortie: Ints) -> list[_Clouds]:
    """About the middle of the flight; and about that of each sortie, whose heights may have another zero."""
    clouds = []
    for groups in [0 * sortie, sortie] if np.ptp(sortie) else [sortie]:
        both = np.hstack([points, positions_m])
        for rows in rows_by_group(groups).values():
            both[rows] -= np.median(both[rows], axis=0)
        # After a long hover, the few photos that give the scale are far from the others, but in the model too.
        # The limit is lower there, or noise would decide on those that are near it.
        usual = ~_lie_far_out(both[:, 3:], BLUNDER_SIGMAS) | _lie_far_out(both[:, :3], BLUNDER_SIGMAS / 2.0)
        both = both[usual]
        for rows in rows_by_group(groups[usual]).values():
            both[rows] -= both[rows].mean(axis=0)
        clouds.append(_Clouds(both[:, :3], both[:, 3:], usual))
    return clouds


def _lie_far_out(centred: Floats, factor: float) -> Bools:
    """(n,) which points (n, 3) are further from the origin than most, by this factor."""
    distance = np.linalg.norm(centred, axis=1)
    return np.asarray(distance > factor * np.quantile(distance, 0.75, method="lower"))


@dataclass(frozen=True, slots=True)
class _SharedErrors:
    """The linear unknowns of n positions in s sorties: the shift of all, then the zeros, then the delays."""

    effects: Floats  # (n, 3, c)
    prior_sigmas: Floats  # (c,)
    rows: Bools  # (n,) the positions that count
    sigma_m: Floats  # (3,) of each
    gain: Floats  # (c, 3 k) from the errors of these rows to the unknowns

    @classmethod
    def of(cls, effects: Floats, prior_sigmas: Floats, rows: Bools, sigma_m: Floats) -> _SharedErrors:
        design = effects[rows].reshape(-1, len(prior_sigmas))
        weighted = design.T * np.tile(sigma_m**-2.0, np.count_nonzero(rows))
        gain = np.linalg.solve(weighted @ design + np.diag(prior_sigmas**-2.0), weighted)
        return cls(effects, prior_sigmas, rows, sigma_m, np.asarray(gain, np.float64))

    def explain(self, errors_m: Floats) -> tuple[Floats, Floats]:
        """The unknowns (..., c) that explain the errors (..., n, 3) of the positions best, and what they leave."""
        values = errors_m[..., self.rows, :].reshape(*errors_m.shape[:-2], -1) @ self.gain.T
        return values, errors_m - np.inner(values, self.effects)

    def residuals(self, errors_m: Floats) -> Floats:
        """(t, r) for the errors (t, n, 3) of several trials."""
        values, left_m = self.explain(errors_m)
        of_positions = left_m[:, self.rows] / self.sigma_m
        return np.hstack([of_positions.reshape(len(values), -1), values / self.prior_sigmas])


@dataclass(frozen=True, slots=True)
class _Noise:
    """How the errors of the positions are explained under one placement."""

    shared: _SharedErrors
    noise_m: Floats  # (3,) of what these leave
    steps_m: Floats  # (s,) of the zero of each sortie against that of the first, if all are free
    is_stepped: Bools  # (s,) whether a step is more than the receiver explains
    cost: float

    def weighs_like(self, other: _Noise) -> bool:
        """Whether a fit with the other would end at the same placement."""
        is_same = np.array_equal(self.shared.rows, other.shared.rows) and np.all(self.is_stepped == other.is_stepped)
        return bool(is_same and np.allclose(self.shared.sigma_m, other.shared.sigma_m, rtol=_SAME_SIGMA))


@dataclass(frozen=True, slots=True)
class _PlacementProblem:
    points: Floats  # (n, 3) those with a position
    positions_m: Floats  # (n, 3)
    least_m: Floats  # (3,)
    clues: VerticalClues
    compass: Floats  # (k, 3, 3)
    sortie: Ints  # (n,)
    velocity_m_s: Floats  # (n, 3) on the axes of the model
    zero_sigma_m: float  # Of the error that the heights of one sortie share

    def level(self, rotation: Floats) -> PlacementFit:
        """The placement by the clues and the compass alone."""
        turns = self._headings(rotation)
        rotation = rotation_from_vector(np.angle(np.exp(1j * turns).sum()) * _UP) @ rotation

        def residuals(turns: Floats) -> Floats:
            return self._clue_residuals(rotation_from_vector(turns) @ rotation)

        turn, jacobian = _minimise(residuals, 3)
        placed = Similarity(1.0, rotation_from_vector(turn) @ rotation, np.zeros(3))
        # An open heading would leak into the tilt.
        covariance = np.diag([0.0, 0.0, _invert(jacobian)[2, 2]])
        covariance[:2, :2] = _invert(jacobian[:, :2])
        if self.clues.looks_ahead(placed.rotation[2], CARRIED_RAD):
            # Near the ground, the clues often contradict each other.
            covariance[:2, :2] = self.clues.measure_sigma(placed.rotation[2]) ** 2 * np.eye(2)
        return PlacementFit(placed, covariance, np.inf, np.zeros(3))

    def list_starts(self, clouds: _Clouds, ups: Sequence[Floats]) -> Iterator[Floats]:
        """Rotations by the positions alone, and by each likely vertical (3,).

        Positions on a line leave the roll about it open, and the clues have several minima in that roll.
        """
        yield (by_positions := best_rotation(clouds.ours, clouds.theirs))
        weight = 10.0 * np.linalg.norm(clouds.ours) * np.linalg.norm(clouds.theirs)
        for up in ups:
            yield best_rotation(np.vstack([clouds.ours, up]), np.vstack([clouds.theirs, weight * _UP]))
        line = np.linalg.svd(clouds.theirs, full_matrices=False)[2][0]
        rolled = rotation_from_vector(np.outer(_ROLLS_RAD, line)) @ by_positions
        costs = np.sum(self._clue_residuals(rolled) ** 2, axis=1)
        is_minimum = (costs < np.roll(costs, 1)) & (costs <= np.roll(costs, -1))
        yield from rolled[is_minimum & (costs < costs.min() + _HOPELESS_COST / 2.0)]

    def select_promising(self, starts: Sequence[tuple[float, Floats, Bools]]) -> list[tuple[float, Floats, Bools]]:
        """Of some scales, rotations and usual positions, those that may lead to a minimum of their own that matters."""
        costs = np.array([self._explain_errors(*start, self.least_m).cost for start in starts])
        kept: list[tuple[float, Floats, Bools]] = []
        for row in np.argsort(costs, kind="stable"):
            turns = (vector_from_rotation(starts[row][1] @ rotation.T) for _, rotation, _ in kept)
            if costs[row] < costs.min() + _HOPELESS_COST and all(
                np.linalg.norm(one) > _SAME_START_RAD for one in turns
            ):
                kept.append(starts[row])
        return kept

    def solve(self, scale: float, rotation: Floats, usual: Bools) -> tuple[float, PlacementFit]:
        """The nearest placement, after its cost. Each round finds the outliers and the noise of the positions anew."""
        noise = self._explain_errors(scale, rotation, usual, self.least_m)
        covariance: Floats = np.eye(4)
        for _ in range(_ROUNDS):
            step, jacobian = _minimise(partial(self._residuals, noise.shared, scale, rotation), 4)
            scale, rotation = scale * (1.0 + step[3]), rotation_from_vector(step[:3]) @ rotation
            covariance = _invert(jacobian * (1.0, 1.0, 1.0, 1.0 + step[3]))
            off_m = np.linalg.norm(noise.shared.explain(self._errors_m(scale, rotation))[1], axis=1)
            usual = off_m <= BLUNDER_SIGMAS * max(float(np.median(off_m)), self.least_m.max())
            before = noise
            noise = self._explain_errors(scale, rotation, usual, before.shared.sigma_m)
            if noise.weighs_like(before):
                break
        is_stepped = noise.is_stepped[np.unique(self.sortie, return_inverse=True)[1]]
        rows = usual & ~is_stepped if np.any(usual & ~is_stepped) else usual
        placed = Similarity(scale, rotation, self._errors_m(scale, rotation)[rows].mean(axis=0))
        scale_sigma = float(np.sqrt(covariance[3, 3])) if scale > 0.0 else np.inf
        misfit = float(np.linalg.norm(noise.noise_m) / (np.linalg.norm(self.positions_m[usual].std(axis=0)) + 1e-9))
        fit = PlacementFit(placed, covariance[:3, :3], scale_sigma, noise.noise_m, misfit)
        return noise.cost, replace(fit, height_steps_m=self._select_steps(fit, noise.steps_m))

    def _errors_m(self, scale: float | Floats, rotation: Floats) -> Floats:
        """(..., n, 3) of the positions, with the shift of the model in them."""
        return self.positions_m - scale * self.points @ rotation.swapaxes(-1, -2)

    def _residuals(self, shared: _SharedErrors, scale: float, rotation: Floats, steps: Floats) -> Floats:
        """(t, r) after each of some steps (t, 4) of the rotation and the scale."""
        turned = rotation_from_vector(steps[:, :3]) @ rotation
        scales = scale * (1.0 + steps[:, 3, None, None])
        return np.hstack([shared.residuals(self._errors_m(scales, turned)), self._clue_residuals(turned)])

    def _explain_errors(self, scale: float, rotation: Floats, usual: Bools, sigma_m: Floats) -> _Noise:
        """Splits the errors of the positions into those of the sorties and their noise, whose sigma was (3,)."""
        errors_m = self._errors_m(scale, rotation)
        own = np.equal.outer(self.sortie, np.unique(self.sortie))[:, None, :]
        n_sorties = own.shape[2]
        shifts = np.tile(np.eye(3), (len(own), 1, 1))
        effects = np.dstack([shifts, own * _UP[:, None], own * (self.velocity_m_s @ rotation.T)[:, :, None]])

        def fit(is_stepped: Bools, sigma_m: Floats) -> _SharedErrors:
            zero_sigmas_m = np.where(is_stepped, _FREE_M, max(self.zero_sigma_m, 1.0 / _FREE_M))
            prior_sigmas = np.concatenate([np.full(3, _FREE_M), zero_sigmas_m, np.full(n_sorties, TAG_AGE_S)])
            return _SharedErrors.of(effects, prior_sigmas, usual, sigma_m)

        values, left_m = fit(np.arange(n_sorties) > 0, sigma_m).explain(errors_m)
        steps_m = values[3 : 3 + n_sorties] - values[3]
        noise_m, sigma_m = self._measure_noise(left_m[usual])
        usual_step_m = np.sqrt(2.0 * self.zero_sigma_m**2 + noise_m[2] ** 2 + self.least_m[2] ** 2)
        is_stepped = np.abs(steps_m) > SYSTEMATIC_SIGMAS * usual_step_m
        shared = fit(is_stepped, sigma_m)
        values, left_m = shared.explain(errors_m)
        noise_m, _ = self._measure_noise(left_m[usual])
        # The placement takes up two errors on each axis. What is left of few positions may be small by chance.
        n_independent = np.clip(np.count_nonzero(usual) - 2.0, 0.0, _INDEPENDENT)
        cost = n_independent * np.sum(np.log(noise_m**2 + self.least_m**2))
        cost += np.sum((values / shared.prior_sigmas)[3:] ** 2) + _STEP_COST * np.count_nonzero(is_stepped)
        return _Noise(shared, noise_m, steps_m, is_stepped, float(cost + np.sum(self._clue_residuals(rotation) ** 2)))

    def _select_steps(self, fit: PlacementFit, steps_m: Floats) -> dict[int, float]:
        """By sortie, the steps that no error of the model or of its placement explains."""
        placed_m = fit.enu_from_model.points(self.points)
        middles_m = {number: placed_m[rows].mean(axis=0) for number, rows in sorted(rows_by_group(self.sortie).items())}
        steps = {}
        for (number, middle_m), step_m in zip(middles_m.items(), steps_m.tolist(), strict=True):
            apart_m = middle_m - middles_m[min(middles_m)]
            of_tilt_m = fit.tilt_sigma_rad * np.linalg.norm(apart_m[:2])
            of_scale_m = min(fit.scale_sigma, 1.0) * abs(apart_m[2])
            sigmas_m = [of_tilt_m, of_scale_m, fit.noise_m[2], self.least_m[2], LEAST_SHARE * self.clues.distance_m]
            if abs(step_m) > BLUNDER_SIGMAS * np.linalg.norm(sigmas_m):
                steps[number] = step_m
        return steps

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
        """(..., k) by how much each compass would turn the model further, rad; from rotations (..., 3, 3)."""
        east, north = rotation[..., 0, :], rotation[..., 1, :]
        sine = east @ self.compass[:, 1].T - north @ self.compass[:, 0].T
        cosine = east @ self.compass[:, 0].T + north @ self.compass[:, 1].T
        return np.arctan2(sine, cosine)

    def _clue_residuals(self, rotation: Floats) -> Floats:
        off = self._headings(rotation) / _COMPASS_RAD
        of_compass = off / np.sqrt((1.0 + off**2 / _COMPASS_COST) * len(self.compass))
        return np.concatenate([self.clues.residuals(rotation[..., 2, :]), of_compass], axis=-1)


def _minimise(residuals: Callable[[Floats], Floats], count: int) -> tuple[Floats, Floats]:
    """The unknowns (count,) near zero with the least squares, and the derivatives of the residuals there.

    The function gives the residuals (t, r) of several trials (t, count), in hardly more time than those of one.
    """
    from scipy.optimize import least_squares  # noqa: PLC0415 - slow to import, and a confirmed log needs none

    @lru_cache(1)
    def linearise(*unknowns: float) -> tuple[Floats, Floats]:
        tried = residuals(unknowns + _NUDGE * np.eye(count + 1, count))
        return tried[-1], (tried[:-1] - tried[-1]).T / _NUDGE

    def look_up(part: int, unknowns: Floats) -> Floats:
        return linearise(*unknowns)[part]

    found = least_squares(partial(look_up, 0), np.zeros(count), partial(look_up, 1), ftol=1e-4)
    return found.x, np.asarray(found.jac, np.float64)


def _invert(jacobian: Floats) -> Floats:
    """The covariance of the unknowns from the derivatives of residuals in sigmas."""
    return np.asarray(np.linalg.inv(jacobian.T @ jacobian + _FLOOR * np.eye(jacobian.shape[1])), np.float64)

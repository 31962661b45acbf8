"""Finds the blunders and the noise of surveyed points, in their comparison with a map that they do not hold.

That comparison is linear, and no robust loss has weakened it. The noise is a pair of variance components (restricted
maximum likelihood). The worst points count as blunders if that explains the differences better than noise does.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import compress

import numpy as np
from scipy.linalg import null_space

from epitransfer.pipeline.core.facts import Cause, Contradiction, ObservationGroup, ObservationKind
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.datum import similarity_jacobian
from epitransfer.pipeline.refine.control.agreement import Comparison, Datums, find_contradictions
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS
from epitransfer.pipeline.refine.variance_test import LIMIT, describe_group

_PARAMETERS = {Cause.TILT: [3, 4], Cause.TURN: [5], Cause.SCALE: [6]}
_OF_AXIS = np.array([0, 0, 1])  # the component of east, north and up
_STEPS, _SETTLED = 40, 0.002
_CLEARER = 4.0  # a blunder explains this many squared sigmas more than any other point; else either may be wrong
_FEWEST_LEFT = 3
_MOST_BLUNDERS = 1.0 / 3.0  # of the points


@dataclass(frozen=True, slots=True)
class SurveyNoise:
    """What the points show of themselves."""

    noise_m: Floats | None  # (2,) horizontal and vertical, if the stated sigmas fail the test
    blunders: Sequence[str]
    contradictions: Sequence[Contradiction]  # with these blunders
    groups: Sequence[ObservationGroup]
    shared_m: Floats = field(default_factory=lambda: np.zeros(3))  # (3,) sigma of a shift of a rough survey


@dataclass(frozen=True)
class _Differences:
    """The survey minus the map, at n points."""

    off_m: Floats  # (n, 3)
    stated_m: Floats  # (n, 3)
    of_map: Floats  # (3 n, 3 n) covariance from the map and the marks
    free: Floats  # (n, 3, k) the moves that count as no difference

    def take(self, used: Bools) -> _Differences:
        rows = np.repeat(used, 3)
        return _Differences(self.off_m[used], self.stated_m[used], self.of_map[rows][:, rows], self.free[used])

    def sigmas_m(self, noise_m: Floats) -> Floats:
        return np.maximum(self.stated_m, noise_m[_OF_AXIS])

    def covariance(self, noise_m: Floats) -> Floats:
        return self.of_map + np.diag(self.sigmas_m(noise_m).ravel() ** 2)

    @cached_property
    def contrasts(self) -> Floats:
        """(3 n, r) the sums of differences that no free move changes."""
        return null_space(self.free.reshape(self.off_m.size, -1).T)

    def weigh(self, noise_m: Floats) -> tuple[Floats, float]:
        """The weight matrix (3 n, 3 n) of the residuals, and minus twice the logarithm of their likelihood."""
        covariance = self.contrasts.T @ self.covariance(noise_m) @ self.contrasts
        weight = self.contrasts @ np.linalg.solve(covariance, self.contrasts.T)
        return weight, float(self.off_m.ravel() @ weight @ self.off_m.ravel() + np.linalg.slogdet(covariance)[1])

    def sum_residuals(self, noise_m: Floats) -> tuple[Floats, Floats]:
        """The squares (2,) of the survey's residuals in sigmas, and their redundancy (2,)."""
        weight, sigma_m = self.weigh(noise_m)[0], self.sigmas_m(noise_m).ravel()
        component = np.tile(_OF_AXIS, len(self.off_m))
        square = (sigma_m * (weight @ self.off_m.ravel())) ** 2
        of_component = np.eye(2)[component]
        return square @ of_component, (sigma_m**2 * np.diag(weight)) @ of_component

    def estimate_noise(self) -> Floats:
        """(2,) by Förstner's iteration, from above."""
        least_m = self.stated_m[:, 1:].min(axis=0)
        noise_m = np.maximum(self.off_m.std(axis=0).max(), least_m)
        for _ in range(_STEPS):
            before_m = noise_m
            square, redundancy = self.sum_residuals(noise_m)
            noise_m = np.maximum(noise_m * np.sqrt(square / np.maximum(redundancy, 1e-9)), least_m)
            if np.abs(noise_m / before_m - 1.0).max() < _SETTLED:
                break
        return noise_m

    def measure_excess(self, noise_m: Floats) -> float:
        """The test value of a noise against the stated sigmas."""
        return max(self.weigh(np.zeros(2))[1] - self.weigh(noise_m)[1], 0.0)

    def leave_out(self) -> tuple[Floats, Floats]:
        """How far (n, 3) each point lies from where the others put it, and the same (n,) in squared sigmas."""
        weight, _ = self.weigh(np.zeros(2))
        each = np.arange(len(self.off_m))
        pull = (weight @ self.off_m.ravel()).reshape(-1, 3)
        own = weight.reshape(len(each), 3, len(each), 3)[each, :, each]
        off_m = np.einsum("nij,nj->ni", np.linalg.pinv(own, 1e-10, hermitian=True), pull)
        return off_m, np.sum(off_m * pull, axis=1)


def estimate_survey_noise(compared: Comparison, stated_m: Floats, datums: Datums) -> SurveyNoise:
    """`stated_m` (n, 3) are the sigmas of the survey, which the covariance of the comparison includes."""
    as_stated = find_contradictions(compared, datums)
    every = _find_differences(compared, stated_m, datums.free | {one.cause for one in as_stated})
    if not every.contrasts.size:
        return SurveyNoise(None, (), as_stated, ())
    blunders = _find_blunders(every)
    used = ~np.isin(np.arange(len(stated_m)), [*blunders])
    rest = every.take(used)
    noise_m = rest.estimate_noise()
    is_rough = (excess := rest.measure_excess(noise_m)) > LIMIT
    used_m = _allow_for_few(rest, noise_m) if is_rough else np.zeros(2)
    names = [*compress(compared.names, used)]
    fitting = Comparison(compared.ours_m[used], compared.theirs_m[used], rest.covariance(used_m), names)
    # Heights in another unit, or all the same, would pass for noise.
    found = [one for one in as_stated if one.cause in {Cause.UNIT, Cause.SAME_HEIGHT}]
    found = found or find_contradictions(fitting, datums)
    found += [
        Contradiction(cause=Cause.ONE_POINT, moved_m=off_m.round(3).tolist(), name=compared.names[row])
        for row, off_m in blunders.items()
    ]
    groups = _describe_groups(rest, noise_m, used_m, excess)
    shown = SurveyNoise(None, [compared.names[row] for row in blunders], found, groups)
    if not is_rough:
        return shown
    shift_m = np.mean(fitting.theirs_m - fitting.ours_m, axis=0)
    return replace(shown, noise_m=used_m, shared_m=_measure_shared(rest, shift_m, used_m, datums))


def _find_differences(compared: Comparison, stated_m: Floats, free: Collection[Cause]) -> _Differences:
    """A shift says nothing about the noise, nor does any other part of the datum that is `free`."""
    parameters = [0, 1, 2, *(one for cause, some in _PARAMETERS.items() if cause in free for one in some)]
    if Cause.TURN in free:
        # To first order, a large turn is a scale too.
        parameters += _PARAMETERS[Cause.SCALE]
    moves = similarity_jacobian(compared.ours_m - compared.ours_m.mean(axis=0))[:, :, parameters]
    off_m = compared.theirs_m - compared.ours_m
    of_map = compared.covariance - np.diag(stated_m.ravel() ** 2)
    return _Differences(off_m - np.median(off_m, axis=0), stated_m, of_map, moves)


def _find_blunders(every: _Differences) -> dict[int, Floats]:
    """By row, how far (3,) each is off. One blunder may hide another, so the search goes on after a step that fails."""
    count = len(every.off_m)
    used = np.ones(count, np.bool_)
    suspects: dict[int, Floats] = {}
    best, least_cost = dict(suspects), _measure_cost(every, suspects, every.estimate_noise())
    for _ in range(min(count - _FEWEST_LEFT, int(_MOST_BLUNDERS * count))):
        off_m, squares = every.take(used).leave_out()
        second, worst = np.argsort(squares)[-2:]
        if squares[worst] < MISTAKE_SIGMAS**2:
            break
        row = int(np.flatnonzero(used)[worst])
        used[row] = False
        suspects[row] = off_m[worst]
        cost = _measure_cost(every, suspects, every.take(used).estimate_noise())
        if cost < least_cost and squares[worst] - squares[second] > _CLEARER:
            best, least_cost = dict(suspects), cost
    return best


def _measure_cost(every: _Differences, blunders: Mapping[int, Floats], noise_m: Floats) -> float:
    """How unlikely the differences are with these blunders, and either the stated sigmas or a noise (2,)."""
    sigma_m = every.stated_m.copy()
    for row, (east_m, north_m, up_m) in blunders.items():
        size_m = np.array([np.hypot(east_m, north_m) / np.sqrt(2.0), abs(up_m)])
        sigma_m[row] = np.maximum(sigma_m[row], size_m[_OF_AXIS])
    widened = replace(every, stated_m=sigma_m)
    # A blunder has two variances, as the noise has, and it might have been at any point.
    of_blunders = len(blunders) * (LIMIT + 2.0 * np.log(len(sigma_m)))
    return float(min(widened.weigh(np.zeros(2))[1], widened.weigh(noise_m)[1] + LIMIT) + of_blunders)


def _measure_shared(points: _Differences, shift_m: Floats, noise_m: Floats, datums: Datums) -> Floats:
    """(3,) sigma of an error that all points share: the part of their shift that neither log nor noise explain."""
    mean = np.tile(np.eye(3), len(points.off_m)) / len(points.off_m)
    excess_m2 = shift_m**2 - np.diag(mean @ points.covariance(noise_m) @ mean.T)
    excess_m2[:2] = excess_m2[:2].mean()
    is_logged = [cause not in datums.free for cause in (Cause.PLACE, Cause.PLACE, Cause.DATUM)]
    return np.sqrt(np.maximum(excess_m2, 0.0)) * is_logged


def _allow_for_few(points: _Differences, noise_m: Floats) -> Floats:
    """Few heights may fit by chance, and are seldom better than the plan. So its noise counts as one more residual."""
    level_m, up_m = noise_m
    redundancy = points.sum_residuals(np.maximum(noise_m, level_m))[1][1]
    pooled_m = np.sqrt((redundancy * up_m**2 + level_m**2) / (redundancy + 1.0))
    return np.array([level_m, max(up_m, pooled_m)])


def _describe_groups(points: _Differences, noise_m: Floats, used_m: Floats, excess: float) -> list[ObservationGroup]:
    """Both components have one test."""
    square, redundancy = points.sum_residuals(noise_m)
    stated, tried, used = (np.median(points.sigmas_m(one)[:, 1:], axis=0) for one in (np.zeros(2), noise_m, used_m))
    square *= (tried / used) ** 2
    groups = []
    for k, (part, axes) in enumerate((("horizontal", 2), ("height", 1))):
        group = describe_group(
            ObservationKind.SURVEY, part, "m", count=axes * len(points.off_m), redundancy=redundancy[k],
            square=square[k], stated=stated[k], used=used[k],
        )  # fmt: skip
        groups.append(group.model_copy(update={"test_value": round(excess, 1), "passed": excess <= LIMIT}))
    return groups

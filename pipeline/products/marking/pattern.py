"""Picks the candidates that lie to each other as the surveyed points do.

The map is off by an unknown shift, and by a smaller error that changes smoothly over the site. This offset is a
Gaussian process, so each target that is found says where the others must be. The evidence of a choice is the log of its
likelihood over that of things that lie around by chance.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.products.marking.candidates import SearchedSquare
from epitransfer.pipeline.products.marking.targets import TargetKind

_BENDS_PX = (2.0, 5.0, 12.0, 30.0, 75.0)  # The sizes that the smooth error may have, in pixels on the ground
_USUAL_BEND = 3  # Which of them is taken while too few points tell it
_HEIGHT_SHIFT_M = 30.0  # Sigma of the shift in height that is left after the points were put on the ground
_USUAL_SCORE = 1.0  # The ground itself gives candidates of up to this score
_LEAST_SCORE = 0.6  # Grass has so many weaker ones that some lie at a surveyed point by chance
_SCORE_POWER = 4  # How much more likely a higher score is the target
_SEEDS = 40
_LEAST_EVIDENCE = math.log(1000.0)  # Chance gives this for fewer than one survey in a thousand
_LEAST_LEAD = math.log(100.0)  # Over another choice for the whole pattern
_LEAST_ODDS, _LEAST_POINT_LEAD = 20.0, 10.0  # Of one candidate: against chance, and against the point's next one
MOST_SIGMAS = 4.0  # A larger offset is a mistake


@dataclass(frozen=True, slots=True)
class OffsetModel:
    """The covariances (n, n) of the map minus the survey between the points, m^2."""

    across: Floats  # Of east, and of north
    up: Floats

    def predict(self, offsets_m: Mapping[int, Floats]) -> tuple[Floats, Floats]:
        """The offsets (n, 3) and their sigmas (n, 3); each is predicted from the known offsets of the other points."""
        known, values = list(offsets_m), np.reshape(list(offsets_m.values()), (-1, 3))
        axes = [_krige(kernel, known, values[:, k]) for k, kernel in enumerate((self.across, self.across, self.up))]
        return np.stack([mean for mean, _ in axes], axis=1), np.sqrt(
            np.stack([variance for _, variance in axes], axis=1)
        )


@dataclass(frozen=True, slots=True)
class TargetPattern:
    """The best choice of candidates."""

    model: OffsetModel
    is_certain: bool  # Whether the pattern as a whole is no accident
    offsets_m: Mapping[int, Floats]  # (3,) of the points that are known or fit the pattern; empty if it is not certain
    likely: Mapping[int, int]  # For each point with a plausible candidate, the most likely one
    certain: frozenset[int]  # The points for which it is certain


@dataclass(frozen=True, slots=True)
class _Choices:
    """The candidates of all points."""

    point: Ints  # (c,)
    number: Ints  # (c,) among those of its point
    offset_m: Floats  # (c, 3)
    score: Floats  # (c,) with the weight of its kind
    log_weight: Floats  # (c,) the chance that it is its point's target, by its look, times the searched area

    def log_odds(self, mean_m: Floats, variance_m2: Floats) -> Floats:
        """(c,) against chance, for the horizontal offsets (n, 2) and variances (n,) that are expected."""
        variance = variance_m2[self.point]
        squares = np.sum((self.offset_m[:, :2] - mean_m[self.point]) ** 2, axis=1)
        return self.log_weight - 0.5 * squares / variance - np.log(2.0 * np.pi * variance)


def match_pattern(
    surveyed_m: Floats,
    sigmas_m: Floats,
    searched: Sequence[SearchedSquare],
    known_m: Mapping[int, Floats],
    shift_sigma_m: float,
    pixel_m: float,
    weights: Mapping[TargetKind, float],
) -> TargetPattern:
    """Chooses candidates for points (n, 3) with sigmas (n, 2) across and up; `known_m` has those that are marked."""
    choices = _list_choices(surveyed_m, searched, known_m, weights)
    known = {point: place - surveyed_m[point] for point, place in known_m.items()}
    smooth = _smooth_kernel(surveyed_m[:, :2])

    def kernels(shift_m: float, own_m: Floats) -> list[Floats]:
        return [shift_m**2 + (bend * pixel_m) ** 2 * smooth + np.diag(own_m**2 + pixel_m**2) for bend in _BENDS_PX]

    across, up = kernels(shift_sigma_m, sigmas_m[:, 0]), kernels(_HEIGHT_SHIFT_M, sigmas_m[:, 1])
    known = _without_outliers(OffsetModel(across[-1], up[-1]), known)
    grown = [
        (evidence, chosen, bend)
        for bend, kernel in enumerate(across)
        for evidence, chosen in _grow_patterns(kernel, choices, known)
    ]
    evidence, chosen, bend = max(grown, key=lambda one: one[0])
    rival = max((one[0] for one in grown if 2 * len(one[1] & chosen) < len(one[1])), default=-np.inf)
    is_certain = bool(known) or evidence > max(_LEAST_EVIDENCE, rival + _LEAST_LEAD)
    if bend < _USUAL_BEND:
        # The size that fits most points best is too small for those at the edge of the map.
        bend += 1
        chosen = max((one for one in grown if one[2] == bend), key=lambda one: (len(one[1] & chosen), one[0]))[1]
    found = {int(choices.point[k]): choices.offset_m[k] for k in sorted(chosen)} if is_certain else {}
    offsets = known | found
    bend = bend if len(offsets) > 2 else _USUAL_BEND
    # Heights are worse than positions, but not without limit.
    model = OffsetModel(across[bend], _choose_height_kernel(up[: bend + 2], offsets))
    offsets = _without_outliers(model, offsets)
    return TargetPattern(model, is_certain, offsets, *_judge_points(model, choices, offsets, surveyed_m))


def _list_choices(
    surveyed_m: Floats,
    searched: Sequence[SearchedSquare],
    known: Mapping[int, Floats],
    weights: Mapping[TargetKind, float],
) -> _Choices:
    rows = []
    for point, square in enumerate(searched):
        scores = [weights[one.kind] * one.score for one in square.candidates]
        looks = [(score / _USUAL_SCORE) ** _SCORE_POWER for score in scores]
        for number, one in enumerate(() if point in known else square.candidates):
            # The target of a marked point cannot be that of its neighbour.
            if any(math.dist(one.place_m, place) < one.size_m for place in known.values()):
                continue
            weight = square.area_m2 * looks[number] / (sum(looks) + 1.0)
            rows.append((point, number, *(one.place_m - surveyed_m[point]), scores[number], math.log(weight)))
    table = np.reshape(rows, (-1, 7))
    return _Choices(table[:, 0].astype(int), table[:, 1].astype(int), table[:, 2:5], table[:, 5], table[:, 6])


def _smooth_kernel(places_m: Floats) -> Floats:
    """Rotation, scale and tilt; a bend; and what each point has by itself."""
    centred = places_m - places_m.mean(axis=0)
    centred /= max(float(np.sqrt(np.mean(np.sum(centred**2, axis=1)))), 1.0)
    squares = np.sum((centred[:, None] - centred) ** 2, axis=2)
    return 4.0 * centred @ centred.T + np.exp(-squares) + 0.1 * np.eye(len(centred))


def _krige(kernel: Floats, known: Sequence[int], values: Floats) -> tuple[Floats, Floats]:
    """Means and variances (n,) given the values at known points; each of these leaves its own value out."""
    inverse = np.linalg.inv(kernel[np.ix_(known, known)])
    gain = kernel[:, known] @ inverse
    mean, variance = gain @ values, np.diag(kernel) - np.sum(gain * kernel[:, known], axis=1)
    variance[known] = 1.0 / np.diag(inverse)
    mean[known] = values - inverse @ values * variance[known]
    return mean, np.maximum(variance, 1e-6)


def _without_outliers(model: OffsetModel, offsets_m: dict[int, Floats]) -> dict[int, Floats]:
    """The points but those whose survey or marks are wrong."""
    kept = dict(offsets_m)
    while len(kept) > 3:
        mean, sigma = model.predict(kept)
        sigmas = {point: np.max(np.abs(offset - mean[point]) / sigma[point]) for point, offset in kept.items()}
        if max(sigmas.values()) < MOST_SIGMAS:
            break
        del kept[max(sigmas, key=sigmas.__getitem__)]
    return kept


def _grow_patterns(
    kernel: Floats, choices: _Choices, known: Mapping[int, Floats]
) -> list[tuple[float, frozenset[int]]]:
    """The evidence and the candidates of the pattern that grows from each good candidate, or from the known points."""
    count = len(kernel) - len(known)

    def grow(seeds: Sequence[int]) -> tuple[float, frozenset[int]]:
        covariance, mean, evidence = kernel.copy(), np.zeros((len(kernel), 2)), 0.0

        def add(point: int, offset_m: Floats) -> None:
            gain = covariance[:, point] / covariance[point, point]
            mean[:] += np.outer(gain, offset_m[:2] - mean[point])
            covariance[:] -= np.outer(gain, covariance[point])
            covariance[point, point] = 1.0

        for point, offset in known.items():
            variance = covariance[point, point]
            # A marked point may be a mistake, which costs no more than this.
            evidence -= min(0.5 * np.sum((offset[:2] - mean[point]) ** 2) / variance, 2.0 * MOST_SIGMAS**2)
            evidence -= np.log(variance)
            add(point, offset)
        chosen: list[int] = []
        free = np.ones(len(choices.point), np.bool_)
        while free.any():
            odds = np.where(free, choices.log_odds(mean, np.diag(covariance)), -np.inf)
            k = seeds[0] if seeds and not chosen else int(np.argmax(odds))
            # Any share of the points may have targets; the more are found, the more likely is one more.
            step = odds[k] + math.log((len(chosen) + 1) / (count - len(chosen)))
            if odds[k] < 0.0 and (chosen or not seeds):
                break
            evidence += step
            chosen.append(k)
            free &= choices.point != choices.point[k]
            add(choices.point[k], choices.offset_m[k])
        return evidence - math.log(count + 1), frozenset(chosen)

    patterns = [grow(())]
    for seed in () if known else np.argsort(-choices.log_weight)[:_SEEDS].tolist():
        if not any(seed in chosen for _, chosen in patterns):
            patterns.append(grow([seed]))
    return patterns


def _choose_height_kernel(kernels: Sequence[Floats], offsets_m: Mapping[int, Floats]) -> Floats:
    """The kernel that predicts the heights of the points best from each other; a few wrong heights do not count."""
    known, heights = list(offsets_m), np.array([offset[2] for offset in offsets_m.values()])

    def cost(kernel: Floats) -> float:
        mean, variance = (values[known] for values in _krige(kernel, known, heights))
        return float(np.sum(np.log(variance) + 5.0 * np.log1p((heights - mean) ** 2 / variance / 4.0)))

    return min(kernels, key=cost) if len(known) > 3 else kernels[-1]


def _judge_points(
    model: OffsetModel, choices: _Choices, offsets_m: Mapping[int, Floats], surveyed_m: Floats
) -> tuple[dict[int, int], frozenset[int]]:
    """The most likely candidate of each point, given the other points; and where it is certain."""
    mean, sigma = model.predict(offsets_m)
    odds = np.exp(choices.log_odds(mean[:, :2], sigma[:, 0] ** 2))
    likely, certain = {}, {}
    for point in np.unique(choices.point).tolist():
        rows = np.flatnonzero(choices.point == point)
        best, *others = rows[np.argsort(-odds[rows], kind="stable")]
        strongest = rows[np.argmax(choices.score[rows])]
        if odds[best] > _LEAST_ODDS or choices.score[strongest] > _USUAL_SCORE:
            likely[point] = int(choices.number[best if odds[best] > _LEAST_ODDS else strongest])
        needed = max(_LEAST_ODDS, _LEAST_POINT_LEAD * odds[others].sum())
        is_in_pattern = np.array_equal(offsets_m.get(point, ()), choices.offset_m[best])
        if is_in_pattern and odds[best] > needed and choices.score[best] > _LEAST_SCORE:
            certain[point] = surveyed_m[point] + choices.offset_m[best]
    # One target cannot be two points.
    alone = (
        point
        for point, place in certain.items()
        if all(other == point or math.dist(place, there) > sigma[point, 0] for other, there in certain.items())
    )
    return likely, frozenset(alone)

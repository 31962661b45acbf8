"""The one test of all control: does it agree with the map that log and photos give without it, and if not, why?

The differences at some places are weighed by their joint covariance. Each likely cause is a pattern of differences
with a few unknowns. The cause that explains most is taken, until no other one is significant (Baarda's data snooping).
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.facts import Cause, Contradiction
from epitransfer.pipeline.core.geodesy.enu import SEMI_MAJOR_M
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.text.typed_text import LENGTHS
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS

_FOOT_M = LENGTHS["ft"]
_MOST_GEOID_M = 110.0  # no two height datums are farther apart
_SAME_M = 0.005  # heights within this range were not measured one by one
_PER_UNKNOWN = 4.0  # a cause with one more unknown must explain this much more: two sigmas, squared
_UPPER_QUARTILE = 1.15  # of the sizes of normal errors, in sigmas; among few, it is steadier than their median
_NEAR_RATIO = 0.2  # a stretch within this share of the ratio of two units is that ratio
_LESSER = 0.2  # a cause that moves the map by less than this share of the largest is not named
_SMOOTH = frozenset({Cause.SCALE, Cause.TURN, Cause.TILT, Cause.BEND})  # as the errors of a lens or a log are
_FEWEST_TO_OUTVOTE = 3  # places; of two that disagree, either may be wrong


@dataclass(frozen=True, slots=True)
class Comparison:
    """The same n places in a map and in a source of control, ENU m."""

    ours_m: Floats  # (n, 3)
    theirs_m: Floats  # (n, 3)
    covariance: Floats  # (3 n, 3 n) of their differences
    names: Sequence[str] = ()  # of surveyed points, each of which may be wrong; none for a surface, which may be bent

    @classmethod
    def of_shift(cls, shift_m: Floats, sigma_m: Floats) -> Comparison:
        """A source that lies (3,) beside the map, where these sigmas (3,) are expected."""
        return cls(np.zeros((1, 3)), np.array([shift_m], np.float64), np.diag(np.square(sigma_m)))


@dataclass(frozen=True, slots=True)
class Datums:
    """What a map and a source claim to have in common."""

    free: frozenset[Cause] = frozenset()  # what only the source gives, such as the zero of the heights
    origin_height_m: float | None = None  # of the frame, if both count heights from near sea level


SAME_DATUMS = Datums()


@dataclass(frozen=True, slots=True)
class _Pattern:
    cause: Cause
    moves: Floats  # (n, 3, k) how each unknown moves the places
    name: str = ""


def find_contradictions(compared: Comparison, datums: Datums) -> list[Contradiction]:
    """What the stated accuracies of a map and a source do not explain, the largest first."""
    off_m, patterns = compared.theirs_m - compared.ours_m, list(_list_patterns(compared))
    whiten = np.linalg.inv(np.linalg.cholesky(compared.covariance))
    white = {id(one): whiten @ one.moves.reshape(off_m.size, -1) for one in patterns}

    def fit(some: Sequence[_Pattern]) -> tuple[Floats, Floats, int]:
        """The unknowns, the residuals in sigmas, and their redundancy."""
        design = np.hstack([np.zeros((off_m.size, 0)), *(white[id(one)] for one in some)])
        values, _, rank, _ = np.linalg.lstsq(design, whiten @ off_m.ravel())
        return values.astype(np.float64), whiten @ off_m.ravel() - design @ values, off_m.size - int(rank)

    def is_significant(one: _Pattern, others: Sequence[_Pattern]) -> bool:
        (_, before, _), (_, after, redundancy) = fit(others), fit([*others, one])
        # Rough marks, or a map that is more bent than it states, are no pattern. Neither moves all places together.
        spread = (np.quantile(np.abs(after), 0.75) / _UPPER_QUARTILE) ** 2 * off_m.size / max(redundancy, 1)
        factor = 1.0 if one.cause in {Cause.PLACE, Cause.DATUM} else max(1.0, float(spread))
        # The noise of n heights is part of their relief too, so a stretch may explain all of it.
        limit = MISTAKE_SIGMAS**2 + len(off_m) * (one.cause in {Cause.RELIEF, Cause.SAME_HEIGHT})
        return bool(before @ before - after @ after > limit * factor)

    def without(some: Sequence[_Pattern], *left_out: _Pattern) -> list[_Pattern]:
        return [one for one in some if all(one is not other for other in left_out)]

    taken = [one for one in patterns if one.cause in datums.free]
    while rest := without(patterns, *taken):
        best = min(rest, key=lambda one: np.sum(fit([*taken, one])[1] ** 2) + _PER_UNKNOWN * one.moves.shape[2])
        if not is_significant(best, taken):
            break
        taken.append(best)
    for one in taken[:]:
        if one.cause not in datums.free and not is_significant(one, without(taken, one)):
            taken = without(taken, one)
    values = np.split(fit(taken)[0], np.cumsum([one.moves.shape[2] for one in taken]))
    found = [
        _name_cause(one, some)
        for one, some in zip(taken, values, strict=False)
        if one.cause not in datums.free and (one.cause not in _SMOOTH or _exceeds_sigmas(one.moves @ some, compared))
    ]
    return _keep_main_causes([*found, *_find_other_unit(compared, datums)])


def _exceeds_sigmas(moved_m: Floats, compared: Comparison) -> bool:
    """Whether a place moves (n, 3) by more than its sigma within the map allows.

    A weak flight states how far its shape may be off, but not reliably in which way.
    """
    within = np.kron(np.eye(len(moved_m)) - 1.0 / len(moved_m), np.eye(3))
    variance = np.sum(within @ compared.covariance * within, axis=1)
    return bool(np.any(moved_m.ravel() ** 2 > OUTLIER_SIGMAS**2 * variance))


def _keep_main_causes(found: Sequence[Contradiction]) -> list[Contradiction]:
    """The patterns are linear, so a large mistake leaves lesser ones."""
    if of_heights := [one for one in found if one.cause in {Cause.UNIT, Cause.SAME_HEIGHT}]:
        # Such heights have no datum to speak of.
        return of_heights[:1]
    is_turned = any(one.cause is Cause.TURN for one in found)
    sized = [(math.hypot(*one.moved_m), one) for one in found if not (is_turned and one.cause is Cause.SCALE)]
    sized.sort(key=lambda some: -some[0])
    return [one for size_m, one in sized if size_m >= _LESSER * sized[0][0] or one.cause is Cause.PLACE]


def _list_patterns(compared: Comparison) -> Iterator[_Pattern]:
    count, (east, north, up) = len(compared.ours_m), np.eye(3)
    around = compared.ours_m - compared.ours_m.mean(axis=0)
    x, y, z = around.T[:, :, None]
    # The source has the better relief, unless it has none. In the local frame, a level surface falls away.
    theirs_m = compared.theirs_m[:, 2:] + np.sum(compared.theirs_m[:, :2] ** 2, axis=1)[:, None] / (2.0 * SEMI_MAJOR_M)
    is_level = np.ptp(theirs_m) < _SAME_M
    moves = {Cause.PLACE: [east + 0.0 * x, north + 0.0 * x], Cause.DATUM: [up + 0.0 * x]}
    if count > 1:
        moves |= {
            Cause.SCALE: [around],
            Cause.TURN: [np.cross(up, around)],
            Cause.TILT: [np.cross(east, around), np.cross(north, around)],
        }
        moves[Cause.SAME_HEIGHT if is_level else Cause.RELIEF] = [(z if is_level else theirs_m - theirs_m.mean()) * up]
    if count > 1 and not compared.names:
        moves[Cause.BEND] = [(term - term.mean()) * up for term in (x * x, x * y, y * y)]
    for cause, columns in moves.items():
        yield _Pattern(cause, np.stack(columns, axis=2))
    for row, name in enumerate(compared.names if count >= _FEWEST_TO_OUTVOTE else ()):
        yield _Pattern(Cause.ONE_POINT, np.eye(count)[row, :, None, None] * np.eye(3), name)


def _name_cause(pattern: _Pattern, values: Floats) -> Contradiction:
    moved_m, cause, ratio = pattern.moves @ values, pattern.cause, 1.0 + float(values[0])
    if cause is Cause.RELIEF and values[0] >= 1.0 - _NEAR_RATIO * _FOOT_M:
        # Next to nothing of that relief is in the map.
        cause = Cause.BEND
    elif cause is Cause.RELIEF:
        ratio = 1.0 / (1.0 - float(values[0]))
        cause = Cause.UNIT if min(abs(ratio * _FOOT_M - 1.0), abs(ratio / _FOOT_M - 1.0)) < _NEAR_RATIO else cause
    return Contradiction(
        cause=cause,
        moved_m=moved_m[np.argmax(np.linalg.norm(moved_m, axis=1))].round(3).tolist(),
        ratio=round(ratio, 4) if cause in {Cause.RELIEF, Cause.UNIT, Cause.SCALE} else None,
        name=pattern.name,
    )


def _find_other_unit(compared: Comparison, datums: Datums) -> list[Contradiction]:
    """On flat ground, feet show only in the height above the sea: no datum explains it, and the other unit does."""
    if datums.origin_height_m is None:
        return []
    ours_m, theirs_m = (some[:, 2] + datums.origin_height_m for some in (compared.ours_m, compared.theirs_m))
    up_m = float(np.median(theirs_m - ours_m))
    for ratio in (_FOOT_M, 1.0 / _FOOT_M):
        fits = abs(np.median(theirs_m - ratio * ours_m)) < min(abs(1.0 - ratio) * _MOST_GEOID_M, abs(up_m) / 2.0)
        # A relief that is plainly the same in both rules it out.
        is_same_relief = MISTAKE_SIGMAS * np.std(theirs_m - ours_m) < np.std(theirs_m - ratio * ours_m) > 1.0
        if abs(up_m) > _MOST_GEOID_M and fits and not is_same_relief:
            return [Contradiction(cause=Cause.UNIT, moved_m=[0.0, 0.0, round(up_m, 3)], ratio=round(ratio, 4))]
    return []

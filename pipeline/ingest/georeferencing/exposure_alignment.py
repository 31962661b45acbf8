"""Finds which exposure event of a log belongs to which photo, from the intervals between them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats, Ints

# Quartz clocks drift by less than 100 parts per million. A larger slope comes from wrong pairs.
LARGEST_DRIFT = 2e-4
FEWEST_MATCHES = 3
# With a coarser tick, residuals spread evenly over the tick. Only what lies beyond the tick shows the jitter.
COARSE_TICK_S = 0.1
# Limits of one sigma of the time that a camera writes: with a fine tick, with a coarse one, and the largest.
_LEAST_SIGMA_S, _COARSE_JITTER_S, _JITTER_S = 0.002, 0.02, 0.15
# Offsets further behind the best one are no proposals, log-odds.
_HOPELESS = 30.0
# A photo's event is certain if each other event is less likely than this.
_LARGEST_ALTERNATIVE_PROBABILITY = 0.003
# Odds that a photo's exposure is in the log: about one in 150 is missing.
LOGGED_ODDS = 150.0
# One photo in two hundred has a larger time error than the others.
_STRAY_SHARE, _STRAY_S = 0.005, 0.1
_REACH_SIGMAS = 3.5
_RESCALE_ABOVE = 1e100
# How many offsets are tested: by votes, with all assignments, refined, and around a preferred one.
_VOTED, _TESTED, _REFINED, _NEAR = 1500, 150, 20, 4
# Even between dense events, some times have none.
_LARGEST_CHANCE = 0.9
_MOST_BINS = 4_000_000
_ROUNDS = 4
# Drift is only estimated for flights long enough to show it.
_DRIFT_SPAN_S, _DRIFT_MATCHES = 300.0, 12


@dataclass(frozen=True, slots=True)
class EventMatches:
    """The events of the photos."""

    offset_s: float  # event clock minus photo clock, at the first photo
    drift: float  # growth of the offset, s/s
    sigma_s: float  # one sigma of a photo's predicted time, without the tick
    offset_sigma_s: float  # one sigma of the offset
    event: Ints  # (n,) index of each photo's event, or -1
    residual_s: Floats  # (n,) event time minus predicted time; NaN without an event
    alternatives: tuple[Ints, ...]  # for each photo, the events that may be its own instead
    chance: float  # that any time between the events would match one
    sharpness: float  # log-odds of the residuals against those that just match

    @property
    def matched(self) -> int:
        """Number of photos with an event."""
        return int(np.count_nonzero(self.event >= 0))


@dataclass(frozen=True, slots=True)
class _Problem:
    photo_s: Floats  # (n,) middle of the tick, relative to the middle photo
    event_s: Floats  # (m,)
    tick_s: float
    unit_s: float  # scale of the residuals' density: the time within which photos and events match by chance
    kept_odds: float = 1.0  # odds that an event has its photo on the card; test shots and lost files have none


@dataclass(frozen=True, slots=True)
class _Alignment:
    """A possible relation of the clocks: event = photo + offset + drift * photo."""

    offset_s: float
    drift: float
    sigma_s: float
    score: float = 0.0  # log-odds against photos and events that are unrelated

    def predict_event_times(self, photo_s: Floats) -> Floats:
        """Photo times on the event clock, (n,)."""
        return photo_s + self.offset_s + self.drift * photo_s


def align_photos_to_events(
    photo_s: Floats, event_s: Floats, tick_s: float, near_s: Sequence[float] = ()
) -> list[EventMatches]:
    """The offsets between photos and events, both in order, that their intervals allow; the best comes first.

    Photo times are rounded down to the camera's tick. Regular events allow too many, so those `near_s` are preferred.
    """
    if min(len(photo_s), len(event_s)) < FEWEST_MATCHES:
        return []
    middle_s = float(np.median(photo_s)) + tick_s / 2.0
    problem = _Problem(photo_s + tick_s / 2.0 - middle_s, event_s, tick_s, _unit_s(tick_s, _JITTER_S))
    candidates = _shortlist_offsets(problem, np.add(near_s, middle_s))
    # The best candidates show how exact the times are, and how many events have a photo.
    fits = [_refine(problem, candidate) for candidate in candidates[:3]]
    sigma_s = min((fit.sigma_s for fit in fits), default=_JITTER_S)
    matched = max((np.count_nonzero(_events(problem, fit) >= 0) for fit in fits), default=0)
    kept_odds = max((matched + 1.0) / (len(event_s) - matched + 1.0), 1.0)
    problem = replace(problem, unit_s=_unit_s(tick_s, sigma_s), kept_odds=kept_odds)
    found = sorted((_refine(problem, candidate) for candidate in candidates), key=lambda fit: -fit.score)
    found = [fit for fit in found if found[0].score - fit.score < _HOPELESS]
    if tick_s >= COARSE_TICK_S:
        found = sorted((_polish(problem, fit) for fit in found), key=lambda fit: -fit.score)
    distinct: list[EventMatches] = []
    for one in (_match_events(problem, fit, middle_s) for fit in found):
        if one.matched >= FEWEST_MATCHES and all(_differs(other, one) for other in distinct):
            distinct.append(one)
    return distinct


def _match_events(problem: _Problem, fit: _Alignment, middle_s: float) -> EventMatches:
    event = _events(problem, fit)
    residual_s = np.where(event < 0, np.nan, problem.event_s[event] - fit.predict_event_times(problem.photo_s))
    known_s = residual_s[event >= 0]
    # Exposures in step with the camera's clock all have the same fraction of its tick, so more of them do not help.
    within_s = max(problem.tick_s - float(np.ptp(known_s)), 0.0) / np.sqrt(12.0) if len(known_s) else 0.0
    offset_sigma_s = float(np.hypot(fit.sigma_s / np.sqrt(max(len(known_s), 1)), within_s))
    near = _find_candidate_events(problem, replace(fit, sigma_s=float(np.hypot(fit.sigma_s, offset_sigma_s))))
    alternatives = []
    for own, low, share in zip(event.tolist(), near.first.tolist(), _assignment_probabilities(near), strict=True):
        likely = low + np.flatnonzero(share > _LARGEST_ALTERNATIVE_PROBABILITY)
        alternatives.append(likely[likely != own])
    first_s = fit.offset_s + fit.drift * float(problem.photo_s[0]) - middle_s
    unit_s = _unit_s(problem.tick_s, _JITTER_S)
    score = _scored(replace(problem, unit_s=unit_s, kept_odds=1.0), fit).score
    sharpness = score - len(known_s) * float(np.log1p(LOGGED_ODDS))
    chance = min(unit_s / max(float(np.median(np.diff(problem.event_s))), unit_s), _LARGEST_CHANCE)
    return EventMatches(
        first_s, fit.drift, fit.sigma_s, offset_sigma_s, event, residual_s, (*alternatives,), chance, sharpness
    )


def _differs(one: EventMatches, other: EventMatches) -> bool:
    """Whether most photos have different events in the two alignments."""
    both = (one.event >= 0) & (other.event >= 0)
    return bool(2 * np.count_nonzero(one.event[both] != other.event[both]) >= np.count_nonzero(both))


# --- the search for offsets


def _shortlist_offsets(problem: _Problem, near_s: Floats) -> list[_Alignment]:
    """The most likely offsets without drift: by votes, then by all assignments; and the best around each `near_s`."""
    low_s, high_s = (float(problem.event_s[end] - problem.photo_s[-1 - end]) for end in (0, -1))
    flown_s = min(float(np.ptp(problem.photo_s)), float(np.ptp(problem.event_s)))
    reach_s = problem.tick_s / 2.0 + _JITTER_S + LARGEST_DRIFT / 2.0 * flown_s
    width_s = max(reach_s / 2.0, (high_s - low_s) / _MOST_BINS)
    votes = np.zeros(int((high_s - low_s) / width_s) + 5, np.int64)
    for time_s in problem.photo_s:
        # A photo votes once per bin, even if a burst has several events there.
        votes[np.unique(((problem.event_s - time_s - low_s) / width_s).astype(np.int64) + 2)] += 1
    # The votes for the right offset may fall into four bins. Neighbouring bins count the same votes.
    around = votes[:-3] + votes[1:-2] + votes[2:-1] + votes[3:]
    voted = np.argsort(-around, kind="stable")[:_VOTED]
    halfway_s = (problem.event_s[1:] + problem.event_s[:-1]) / 2.0

    def shortlist(indices: Ints, n_tested: int, n_kept: int) -> list[_Alignment]:
        taken = np.zeros(len(around), np.bool_)
        scored: list[_Alignment] = []
        for index in indices.tolist():
            if not around[index] or taken[index] or len(scored) == n_tested:
                continue
            taken[max(index - 1, 0) : index + 2] = True
            offset_s = low_s + index * width_s
            predicted_s = problem.photo_s + offset_s
            apart_s = problem.event_s[np.searchsorted(halfway_s, predicted_s)] - predicted_s
            # Regular triggers fit hundreds of offsets nearly as well, so each must be exact before they are compared.
            apart_s = apart_s[np.abs(apart_s) <= reach_s]
            shift_s = float(np.median(apart_s)) if len(apart_s) else 0.0
            scored.append(_scored(problem, _Alignment(offset_s + shift_s, 0.0, _JITTER_S)))
        distinct = {round(one.offset_s / width_s): one for one in sorted(scored, key=lambda one: one.score)}
        return sorted(distinct.values(), key=lambda one: -one.score)[:n_kept]

    found = shortlist(voted, _TESTED, _REFINED)
    step_s = max(float(np.median(np.diff(problem.event_s))), reach_s)
    for offset_s in near_s.tolist():
        nearby = np.flatnonzero(np.abs(low_s + width_s * np.arange(len(around)) - offset_s) < _NEAR / 2.0 * step_s)
        found += shortlist(nearby[np.argsort(-around[nearby], kind="stable")], _REFINED, _NEAR)
    return list(dict.fromkeys(found))


def _refine(problem: _Problem, best: _Alignment) -> _Alignment:
    """Fits offset, drift and jitter to the most likely assignment, as long as that improves the score."""
    best = _scored(problem, best)
    for _ in range(_ROUNDS):
        event = _events(problem, best)
        at = np.flatnonzero(event >= 0)
        if len(at) < FEWEST_MATCHES:
            break
        fitted = _fit_offset_and_drift(problem, at, event[at])
        better = max(
            (_scored(problem, each) for each in (fitted, replace(best, sigma_s=fitted.sigma_s))),
            key=lambda fit: fit.score,
        )
        if better.score <= best.score:
            break
        best = better
    return best


def _polish(problem: _Problem, fit: _Alignment) -> _Alignment:
    """Improves offset and drift within a coarse tick, using all assignments."""
    flown_s = float(np.ptp(problem.photo_s))

    def changed(by_s: Floats) -> _Alignment:
        drift = fit.drift + by_s[1] / flown_s if flown_s > _DRIFT_SPAN_S else fit.drift
        return replace(fit, offset_s=fit.offset_s + by_s[0], drift=float(np.clip(drift, -LARGEST_DRIFT, LARGEST_DRIFT)))

    def cost(by_s: Floats) -> float:
        return -_scored(problem, changed(by_s)).score

    n_unknowns = 2 if flown_s > _DRIFT_SPAN_S else 1
    start = problem.tick_s / 10.0 * np.eye(n_unknowns + 1, n_unknowns, -1)
    from scipy.optimize import minimize  # noqa: PLC0415 - slow to import, and tagged photos do not need it

    best = minimize(
        cost,
        start[0],
        method="Nelder-Mead",
        options={"initial_simplex": start, "xatol": problem.tick_s / 100.0, "fatol": 0.1},
    )
    return _scored(problem, changed(np.asarray(best.x, np.float64)))


def _scored(problem: _Problem, fit: _Alignment) -> _Alignment:
    return replace(fit, score=_log_odds(_find_candidate_events(problem, fit)))


def _fit_offset_and_drift(problem: _Problem, at: Ints, event: Ints) -> _Alignment:
    photo_s = problem.photo_s[at]
    rest_s = problem.event_s[event] - photo_s
    drift = _drift(photo_s, rest_s)
    rest_s = rest_s - drift * photo_s
    if problem.tick_s < COARSE_TICK_S:
        offset_s = float(np.median(rest_s))
        sigma_s = np.clip(SIGMA_PER_MAD * np.median(np.abs(rest_s - offset_s)), _LEAST_SIGMA_S, _JITTER_S)
    else:
        # A coarse tick spreads the residuals evenly.
        offset_s = float(np.mean(np.quantile(rest_s, (0.05, 0.95))))
        beyond_s = np.quantile(np.abs(rest_s - offset_s), 0.95) - problem.tick_s / 2.0
        sigma_s = np.clip(beyond_s, _COARSE_JITTER_S, _JITTER_S)
    return _Alignment(offset_s, drift, float(sigma_s))


def _drift(photo_s: Floats, rest_s: Floats) -> float:
    if len(photo_s) < _DRIFT_MATCHES or np.ptp(photo_s) < _DRIFT_SPAN_S:
        return 0.0
    # Median of slopes between the halves of the flight (after Siegel): robust to a few wrong pairs.
    half = len(photo_s) // 2
    slopes = (rest_s[half : 2 * half] - rest_s[:half]) / np.maximum(photo_s[half : 2 * half] - photo_s[:half], 1e-3)
    slope = float(np.median(slopes))
    return slope if abs(slope) <= LARGEST_DRIFT else 0.0


# --- the likelihood of all assignments at one offset


@dataclass(frozen=True, slots=True)
class _CandidateEvents:
    """For each photo, the events close enough to be its own."""

    first: Ints  # (n,) index of the first event; never decreasing
    end: Ints  # (n,) index after the last event; never decreasing
    all_odds: Floats  # of each event, photo by photo
    event_count: int

    @property
    def odds(self) -> list[Floats]:
        """Per photo, (end - first,)."""
        return np.split(self.all_odds, np.cumsum(self.end - self.first)[:-1]) if len(self.first) else []


def _find_candidate_events(problem: _Problem, candidate: _Alignment) -> _CandidateEvents:
    tick_s, sigma_s = problem.tick_s, candidate.sigma_s
    predicted_s = candidate.predict_event_times(problem.photo_s)
    reach_s = tick_s / 2.0 + max(_REACH_SIGMAS * sigma_s, 2.5 * _STRAY_S)
    low = np.searchsorted(problem.event_s, predicted_s - reach_s)
    high = np.searchsorted(problem.event_s, predicted_s + reach_s, side="right")
    sizes = high - low
    first = np.repeat(low - np.concatenate([[0], np.cumsum(sizes)[:-1]]), sizes)
    residual_s = problem.event_s[first + np.arange(int(sizes.sum()))] - np.repeat(predicted_s, sizes)
    density = (1.0 - _STRAY_SHARE) * _residual_density(residual_s, tick_s, sigma_s)
    density += _STRAY_SHARE * _residual_density(residual_s, tick_s, float(np.hypot(sigma_s, _STRAY_S)))
    odds = LOGGED_ODDS * problem.kept_odds * problem.unit_s * density
    return _CandidateEvents(low, high, odds, len(problem.event_s))


def _residual_density(residual_s: Floats, tick_s: float, sigma_s: float) -> Floats:
    """Density of a residual, 1/s: uniform over the tick, with edges softened by a Gaussian."""
    if tick_s < sigma_s:
        both_s = float(np.hypot(sigma_s, tick_s / np.sqrt(12.0)))
        return np.exp(-0.5 * (residual_s / both_s) ** 2) / (both_s * np.sqrt(2.0 * np.pi))
    edge = tick_s / 2.0
    from scipy.special import ndtr  # noqa: PLC0415 - slow to import, and tagged photos do not need it

    return (ndtr((residual_s + edge) / sigma_s) - ndtr((residual_s - edge) / sigma_s)) / tick_s


def _unit_s(tick_s: float, sigma_s: float) -> float:
    """Inverse of the largest density of residuals, s."""
    return 1.0 / float(_residual_density(np.zeros(1), tick_s, sigma_s)[0])


def _events(problem: _Problem, fit: _Alignment) -> Ints:
    """The most likely event of each photo, (n,), or -1."""
    near = _find_candidate_events(problem, fit)
    return np.array(
        [
            low + int(np.argmax(share)) if share.sum() > 0.5 else -1
            for low, share in zip(near.first.tolist(), _assignment_probabilities(near), strict=True)
        ],
        np.int64,
    )


def _crowded(near: _CandidateEvents) -> tuple[Ints, _CandidateEvents]:
    """The photos that share an event with a neighbour; the others are independent."""
    shares = near.end[:-1] > near.first[1:]
    is_crowded = np.append(shares, False) | np.append(False, shares)
    rows = np.flatnonzero(is_crowded)
    odds = near.all_odds[np.repeat(is_crowded, near.end - near.first)]
    return rows, _CandidateEvents(near.first[rows], near.end[rows], odds, near.event_count)


def _log_odds(near: _CandidateEvents) -> float:
    """Log-odds of the offset against photos and events that are unrelated."""
    rows, crowded = _crowded(near)
    sizes = near.end - near.first
    own = np.bincount(np.repeat(np.arange(len(sizes)), sizes), near.all_odds, len(sizes))
    own[rows] = 0.0
    return float(np.sum(np.log1p(own))) + (_forward_sums(crowded)[1] if len(rows) else 0.0)


def _assignment_probabilities(near: _CandidateEvents) -> list[Floats]:
    """Per photo, (end - first,) probability of each of its events, over all assignments."""
    out = [odds / (1.0 + odds.sum()) for odds in near.odds]
    rows, crowded = _crowded(near)
    before, total = _forward_sums(crowded)
    count = near.event_count
    odds_back = crowded.all_odds[::-1]
    after, _ = _forward_sums(_CandidateEvents(count - crowded.end[::-1], count - crowded.first[::-1], odds_back, count))
    for row, odds, (head, head_log), (tail, tail_log) in zip(rows, crowded.odds, before, after[::-1], strict=True):
        out[row] = head * tail[::-1] * odds * np.exp(head_log + tail_log - total)
    return out


def _forward_sums(near: _CandidateEvents) -> tuple[list[tuple[Floats, float]], float]:
    """For each photo, sums of odds over all assignments of the photos before it; and the log of the total.

    Each sum is a value and the logarithm of its scale.
    """
    sums = np.ones(near.event_count + 1)
    filled, scale = 0, 0.0
    out: list[tuple[Floats, float]] = []
    for low, high, odds in zip(near.first.tolist(), near.end.tolist(), near.odds, strict=True):
        # Later events add nothing yet, so the last sum holds for them.
        if high > filled:
            sums[filled + 1 : high + 1] = sums[filled]
            filled = high
        head = sums[low:high].copy()
        out.append((head, scale))
        if high > low:
            sums[low + 1 : high + 1] += np.cumsum(head * odds)
            if filled > high:
                sums[high + 1 : filled + 1] += float(head @ odds)
            top = float(sums[filled])
            if top > _RESCALE_ABOVE:
                sums[low : filled + 1] /= top
                scale += float(np.log(top))
    return out, float(np.log(sums[filled])) + scale

"""Scores each pair of a log and a clock offset by one sum of log-odds. The sources only propose offsets."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.poses import TAG_AGE_S
from epitransfer.pipeline.ingest.georeferencing.camera_clock import ClockEvidence, ClockMatch, PhotoTimes, find_covered
from epitransfer.pipeline.ingest.georeferencing.clock_priors import MEASURED_S, ROUGH_S, ClockPrior, Expectation, Source
from epitransfer.pipeline.ingest.georeferencing.event_matches import match_events, match_same_clock
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import FEWEST_MATCHES
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.photo_motion import (
    LoggedPath,
    Steps,
    measure_tags,
    weigh_steps,
    weigh_tags,
)
from epitransfer.pipeline.inputs.readers.flight_log import nearest_index

MARGIN = 6.5
"""The best explanation must lead each other one by this much, log-odds."""
# Log-odds that the events of a log are not those of this camera, and that a log begins or ends between two photos.
_OTHER_EVENTS, _CUT_LOG = -1.0, -3.0
# Log-odds that tags are wrong; and that those of a drone are, by more than any datum explains.
_WRONG_TAGS, _WRONG_DRONE, _ANY_DATUM_M = -7.0, -20.0, 500.0
# So many photos of a stretch are compared by their tags, and by their steps.
_MOST_TAGS, _MOST_STEPS = 24, 30
# A tag is older than its photo, and a photo is later than its trigger, by one of these times.
_TAG_AGES_S, _LAGS_S = np.linspace(0.0, 1.0, 5)[:, None], np.linspace(0.0, 0.5, 6)[:, None]
# The steps are compared at the likeliest offsets. So many peaks are proposed.
_MOST_OFFSETS, _MOST_PEAKS = 8000, 6
# The range of offsets in which events keep their photos.
_EVENT_WIDTH_S = 0.5
LOG_LAG_S = 0.1
"""Logged poses are late by about this time. That is systematic, so averaging does not remove it."""
# An offset is measured if it has a smaller sigma than this, and than this share of the expected one's.
_LARGEST_SIGMA_S, _NARROWER = 1.5, 0.7
# A flight goes one way if its mean velocity has this share of its speed. Three strips there and back have a third.
_ONE_WAY_SHARE, _HOVER_M_S = 0.6, 0.1


@dataclass(frozen=True, eq=False)
class ClockCandidate:
    """A log, possible times of the photos in it, and the log-odds that each source gives them."""

    streams: LogStreams
    match: ClockMatch
    clock: float = 0.0  # By the date, the time zone, the user and other flights
    tags: float = 0.0
    sway: float = 0.0
    mission: float = 0.0  # By events and path, which a repeated flight would fit as well
    tags_apart_m: float = np.nan  # The median
    misses_events: bool = False  # Whether the log has camera events that do not fit these photos

    @property
    def score(self) -> float:
        """The sum."""
        return self.clock + self.tags + self.sway + self.mission

    @cached_property
    def covers(self) -> Bools:
        """(n,) which photos are within the log."""
        return find_covered(self.streams, self.match.log_ns)

    @property
    def strays(self) -> Bools:
        """(n,) photos without an event that are nearer to one outside of the log than to one with an event."""
        has_event, log_ns = self.match.event >= 0, self.match.log_ns
        known = np.flatnonzero(has_event | ~self.covers)
        if not has_event.any():
            return has_event
        return self.covers & ~has_event[known[nearest_index(log_ns[known], log_ns)]]

    @property
    def log_name(self) -> str:
        """The name of the log, without its folder."""
        return PurePath(self.streams.log.name).name


def list_pairs(photos: PhotoTimes) -> list[tuple[str, str]]:
    """The successive photos whose steps count, by their locations."""
    names = [record.location for record in photos.records]
    return [(names[row - 1], names[row]) for rows in photos.list_stretches() for row in _spread(rows[1:], _MOST_STEPS)]


def _spread(rows: Ints, count: int) -> Ints:
    return rows[np.linspace(0, len(rows) - 1, min(len(rows), count)).round().astype(int)]


@dataclass(frozen=True, eq=False)
class ClockSearch:
    """Some photos of one clock, and one log."""

    photos: PhotoTimes
    path: LoggedPath
    prior: ClockPrior
    counted: Expectation | None  # By the running numbers. These tell events, and so count only where events fit
    steps: Steps

    @property
    def _expects_events(self) -> bool:
        """The frames of a video or a bag have none, whatever else the log has triggered."""
        return bool(self.path.streams.events) and not self.photos.from_log

    def list_candidates(self, stated_s: float | None) -> list[ClockCandidate]:
        """What each source proposes, with its score."""
        photos, streams = self.photos, self.path.streams
        if exact := match_same_clock(photos, streams, stated_s):
            return [self._score(exact, _EVENT_WIDTH_S)]
        near_s = [self.counted.offset_s] if self.counted else []
        by_events = match_events(photos, streams, near_s)
        found = [self._score(match, _EVENT_WIDTH_S) for match in by_events]
        rivals = (one for one in by_events[1:] if one.events is by_events[0].events)
        has_rival = any(one.event_odds > by_events[0].event_odds - 2.0 * MARGIN for one in rivals)
        if found and found[0].mission > 2.0 * MARGIN and min(found[0].tags, found[0].sway) >= 0.0 and not has_rival:
            # That saves time.
            return found
        peaks = [self._score(*peak) for rows in photos.list_stretches() for peak in self._scan(rows)]
        if len(by_events) > _MOST_PEAKS and peaks:
            # Regular events fit more offsets than were proposed.
            near_s += [one.match.offset_s for one in sorted(peaks, key=lambda one: -one.score)[:FEWEST_MATCHES]]
            found = [self._score(match, _EVENT_WIDTH_S) for match in match_events(photos, streams, near_s)]
        return found + peaks

    def _score(self, match: ClockMatch, width_s: float) -> ClockCandidate:
        """`width_s` is the range of offsets for which the match stands."""
        streams, at_s = self.path.streams, self.path.since_start_s(match.log_ns)
        covered = find_covered(streams, match.log_ns)
        has_events = match.evidence >= ClockEvidence.EVENTS
        prior = self.prior.add(self.counted) if has_events else self.prior
        clock = prior.weigh(np.array([match.offset_s]), has_events * match.offset_sigma_s)[0]
        misses_events = self._expects_events and not has_events
        mission = np.log(width_s) + match.event_odds + _OTHER_EVENTS * misses_events
        sway, distances_m = 0.0, [np.empty((len(_TAG_AGES_S), 0))]
        for rows in (rows for rows in self.photos.list_stretches() if covered[rows].any()):
            distances_m.append(self._measure_tags(rows[covered[rows]], at_s, -_TAG_AGES_S * has_events))
            swayed, way = self._weigh_steps(rows, at_s, _LAGS_S * has_events)
            lag = np.argmax(swayed + way)
            sway += swayed[lag]
            mission += way[lag] + _CUT_LOG * (not covered[rows].all())
        apart_m = np.hstack(distances_m)
        median_m = float(np.nanmedian(apart_m[0])) if np.isfinite(apart_m[0]).any() else np.nan
        is_drone = any(one.position and not one.has_plain_gnss for one in self.photos.records)
        tags = max(weigh_tags(apart_m).max(), _WRONG_DRONE if is_drone and median_m > _ANY_DATUM_M else _WRONG_TAGS)
        return ClockCandidate(streams, match, clock, tags, sway, mission, median_m, misses_events)

    def _measure_tags(self, rows: Ints, at_s: Floats, shifts_s: Floats) -> Floats:
        tagged = _spread(rows[[self.photos.records[row].position is not None for row in rows]], _MOST_TAGS)
        return measure_tags(self.path, [self.photos.records[row] for row in tagged], at_s[tagged] + shifts_s)

    def _weigh_steps(self, rows: Ints, at_s: Floats, shifts_s: Floats) -> tuple[Floats, Floats]:
        pairs = pairwise(self.photos.records[row].location for row in rows)
        steps = {row: step for row, pair in zip(rows[1:], pairs, strict=True) if (step := self.steps.get(pair))}
        later = np.array(list(steps), np.int64)
        return weigh_steps(self.path, list(steps.values()), at_s[later - 1] + shifts_s, at_s[later] + shifts_s)

    def _scan(self, rows: Ints) -> Iterator[tuple[ClockMatch, float]]:
        """The peaks of the score of one stretch among all offsets, each with its width."""
        photos, path = self.photos, self.path
        start_ns = path.streams.utc_from_log(path.track.stream.time_ns[:1])[0]
        photo_s = (photos.time_ns - photos.time_ns[rows[0]]) / 1e9
        fewest = min(len(rows), FEWEST_MATCHES)
        spare_s, step_s = path.track_s[-1] - photo_s[rows[-1]], 2.0 * path.sample_s
        shifts_s = np.arange(-photo_s[rows[-fewest]], path.track_s[-1] - photo_s[rows[fewest - 1]], step_s)
        if not len(shifts_s):
            return
        offsets_s = shifts_s + float(start_ns - photos.time_ns[rows[0]]) / 1e9 - photos.tick_s / 2.0
        tags = np.maximum(weigh_tags(self._measure_tags(rows, photo_s, shifts_s[:, None])), _WRONG_TAGS)
        odds = self.prior.weigh(offsets_s) + tags + _CUT_LOG * ((shifts_s < 0.0) | (shifts_s > spare_s))
        likeliest = np.argsort(-odds, kind="stable")[:_MOST_OFFSETS]
        odds[likeliest] += np.add(*self._weigh_steps(rows, photo_s, shifts_s[likeliest, None]))
        padded = np.pad(odds, 1, constant_values=-np.inf)
        is_free = (odds >= np.maximum(padded[:-2], padded[2:])) & (odds > odds.max() - 3.0 * MARGIN)
        for _ in range(_MOST_PEAKS):
            if not is_free.any():
                return
            top = int(np.argmax(np.where(is_free, odds, -np.inf)))
            outside = np.flatnonzero((padded < odds[top] - MARGIN) | (padded > odds[top])) - 1
            peak = slice(outside[outside < top].max() + 1, outside[outside > top].min())
            weights = np.exp(odds[peak] - odds[top])
            sigma_s = np.sqrt(np.average((offsets_s[peak] - offsets_s[top]) ** 2, weights=weights))
            evidence = ClockEvidence.POSITIONS if tags[top] > 0.0 else ClockEvidence.MOTION
            yield self._describe_peak(offsets_s[top], sigma_s, evidence), float(step_s * weights.sum())
            is_free[peak] = False

    def _describe_peak(self, offset_s: float, sigma_s: float, evidence: ClockEvidence) -> ClockMatch:
        """An expected offset stays as it is, unless the photos know better."""
        photos, streams = self.photos, self.path.streams
        reach_s = 3.0 * max(sigma_s, MEASURED_S)
        near = (one for one in self.prior.expected[::-1] if abs(one.offset_s - offset_s) < reach_s)
        if (expected := next(near, None)) and (
            sigma_s > _NARROWER * max(expected.sigma_s, MEASURED_S)
            or (expected.source is Source.USER and not (expected.is_rough or expected.is_by_hand))
        ):
            return self._take_expected(expected)
        match = self._shift(offset_s, float(np.hypot(sigma_s, LOG_LAG_S)))
        inside = np.count_nonzero(find_covered(streams, match.log_ns))
        what = "positions" if evidence is ClockEvidence.POSITIONS else "motion"
        method = f"{what} of {inside} {photos.what} on {self.path.track.stream.stream}"
        # Images of a log or video have the positions of their own track, which are not late as tags are.
        may_be_late = evidence is ClockEvidence.POSITIONS and not photos.from_log and self._goes_one_way(match)
        match = replace(match, method=method, evidence=evidence, anchors=int(inside), hidden_s=TAG_AGE_S * may_be_late)
        return replace(match, is_guess=sigma_s > _LARGEST_SIGMA_S)

    def _take_expected(self, expected: Expectation) -> ClockMatch:
        clock = self.path.streams.clock
        match = self._shift(expected.offset_s, float(np.hypot(expected.sigma_s, clock.sigma_s if clock else 0.0)))
        kind = f" ({self.photos.records[0].time_source})" * (expected.source is Source.FILES)
        match = replace(match, method=expected.source.value + kind)
        if expected.source is Source.OTHER_LOG and self._expects_events and len(match.log_ns) >= FEWEST_MATCHES:
            # Its events would fit, if this were not the log of another drone that flew at that time.
            return replace(match, is_guess=True)
        if not self._goes_one_way(match):
            return match
        return replace(match, is_guess=expected.is_by_hand, hidden_s=ROUGH_S * expected.is_rough)

    def _shift(self, offset_s: float, sigma_s: float) -> ClockMatch:
        photos = self.photos
        tick_s = 0.0 if photos.from_log else photos.tick_s
        log_ns = self.path.streams.log_from_utc(photos.time_ns + round((offset_s + tick_s / 2.0) * 1e9))
        match = ClockMatch.at(log_ns, float(np.hypot(sigma_s, tick_s / np.sqrt(12.0))), offset_s=float(offset_s))
        return replace(match, own_s=photos.own_sigma_s)

    def _goes_one_way(self, match: ClockMatch) -> bool:
        """A wrong clock then shifts the map, and hardly changes its shape."""
        at_s = self.path.since_start_s(match.log_ns)
        velocity_m_s = self.path.locate(at_s + 0.5) - self.path.locate(at_s - 0.5)
        velocity_m_s = velocity_m_s[np.isfinite(velocity_m_s).all(axis=1)]
        least_m_s = max(_ONE_WAY_SHARE * np.linalg.norm(velocity_m_s, axis=1).sum(), _HOVER_M_S * len(velocity_m_s))
        return bool(np.linalg.norm(velocity_m_s.sum(axis=0)) > least_m_s)

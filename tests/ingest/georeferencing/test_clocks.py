"""Clocks: GPS time, fits to anchors, photos and triggers by their intervals."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.georeferencing.camera_clock import photo_times
from epitransfer.pipeline.ingest.georeferencing.clock_scores import MARGIN
from epitransfer.pipeline.ingest.georeferencing.event_matches import match_events
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import align_photos_to_events
from epitransfer.pipeline.ingest.georeferencing.log_streams import fit_clock, select_streams
from epitransfer.pipeline.inputs.readers.flight_log import ExposureStream
from epitransfer.pipeline.inputs.readers.gps_time import GPS_EPOCH, leap_seconds, utc_from_gps, utc_ns_from_gps
from tests.support.scenes import logged_strip

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class TestGpsTime:
    @given(st.integers(1600, 2600), st.integers(0, 604_799_999))
    def test_instants_agree_with_the_calendar(self, week: int, tow_ms: int) -> None:
        gps = GPS_EPOCH + timedelta(weeks=week, milliseconds=tow_ms)
        assert utc_from_gps(week, tow_ms / 1e3) == gps - timedelta(seconds=leap_seconds(gps))

    def test_a_leap_second_within_the_week(self) -> None:
        # 2016-12-31 23:59:60 was the 18th: GPS seconds before and after it are two UTC seconds and a leap apart.
        new_year = datetime(2017, 1, 1, tzinfo=UTC)
        week, tow_s = divmod((new_year - GPS_EPOCH).total_seconds() + 17, 604_800)
        ns = utc_ns_from_gps(np.array([week, week]), np.array([tow_s - 1.0, tow_s + 1.0]))
        assert EPOCH + timedelta(microseconds=int(ns[0]) / 1000) == new_year - timedelta(seconds=1)
        assert EPOCH + timedelta(microseconds=int(ns[1]) / 1000) == new_year

    def test_what_is_no_gps_time(self) -> None:
        assert utc_ns_from_gps(np.array([0, 2300, 2300]), np.array([1.0, -1.0, 1e6])).tolist() == [-1, -1, -1]


class TestFit:
    @pytest.mark.parametrize("drift_ppm", [0.0, 35.0, -80.0])
    def test_offset_and_drift_with_glitches(self, drift_ppm: float) -> None:
        rng = np.random.default_rng(1)
        own_s = np.arange(0.0, 900.0, 0.5)
        other_s = own_s * (1.0 + 1e-6 * drift_ppm) + 1.7e9 + rng.normal(0.0, 0.002, len(own_s))
        other_s[100:110] += 604_800.0
        own, other = np.rint(own_s * 1e9).astype(np.int64), np.rint(other_s * 1e9).astype(np.int64)
        fit = fit_clock(own, other)
        assert fit is not None
        assert fit.outliers == 10
        assert 1e6 * fit.drift == pytest.approx(drift_ppm, abs=1.0)
        assert 0.0015 < (fit.residual_s or 0.0) < 0.0025
        assert abs(int(fit.apply(own[:1])[0]) - 1_700_000_000_000_000_000) < 1_000_000

    def test_late_anchors_count_by_the_earliest(self) -> None:
        rng = np.random.default_rng(2)
        utc_s = np.arange(0.0, 100.0, 0.2) + 1.7e9
        arrived_s = utc_s - 1.7e9 + 5.0 + rng.gamma(2.0, 0.05, len(utc_s))
        fit = fit_clock(np.rint(arrived_s * 1e9).astype(np.int64), np.rint(utc_s * 1e9).astype(np.int64), late=True)
        assert fit is not None
        assert fit.offset_ns / 1e9 == pytest.approx(1.7e9 - 5.0, abs=0.03)
        assert 0.05 < fit.sigma_s < 0.2


def flown(count: int, *, gap_s: float = 40.0, jitter_s: float = 0.0, seed: int = 3) -> Floats:
    """Exposures every two seconds, with one turn."""
    rng = np.random.default_rng(seed)
    time_s = 2.0 * np.arange(count) + rng.normal(0.0, jitter_s, count)
    time_s[count * 3 // 5 :] += gap_s
    return time_s


def align(photo_s, event_s, tick_s):
    """The alignments that the events alone leave open, best first."""
    records = logged_strip.photos(photo_s)
    times = replace(photo_times(records), tick_s=tick_s)
    events = ExposureStream("CAM", logged_strip.ns(event_s), np.arange(len(event_s)), feedback=True, sigma_s=0.001)
    track = logged_strip.positions(event_s[-1] - event_s[0] + 200.0, hz=1.0)
    track = replace(track, time_ns=track.time_ns + events.time_ns[0] - 100 * logged_strip.NS)
    found = match_events(times, select_streams(logged_strip.log(positions=(track,), exposures=(events,))))
    return [one for one in found if one.event_odds > found[0].event_odds - MARGIN]


def shown(time_s: Floats, offset_s: float, tick_s: float, drift: float = 0.0) -> Floats:
    """What a camera's clock says."""
    return np.floor((time_s * (1.0 + drift) - offset_s) / tick_s + 1e-6) * tick_s


class TestIntervals:
    @pytest.mark.slow
    @pytest.mark.parametrize("tick_s", [0.001, 0.1, 1.0])
    @pytest.mark.parametrize("lost", [(), (0,), (7,), (23,), (3, 4, 5, 15)])
    def test_lost_photos_and_spare_triggers(self, tick_s: float, lost: tuple[int, ...]) -> None:
        time_s = flown(24)
        events = np.sort(np.concatenate([time_s, [-3.3, 36.7]])) + 1000.0
        kept = np.array([k for k in range(24) if k not in lost])
        (found,) = align(shown(time_s[kept], 37.0, tick_s), events, tick_s)
        assert events[found.event].tolist() == (time_s[kept] + 1000.0).tolist()
        assert found.offset_s == pytest.approx(1037.0, abs=0.51 * tick_s)

    def test_a_rhythm_without_a_mark_does_not_decide(self) -> None:
        # One photo lost at either end of a perfectly regular strip: nobody can tell at which.
        events = 2.0 * np.arange(24) + 1000.0
        found, rival = align(shown(2.0 * np.arange(23), 37.0, 0.001), events, 0.001)
        assert abs(found.offset_s - rival.offset_s) == pytest.approx(2.0, abs=0.01)

    def test_an_offset_among_hundreds_is_proposed_if_it_is_preferred(self) -> None:
        events, photos = 2.0 * np.arange(640), shown(2.0 * np.arange(20), 0.0, 0.001)
        found = align_photos_to_events(photos, events, 0.001, [700.4])
        assert {698.0, 700.0, 702.0} <= {round(one.offset_s, 1) for one in found}

    def test_bursts_within_one_tick_keep_their_order(self) -> None:
        starts = np.array([0.0, 7.3, 15.1, 31.9, 40.4, 61.2])
        time_s = np.concatenate([start + 0.3 * np.arange(3) for start in starts])
        (found,) = align(shown(time_s, -12.4, 1.0), time_s + 50.0, 1.0)
        assert found.event.tolist() == list(range(18))

    @pytest.mark.slow
    @pytest.mark.parametrize("tick_s", [0.001, 1.0])
    def test_drift_over_a_long_flight(self, tick_s: float) -> None:
        rng = np.random.default_rng(5)
        time_s = np.cumsum(rng.uniform(1.5, 3.0, 500))
        found = align_photos_to_events(shown(time_s, 3.0, tick_s, drift=6e-5), time_s, tick_s)[0]
        assert found.event.tolist() == list(range(500))
        assert found.drift == pytest.approx(-6e-5, abs=2e-5)

    def test_events_of_another_flight_are_not_taken(self) -> None:
        rng = np.random.default_rng(6)
        photos, events = np.cumsum(rng.uniform(1.5, 9.0, 40)), np.cumsum(rng.uniform(1.5, 9.0, 40)) + 500.0
        assert not align(shown(photos, 0.0, 0.001), events, 0.001)

    def test_too_few_to_have_intervals(self) -> None:
        assert align_photos_to_events(np.array([0.0, 2.0]), np.array([0.0, 2.0, 4.0]), 0.001) == []

    def test_a_photo_that_two_triggers_fit_is_told(self) -> None:
        time_s = flown(24)
        events = np.sort(np.append(time_s, time_s[9] + 0.4)) + 100.0
        photos = shown(time_s, 0.0, 1.0)
        found = align_photos_to_events(photos, events, 1.0)[0]
        told = [k for k, others in enumerate(found.alternatives) if len(others)]
        assert told == [9]

    @pytest.mark.slow
    @settings(max_examples=15)
    @given(
        st.integers(0, 10_000),
        st.floats(-1e6, 1e6),
        st.integers(8, 60),
        st.sampled_from([0.001, 0.01, 1.0]),
    )
    def test_irregular_flights(self, seed: int, offset_s: float, count: int, tick_s: float) -> None:
        rng = np.random.default_rng(seed)
        time_s = np.cumsum(rng.uniform(2.2, 9.0, count))
        kept = np.sort(rng.permutation(count)[: max(6, count * 4 // 5)])
        found = align(shown(time_s[kept], offset_s, tick_s), time_s, tick_s)
        if len(found) == 1 and found[0].anchors == len(kept):
            error_s = np.abs(time_s[found[0].event] - time_s[kept])
            # With whole seconds a lost photo's exposure can lie within the tick of its neighbour's; else never.
            assert error_s.max() < (2.3 if tick_s == 1.0 else 1e-9)


def rhythm(kind: str, count: int, rng: np.random.Generator) -> Floats:
    """Exposures of a flight in legs."""
    if kind == "bursts":
        starts = np.cumsum(rng.uniform(4.0, 15.0, -(-count // 3)))
        return (starts[:, None] + rng.uniform(0.15, 0.5) * np.arange(3)).ravel()[:count]
    beat_s = {"distance": rng.uniform(1.2, 4.0), "timed": 2.0, "quick": 0.7}[kind]
    step_s = beat_s * (1.0 + rng.normal(0.0, 0.03 if kind == "distance" else 0.002, count))
    step_s[:: int(rng.integers(9, 40))] += rng.uniform(4.0, 20.0)
    return np.cumsum(step_s)


def wrong_in_silence(kind: str, tick_s: float, seed: int) -> tuple[int, int, int]:
    """Photos, those given another exposure's event without a word, and whether the flight was refused."""
    rng = np.random.default_rng(seed)
    count = int(np.exp(rng.uniform(np.log(12.0), np.log(200.0))))
    time_s = rhythm(kind, count, rng)
    missed = rng.random(count) < rng.choice([0.0, 0.01])
    spare = rng.uniform(time_s[0] - 20.0, time_s[-1] + 20.0, int(count * rng.choice([0.0, 0.1, 0.2])))
    events = np.concatenate([time_s[~missed], spare])
    order = np.argsort(events)
    exposure = np.concatenate([np.flatnonzero(~missed), np.full(len(spare), -1)])[order]
    kept = np.flatnonzero(rng.random(count) >= rng.choice([0.0, 0.1, 0.2]))
    jitter_s = rng.normal(0.0, rng.uniform(0.001, 0.02), len(kept))
    photos = np.maximum.accumulate(shown(time_s[kept] + jitter_s, 37.0, tick_s, rng.uniform(-1e-4, 1e-4)))
    found = align(photos - photos[0], events[order] - events[order][0], tick_s)
    if len(found) != 1:
        return 0, 0, 1
    event = found[0].event
    off_s = np.abs(events[order][event] - time_s[kept])
    wrong = (event >= 0) & (exposure[event] != kept) & (off_s > 0.013)
    return len(kept), int(np.count_nonzero(wrong & [not reason for reason in found[0].reason])), 0


class TestSilentErrors:
    """Flights by the dozen: wrong events without a word are as good as none, and refusals few."""

    @pytest.mark.slow
    @pytest.mark.parametrize("tick_s", [0.001, 1.0])
    @pytest.mark.parametrize(("kind", "refusals"), [("distance", 2), ("timed", 3), ("quick", 3), ("bursts", 1)])
    def test_flights(self, kind: str, refusals: int, tick_s: float) -> None:
        photos, wrong, refused = np.sum([wrong_in_silence(kind, tick_s, seed) for seed in range(5)], axis=0)
        assert wrong <= max(3, 0.003 * photos)
        assert refused <= refusals

    def test_a_quick_rhythm_on_a_coarse_clock(self) -> None:
        # One of 40 photos in 0.7 s steps is lost: with whole seconds its neighbours may be each other's.
        time_s = 0.7 * np.arange(40) + 20.0 * (np.arange(40) >= 23)
        kept = np.delete(np.arange(40), 11)
        photos = shown(time_s[kept], 3.0, 1.0)
        found = align_photos_to_events(photos, time_s, 1.0)[0]
        for k, others in enumerate(found.alternatives):
            assert found.event[k] == kept[k] or kept[k] in others
        assert 1 <= sum(bool(len(others)) for others in found.alternatives) <= 8

    @pytest.mark.slow
    def test_a_beat_among_hundreds(self) -> None:
        # Only where a perfectly regular flight begins and ends tells its offset: both are known, or they are not.
        time_s = 2.0 * np.arange(640)
        (whole,) = align(shown(time_s, 0.0, 0.001), time_s + 500.0, 0.001)
        assert whole.offset_s == pytest.approx(500.0, abs=0.01)
        assert len(align(shown(time_s[20:-20], 0.0, 0.001), time_s + 500.0, 0.001)) > 1

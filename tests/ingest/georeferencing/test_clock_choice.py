"""Several logs, streams of events or offsets fit the photos: the right one wins, or both are named."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.georeferencing.camera_clock import photo_times
from epitransfer.pipeline.ingest.georeferencing.event_matches import match_same_clock
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    ExposureStream,
    FlightLog,
    PositionStream,
    TimeBase,
)
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME, read_photo
from tests.support.scenes.logged_strip import (
    BEGIN,
    BEGIN_NS,
    HOME,
    NS,
    along,
    attitudes,
    enu,
    log,
    ns,
    photos,
    placed,
    positions,
    shots,
)

APART_S, APART_M = 1500.0, 24.0


def events(time_s: Floats, name: str = "CAM", *, feedback: bool = True) -> ExposureStream:
    return ExposureStream(name, ns(time_s), np.arange(len(time_s)), feedback, 0.001 if feedback else 0.05)


def true_m(time_s: Floats, battery: int = 0) -> Floats:
    return along(time_s) + np.array([APART_M * battery, 0.0, 0.0])


def battery(number: int, time_s: Floats | None, name: str = "", **parts: object) -> FlightLog:
    """The same strip, flown later and further east."""
    latitude, longitude, _ = HOME.geodetic_from_enu(true_m(positions().time_ns / NS, number))
    given = {
        "positions": (positions(latitude_deg=latitude, longitude_deg=longitude),),
        "exposures": () if time_s is None else (events(time_s),),
    }
    base = TimeBase("boot", ns([0.0, 60.0]), BEGIN_NS + ns(np.array([0.0, 60.0]) + APART_S * number), source="GPS")
    return replace(log(**given | parts), location=name or f"{number}.BIN", time_base=base)


def assert_at(found: GeoreferencedPhotos, expected_m: Floats, within_m: float = 0.01) -> None:
    assert [record.problem for record in found.records] == [""] * len(expected_m)
    assert np.array([enu(record) for record in found.records]) == pytest.approx(expected_m, abs=within_m)


def scattered(seed: int, sigma_s: float) -> Floats:
    return shots() + np.random.default_rng(seed).normal(0.0, sigma_s, 20)


class TestTwoBatteries:
    @pytest.mark.slow
    @pytest.mark.parametrize("right", [0, 1])
    def test_exact_times_choose_whatever_the_order(self, right: int) -> None:
        times = [scattered(seed, 0.05) for seed in (1, 2)]
        found = placed(photos(times[right] + APART_S * right, 37.0), battery(0, times[0]), battery(1, times[1]))
        assert_at(found, true_m(times[right], right))
        assert [row["method"].partition(":")[0] for row in found.clocks] == [f"{right}.BIN"]

    @pytest.mark.slow
    def test_equal_logs_are_both_named_and_the_hint_works(self) -> None:
        records, logs = photos(shots() + APART_S, 37.0), (battery(0, shots()), battery(1, shots()))
        with pytest.raises(MissingInformationError, match="several logs fit equally well") as error:
            placed(records, *logs)
        assert "they fit 1.BIN at +37.00 s, or 0.BIN at -1463.00 s" in error.value.found
        assert "--set" not in error.value.hint
        for number, offset_s in enumerate((-1463.1, 37.1)):
            assert_at(placed(records, *logs, clock_offset_s=float(offset_s)), true_m(shots(), number))

    def test_the_time_zone_of_the_photos_decides(self) -> None:
        records = photos(shots() + APART_S, 0.7, time_source="exif+offset")
        assert_at(placed(records, battery(0, shots()), battery(1, shots())), true_m(shots(), 1))

    def test_the_positions_in_the_photos_decide(self) -> None:
        places = np.column_stack(HOME.geodetic_from_enu(true_m(shots() - 0.2, 1)))
        records = [
            replace(record, position=PhotoPosition(place[0], place[1], "exif position"))
            for record, place in zip(photos(shots() + APART_S, 37.0), places, strict=True)
        ]
        found = placed(records, battery(0, shots()), battery(1, shots()))
        assert_at(found, true_m(shots(), 1))
        assert not found.notes

    def test_a_card_with_both_flights_has_one_clock(self) -> None:
        # With a lost photo, each log alone fits the photos of the second flight better.
        records = photos(np.append(np.delete(shots(), 5), shots() + APART_S), 37.0)
        found = placed(records, battery(1, shots()), battery(0, shots()))
        assert_at(found, np.vstack([true_m(np.delete(shots(), 5), 0), true_m(shots(), 1)]))

    def test_a_log_without_events_takes_the_offset_of_the_other(self) -> None:
        records = photos(np.append(shots(), shots(9) + APART_S), 37.0)
        found = placed(records, battery(0, shots()), battery(1, None))
        assert_at(found, np.vstack([true_m(shots(), 0), true_m(shots(9), 1)]))

    @pytest.mark.slow
    def test_a_flight_without_its_log_is_not_silently_moved_to_another(self) -> None:
        first = scattered(1, 0.5)
        records = photos(np.append(first, shots(12) + APART_S), 37.0)
        found = placed(records, battery(0, first), battery(2, shots(12)))
        assert [record.placed_by_log for record in found.records] == [True] * 20 + [False] * 12
        assert "2.BIN may be of another flight" in found.records[-1].problem
        assert not placed(records, battery(0, first)).notes


class TestOneFlight:
    @pytest.mark.slow
    @pytest.mark.parametrize("apart", [[0], [19], [0, 1, 2], list(range(0, 20, 2)), list(range(1, 20))])
    def test_events_that_complete_each_other(self, apart: list[int]) -> None:
        time_s = 20.123 + 2.0 * np.arange(20)
        streams = events(np.delete(time_s, apart)), events(time_s[apart], "CAM (open loop)", feedback=False)
        found = placed(photos(np.floor(time_s), 37.0), log(exposures=streams))
        assert_at(found, true_m(time_s))
        sigmas_m = [record.timing.position_m[1] for record in found.records if record.timing]
        assert np.flatnonzero(np.array(sigmas_m) > 0.1).tolist() == apart

    @pytest.mark.costly
    def test_a_trigger_without_feedback_gets_the_measured_delay(self) -> None:
        streams = events(shots()[5:]), events(shots() - 0.2, "TRIG", feedback=False)
        assert_at(placed(photos(np.floor(shots()), 37.0), log(exposures=streams)), true_m(shots()))

    def test_the_events_of_the_other_camera_lose(self) -> None:
        streams = events(shots(25)[3:] + 1.0 + np.resize([0.0, 0.1, -0.1], 22), "CAM[0]"), events(shots(), "CAM[1]")
        assert_at(placed(photos(shots(), 37.0), log(exposures=streams)), true_m(shots()))

    def test_a_second_log_is_no_rival_and_fills_a_gap(self) -> None:
        broken = positions(segment=(np.arange(1200) > 301).astype(np.int64))
        radio = battery(0, None, "0.tlog", positions=(positions(hz=2.0),))
        records = photos(shots(), 30.0, time_source="exif+offset")
        found = placed(records, radio, battery(0, shots(), positions=(broken,)))
        assert_at(found, true_m(shots()))
        assert found.used == {"0.BIN", "0.tlog"}
        assert found.clocks[0]["method"].startswith("0.BIN")

    def test_a_ppk_solution_and_the_attitudes_of_the_autopilot(self) -> None:
        exact = positions(time_ns=positions().time_ns + BEGIN_NS, ellipsoidal_m=positions().ellipsoidal_m + 3.0)
        exact = replace(exact, subject="antenna")
        ppk = FlightLog("ppk.pos", "solution", {}, TimeBase("utc"), (exact,))
        found = placed(photos(shots(), 37.0), log(attitudes=(attitudes(yaw_deg=40.0),)), ppk)
        assert_at(found, true_m(shots()) + np.array([0.0, 0.0, 3.0]))
        assert [record.attitude and record.attitude.yaw_deg for record in found.records] == pytest.approx([40.0] * 20)


def table(time_s: Floats) -> FlightLog:
    """Poses at these times only."""
    latitude, longitude, height = HOME.geodetic_from_enu(along(time_s))
    time_ns = ns(time_s) + BEGIN_NS
    rows = PositionStream("table", time_ns, latitude, longitude, height)
    aim = AttitudeStream("table", time_ns, attitudes().q_wxyz[: len(time_s)], "vehicle", "ned")
    return FlightLog("table.csv", "table", {}, TimeBase("utc"), (rows,), (aim,))


class TestPosesAtThePhotos:
    TIMES_S = np.cumsum(np.random.default_rng(4).uniform(2.6, 5.0, 15)).round(2)

    @pytest.mark.parametrize("source", [UNIX_NAME, "exif+offset"])
    def test_the_same_times_are_exact(self, source: str) -> None:
        found = placed(photos(self.TIMES_S, time_source=source), table(self.TIMES_S))
        assert_at(found, true_m(self.TIMES_S))
        assert found.clocks[0]["sigma_s"] == 0.001

    @pytest.mark.slow
    @pytest.mark.parametrize("phase_s", [0.0, 0.3, 0.95])
    def test_some_photos_of_a_regular_table(self, phase_s: float) -> None:
        time_s = 4.0 * np.arange(25) + phase_s
        records = photos(np.floor(time_s[5:15]), time_source="exif+offset")
        # A clock that was set by hand may be 4 s off.
        with pytest.raises(MissingInformationError, match="several offsets fit"):
            placed(records, table(time_s))
        found = placed(records, table(time_s), clock_offset_s=0.1)
        assert_at(found, true_m(time_s[5:15]))

    def test_rows_are_found_by_a_wrong_clock_with_whole_seconds(self) -> None:
        assert_at(placed(photos(np.floor(self.TIMES_S), 3637.0), table(self.TIMES_S)), true_m(self.TIMES_S))

    @pytest.mark.parametrize(("source", "digits"), [("exif+offset", 1), (UNIX_NAME, 0)])
    def test_a_coarse_clock_meets_a_regular_track_by_chance(self, source: str, digits: int) -> None:
        times = photo_times(photos(shots().round(digits), time_source=source))
        assert match_same_clock(times, select_streams(table(np.arange(1000) / 10.0)), None) is None

    def test_only_a_rounded_time_is_beside_its_sample(self) -> None:
        track = select_streams(table(self.TIMES_S)).track
        assert track is not None
        for off_ms, known in ((-0.5, True), (0.5, True), (20.0, False)):
            assert find_brackets(track, track.time_ns + round(off_ms * 1e6)).known.tolist() == [known] * 15

    @pytest.mark.parametrize(
        ("name", "after_s"),
        [
            ("1717228800.250000", 0.25),
            ("cam0_1717228800250", 0.25),
            ("1717228800250000123", 0.25),
            ("1717228801_2", 1.0),
            ("1000012345", None),
            ("17172288002", None),
        ],
    )
    def test_unix_times_in_names(self, tmp_path: Path, name: str, after_s: float | None) -> None:
        Image.new("L", (64, 48)).save(tmp_path / f"{name}.jpg")
        time = read_photo(str(tmp_path / f"{name}.jpg")).time
        assert (time and (time - BEGIN).total_seconds()) == after_s


@pytest.mark.parametrize(("last_deg", "is_known"), [(-90.0, True), (-60.0, False)])
def test_a_gimbal_that_reports_seldom_has_not_moved_between_equal_samples(last_deg: float, is_known: bool) -> None:
    q_wxyz = np.array([attitudes(pitch_deg=pitch_deg).q_wxyz[0] for pitch_deg in (-90.0, last_deg)])
    gimbal = attitudes("gimbal", time_ns=ns([0.0, 30.0]), q_wxyz=q_wxyz)
    assert find_brackets(gimbal, ns([12.0])).known.tolist() == [is_known]

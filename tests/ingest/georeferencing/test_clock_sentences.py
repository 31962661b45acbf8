"""The clock of a camera gets one sentence: a note if its match is sound, or else a warning with a remedy."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos
from epitransfer.pipeline.inputs.readers.flight_log import ExposureStream
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from tests.support.flights import epitransfer
from tests.support.real_data import optional
from tests.support.scenes.logged_strip import HOME, SPEED_M_S, along, enu, log, ns, photos, placed, shots

TRIGGERS = ExposureStream("CAM", ns(shots()), np.arange(20), feedback=False, sigma_s=0.05)
CLOCK = "the clock of the camera A B is"


def warning(found: GeoreferencedPhotos) -> str:
    assert not found.sound_clocks
    (text,) = found.notes
    return text


def tagged(time_s: np.ndarray, slow_s: float) -> list[PhotoRecord]:
    places = np.column_stack(HOME.geodetic_from_enu(along(time_s)))
    return [
        replace(record, position=PhotoPosition(place[0], place[1], "exif position"))
        for record, place in zip(photos(time_s, slow_s), places, strict=True)
    ]


@pytest.mark.parametrize(
    ("slow_s", "utc", "state"),
    [(37.0, True, "37.0 s slow"), (-7200.0, True, "7200.0 s fast"), (37.0, False, "matched to flight.BIN")],
)
def test_a_match_by_triggers_is_one_note(slow_s: float, utc: bool, state: str) -> None:
    found = placed(photos(shots(), slow_s), log(utc=utc, exposures=(TRIGGERS,)))
    assert not found.notes
    assert list(found.sound_clocks) == [
        f"{CLOCK} {state}, by 20 camera events in the log; the photos get their times in the log"
    ]


def test_a_right_clock_is_not_mentioned() -> None:
    found = placed(photos(shots(), 0.2), log(exposures=(TRIGGERS,)))
    assert not found.notes
    assert not found.sound_clocks


def test_two_logs_of_one_flight_give_one_sentence() -> None:
    found = placed(photos(shots(), 37.0), log(attitudes=()), replace(log(attitudes=()), location="flight.tlog"))
    assert len(found.clocks) == 2
    assert len(found.sound_clocks) == 1


def test_a_match_by_position_tags_asks_for_triggers() -> None:
    text = warning(placed(tagged(shots(), 37.0), log(exposures=())))
    assert text.startswith(f"{CLOCK} taken to be 37.0 s slow, but only the positions in the photos show that")
    assert text.endswith("let the autopilot log the camera's triggers")
    assert not placed(tagged(shots(), 37.0), log(exposures=(TRIGGERS,))).notes


def test_an_unchecked_clock_asks_for_its_offset_which_corrects_the_positions() -> None:
    records, source = photos(shots(), 5.0, time_source="exif+offset"), log(exposures=())
    with pytest.raises(MissingInformationError) as error:
        placed(records, source)
    assert "give the difference with decimals as ingest.clock_offset_s" in error.value.hint
    measured = placed(photos(shots(), 5.2), source, clock_offset_s=5.2)
    assert enu(measured.records[0]) == pytest.approx(along(shots())[0], abs=0.01)
    assert measured.records[0].timing.position_m[1] == pytest.approx(0.4 * SPEED_M_S, rel=0.02)
    # Whole seconds may be 12 s off, and a straight strip does not show that.
    found = placed(records, source, clock_offset_s=5.0)
    assert 3.0 * found.records[0].timing.position_m[1] == pytest.approx(12.0 * SPEED_M_S, rel=0.02)
    assert re.search(r"5\.0 s slow, .*: photograph a clock that shows UTC", warning(found))


def test_events_that_do_not_fit_cast_doubt_on_the_log() -> None:
    others = ExposureStream("CAM", ns([1.0, 2.3, 7.7, 9.1]), np.arange(4), feedback=True, sigma_s=0.001)
    text = warning(placed(photos(shots(), 37.0), log(exposures=(others,)), clock_offset_s=37.0))
    assert "the camera events in the log do not confirm that: check that the log is that of this flight" in text


@pytest.mark.real
@pytest.mark.parametrize("log", ["flight.BIN", "flight.tlog"])
def test_the_clock_of_a_camera_without_a_hot_shoe_is_one_note(shared: Path, tmp_path: Path, log: str) -> None:
    case = optional(shared / "cases/flights/ardupilot_nadir_grid")
    inputs = "--photos", case / "photos", "--logs", case / log, "--camera", case / "camera.yaml"
    done = epitransfer("run", *inputs, "--out", tmp_path / "run", "--jobs", "1", "--to", "ingest")
    assert done.returncode == 0, done.stderr
    (line,) = (line for line in done.stderr.splitlines() if "clock" in line.replace(str(tmp_path), ""))
    found = re.fullmatch(r"note: the clock of the camera .* is (\S+) s slow, by 26 camera events .*", line)
    assert found
    # The simulated camera is 37 s slow.
    assert float(found[1]) == pytest.approx(37.0, abs=0.5)

"""Whole runs from photos and the log of an autopilot, against the true points."""

import numpy as np
import pyarrow.parquet as pq
import pytest

from tests.support.flights import epitransfer
from tests.support.real_data import optional
from tests.support.scenes.autopilot_flights import CopterFlight, Equipment

pytestmark = pytest.mark.slow


def test_an_orbit_with_late_rtk_fixes_on_the_second_port(tmp_path):
    """The fixes are 80 ms later than the firmware assumes. That is 0.4 m, and would turn the map by 0.8 deg."""
    flight = CopterFlight.fly("orbit", 0)
    flight.write_photos(tmp_path / "photos")
    sources = ["--photos", tmp_path / "photos", *Equipment(port=1, delay_s=0.2).write_inputs(flight, tmp_path, 0)]
    done = epitransfer("run", *sources, "--out", tmp_path / "run", "--to", "fuse", "--jobs", "1")
    assert "note: the positions of flight.BIN come from the fixes of GPS[1]" in done.stderr
    assert "warning" not in done.stderr
    off_m, sigma_m = flight.measure_errors(tmp_path / "run")
    assert (np.mean(np.abs(off_m) < 2.0 * sigma_m, axis=0) > 0.85).all()
    assert (np.median(sigma_m, axis=0) < 0.12).all()


@pytest.mark.real
@pytest.mark.parametrize(("source", "height_m", "sigma_m"), [("auto", 630.0, 0.18), ("filter", 631.6, 1.6)])
def test_the_setting_chooses_the_source(shared, tmp_path, source, height_m, sigma_m):
    """Neither the place of the antenna (15 cm) nor that of the camera (10 cm) is known."""
    case = optional(shared / "cases/flights/ardupilot_rtk_barometric_height")
    sources = ["--photos", case / "photos", "--logs", case / "flight.BIN", "--camera", case / "camera.yaml"]
    settings = ["--set", "ingest.mount.pitch_deg=-90", "--set", f"ingest.position_source={source}"]
    assert epitransfer("run", *sources, *settings, "--out", tmp_path / "run", "--to", "ingest").returncode == 0
    frames = pq.read_table(tmp_path / "run" / "frames.parquet")
    assert np.mean(frames["height_m"]) == pytest.approx(height_m, abs=0.25)
    assert np.median(frames["sigma_up_m"]) == pytest.approx(sigma_m, rel=0.1)


def test_the_setting_is_named_if_no_log_can_use_it(small_flight, tmp_path):
    words = ["--photos", small_flight / "photos", "--set", "ingest.position_source=receiver", "--to", "ingest"]
    assert "warning: ingest.position_source is not used" in epitransfer("run", *words, "--out", tmp_path / "r").stderr

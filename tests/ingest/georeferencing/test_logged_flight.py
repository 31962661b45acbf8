"""The example flight from bare photos and every kind of log: exposures and poses as from the tagged photos."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.example.example import CLOCK_ERROR_S
from epitransfer.pipeline.example.flight import LEVER_ARM_M
from epitransfer.pipeline.example.site import UNDULATION_M
from tests.support.files import flight_logs
from tests.support.ingesting import Recorder, ingest


@pytest.fixture(scope="module")
def logs(small_flight: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    return flight_logs.write_logs(small_flight, tmp_path_factory.mktemp("logs"))


@pytest.fixture(scope="module")
def tagged(small_flight: Path) -> Recorder:
    return ingest(small_flight / "photos", height_datum="navd88", geoid=UNDULATION_M)


def earth_centred(found: Recorder) -> dict[str, Floats]:
    """Camera centres by frame_id, ECEF m."""
    origin = EnuFrame(**found.known["origin"])
    return {
        row["frame_id"]: origin.ecef_from_enu(np.array([row["east_m"], row["north_m"], row["up_m"]]))
        for row in found.rows("frames")
        if row["usable"]
    }


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["bin", "ulg", "tlog", "mcap", "ros2"])
def test_a_log_places_photos_without_tags(
    kind: str, logs: dict[str, Path], small_flight: Path, tagged: Recorder
) -> None:
    # Bags have the lever arm in their transforms.
    mount = {} if kind in flight_logs.BAGS else {"lever_arm_m": LEVER_ARM_M}
    found = ingest(small_flight / "bare", logs=str(logs[kind]), camera=str(small_flight / "camera.yaml"), mount=mount)
    said = "\n".join(found.warnings)
    assert "1 photo in the log, but not among your files: DJI_0002" in said
    assert "2 exposures in the log without a photo" in said
    frames = found.rows("frames")
    assert [(row["usable"], row["time_source"]) for row in frames] == [(True, "log event")] * 5
    assert flight_logs.time_errors(found.tables["frames"], flight_logs.true_times(small_flight)).max() < 0.001
    clocks = {row["source"]: row for row in found.rows("clocks")}
    assert len(clocks) == 2
    assert clocks["photos"]["offset_s"] == pytest.approx(-CLOCK_ERROR_S, abs=0.01)
    assert clocks["photos"]["anchors"] == 5
    assert clocks["photos"]["residual_s"] < 0.002
    stills, logged = earth_centred(tagged), earth_centred(found)
    # Two samples' rounding of 1e-7 deg at most; the lever arm alone is 0.22 m.
    assert max(np.linalg.norm(stills[name] - logged[name]) for name in logged) < 0.015
    # Without a feedback pin, autopilots log trigger commands.
    commands = kind in {"ulg", "tlog"}
    assert ("triggers" in clocks["photos"]["method"]) == commands
    assert "clock" not in said
    # PX4 logs the latest attitude of the gimbal, ArduPilot ten per second.
    tolerance_deg = {"ulg": 0.03, "bin": 0.01}.get(kind, 0.002)
    own = {row["frame_id"]: row for row in tagged.rows("frames")}
    for row in frames:
        for angle in ("yaw_deg", "pitch_deg", "roll_deg"):
            assert row[angle] == pytest.approx(own[row["frame_id"]][angle], abs=tolerance_deg)
        assert row["height_datum"] == "ellipsoidal"
        sigmas_m = [np.hypot(one["own_sigma_east_m"], one["own_sigma_north_m"]) for one in (row, own[row["frame_id"]])]
        # 50 ms at 2.5 m/s.
        assert sigmas_m[0] == pytest.approx(np.hypot(sigmas_m[1], 0.125 * commands), abs=0.004)


@pytest.mark.slow
def test_the_attitude_of_a_log_does_not_get_the_sigmas_of_the_tags(
    logs: dict[str, Path], small_flight: Path, tagged: Recorder
) -> None:
    """Otherwise the mount would count as exact, and one strip would roll by its error with a sigma of 0.1 deg."""
    assert max(row["sigma_roll_deg"] for row in tagged.rows("frames")) < 0.1
    found = ingest(small_flight / "bare", logs=str(logs["bin"]), camera=str(small_flight / "camera.yaml"))
    assert min(row["sigma_roll_deg"] for row in found.rows("frames")) >= 1.0


@pytest.mark.costly
def test_three_logs_of_one_flight_are_no_rivals(logs: dict[str, Path], small_flight: Path) -> None:
    names = [str(logs[kind]) for kind in ("tlog", "ulg", "bin")]
    found = ingest(small_flight / "bare", logs=names, camera=str(small_flight / "camera.yaml"))
    assert flight_logs.time_errors(found.tables["frames"], flight_logs.true_times(small_flight)).max() < 0.001
    # Only this one has the feedback of the camera.
    clock = next(row for row in found.rows("clocks") if row["source"] == "photos")
    assert clock["method"].startswith("flight.BIN")

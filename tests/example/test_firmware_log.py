"""The example's log beside one that ArduCopter 4.6.2 wrote, message by message. pymavlink reads both."""

from collections import defaultdict

import numpy as np
import pandas as pd
import pytest
from pymavlink.DFReader import DFReader_binary

from epitransfer.pipeline.example.dataflash_log import MESSAGES, encode_dataflash
from tests.support.files.recordings import record_flight
from tests.support.real_data import optional

pytestmark = [pytest.mark.real, pytest.mark.slow]


def read_tables(path):
    rows, reader = defaultdict(list), DFReader_binary(str(path))
    while (message := reader.recv_match(type=[*MESSAGES])) is not None:
        rows[message.get_type()].append(message.to_dict())
    reader.close()
    return {name: pd.DataFrame(some) for name, some in rows.items()}


@pytest.fixture(scope="module")
def logs(shared, tmp_path_factory):
    """The example's; the firmware's with servos and a hot shoe; the firmware's with barometric heights."""
    (path := tmp_path_factory.mktemp("log") / "flight.BIN").write_bytes(encode_dataflash(record_flight(24)))
    real = (shared / f"cases/flights/ardupilot_{name}/flight.BIN" for name in ("servo_gimbal", "nadir_grid"))
    return [read_tables(one) for one in (path, *map(optional, real))]


def at(table, column, time_us):
    return np.interp(time_us, table.TimeUS, table[column])


def test_formats_and_parameters(logs):
    ours, real = (log["FMT"].drop_duplicates("Name").set_index("Name") for log in logs[:2])
    columns = ["Format", "Columns", "Length"]
    assert ours[columns].equals(real.loc[ours.index, columns])
    assert set(logs[0]["PARM"].Name) <= set(logs[1]["PARM"].Name)


def test_the_fixes_are_behind_the_filter(logs):
    """In the two logs whose antenna is at the origin of the body."""
    shifts_s, behind_s = np.arange(0.0, 0.2, 0.002), []
    for log in logs[::2]:
        gps, pos, arrival_us = log["GPS"], log["POS"], 1e3 * log["GPA"].SMS
        misfits = [sum(np.var(gps[k] - at(pos, k, arrival_us - 1e6 * s)) for k in ("Lat", "Lng")) for s in shifts_s]
        behind_s.append(shifts_s[np.argmin(misfits)])
    assert behind_s[0] == pytest.approx(behind_s[1], abs=0.01)


def test_delays_of_the_logger_and_the_hot_shoe(logs):
    ours_us, real_us = (
        (np.median(log["GPS"].TimeUS - 1e3 * log["GPA"].SMS), np.median(log["CAM"].TimeUS - log["TRIG"].TimeUS))
        for log in logs[:2]
    )
    assert ours_us == pytest.approx(real_us, abs=5_000)


def test_the_filter_follows_the_barometer_and_not_the_receiver(logs):
    for log in logs[::2]:
        assert log["PARM"].set_index("Name").Value["EK3_SRC1_POSZ"] == 1.0
        above_m = log["GPS"].Alt - at(log["POS"], "Alt", log["GPS"].TimeUS)
        assert 0.1 < np.std(above_m) < log["GPA"].VAcc.median()


def test_servos_report_their_angles_to_the_airframe(logs):
    for log in logs[:2]:
        both = log["MNT"].merge(log["ATT"], on="TimeUS", suffixes=("", "Body"))
        # The firmware's roll servo reaches its stop at times.
        assert np.median(np.abs(both.Pitch + both.PitchBody - both.DPitch)) < 0.1
        assert np.median(np.abs(both.Roll + both.RollBody - both.DRoll)) < 0.15
        assert np.abs((both.YawE - both.YawB - both.Yaw + 180.0) % 360.0 - 180.0).max() < 0.01
        assert {*log["CAM"].TimeUS, *log["TRIG"].TimeUS} <= {*log["MNT"].TimeUS}


def test_camera_events_have_the_latest_fix(logs):
    for log in logs[:2]:
        cam, gps = log["CAM"], log["GPS"].set_index("GMS")
        assert np.abs(cam.GPSAlt.to_numpy() - gps.Alt[cam.GPSTime].to_numpy()).max() < 0.011

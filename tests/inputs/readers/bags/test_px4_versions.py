"""`SensorGps` of each release of PX4, in a bag without definitions. CDR aligns numbers as C does."""

import sqlite3
import struct
from contextlib import closing

import pytest

from epitransfer.pipeline.inputs.readers.log_formats import read_log
from tests.support.files.bag_files import write_folder

DEGREES = "dddd", (47.5, 8.25, 400.0, 448.0)
INTEGERS = "iiii", (475_000_000, 82_500_000, 400_000, 448_000)
# By release: the position, the states after the indicator of jamming, and what follows the number of satellites.
LAYOUTS = {
    "1.14": (INTEGERS, "B", "ffffB"),
    "1.15": (DEGREES, "B", "ffffB?B"),
    "1.17": (DEGREES, "BB", "IffffB?B"),
    "1.18": (DEGREES, "BB", "IffffB?Bfff"),
}
START_US = 1_717_000_000 * 10**6


def zeros(codes):
    return codes, [0] * len(codes)


def pack_fix(release, time_us):
    position, states, ending = LAYOUTS[release]
    parts = [
        ("QQI", (time_us, time_us, 1)),
        position,
        ("ffBff", (0.1, 0.1, 6, 0.25, 0.5)),
        zeros(f"ffiHBi{states}fffff?i"),
        ("QB", (time_us, 20)),
        zeros(ending),
    ]
    layout = "".join(codes for codes, _ in parts)
    return b"\0\1\0\0" + struct.pack(layout, *(value for _, values in parts for value in values))


@pytest.mark.parametrize("release", LAYOUTS)
def test_the_fixes_of_each_release_are_read(tmp_path, release):
    path = write_folder(tmp_path / "bag", []) / "bag.db3"
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("DROP TABLE message_definitions")
        topic = "/fmu/out/vehicle_gps_position", "px4_msgs/msg/SensorGps"
        database.execute("INSERT INTO topics VALUES (1, ?, ?, 'cdr', '', '')", topic)
        for time_us in range(START_US, START_US + 10**6, 200_000):
            database.execute(
                "INSERT INTO messages VALUES (NULL, 1, ?, ?)", (1000 * time_us, pack_fix(release, time_us))
            )
    (fixes,) = read_log(str(path)).positions
    assert len(fixes.time_ns) == 5
    assert fixes.latitude_deg == pytest.approx(47.5)
    assert fixes.longitude_deg == pytest.approx(8.25)
    assert fixes.amsl_m == pytest.approx(400.0)
    assert fixes.ellipsoidal_m == pytest.approx(448.0)

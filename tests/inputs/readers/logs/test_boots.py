"""Files with several boots: each is read as if it had a file of its own."""

import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.example.dataflash_log import encode_dataflash
from epitransfer.pipeline.example.flight import SimulatedLog
from epitransfer.pipeline.ingest.inspection import describe
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from tests.support.files.photo_files import exif_block, write_photo
from tests.support.files.recordings import record_flight
from tests.support.files.simulated_tlog import encode_tlog
from tests.support.files.simulated_ulog import encode_ulog
from tests.support.files.tlog_files import Link
from tests.support.ingesting import ingest


def encode_tum(flight: SimulatedLog) -> bytes:
    return "".join(f"{s:.3f} {k} 0 0 0 0 0 1\n" for k, s in enumerate(flight.position_s)).encode()


def encode_airdata(flight: SimulatedLog) -> bytes:
    rows = (f"{1000 * s:.0f},{47 + k * 1e-6},8,30\n" for k, s in enumerate(flight.position_s))
    return ("time(millisecond),latitude,longitude,height_above_takeoff(meters)\n" + "".join(rows)).encode()


@pytest.fixture(scope="module")
def flights() -> list[SimulatedLog]:
    first, second = record_flight(8), record_flight(6)
    return [first, replace(second, boot_utc_ns=second.boot_utc_ns + 1500 * 10**9)]


@pytest.mark.slow
@pytest.mark.parametrize("encode", [encode_tlog, encode_dataflash, encode_ulog, encode_tum, encode_airdata])
def test_joined_files_are_read_as_each_alone(tmp_path: Path, flights: list[SimulatedLog], encode) -> None:
    path, alone, parts = tmp_path / "log", [], [encode(flight) for flight in flights]
    for data in parts:
        path.write_bytes(data)
        alone.append(read_log(str(path)))
    path.write_bytes(b"".join(parts))
    boots = read_log(str(path)).boots
    assert [boot.name for boot in boots] == [f"{path} (boot 1)", f"{path} (boot 2)"]
    for boot, expected in zip(boots, alone, strict=True):
        np.testing.assert_array_equal(boot.time_base.anchor_utc_ns, expected.time_base.anchor_utc_ns)
        for kind in ("positions", "attitudes", "exposures", "poses"):
            for one, other in zip(getattr(boot, kind), getattr(expected, kind), strict=True):
                np.testing.assert_array_equal(one.time_ns, other.time_ns)
    assert [boot["boot"] for boot in describe(str(path))[0]["boots"]] == [1, 2]


def test_a_repeated_beginning_is_no_boot(tmp_path: Path, flights: list[SimulatedLog]) -> None:
    data = encode_dataflash(flights[0])
    at = data.index(b"\xa3\x95", len(data) // 2)
    (tmp_path / "a.BIN").write_bytes(data[:at] + data[:89] + data[at:])
    (log,) = read_log(str(tmp_path / "a.BIN")).boots
    assert len(log.positions[0].time_ns) == len(flights[0].position_s)


def test_a_table_in_falling_order_has_one_boot(tmp_path: Path) -> None:
    (tmp_path / "a.tum").write_text("".join(f"{s} {s} 0 0 0 0 0 1\n" for s in range(200, 0, -10)))
    (log,) = read_log(str(tmp_path / "a.tum")).boots
    assert len(log.poses[0].time_ns) == 20


@pytest.mark.costly
@pytest.mark.parametrize("wanted", [[0], [1], [0, 1]])
def test_photos_get_the_poses_of_their_boot(tmp_path: Path, wanted: list[int]) -> None:
    link, shots = Link(), [(11, 14, 19, 21, 28, 30, 36), (12, 18, 20, 23, 31, 35)]
    for boot, times_s in enumerate(shots):
        for at_s in range(8, 50 - 10 * boot):
            link.heartbeat(at_s)
            link.system_time(at_s)
            link.attitude(at_s)
            link.position(at_s, lat=450_000_000 + 500 * at_s, lon=70_000_000 + 3000 * boot)
        for k, at_s in enumerate(times_s):
            link.send("camera_trigger", at_s, time_usec=at_s * 10**6, seq=k)
            if boot in wanted:
                exif = exif_block(place=None, taken=f"2023:11:14 22:{14 + 5 * boot}:{at_s}")
                write_photo(tmp_path / f"{boot}{k}.jpg", exif=exif, colour=(at_s, 99 * boot, 0))
        link.boot_us += 300 * 10**6
    (tmp_path / "day.tlog").write_bytes(link.data)
    found = ingest(tmp_path, logs=str(tmp_path / "day.tlog"), mount={"pitch_deg": -90})
    places = [(row["latitude_deg"], row["longitude_deg"]) for row in found.rows("frames")]
    np.testing.assert_allclose(
        places, [(45 + 5e-5 * s, 7 + 3e-4 * b) for b in wanted for s in shots[b]], atol=1e-6, rtol=0
    )
    unused = re.findall(r"boot (\d)\) is not used", " ".join(found.warnings))
    assert unused == [str(boot + 1) for boot in (0, 1) if boot not in wanted]

"""ULog files, written message by message."""

import struct
from pathlib import Path

from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.logs.ulog import read
from tests.support.fuzzing import check

MAGIC = b"ULog\x01\x12\x35\x01" + bytes(8)
GPS_OLD = (
    "uint64_t timestamp;uint64_t time_utc_usec;int32_t lat;int32_t lon;int32_t alt;int32_t alt_ellipsoid;"
    "float eph;float epv;int32_t timestamp_time_relative;uint8_t fix_type;uint8_t[3] _padding0;"
)
GLOBAL = "uint64_t timestamp;double lat;double lon;float alt;uint8_t lat_lon_reset_counter;uint8_t alt_reset_counter;"
ATTITUDE = "uint64_t timestamp;float[4] q;uint8_t quat_reset_counter;"
GIMBAL = "uint64_t timestamp;uint16_t device_flags;float[4] q;"
CAPTURE = "uint64_t timestamp;uint32_t seq;int8_t result;"
TRIGGER = "uint64_t timestamp;uint32_t seq;bool feedback;"
S = 1_000_000


def message(kind: str, content: bytes) -> bytes:
    return struct.pack("<HB", len(content), ord(kind)) + content


def log_of(topics: dict[str, tuple[str, str, list[tuple]]], extra: bytes = b"") -> bytes:
    """A ULog of topics given as (definition, struct code, records)."""
    names = [label.partition("#")[0] for label in topics]
    instances = [int(label.partition("#")[2] or 0) for label in topics]
    formats = dict(zip(names, (definition for definition, _, _ in topics.values()), strict=True))
    out = [MAGIC, extra, *(message("F", f"{name}:{text}".encode()) for name, text in formats.items())]
    for number, (name, instance) in enumerate(zip(names, instances, strict=True)):
        out.append(message("A", struct.pack("<BH", instance, number) + name.encode()))
    for number, (_, code, rows) in enumerate(topics.values()):
        out += [message("D", struct.pack("<H", number) + struct.pack(f"<{code}", *row)) for row in rows]
    return b"".join(out)


def read_bytes(folder: Path, data: bytes) -> FlightLog:
    path = folder / "flight.ulg"
    path.write_bytes(data)
    log = read(str(path))
    check(log)
    return log


def gps_row(second: float, **changed: float) -> tuple:
    row = {
        "timestamp": int(second * S), "utc": 1_700_000_000 * S + int(second * S) - 120_000, "lat": 473_000_000,
        "lon": 85_000_000, "alt": 400_000, "ellipsoid": 447_500, "eph": 0.8, "epv": 1.1, "relative": 0, "fix": 3,
    } | changed  # fmt: skip
    return (*row.values(), b"")

"""A log of one straight strip, and bare photos along it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import (
    ned_from_frd,
    quaternion_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount, select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos, LogStamp, georeference
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    ExposureStream,
    FlightLog,
    PositionStream,
    TimeBase,
)
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

NS = 1_000_000_000
HOME = EnuFrame(47.0, 8.0, 400.0)
BEGIN = datetime(2024, 6, 1, 8, 0, 0, tzinfo=UTC)
BEGIN_NS = int(BEGIN.timestamp()) * NS
SPEED_M_S = 4.0
DOWN = Mount((0.0, float(np.radians(-90.0)), 0.0))


def ns(seconds: Floats | Sequence[float]) -> np.ndarray:
    return np.rint(np.asarray(seconds) * NS).astype(np.int64)


def along(time_s: Floats) -> Floats:
    """Where the antenna is: north at 4 m/s, 50 m up, ENU of home."""
    return np.column_stack([np.zeros(len(time_s)), SPEED_M_S * time_s, np.full(len(time_s), 50.0)])


def positions(duration_s: float = 120.0, hz: float = 10.0, **changes: object) -> PositionStream:
    time_s = np.arange(0.0, duration_s, 1.0 / hz)
    latitude, longitude, height = HOME.geodetic_from_enu(along(time_s))
    n = len(time_s)
    made = PositionStream(
        "POS", ns(time_s), latitude, longitude, height, height - 48.0, np.full(n, 50.0), np.full(n, np.nan),
        np.full(n, 0.4), np.full(n, 0.6), np.zeros(n, np.int64), fused=True,
    )  # fmt: skip
    return replace(made, **changes)


def attitudes(
    of: str = "vehicle", frame: str = "ned", yaw_deg: float = 0.0, pitch_deg: float = 0.0, **c: object
) -> AttitudeStream:
    time_s = np.arange(0.0, 120.0, 0.1)
    q = quaternion_from_rotation(ned_from_frd(np.radians(yaw_deg), np.radians(pitch_deg), 0.0))
    made = AttitudeStream(
        "MNT" if of == "gimbal" else "ATT", ns(time_s), np.tile(q, (len(time_s), 1)), of, frame,  # type: ignore[arg-type]
        np.zeros(len(time_s), np.int64),
    )  # fmt: skip
    return replace(made, **c)


def shots(count: int = 20) -> Floats:
    """Exposures, s since boot: every two seconds, with a turn."""
    time_s = 20.123 + 2.0 * np.arange(count)
    time_s[count * 3 // 5 :] += 11.0
    return time_s


def log(*, utc: bool = True, **parts: object) -> FlightLog:
    base = TimeBase("boot", ns([0.0, 60.0]), BEGIN_NS + ns([0.0, 60.0]), source="GPS") if utc else TimeBase("boot")
    given = {
        "positions": (positions(),),
        "attitudes": (attitudes(),),
        "exposures": (ExposureStream("CAM", ns(shots()), np.arange(1, 21), feedback=True, sigma_s=0.001),),
        **parts,
    }
    return FlightLog("flight.BIN", "test log", {}, base, **given)  # type: ignore[arg-type]


def photos(time_s: Floats, offset_s: float = 0.0, **changes: object) -> list[PhotoRecord]:
    """Bare photos that show `time_s` since boot, less an offset."""
    made = [
        PhotoRecord(
            f"DJI_{k + 1:04d}.JPG", f"DJI_{k + 1:04d}", width=4000, height=3000, make="A", model="B",
            time=BEGIN + timedelta(seconds=float(t) - offset_s), time_source="exif (zone unknown)",
            pose_problem="no GPS position",
        )
        for k, t in enumerate(time_s)
    ]  # fmt: skip
    return [replace(record, **changes) for record in made]


def placed(
    records: Sequence[PhotoRecord], *logs: FlightLog, mount: Mount = DOWN, clock_offset_s: float | None = None,
    stamps: dict[str, LogStamp] | None = None, y_up: bool = False, pose_topic: str | None = None,
) -> GeoreferencedPhotos:  # fmt: skip
    lines = [select_streams(item, None, pose_topic, mount=mount, y_up=y_up) for item in logs]
    return georeference(records, lines, stamps or {}, clock_offset_s)


def enu(record: PhotoRecord) -> Floats:
    assert record.position is not None
    assert record.ellipsoidal_m is not None
    return HOME.enu_from_geodetic(record.position.latitude_deg, record.position.longitude_deg, record.ellipsoidal_m)

"""One row per logged pose, before interpolation."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, float64, text, time_ns


def _nullable_number(name: str, unit: str, meaning: str, frame: str = "") -> Column:
    return float64(name, unit, meaning, frame=frame, nullable=True)


TRACKS = TableSchema(
    "tracks",
    2,
    "Logged positions and attitudes.",
    (
        text("source", "Source file; relative to the photo root if it is inside."),
        text("stream", "Kind of record: photo, mrk, or the message or topic of a log."),
        text("what", "The object with this pose: camera, vehicle, gimbal (with its reference frame), body."),
        time_ns("time", "Time in UTC, with the offset in `clocks`; null if the offset is unknown.", nullable=True),
        Column("log_ns", pa.int64(), "Time on the clock of the log; null for photos.", "ns", "", True),
        _nullable_number("latitude_deg", "deg", "Position, WGS 84."),
        _nullable_number("longitude_deg", "deg", "Position, WGS 84."),
        _nullable_number(
            "height_m", "m", "Logged height above `height_datum`; the most accurate one if there are several."
        ),
        text("height_datum", "Datum of height_m: ellipsoidal, amsl, takeoff, barometric, unknown."),
        _nullable_number("amsl_m", "m", "Height above mean sea level, from the geoid or barometer of the vehicle."),
        _nullable_number("above_takeoff_m", "m", "Height above home or take-off."),
        _nullable_number("barometric_m", "m", "Barometric height above the zero of the barometer."),
        *(_nullable_number(name, "m", "Position in a local frame.", "local") for name in ("x_m", "y_m", "z_m")),
        _nullable_number(
            "yaw_deg", "deg", "Logged yaw, clockwise; from true north if the attitude is relative to NED.", "NED"
        ),
        _nullable_number("pitch_deg", "deg", "Logged pitch.", "NED"),
        _nullable_number("roll_deg", "deg", "Logged roll.", "NED"),
        _nullable_number("qw", "1", "Attitude in a local frame, scalar part.", "local from child"),
        *(_nullable_number(name, "1", "Attitude in a local frame.", "local from child") for name in ("qx", "qy", "qz")),
    ),
)

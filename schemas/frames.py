"""One row per image, with its time and logged pose."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, flag, float64, text, time_ns


def pose_columns() -> tuple[Column, ...]:
    """Camera centre and attitude in ENU, for `frames` and `poses`."""
    return (
        float64("east_m", "m", "Camera centre, east of the flight's origin.", frame="ENU", nullable=True),
        float64("north_m", "m", "Camera centre, north of the flight's origin.", frame="ENU", nullable=True),
        float64("up_m", "m", "Camera centre, above the flight's origin.", frame="ENU", nullable=True),
        float64("qw", "1", "Attitude enu_from_cam, scalar part.", frame="ENU from camera RDF", nullable=True),
        float64("qx", "1", "Attitude enu_from_cam.", frame="ENU from camera RDF", nullable=True),
        float64("qy", "1", "Attitude enu_from_cam.", frame="ENU from camera RDF", nullable=True),
        float64("qz", "1", "Attitude enu_from_cam.", frame="ENU from camera RDF", nullable=True),
    )


def sigma_columns(part: str = "") -> tuple[Column, ...]:
    """Standard deviations of a pose: of the total error, for `frames` and `poses`, or of the part "own_"."""
    sigma = "One sigma of the total error"
    if part:
        sigma = "One sigma of the error part that is independent in each frame; the rest is common to the flight"
    return (
        float64(f"{part}sigma_east_m", "m", f"{sigma}, east.", frame="ENU", nullable=True),
        float64(f"{part}sigma_north_m", "m", f"{sigma}, north.", frame="ENU", nullable=True),
        float64(f"{part}sigma_up_m", "m", f"{sigma}, up.", frame="ENU", nullable=True),
        float64(f"{part}sigma_yaw_deg", "deg", f"{sigma}, about the down axis.", frame="NED", nullable=True),
        float64(f"{part}sigma_pitch_deg", "deg", f"{sigma}, about the camera's right axis.", nullable=True),
        float64(f"{part}sigma_roll_deg", "deg", f"{sigma}, about the level forward axis.", nullable=True),
    )


FRAMES = TableSchema(
    "frames",
    8,
    "Images with their logged poses.",
    (
        text("frame_id", "File name without extension; for repeated names, the shortest unique path."),
        text("image", "Path of the image, relative to ingest.photo_root in the manifest."),
        text("image_sha256", "SHA-256 of the image file."),
        text("camera_id", "The camera in `cameras`; empty if the image cannot be read."),
        time_ns("time", "Exposure time.", nullable=True),
        text(
            "time_source",
            "Source of time and time zone: utc_at_exposure, mrk, gps, exif+offset, exif+gps zone, exif (zone unknown), "
            "file name, file name (zone unknown), log event, log clock, log stamp, log name, header stamp",
        ),
        float64("latitude_deg", "deg", "Camera centre, WGS 84.", frame="EPSG:4979", nullable=True),
        float64("longitude_deg", "deg", "Camera centre, WGS 84.", frame="EPSG:4979", nullable=True),
        float64(
            "height_m",
            "m",
            "Camera centre above the ellipsoid if height_datum is ellipsoidal; otherwise the logged height.",
            nullable=True,
        ),
        text("height_datum", "Datum of height_m: ellipsoidal, takeoff, local or unknown."),
        float64("above_takeoff_m", "m", "Logged height above the take-off point.", nullable=True),
        float64("geoid_m", "m", "Geoid undulation that was added to the logged height.", nullable=True),
        *pose_columns(),
        float64("yaw_deg", "deg", "Optical axis, clockwise from true north.", frame="NED", nullable=True),
        float64(
            "pitch_deg", "deg", "Optical axis above the horizon; -90 looks straight down.", frame="NED", nullable=True
        ),
        float64("roll_deg", "deg", "Rotation about the optical axis, clockwise positive.", frame="NED", nullable=True),
        float64("velocity_east_m_s", "m/s", "Velocity of the drone, east.", frame="ENU", nullable=True),
        float64("velocity_north_m_s", "m/s", "Velocity of the drone, north.", frame="ENU", nullable=True),
        float64("velocity_up_m_s", "m/s", "Velocity of the drone, up.", frame="ENU", nullable=True),
        float64("turn_east_deg_s", "deg/s", "Rotation of the camera about east.", frame="ENU", nullable=True),
        float64("turn_north_deg_s", "deg/s", "Rotation of the camera about north.", frame="ENU", nullable=True),
        float64("turn_up_deg_s", "deg/s", "Rotation of the camera about up.", frame="ENU", nullable=True),
        *sigma_columns(),
        *sigma_columns("own_"),
        text("pose_source", "Source of position and attitude."),
        flag("usable", "Whether later stages use this image."),
        text("problem", "Why the image is not usable, or a possible problem; empty if there is none."),
        text(
            "fixed_pattern",
            "File with what is fixed in the image and is not matched: a sensor's pattern, a leg, a text, a mask.",
            nullable=True,
        ),
        text("other_lenses", "Photos of the other lenses at this exposure: JSON, SHA-256 by path.", nullable=True),
        float64(
            "sigma_delay_s",
            "s",
            "One sigma of the constant delay between exposure and logged position. Times the velocity, it is a part of "
            "the total sigmas. Null if the source does not state it.",
            nullable=True,
        ),
        float64(
            "own_sigma_delay_s",
            "s",
            "One sigma by which that delay differs in each frame. Times the velocity, it is a part of the own sigmas. "
            "Null like sigma_delay_s.",
            nullable=True,
        ),
        float64(
            "sigma_lever_arm_m",
            "m",
            "One sigma of the lever arm on each axis; a part of the total sigmas. Null like sigma_delay_s.",
            nullable=True,
        ),
        text("logged_source", "As pose_source, before the photos replaced any value.", nullable=True),
        flag("position_replaced", "Whether the position comes from the photos.", nullable=True),
        Column(
            "sortie",
            pa.int64(),
            "The photos of one camera on one take-off have one number, from 1. Null in earlier runs.",
            "1",
            nullable=True,
        ),
        float64(
            "sigma_drift_m",
            "m",
            "One sigma by which the receiver's fixes wander on each level axis, measured by its own velocities. "
            "Null if the log does not show it.",
            nullable=True,
        ),
        text("gyro_track", "The turns by which the rows of the image are corrected: JSON.", nullable=True),
    ),
)

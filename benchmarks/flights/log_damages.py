"""Errors that real logs have, planted in the tags of DJI photos. Each damage draws its size from a generator."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta

import numpy as np
from PIL.ExifTags import GPS, Base
from PIL.TiffImagePlugin import IFDRational

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files.tag_damages import EditedPhoto

Damage = Callable[[Sequence[EditedPhoto], np.random.Generator], None]
_HORIZON_DEG, _BAROMETER_DRIFT_M = 1.0, 3.0
# A receiver without corrections and a barometer: sigmas east, north and up of the offset, the drift and the noise.
_OFFSET_M, _DRIFT_M, _NOISE_M, _DRIFT_HOLDS_S = (1.5, 1.5, 0.5), (0.4, 0.4, 0.3), 0.05, 60.0
_COMPASS_DRIFT_DEG = 9.0
_EARTH_M = 6_371_000.0


def tilt_horizon(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """The gimbal's pitch is 1 deg off."""
    _add_pitch(photos, np.full(len(photos), _HORIZON_DEG * rng.choice((-1.0, 1.0))))


def tilt_horizon_with_heading(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """The pitch is 1 deg too high on the way out, and 1 deg too low on the way back."""
    yaw_rad = np.radians([read_photo(str(photo.path)).attitude.yaw_deg for photo in photos])
    _add_pitch(photos, _HORIZON_DEG * np.cos(yaw_rad - rng.choice(yaw_rad)))


def drift_barometer(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """The heights drift by 3 m from the first photo to the last."""
    time_s = _times(photos)
    _move(photos, np.outer(time_s / time_s.max(), (0.0, 0.0, _BAROMETER_DRIFT_M * rng.choice((-1.0, 1.0)))))


def shake_barometer(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """Each height has a noise of 1 m."""
    _move(photos, np.outer(rng.normal(size=len(photos)), (0.0, 0.0, 1.0)))


def shake_positions(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """Each position has a noise of 3 m along each axis."""
    _move(photos, rng.normal(0.0, 3.0, (len(photos), 3)))


def drift_compass(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """The yaw drifts by 9 deg from the first photo to the last."""
    time_s = _times(photos)
    for photo, added in zip(photos, _COMPASS_DRIFT_DEG * rng.choice((-1.0, 1.0)) * time_s / time_s.max(), strict=True):
        photo.change_xmp("GimbalYawDegree", lambda yaw_deg, added=added: yaw_deg + added)


def use_two_drones(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """Another drone flies the second half, 20 minutes later: its mount, its receiver and its barometer differ."""
    second = photos[len(photos) // 2 :]
    _add_pitch(second, np.full(len(second), 1.5 * rng.choice((-1.0, 1.0))))
    _move(second, np.tile(rng.normal(0.0, (1.0, 1.0, 1.0)), (len(second), 1)))
    turn_deg = 2.0 * rng.choice((-1.0, 1.0))
    for photo in second:
        photo.change_xmp("GimbalYawDegree", lambda yaw_deg: yaw_deg + turn_deg)
        photo.exif[Base.BodySerialNumber] = "second"
        photo.remove_xmp("UTCAtExposure")
        taken = datetime.strptime(photo.exif[Base.DateTimeOriginal], "%Y:%m:%d %H:%M:%S")  # noqa: DTZ007
        photo.exif[Base.DateTimeOriginal] = f"{taken + timedelta(minutes=20):%Y:%m:%d %H:%M:%S}"


def lose_rtk(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """RTK positions become those of plain GNSS."""
    time_s = _times(photos)
    alike = np.exp(-np.abs(time_s[:, None] - time_s) / _DRIFT_HOLDS_S)
    drift_m = rng.multivariate_normal(np.zeros(len(photos)), alike, 3).T * _DRIFT_M
    _move(photos, rng.normal(0.0, _OFFSET_M) + drift_m + rng.normal(0.0, _NOISE_M, drift_m.shape))
    for photo in photos:
        photo.remove_xmp(r"Rtk\w+|GPSXYAccuracy|GPSZAccuracy")


def misplace_photos(photos: Sequence[EditedPhoto], rng: np.random.Generator) -> None:
    """One position is 900 m off, one is 50 m too low, one 4 m too high, and two pitches are 3 deg off."""
    some = [photos[k] for k in rng.choice(len(photos), 5, replace=False)]
    _move(some[:3], np.array([(900.0, 0.0, 0.0), (0.0, 0.0, -50.0), (0.0, 0.0, 4.0)]))
    _add_pitch(some[3:], np.full(2, 3.0))


def _times(photos: Sequence[EditedPhoto]) -> Floats:
    times = [read_photo(str(photo.path)).time for photo in photos]
    return np.array([(time - min(times)).total_seconds() for time in times])


def _add_pitch(photos: Sequence[EditedPhoto], added_deg: Floats) -> None:
    for photo, added in zip(photos, added_deg, strict=True):
        photo.change_xmp("GimbalPitchDegree", lambda pitch_deg, added=added: pitch_deg + added)


def _move(photos: Sequence[EditedPhoto], shifts_m: Floats) -> None:
    """Adds east, north and up (n, 3) to the positions in EXIF and XMP."""
    for photo, (east_m, north_m, up_m) in zip(photos, shifts_m, strict=True):
        at = read_photo(str(photo.path)).position
        latitude = at.latitude_deg + np.degrees(north_m / _EARTH_M)
        photo.set_position(latitude, at.longitude_deg + np.degrees(east_m / _EARTH_M) / np.cos(np.radians(latitude)))
        photo.change_xmp("(?:Absolute|Relative)Altitude", lambda height_m, up_m=up_m: height_m + up_m)
        is_below = photo.gps.get(GPS.GPSAltitudeRef) == b"\1"
        altitude_m = float(photo.gps[GPS.GPSAltitude]) * (-1.0 if is_below else 1.0) + up_m
        photo.gps[GPS.GPSAltitude] = IFDRational(round(1000.0 * abs(altitude_m)), 1000)
        photo.gps[GPS.GPSAltitudeRef] = bytes([bool(altitude_m < 0.0)])


DAMAGES: dict[str, Damage] = {
    "horizon": tilt_horizon,
    "heading": tilt_horizon_with_heading,
    "barometer": drift_barometer,
    "compass": drift_compass,
    "gusts": shake_barometer,
    "drones": use_two_drones,
    "gnss": lose_rtk,
    "outliers": misplace_photos,
}

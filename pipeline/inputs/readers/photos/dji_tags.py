"""Position, height, attitude and time of a photo, from the tags of DJI and of the other `makers`."""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from functools import lru_cache

import numpy as np
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.geodesy.enu import M_PER_DEG
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, height_datum_from_crs
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, gimbal_angles, ned_from_frd
from epitransfer.pipeline.inputs.readers.flight_log import RTK_SIGMA_M
from epitransfer.pipeline.inputs.readers.gps_time import LEAP_SECONDS
from epitransfer.pipeline.inputs.readers.photos import makers
from epitransfer.pipeline.inputs.readers.photos.photo_tags import (
    Exif,
    Xmp,
    parse_numbers,
    plausible_date,
    positive_or_none,
    xmp_number,
)

RTK_SINGLE, RTK_FIXED = 16, 50
# In original photos, EXIF and XMP positions differ only by rounding, about 2e-8 deg.
_SAME_POSITION_DEG, _SAME_HEIGHT_M = 3e-7, 0.02
# An editor that rounds EXIF to these steps does not correct it.
_ROUNDING_DEG, _ROUNDING_M = (1e-6, 1e-4 / 60.0, 0.01 / 3600.0), (0.1, 1.0)
# Firmware may convert the radians of XMP with a rounded constant, which moves a position by up to metres. The Mavic 2
# Enterprise Advanced takes 57.2958 degrees for a radian; the others are as common in programs, but were not seen.
_ROUNDED_DEG_PER_RAD = (57.2958, 57.29578, 180.0 / 3.14159)
_LARGEST_FIX_ERROR_M = 25.0
_LATITUDE = ("GpsLatitude", "Latitude")
# "Longtitude" is DJI's spelling.
_LONGITUDE = ("GpsLongitude", "GpsLongtitude", "Longitude", "Longtitude")
_ATTITUDE_SIGMAS = ("Camera:IMUYawAccuracy", "Camera:IMUPitchAccuracy", "Camera:IMURollAccuracy")
# Largest relative difference between the aspect ratios of a photo and its original.
_SAME_SHAPE = 0.05
# A higher speed in the tags is a placeholder.
_FASTEST_M_S = 100.0
_CROP_EDGES = ("Left", "Top", "Right", "Bottom")
# A crop that keeps a smaller share of a side is a damaged tag.
_LEAST_CROP = 0.01
# The only edit in these viewers is rotation, after which the pixels no longer match the gimbal attitude.
_ROTATING_VIEWERS = ("windows photo viewer", "windows photo gallery", "windows picture and fax viewer")


class PositionTrust(IntEnum):
    """The sources of a position; the highest gives all three coordinates."""

    TAGS = 0
    MARK = 1
    CORRECTED_EXIF = 2
    NAMED_FILE = 3


@dataclass(frozen=True, slots=True)
class PhotoPosition:
    """Camera position, degrees on WGS 84, with the source tags and a warning."""

    latitude_deg: float
    longitude_deg: float
    source: str
    note: str = ""
    trust: PositionTrust = field(default=PositionTrust.TAGS, compare=False)
    raised_m: float = 0.0  # Corrected height minus that of the flight
    crs: str = ""  # Of latitude and longitude, if the tags name one
    is_doubted: bool = field(default=False, compare=False)  # By GpsStatus, which some drones also set with a fix


@dataclass(frozen=True, slots=True)
class PhotoAttitude:
    """Attitude of the optical axis, degrees from true north and horizon, with the source tags and a warning.

    `fixed_to_aircraft` is true for a camera without a gimbal on a fixed wing, whose attitudes are less accurate.
    `sigmas_deg` and its independent part `own_sigmas_deg` are those of yaw, pitch and roll, if known for this photo.
    """

    yaw_deg: float
    pitch_deg: float
    roll_deg: float
    source: str
    note: str = ""
    fixed_to_aircraft: bool = False
    sigmas_deg: tuple[float, float, float] | None = None
    own_sigmas_deg: tuple[float, float, float] | None = None


@dataclass(frozen=True, slots=True)
class PositionAccuracy:
    """DJI's RTK flag and the logged sigmas of the position, m."""

    rtk_flag: int | None = None
    sigma_east_m: float | None = None
    sigma_north_m: float | None = None
    sigma_up_m: float | None = None
    sigma_horizontal_m: float | None = None
    sigma_vertical_m: float | None = None

    @property
    def is_rtk(self) -> bool:
        """Whether the position comes from an RTK or PPK receiver."""
        sigma_m = self.sigma_vertical_m or self.sigma_horizontal_m or math.inf
        return (self.rtk_flag or 0) >= RTK_SINGLE or sigma_m < RTK_SIGMA_M


class UnusablePhotoError(ValueError):
    """A photo cannot be used; the text gives the reason and what to do."""


def _triple(xmp: Xmp, names: tuple[str, str, str]) -> tuple[float, float, float] | None:
    """The values of three tags that are only useful together."""
    first, second, third = (xmp_number(xmp, name) for name in names)
    return None if first is None or second is None or third is None else (first, second, third)


def read_position(exif: Exif, xmp: Xmp) -> PhotoPosition:
    """The camera's latitude and longitude. XMP and EXIF may each lack the sign, which then comes from the other."""
    if read_unsigned_position(exif, xmp):
        raise UnusablePhotoError(
            "the hemisphere is unknown (no GPSLatitudeRef or GPSLongitudeRef): add these tags, or give the positions "
            "with --logs FILE"
        )
    latitude = _apply_hemisphere(xmp_number(xmp, *_LATITUDE), exif.latitude_ref, "S")
    longitude = _apply_hemisphere(xmp_number(xmp, *_LONGITUDE), exif.longitude_ref, "W")
    found, source, corrected = (latitude, longitude), "xmp position", False
    if exif.latitude_deg is not None and exif.longitude_deg is not None:
        signs = _signed_position(xmp)
        given = (
            exif.latitude_deg if exif.latitude_ref or not signs else math.copysign(exif.latitude_deg, signs[0]),
            exif.longitude_deg if exif.longitude_ref or not signs else math.copysign(exif.longitude_deg, signs[1]),
        )
        corrected = _is_corrected(exif, xmp, given, found)
        if corrected or None in found or _has_rounded_radian(given, found):
            found, source = given, "corrected exif position" if corrected else "exif position"
    if found[0] is None or found[1] is None:
        raise UnusablePhotoError("no GPS position in EXIF or XMP: use the original files, or add a flight log")
    if abs(found[0]) < 1e-9 and abs(found[1]) < 1e-9:
        raise UnusablePhotoError("the GPS position is (0, 0), the receiver had no fix: remove the photo")
    if abs(found[0]) > 90.0 or abs(found[1]) > 180.0:
        raise UnusablePhotoError(f"impossible GPS position ({found[0]:.6f}, {found[1]:.6f}): use the original file")
    position = PhotoPosition(found[0], found[1], source, crs=xmp.tags.get("Camera:HorizCS", ""))
    if not corrected:
        return replace(position, is_doubted=xmp.tags.get("GpsStatus", "").lower() == "invalid")
    flown_m = xmp_number(xmp, "AbsoluteAltitude")
    raised_m = 0.0 if flown_m is None or exif.altitude_m is None else exif.altitude_m - flown_m
    pairs = zip((position.latitude_deg, position.longitude_deg), (latitude, longitude), strict=True)
    apart_m = M_PER_DEG * max((abs(new - old) for new, old in pairs if old), default=0.0)
    note = f"EXIF and XMP positions differ by {apart_m:.0f} m: EXIF is used" if apart_m > _LARGEST_FIX_ERROR_M else ""
    return replace(position, note=note, trust=PositionTrust.CORRECTED_EXIF, raised_m=raised_m)


def _signed_position(xmp: Xmp) -> tuple[float, float] | None:
    """Any position in XMP. Those of other makers than DJI may have fewer digits than EXIF."""
    latitude = xmp_number(xmp, *_LATITUDE, "skydio:Latitude", "sensefly:Latitude")
    longitude = xmp_number(xmp, *_LONGITUDE, "skydio:Longitude", "sensefly:Longitude")
    return (latitude, longitude) if latitude and longitude else None


def read_unsigned_position(exif: Exif, xmp: Xmp) -> tuple[float, float] | None:
    """Latitude and longitude without their signs, if no tag gives the hemisphere."""
    latitude, longitude = exif.latitude_deg, exif.longitude_deg
    if not latitude or not longitude or _signed_position(xmp):
        return None
    bare = [value for value, ref in ((latitude, exif.latitude_ref), (longitude, exif.longitude_ref)) if not ref]
    return (abs(latitude), abs(longitude)) if bare and min(bare) > 0.0 else None


def _is_corrected(exif: Exif, xmp: Xmp, given: tuple[float, float], flown: tuple[float | None, float | None]) -> bool:
    """Whether the position `given` in EXIF was changed after the flight. Programs for PPK leave XMP as it is."""
    if not any(given):
        return False
    pairs = [(new, old) for new, old in zip(given, flown, strict=True) if old is not None]
    if _differ(pairs, _SAME_POSITION_DEG, _ROUNDING_DEG) and not _has_rounded_radian(given, flown):
        return True
    flown_m = xmp_number(xmp, "AbsoluteAltitude")
    # Without RTK, the two heights of an original may come from different sensors.
    if not exif.altitude_m or flown_m is None or not read_position_accuracy(exif, xmp).is_rtk:
        return False
    # EXIF may have lost the sign with its GPSAltitudeRef.
    return _differ([(abs(exif.altitude_m), abs(flown_m))], _SAME_HEIGHT_M, _ROUNDING_M)


def _has_rounded_radian(given: tuple[float, float], flown: tuple[float | None, float | None]) -> bool:
    """Whether XMP differs from the position `given` in EXIF, but only by a rounded number of degrees per radian."""
    pairs = [(new, old) for new, old in zip(given, flown, strict=True) if old is not None]
    if not _differ(pairs, _SAME_POSITION_DEG, _ROUNDING_DEG):
        return False
    for deg_per_rad in _ROUNDED_DEG_PER_RAD:
        exact = [(new, math.degrees(old / deg_per_rad)) for new, old in pairs]
        if not _differ(exact, _SAME_POSITION_DEG, _ROUNDING_DEG):
            return True
    return False


def _differ(pairs: list[tuple[float, float]], tolerance: float, steps: tuple[float, ...]) -> bool:
    """Whether new and old values differ by more than a tolerance, and not just by rounding to one of the steps."""
    apart = max((abs(new - old) for new, old in pairs), default=0.0)
    return apart > tolerance and not any(
        apart < step and all(abs(math.remainder(new, step)) < 1e-4 * step for new, _ in pairs) for step in steps
    )


def read_altitude(exif: Exif, xmp: Xmp, position: PhotoPosition | None) -> float | None:
    """The altitude that belongs to a position, m."""
    flown_m = xmp_number(xmp, "AbsoluteAltitude")
    corrected = position is not None and position.trust is PositionTrust.CORRECTED_EXIF
    return exif.altitude_m if corrected or flown_m is None else flown_m


def read_altitude_datum(exif: Exif, xmp: Xmp) -> str:
    """The datum of the altitude, if the tags or the maker name it; or empty."""
    dialect, accuracy = makers.find_dialect(exif), read_position_accuracy(exif, xmp)
    if (dialect.names_datum or accuracy.is_rtk) and (named := _parse_vertical_crs(xmp.tags.get("Camera:VertCS", ""))):
        return named
    return ELLIPSOIDAL if _has_rtk_altitude(xmp) else dialect.height_datum


def _has_rtk_altitude(xmp: Xmp) -> bool:
    """Drones without RTK also write AltitudeType=RtkAlt, so that needs a flag, a status or sigmas beside it."""
    if xmp.tags.get("AltitudeType", "").lower() != "rtkalt":
        return False
    has_sigmas = any(positive_or_none(xmp_number(xmp, name)) for name in ("RtkStdLon", "RtkStdLat", "RtkStdHgt"))
    has_flag = (xmp_number(xmp, "RtkFlag") or 0.0) >= RTK_SINGLE
    return has_flag or has_sigmas or xmp.tags.get("GpsStatus", "").lower() == "rtk"


@lru_cache(maxsize=16)
def _parse_vertical_crs(text: str) -> str:
    name, _, code = text.lower().partition(":")
    if name != "epsg":
        return ELLIPSOIDAL if name == "ellipsoidal" else ""
    try:
        crs = CRS.from_epsg(int(code))
    except (CRSError, ValueError):
        return ""
    return height_datum_from_crs(crs) if crs.is_vertical and not crs.is_compound else ""


def read_attitude(exif: Exif, xmp: Xmp) -> PhotoAttitude:
    """The attitude of the gimbal, rotation order yaw, pitch, roll. The aircraft's attitude cannot replace it."""
    for names in makers.GIMBAL_TAGS:
        if (angles := _triple(xmp, names)) is not None:
            return _validate_attitude(*angles, "xmp gimbal")
    if (angles := _triple(xmp, makers.PIX4D_TAGS)) is not None:
        dialect, (yaw, pitch, roll) = makers.find_dialect(exif), angles
        found = _validate_attitude(yaw, pitch, dialect.roll_sign * roll, "xmp camera attitude")
        if pitch < dialect.horizon_below_deg:
            return found
        return replace(_attitude_from_nadir(found), fixed_to_aircraft=not dialect.has_gimbal)
    if (angles := _triple(xmp, makers.SENSEFLY_TAGS)) is not None:
        return _attitude_from_nadir(_validate_attitude(*angles, "xmp aircraft attitude"))
    if exif.camera_attitude_deg is not None:
        found = _validate_attitude(*exif.camera_attitude_deg, "makernotes camera attitude")
        if found.yaw_deg == found.pitch_deg == found.roll_deg == 0.0:
            return replace(found, note="the camera attitude in the MakerNotes is exactly 0, 0, 0")
        return found
    aircraft = read_aircraft_yaw(exif, xmp)
    if aircraft is not None:
        raise UnusablePhotoError(
            f"no gimbal attitude, only that of the aircraft (yaw {aircraft:.1f} deg): use the original files with "
            "their XMP"
        )
    raise UnusablePhotoError("no camera attitude in XMP or MakerNotes: use the original files, not exported copies")


def _attitude_from_nadir(body: PhotoAttitude) -> PhotoAttitude:
    """The attitude of a camera that looks down from a body with this attitude, its image's top towards the nose."""
    angles = np.radians((body.yaw_deg, body.pitch_deg, body.roll_deg))
    down = ned_from_frd(*angles) @ ned_from_frd(0.0, -np.pi / 2.0, 0.0)
    yaw, pitch, roll = np.degrees(gimbal_angles(ENU_FROM_NED @ down @ FRD_FROM_RDF)).tolist()
    return PhotoAttitude(yaw, pitch, roll, body.source, fixed_to_aircraft=True)


def read_attitude_sigmas(xmp: Xmp) -> tuple[float, float, float] | None:
    """The stated sigmas of yaw, pitch and roll, deg."""
    found = _triple(xmp, _ATTITUDE_SIGMAS)
    return found if found is not None and 0.0 < min(found) <= max(found) <= 360.0 else None


def read_aircraft_yaw(exif: Exif, xmp: Xmp) -> float | None:
    """The heading of the aircraft, deg."""
    found = xmp_number(xmp, *makers.HEADING_TAGS)
    return exif.aircraft_attitude_deg[0] if found is None and exif.aircraft_attitude_deg is not None else found


def read_velocity(exif: Exif, xmp: Xmp) -> tuple[float, float, float] | None:
    """The drone's velocity east, north and up, m/s."""
    if makers.find_dialect(exif).has_enu_velocity:
        enu = parse_numbers(xmp.tags.get("Camera:IMULinearVelocity", ""))
        return (enu[0], enu[1], enu[2]) if len(enu) == 3 and math.hypot(*enu) < _FASTEST_M_S else None
    found = next(filter(None, (_triple(xmp, names) for names in makers.VELOCITY_TAGS)), None)
    return None if found is None else (found[1], found[0], -found[2])


def find_rotating_viewer(exif: Exif, xmp: Xmp) -> str:
    """The program that saved the photo, if all it can do is rotate; or an empty string."""
    tools = (xmp.creator_tool, exif.software)
    return next((tool for tool in tools if any(viewer in tool.lower() for viewer in _ROTATING_VIEWERS)), "")


def read_crop(xmp: Xmp) -> tuple[float, ...]:
    """Left, top, right and bottom of an upright crop by Adobe Lightroom, as shares of the original; or empty."""
    # Until an export has applied them, the settings do not change the pixels.
    if not all(xmp.standard.get(name, "").lower() == "true" for name in ("crs:HasCrop", "crs:AlreadyApplied")):
        return ()
    edges = parse_numbers(" ".join(xmp.standard.get(f"crs:Crop{edge}", "") for edge in _CROP_EDGES))
    if len(edges) != len(_CROP_EDGES) or any(parse_numbers(xmp.standard.get("crs:CropAngle", ""))):
        return ()
    left, top, right, bottom = edges
    is_inside = min(edges) >= 0.0 and max(edges) <= 1.0
    return edges if is_inside and min(right - left, bottom - top) >= _LEAST_CROP else ()


def find_pixel_edit(exif: Exif, xmp: Xmp, width: int, height: int) -> str:
    """Checks whether the tags suggest that the image was rotated after capture; returns a note, or an empty string."""
    if tool := find_rotating_viewer(exif, xmp):
        return f"rotated with {tool}: the pixels may not match the logged attitude"
    centre = xmp_number(xmp, "CalibratedOpticalCenterX"), xmp_number(xmp, "CalibratedOpticalCenterY")
    middle = None if centre[0] is None or centre[1] is None else (2.0 * centre[0], 2.0 * centre[1])
    # For these orientations, some programs write the size after rotation.
    sizes = () if exif.orientation > 4 else (("EXIF", exif.pixel_size), ("the calibrated optical centre", middle))
    for name, size in sizes:
        if size is not None and min(size) > 0.0 and _is_turned(width / height, size[0] / size[1]):
            return (
                f"rotated by 90 deg after capture, or the size tags are swapped: the file has {width} x {height} px, "
                f"{name} {size[0]:.0f} x {size[1]:.0f}"
            )
    return ""


def _is_turned(shape: float, original: float) -> bool:
    """Whether one aspect ratio is the inverse of the other."""
    return abs(shape * original - 1.0) < _SAME_SHAPE and abs(shape / original - 1.0) > 2.0 * _SAME_SHAPE


def read_position_accuracy(exif: Exif, xmp: Xmp) -> PositionAccuracy:
    """RTK flag and positive sigmas of the position."""
    flag = xmp_number(xmp, "RtkFlag")
    if flag is None and _has_rtk_altitude(xmp):
        flag = RTK_SINGLE
    return PositionAccuracy(
        int(flag) if flag is not None else None,
        positive_or_none(xmp_number(xmp, "RtkStdLon")),
        positive_or_none(xmp_number(xmp, "RtkStdLat")),
        positive_or_none(xmp_number(xmp, "RtkStdHgt")),
        positive_or_none(xmp_number(xmp, "Camera:GPSXYAccuracy")) or exif.horizontal_error_m,
        positive_or_none(xmp_number(xmp, "Camera:GPSZAccuracy")),
    )


def exposure_time(exif: Exif, xmp: Xmp) -> tuple[datetime | None, str]:
    """Time of the exposure in UTC, and its source. Without time zone and GPS time, the camera clock is taken as UTC."""
    stated = _parse_iso_time(xmp.tags.get("UTCAtExposure", ""))
    if stated is not None:
        return stated - timedelta(seconds=_gps_lead_s(stated, exif.capture_time)), "utc_at_exposure"
    if exif.capture_time is None:
        return (exif.gps_time, "gps") if exif.gps_time is not None else (None, "")
    if exif.capture_time.tzinfo is not None:
        return exif.capture_time.astimezone(UTC), "exif+offset"
    local = exif.capture_time.replace(tzinfo=UTC)
    if exif.gps_time is not None:
        # Time zones are multiples of 15 minutes; the rest is the error of the camera clock.
        quarters = round((local - exif.gps_time).total_seconds() / 900.0)
        rest = abs((local - exif.gps_time).total_seconds() - 900.0 * quarters)
        if rest < 120.0 and abs(quarters) <= 56:
            return local - timedelta(seconds=900 * quarters), "exif+gps zone"
    return local, "exif (zone unknown)"


def _gps_lead_s(stated: datetime, clock: datetime | None) -> int:
    """The leap seconds, if the camera's clock shows that UTCAtExposure holds GPS time, as on the Zenmuse P1; or 0."""
    if clock is None:
        return 0
    leap_s = next((seconds for since, seconds in LEAP_SECONDS if stated >= since), 0)
    ahead_s = math.remainder((stated - clock.replace(tzinfo=UTC)).total_seconds(), 900.0)
    return leap_s if abs(ahead_s - leap_s) < leap_s / 2.0 else 0


def _apply_hemisphere(value: float | None, reference: str, negative: str) -> float | None:
    if value is None or not reference:
        return value
    return -abs(value) if reference == negative else abs(value)


def _validate_attitude(yaw: float, pitch: float, roll: float, source: str) -> PhotoAttitude:
    if abs(pitch) > 180.0 or abs(yaw) > 360.0 or abs(roll) > 360.0:
        raise UnusablePhotoError(
            f"impossible gimbal angles (yaw, pitch, roll: {yaw:g}, {pitch:g}, {roll:g} deg): use the original file"
        )
    return PhotoAttitude(yaw, pitch, roll, source)


def _parse_iso_time(text: str) -> datetime | None:
    try:
        moment = datetime.fromisoformat(text.strip())
        return plausible_date(moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC))
    except (ValueError, OverflowError):
        return None

"""Reads EXIF, MakerNotes and XMP tags, and from them position, attitude and time of a photo."""

from __future__ import annotations

import io
import logging
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, cast
from xml.etree.ElementTree import Element, ParseError

import exifread
import numpy as np
from defusedxml import DefusedXmlException
from defusedxml.ElementTree import fromstring

from pipeline.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, gimbal_angles, ned_from_frd

# exifread logs unusual tags. Without a handler, Python prints them on stderr.
logging.getLogger("exifread").addHandler(logging.NullHandler())

Tags = Mapping[str, Any]
# Intact files need some thousand reads, up to 65,536 for MakerNotes. A damaged count can request billions.
_MOST_READS = 300_000
# Accepts clocks that were not set and begin in 1970, 1980 or 2000: their offset to a log can still be found.
_FIRST_YEAR, _LAST_YEAR = 1900, 2200


@dataclass(frozen=True, slots=True)
class Exif:
    """The EXIF tags of an image; None for missing or invalid values."""

    make: str = ""
    model: str = ""
    software: str = ""  # Firmware, or the last program that wrote the file
    orientation: int = 1  # 1 for none
    capture_time: datetime | None = None  # DateTimeOriginal with fractions, and with the zone of OffsetTime if known
    invalid_capture_time: str = ""  # Text of DateTimeOriginal if it is invalid
    gps_time: datetime | None = None  # UTC
    latitude_deg: float | None = None  # Signed, like longitude and altitude
    longitude_deg: float | None = None
    latitude_ref: str = ""  # "N" or "S", empty where absent
    longitude_ref: str = ""  # "E" or "W", empty where absent
    altitude_m: float | None = None
    horizontal_error_m: float | None = None
    focal_mm: float | None = None
    focal_35mm: float | None = None
    focal_plane_px_per_mm: float | None = None  # Pixels of the original image per mm of the sensor
    digital_zoom: float = 1.0  # 1 for none
    pixel_size: tuple[int, int] | None = None  # Width and height; may be those of the original of a resampled copy
    camera_attitude_deg: tuple[float, float, float] | None = None  # Yaw, pitch, roll of the gimbal from the MakerNotes
    # Yaw, pitch, roll of the aircraft from the MakerNotes.
    aircraft_attitude_deg: tuple[float, float, float] | None = None
    original_width_px: float | None = None  # RelatedImageWidth, which editors leave alone when they resize


def read_exif(data: bytes) -> Exif:
    """Reads the EXIF tags of an image file. exifread raises many types of exceptions for damaged tags.

    Source: CIPA DC-008 (EXIF 2.32); DJI MakerNotes tags 3 to 11 as ExifTool's DJI.pm names them.
    """
    # The MakerNote of newer DJI cameras is text, in which exifread would look for 30,000 tags.
    details = not any(data.find(text, 0, 1 << 16) >= 0 for text in (b"[sensor_id:", b"[ae_dbg_info:"))
    tags: Tags = exifread.process_file(_LimitedStream(data), details=details, extract_thumbnail=False)
    # TIFF files may have the EXIF tags in their main directory.
    tags = {**{name.replace("Image ", "EXIF ", 1): tag for name, tag in tags.items()}, **tags}
    latitude_ref, longitude_ref = _text(tags, "GPS GPSLatitudeRef").upper(), _text(tags, "GPS GPSLongitudeRef").upper()
    taken = _capture_time(tags)
    return Exif(
        make=_text(tags, "Image Make"),
        model=_text(tags, "Image Model"),
        software=_text(tags, "Image Software"),
        orientation=int(_number(tags, "Image Orientation") or 1),
        capture_time=taken,
        invalid_capture_time="" if taken is not None else _text(tags, "EXIF DateTimeOriginal"),
        gps_time=_gps_time(tags),
        latitude_deg=_degrees(tags, "GPS GPSLatitude", latitude_ref),
        longitude_deg=_degrees(tags, "GPS GPSLongitude", longitude_ref),
        latitude_ref=latitude_ref[:1],
        longitude_ref=longitude_ref[:1],
        altitude_m=_altitude(tags),
        horizontal_error_m=positive_or_none(_number(tags, "GPS GPSHPositioningError", "GPS Tag 0x001F")),
        focal_mm=positive_or_none(_number(tags, "EXIF FocalLength")),
        focal_35mm=positive_or_none(_number(tags, "EXIF FocalLengthIn35mmFilm")),
        focal_plane_px_per_mm=_focal_plane_resolution(tags),
        digital_zoom=max(1.0, _number(tags, "EXIF DigitalZoomRatio") or 1.0),
        pixel_size=_pixel_size(tags),
        camera_attitude_deg=_attitude(tags, ("CameraYaw", "CameraPitch", "CameraRoll")),
        aircraft_attitude_deg=_attitude(tags, ("Yaw", "Pitch", "Roll")),
        original_width_px=positive_or_none(_number(tags, "Interoperability RelatedImageWidth")),
    )


def utc_offset(text: str) -> timezone | None:
    """Parses an EXIF time offset such as "+05:30"; None if invalid. Source: CIPA DC-008, OffsetTimeOriginal."""
    text = text.strip()
    if text in {"Z", "z"}:
        return UTC
    hours, colon, minutes = text[1:].partition(":")
    if text[:1] not in {"+", "-"} or not colon or not (hours.isdecimal() and minutes.isdecimal()):
        return None
    ahead = timedelta(hours=int(hours), minutes=int(minutes))
    return timezone(ahead if text[0] == "+" else -ahead) if ahead < timedelta(hours=24) else None


class _LimitedStream(io.BytesIO):
    _reads = 0

    def read(self, size: int | None = -1, /) -> bytes:
        """Raises ValueError after too many reads."""
        self._reads += 1
        if self._reads > _MOST_READS:
            raise ValueError("a tag's count is longer than a file can be")
        return super().read(size)


def _numbers(tags: Tags, name: str) -> list[float]:
    """The values of a tag as floats, NaN if invalid."""
    values = getattr(tags.get(name), "values", None)
    return [_float(value) for value in values] if isinstance(values, list | tuple) else []


def _float(value: object) -> float:
    # DJI's float tags are tuples with one element.
    if isinstance(value, tuple) and len(value) == 1:
        value = value[0]
    try:
        return float(cast("float", value))
    except (TypeError, ValueError, ArithmeticError):
        return math.nan


def _number(tags: Tags, *names: str) -> float | None:
    for name in names:
        if (values := _numbers(tags, name)) and math.isfinite(values[0]):
            return values[0]
    return None


def positive_or_none(value: float | None) -> float | None:
    """The value if it is positive."""
    return value if value is not None and value > 0.0 else None


def _text(tags: Tags, name: str) -> str:
    values = getattr(tags.get(name), "values", "")
    return values.replace("\x00", "").strip() if isinstance(values, str) else ""


def _degrees(tags: Tags, name: str, reference: str) -> float | None:
    values = _numbers(tags, name)
    if len(values) != 3 or not all(map(math.isfinite, values)):
        return None
    magnitude = values[0] + values[1] / 60.0 + values[2] / 3600.0
    return -magnitude if reference[:1] in {"S", "W"} else magnitude


def _altitude(tags: Tags) -> float | None:
    value = _number(tags, "GPS GPSAltitude")
    # Unsigned; reference 1 means below sea level.
    return -value if value is not None and _number(tags, "GPS GPSAltitudeRef") == 1.0 else value


def _attitude(tags: Tags, names: tuple[str, str, str]) -> tuple[float, float, float] | None:
    yaw, pitch, roll = (_number(tags, f"MakerNote {name}") for name in names)
    # Tenths of a degree, stored in single precision.
    return None if yaw is None or pitch is None or roll is None else (round(yaw, 4), round(pitch, 4), round(roll, 4))


# EXIF FocalPlaneResolutionUnit: inch, cm, mm, micrometre.
_MM_PER_UNIT = {2: 25.4, 3: 10.0, 4: 1.0, 5: 0.001}


def _focal_plane_resolution(tags: Tags) -> float | None:
    unit = _MM_PER_UNIT.get(int(_number(tags, "EXIF FocalPlaneResolutionUnit") or 2))
    found = positive_or_none(_number(tags, "EXIF FocalPlaneXResolution"))
    return None if found is None or unit is None else found / unit


def _pixel_size(tags: Tags) -> tuple[int, int] | None:
    width, height = _number(tags, "EXIF ExifImageWidth"), _number(tags, "EXIF ExifImageLength")
    return (int(width), int(height)) if width and height and min(width, height) >= 1.0 else None


def _capture_time(tags: Tags) -> datetime | None:
    moment = _parse_exif_time(_text(tags, "EXIF DateTimeOriginal")) or _parse_exif_time(_text(tags, "Image DateTime"))
    if moment is None:
        return None
    digits = "".join(c for c in _text(tags, "EXIF SubSecTimeOriginal") if c.isdecimal())[:6]
    if digits:
        moment = moment.replace(microsecond=int(digits.ljust(6, "0")))
    zone = utc_offset(_text(tags, "EXIF OffsetTimeOriginal") or _text(tags, "EXIF OffsetTime"))
    return moment.replace(tzinfo=zone) if zone is not None else moment


def _parse_exif_time(text: str) -> datetime | None:
    try:
        return plausible_date(datetime.strptime(text[:19], "%Y:%m:%d %H:%M:%S"))  # noqa: DTZ007 - the zone is another tag
    except ValueError:
        return None


def plausible_date(moment: datetime) -> datetime | None:
    """The time, or None if the year is impossible; tables can store only the years 1678 to 2261."""
    return moment if _FIRST_YEAR <= moment.year <= _LAST_YEAR else None


def _gps_time(tags: Tags) -> datetime | None:
    values = _numbers(tags, "GPS GPSTimeStamp")
    if len(values) != 3 or not all(map(math.isfinite, values)):
        return None
    date = _text(tags, "GPS GPSDate") or _text(tags, "GPS GPSDateStamp")
    try:
        day = datetime.strptime(date[:10].replace("-", ":"), "%Y:%m:%d").replace(tzinfo=UTC)
        return plausible_date(day + timedelta(hours=values[0], minutes=values[1], seconds=values[2]))
    except (ValueError, OverflowError):
        return None


# Parts of the vendors' namespaces, and the prefix of their tags in `Xmp.tags`. The rest of a namespace differs between
# versions. Camera is the convention of Pix4D, which Parrot, senseFly and others use too.
_VENDORS = (("dji.com/drone-dji", ""), ("sensefly.com/sensefly", "sensefly:"), ("/camera/1.0", "Camera:"))
_XMP_NAMESPACE = "http://ns.adobe.com/xap/1.0/"
_MAX_BYTES = 4 << 20


@dataclass(frozen=True, slots=True)
class Xmp:
    """The XMP tags of an image."""

    # Text by name: "GimbalYawDegree" of DJI, "sensefly:Heading", "Camera:Yaw" of Pix4D.
    tags: Mapping[str, str] = field(default_factory=dict)
    creator_tool: str = ""


def find_xmp_packet(data: bytes) -> bytes:
    """The first XMP packet in a file, or in a tag with other text around it ("xml:XMP=..."); empty if none."""
    start = data.find(b"<x:xmpmeta")
    end = data.find(b"</x:xmpmeta>", start)
    return data[start : end + len(b"</x:xmpmeta>")] if 0 <= start < end else b""


def read_xmp(packet: bytes) -> Xmp:
    """Parses an XMP packet, or raises ValueError. Entities are rejected, because they can expand without limit.

    Source: ISO 16684-1 (XMP), 7: a property may be an attribute of rdf:Description or an element in it.
    """
    if len(packet) > _MAX_BYTES:
        raise ValueError(f"{len(packet)} bytes")
    try:
        root = fromstring(packet.strip(b"\x00 \t\r\n"), forbid_dtd=True)
    except (ParseError, DefusedXmlException, ValueError, LookupError, RecursionError) as error:
        raise ValueError(str(error) or type(error).__name__) from error
    tags: dict[str, str] = {}
    creator = ""
    for namespace, name, text in _properties(root):
        prefix = next((prefix for part, prefix in _VENDORS if part in namespace.lower()), None)
        if prefix is not None:
            tags.setdefault(prefix + name, text.strip())
        elif namespace == _XMP_NAMESPACE and name == "CreatorTool":
            creator = creator or text.strip()
    return Xmp(tags, creator)


def _properties(root: Element) -> Iterator[tuple[str, str, str]]:
    for element in root.iter():
        if isinstance(element.tag, str) and element.text and not len(element):
            yield (*_split_namespace(element.tag), element.text)
        for name, text in element.attrib.items():
            yield (*_split_namespace(name), text)


def _split_namespace(tag: str) -> tuple[str, str]:
    namespace, _, name = tag.rpartition("}")
    return namespace.removeprefix("{"), name


RTK_SINGLE, RTK_FIXED = 16, 50
# In original photos, EXIF and XMP positions differ only by rounding, about 2e-8 deg.
_SAME_POSITION_DEG = 3e-7
_LATITUDE = ("GpsLatitude", "Latitude")
# "Longtitude" is DJI's spelling.
_LONGITUDE = ("GpsLongitude", "GpsLongtitude", "Longitude", "Longtitude")
_GIMBAL = ("GimbalYawDegree", "GimbalPitchDegree", "GimbalRollDegree")
# Yaw, pitch and roll that are all 0 for a camera that looks straight down, with north at the top of the image.
# Source: Pix4D's specification of XMP camera tags; the senseFly tags are the attitude of the aircraft.
_NADIR = {
    "xmp camera attitude": ("Camera:Yaw", "Camera:Pitch", "Camera:Roll"),
    "xmp aircraft attitude": ("sensefly:Heading", "sensefly:PitchAngle", "sensefly:RollAngle"),
}
# Largest relative difference between the aspect ratios of a photo and its original.
_SAME_SHAPE = 0.05
# The only edit in these viewers is rotation, after which the pixels no longer match the gimbal attitude.
_ROTATING_VIEWERS = ("windows photo viewer", "windows photo gallery", "windows picture and fax viewer")


@dataclass(frozen=True, slots=True)
class PhotoPosition:
    """Camera position, degrees on WGS 84, with the source tags and a warning."""

    latitude_deg: float
    longitude_deg: float
    source: str
    note: str = ""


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


class UnusablePhotoError(ValueError):
    """A photo cannot be used; the text gives the reason and what to do."""


def xmp_number(xmp: Xmp, *names: str) -> float | None:
    """The value of the first of these tags that holds a finite number."""
    for name in names:
        try:
            value = float(xmp.tags.get(name, ""))
        except ValueError:
            continue
        if math.isfinite(value):
            return value
    return None


def _triple(xmp: Xmp, names: tuple[str, str, str]) -> tuple[float, float, float] | None:
    """The values of three tags that are only useful together."""
    first, second, third = (xmp_number(xmp, name) for name in names)
    return None if first is None or second is None or third is None else (first, second, third)


def read_position(exif: Exif, xmp: Xmp) -> PhotoPosition:
    """The camera's latitude and longitude. XMP values may lack their sign, which then comes from EXIF."""
    latitude = _apply_hemisphere(xmp_number(xmp, *_LATITUDE), exif.latitude_ref, "S")
    longitude = _apply_hemisphere(xmp_number(xmp, *_LONGITUDE), exif.longitude_ref, "W")
    found, source, note = (latitude, longitude), "xmp position", ""
    if exif.latitude_deg is not None and exif.longitude_deg is not None:
        given = (exif.latitude_deg, exif.longitude_deg)
        apart = max(abs(a - b) if a is not None else math.inf for a, b in zip(found, given, strict=True))
        if apart > _SAME_POSITION_DEG:
            # Tools that correct positions later (PPK) write only EXIF.
            if math.isfinite(apart):
                note = f"EXIF and XMP positions differ by {apart * 111_000:.2f} m: EXIF is used"
            found, source = given, "exif position"
    if found[0] is None or found[1] is None:
        raise UnusablePhotoError("no GPS position in EXIF or XMP: use the original files, or add a flight log")
    if abs(found[0]) < 1e-9 and abs(found[1]) < 1e-9:
        raise UnusablePhotoError("the GPS position is (0, 0), the receiver had no fix: remove the photo")
    if abs(found[0]) > 90.0 or abs(found[1]) > 180.0:
        raise UnusablePhotoError(f"impossible GPS position ({found[0]:.6f}, {found[1]:.6f}): use the original file")
    if xmp.tags.get("GpsStatus", "").lower() == "invalid":
        raise UnusablePhotoError("GpsStatus is Invalid, the receiver had no fix: remove the photo")
    return PhotoPosition(found[0], found[1], source, note)


def read_attitude(exif: Exif, xmp: Xmp) -> PhotoAttitude:
    """The attitude of the gimbal, rotation order yaw, pitch, roll. The aircraft's attitude cannot replace it."""
    if (angles := _triple(xmp, _GIMBAL)) is not None:
        return _validate_attitude(*angles, "xmp gimbal")
    for source, names in _NADIR.items():
        if (angles := _triple(xmp, names)) is not None:
            yaw, pitch, roll = angles
            # senseFly's cameras write the roll angle with the opposite sign.
            turned = source == "xmp camera attitude" and exif.make.lower() == "sensefly"
            return _attitude_from_nadir(_validate_attitude(yaw, pitch, -roll if turned else roll, source))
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


def read_aircraft_yaw(exif: Exif, xmp: Xmp) -> float | None:
    """The heading of the aircraft, deg."""
    found = xmp_number(xmp, "FlightYawDegree")
    return exif.aircraft_attitude_deg[0] if found is None and exif.aircraft_attitude_deg is not None else found


def read_velocity(xmp: Xmp) -> tuple[float, float, float] | None:
    """The drone's velocity east, north and up, m/s; DJI writes north, east and down."""
    found = _triple(xmp, ("FlightXSpeed", "FlightYSpeed", "FlightZSpeed"))
    return None if found is None else (found[1], found[0], -found[2])


def find_rotating_viewer(exif: Exif, xmp: Xmp) -> str:
    """The program that saved the photo, if all it can do is rotate; or an empty string."""
    tools = (xmp.creator_tool, exif.software)
    return next((tool for tool in tools if any(viewer in tool.lower() for viewer in _ROTATING_VIEWERS)), "")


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
    return PositionAccuracy(
        int(flag) if flag is not None else None,
        positive_or_none(xmp_number(xmp, "RtkStdLon")),
        positive_or_none(xmp_number(xmp, "RtkStdLat")),
        positive_or_none(xmp_number(xmp, "RtkStdHgt")),
        exif.horizontal_error_m,
    )


def exposure_time(exif: Exif, xmp: Xmp) -> tuple[datetime | None, str]:
    """Time of the exposure in UTC, and its source. Without time zone and GPS time, the camera clock is taken as UTC."""
    stated = _parse_iso_time(xmp.tags.get("UTCAtExposure", ""))
    if stated is not None:
        return stated, "utc_at_exposure"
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

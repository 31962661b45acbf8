"""Parses the EXIF, MakerNotes and XMP tags of a photo."""

from __future__ import annotations

import io
import logging
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, cast
from xml.etree.ElementTree import Element, ParseError

import exifread
from defusedxml import DefusedXmlException
from defusedxml.ElementTree import fromstring

from epitransfer.pipeline.inputs.readers.photos.standard_xmp import BELOW_ZERO, NAMESPACES, complete_tags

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
    focal_plane_rows_per_mm: float | None = None  # As focal_plane_px_per_mm, but down the image
    exposure_s: float | None = None
    f_number: float | None = None
    iso: float | None = None
    black_levels: tuple[float, ...] = ()  # DNG's BlackLevel, as multispectral cameras write it
    serial: str = ""  # Of the camera body
    is_zoom_measured: bool = False  # Whether only the pixels show `digital_zoom`, so that no other tag includes it


def read_intact_exif(data: bytes, *, maker_notes: bool, packets: Sequence[Xmp]) -> Exif:
    """As `read_exif`, but damaged tags always raise ValueError."""
    try:
        return read_exif(data, maker_notes=maker_notes, packets=packets)
    except MemoryError:
        raise
    except Exception as error:
        raise ValueError(f"{type(error).__name__}: {error}") from error


def read_exif(data: bytes, *, maker_notes: bool = True, packets: Sequence[Xmp] = ()) -> Exif:
    """Reads the EXIF tags of an image file. exifread raises many types of exceptions for damaged tags.

    A missing fact comes from the first of the XMP `packets` that has it.

    Source: CIPA DC-008 (EXIF 2.32); DJI MakerNotes tags 3 to 11 as ExifTool's DJI.pm names them.
    """
    # The MakerNote of newer DJI cameras is text, in which exifread would look for 30,000 tags.
    # Those of other makers have no attitude.
    details = maker_notes and b"DJI" in (data[: 1 << 17] if data.startswith(b"\xff\xd8") else data)
    details &= not any(data.find(text, 0, 1 << 16) >= 0 for text in (b"[sensor_id:", b"[ae_dbg_info:"))
    tags: Tags = exifread.process_file(_LimitedStream(data), details=details, extract_thumbnail=False) if data else {}
    # TIFF files may have the EXIF tags in their main directory.
    tags = {**{name.replace("Image ", "EXIF ", 1): tag for name, tag in tags.items()}, **tags}
    tags = complete_tags(tags, [packet.standard for packet in packets])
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
        focal_plane_px_per_mm=_focal_plane_resolution(tags, "X"),
        digital_zoom=max(1.0, _number(tags, "EXIF DigitalZoomRatio") or 1.0),
        pixel_size=_pixel_size(tags),
        camera_attitude_deg=_attitude(tags, ("CameraYaw", "CameraPitch", "CameraRoll")),
        aircraft_attitude_deg=_attitude(tags, ("Yaw", "Pitch", "Roll")),
        original_width_px=positive_or_none(_number(tags, "Interoperability RelatedImageWidth")),
        focal_plane_rows_per_mm=_focal_plane_resolution(tags, "Y"),
        exposure_s=positive_or_none(_number(tags, "EXIF ExposureTime")),
        f_number=positive_or_none(_number(tags, "EXIF FNumber")),
        iso=positive_or_none(_number(tags, "EXIF ISOSpeed", "EXIF ISOSpeedRatings", "EXIF PhotographicSensitivity")),
        black_levels=tuple(_numbers(tags, "Image BlackLevel") or _numbers(tags, "Image Tag 0xC61A")),
        # Some cameras write only zeros.
        serial=_text(tags, "EXIF BodySerialNumber").lstrip("0"),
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
    magnitude = abs(values[0]) + abs(values[1]) / 60.0 + abs(values[2]) / 3600.0
    # Some programs write signed numbers instead of the reference.
    return -magnitude if reference[:1] in {"S", "W"} or min(values) < 0.0 else magnitude


def _altitude(tags: Tags) -> float | None:
    value = _number(tags, "GPS GPSAltitude")
    return -value if value is not None and _number(tags, "GPS GPSAltitudeRef") in BELOW_ZERO else value


def _attitude(tags: Tags, names: tuple[str, str, str]) -> tuple[float, float, float] | None:
    yaw, pitch, roll = (_number(tags, f"MakerNote {name}") for name in names)
    # Tenths of a degree, stored in single precision.
    return None if yaw is None or pitch is None or roll is None else (round(yaw, 4), round(pitch, 4), round(roll, 4))


# EXIF FocalPlaneResolutionUnit: inch, cm, mm, micrometre.
_MM_PER_UNIT = {2: 25.4, 3: 10.0, 4: 1.0, 5: 0.001}


def _focal_plane_resolution(tags: Tags, axis: str) -> float | None:
    unit = _MM_PER_UNIT.get(int(_number(tags, "EXIF FocalPlaneResolutionUnit") or 2))
    found = positive_or_none(_number(tags, f"EXIF FocalPlane{axis}Resolution"))
    return None if found is None or unit is None else found / unit


def _pixel_size(tags: Tags) -> tuple[int, int] | None:
    width, height = _number(tags, "EXIF ExifImageWidth"), _number(tags, "EXIF ExifImageLength")
    return (int(width), int(height)) if width and height and min(width, height) >= 1.0 else None


def _capture_time(tags: Tags) -> datetime | None:
    moment = _parse_exif_time(_text(tags, "EXIF DateTimeOriginal")) or _parse_exif_time(_text(tags, "Image DateTime"))
    if moment is None:
        return None
    fraction = _text(tags, "EXIF SubSecTimeOriginal")
    # MicaSense writes only SubSecTime. It belongs to DateTime, which an editor may have changed.
    if not fraction and _parse_exif_time(_text(tags, "Image DateTime")) in {None, moment}:
        fraction = _text(tags, "EXIF SubSecTime")
    digits = "".join(c for c in fraction if c.isdecimal())[:6]
    zone = utc_offset(_text(tags, "EXIF OffsetTimeOriginal") or _text(tags, "EXIF OffsetTime"))
    # Some firmware of the RedEdge counts back from the next second.
    sign = -1 if fraction.startswith("-") else 1
    return moment.replace(tzinfo=zone) + timedelta(microseconds=sign * int(digits.ljust(6, "0")))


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
_VENDORS = (
    ("dji.com/drone-dji", ""),
    ("drone-skydio/", "skydio:"),
    ("drone-parrot", "parrot:"),
    ("micasense.com/micasense", "micasense:"),
    ("micasense.com/dls", "micasense:"),
    ("sensefly.com/sensefly", "sensefly:"),
    ("dji.com/flir", "flir:"),
    ("/camera/1.0", "Camera:"),
    ("pix4d.com/1.0", "Camera:"),
)
_RDF_NAMESPACE = "http://www.w3.org/1999/02/22-rdf-syntax-ns#"
MOST_XMP_BYTES, _LONGEST_NAME = 4 << 20, 100


@dataclass(frozen=True, slots=True)
class Xmp:
    """The XMP tags of an image."""

    # Text by name: "GimbalYawDegree" of DJI, "sensefly:Heading", "Camera:Yaw" of Pix4D. A field of a structure is
    # "skydio:CameraOrientationNED/Yaw"; the items of a list are joined by commas.
    tags: Mapping[str, str] = field(default_factory=dict)
    creator_tool: str = ""
    standard: Mapping[str, str] = field(default_factory=dict)  # The same of XMP's own properties: "exif:FocalLength"


def find_xmp_packet(data: bytes) -> bytes:
    """The first XMP packet in a file, or in a tag with other text around it ("xml:XMP=..."); empty if none."""
    start = data.find(b"<x:xmpmeta")
    end = data.find(b"</x:xmpmeta>", start)
    return data[start : end + len(b"</x:xmpmeta>")] if 0 <= start < end else b""


def read_xmp(packet: bytes) -> Xmp:
    """Parses an XMP packet, or raises ValueError. Entities are rejected, because they can expand without limit.

    Source: ISO 16684-1 (XMP), 7: a property may be an attribute of rdf:Description or an element in it.
    """
    if len(packet) > MOST_XMP_BYTES:
        raise ValueError(f"more than {MOST_XMP_BYTES >> 20} MiB")
    try:
        root = fromstring(packet.strip(b"\x00 \t\r\n"), forbid_dtd=True)
    except DefusedXmlException as error:
        raise ValueError("it declares a DTD or entities, which XMP does not allow") from error
    except (ParseError, ValueError, LookupError, RecursionError) as error:
        raise ValueError(str(error) or type(error).__name__) from error
    tags: dict[str, str] = {}
    standard: dict[str, str] = {}
    for namespace, name, text in _properties(root):
        prefix = next((prefix for part, prefix in _VENDORS if part in namespace.lower()), None)
        if prefix is not None:
            tags.setdefault(prefix + name, text.strip())
        elif namespace in NAMESPACES and text.strip():
            standard.setdefault(NAMESPACES[namespace] + name, text.strip())
    return Xmp(tags, standard.get("xmp:CreatorTool", ""), standard)


def _properties(root: Element) -> Iterator[tuple[str, str, str]]:
    """Namespace, name and text of each property, in the order of the packet."""
    waiting = [(child, "") for child in reversed(root)]
    while waiting:
        element, within = waiting.pop()
        namespace, name = _split_namespace(element.tag)
        if namespace != _RDF_NAMESPACE:
            items = element.findall(f"*/{{{_RDF_NAMESPACE}}}li")
            if text := ",".join((item.text or "").strip() for item in items or [element]):
                yield namespace, within + name, text
            within = f"{name[:_LONGEST_NAME]}/"
        for key, text in element.attrib.items():
            namespace, name = _split_namespace(key)
            yield namespace, within + name, text
        waiting += [(child, within) for child in reversed(element)]


def _split_namespace(tag: str) -> tuple[str, str]:
    namespace, _, name = tag.rpartition("}")
    return namespace.removeprefix("{"), name


def parse_numbers(text: str) -> tuple[float, ...]:
    """The decimal numbers or fractions of a tag; empty unless all are finite."""
    parts = [part.partition("/") for part in re.split(r"[,\s]+", text) if part]
    try:
        values = tuple(float(above) / (float(below) if stroke else 1.0) for above, stroke, below in parts)
    except (ValueError, ZeroDivisionError):
        return ()
    return values if all(map(math.isfinite, values)) else ()


def xmp_number(xmp: Xmp, *names: str) -> float | None:
    """The value of the first of these tags that holds a finite number."""
    return next((found[0] for name in names if len(found := parse_numbers(xmp.tags.get(name, ""))) == 1), None)

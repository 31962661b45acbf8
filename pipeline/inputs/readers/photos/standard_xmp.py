"""The EXIF tags that raw converters and ExifTool keep in XMP, under the names and in the forms that EXIF has.

Source: CIPA DC-010, "Exif metadata for XMP".
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

# The prefixes of the standard properties in `Xmp.standard`, by their namespace.
NAMESPACES = {
    "http://ns.adobe.com/exif/1.0/": "exif:",
    "http://cipa.jp/exif/1.0/": "exif:",
    "http://ns.adobe.com/tiff/1.0/": "tiff:",
    "http://ns.adobe.com/xap/1.0/": "xmp:",
    "http://ns.adobe.com/photoshop/1.0/": "photoshop:",
    "http://ns.adobe.com/camera-raw-settings/1.0/": "crs:",
}
BELOW_ZERO = (1.0, 3.0)
"""The values of GPSAltitudeRef for a negative altitude. Exif 3.0 has added the second."""
_TEXTS = {
    "tiff:Make": "Image Make",
    "tiff:Model": "Image Model",
    "tiff:Software": "Image Software",
    "exif:BodySerialNumber": "EXIF BodySerialNumber",
}
# The Mavic Air 2 has the second as the model in its own XMP.
_BLANKS = ("", "Test_Pro")
_NUMBERS = {
    "tiff:Orientation": "Image Orientation",
    "exif:PixelXDimension": "EXIF ExifImageWidth",
    "exif:PixelYDimension": "EXIF ExifImageLength",
    **{f"exif:{name}": f"GPS {name}" for name in ("GPSAltitude", "GPSAltitudeRef", "GPSHPositioningError")},
    **{
        f"exif:{name}": f"EXIF {name}"
        for name in (
            "FocalLength", "FocalLengthIn35mmFilm", "FocalPlaneXResolution", "FocalPlaneYResolution",
            "FocalPlaneResolutionUnit", "DigitalZoomRatio", "ExposureTime", "FNumber", "ISOSpeed", "ISOSpeedRatings",
            "PhotographicSensitivity",
        )
    },
}  # fmt: skip
# The time of the exposure, the surest first.
_TIMES = ("exif:DateTimeOriginal", "photoshop:DateCreated", "exif:DateTimeDigitized", "xmp:CreateDate")
# ISO 8601. Some programs keep EXIF's colons and space.
_TIME = re.compile(r"(\d{4})[-:](\d\d)[-:](\d\d)[T ](\d\d:\d\d)(:\d\d)?(?:[.,](\d+))?(Z|[-+]\d\d:\d\d)?")
_POSITION = ("GPS GPSLatitude", "GPS GPSLatitudeRef", "GPS GPSLongitude", "GPS GPSLongitudeRef")
_ALTITUDE = ("GPS GPSAltitude", "GPS GPSAltitudeRef")
# Tags that only make sense together come from one source: the first that has the first of them.
_FACTS = (
    _POSITION,
    _ALTITUDE,
    ("GPS GPSTimeStamp", "GPS GPSDate", "GPS GPSDateStamp"),
    (
        "EXIF DateTimeOriginal",
        "EXIF SubSecTimeOriginal",
        "EXIF OffsetTimeOriginal",
        "EXIF SubSecTime",
        "EXIF OffsetTime",
    ),
    ("EXIF FocalPlaneXResolution", "EXIF FocalPlaneYResolution", "EXIF FocalPlaneResolutionUnit"),
    ("EXIF ExifImageWidth", "EXIF ExifImageLength"),
)
_TOGETHER = frozenset(name for names in _FACTS for name in names)


class _Tag(NamedTuple):
    """As one of exifread."""

    values: str | list[float]


def complete_tags(exif: Mapping[str, Any], packets: Sequence[Mapping[str, str]]) -> dict[str, Any]:
    """The tags of EXIF, with each missing fact from the first XMP packet that has it."""
    tags = dict(exif)
    for further in map(_translate, packets):
        if "GPS GPSLatitude" in further and _lacks_fix(tags):
            # The altitude is then a placeholder too.
            tags = {name: tag for name, tag in tags.items() if name not in _POSITION + _ALTITUDE}
        if "GPS GPSAltitude" in further and "GPS GPSLatitude" not in tags and _is_zero(tags.get(_ALTITUDE[0])):
            del tags[_ALTITUDE[0]]
        for names in (*_FACTS, *((name,) for name in further.keys() - _TOGETHER)):
            if names[0] in further and not _has_value(tags.get(names[0])):
                tags = {name: tag for name, tag in tags.items() if name not in names}
                tags |= {name: further[name] for name in names if name in further}
    return tags


def _lacks_fix(tags: Mapping[str, Any]) -> bool:
    """A receiver without a fix writes zeros."""
    return _is_zero(tags.get("GPS GPSLatitude")) and _is_zero(tags.get("GPS GPSLongitude"))


def _is_zero(tag: Any) -> bool:
    values = getattr(tag, "values", None)
    return isinstance(values, list) and not any(getattr(value, "numerator", value) for value in values)


def _has_value(tag: Any) -> bool:
    """Cameras fill an unknown value with blanks, or with the fraction 0/0."""
    values = getattr(tag, "values", None)
    if isinstance(values, str):
        return bool(values.strip("\x00 :0"))
    return bool(values) and all(getattr(value, "denominator", 1) for value in values or ())


def _translate(properties: Mapping[str, str]) -> dict[str, _Tag]:
    tags = {name: _Tag(properties[own]) for own, name in _TEXTS.items() if properties.get(own, "") not in _BLANKS}
    for own, name in _NUMBERS.items():
        if math.isfinite(value := _parse_fraction(properties.get(own, "").partition(",")[0])):
            tags[name] = _Tag([value])
    if _parse_fraction(properties.get("exif:GPSAltitudeRef", "")) in BELOW_ZERO and "GPS GPSAltitude" in tags:
        tags["GPS GPSAltitude"] = _Tag([abs(float(tags["GPS GPSAltitude"].values[0]))])
    latitude = _translate_coordinate(properties, "GPSLatitude", "NS")
    longitude = _translate_coordinate(properties, "GPSLongitude", "EW")
    if latitude and longitude:
        tags |= latitude | longitude
    return tags | _translate_capture_time(properties) | _translate_gps_time(properties.get("exif:GPSTimeStamp", ""))


def _parse_fraction(text: str) -> float:
    """NaN if it is no number."""
    above, stroke, below = text.partition("/")
    try:
        return float(above) / (float(below) if stroke else 1.0)
    except (ValueError, ZeroDivisionError):
        return math.nan


def _translate_coordinate(properties: Mapping[str, str], name: str, hemispheres: str) -> dict[str, _Tag]:
    """From "27,50.66N" or "27,50,39.8N". Some programs write signed degrees, or the hemisphere apart."""
    text = properties.get(f"exif:{name}", "").upper()
    stated = text[-1] if text.endswith(tuple(hemispheres)) else properties.get(f"exif:{name}Ref", "")[:1].upper()
    parts = [_parse_fraction(part) for part in text.rstrip(hemispheres).split(",", 3)]
    if len(parts) > 3 or not all(map(math.isfinite, parts)):
        return {}
    is_negative = text.startswith("-") or stated == hemispheres[1]
    values = [*map(abs, parts), 0.0, 0.0][:3]
    return {f"GPS {name}": _Tag(values), f"GPS {name}Ref": _Tag(hemispheres[is_negative])}


def _translate_capture_time(properties: Mapping[str, str]) -> dict[str, _Tag]:
    times = (_TIME.fullmatch(properties.get(name, "")) for name in _TIMES)
    if not (found := next(filter(None, times), None)):
        return {}
    year, month, day, minute, second, fraction, zone = found.groups("")
    return {
        "EXIF DateTimeOriginal": _Tag(f"{year}:{month}:{day} {minute}{second or ':00'}"),
        "EXIF SubSecTimeOriginal": _Tag(fraction or properties.get("exif:SubSecTimeOriginal", "")),
        "EXIF OffsetTimeOriginal": _Tag(zone or properties.get("exif:OffsetTimeOriginal", "")),
    }


def _translate_gps_time(text: str) -> dict[str, _Tag]:
    """XMP has date and time in one property."""
    if not (found := _TIME.fullmatch(text)):
        return {}
    year, month, day, minute, second, fraction, zone = found.groups("")
    try:
        stated = datetime.fromisoformat(f"{year}-{month}-{day}T{minute}{second or ':00'}.{fraction or 0}{zone or 'Z'}")
        utc = stated.astimezone(UTC)
    except (ValueError, OverflowError):
        return {}
    time_of_day = [utc.hour, utc.minute, utc.second + utc.microsecond / 1e6]
    return {"GPS GPSTimeStamp": _Tag(time_of_day), "GPS GPSDate": _Tag(f"{utc:%Y:%m:%d}")}

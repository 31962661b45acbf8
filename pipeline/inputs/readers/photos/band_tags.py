"""What the tags of a multispectral photo say about its band, its sensor, the sunlight and a panel."""

from __future__ import annotations

import base64
import math
import re
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import Enum

from epitransfer.pipeline.inputs.readers.photos.dji_tags import exposure_time
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, parse_numbers
from epitransfer.pipeline.inputs.readers.photos.radiometry import USUAL_BITS, interpret_radiometry

_J2000 = datetime(2000, 1, 1, 12, tzinfo=UTC)

_FULL_SCALE = float(2**USUAL_BITS)
# Larger numbers are damage, and would overflow single precision.
_LARGEST = 1e12
# Real polynomials have up to 21 terms, of degree 6.
_MOST_TERMS, _HIGHEST_POWER = 36, 8
# A reading of a Sequoia's sun sensor: time, both channels, number of the gain, exposure in ms, three angles.
_SUN_READING = struct.Struct("<QHHHH3f")
# Earlier firmware of MicaSense computes the irradiance of level ground and the sun's elevation wrongly.
_LEVEL_SUN_SINCE = {"Altum": (1, 2, 3), "RedEdge": (5, 1, 7), "RedEdge-M": (5, 1, 7)}
_Numbers = Callable[[str], tuple[float, ...]]


class Scale(Enum):
    """What the values of bands are, from the worst to the best."""

    COUNTS = "counts at one exposure; each band has its own scale"
    RELATIVE_RADIANCE = "radiance, times one unknown factor"
    RADIANCE = "radiance in W/m2/sr/nm"
    ROUGH_RATIO = "rough reflectance, times one unknown factor"
    ROUGH_REFLECTANCE = "rough reflectance, by a sun sensor that tilts with the drone"
    AS_STORED = "the values of the photos, which are calibrated already"
    RELATIVE_REFLECTANCE = "reflectance, times one unknown factor"
    REFLECTANCE = "reflectance"


@dataclass(frozen=True, slots=True)
class Response:
    """signal = (count - black) * factor * vignetting**vignetting_power / (1 + row_slope * row)."""

    black: float
    factor: float
    scale: Scale = Scale.COUNTS  # of the signal
    sun: float = math.nan  # the signal of white ground, by the sun sensor
    sun_scale: Scale = Scale.COUNTS  # of signal / sun
    row_slope: float = 0.0
    vignetting_power: int = -1


@dataclass(frozen=True, slots=True)
class Vignetting:
    """1 + k0 r + k1 r**2 + ..., with r in px from a centre; or the sum of k (x / width)**m (y / height)**n."""

    terms: tuple[float, ...] = ()
    centre: tuple[float, ...] = ()
    powers: tuple[float, ...] = ()  # m and n of each term


@dataclass(frozen=True, slots=True)
class BandTags:
    """One photo of one band."""

    name: str
    wavelength_nm: float | None
    width_nm: float | None  # at half of the maximum
    response: Response
    vignetting: Vignetting
    is_of_panel: bool = False
    panel_corners: tuple[float, ...] = ()  # x and y of four corners, if the camera found the panel
    panel_reflectance: float | None = None  # if the camera read it from the panel's code
    bits: int = USUAL_BITS  # of its counts
    time_s: float | None = None  # of the exposure, since 1970


def read_band_tags(exif: Exif, xmp: Xmp, name: str, *, is_calibrated: bool = False, bits: int = USUAL_BITS) -> BandTags:
    """Interprets the tags of a band with this name. Values that are calibrated already stay as they are."""
    # Versions of firmware move these tags between namespaces.
    tags = {key.rpartition(":")[2]: text for key, text in xmp.tags.items()}

    def numbers(key: str) -> tuple[float, ...]:
        found = parse_numbers(tags.get(key, "")[:2000])
        return found if all(abs(one) < _LARGEST for one in found) else ()

    stated = interpret_radiometry(exif, xmp, (0, 0, 1), "", bits)
    time, gain, black = (float(one[0]) for one in (stated.exposure_s, stated.gain, stated.black_level))
    black = _positive(black) or 0.0
    # The formulas are for 16 bits. Makers divide a count by 2**bits, so one of 12 bits stands for 16 of these.
    step = 2.0 ** max(USUAL_BITS - bits, 0)
    taken, _ = exposure_time(exif, xmp)
    exposure = _Exposure(time, gain, exif.f_number or 1.0, black * step, exif, taken)
    plain = _positive(exposure.f_number * exposure.f_number / time / gain)
    response = Response(black, plain or 1.0)
    for key, read in _MAKERS.items():
        # Damaged tags have too few numbers, or zeros.
        with suppress(ValueError, IndexError, ArithmeticError):
            if key in tags and _positive((found := read(numbers, tags, exposure)).factor):
                response = replace(found, black=found.black / step, factor=found.factor * step)
                break
    if is_calibrated := is_calibrated or tags.get("IsNormalized", "").lower() in ("1", "true"):
        response = Response(0.0, 1.0, Scale.AS_STORED)
    wavelength, width, albedo = (
        _positive(*numbers(key)[:1]) for key in ("CentralWavelength", "WavelengthFWHM", "Albedo")
    )
    corners = numbers("ReflectArea")
    return BandTags(
        (stated.names[0] if stated.names else name)[:40], wavelength, width, response,
        Vignetting() if is_calibrated or tags.get("VignettingFlag") == "1" else _read_vignetting(numbers),
        any(numbers("CalibrationPicture")), corners if len(corners) == 8 else (), albedo,
        bits, taken.timestamp() if taken else None,
    )  # fmt: skip


def _positive(value: float = math.nan) -> float | None:
    return value if 1.0 / _LARGEST < value < _LARGEST else None


def _read_vignetting(numbers: _Numbers) -> Vignetting:
    terms, centre = numbers("VignettingPolynomial") or numbers("VignettingData"), numbers("VignettingCenter")
    centre = centre or (*numbers("CalibratedOpticalCenterX"), *numbers("CalibratedOpticalCenterY"))
    if 0 < len(terms) <= _HIGHEST_POWER and len(centre) == 2:
        return Vignetting(terms, centre)
    terms, powers = numbers("VignettingPolynomial2D"), numbers("VignettingPolynomial2DName")
    fits = 2 * len(terms) == len(powers) <= 2 * _MOST_TERMS and all(0 <= one <= _HIGHEST_POWER for one in powers)
    return Vignetting(terms, (), powers) if fits else Vignetting()


@dataclass(frozen=True, slots=True)
class _Exposure:
    time_s: float
    gain: float
    f_number: float
    black: float
    exif: Exif
    taken: datetime | None


def _dji(numbers: _Numbers, _tags: Mapping[str, str], at: _Exposure) -> Response:
    """Source: DJI's image processing guides for the Phantom 4 Multispectral and the Mavic 3M."""
    factor = numbers("SensorGainAdjustment")[0] / (_FULL_SCALE * at.gain * at.time_s)
    sun = _positive(*numbers("Irradiance")[:1]) or math.nan
    return Response(at.black, factor, Scale.RELATIVE_RADIANCE, sun, Scale.RELATIVE_REFLECTANCE, vignetting_power=1)


def _micasense(numbers: _Numbers, _tags: Mapping[str, str], at: _Exposure) -> Response:
    """Source: MicaSense's radiometric calibration model. Only the second sun sensor knows the level irradiance."""
    a1, a2, a3 = numbers("RadiometricCalibration")
    level, tilted = numbers("HorizontalIrradiance"), numbers("SpectralIrradiance") or numbers("Irradiance")
    version = tuple(map(int, re.findall(r"\d+", at.exif.software[:20])))
    scale = Scale.REFLECTANCE if level else Scale.ROUGH_REFLECTANCE
    if level and version < _LEVEL_SUN_SINCE.get(at.exif.model, ()):
        if at.taken and at.exif.latitude_deg is not None and at.exif.longitude_deg is not None:
            elevation: tuple[float, ...] = (_sun_elevation_rad(at.taken, at.exif.latitude_deg, at.exif.longitude_deg),)
        else:
            elevation = numbers("SolarElevation")
            scale = Scale.ROUGH_REFLECTANCE
        if elevation and (direct := numbers("DirectIrradiance")):
            level = (direct[0] * math.sin(elevation[0]) + numbers("ScatteredIrradiance")[0],)
    (unit,) = numbers("IrradianceScaleToSIUnits") or (0.01 if level else 1.0,)
    sun = _positive(unit * (level or tilted or (0.0,))[0] / math.pi) or math.nan
    factor = a1 / (_FULL_SCALE * at.gain * at.time_s)
    return Response(at.black, factor, Scale.RADIANCE, sun, scale, a2 / at.time_s - a3)


def _sequoia(numbers: _Numbers, tags: Mapping[str, str], at: _Exposure) -> Response:
    """Source: Parrot's note SEQ AN 01. Camera and sun sensor also state what they measured of a lamp in the factory."""
    model, lamp = numbers("SensorModel"), numbers("CalibrationMeasurement")
    a, black, c = model or (1.0, at.black, 0.0)

    def factor(gain: float, time_s: float) -> float:
        return at.f_number * at.f_number / (a * time_s * 100.0 * gain + c)

    # Its counts have 10 bits.
    white = (64.0 * lamp[2] - black) * factor(*lamp[:2]) if lamp else 1.0
    golden, sensitivity = numbers("IrradianceCalibrationMeasurementGolden"), numbers("IrradianceSensitivitiesGolden")
    white = golden[6] / sensitivity[0] if model and golden and sensitivity else white
    sun = math.nan
    with suppress(ValueError, IndexError, ArithmeticError, struct.error):
        # The last reading is the one at the exposure.
        readings = base64.b64decode(tags.get("IrradianceList", ""))
        _, count, _, gain, time_ms, *_ = _SUN_READING.unpack_from(readings, len(readings) - _SUN_READING.size)
        _, lamp_ms, lamp_count, _ = numbers("IrradianceCalibrationMeasurement")[4 * gain : 4 * gain + 4]
        if max(count, lamp_count) < _FULL_SCALE - 1.0:
            sun = _positive(white * (count / time_ms) / (lamp_count / lamp_ms)) or math.nan
    scale = Scale.RELATIVE_RADIANCE if model else Scale.COUNTS
    return Response(black, factor(at.gain, at.time_s), scale, sun, Scale.ROUGH_RATIO)


# By the tag that shows whose formula holds; the first that works counts.
_MAKERS = {
    "SensorGainAdjustment": _dji,
    "RadiometricCalibration": _micasense,
    "SensorModel": _sequoia,
    "CalibrationMeasurement": _sequoia,
}


def _sun_elevation_rad(time: datetime, latitude_deg: float, longitude_deg: float) -> float:
    """The angle of the sun above the horizon, without refraction. The time needs a zone.

    These are the low-precision formulas of the Astronomical Almanac, accurate to about 0.01 deg.
    """
    days = (time - _J2000) / timedelta(days=1)
    anomaly = math.radians(357.528 + 0.9856003 * days)
    mean_longitude_deg = 280.460 + 0.9856474 * days
    longitude = math.radians(mean_longitude_deg + 1.915 * math.sin(anomaly) + 0.020 * math.sin(2.0 * anomaly))
    obliquity = math.radians(23.439 - 4e-7 * days)
    right_ascension = math.atan2(math.cos(obliquity) * math.sin(longitude), math.cos(longitude))
    declination = math.asin(math.sin(obliquity) * math.sin(longitude))
    sidereal_deg = 280.46061837 + 360.98564736629 * days
    hour_angle = math.radians(sidereal_deg + longitude_deg) - right_ascension
    latitude = math.radians(latitude_deg)
    polar = math.sin(latitude) * math.sin(declination)
    equatorial = math.cos(latitude) * math.cos(declination) * math.cos(hour_angle)
    return math.asin(max(-1.0, min(1.0, polar + equatorial)))

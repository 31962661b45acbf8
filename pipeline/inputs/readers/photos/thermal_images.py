"""Reads what a thermal camera measured: the counts and constants in JPEGs of FLIR and DJI, and TIFFs of temperatures.

Neither maker publishes its layout. docs/results/products.md compares both with the makers' own results.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.limits import THERMAL_PIXELS, check_limit
from epitransfer.pipeline.inputs.readers.photos import flir_records, makers
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.image_decoding import (
    convert_image_errors,
    decode_bands,
    image_format,
    open_image,
)
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, xmp_number
from epitransfer.pipeline.inputs.readers.photos.radiometry import read_tags

ZERO_C_K = 273.15

_DJI_COUNTS_PER_K, _DJI_FULL_TRANSMISSION = 64.0, 16384.0
# The only model with the open format that does not name it: by the length of its settings.
_DJI_UNNAMED_BYTES = 224
# Of the entries in DJI's table of transmissions: first and last distance, and the step between them.
_DJI_DISTANCES_M = np.concatenate([
    np.arange(first, last + step / 2, step)
    for first, last, step in (
        (0.25, 1.2, 0.05), (1.3, 2, 0.1), (2.2, 4, 0.2), (4.5, 8, 0.5), (9, 14, 1), (16, 30, 2), (35, 50, 5)
    )
])  # fmt: skip
# Some cameras leave that table blank. This is the usual value at 5 m.
_DJI_USUAL_TRANSMISSION = 0.82
# FLIR's tag gives the kelvins of a count. MicaSense's Altum always has the same.
_GAIN_TAGS, _GAINS_K = ("Camera:TlinearGain", "flir:TlinearGain"), {"micasense": 0.01}
_THERMAL_NAMES = r"lwir|therm|temperature"
# The median of a photo of the ground lies in this range, so Celsius and kelvin cannot be confused.
_GROUND_C = (-70.0, 120.0)
# Floats that all lie in this range may be reflectances or an index.
_SHARES = (-1.0, 2.0)


@dataclass(frozen=True, slots=True)
class Conditions:
    """What lies between the temperature of a surface and the radiation at the camera."""

    emissivity: float = 1.0
    reflected_c: float = 20.0
    air_c: float = 20.0
    distance_m: float = 0.0
    humidity_percent: float = 50.0


@dataclass(frozen=True, slots=True)
class FlirConstants:
    """The calibration of a FLIR camera."""

    planck: tuple[float, float, float, float, float]  # R1, R2, B, F, O
    air: tuple[float, float, float, float, float]  # alpha 1 and 2, beta 1 and 2, X
    window_transmission: float
    window_k: float


@dataclass(frozen=True, slots=True)
class ThermalImage:
    """The measurement of one photo. It covers the whole picture, with as many pixels or fewer."""

    source: str  # the kind of file, for people
    values: AnyArray  # (height, width) counts with `flir`; else the kelvins of a black body that radiates as much
    conditions: Conditions = Conditions()
    flir: FlirConstants | None = None
    transmissions: Floats | None = None  # (2, n) distances in m, and the share of the radiation that comes so far


class ClosedFormatError(UnusablePhotoError):
    """The photo has counts, but only its maker's software knows their temperatures."""


class UnknownScaleError(UnusablePhotoError):
    """Nothing says which temperatures the values of a TIFF stand for."""


def read_thermal_image(data: bytes, where: str, scale: tuple[float, float] | None = None) -> ThermalImage | None:
    """None for a photo with only a picture; raises an UnusablePhotoError if its measurement cannot be used.

    `scale` is the factor and the offset that make degrees Celsius of the values of a TIFF or PNG file.
    """
    exif, xmp = read_tags(data)
    if image_format(data) != "JPEG":
        return _read_values(data, exif, xmp, scale)
    if (found := _read_jpeg(data, where)) is None:
        return None
    return replace(found, values=flir_records.crop_to_zoom(found.values, exif.digital_zoom))


def _read_values(data: bytes, exif: Exif, xmp: Xmp, scale: tuple[float, float] | None) -> ThermalImage | None:
    bands = decode_bands(data)
    height, width, count = bands.values.shape
    kind = makers.find_band(exif, xmp, width, height).kind
    stated = (xmp.tags.get(tag, "").split(",") for tag in makers.BAND_TAGS)
    names = next((one for one in stated if len(one) == count and all(one)), bands.names)
    named = [k for k, name in enumerate(names) if re.search(_THERMAL_NAMES, name.lower())]
    if not named and (count > 1 or kind not in (makers.BandKind.THERMAL, makers.BandKind.COLOUR)):
        return None
    stored = bands.values[..., named[0] if named else 0]
    if stored.dtype.itemsize == 1 and not scale:
        return None
    with np.errstate(over="ignore", invalid="ignore"):
        values = np.where(np.isfinite(stored) & ~np.asarray(bands.missing, np.bool_), stored, np.nan).astype(np.float32)
        gain = xmp_number(xmp, *_GAIN_TAGS) or (_GAINS_K.get(exif.make.lower()) if named else None)
        if not scale and stored.dtype.kind == "f":
            scale = _guess_scale(values[np.isfinite(values)], is_thermal=bool(named) or kind is makers.BandKind.THERMAL)
        elif not scale and gain:
            scale = gain, -ZERO_C_K
        if not scale:
            raise UnknownScaleError(f"{stored.dtype} values from {stored.min():g} to {stored.max():g}, with no unit")
        source = f"files with °C = {scale[0]:g} x value" + (f" {scale[1]:+g}" if scale[1] else "")
        return ThermalImage(source.replace("= 1 x", "="), values * scale[0] + (scale[1] + ZERO_C_K))


def _guess_scale(floats: AnyArray, *, is_thermal: bool) -> tuple[float, float] | None:
    if not floats.size or (not is_thermal and _SHARES[0] <= floats.min() <= floats.max() <= _SHARES[1]):
        return None
    median = np.median(floats)
    return next(((1.0, zero) for zero in (0.0, -ZERO_C_K) if _GROUND_C[0] < median + zero < _GROUND_C[1]), None)


def _read_jpeg(data: bytes, where: str) -> ThermalImage | None:
    with convert_image_errors(), open_image(data) as image:
        size, segments = image.size, getattr(image, "applist", [])

    def join(marker: str) -> bytes:
        return b"".join(part for name, part in segments if name == marker)

    try:
        if records := flir_records.read_records(data, where):
            return _read_flir(records, where)
        return _read_dji(join("APP3"), join("APP4"), join("APP5"), size, where)
    except UnusablePhotoError:
        raise
    except (struct.error, ValueError, IndexError) as error:
        raise UnusablePhotoError(f"its thermal data are damaged or truncated ({error})") from error


def _read_flir(records: dict[int, bytes], where: str) -> ThermalImage | None:
    if flir_records.COUNTS not in records or flir_records.CAMERA not in records:
        return None
    camera = records[flir_records.CAMERA]

    def numbers(kinds: str, at: int) -> tuple[float, ...]:
        return struct.unpack_from(flir_records.find_byte_order(camera) + kinds, camera, at)

    emissivity, distance_m, reflected_k, air_k, window_k, window, humidity = numbers("6f4xf", 0x20)
    (r1, b, f), (o, r2), (alpha1, alpha2, beta1, beta2, x) = (
        numbers("3f", 0x58),
        numbers("if", 0x308),
        numbers("5f", 0x70),
    )
    # Some cameras write a share, others per cent.
    percent = humidity if humidity > 2.0 else 100.0 * humidity
    return ThermalImage(
        "FLIR's counts",
        flir_records.read_counts(records[flir_records.COUNTS], where),
        Conditions(emissivity, reflected_k - ZERO_C_K, air_k - ZERO_C_K, distance_m, percent),
        FlirConstants((r1, r2, b, f, o), (alpha1, alpha2, beta1, beta2, x), window, window_k),
    )


def _read_dji(counts: bytes, settings: bytes, table: bytes, size: tuple[int, int], where: str) -> ThermalImage | None:
    # The picture may be enlarged. Colour photos have other data in these segments, if any.
    shapes = [(size[1] // zoom, size[0] // zoom) for zoom in (1, 2)]
    shape = next((one for one in shapes if 2 * one[0] * one[1] in (len(counts), len(settings))), None)
    is_named = settings[4:8] == b"iirp"
    if not is_named and len(settings) != _DJI_UNNAMED_BYTES:
        if shape:
            name = re.fullmatch(rb"[a-z]irp", settings[4:8])
            raise ClosedFormatError(f"DJI's format {name[0].decode()}" if name else "an older format of DJI")
        return None
    if not shape:
        raise ValueError(f"{len(counts)} bytes of counts for a picture of {size[0]} x {size[1]} px")
    check_limit(THERMAL_PIXELS, shape[0] * shape[1], where)
    air_c, distance_m, emissivity, humidity, reflected_c = struct.unpack_from("<5f", settings, 32 * is_named)
    words = np.frombuffer(table, "<u2", len(table) // 2)
    header = 128 if words[2] == words[3] == 0xFFFF else 0
    row = header + 2 * (88 if header and words[1] >= 64 else 64)
    shares = words[row + np.arange(len(_DJI_DISTANCES_M))] / _DJI_FULL_TRANSMISSION
    return ThermalImage(
        "DJI's counts",
        np.frombuffer(counts, "<u2").reshape(shape) / np.float32(_DJI_COUNTS_PER_K),
        Conditions(emissivity, reflected_c, air_c, distance_m, 100.0 * humidity),
        transmissions=np.array([_DJI_DISTANCES_M, np.where(shares > 1.0, _DJI_USUAL_TRANSMISSION, shares)]),
    )

"""From what a thermal camera measured to the temperature of the ground.

The camera receives the ground's own radiation and what the ground reflects, both dimmed by the air, and the radiation
of the air.
"""

from __future__ import annotations

from dataclasses import asdict, replace

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.inputs.images.reading import read_file
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.thermal_images import (
    ZERO_C_K,
    ClosedFormatError,
    FlirConstants,
    ThermalImage,
    UnknownScaleError,
    read_thermal_image,
)

# From cold to warm, as thermal cameras show it.
_COLOURS = ("#14083c", "#5c126e", "#a52c60", "#e35932", "#fb9b06", "#f8f0a0")
# The logarithm of the water in saturated air, in g per cubic metre, as a polynomial of its degrees Celsius.
_LOG_WATER = (6.8455e-7, -2.7816e-4, 6.939e-2, 1.5587)
# The median of a whole site is rarely outside this range. Ground of 8 °C and more is above it in Fahrenheit.
_USUAL_GROUND_C = (-40.0, 46.0)


def find_measurement(settings: TemperatureConfig, image: ImageFile) -> tuple[ImageFile, ThermalImage]:
    """The photo of an exposure that has temperatures, and what it measured; raises an error if none has."""
    errors = list[InputError | MissingInformationError]()
    for lens in (image, *image.other_lenses):
        try:
            return lens, _read_measurement(settings, lens)
        except (InputError, MissingInformationError) as error:
            errors.append(error)
    # That a colour photo has none says least.
    raise min(errors, key=lambda error: error.code == "E-THERMAL-01")


def _read_measurement(settings: TemperatureConfig, image: ImageFile) -> ThermalImage:
    """What a photo measured, with the conditions that the settings give; raises an error if it has no temperatures."""
    has_scale, where = settings.tiff_scale is not None or settings.tiff_offset_c is not None, image.location
    scale = (settings.tiff_scale or 1.0, settings.tiff_offset_c or 0.0) if has_scale else None
    try:
        found = read_thermal_image(read_file(image), where, scale)
    except ClosedFormatError as error:
        raise MissingInformationError(
            "E-THERMAL-02", "only DJI's software knows the temperatures of these photos", where=where, found=str(error),
            hint="convert each photo with DJI's Thermal SDK (dji_irp -s X.JPG -a measure --measurefmt float32 "
            "-o X.raw), save it as a float TIFF, copy its tags (exiftool -tagsfromfile X.JPG -all:all -xmp X.tif), "
            "and map the TIFFs in a new run. docs/details/products.md has a script",
        ) from error  # fmt: skip
    except UnknownScaleError as error:
        raise MissingInformationError(
            "E-THERMAL-03", "the values of the photos have no known unit", where=where, found=str(error),
            hint="if they are temperatures, give their unit. For hundredths of a kelvin: epitransfer run --out RUN "
            "--set temperature.tiff_scale=0.01 --set temperature.tiff_offset_c=-273.15",
        ) from error  # fmt: skip
    except UnusablePhotoError as error:
        raise InputError(
            "E-THERMAL-04", "the temperatures of the photo cannot be read", where=where, found=str(error),
            hint="copy it again from the card, then read all photos again: epitransfer ingest RUN",
        ) from error  # fmt: skip
    if found is None:
        raise MissingInformationError(
            "E-THERMAL-01", "the photos hold no temperatures", where=where, found="only a picture",
            expected="radiometric JPEGs of FLIR or DJI as the camera wrote them, or TIFFs of temperatures",
            hint="give the thermal photos to the run, as they are on the card",
        )  # fmt: skip
    given = settings.model_dump(include=set(asdict(found.conditions)), exclude_none=True)
    return replace(found, conditions=replace(found.conditions, **given))


def doubt_unit(settings: TemperatureConfig, image: ImageFile, celsius: Singles) -> list[str]:
    """The warning if the temperatures (n,) of a map can hardly be Celsius. `image` is one of its photos."""
    median = float(np.median(celsius)) if celsius.size else 0.0
    if _USUAL_GROUND_C[0] <= median <= _USUAL_GROUND_C[1]:
        return []
    _, found = find_measurement(settings, image)
    # The counts of a camera have a known unit.
    if found.flir or found.transmissions is not None:
        return []
    remedy = "If the files hold °F: --set temperature.tiff_scale=0.55556 --set temperature.tiff_offset_c=-17.778"
    if settings.tiff_scale is not None or settings.tiff_offset_c is not None:
        remedy = "Check temperature.tiff_scale and temperature.tiff_offset_c"
    return [f"the median of the map is {median:.0f} °C, which ground rarely has: the unit may be wrong. {remedy}"]


def read_celsius(settings: TemperatureConfig, image: ImageFile) -> Singles:
    """The temperatures (height, width, 1) of a photo."""
    return convert_to_celsius(_read_measurement(settings, image))[..., None]


def convert_to_celsius(image: ThermalImage) -> Singles:
    """The temperatures (height, width) of the ground; NaN where no temperature would give the measured radiation."""
    given, flir = image.conditions, image.flir
    with np.errstate(all="ignore"):
        if flir:
            window = flir.window_transmission
            signal = (image.values + float(flir.planck[4]) - (1.0 - window) * _radiate(flir.window_k, flir)) / window
        else:
            signal = _radiate(image.values, None)
        share = _transmit(image)
        from_ground = (signal - (1.0 - share) * _radiate(given.air_c + ZERO_C_K, flir)) / share
        own = (from_ground - (1.0 - given.emissivity) * _radiate(given.reflected_c + ZERO_C_K, flir)) / given.emissivity
        kelvin = (
            flir.planck[2] / np.log(flir.planck[0] / (flir.planck[1] * own) + flir.planck[3]) if flir else own**0.25
        )
        celsius = np.asarray(kelvin - ZERO_C_K, np.float32)
        is_possible = 0.0 < given.emissivity <= 1.0 and 0.0 < share <= 1.0 + 1e-6
        return np.where(is_possible & (image.values > 0) & (kelvin > 0.0) & np.isfinite(celsius), celsius, np.nan)


def spread_colours(celsius: Singles) -> list[tuple[float, str]]:
    """Temperatures and their colours, for styles and legends of a map with these values (n,)."""
    low, high = np.percentile(celsius, (1.0, 99.0)).astype(float).round(1)
    return list(zip(np.linspace(low, max(high, low + 0.1), len(_COLOURS)).round(2).tolist(), _COLOURS, strict=True))


def _radiate(kelvin: AnyArray | float, flir: FlirConstants | None) -> AnyArray:
    """The signal of a black body: by the camera's calibration, or else by the law of Stefan and Boltzmann."""
    temperature = np.asarray(kelvin, np.float64)
    if not flir:
        return temperature**4
    r1, r2, b, f, _ = flir.planck
    return np.asarray(r1 / (r2 * (np.exp(b / temperature) - f)))


def _transmit(image: ThermalImage) -> np.float64:
    """The share of the ground's radiation that passes the air."""
    given = image.conditions
    if image.transmissions is not None:
        return np.float64(np.interp(given.distance_m, *image.transmissions))
    if not image.flir:
        return np.float64(1.0)
    alpha1, alpha2, beta1, beta2, x = image.flir.air
    water = np.sqrt(0.01 * given.humidity_percent * np.exp(np.polyval(_LOG_WATER, given.air_c)))
    first, second = np.exp(-np.sqrt(given.distance_m) * np.array([alpha1 + beta1 * water, alpha2 + beta2 * water]))
    return np.float64(x * first + (1.0 - x) * second)

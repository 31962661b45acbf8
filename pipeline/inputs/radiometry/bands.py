"""From the counts of multispectral photos to radiance or reflectance."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import PanelReading
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.images.reading import read_bands, read_file
from epitransfer.pipeline.inputs.radiometry.panel_flights import has_own_panel, select_readings
from epitransfer.pipeline.inputs.readers.photos import makers
from epitransfer.pipeline.inputs.readers.photos.band_tags import BandTags, Scale, Vignetting, read_band_tags
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.image_decoding import count_bits, describe_pixels
from epitransfer.pipeline.inputs.readers.photos.radiometry import read_tags

COMMON_SCALES = (Scale.AS_STORED, Scale.RELATIVE_REFLECTANCE, Scale.REFLECTANCE)
"""Those in which the ratio of two bands is that of their reflectances."""

# No lens changes the light by more than this factor; such a polynomial belongs to another image.
_STRONGEST_VIGNETTING = 10.0
# Of the black level. A photo whose brightest count is lower was converted to another bit depth, but its tags were not.
_DARKEST_SHARE = 0.9
# With the sun sensor in fewer of the photos, it is not used.
_LEAST_SUN_SHARE = 0.5
_SPELLINGS = {"gre": "green", "g": "green", "r": "red", "reg": "rededge", "re": "rededge", "nearinfrared": "nir"}
# For photos whose tags give none.
_USUAL_NM = {"blue": 475.0, "green": 560.0, "red": 660.0, "rededge": 730.0, "nir": 840.0}


@dataclass(frozen=True, slots=True)
class BandPhoto:
    """A photo of one band."""

    image: ImageFile
    camera: Camera  # by its tags
    tags: BandTags

    @property
    def band(self) -> str:
        """The key of its band."""
        return band_key(self.tags.name)

    @property
    def wavelength_nm(self) -> float:
        """As stated, or as usual for the name; infinite if both are unknown."""
        return self.tags.wavelength_nm or _USUAL_NM.get(self.band, math.inf)


def band_key(name: str) -> str:
    """The name of a band in one spelling: "rededge" for "Red edge", "RedEdge", "REG" and "MS_RE"."""
    key = re.sub(r"^ms_|[\W_]", "", name.lower())
    return _SPELLINGS.get(key, key)


def open_band(image: ImageFile) -> BandPhoto | None:
    """Reads the tags of a photo; None unless it has one band of reflected light, with a name."""
    data = read_file(image)
    (exif, xmp), (width, height, count, is_float) = read_tags(data), describe_pixels(data)
    band = makers.find_band(exif, xmp, width, height, Path(image.location).stem)
    if count != 1 or band.kind not in makers.SPECTRAL_KINDS:
        return None
    tags = read_band_tags(exif, xmp, band.name, is_calibrated=is_float, bits=count_bits(data))
    return BandPhoto(image, camera_from_tags(exif, xmp, width, height).camera, tags)


def read_signal(photos: Mapping[str, BandTags], image: ImageFile) -> Singles:
    """The calibrated values (height, width) of one of some photos, whose tags are given by their locations."""
    stored = read_bands(image)
    values = calibrate(stored.values[..., 0], photos[image.location])
    if stored.missing is not None:
        values[stored.missing] = np.nan
    return values


def calibrate(counts: AnyArray, tags: BandTags) -> Singles:
    """Applies the maker's formula to counts (height, width)."""
    response, values = tags.response, counts.astype(np.float32)
    if not abs(response.row_slope) * len(values) < 0.5:
        raise _unfit_error(counts.shape)
    if 0 < counts.max() < _DARKEST_SHARE * response.black:
        raise InputError(
            "E-BANDS-05", "the calibration in the tags does not fit the photo",
            found=f"counts up to {counts.max():g}, but a black level of {response.black:g}",
            hint="use the photos as they are on the card, with their own bit depth",
        )  # fmt: skip
    values -= response.black
    values *= _flat_field(tags.vignetting, response.vignetting_power, counts.shape)
    values *= (response.factor / (1.0 + response.row_slope * np.arange(len(values))))[:, None].astype(np.float32)
    return values


@lru_cache(maxsize=12)
def _flat_field(vignetting: Vignetting, power: int, shape: tuple[int, int]) -> Singles:
    y, x = np.ogrid[: shape[0], : shape[1]]
    with np.errstate(all="ignore"):
        if vignetting.centre:
            radius = np.hypot(x - vignetting.centre[0], y - vignetting.centre[1])
            field = np.polyval([*vignetting.terms[::-1], 1.0], radius)
        else:
            m, n = np.reshape(vignetting.powers, (-1, 2)).T
            field = (vignetting.terms * (y / shape[0]) ** n) @ ((x.T / shape[1]) ** m).T if len(m) else np.ones(shape)
        is_central = not vignetting.centre or (np.abs(np.divide(vignetting.centre, shape[::-1]) - 0.5) < 0.25).all()
        if not is_central or not (np.abs(np.log(field)) < math.log(_STRONGEST_VIGNETTING)).all():
            raise _unfit_error(shape)
    return np.asarray(field**power, np.float32)


def _unfit_error(shape: tuple[int, ...]) -> InputError:
    return InputError(
        "E-BANDS-05", "the calibration in the tags does not fit the photo", found=f"{shape[1]} x {shape[0]} px",
        hint="use the photos as they are on the card, at their full size",
    )  # fmt: skip


def panel_reflectance(reading: PanelReading, given: float | Mapping[str, float] | None) -> float | None:
    """The reflectance of a panel in the band of a reading: by `ingest.panel_reflectance`, or else by the camera."""
    if isinstance(given, Mapping):
        given = {band_key(name): value for name, value in given.items()}.get(reading.band)
    return given or reading.reflectance


def scale_bands(
    exposures: Sequence[Sequence[BandPhoto]], panels: Sequence[PanelReading], given: float | Mapping[str, float] | None
) -> tuple[dict[str, BandTags], Scale, bool, list[str]]:
    """Adds the sunlight and the panel to the responses of photos; each exposure has the same bands in the same order.

    Returns the tags by location, what their values are, whether the light of each photo is measured well, and warnings.
    """
    responses = [[photo.tags.response for photo in photos] for photos in exposures]
    sun, ranks = np.array([[one.sun for one in row] for row in responses]), list(Scale)
    lit = np.isfinite(sun).all(axis=1)
    bands = [photo.band for photo in exposures[0]]
    known = [[one for one in panels if one.band == band and panel_reflectance(one, given)] for band in bands]
    has_panel, warnings = all(known), []
    has_sun = lit.mean() >= _LEAST_SUN_SHARE and (not has_panel or all(one.sun for row in known for one in row))
    if panels and not has_panel:
        example = ", ".join(f"{band}=0.5" for band in dict.fromkeys(one.band for one in panels))
        warnings.append(
            f"the panel is not used. Give its reflectance, as in: --set 'ingest.panel_reflectance={{{example}}}'"
        )
    light = np.where(lit[:, None], sun, np.median(sun[lit], axis=0)) if has_sun else np.ones_like(sun)
    if has_sun and not lit.all():
        warnings.append(f"the sun sensor gave no reading for {pluralize(int((~lit).sum()), 'exposure')}")
    scales = (one.sun_scale if has_sun else one.scale for row in responses for one in row if not has_sun or one.sun > 0)
    scale = min(scales, key=ranks.index)
    is_measured = scale is Scale.AS_STORED or (bool(lit.all()) and scale in COMMON_SCALES)
    if has_panel:
        scale = Scale.REFLECTANCE
        for number, photos in enumerate(exposures):
            of_flight = (select_readings(row, photos[0].tags.time_s) for row in known)
            whites = [[measure_white(one, given, has_sun=has_sun) for one in row] for row in of_flight]
            light[number] *= [np.median(some) for some in whites]
        if not has_sun and (lacking := int(np.sum(~select_calibrated(exposures, panels)))):
            warnings.append(
                f"the flight of {pluralize(lacking, 'exposure')} has no photo of the panel, so its light is taken from "
                "the flights beside it. Photograph the panel before each flight"
            )
    found = {
        photo.image.location: scale_response(photo.tags, 1.0 / float(divisor))
        for photos, divisors in zip(exposures, light, strict=True)
        for photo, divisor in zip(photos, divisors, strict=True)
    }
    return found, scale, is_measured, warnings


def select_calibrated(exposures: Sequence[Sequence[BandPhoto]], panels: Sequence[PanelReading]) -> Bools:
    """The exposures (n,) whose flight has a panel, and which so give the others their level; without any, all."""
    return has_own_panel(panels, [photos[0].tags.time_s for photos in exposures])


def measure_white(reading: PanelReading, given: float | Mapping[str, float] | None, *, has_sun: bool) -> float:
    """The signal of white ground by a panel; with `has_sun`, as a share of that by the sun sensor."""
    return reading.signal / (panel_reflectance(reading, given) or 1.0) / ((has_sun and reading.sun) or 1.0)


def scale_response(tags: BandTags, factor: float) -> BandTags:
    """The tags that give values this many times as high."""
    return replace(tags, response=replace(tags.response, factor=tags.response.factor * factor))

"""The bands of an orthophoto: colours, which are balanced, or measured values, which only their tags may scale.

A band stays as stored if its tags make overlapping photos differ three times as much, or if most of its values lie
below the black level: it is calibrated already, or the tags belong to another band.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.reading import read_bands, read_bands_with_tags, read_reduced
from epitransfer.pipeline.inputs.radiometry.photo_values import PhotoValues
from epitransfer.pipeline.inputs.readers.photos.image_decoding import Bands
from epitransfer.pipeline.inputs.readers.photos.radiometry import Radiometry
from epitransfer.pipeline.products.rasters.ortho.drape import halve_values
from epitransfer.pipeline.products.rasters.ortho.exposure import (
    VISIBLE_STEP,
    measure_steps,
    median_of_known,
    sample_values,
)
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView

_RGB = ("red", "green", "blue")
# Tags do not describe the values if they make these differences `_WORSE` times larger, and larger than `_NOISE_STEP`.
_WORSE, _NOISE_STEP = 3.0, 0.03
# The black level and the factor of a band that stays as it is stored.
_UNCHANGED = ((0.0,), (1.0,))
# Such a band of a stack has its own sensor, which has no exposure.
_THERMAL_NAMES = r"lwir|therm|temperature"


@dataclass(frozen=True, slots=True)
class OrthoBands:
    """How the values of the photos become those of the orthophoto."""

    names: tuple[str, ...] = _RGB
    stored_dtype: str = "uint8"
    are_colours: bool = True
    is_thermal: bool = False
    meaning: str = field(default="colours, with balanced exposure", compare=False)
    # By the location of a photo: its black levels and factors, (2, bands).
    corrections: Mapping[str, Singles] = field(default_factory=dict, compare=False)
    calibrated: PhotoValues | None = field(default=None, compare=False)

    @classmethod
    def from_values(cls, values: PhotoValues) -> OrthoBands:
        """Bands that nothing balances or scales."""
        return cls(values.names, "float32", are_colours=False, meaning=values.meaning, calibrated=values)

    @property
    def dtype(self) -> str:
        """That of the orthophoto. Corrected values may not fit into the photos' type."""
        return "float32" if self.corrections else self.stored_dtype

    def read(self, cell: float, view: GroundView) -> AnyArray:
        """The values (height, width, bands) of a photo, halved until a cell has less than two of its pixels."""
        image, least_px = view.photo.image, view.least_px(cell)
        if self.calibrated:
            return np.atleast_3d(halve_values(self.calibrated.read(image), least_px))
        if self.are_colours:
            return read_reduced(image, least_px)
        values = np.atleast_3d(halve_values(_as_floats(self, image, read_bands(image)), least_px))
        if self.corrections:
            black, factor = self.corrections[image.location]
            values -= black
            values *= factor
        return values


def select_photos(flight: Flight) -> tuple[Flight, OrthoBands]:
    """The photos with the most common bands; one photo stands for its camera and format."""
    kinds = {
        name: (replace(flight.cameras[name], turn_rad=()), Path(image.location).suffix.lower())
        for name, image in flight.images.items()
    }
    examples = {kind: name for name, kind in kinds.items()}
    types = {kind: _describe(*read_bands_with_tags(flight.images[name])) for kind, name in examples.items()}
    counts = Counter(types[kind] for kind in kinds.values())
    usual = max(counts, key=counts.__getitem__, default=OrthoBands())
    if others := len(kinds) - counts[usual]:
        say(f"note: the orthophoto leaves out {pluralize(others, 'photo')} with another type of pixels")
    if usual.are_colours and usual.is_thermal:
        say(f"warning: the orthophoto holds {usual.meaning}. For temperatures, convert the photos to TIFF first")
    return flight.subset(name for name, kind in kinds.items() if types[kind] == usual), usual


def _describe(bands: Bands, tags: Radiometry) -> OrthoBands:
    dtype, count = bands.values.dtype.name, len(bands.names)
    is_rgb = bands.is_rgb and tuple(name.lower() for name in tags.names) in ((), _RGB)
    if dtype == "uint8" and (count == 1 or (count == 3 and is_rgb)):
        thermal = OrthoBands(is_thermal=True, meaning="the colours of thermal photos, not temperatures")
        return thermal if tags.is_thermal else OrthoBands()
    stated = _RGB if count == 3 and is_rgb else tags.names or bands.names
    names = tuple(name or ("value" if count == 1 else f"band_{k}") for k, name in enumerate(stated, 1))
    return OrthoBands(names, dtype, are_colours=False, is_thermal=tags.is_thermal, meaning="as stored in the photos")


def _as_floats(bands: OrthoBands, image: ImageFile, stored: Bands) -> Singles:
    if (len(stored.names), stored.values.dtype.name) != (len(bands.names), bands.stored_dtype):
        raise InputError(
            "E-ORTHO-03", "the photos of one camera have different types of pixels", where=image.location,
            found=f"{len(stored.names)} x {stored.values.dtype}", expected=f"{len(bands.names)} x {bands.stored_dtype}",
            hint="convert all photos in the same way, and run again",
        )  # fmt: skip
    with np.errstate(over="ignore"):
        values = np.array(stored.values, np.float32, order="C")
    if stored.missing is not None:
        values[stored.missing] = np.nan
    return values


def equalise_exposures(bands: OrthoBands, site: CoarseSite, work: Work) -> OrthoBands:
    """Brings measured values to the median exposure of the photos, as far as their tags allow, and says what it did."""
    if bands.is_thermal:
        say("note: the orthophoto has the values of the thermal photos, unchanged")
        return bands
    samples, tags = zip(*work.map_each(partial(_sample_photo, bands), site.views, "exposures"), strict=True)
    steps = measure_steps(site, samples)
    if bands.stored_dtype in ("uint8", "int8"):
        say("note: bands of 8 bits keep their values, and are not brought to one exposure: they are seldom linear")
    else:
        bands, steps = _apply_tags(bands, site, samples, tags, steps)
    if (uneven := steps > VISIBLE_STEP).any():
        say(
            f"warning: photos differ from their neighbours by about {steps.max():.0%} in {_name(bands, uneven)}: "
            "the orthophoto shows changes of exposure or light, not only the ground"
        )
    return bands


def _sample_photo(bands: OrthoBands, view: GroundView) -> tuple[Singles, Radiometry]:
    stored, tags = read_bands_with_tags(view.photo.image)
    return np.atleast_3d(sample_values(view, _as_floats(bands, view.photo.image, stored))), tags


def _apply_tags(
    bands: OrthoBands, site: CoarseSite, samples: Sequence[Singles], tags: Sequence[Radiometry], steps: Singles
) -> tuple[OrthoBands, Singles]:
    """The bands with their corrections, and the steps (bands,) that remain."""
    stated = np.array([(one.exposure_s, one.gain, one.f_number, one.black_level) for one in tags]).swapaxes(0, 1)
    usual = median_of_known(stated, axis=1)
    filled = np.where(np.isfinite(stated), stated, usual[:, None])
    time, gain, f_number = np.nan_to_num(filled[:3] / usual[:3, None], nan=1.0)
    corrections = np.stack([np.nan_to_num(filled[3]), f_number**2 / (time * gain)], axis=1).astype(np.float32)
    corrected = [(one - black) * factor for one, (black, factor) in zip(samples, corrections, strict=True)]
    new_steps = measure_steps(site, corrected)
    # Programs copy the tags to values that they have calibrated, and those of one band to a whole stack.
    below_black = np.mean([np.mean(one < 0.0, axis=(0, 1)) for one in corrected], axis=0) > 0.5
    unfit = (below_black & (usual[3] > 0.0)) | (new_steps > np.maximum(_WORSE * steps, _NOISE_STEP))
    kept = unfit | [bool(re.search(_THERMAL_NAMES, name.lower())) for name in bands.names]
    corrections[..., kept] = _UNCHANGED
    if unfit.any():
        say(
            f"warning: the tags of exposure, gain and black level do not fit the values in {_name(bands, unfit)}, "
            "which stay as stored. They may be calibrated already, or the tags belong to another band"
        )
    counts = zip(("exposure time", "gain"), np.isnan(stated[:2]).any(axis=2).sum(axis=1), strict=True)
    if lacking := " or ".join(f"the {what} of {count}" for what, count in counts if count):
        say(f"warning: no tag gives {lacking} of the {len(tags)} photos; if it varies, the orthophoto shows that")
    if np.isfinite(usual[[0, 1, 3]]).any() and not kept.all():
        bands = replace(bands, meaning=_state_exposure(bands, usual, ~kept))
        say(f"note: the values of the orthophoto are {bands.meaning}. They are not reflectances")
    if (corrections != _UNCHANGED).any():
        places = (view.photo.image.location for view in site.views)
        bands = replace(bands, corrections=dict(zip(places, corrections, strict=True)))
    return bands, np.where(kept, steps, new_steps)


def _state_exposure(bands: OrthoBands, usual: Floats, chosen: Bools) -> str:
    """Words for the usual exposure time, gain, f-number and black level (4, bands) of some bands."""
    time, gain, f_number, black = map(_list_numbers, usual[:, chosen])
    parts = (time and f"an exposure of {time} s", gain and f"a gain of {gain}", f_number and f"f/{f_number}")
    level = f"less the black level of {black}" if black else "with their black level, which no tag gives"
    where = "" if chosen.all() else f" in {_name(bands, chosen)}"
    return f"those at {', '.join(filter(None, parts)) or 'the exposure of each photo'}{where}, {level}"


def _list_numbers(values: Floats) -> str:
    """One number if all are equal; none if one is unknown."""
    shown = values[:1] if np.ptp(values) == 0.0 else values
    return " / ".join(f"{value:.6g}" for value in shown) if np.isfinite(values).all() else ""


def _name(bands: OrthoBands, chosen: Bools) -> str:
    return "all bands" if len(chosen) > 1 and chosen.all() else ", ".join(np.array(bands.names)[chosen])

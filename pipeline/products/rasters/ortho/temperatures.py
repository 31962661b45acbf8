"""Prepares thermal photos for the mosaic: which have temperatures, under which conditions, and how they drift."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.reading import read_file, read_reduced
from epitransfer.pipeline.inputs.radiometry.photo_values import PhotoValues
from epitransfer.pipeline.inputs.radiometry.temperature import (
    convert_to_celsius,
    doubt_unit,
    find_measurement,
    read_celsius,
    spread_colours,
)
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.image_decoding import describe_pixels
from epitransfer.pipeline.inputs.readers.photos.radiometry import read_tags
from epitransfer.pipeline.products.rasters.grid import Relief
from epitransfer.pipeline.products.rasters.gridding import fill_gaps
from epitransfer.pipeline.products.rasters.ortho.drape import halve_values
from epitransfer.pipeline.products.rasters.ortho.drift import Drift, estimate_drift
from epitransfer.pipeline.products.rasters.ortho.exposure import SAMPLE_PX, sample_values
from epitransfer.pipeline.products.rasters.ortho.rig import LensMatches, match_lenses, place_lenses
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto

# Makers promise an accuracy of 2 K at best. Larger differences between photos get a warning.
_LARGE_DRIFT_K = 2.0
# A gradient across the map gets a warning if its sigma reaches this.
_LARGE_RAMP_K = 1.0
# The edges of a picture and of its counts are compared at this size. Their correlation is above 0.4 in real photos, and
# below 0.3 where the picture shows another field of view.
_EDGE_SIZE, _LEAST_CORRELATION = (80, 64), 0.3
# Thermal photos that lie further from those of the main lens are not placed.
_LENS_PX = 2.0
_Lens = tuple[PlacedPhoto, ImageFile, Camera, LensMatches]
_CONDITIONS = ("emissivity {}", "reflected {} °C", "air {} °C", "distance {} m", "humidity {} %")


@dataclass(frozen=True, slots=True)
class ThermalSurvey:
    """The thermal photos of a site."""

    site: CoarseSite  # with only the photos that have temperatures
    values: PhotoValues
    colours: Sequence[tuple[float, str]]  # temperatures and their colours
    warnings: tuple[str, ...]
    sigma_k: Singles | None = None  # for the cells of the site; without what all photos share


@dataclass(frozen=True, slots=True)
class _TemperatureSample:
    celsius: Singles  # of the whole photo, reduced
    source: str
    conditions: tuple[float, ...]  # those of `Conditions` that its formula uses
    correlation: float  # with the picture, from which the geometry comes
    lens: _Lens | None  # if another lens gave the geometry


def survey_temperatures(site: CoarseSite, settings: TemperatureConfig, work: Work) -> ThermalSurvey:
    """Reads all photos of a site; raises the error of one of them if most have no temperatures."""
    found = list(work.map_each(partial(_sample_photo, settings, site.relief), site.views, "temperatures"))
    errors = [one for one in found if isinstance(one, EpiTransferError)]
    if 2 * len(errors) > len(found):
        raise errors[0]
    site = replace(
        site, views=tuple(v for v, one in zip(site.views, found, strict=True) if isinstance(one, _TemperatureSample))
    )
    samples = [one for one in found if isinstance(one, _TemperatureSample)]
    if np.median([one.correlation for one in samples]) < _LEAST_CORRELATION:
        raise InputError(
            "E-THERMAL-07", "the temperatures would lie in the wrong places", where=site.views[0].photo.image.location,
            found="pictures that do not show the same view as their counts",
            hint="fly again without the camera's zoom, and without its blending with the colour photo",
        )  # fmt: skip
    site = _add_lenses(site, samples)
    cells = [_sample_cells(site, view, one.celsius) for view, one in zip(site.views, samples, strict=True)]
    drift = estimate_drift(site, cells)
    remark, warnings = _describe_drift(drift, is_corrected=settings.correct_drift)
    if (ramp_k := np.nanmax(drift.ramp_k)) > _LARGE_RAMP_K:
        warnings.append(
            f"the gradient across the map is uncertain, by {ramp_k:.1f} K at its rim. This flight cannot tell a drift "
            "of the camera from a tilt of its sensor, or from the side of the sun. Add a strip that crosses the others"
        )
    if errors:
        first = f"{Path(errors[0].where).name}: {errors[0].found}"
        warnings.append(f"the map leaves out {pluralize(len(errors), 'photo')} without temperatures ({first})")
    read: Callable[[ImageFile], Singles] = partial(read_celsius, settings)
    if settings.correct_drift:
        read = partial(drift.remove_from, read)
    shown = [one[view.inset > 0.0] for view, one in zip(site.views, cells, strict=True)]
    locations = (view.measuring_photo.image.location for view in site.views)
    errors_k = np.concatenate([drift.predict(at, one[:, 1:]) for at, one in zip(locations, shown, strict=True)])
    known = np.concatenate(shown)[:, 0] - settings.correct_drift * errors_k
    left_k = 0.0 if settings.correct_drift else np.nanstd(errors_k)
    sigma_k = np.sqrt(fill_gaps(drift.ramp_k.astype(np.float64))[0] ** 2 + drift.noise_k**2 + left_k**2).astype(
        np.float32
    )
    usual_k, largest_k = np.quantile(sigma_k[site.overlap > 0.0], (0.5, 1.0))
    remark += f"; sigma typically {usual_k:.2g} K, at most {largest_k:.2g} K, without what all photos share"
    values = PhotoValues(("temperature",), "°C", f"{_describe(samples)}; {remark}", read)
    warnings += doubt_unit(settings, site.views[0].photo.image, known[np.isfinite(known)])
    return ThermalSurvey(site, values, spread_colours(known[np.isfinite(known)]), tuple(warnings), sigma_k)


def _sample_photo(
    settings: TemperatureConfig, relief: Relief, view: GroundView
) -> _TemperatureSample | EpiTransferError:
    try:
        image, found = find_measurement(settings, view.photo.image)
    except (InputError, MissingInformationError) as error:
        # A photo that is gone or has changed stops every export.
        if not error.code.startswith("E-THERMAL"):
            raise
        return error
    celsius = convert_to_celsius(found)
    if np.isfinite(celsius).mean() < 0.5:
        return MissingInformationError(
            "E-THERMAL-05", "no temperature would give the measured radiation", where=image.location,
            found=_state_conditions([astuple(found.conditions)]),
            hint="correct these, as in: epitransfer run --out RUN --set temperature.emissivity=0.95",
        )  # fmt: skip
    used, correlation, lens = astuple(found.conditions)[: 0 if found.conditions.emissivity == 1.0 else 2], 1.0, None
    if found.flir or found.transmissions is not None:
        used = astuple(found.conditions)[: 5 if found.flir else 4]
    if image != view.photo.image:
        lens = _match_lens(view, relief, image, celsius)
    elif len(used) > 2:
        edges = _find_edges(read_reduced(image, _EDGE_SIZE[0])), _find_edges(found.values)
        correlation = float(cv2.matchTemplate(*edges, cv2.TM_CCOEFF_NORMED)[0, 0])
    return _TemperatureSample(halve_values(celsius, SAMPLE_PX), found.source, used, correlation, lens)


def _match_lens(view: GroundView, relief: Relief, image: ImageFile, celsius: Singles) -> _Lens:
    data = read_file(image)
    camera = camera_from_tags(*read_tags(data), *describe_pixels(data)[:2]).camera
    least_px = view.least_px(view.resolution * view.photo.camera.focal_px / camera.focal_px)
    main = read_reduced(view.photo.image, least_px).mean(axis=2, dtype=np.float32)
    return view.photo, image, camera, match_lenses(view, relief, main, [(camera, celsius)])[0]


def _add_lenses(site: CoarseSite, samples: Sequence[_TemperatureSample]) -> CoarseSite:
    """The site whose views have their thermal photos, where other lenses gave the geometry."""
    if not (others := [one.lens for one in samples if one.lens]):
        return site
    photos, apart_px = place_lenses(others)
    if apart_px > _LENS_PX:
        raise MissingInformationError(
            "E-THERMAL-06", "the thermal photos do not match those that made the map", where=others[0][1].location,
            hint="map only the thermal photos in a new run, as with --photos 'photos/*_T.JPG'",
        )  # fmt: skip
    placed = iter(photos)
    both = zip(site.views, samples, strict=True)
    views = tuple(replace(view, lenses=(next(placed) if one.lens else view.photo,)) for view, one in both)
    resolution = float(np.median([view.of_lens(view.lenses[0]).resolution for view in views]))
    return replace(site, views=views, resolution=resolution)


def _sample_cells(site: CoarseSite, view: GroundView, celsius: Singles) -> Singles:
    """(rows, columns, 3) what `estimate_drift` needs for the cells of a view; NaN outside its thermal photo."""
    lens, pixels = view.measuring_photo, view.pixels
    if view.lenses:
        ground = np.dstack([*np.meshgrid(*view.window.centres()), site.height[site.grid.slices(view.window)]])
        pixels = lens.project(ground).astype(np.float32)
    values = sample_values(replace(view, photo=lens, pixels=np.nan_to_num(pixels)), celsius)
    shares = (pixels + 0.5) / (lens.camera.width, lens.camera.height)
    return np.dstack([np.where(lens.camera.contains(pixels.astype(np.float64)), values, np.nan), shares]).astype(
        np.float32
    )


def _find_edges(picture: AnyArray) -> Singles:
    """They are the same with any palette."""
    small = np.atleast_3d(cv2.resize(picture.astype(np.float32), _EDGE_SIZE, interpolation=cv2.INTER_AREA))
    return np.asarray(np.hypot(*np.gradient(small, axis=(0, 1))).sum(axis=2), np.float32)


def _describe_drift(drift: Drift, *, is_corrected: bool) -> tuple[str, list[str]]:
    """How the photos disagree on the same ground, and a warning if they do so by much."""
    offsets = np.array(list(drift.offsets.values()))
    location, worst = max(drift.offsets.items(), key=lambda item: abs(item[1]))
    remark = (
        f"{'corrected' if is_corrected else 'not corrected'}: photos drift by {offsets.std():.1f} K (rms), at most "
        f"{worst:+.1f} K in {Path(location).name}, and read {drift.corners_k:+.1f} K in their corners"
    )
    if (largest := max(float(np.ptp(offsets)), abs(drift.corners_k))) <= _LARGE_DRIFT_K:
        return remark, []
    effect = (
        "The map is evened out to their median, which may be off too: check it at a place of known temperature"
        if is_corrected
        else "The map shows that as patches, because temperature.correct_drift is false"
    )
    return remark, [f"the same ground differs by up to {largest:.1f} K between photos. {effect}"]


def _describe(samples: Sequence[_TemperatureSample]) -> str:
    sources = " and ".join(sorted({one.source for one in samples}))
    conditions = _state_conditions([one.conditions for one in samples])
    return f"degrees Celsius from {sources}" + (f", with {conditions}" if conditions else "")


def _state_conditions(rows: Sequence[tuple[float, ...]]) -> str:
    """The range of each condition that all photos have."""
    ranges = (dict.fromkeys(f"{round(end(one), 2):g}" for end in (min, max)) for one in zip(*rows, strict=False))
    return ", ".join(text.format(" to ".join(ends)) for text, ends in zip(_CONDITIONS, ranges, strict=False))

"""Prepares the bands of a multispectral rig for the mosaic: their places, their calibration and their light."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import Index
from epitransfer.pipeline.core.facts import PanelReading
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.reading import read_grey
from epitransfer.pipeline.inputs.radiometry.bands import (
    COMMON_SCALES,
    BandPhoto,
    open_band,
    read_signal,
    scale_bands,
    scale_response,
    select_calibrated,
)
from epitransfer.pipeline.inputs.radiometry.indices import INDEX_BANDS, compute_index
from epitransfer.pipeline.inputs.radiometry.photo_values import PhotoValues
from epitransfer.pipeline.inputs.readers.photos.band_tags import BandTags, Scale
from epitransfer.pipeline.products.rasters.grid import Relief
from epitransfer.pipeline.products.rasters.ortho.exposure import (
    DARK_SHARE,
    VISIBLE_STEP,
    measure_offsets,
    sample_values,
)
from epitransfer.pipeline.products.rasters.ortho.rig import LensMatches, match_lenses, place_lenses
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView

# Bands that lie further apart get a warning.
_VISIBLE_PX = 1.0
_PANEL_HINT = "photograph a reflectance panel, and set ingest.panel_reflectance"
_ROUGH = (Scale.ROUGH_RATIO, Scale.ROUGH_REFLECTANCE)


@dataclass(frozen=True, slots=True)
class BandSurvey:
    """The multispectral photos of a site."""

    site: CoarseSite  # with only the exposures that have all bands, and with their lenses
    values: PhotoValues
    warnings: tuple[str, ...]


def survey_bands(
    site: CoarseSite,
    panels: Sequence[PanelReading],
    reflectance: float | Mapping[str, float] | None,
    work: Work,
    index: Index | None = None,
) -> BandSurvey:
    """Reads the photos of all bands, or of those of an index; `reflectance` is that of `ingest.panel_reflectance`."""
    found = list(work.map_each(_open_bands, [view.photo.image for view in site.views], "tags"))
    bands = _choose_bands(found, index)
    whole = [
        (view, [one[band] for band in bands])
        for view, one in zip(site.views, found, strict=True)
        if one.keys() >= {*bands}
    ]
    if not whole:
        raise MissingInformationError("E-BANDS-01", "no exposure has all bands", expected=", ".join(bands))
    views, exposures = zip(*whole, strict=True)
    tags, scale, is_light_known, warnings = scale_bands(exposures, panels, reflectance)
    if lacking := len(found) - len(whole):
        warnings.append(f"the map leaves out {pluralize(lacking, 'exposure')} without all bands")
    if index:
        warnings += _check_scale(scale, index)
    items = ((view, [replace(one, tags=tags[one.image.location]) for one in photos]) for view, photos in whole)
    measured = list(work.map_each(partial(_measure_exposure, site.relief), items, "bands", total=len(whole)))
    views, apart_px = _add_lenses(views, exposures, [matches for matches, _ in measured])
    if apart_px > _VISIBLE_PX:
        warnings.append(f"the bands lie about {apart_px:.1f} px apart, so edges have wrong values. `dense` may help")
    site = replace(
        site, views=views, resolution=float(np.median([view.of_lens(view.lenses[0]).resolution for view in views]))
    )
    offsets = measure_offsets(site, [logs for _, logs in measured])
    offsets -= np.median(offsets[select_calibrated(exposures, panels)], axis=0)
    step, meaning = float(np.expm1(offsets.std(axis=0).max())), scale.value
    if not is_light_known:
        meaning += f"; photos are evened out with their neighbours, by {step:.0%} (rms)"
        for photos, row in zip(exposures, offsets, strict=True):
            for photo, offset in zip(photos, row, strict=True):
                tags[photo.image.location] = scale_response(tags[photo.image.location], float(np.exp(-offset)))
    elif step > VISIBLE_STEP:
        warnings.append(f"despite the sun sensor, photos differ from their neighbours by {step:.0%}: look for clouds")
    read, first = partial(read_signal, tags), [photo.tags for photo in exposures[0]]
    if index:
        values = PhotoValues((index.upper(),), "", f"{index.upper()}, from {meaning}", read, compute_index)
    else:
        unit = "W/m2/sr/nm" if scale is Scale.RADIANCE else ""
        values = PhotoValues(tuple(one.name for one in first), unit, meaning, read, tags=tuple(map(_tag_band, first)))
    return BandSurvey(site, values, tuple(warnings))


def _open_bands(image: ImageFile) -> dict[str, BandPhoto]:
    return {photo.band: photo for photo in map(open_band, (image, *image.other_lenses)) if photo}


def _choose_bands(exposures: Sequence[Mapping[str, BandPhoto]], index: Index | None) -> list[str]:
    """The bands that most exposures have, by rising wavelength; or the two of an index."""
    counts = Counter(band for one in exposures for band in one)
    examples = {band: photo for one in exposures for band, photo in one.items() if 2 * counts[band] > len(exposures)}
    bands = sorted(examples, key=lambda band: (examples[band].wavelength_nm, band))
    if not bands:
        raise MissingInformationError(
            "E-BANDS-01", "the run has no multispectral photos", expected="one file for each band, as on the card",
            hint="for colour photos and stacks of bands, use --product orthophoto; colours also give --index vari",
        )  # fmt: skip
    if index and not {*INDEX_BANDS[index]} <= {*bands}:
        raise MissingInformationError(
            "E-BANDS-01", f"the run lacks a band for the {index.upper()}", found=", ".join(bands),
            expected=", ".join(INDEX_BANDS[index]), hint="give the photos of all bands to one run",
        )  # fmt: skip
    return list(INDEX_BANDS[index]) if index else bands


def _check_scale(scale: Scale, index: Index) -> list[str]:
    if scale is Scale.COUNTS:
        raise MissingInformationError(
            "E-BANDS-02", f"the bands have no common scale, so their {index.upper()} would be wrong",
            found="no calibration in the tags that EpiTransfer knows", hint=_PANEL_HINT,
        )  # fmt: skip
    if scale in COMMON_SCALES:
        return []
    why = "the sun sensor is only roughly calibrated" if scale in _ROUGH else "the colour of the sunlight is unknown"
    return [f"{why}, so the whole {index.upper()} may be off by 0.1 or more. For true values, {_PANEL_HINT}"]


def _start_camera(main: Camera, own: Camera) -> Camera:
    """A lens of the same type as the main one also has its shutter and its residual distortion."""
    if (main.model, main.width, main.height) != (own.model, own.width, own.height):
        return own
    return replace(own, turn_rad=main.turn_rad, residual_distortion=main.residual_distortion)


def _measure_exposure(
    relief: Relief, item: tuple[GroundView, Sequence[BandPhoto]]
) -> tuple[dict[ImageFile, LensMatches], Singles]:
    """The matches of the other lenses, and the logarithms (rows, columns, bands) of the values in the cells."""
    view, photos = item
    main, tags = view.photo, {one.image.location: one.tags for one in photos}
    pictures = {one.image: read_signal(tags, one.image) for one in photos}
    others = {
        one.image: (_start_camera(main.camera, one.camera), pictures[one.image])
        for one in photos
        if one.image != main.image
    }
    own = pictures[main.image] if main.image in pictures else read_grey(main.image).astype(np.float32)
    matches = match_lenses(view, relief, own, list(others.values())) if others else []
    samples = []
    for image, picture in pictures.items():
        # The cells are so large that the turn of a lens hardly counts.
        camera = others[image][0] if image in others else main.camera
        pixels = camera.project(main.camera.rays(view.pixels.astype(np.float64)))
        lens = replace(view, photo=replace(main, camera=camera), pixels=np.nan_to_num(pixels).astype(np.float32))
        values = sample_values(lens, picture)
        dark = DARK_SHARE * abs(float(np.median(np.nan_to_num(values)))) + 1e-30
        samples.append(np.where(camera.contains(pixels), np.log(np.maximum(values, dark)), np.nan))
    return dict(zip(others, matches, strict=True)), np.dstack(samples).astype(np.float32)


def _add_lenses(
    views: Sequence[GroundView],
    exposures: Sequence[Sequence[BandPhoto]],
    matches: Sequence[Mapping[ImageFile, LensMatches]],
) -> tuple[tuple[GroundView, ...], float]:
    """The views with the photo of each band, and how far the worst band usually lies from the main one, in px."""
    placed, worst_px = {view.photo.image: view.photo for view in views}, 0.0
    for band in zip(*exposures, strict=True):
        others = [
            (view.photo, one.image, _start_camera(view.photo.camera, one.camera), found[one.image])
            for view, one, found in zip(views, band, matches, strict=True)
            if one.image in found
        ]
        if others:
            photos, apart_px = place_lenses(others)
            if np.isinf(apart_px):
                raise InputError(
                    "E-BANDS-03", f"the {band[0].tags.name} photos do not match those that made the map",
                    where=others[0][1].location, expected="sharp photos of the same ground at the same moment",
                    hint="to map the other bands, leave these photos out of the run",
                )  # fmt: skip
            placed, worst_px = placed | {one.image: one for one in photos}, max(worst_px, apart_px)
    both = zip(views, exposures, strict=True)
    return tuple(replace(view, lenses=tuple(placed[one.image] for one in row)) for view, row in both), worst_px


def _tag_band(tags: BandTags) -> dict[str, str]:
    """GDAL's names, which QGIS shows."""
    stated = {"CENTRAL_WAVELENGTH_UM": tags.wavelength_nm, "FWHM_UM": tags.width_nm}
    return {name: f"{value / 1000.0:g}" for name, value in stated.items() if value}

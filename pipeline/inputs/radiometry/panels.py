"""Finds the photos of a reflectance panel, and measures it."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import PanelReading
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Singles
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work, apply_to_one
from epitransfer.pipeline.inputs.images.reading import read_bands
from epitransfer.pipeline.inputs.radiometry.bands import (
    BandPhoto,
    calibrate,
    measure_white,
    open_band,
    panel_reflectance,
)
from epitransfer.pipeline.inputs.radiometry.panel_flights import find_flight, split_flights
from epitransfer.pipeline.inputs.readers.photos.image_decoding import halve_to
from epitransfer.pipeline.inputs.readers.photos.makers import SPECTRAL_KINDS
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.remote_copies import find_copy

# The QR code on MicaSense's panels begins with their serial number.
_SERIAL, _CODE_SEARCH_PX = re.compile(r"RP\d\d"), 1000
# A panel is a square that fills this share of its box, with sides of at least this share of the photo's width.
_SQUARE_FILL, _SQUARE_ASPECT, _SMALLEST_SIDE = 0.85, 1.5, 0.03
# Within it, the brightness changes by less than this share from pixel to pixel, after a blur.
_EVEN = 0.012
# It lies within so many sides of its code. Without a code, no other square may have this share of its area.
_CODE_SIDES, _RIVAL_SHARE = 3.0, 0.5
# The rim may lie in the shadow of the frame.
_INNER_SHARE = 0.7
_SATURATED, _MOST_SATURATED = 0.98, 0.01
# Readings in the same light differ by a few per cent.
_MOST_SPREAD = 0.1


def find_panels(
    work: Work,
    exposures: Sequence[Sequence[PhotoRecord]],
    named: Collection[str],
    given: float | Mapping[str, float] | None,
) -> tuple[set[str], list[PanelReading]]:
    """The locations of all photos of panels, and their readings. An exposure has the photos of all lenses.

    The photos at `named` show one, and so do those that their tags or a panel's code give away. Raises an error if
    reflectances are `given` that cannot be used.
    """
    jobs = [
        (photos, [ImageFile(find_copy(one.location, work.cache), one.sha256) for one in spectral])
        for photos in exposures
        if (spectral := [one for one in photos if one.band.kind in SPECTRAL_KINDS and not one.image_problem])
    ]
    items = [(images, any(one.location in named for one in photos)) for photos, images in jobs]
    locations, readings, bands = set(named), list[PanelReading](), set[str]()
    shards = work.map(partial(apply_to_one, _read_exposure), items, shard=1, label="panels") if items else ()
    results = [(photos, found) for (photos, _), found in zip(jobs, shards, strict=True)]
    flights = split_flights([photos[0] for photos, found in results if not found])
    for photos, found in results:
        locations |= {one.location for one in photos if found}
        bands |= found.keys()
        for band, one in found.items():
            if isinstance(one, str):
                work.warn(f"the {band} photo of the panel in {photos[0].frame_id} is not used: {one}")
            else:
                readings.append(one.model_copy(update={"flight_s": find_flight(photos[0], flights)}))
    if locations:
        work.warn(f"{pluralize(len(locations), 'photo')} of a reflectance panel stay out of the map")
    for text in _compare_readings(readings, given):
        work.warn(text)
    lacking = bands - {one.band for one in readings if panel_reflectance(one, given)}
    if given is not None and (lacking or not bands):
        raise InputError(
            "E-BANDS-04", "ingest.panel_reflectance cannot be used",
            found=f"no reading or reflectance for {', '.join(sorted(lacking))}" if bands else "no photo of a panel",
            expected="a sharp, evenly lit photo of the panel in each band, and its reflectance",
            hint="name its photos with ingest.panel, and each band in ingest.panel_reflectance; or leave both out",
        )  # fmt: skip
    return locations, readings


def _compare_readings(readings: Sequence[PanelReading], given: float | Mapping[str, float] | None) -> list[str]:
    """The warning about readings that should agree: those of one flight, or with a sun sensor those of all."""
    has_sun = all(one.sun for one in readings)
    whites = defaultdict(list)
    for one in readings:
        whites[one.band, None if has_sun else one.flight_s].append(measure_white(one, given, has_sun=has_sun))
    spreads = [(max(some) / min(some) - 1.0, band) for (band, _), some in whites.items()]
    spread, band = max(spreads, default=(0.0, ""))
    if spread <= _MOST_SPREAD:
        return []
    which = "beyond what the sun sensor explains" if has_sun else "within one flight"
    text = (
        f"the photos of the panel disagree by {spread:.0%} in the {band} band, {which}; the median of each flight is "
        "used. Remove those with a shadow or with another light than the flight's"
    )
    return [text]


def _read_exposure(item: tuple[Sequence[ImageFile], bool]) -> dict[str, PanelReading | str]:
    """By band, the reading or why there is none; empty if the photos show no panel."""
    images, is_named = item
    first = open_band(images[0])
    is_marked = is_named or (first and first.tags.is_of_panel)
    if not (is_marked or (first and len(_find_code(read_bands(first.image).values[..., 0])))):
        return {}
    return {photo.band: measure_panel(photo) for photo in map(open_band, images) if photo}


def measure_panel(photo: BandPhoto) -> PanelReading | str:
    """The mean signal of the panel in a photo, or why it has none."""
    counts = read_bands(photo.image).values[..., 0]
    try:
        signal = calibrate(counts, photo.tags)
    except InputError as error:
        return error.message
    corners = np.reshape(photo.tags.panel_corners, (-1, 2))
    corners = corners if len(corners) else _find_square(signal, _find_code(counts))
    inside = np.zeros(counts.shape, np.uint8)
    if len(corners):
        inner = corners.mean(axis=0) + _INNER_SHARE * (corners - corners.mean(axis=0))
        cv2.fillConvexPoly(inside, cv2.convexHull(np.clip(inner, 0, max(counts.shape)).astype(np.int32)), 1)
    if not inside.any() or not (mean := float(signal[inside > 0].mean())) > 0.0:
        return "it does not show exactly one even square"
    brightest = 2**photo.tags.bits - 1
    if counts.dtype.kind == "u" and np.mean(counts[inside > 0] > _SATURATED * brightest) > _MOST_SATURATED:
        return "it is overexposed"
    sun = photo.tags.response.sun
    return PanelReading(
        band=photo.band, signal=mean, sun=sun if sun > 0.0 else None, reflectance=photo.tags.panel_reflectance
    )


def _find_code(counts: AnyArray) -> Floats:
    """The corners (4, 2) of a panel's QR code; none if there is none."""
    grey = np.asarray(cv2.convertScaleAbs(counts, alpha=255.0 / max(float(counts.max()), 1e-9)), np.uint8)
    small = halve_to(grey, _CODE_SEARCH_PX)
    with suppress(cv2.error):
        text, corners, _ = cv2.QRCodeDetector().detectAndDecode(small)
        if _SERIAL.match(text):
            return np.asarray(corners[0], np.float64) * (len(grey) / len(small))
    return np.empty((0, 2))


def _find_square(signal: Singles, code: Floats) -> Floats:
    """The corners (4, 2) of the even square beside a code, or of the only one; none if there is no such square."""
    blurred = cv2.GaussianBlur(np.maximum(np.nan_to_num(signal), 0.0), (0, 0), 2.0)
    slope = partial(cv2.Sobel, blurred, cv2.CV_32F, scale=1 / 8)
    even = (np.hypot(slope(1, 0), slope(0, 1)) < _EVEN * blurred).astype(np.uint8)
    count, labels, boxes, _ = cv2.connectedComponentsWithStats(even, connectivity=4)
    squares = []
    for label in range(1, count):
        left, top, width, height, area = boxes[label]
        is_whole = min(left, top) > 0 and left + width < signal.shape[1] and top + height < signal.shape[0]
        if is_whole and area > (_SMALLEST_SIDE * signal.shape[1]) ** 2:
            centre, sides, _ = box = cv2.minAreaRect(np.argwhere(labels == label)[:, ::-1].astype(np.float32))
            is_near = not len(code) or np.hypot(*(centre - code.mean(axis=0))) < _CODE_SIDES * np.hypot(
                *(code[0] - code[1])
            )
            if is_near and area > _SQUARE_FILL * np.prod(sides) and max(sides) < _SQUARE_ASPECT * min(sides):
                squares.append((area, np.asarray(cv2.boxPoints(box), np.float64)))
    squares.sort(key=lambda one: -one[0])
    is_alone = len(squares) == 1 or (len(squares) > 1 and squares[1][0] < _RIVAL_SHARE * squares[0][0])
    return squares[0][1] if is_alone else np.empty((0, 2))

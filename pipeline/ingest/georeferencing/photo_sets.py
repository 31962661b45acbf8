"""What only the photos together show: which of them share an exposure, and the hemisphere of those that lack it.

Of the files of one exposure, the first of these gives the geometry: colour with a global shutter, panchromatic, green,
other bands, other colour photos, zoom, thermal.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import ecef_from_geodetic
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.makers import SPECTRAL_KINDS, Band, BandKind
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# The files of one exposure may be stamped in different seconds, each with the position of that moment.
_SAME_EXPOSURE_S, _SAME_EXPOSURE_M = 1.5, 30.0
_SAME_SITE_DEG = 0.5
_RUNNING_NUMBER = re.compile(r"(?<!\d)\d{4}(?!\d)")


def rank_bands(records: Sequence[PhotoRecord]) -> list[Band]:
    """The bands and lenses of some photos, the best for mapping first."""
    bands = {record.band for record in records}
    return sorted(
        bands, key=lambda band: (band.kind >= BandKind.ZOOM, not band.has_global_shutter, band.kind, band.name)
    )


def select_best_bands(records: Sequence[PhotoRecord], first: Band | None = None) -> tuple[list[PhotoRecord], str]:
    """Keeps the best band or lens of each exposure, or `first`, with the others attached; and says which it is.

    The others have no baseline to it, and would count its position several times.
    """
    better: list[PhotoRecord] = []
    spare: dict[str, str] = {}
    attached: dict[str, list[PhotoRecord]] = defaultdict(list)
    for band in sorted(rank_bands(records), key=lambda band: band != first):
        by_capture = {record.capture_id: record for record in better if record.capture_id}
        timed = sorted(((r.time.timestamp(), r) for r in better if r.time), key=lambda pair: pair[0])
        times_s = [time_s for time_s, _ in timed]
        for record in (record for record in records if record.band == band):
            others = [by_capture[record.capture_id]] if record.capture_id in by_capture else []
            if record.time is not None:
                time_s = record.time.timestamp()
                near = timed[
                    bisect_left(times_s, time_s - _SAME_EXPOSURE_S) : bisect_right(times_s, time_s + _SAME_EXPOSURE_S)
                ]
                others += [other for _, other in sorted(near, key=lambda pair: abs(pair[0] - time_s))]
            if others := [other for other in others if _can_replace(other, record)]:
                spare[record.location] = band.name
                if record.width and (main := _find_same_exposure(record, others)):
                    attached[main.location].append(record)
            elif not record.image_problem:
                better.append(record)
    if not spare:
        return list(records), ""
    used, left_out = (
        ", ".join(pluralize(count, f"{name} photo") for name, count in Counter(names).items())
        for names in ([record.band.name for record in better], spare.values())
    )
    kept = [replace(one, other_lenses=tuple(attached[one.location])) for one in records if one.location not in spare]
    has_bands = any(one.band.kind in SPECTRAL_KINDS for others in attached.values() for one in others)
    return kept, (
        f"several bands or lenses share each exposure. The geometry uses {used}, and leaves out {left_out}. "
        + ("`--product bands` exports all bands. " if has_bands else "")
        + "To map another lens, give only its photos"
    )


def _find_same_exposure(record: PhotoRecord, others: Sequence[PhotoRecord]) -> PhotoRecord | None:
    """Among photos by their distance in time: the one with the same ID, else with the same number, else the nearest."""
    others = [
        one for one in others if not (one.capture_id and record.capture_id) or one.capture_id == record.capture_id
    ]
    number = _RUNNING_NUMBER.findall(record.frame_id)
    return min(
        others, default=None,
        key=lambda one: (not one.capture_id or not record.capture_id, _RUNNING_NUMBER.findall(one.frame_id) != number),
    )  # fmt: skip


def _can_replace(better: PhotoRecord, record: PhotoRecord) -> bool:
    if record.position is None:
        return True
    return better.position is not None and distance_m(better.position, record.position) < _SAME_EXPOSURE_M


def distance_m(one: PhotoPosition, other: PhotoPosition) -> float:
    """The straight distance between two positions on the ellipsoid."""
    a, b = (ecef_from_geodetic(place.latitude_deg, place.longitude_deg, 0.0) for place in (one, other))
    return float(np.linalg.norm(a - b))


def complete_hemispheres(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Gives photos without GPS reference tags the hemisphere of the others, if they are then at the same site."""
    known = np.array([(r.position.latitude_deg, r.position.longitude_deg) for r in records if r.position])
    # A flight across the equator or a meridian of 0 or 180 deg has both signs.
    if not len(known) or np.ptp(np.sign(known), axis=0).any():
        return list(records)
    out, site = list(records), np.median(known, axis=0)
    for row, record in enumerate(records):
        if record.unsigned_deg and np.abs(np.abs(site) - record.unsigned_deg).max() < _SAME_SITE_DEG:
            latitude, longitude = np.copysign(record.unsigned_deg, site).tolist()
            out[row] = record.with_position(PhotoPosition(latitude, longitude, "exif position"))
    return out

"""What only the photos together show: which of them share an exposure, and the hemisphere of those that lack it."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Sequence

import numpy as np

from pipeline.engine.progress import pluralize
from pipeline.geodesy.enu import ecef_from_geodetic
from pipeline.readers.photos.dji_tags import PhotoPosition
from pipeline.readers.photos.makers import Band
from pipeline.readers.photos.photo_records import PhotoRecord

# The files of one exposure may be stamped in different seconds, each with the position of that moment.
_SAME_EXPOSURE_S, _SAME_EXPOSURE_M = 1.5, 30.0
_SAME_SITE_DEG = 0.5


def select_best_bands(records: Sequence[PhotoRecord]) -> tuple[list[PhotoRecord], str]:
    """Keeps the best band or lens of each exposure, and says what is left out.

    The others have no baseline to it, and would count its position several times.
    """
    bands: dict[Band, list[PhotoRecord]] = defaultdict(list)
    for record in records:
        bands[record.band].append(record)
    better: list[PhotoRecord] = []
    spare: dict[str, str] = {}
    for band in sorted(bands, key=lambda band: (band.kind, band.name)):
        by_capture = {record.capture_id: record for record in better if record.capture_id}
        timed = sorted(((r.time.timestamp(), r) for r in better if r.time), key=lambda pair: pair[0])
        times_s = [time_s for time_s, _ in timed]
        for record in bands[band]:
            others = [by_capture[record.capture_id]] if record.capture_id in by_capture else []
            if record.time is not None:
                first = bisect_left(times_s, record.time.timestamp() - _SAME_EXPOSURE_S)
                last = bisect_right(times_s, record.time.timestamp() + _SAME_EXPOSURE_S)
                others += [other for _, other in timed[first:last]]
            if any(_can_replace(other, record) for other in others):
                spare[record.location] = band.name
            elif not record.image_problem:
                better.append(record)
    if not spare:
        return list(records), ""
    used, left_out = (
        ", ".join(pluralize(count, f"{name} photo") for name, count in Counter(names).items())
        for names in ([record.band.name for record in better], spare.values())
    )
    return [record for record in records if record.location not in spare], (
        f"several bands or lenses share each exposure. The map uses {used}, and leaves out {left_out}. "
        "To map another band, give only its photos"
    )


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

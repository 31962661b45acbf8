"""Finds position tags that a camera without a fix has repeated from an earlier one."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Sequence
from dataclasses import replace

from epitransfer.pipeline.ingest.georeferencing.sorties import find_sorties
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# A receiver that has a fix changes its last digits within so many photos.
_FEWEST_PHOTOS = 3
_STALE = "its position tag never changes, so it is not used"
_NO_FIX = "GpsStatus is Invalid, and its position tag repeats another, so it is not used"


def drop_stale_positions(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Removes such tags, so that they cannot contradict a log. A drone's own tags may be those of a hover, and stay."""
    by_tag: dict[Hashable, list[int]] = defaultdict(list)
    for row, record in enumerate(records):
        if record.has_plain_gnss and not record.image_problem:
            by_tag[record.model, record.position].append(row)
    out = list(records)
    for row in (row for rows in by_tag.values() if len(rows) >= _FEWEST_PHOTOS for row in rows):
        out[row] = drop_position(records[row], _STALE)
    return out


def drop_first_fix(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """The same for the first photos of a sortie without attitudes, if later tags change. No log is needed."""
    by_camera: dict[str, list[PhotoRecord]] = defaultdict(list)
    for record in records:
        if record.position and record.time and not record.attitude and not record.image_problem:
            by_camera[record.model].append(record)
    stale: set[str] = set()
    for photos in by_camera.values():
        counts = Counter(photo.position for photo in photos)
        # A clock may have started again, and a counter too.
        firsts = {photos[0].position, *(sortie.photos[0].position for sortie in find_sorties(photos))}
        old = {position for position in firsts if counts[position] >= _FEWEST_PHOTOS}
        if len(counts) > _FEWEST_PHOTOS:
            stale.update(photo.location for photo in photos if photo.position in old)
    return [drop_position(one, _STALE) if one.location in stale else one for one in records]


def drop_positions_without_fix(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Removes the tags that a drone itself doubts, unless they change. The orientation then tests them."""
    places = [one.position and (one.position.latitude_deg, one.position.longitude_deg) for one in records]
    counts = Counter(place for place, one in zip(places, records, strict=True) if not one.image_problem)
    return [
        drop_position(one, _NO_FIX) if one.position and one.position.is_doubted and counts[place] > 1 else one
        for place, one in zip(places, records, strict=True)
    ]


def drop_position(record: PhotoRecord, why: str) -> PhotoRecord:
    """The photo without its tagged position, and with a note."""
    return replace(record.without_position(), pose_problem=why, notes=(*record.notes, why))

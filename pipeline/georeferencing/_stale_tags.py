"""Finds position tags that a camera without a fix has repeated from an earlier one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from dataclasses import replace

from pipeline.readers.photos.photo_records import PhotoRecord

# A receiver that has a fix changes its last digits within so many photos.
_FEWEST_PHOTOS = 3
_STALE = "its position tag never changes, so it is not used"


def drop_stale_positions(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Removes such tags, so that they cannot contradict a log. A drone's own tags may be those of a hover, and stay."""
    by_tag: dict[Hashable, list[int]] = defaultdict(list)
    for row, record in enumerate(records):
        if record.has_plain_gnss and not record.image_problem:
            by_tag[record.model, record.position].append(row)
    out = list(records)
    for row in (row for rows in by_tag.values() if len(rows) >= _FEWEST_PHOTOS for row in rows):
        out[row] = replace(records[row].without_position(), pose_problem=_STALE, notes=(*records[row].notes, _STALE))
    return out

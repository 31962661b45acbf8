"""The choice of the lens of a rig, with a function that orients photos."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from pipeline.engine.errors import EpiTransferError
from pipeline.engine.facts import IngestFacts, PlacedBy
from pipeline.engine.work import Work
from pipeline.georeferencing.ingest import select_photos
from pipeline.orientation._band_choice import describe_failed_band, find_spare_band, is_clearly_better, rate_orientation
from pipeline.orientation._log_support import LogRole
from pipeline.readers.photos.photo_records import PhotoRecord

_Result = TypeVar("_Result")


def orient_best_lens(
    work: Work, photos: Sequence[PhotoRecord], orient: Callable[[list[PhotoRecord]], tuple[IngestFacts, _Result]]
) -> tuple[IngestFacts, _Result]:
    """Calls `orient` with one photo of each exposure. If the best lens fails and the next does not, takes that."""
    records, remark = select_photos(photos)
    facts, result = orient(records)
    rating = _rate(facts, len(records))
    if band := find_spare_band(records, rating):
        others, other_remark = select_photos(photos, band)
        with suppress(EpiTransferError):
            second = orient(others)
            if is_clearly_better(_rate(second[0], len(records)), rating):
                work.warn(describe_failed_band(records))
                (facts, result), remark = second, other_remark
    if remark:
        work.warn(remark)
    return facts, result


def _rate(facts: IngestFacts, exposures: int) -> float:
    if not facts.orientation or facts.orientation.log_confirmed:
        return 1.0
    is_loose = facts.placement is not None and facts.placement.by is PlacedBy.POSITIONS
    role = LogRole.PLACEMENT if is_loose else LogRole.PRIORS
    return rate_orientation(role, facts.orientation.frames_oriented, exposures)

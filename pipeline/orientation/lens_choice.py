"""Chooses the lens of a rig whose photos give the geometry."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from pipeline.engine.errors import EpiTransferError
from pipeline.engine.facts import IngestFacts, PlacedBy
from pipeline.engine.work import Work
from pipeline.georeferencing.ingest import select_photos
from pipeline.georeferencing.photo_sets import rank_bands
from pipeline.readers.photos.makers import BandKind
from pipeline.readers.photos.photo_records import PhotoRecord

_Result = TypeVar("_Result")
# A lens has failed if it orients a smaller share of its photos. Photos that contradict their positions count half.
_LEAST_SHARE = 0.67


def orient_best_lens(
    work: Work, photos: Sequence[PhotoRecord], orient: Callable[[list[PhotoRecord]], tuple[IngestFacts, _Result]]
) -> tuple[IngestFacts, _Result]:
    """Calls `orient` with one photo of each exposure. If the best lens fails and the next does not, takes that."""
    records, remark = select_photos(photos)
    spare = rank_bands([other for one in records for other in one.other_lenses if other.band.kind < BandKind.ZOOM])
    facts, result = orient(records)
    if spare and _rate(facts, len(records)) < _LEAST_SHARE:
        others, other_remark = select_photos(photos, spare[0])
        with suppress(EpiTransferError):
            second = orient(others)
            if _rate(second[0], len(records)) > _rate(facts, len(records)) / _LEAST_SHARE:
                work.warn(f"the {rank_bands(records)[0].name} photos do not fit together, so the next lens is used")
                (facts, result), remark = second, other_remark
    if remark:
        work.warn(remark)
    return facts, result


def _rate(facts: IngestFacts, exposures: int) -> float:
    if not facts.orientation or facts.orientation.log_confirmed:
        return 1.0
    is_loose = facts.placement is not None and facts.placement.by is PlacedBy.POSITIONS
    return facts.orientation.frames_oriented / exposures * (0.5 if is_loose else 1.0)

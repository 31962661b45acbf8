"""Chooses the lens of a rig whose photos give the geometry."""

from __future__ import annotations

from collections.abc import Sequence

from epitransfer.pipeline.ingest.georeferencing.photo_sets import rank_bands
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.inputs.readers.photos.makers import Band, BandKind
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# A lens has failed if it orients a smaller share of its photos.
_LEAST_SHARE = 0.67


def rate_orientation(found: Orientation, n_exposures: int) -> float:
    """The share of the photos that have a pose. Photos that contradict their positions count half."""
    if found.is_confirmed:
        return 1.0
    return len(found.flight.first_poses) / max(n_exposures, 1) * (0.5 if found.loose and found.has_unit else 1.0)


def find_spare_band(photos: Sequence[PhotoRecord], rating: float) -> Band | None:
    """The next lens of these photos, if their own has failed."""
    others = [other for photo in photos for other in photo.other_lenses if other.band.kind < BandKind.ZOOM]
    return rank_bands(others)[0] if others and rating < _LEAST_SHARE else None


def is_clearly_better(rating: float, first_rating: float) -> bool:
    """Whether the next lens replaces the first."""
    return rating > first_rating / _LEAST_SHARE


def describe_failed_band(photos: Sequence[PhotoRecord]) -> str:
    """The warning for that."""
    return f"the {rank_bands(photos)[0].name} photos do not fit together, so the next lens is used"

"""What a map of measured values needs to know of its photos."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Singles


@dataclass(frozen=True, slots=True)
class PhotoValues:
    """The calibrated values of photos. A map takes them as `read` gives them."""

    names: tuple[str, ...]  # of the bands
    unit: str
    meaning: str  # for the file's tag VALUES
    # Picklable. The values (height, width, bands) of the whole upright photo, at any size; NaN where unknown.
    read: Callable[[ImageFile], Singles]
    # Picklable. Makes the bands of the map from those that were blended, both (rows, columns, bands).
    combine: Callable[[Singles], Singles] | None = None
    tags: tuple[Mapping[str, str], ...] = ()  # of each band, in GDAL's domain IMAGERY

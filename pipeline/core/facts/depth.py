"""The facts of `depth`."""

from __future__ import annotations

from enum import StrEnum

from epitransfer.pipeline.core.facts.records import Facts, StageFacts


class Loss(StrEnum):
    """What a photo without depths lacks."""

    PAIRS = "pairs"
    MATCHES = "matches"
    DEPTHS = "depths"


class UnmappedPhoto(Facts):
    """Why a usable photo is not in the map."""

    loss: Loss
    text: str


class DepthFacts(StageFacts):
    """How much of the flight became a map."""

    stage = "depth"

    photos: int = 0
    mapped: int | None = None
    parts: list[int] | None = None  # the photos of each, the largest first
    hinged: int | None = None  # see `count_hinged_photos`
    long_side_px: int | None = None  # of the images that residuals refer to
    distance_m: float | None = None  # the median depth of a usual photo
    beside_share: float | None = None  # see `measure_beside_share`
    scale_sigma: float | None = None  # of all depths together, as a share; see `CommonScale`
    range_m: float | None = None  # no kept depth is farther from its camera
    near_m: float | None = None  # the usual range, if confirmed depths lie beyond it
    unmapped: dict[str, UnmappedPhoto] | None = None  # by frame

"""The facts of `fuse`."""

from __future__ import annotations

from collections.abc import Sequence

from epitransfer.pipeline.core.facts.ingest import Conversion, RecordedDatum
from epitransfer.pipeline.core.facts.records import Facts, StageFacts
from epitransfer.pipeline.core.facts.refine import PartDatum


class PointFacts(StageFacts):
    """What the coordinates of points refer to."""

    # The points keep this datum, even if refine runs again with other control points.
    map_datum: RecordedDatum | None = None
    crs: str | None = None  # its name
    heights: str | None = None  # how they were converted
    conversion: Conversion | None = None


class LoosePiece(Facts):
    """The ground of the photos that the rest of a map hardly holds."""

    photos: list[str]
    share: float  # of the points
    sigma_m: float  # their median `sigma_shape_m`


class MapPart(Facts):
    """Points that no photo joins to the others. Most maps have only one part."""

    photo: str  # one that shows it
    share: float  # of the points
    distance_m: float  # from its middle to that of the largest part
    places: str = ""  # an even sample of its points, east and north, as WKT; empty for a small part
    datum: PartDatum | None = None  # only of a large part, in a flight with several


class MapAccuracy(Facts):
    """The predicted errors of a map; of one in parts, those of its worst large part. See `summarize_errors`."""

    local_m: float | None = None
    shape_m: float | None = None
    within_m: float
    worst_m: float | None = None  # two sigmas, unlike the others
    shared_m: float
    horizontal_m: float | None = None
    worst_share: float
    loose: LoosePiece | None = None
    scale: float | None = None  # as a share
    depth: float | None = None  # of the median depth along its ray, as a share


class FuseFacts(PointFacts):
    """The sparse points. The numbers are those of `FusionCounts`."""

    stage = "fuse"

    observations: int = 0
    disagreeing: int = 0
    contradictory: int = 0
    isolated: int = 0
    looked_through: int = 0
    seen_too_seldom: int = 0
    thinned: int = 0
    drifting: int = 0
    mirrored: int | None = None  # None in earlier runs, which kept the drifting points with quality 4
    moving: int = 0
    unproven: int = 0
    conversion_sigma_m: Sequence[float] = (0.0, 0.0, 0.0)  # what the conversion to the CRS has added to the sigmas
    near_m: float | None = None  # as in `DepthFacts`; the rasters end there
    tile_m: int | None = None
    dense_tile_m: int | None = None
    accuracy: MapAccuracy | None = None
    parts: Sequence[MapPart] = ()  # the largest first

    @property
    def has_ghosts(self) -> bool:
        """Whether the table `ghosts` has rows."""
        return self.mirrored is not None and any((self.mirrored, self.moving, self.drifting, self.unproven))

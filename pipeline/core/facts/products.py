"""The facts of `dense`, and of the products."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pydantic import Field

from epitransfer.pipeline.core.facts.fuse import PointFacts
from epitransfer.pipeline.core.facts.records import Facts, StageFacts


class DenseFacts(PointFacts):
    """The depth maps and the dense points."""

    stage = "dense"

    photos: int = 0
    maps: int = 0
    frames_without_map: Sequence[str] = ()
    filled_share: float = 0.0
    points: int = 0
    spacing_m: float = 0.0
    correlation_m: float = 0.0  # points within this distance share their errors
    sky_shares: Mapping[str, float] = Field(default_factory=dict)  # of the pixels of the frames that have sky


class FlownCoverage(Facts):
    """How much of the ground that was meant to be mapped has measured points."""

    share: float
    is_of_area: bool = False  # of `export.area`; otherwise of the ground that two of the given photos see
    unplaced_share: float = 0.0  # of the photos: those without any pose, whose ground is not counted

    @property
    def ground(self) -> str:
        """What the share is of."""
        return "the area" if self.is_of_area else "the flown ground"


class SurfaceFacts(StageFacts):
    """The surface. The counts are those of a `Coverage`."""

    stage = "surface"

    points: str = ""  # see `identify_points`
    cell_m: float = 0.0
    measured: int = 0
    filled: int = 0
    missing: int = 0
    missing_share: float | None = None  # of the site; None if the photos look down on no ground
    covered_share: float | None = None  # of the cells with a height: those on or between neighbouring points
    outside_share: float = 0.0  # of the points: those beyond the outline, where the surface has no height
    flown: FlownCoverage | None = None


class TerrainFacts(StageFacts):
    """The terrain."""

    stage = "terrain"

    cell_m: float = 0.0
    ground_share: float = 0.0  # of the map, in which the ground was seen


class ClassesFacts(StageFacts):
    """The classes."""

    stage = "classes"

    cell_m: float = 0.0
    shares: dict[str, float] = Field(default_factory=dict)  # of the map as seen from above, by the name of the class
    buildings: int = 0


class OrthophotoFacts(StageFacts):
    """The orthophoto."""

    stage = "orthophoto"

    photos: int = 0
    cell_m: float = 0.0
    sigma_m: float = 0.0  # horizontal; the median
    missing_share: float | None = None  # of the site
    messages: Sequence[str] = ()  # notes and warnings on its values, which each export repeats


class MeshFacts(StageFacts):
    """The mesh."""

    stage = "mesh"

    cell_m: float = 0.0
    triangles: int = 0
    unseen_share: float = 0.0  # of its area, which is in no photo
    is_reduced: bool = False  # has less detail than the flight gives, so that it fits into one file
    finest_m: float | None = None  # the edge of the voxels of its subject; `cell_m` if they are no finer

"""What each kind of reference can show. The score, the table, the verdict and the advice all read these records."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from epitransfer.pipeline.core.facts import OWN_SWEEPS, ScoreFacts


class Quantity(StrEnum):
    """The figures of an `Assessment` that can be measured."""

    HORIZONTAL = "horizontal"
    VERTICAL = "vertical"
    HEIGHT_SHIFT = "height_shift"
    WITHIN = "within"
    SHAPE = "shape"
    LOCAL = "local"
    SCALE = "scale"
    DEPTH = "depth"
    RELATIVE_DEPTH = "relative_depth"


@dataclass(frozen=True, slots=True)
class RigMounting:
    """One sigma per axis of the pose of a sensor against the camera, after a usual calibration."""

    boresight_deg: float = 0.2
    lever_arm_m: float = 0.01


@dataclass(frozen=True, slots=True)
class ReferenceKind:
    """A site may show less than its kind of reference can, but never more."""

    name: str  # in the plural
    shows: frozenset[Quantity]
    to_check: str  # what may be wrong with it, if it contradicts the map
    mounting: RigMounting | None = None  # only if it moves with the camera
    can_tie: bool = False  # whether `refine.reference` takes it


TILES = ReferenceKind(
    "LiDAR tiles", frozenset(Quantity), "the CRS, the height datum and the date of score.lidar", can_tie=True
)
RASTERS = replace(TILES, name="height rasters", to_check="the CRS, the cell size and the date of score.lidar")
# These are in the frame of the poses and may have ceilings, so no map is registered to them.
SCANS = ReferenceKind(
    "laser scans",
    frozenset({Quantity.VERTICAL, Quantity.HEIGHT_SHIFT, Quantity.WITHIN, Quantity.DEPTH}),
    "that score.lidar has the frame of the poses",
)
CHECKPOINTS = ReferenceKind(
    "checkpoints", frozenset({Quantity.HORIZONTAL, Quantity.VERTICAL}), "their marks, coordinates and datum"
)
SWEEPS = ReferenceKind(
    "LiDAR sweeps",
    frozenset({Quantity.SCALE, Quantity.DEPTH, Quantity.RELATIVE_DEPTH}),
    "the mount and the clock of the LiDAR",
    RigMounting(),
)
DEPTH_IMAGES = replace(SWEEPS, name="depth images", to_check="the unit and the alignment of the depth images")


def find_reference_kind(score: ScoreFacts) -> ReferenceKind:
    """That of a score."""
    if score.lidar == OWN_SWEEPS or score.scan_per_photo:
        return SWEEPS
    if score.is_on_board:
        return DEPTH_IMAGES
    if not score.is_aerial:
        return SCANS
    return RASTERS if score.has_rasters else TILES

"""The facts of `score` and `sensitivity`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pydantic import Field

from epitransfer.pipeline.core.facts.ingest import UnusedInputs
from epitransfer.pipeline.core.facts.records import Facts, Json, StageFacts
from epitransfer.pipeline.core.facts.refine import CheckpointErrors, HeightModel


class HeightErrors(Facts):
    """The errors of the heights against the reference; see `height_accuracy`. Empty if none was compared."""

    shift_m: float = 0.0
    sigma_m: float = 0.0
    wrong_share: float = 0.0


class Estimate(Facts):
    """A measured value."""

    value: float
    sigma: float


class ErrorSpread(Facts):
    """See `describe_errors`."""

    n: int = 0
    median_m: float | None = None
    sigma_m: float | None = None
    rms_m: float | None = None


class ErrorCheck(Facts):
    """Measured errors beside the sigmas of the same points; see `check_errors`. Both lack the same parts."""

    n: int
    measured: float  # one sigma, with the error of the reference
    predicted: float  # the median sigma of the map
    of_reference: float  # that of the reference
    within_1_sigma: float  # the share of the errors within both together
    within_2_sigma: float


class RemainingErrors(Facts):
    """The distances of a registered map from the reference."""

    heights: ErrorSpread  # of ground and roofs
    walls: ErrorSpread
    rough: ErrorSpread | None = None  # the heights of plants and at edges


class MapRegistration(Facts):
    """The delivered map minus the reference; see `measure_map_errors`. None is not determined."""

    east_m: Estimate | None = None  # the shift, at `middle_m`
    north_m: Estimate | None = None
    up_m: Estimate | None = None
    turn_deg: Estimate | None = None  # anticlockwise, seen from above
    tilt_deg: Estimate | None = None
    scale_percent: Estimate | None = None  # of the plan; positive if the map is too large
    high_side_deg: float | None = None  # azimuth of the side that the tilt lifts
    horizontal_m: Estimate | None = None  # how far shift, turn and scale move the median point
    by_turn_m: Estimate | None = None  # the same for each alone
    by_tilt_m: Estimate | None = None  # in height
    by_scale_m: Estimate | None = None
    middle_m: Sequence[float] | None = None  # ENU
    remaining: RemainingErrors | None = None
    # Robust sigmas of ground and roofs without the shift, and without the whole similarity; None with too few points.
    without_shift_m: float | None = None
    without_datum_m: float | None = None
    local_m: float | None = None  # the same against the neighbouring points
    noise_m: float | None = None  # the sigma that the fit gives the heights of the reference
    measured_share: float | None = None  # of the map's points: those on ground and roofs that were compared
    outlier_share: float | None = None  # of the points over such places: those far off, which the sigmas leave out
    dome_m: Estimate | None = None  # the middle of these above their rim; negative for a bowl
    shape_check: ErrorCheck | None = None
    local_check: ErrorCheck | None = None
    span: float | None = None  # the share of the map between the points that the reference covers; see `measure_span`
    ground_span: float | None = None  # the same for those on ground and roofs
    within_bound_m: float | None = None  # see `bound_within_error`
    is_steep: bool | None = None  # True if steep faces, and not crowns, are why no ground or roofs were compared
    open_share: float | None = None  # against terrain: the share of the map's points on open ground
    under_share: float | None = None  # and of those far under the ground, which are gross errors
    n_under: int | None = None
    spacing_m: float | None = None  # of a reference that is too coarse
    problem: str | None = None  # why the map is not registered

    @property
    def is_by_crowns(self) -> bool:
        """Whether no ground or roofs were compared. Crowns show a place, but no shape."""
        return self.remaining is not None and not self.remaining.heights.n

    @property
    def compared(self) -> str:
        """What map and reference have in common."""
        return "steep ground" if self.is_steep else "crowns" if self.is_by_crowns else "ground"


class RoughConversion(Facts):
    """A conversion between datums that is not exact."""

    grids: Sequence[str]  # the missing files that would make it better
    sigma_m: Sequence[float]  # of the conversion that was used: along each horizontal axis, and vertical


class BaselineModel(Facts):
    """A `FoundModel`."""

    untrained: bool = False


class ScoreFacts(StageFacts):
    """The reference, and how much of the run was compared with it."""

    stage = "score"

    control_heights: str | None = None
    lidar: str | None = None  # OWN_SWEEPS or NAMED_TILES
    lidar_tiles: dict[str, int] | None = None
    lidar_heights: Sequence[str] = ()
    scan_per_photo: bool = False
    is_aerial: bool = True  # False for LiDAR in the frame of the poses
    has_rasters: bool = False
    lidar_kind: str | None = None  # a `HeightModel`; None for a reference on board
    rough_conversion: RoughConversion | None = None
    depth_images: dict[str, Any] | None = None
    correspondence: str | None = None
    baselines: dict[str, BaselineModel] | None = None
    returns_carry_covariance: bool = False
    matches: int = 0
    matches_with_reference: int = 0
    frames_that_see_no_truth: Sequence[str] = ()
    heights: HeightErrors | None = None
    within_2_sigma: float | None = None  # the share of the errors of the depths
    depth: ErrorCheck | None = None  # along the rays, as shares
    depth_sigma: float | None = None  # of its `measured`; None for a reference on board
    depth_basis: str | None = None  # the `Basis` that gave it
    relative_depth: ErrorCheck | None = None  # the same without what all depths share
    depth_scale: Estimate | None = None  # the share by which all depths are too long
    measured_depths_share: float | None = None  # of the matches: those on smooth surfaces, which give these figures
    registration: MapRegistration | None = None
    checkpoints: CheckpointErrors | None = None  # of the points as delivered
    checkpoint_places_m: dict[str, list[float]] = Field(default_factory=dict)  # as surveyed, ENU
    reference_sigma_m: Sequence[float] = (0.0, 0.0)  # of the place of the tiles: horizontal and vertical
    scored_share: float | None = None  # of the points
    no_reference_share: float | None = None  # likewise
    covered_share: float | None = None  # of the map that the tiles span, if they can judge only some of its points
    height_removed_m: float = 0.0  # by which the tiles were raised; only `registration` includes it
    height_zero: Estimate | None = None  # of the map in the tiles, m, if no datum connects their heights
    shared_depth_sigma: float | None = None  # of a common error of the depths that placing the cameras may hide
    height_gap_cause: str | None = None  # why they were raised, if one does
    unused_inputs: Sequence[UnusedInputs] = ()  # in the folders of the tiles; in no key of a later stage

    @property
    def is_on_board(self) -> bool:
        """Whether the poses of the flight place the reference, so that it shares the shift of the map."""
        return self.lidar == OWN_SWEEPS or self.scan_per_photo or (self.lidar is None and self.depth_images is not None)

    @property
    def is_terrain(self) -> bool:
        """Whether only open ground was compared."""
        return self.lidar_kind == HeightModel.TERRAIN


SCORE_WITH_DRAWS = 22  # this version of the stage gave plants and walls random errors of their predicted size
NO_FIT = "too little of the ground and roofs fits the reference"
TOO_COARSE = "the reference is too coarse for this site"
NO_GROUND = "the photos show too little ground"
OWN_SWEEPS = "the run's own sweeps"
NAMED_TILES = "tiles named"


class SensitivityFacts(StageFacts):
    """What the depths were compared with."""

    stage = "sensitivity"

    reference: str | None = None


def drop_draws(score: Json) -> Json:
    """The facts of an earlier score without the figures that were not purely measured."""
    registration = score.get("registration") or {}
    if registration.get("without_datum_m") is None:
        return score
    shape_m = registration["remaining"]["heights"]["sigma_m"]
    measured = {"without_shift_m": None, "without_datum_m": shape_m, "local_m": None}
    return {**score, "heights": None, "registration": registration | measured}

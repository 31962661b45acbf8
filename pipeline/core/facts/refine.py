"""The facts of `refine`."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from pydantic import Field, field_validator

from epitransfer.pipeline.core.facts.ingest import (
    Contradiction,
    Conversion,
    OverruledPoses,
    RecordedDatum,
    UnusedInputs,
)
from epitransfer.pipeline.core.facts.records import Facts, StageFacts


class ParameterKind(StrEnum):
    """What an estimated parameter is, as far as a decision depends on it."""

    FOCAL_LENGTH = "focal_length"
    OTHER = "other"


class SharedError(Facts):
    """An `EstimatedParameter` in the unit that people read."""

    unit: str
    correction: float
    sigma: float
    prior_sigma: float
    kind: ParameterKind = ParameterKind.OTHER
    determined: bool = True  # False for a focal length that the photos do not determine


class CheckedDifference(Facts):
    """A `Difference`."""

    size: float


class CheckedSigmas(Facts):
    """A flight's check of its own sigmas. Only runs of earlier versions have more than `control`."""

    focal: CheckedDifference | None = None
    heights: CheckedDifference | None = None
    control: CheckedDifference | None = None
    factor: float = 1.0
    lens_factor: float = 1.0


class ListedPoint(Facts):
    """A surveyed point as its list has it."""

    xyz: Sequence[float]
    units: Sequence[str]  # of x and y, and of z
    has_sigmas: bool  # otherwise, `control_sigma_m` gives them


class SurveyError(Facts):
    """A `GcpError`: the map minus the survey, east, north and up."""

    name: str = ""
    error_m: list[float]
    sigma_m: list[float]
    survey_sigma_m: list[float] | None = None  # only of checkpoints
    listed: ListedPoint | None = None  # likewise; None in runs of earlier versions


class PointResiduals(Facts):
    """How the marks of a control point fit the map."""

    observations: int
    rms_after_px: float | None = None
    position_m: list[float] | None = None  # as surveyed, ENU
    error_m: list[float] | None = None  # of the place where its marks meet


class ControlFit(Facts):
    """The residuals of the control points; see `check_gcps`. None if they are out of sight."""

    rms_before_px: float | None = None
    rms_after_px: float | None = None
    points: int = 0  # those with a mark that fits
    left_out: dict[str, SurveyError] = Field(default_factory=dict)  # the error at each point in a map without it
    rejected: Sequence[str] = ()  # the points of which at least half of the marks do not fit
    gap_share: float | None = None  # see `measure_control_gap`
    in_row: bool = False  # whether they leave the tilt about their line open
    in_corner: bool = False  # whether much of the map lies far outside them
    by_point: dict[str, PointResiduals] = Field(default_factory=dict)
    contradicts_log: bool = False  # whether they move the flight by more than its sigmas allow
    contradictions: Sequence[Contradiction] = ()  # with the map that log and photos give without them
    noise_m: Sequence[float] = ()  # horizontal and vertical, if it replaces their sigmas; see `weigh_control`


class LengthResidual(Facts):
    """A known length, and what the map has for it."""

    name: str  # of its two ends
    known_m: float
    error_m: float  # the map minus the known length
    sigma_m: float  # of that error
    is_off: bool = False


class LengthFit(Facts):
    """The known lengths of `refine.distances`."""

    lengths: Sequence[LengthResidual] = ()
    scale_sigma: float | None = None  # as a share, if they weigh more in the size of the map than all else


class SiteGrid(Facts):
    """Where a site's own grid lies; see `calibrate_site`."""

    origin_m: Sequence[float]  # its x and y of the origin of the local frame
    north_deg: float  # azimuth of its y axis
    scale: float  # a metre of the grid, in the flight without control points
    misfit_m: float  # root mean square of the horizontal distances from that flight
    points: int


class SimilarityErrors(Facts):
    """By how much a map is larger than a surface, and beside it. What the surface does not show has a huge sigma."""

    scale: float  # as a share
    scale_sigma: float
    shift_m: Sequence[float]  # east and north, in the middle of the map
    shift_sigma_m: Sequence[float]


class HeightModel(StrEnum):
    """The kind of a reference: what its heights are those of."""

    SURFACE = "surface"  # with houses and trees
    TERRAIN = "terrain"  # bare earth


class ReferenceFit(Facts):
    """How a map fits the surface that it is tied to; see `ReferenceControl`."""

    shift_m: Sequence[float] = ()  # from the map without it: east, north, up
    contradictions: Sequence[Contradiction] | None = None  # with that map; None in runs of earlier versions
    bend_m: float = 0.0  # root mean square of the tilt and bend that it removed
    points: int = 0  # in the adjustment
    changed_share: float = 0.0  # of the ground and roofs
    gap_share: float = 1.0  # see `measure_gap`
    block_m: float = 0.0  # see `is_held_out`
    check_points: int = 0  # on unchanged ground in the blocks that were held out
    check_rmse_m: float | None = None  # of their heights
    check: SimilarityErrors | None = None  # in these blocks, with their walls
    kind: str | None = None  # a `HeightModel`; None in runs of earlier versions


class TileState(StrEnum):
    """What became of a file of a reference."""

    USED = "used"
    OUTSIDE = "outside the map"
    UNUSABLE = "unusable"


class TileUse(Facts):
    """A file of a reference."""

    file: str  # relative to the folder that holds all of them
    state: str  # a `TileState`
    reason: str | None = None  # why it is unusable


class CheckpointErrors(Facts):
    """The errors at the checkpoints; see `checkpoint_metrics`."""

    n: int
    rmse_h_m: float
    rmse_v_m: float
    points: Sequence[SurveyError] = ()


class PartDatum(Facts):
    """The sigmas that a part of a flight has on its own."""

    scale: float  # as a share
    tilt_rad: float  # about one axis


class SeparateParts(Facts):
    """The parts of a flight that no photo joins. One may give no points, such as that of a drone on the ground."""

    further_frames: Sequence[Sequence[str]]  # of each part but the largest
    datums: Sequence[PartDatum | None] = ()  # of the largest part, then of the further ones

    def datum_of(self, frame: str) -> PartDatum | None:
        """That of the part with a frame; None if it is not known."""
        part = next((number for number, frames in enumerate(self.further_frames, 1) if frame in frames), 0)
        return self.datums[part] if self.datums else None


class FlightShift(Facts):
    """By how much the logged positions of a flight miss those of the first flight of its map."""

    photos: list[str]  # one of the first flight, and one of this
    shift_m: list[float]  # ENU
    has_rtk: bool


class ObservationKind(StrEnum):
    """What an adjustment observes."""

    MATCHES = "matches"
    WIDE_PAIRS = "wide pairs"
    POSITIONS = "positions"
    ATTITUDES = "attitudes"
    MARKS = "marks"
    SURVEY = "surveyed coordinates"
    LENGTHS = "lengths"
    REFERENCE = "reference"


class ObservationGroup(Facts):
    """Observations that share a variance component; see `describe_group`. None: the redundancy is too small."""

    kind: ObservationKind
    part: str  # such as "height"
    source: str
    unit: str  # of the sigmas
    count: int  # of single coordinates, without outliers
    redundancy: float
    stated_sigma: float  # a priori
    used_sigma: float  # for the weights
    estimated_sigma: float | None  # a posteriori
    test_value: float | None
    passed: bool | None  # False if they are noisier than stated


class RefineFacts(StageFacts):
    """How well the poses fit the matches and the surveyed points."""

    stage = "refine"
    nulls = ("median_epipolar_residual_px", "median_epipolar_residual_after_px", "checkpoints")

    # With surveyed points.
    map_datum: RecordedDatum | None = None
    control_heights: str | None = None
    conversion: Conversion | None = None
    control_shift_m: list[float] | None = None
    # In every mode.
    median_epipolar_residual_px: float | None = None
    median_epipolar_residual_after_px: float | None = None
    share_of_pairs_refined: float = 0.0
    pairs_not_refined: dict[str, int] = Field(default_factory=dict)  # by reason
    # If the flight was refined as a whole.
    shared_errors: dict[str, SharedError] = Field(default_factory=dict)  # by label
    observation_groups: Sequence[ObservationGroup] = ()
    log_noise: dict[str, float] | None = None
    self_check: CheckedSigmas = Field(default_factory=CheckedSigmas)
    parts: int = 1
    separate_parts: SeparateParts | None = None  # in every mode
    joints: Sequence[Sequence[str]] = ()  # pairs of frames that the adjustment joins by matches of the orientation
    settled: bool = True
    frames_refined: int = 0
    frames_as_logged: Sequence[str] = ()
    pairs_set_aside: dict[str, int] = Field(default_factory=dict)  # by reason
    frames_off_the_log: dict[str, str] = Field(default_factory=dict)  # the reason of each
    overruled_poses: OverruledPoses = Field(default_factory=OverruledPoses)  # those that lost their weight
    attitudes_restored: Sequence[str] = ()  # frames whose logged value `ingest` overruled, and the adjustment confirms
    positions_restored: Sequence[str] = ()
    frames_lost: Sequence[str] = ()  # left out, since most of their matches contradict the map
    frames_contested: Sequence[str] = ()  # they contradict both their logged positions and some of their pairs
    lever_sigma_m: Sequence[float] | None = None  # of an estimated lever arm: forward, right, down
    flight_shifts: Sequence[FlightShift] = ()
    information_divided_by: float = 1.0
    control_points: ControlFit | None = None
    site_grid: SiteGrid | None = None
    reference: ReferenceFit | None = None
    reference_tiles: Sequence[TileUse] = ()
    unused_inputs: Sequence[UnusedInputs] = ()  # in the folders of the reference; in no key of a later stage
    distances: LengthFit | None = None
    checkpoints: CheckpointErrors | None = None
    checkpoint_places_m: dict[str, list[float]] = Field(default_factory=dict)  # as surveyed, ENU
    checkpoints_left_out: Sequence[str] = ()  # their marks give no place
    checkpoints_far_off: Sequence[str] = ()  # those of them that were only far off; only in runs of earlier versions

    @field_validator("shared_errors")
    @classmethod
    def _upgrade_errors(cls, errors: dict[str, SharedError]) -> dict[str, SharedError]:
        """Earlier versions recorded only a label, and judged a focal length by its sigma: 1 %, and 0.7 of its prior."""
        for label, error in errors.items():
            if "kind" not in error.model_fields_set and label.startswith("focal length"):
                gained = error.sigma < 0.7 * error.prior_sigma or abs(error.correction) > error.prior_sigma
                new = {"kind": ParameterKind.FOCAL_LENGTH, "determined": error.sigma <= 1.0 and gained}
                # The new fields count as not given, so that the JSON and its digest stay.
                errors[label] = SharedError.model_construct(error.model_fields_set, **dict(error) | new)
        return errors

    @property
    def focal_lengths(self) -> list[SharedError]:
        """The corrections of the focal lengths, %, one for each camera."""
        return [error for error in self.shared_errors.values() if error.kind is ParameterKind.FOCAL_LENGTH]

    @property
    def is_tied(self) -> bool:
        """Whether control points or a reference hold the map; checkpoints do not."""
        return bool(self.control_points or self.reference)

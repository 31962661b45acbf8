"""The facts that the stages record in the manifest: assumptions, counts and sources.

The keys of later stages are digests of these facts. Runs of earlier versions lack some, so each has a default.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from statistics import median
from typing import Any, ClassVar, Self, TypeVar

from pydantic import BaseModel, ConfigDict, Field, field_validator

from pipeline.engine.manifests import PRODUCTS, replaced_inputs

Json = Mapping[str, Any]
_Value = TypeVar("_Value")


class Facts(BaseModel):
    """A frozen record of a JSON object. Keys without a field pass through unchanged."""

    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True)

    @classmethod
    def of(cls, facts: Self | Json) -> Self:
        """The record of a JSON object; a record stays as it is."""
        return cls.model_validate(facts)

    def to_json(self) -> dict[str, Any]:
        """The JSON object, without the fields that were not given."""
        return self.model_dump(exclude_unset=True)

    def __or__(self, other: Self) -> Self:
        """These facts, and those that were given to `other`."""
        return self.of(self.to_json() | other.to_json())

    def __bool__(self) -> bool:
        return bool(self.model_fields_set)


class StageFacts(Facts):
    """The facts of one stage. One that is None is left out of the manifest, unless `nulls` names it."""

    stage: ClassVar[str]
    nulls: ClassVar[tuple[str, ...]] = ()

    def to_json(self) -> dict[str, Any]:
        """The object `facts` in the record of the stage."""
        return {name: value for name, value in super().to_json().items() if value is not None or name in self.nulls}


def require(fact: _Value | None) -> _Value:
    """A fact that the caller cannot do without."""
    if fact is None:
        raise KeyError("the manifest lacks a fact of an earlier stage")
    return fact


class Origin(Facts):
    """The fields of an `EnuFrame`."""

    latitude_deg: float
    longitude_deg: float
    height_m: float
    datum: str = "auto"
    epoch: float | None = None


class RecordedDatum(Facts):
    """The fields of a `MapDatum`."""

    heights: str
    frame_heights: str
    crs: str = "auto"
    position_datum: str = "auto"


class Conversion(Facts):
    """How coordinates were converted between the local frame and a CRS; see `record_conversion`."""

    stage: str
    crs: str  # WKT
    frame: Origin
    frame_heights: str
    height_datum: str  # of the CRS
    position_datum: str
    assumed_datum: str | None
    operation: str
    accuracy_m: float | None
    pipelines: list[str]
    heights: str  # how they were converted
    origin: list[float]  # of the frame, in the CRS


class MeasuredScene(Facts):
    """The distance of the scene from the photos; see `combine_pairs`."""

    distance_m: float | None = None
    above_ground_m: float | None = None
    relative_error: float | None = None


class OrientationCounts(Facts):
    """What the orientation of the photos found."""

    log_confirmed: bool = False
    frames_oriented: int = 0
    attitudes_from_photos: int = 0
    overlaps: int | None = None
    unfit_share: float = 0.0  # of the matched pairs: those that contradict the initial poses
    is_repeated: bool = False  # whether the scene repeats so that only the log told right matches from false ones
    is_log_kept: bool = False  # see `Orientation`


class OverruledPoses(Facts):
    """The photos whose logged attitude or position is not used, and how far off it is; None if that is unknown."""

    attitudes_deg: dict[str, float | None] = Field(default_factory=dict)
    positions_m: dict[str, float | None] = Field(default_factory=dict)

    def join(self, later: OverruledPoses) -> OverruledPoses:
        """Those of both stages; each photo counts once."""
        return OverruledPoses(
            attitudes_deg=later.attitudes_deg | self.attitudes_deg, positions_m=later.positions_m | self.positions_m
        )

    def without(self, attitudes: Sequence[str], positions: Sequence[str]) -> OverruledPoses:
        """Those of the other photos."""
        return OverruledPoses(
            attitudes_deg={name: off for name, off in self.attitudes_deg.items() if name not in attitudes},
            positions_m={name: off for name, off in self.positions_m.items() if name not in positions},
        )

    def describe(self) -> list[str]:
        """A short phrase for the attitudes and one for the positions, if there are any."""
        phrases = []
        for what, off, unit in (("attitude", self.attitudes_deg, "deg"), ("position", self.positions_m, "m")):
            if not off:
                continue
            photos = next(iter(off)) if len(off) == 1 else f"{len(off)} photos"
            sizes = [size for size in off.values() if size is not None]
            some = "" if len(sizes) == len(off) else f"{len(sizes)} of them "
            how_far = f" ({some}off by about {median(sizes):.0f} {unit})" if sizes else ""
            phrases.append(f"the logged {what} of {photos}{how_far}")
        return phrases


class Cause(StrEnum):
    """Why a source of control may differ from a map."""

    PLACE = "place"
    DATUM = "height datum"
    UNIT = "unit of heights"
    SAME_HEIGHT = "same height"
    RELIEF = "relief"
    SCALE = "scale"
    TURN = "turn"
    TILT = "tilt"
    BEND = "bend"
    ONE_POINT = "one point"


class Contradiction(Facts):
    """A difference that the accuracies of a map and a source of control do not explain; see `find_contradictions`."""

    cause: Cause
    moved_m: list[float]  # the source minus the map, where they differ most: east, north, up
    ratio: float | None = None  # the source over the map, for units, reliefs and scales
    name: str = ""  # of the one point


class PlacedBy(StrEnum):
    """What gives a model its place or its size, if its photos have no positions that are good enough to hold them."""

    POSITIONS = "positions"
    CONTROL_POINTS = "control points"
    DISTANCES = "distances"
    NOTHING = "nothing"


class ModelPlacement(Facts):
    """How a model was placed whose shape the photos alone give. All poses in `frames` are then those of the model."""

    by: PlacedBy
    noise_m: Sequence[float] = ()  # of the positions, or the misfit of the control points: horizontal and vertical
    scale_sigma: float = 0.0  # as a share
    tilt_sigma_deg: float = 0.0
    is_tilt_logged: bool = False  # if not, and without control points, cameras and ground give the vertical
    # Only with control points.
    points: int = 0  # those that place the model
    misfit: float = 0.0  # their horizontal `noise_m` over their spread
    in_row: bool = False  # whether they leave the tilt about their line as it was
    shift_m: list[float] | None = None  # from the logged positions, if there are any: east, north, up
    contradicts_log: bool = False  # whether that is more than the noise of these positions allows
    contradictions: Sequence[Contradiction] = ()  # with these positions


class PanelReading(Facts):
    """A reflectance panel in one photo."""

    band: str
    signal: float  # by the maker's formula
    sun: float | None = None  # the signal of white ground, by the sun sensor
    reflectance: float | None = None  # by the camera
    flight_s: tuple[float, float] | None = None  # first and last exposure that it calibrates, Unix time; None for all


class UnusedInputs(Facts):
    """Files or columns that were given, and are not used for the same reason."""

    reason: str
    count: int
    names: Sequence[str]  # the first ones; files are relative to the input folder
    is_suspect: bool = False  # whether they look as if they were meant to count


class RigidMount(Facts):
    """A camera that is fixed to a tracked body, as the frames have it. The adjustment corrects it."""

    angles_deg: Sequence[float]  # as in ingest.mount
    lever_arm_m: Sequence[float]
    delay_s: float


class RigConflict(Facts):
    """Two statements on a mount or an axis that contradict each other."""

    text: str
    # For two mounts of one camera, their difference: forward, right, down. The photos always decide the angles.
    lever_arm_m: Sequence[float] = ()


class IngestFacts(StageFacts):
    """Where the flight is, and where its data come from."""

    stage = "ingest"
    nulls = ("origin", "scene")

    sweep_points: int = 0
    depth_images: int = 0  # from bags, in `sweeps/depth`
    rigs: Mapping[str, Sequence[Sequence[str]]] = Field(default_factory=dict)  # by bag: role, value and origin
    rigid_mount: RigidMount | None = None
    rig_conflicts: Sequence[RigConflict] = ()
    photo_root: str | None = None
    world: str | None = None  # EARTH or LOCAL_WORLD
    height_datum: str | None = None  # as logged
    map_datum: RecordedDatum | None = None  # only if it does not follow from `height_datum`
    height_datum_why: str | None = None
    files: int = 0
    origin: Origin | None = None  # None in a local frame, and without usable photos
    time_sources: dict[str, int] | None = None
    position_sources: dict[str, int] | None = None
    exposures_without_photo: dict[str, list[str]] | None = None
    conversion: Conversion | None = None  # of a positions file
    scene: MeasuredScene | None = None
    overruled: Sequence[str] = ()  # phrases for `overruled_poses` and for the lenses
    overruled_poses: OverruledPoses = Field(default_factory=OverruledPoses)
    orientation: OrientationCounts | None = None
    photos_with_notes: int = 0
    placement: ModelPlacement | None = None  # None if the log holds the photos
    panels: Sequence[PanelReading] = ()
    unused_inputs: Sequence[UnusedInputs] = ()  # in no key of a later stage

    @property
    def has_unit(self) -> bool:
        """Whether lengths are metres. If not, 100 is about the distance of the scene."""
        return self.placement is None or self.placement.by is not PlacedBy.NOTHING


class Distances(Facts):
    """The distances that fit a flight; see `flight_distances`. Format 1 has only the last two."""

    scene_m: float | None = None
    baseline_m: tuple[float, float] | None = None
    nearest_m: float
    farthest_m: float


class PairFacts(StageFacts):
    """Where the scene is."""

    stage = "pair"
    nulls = ("ground_height_m",)

    assumed_above_ground_m: float | None = None  # only if neither log nor photos tell the height
    distances: Distances | None = None
    ground_height_m: float | None = None  # None without level ground
    forward_motion: bool | None = None


class MatchFacts(StageFacts):
    """What matched the pairs."""

    stage = "match"

    device: str | None = None
    weights: Sequence[str] = ()  # their digests
    pairs_by_sift: int = 0
    matching_px: int | None = None  # most photos were halved until their longest side was nearest to this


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
    """A `SelfCheck`. Only runs of earlier versions have `focal`, `heights` and `lens_factor`."""

    focal: CheckedDifference | None = None
    heights: CheckedDifference | None = None
    control: CheckedDifference | None = None
    factor: float = 1.0
    lens_factor: float = 1.0


class SurveyError(Facts):
    """A `GcpError`: the map minus the survey, east, north and up."""

    name: str = ""
    error_m: list[float]
    sigma_m: list[float]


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
    checkpoints_left_out: Sequence[str] = ()
    checkpoints_far_off: Sequence[str] = ()  # those of them that have enough marks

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


class MapAccuracy(Facts):
    """The predicted errors of a map; see `summarize_errors`."""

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
    near_m: float | None = None  # as in `DepthFacts`; the rasters end there
    tile_m: int | None = None
    accuracy: MapAccuracy | None = None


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
    problem: str | None = None  # why the map is not registered

    @property
    def is_by_crowns(self) -> bool:
        """Whether no ground or roofs were compared. Crowns show a place, but no shape."""
        return self.remaining is not None and not self.remaining.heights.n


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
    relative_depth: ErrorCheck | None = None  # the same without what all depths share
    depth_scale: Estimate | None = None  # the share by which all depths are too long
    measured_depths_share: float | None = None  # of the matches: those on smooth surfaces, which give these three
    registration: MapRegistration | None = None
    checkpoints: CheckpointErrors | None = None  # of the points as delivered
    reference_sigma_m: Sequence[float] = (0.0, 0.0)  # of the place of the tiles: horizontal and vertical
    scored_share: float | None = None  # of the points
    no_reference_share: float | None = None  # likewise
    height_removed_m: float = 0.0  # by which the tiles were raised; only `registration` includes it
    height_zero: Estimate | None = None  # of the map in the tiles, m, if no datum connects their heights
    shared_depth_sigma: float | None = None  # predicted, of the share by which all depths are off
    height_gap_cause: str | None = None  # why they were raised, if one does
    unused_inputs: Sequence[UnusedInputs] = ()  # in the folders of the tiles; in no key of a later stage

    @property
    def is_on_board(self) -> bool:
        """Whether the poses of the flight place the reference, so that it shares the shift of the map."""
        return self.lidar == OWN_SWEEPS or self.scan_per_photo or (self.lidar is None and self.depth_images is not None)


_MEASURED_ERRORS = (
    "heights", "within_2_sigma", "registration", "checkpoints", "scored_share", "height_zero", "height_gap_cause",
    "depth", "relative_depth", "depth_scale",
)  # fmt: skip
_SCORE_WITH_DRAWS = 22  # this version of the stage gave plants and walls random errors of their predicted size
NO_FIT = "too little of the ground and roofs fits the reference"
OWN_SWEEPS, NAMED_TILES = "the run's own sweeps", "tiles named"


class SensitivityFacts(StageFacts):
    """What the depths were compared with."""

    stage = "sensitivity"

    reference: str | None = None


class ReportFacts(StageFacts):
    """What the report lacks."""

    stage = "report"

    photos_missing: bool | None = None
    missing_share: float | None = None  # of the site in its preview; only earlier versions recorded it


def _drop_draws(score: Json) -> Json:
    """The facts of an earlier score without the figures that were not purely measured."""
    registration = score.get("registration") or {}
    if registration.get("without_datum_m") is None:
        return score
    shape_m = registration["remaining"]["heights"]["sigma_m"]
    measured = {"without_shift_m": None, "without_datum_m": shape_m, "local_m": None}
    return {**score, "heights": None, "registration": registration | measured}


class RunFacts(Facts):
    """The facts of all stages of a run; empty for a stage that did not run."""

    ingest: IngestFacts = Field(default_factory=IngestFacts)
    pair: PairFacts = Field(default_factory=PairFacts)
    match: MatchFacts = Field(default_factory=MatchFacts)
    refine: RefineFacts = Field(default_factory=RefineFacts)
    depth: DepthFacts = Field(default_factory=DepthFacts)
    fuse: FuseFacts = Field(default_factory=FuseFacts)
    dense: DenseFacts = Field(default_factory=DenseFacts)
    surface: SurfaceFacts = Field(default_factory=SurfaceFacts)
    terrain: TerrainFacts = Field(default_factory=TerrainFacts)
    classes: ClassesFacts = Field(default_factory=ClassesFacts)
    orthophoto: OrthophotoFacts = Field(default_factory=OrthophotoFacts)
    mesh: MeshFacts = Field(default_factory=MeshFacts)
    score: ScoreFacts = Field(default_factory=ScoreFacts)
    sensitivity: SensitivityFacts = Field(default_factory=SensitivityFacts)
    report: ReportFacts = Field(default_factory=ReportFacts)

    @classmethod
    def from_records(cls, records: Mapping[str, Json | None]) -> Self:
        """The facts in the records of the stages, without those of earlier products, and errors of earlier depths."""
        finished = {stage: record for stage, record in records.items() if record}
        facts = {stage: record.get("facts", {}) for stage, record in finished.items()}
        for stage in PRODUCTS:
            if replaced_inputs(finished, stage):
                del facts[stage]
        scored = (records.get("score") or {}).get("parts", {}).get("depths")
        present = (records.get("depth") or {}).get("outputs", {}).get("depths", {}).get("sha256")
        if scored and present and scored != present:
            facts["score"] = {key: one for key, one in facts["score"].items() if key not in _MEASURED_ERRORS}
        if finished.get("score", {}).get("version") == _SCORE_WITH_DRAWS:
            facts["score"] = _drop_draws(facts["score"])
        return cls.of(facts)

    @property
    def control_conversion(self) -> Conversion | None:
        """How the coordinates that the map rests on came in: those of control points, or else of a positions file."""
        return self.refine.conversion or self.ingest.conversion

"""The facts of `ingest`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from statistics import median

from pydantic import Field

from epitransfer.pipeline.core.facts.records import Facts, StageFacts
from epitransfer.pipeline.core.progress import pluralize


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
    has_zoom: bool = False  # whether the photos of one camera got several lenses, although no tag says so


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
    heading_sigma_deg: float = 0.0  # only if positions place it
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


class SortieFacts(Facts):
    """The photos of one camera on one take-off."""

    sortie: int  # as in `frames`
    camera: int  # the same for the sorties of one camera body
    model: str
    serial: str  # empty if the tags have none
    photos: int
    first: str  # the path of that photo
    last: str

    def describe(self, *, with_serial: bool = False) -> str:
        """In one line. The serial number is only for the operator."""
        serial = f"serial {self.serial}" if with_serial and self.serial else ""
        body = ", ".join(filter(None, [self.model, serial]))
        camera = f"camera {self.camera} ({body})" if body else f"camera {self.camera}"
        return f"sortie {self.sortie}: {pluralize(self.photos, 'photo')} of {camera}, {self.first} to {self.last}"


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
    takeoff_altitude_m: float | None = None  # the zero of heights above take-off, as the drone has stated it
    takeoff_height_m: float | None = None  # that zero in the heights of the frame, if the user's value places the map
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
    sorties: Sequence[SortieFacts] = ()  # empty for a single one
    unused_inputs: Sequence[UnusedInputs] = ()  # in no key of a later stage

    @property
    def barometer_zero_m(self) -> float | None:
        """The take-off point in the heights of the frame; None unless they were measured from there."""
        return 0.0 if self.height_datum == "takeoff" else self.takeoff_height_m

    @property
    def has_unit(self) -> bool:
        """Whether lengths are metres. If not, 100 is about the distance of the scene."""
        return self.placement is None or self.placement.by is not PlacedBy.NOTHING

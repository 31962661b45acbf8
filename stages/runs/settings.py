"""The settings of every stage: the sections of a workflow file."""

from __future__ import annotations

from dataclasses import astuple
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, field_validator, model_validator

from pipeline.engine.config import is_path_field
from pipeline.engine.errors import EpiTransferError, InputError
from pipeline.engine.export_settings import LARGEST_CELL_M, SMALLEST_CELL_M
from pipeline.engine.stage import AutoDistance, StageConfig
from pipeline.evaluation.baseline_models import model_files
from pipeline.geodesy.enu import AUTO_DATUM, is_engineering
from pipeline.geodesy.operations import is_wgs84, parse_position_datum
from pipeline.geodesy.vertical_datums import parse_height_datum
from pipeline.matching.networks.weights import find_matcher_weights
from pipeline.points.tiling import USUAL_TILE_M
from pipeline.readers.files import (
    DEPTH_IMAGE_SUFFIXES,
    IMAGE_SUFFIXES,
    MARK_SUFFIXES,
    as_list,
    common_root,
    find_files,
    find_images,
    find_logs,
    find_masks,
    find_reference_files,
    find_remote_tiles,
    find_sibling_files,
    find_subtitles,
    find_tiles,
    find_videos,
    is_url,
    list_log_files,
    with_sidecars,
)
from pipeline.readers.text.known_lengths import read_length_row
from pipeline.readers.text.positions_crs import parse_crs_line

_Paths = str | tuple[str, ...] | None
_NULL_PARTITIONS = ("NULL", "__HIVE_DEFAULT_PARTITION__")
_LengthRow = tuple[str, str, float, float]
_Reflectance = Annotated[float, Field(gt=0.0, le=1.0)]


def _path_field(description: str) -> Any:
    """An optional setting that names files outside the run folder."""
    return Field(None, description=description, json_schema_extra={"path": True})


def _is_share(value: float | str) -> bool:
    try:
        return 0.0 < float(value) <= 1.0
    except (ValueError, OverflowError):
        return False


class _SourceConfig(StageConfig):
    """The settings of a stage that reads files outside the run folder."""

    def find_missing_sources(self) -> dict[str, str]:
        """As that of `StageConfig`. A URL never counts as gone, nor does a geoid: PROJ may know it by its name."""
        missing: dict[str, str] = {}
        for key in (key for key, field in type(self).model_fields.items() if is_path_field(field) and key != "geoid"):
            value = getattr(self, key)
            suffixes = IMAGE_SUFFIXES if key == "photos" and isinstance(value, str) else ("",)
            for name in as_list(value):
                if isinstance(name, str) and not is_url(name) and not _has_files(name, suffixes):
                    missing.setdefault(key, name)
        return missing


def _has_files(name: str, suffixes: tuple[str, ...]) -> bool:
    try:
        return bool(find_files(name, suffixes))
    except InputError:
        return False


_Angle = Annotated[float, Field(ge=-360.0, le=360.0)]
_Length = Annotated[float, Field(ge=-20.0, le=20.0)]


class MountConfig(BaseModel):
    """Orientation and position of a sensor on the vehicle."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    yaw_deg: _Angle | None = Field(default=None, description="Direction of the optical axis: 0 forward, 90 right (deg)")
    pitch_deg: _Angle | None = Field(
        default=None, description="Direction of the optical axis: 0 forward, -90 down (deg)"
    )
    roll_deg: _Angle | None = Field(default=None, description="Rotation about the optical axis, clockwise (deg)")
    lever_arm_m: tuple[_Length, _Length, _Length] = Field(
        default=(0.0, 0.0, 0.0),
        description="From the logged position (antenna or body) to the sensor: forward, right, down (m)",
    )


class IngestConfig(_SourceConfig):
    """The input files, and facts that the files do not contain."""

    photos: _Paths = _path_field("Photos: a folder, a glob, a URL, or a list of these")
    videos: _Paths = _path_field("DJI videos, with their subtitles beside (.SRT) or inside them")
    logs: _Paths = _path_field(
        "Logs and trajectories with the poses of the photos: ArduPilot .BIN/.log, MAVLink .tlog, "
        "PX4 .ulg, ROS and MCAP bags, DJI .SRT/.csv/.txt, TUM or CSV trajectories, COLMAP models"
    )
    bags: _Paths = _path_field("ROS or MCAP bags with images and poses")
    camera: str | None = _path_field(
        "Calibration file for all photos (ROS camera_info or OpenCV YAML); replaces the tags of the photos"
    )
    masks: _Paths = _path_field(
        "Masks, in which black and transparent parts are left out: a folder with images named like the photos, or one "
        "image for a whole camera; masks among the photos, such as NAME_mask.png, are always used"
    )
    panel_reflectance: _Reflectance | dict[str, _Reflectance] | None = Field(
        None,
        description="Reflectance of the panel of a multispectral camera, from 0 to 1: one number, or one for each "
        "band, as {green = 0.49, red = 0.49, rededge = 0.48, nir = 0.47}; default: as the camera read it",
    )
    panel: _Paths = _path_field("Photos of the panel, if neither their tags nor a MicaSense code mark them")
    mount: MountConfig = Field(
        MountConfig(), description="Boresight and lever arm of the camera: yaw_deg, pitch_deg, roll_deg, lever_arm_m"
    )
    lidar_mount: MountConfig | None = Field(
        None, description="LiDAR mount (axes forward, left, up) if the bag has none; same keys as mount"
    )
    lidar_clock_offset_s: float = Field(
        0.0, description="Offset added to the LiDAR times of a bag to match camera and poses (s)"
    )
    use_positions: bool = Field(
        True, description="false leaves all logged positions out: only control points or known lengths place the map"
    )
    position_source: Literal["auto", "filter", "receiver"] = Field(
        "auto",
        description="What places the photos in the log of an autopilot: its navigation filter, or the fixes of its "
        "best receiver; auto: the receiver if it has RTK, or if the filter takes its heights from a range finder",
    )
    positions_of: Literal["auto", "antenna", "camera"] = Field(
        "auto",
        description="Whose positions a list or a PPK solution holds; auto: the antenna's in a .pos file, and the "
        "camera's in a list and in the events of a DJI flight",
    )
    pose_topic: str | None = Field(
        None, description="Topic of the poses in bags, or of positions and attitudes with a comma; default: the best"
    )
    image_topic: str | None = Field(None, description="Topic of the images in bags; default: the best")
    lidar_topic: str | None = Field(None, description="Topic of the LiDAR in bags, for a score; default: the best")
    depth_topic: str | None = Field(
        None, description="Topic of the depth images in bags, for a score; default: the best, if there is no LiDAR"
    )
    up_axis: Literal["auto", "z", "y"] = Field(
        "auto", description="Axis of a local frame that points up; auto: z, unless the photos of a bag show y"
    )
    frame_spacing_m: Annotated[float, Field(gt=0.0)] | Literal["auto"] = Field(
        "auto",
        description="Distance between two images extracted from a bag or video (m); auto: by parallax in a bag, "
        "1 m in a video",
    )
    pose_sigma_m: float = Field(
        0.01, gt=0.0, description="One sigma of positions in a local frame per axis, where the file states none (m)"
    )
    pose_sigma_deg: float = Field(
        0.3, gt=0.0, description="One sigma of attitudes in a local frame per axis, independent per pose (deg)"
    )
    height_datum: str = Field(
        "auto",
        description="Height datum of the logged heights: ellipsoidal, egm96, egm2008, navd88, takeoff or local (no "
        "relation to other data); auto: ellipsoidal if the log has it, else takeoff, else unknown (as logged)",
    )
    positions_crs: str | None = Field(
        None, description="CRS of x, y, z in a positions file that does not name its own, such as EPSG:27700+5701"
    )
    position_datum: str = Field(
        "auto",
        description="Datum of the logged latitudes, longitudes and heights: that of the RTK base or network, such as "
        "ITRF2014, ETRS89, NAD83(2011) or an EPSG code; auto: no shift between modern datums",
    )
    position_epoch: float | None = Field(
        None, ge=1980.0, le=2100.0, description="Epoch of the positions in position_datum, such as 2024.5 (year)"
    )
    geoid: float | str | None = _path_field(
        "Geoid height above the ellipsoid at the site (m), or a PROJ grid file; default: the "
        "installed grid of the height datum (EGM96 is built in)"
    )
    crs: str = Field(
        "auto",
        description="Output CRS, in any form that PROJ accepts; auto: that of refine.control_points if it is a "
        "grid in metres, else UTM (UPS near the poles)",
    )
    clock_offset_s: float | Literal["auto"] = Field(
        "auto",
        description="Offset added to the photo times to get UTC, or the time of a bag's poses (s); auto: estimated",
    )
    flight_id: str | None = Field(
        None, description="Name of the flight in its points; default: from the day and the content of the photos"
    )

    @field_validator("flight_id")
    @classmethod
    def _check_flight_id(cls, value: str | None) -> str | None:
        """It must fit into the name of a folder when it is percent-encoded, and must not mean "no value" there."""
        if value and (len(value.encode()) > 80 or not value.isprintable() or value.upper() in _NULL_PARTITIONS):
            raise ValueError("a name of up to 80 bytes in one line, other than NULL")
        return value

    @field_validator("panel_reflectance", mode="before")
    @classmethod
    def _check_reflectance(cls, value: object) -> object:
        for one in value.values() if isinstance(value, dict) else (value,):
            if isinstance(one, int | float | str) and not _is_share(one):
                raise ValueError("a reflectance from 0 to 1; for 49 per cent, write 0.49")
        return value

    @field_validator("height_datum")
    @classmethod
    def _check_height_datum(cls, value: str) -> str:
        if value.strip().lower() == "auto":
            return "auto"
        try:
            return parse_height_datum(value)
        except EpiTransferError as error:
            raise ValueError(f"{error.expected}; {error.hint}") from error

    @field_validator("position_datum", mode="before")
    @classmethod
    def _check_position_datum(cls, value: object) -> str:
        text = str(value).strip()
        if text.lower() == AUTO_DATUM:
            return AUTO_DATUM
        try:
            parse_position_datum(text)
        except EpiTransferError as error:
            raise ValueError(f"{error.expected}; {error.hint}") from error
        return text

    @model_validator(mode="after")
    def _check_epoch(self) -> IngestConfig:
        if self.position_epoch is not None and (
            self.position_datum == AUTO_DATUM or is_wgs84(parse_position_datum(self.position_datum))
        ):
            raise ValueError("ingest.position_epoch needs an exact ingest.position_datum, such as ITRF2020")
        return self

    @model_validator(mode="after")
    def _check_sources(self) -> IngestConfig:
        if not (self.photos or self.bags or self.videos):
            raise ValueError("set ingest.photos, ingest.bags or ingest.videos")
        return self

    def source_files(self) -> list[Path | str]:
        """Photos, masks, exposure marks, logs, bags, videos, subtitles, calibration and geoid grid."""
        photos, videos = self.photo_files(), find_videos(self.videos)
        named = [*photos, *find_sibling_files(photos, MARK_SUFFIXES), *videos, *self.panel_files()]
        # A mask among the photos gets another meaning if the setting names it.
        named += [*(masks := find_masks(photos, self.masks, as_list(self.photos))).files, *masks.single]
        named += list_log_files([*find_logs(self.logs), *find_logs(self.bags)])
        named += [text for text in (self.camera, self.geoid, *map(find_subtitles, videos)) if isinstance(text, str)]
        return [_path_or_url(name) for name in named]

    def list_labelled_files(self) -> list[Path | str]:
        """All but the photos, whose digests are in `frames`."""
        photos = {*map(_path_or_url, self.photo_files())}
        return [file for file in self.source_files() if file not in photos]

    def photo_files(self) -> list[str]:
        """The photos, without the masks among them."""
        masks = {*map(_path_or_url, find_masks((), self.masks).files)}
        found = find_images(self.photos) if self.photos else []
        return [photo for photo in found if _path_or_url(photo) not in masks] or found

    def panel_files(self) -> list[str]:
        """The photos that are named as those of a panel."""
        return find_images(self.panel) if self.panel else []

    def photo_root(self) -> str:
        """The common folder of all photos and exposure marks, or without photos of all bags and videos.

        Image paths in `frames` are relative to it.
        """
        photos = self.photo_files()
        marks = find_sibling_files(photos, MARK_SUFFIXES)
        return common_root([*photos, *marks] or [*find_logs(self.bags), *find_videos(self.videos)])


Fraction = Annotated[float, Field(ge=0.0, le=1.0)]


class PairConfig(StageConfig):
    """Limits for the selected pairs."""

    baseline_m: tuple[float, float] | Literal["auto"] = Field(
        "auto", description="Shortest and longest baseline; auto: from the height above ground (m)"
    )
    max_view_angle_deg: float = Field(45.0, gt=0.0, le=90.0, description="Largest angle between the optical axes (deg)")
    min_overlap: float = Field(
        0.4,
        ge=0.0,
        le=1.0,
        description="Smallest share of the ground in the first image (ref) that the second (src) shows too (1)",
    )
    roi: Literal["ground", "image"] | tuple[Fraction, Fraction, Fraction, Fraction] = Field(
        "ground",
        description="Part of the ref image that must not contain the epipole (the place of the other camera): ground "
        "(within max_range_m), image, or [left, top, right, bottom] as fractions of the image",
    )
    epipole_margin_px: float = Field(50.0, description="Smallest distance between the epipole and that part (px)")
    above_ground_m: Literal["auto"] | float = Field(
        "auto",
        description="Height above the ground (m); it also gives a missing focal length; auto: from log or photos",
    )
    max_range_m: AutoDistance = Field(
        "auto",
        description="Largest range of the ground used for min_overlap and roi; auto: from the height above ground (m)",
    )
    consecutive: bool = Field(
        default=False, description="Pair each photo only with the last earlier one within these limits, as in the paper"
    )

    @model_validator(mode="after")
    def _check_baseline(self) -> PairConfig:
        if self.baseline_m != "auto" and not 0.0 < self.baseline_m[0] < self.baseline_m[1]:
            raise ValueError("baseline_m must be [shortest, longest] with 0 < shortest < longest")
        return self


class MatchConfig(StageConfig):
    """Options of the matcher."""

    matcher: Literal["track", "sift", "xfeat", "raft", "dis"] = Field(
        "track",
        description="Matcher; track searches for corners along their epipolar lines, and leaves lost pairs to sift",
    )
    spacing_px: float = Field(
        24.0,
        ge=4.0,
        description="Distance between the corners that track follows on smooth ground, in the reduced image (px)",
    )
    max_image_px: int = Field(
        1600, ge=64, description="Longest side of the images for matching; track halves them to the nearest size (px)"
    )
    max_features: int | None = Field(
        None,
        ge=8,
        description="Maximum number of features or dense points per image, not for track; default: depends on the "
        "matcher (1)",
    )
    subpixel: bool = Field(
        True,
        description="Refine each match in larger images, estimate its covariance, and reject matches that do not fit",
    )
    weights: _Paths = _path_field("Neural network weights: a folder, a file, or FILE#sha256=HEX for your own")
    device: Literal["auto", "cpu", "cuda", "mps"] = Field("auto", description="Device for neural networks")
    band_sigmas: float = Field(
        4.0,
        gt=0.0,
        description="Half width of the search band around the epipolar line, in sigmas of pose and pixels (1)",
    )
    nearest_m: AutoDistance = Field(
        "auto", description="Smallest range of a point; auto: from the height above ground (m)"
    )
    sigma_px: float = Field(
        0.5, gt=0.0, description="One sigma of an unrefined position per axis, in the reduced image (px)"
    )
    consensus_px: float = Field(
        1.5, gt=0.0, description="Largest residual of an inlier to the epipolar geometry, in the reduced image (px)"
    )

    def source_files(self) -> list[Path]:
        """The weights of the matcher."""
        return [found.path for found in find_matcher_weights(self.matcher, self.weights)]


def _datum_field(of_what: str) -> Any:
    """An optional height datum of surveyed data."""
    choices = "ellipsoidal, egm96, egm2008, navd88 (in m), or a vertical CRS with its own unit (EPSG:6360)"
    return Field(None, description=f"Height datum of {of_what}: {choices}")


_ControlSigma = Annotated[float, Field(gt=0.0, description="One sigma of the control point coordinates per axis (m)")]


def _crs_on_earth(value: object) -> str | None:
    if value is not None and is_engineering(parse_crs_line(str(value))):
        raise ValueError("a CRS on earth, such as EPSG:32617+5703")
    return None if value is None else str(value)


_TileCrs = Annotated[
    str | None,
    BeforeValidator(_crs_on_earth),
    Field(description="CRS of the tiles, whatever their headers say, such as EPSG:32617+5703"),
]
_TileClasses = Annotated[
    tuple[Annotated[int, Field(ge=0, le=255)], ...],
    BeforeValidator(lambda given: str(given).split(",") if isinstance(given, int | str) else given),
    Field(description="LiDAR classes that are used, such as [2, 6]; default: all but the noise in 7 and 18"),
]


class RefineConfig(_SourceConfig):
    """Options of the refinement."""

    mode: Literal["none", "pair", "flight"] = Field(
        "flight",
        description="flight: refine all frames together, with their common errors; pair: refine each pair alone; none: "
        "keep the logged poses",
    )
    trajectory_scale_sigma: float = Field(
        0.01,
        ge=0.0,
        le=0.5,
        description="One sigma of the scale of poses in a local frame, which photos cannot check: about 0.01 for "
        "odometry and SLAM, 0.001 for motion capture (1)",
    )
    control_points: str | None = _path_field(
        "Ground control points (GCPs, as a gcp_list.txt) that constrain the poses (mode flight) and "
        "give the map its CRS and height datum. Points named CHK-... are checkpoints: they only measure the accuracy",
    )
    control_height_datum: str | None = _datum_field("the control points if their CRS has none")
    control_sigma_m: _ControlSigma = 0.02
    distances: str | tuple[str | _LengthRow, ...] | None = _path_field(
        "Known lengths between marked points (mode flight). They enter the adjustment, each by its "
        'sigma: a file with marks and lengths, or a list of files and rows such as ["A", "B", 2.5] (m)',
    )
    reference: _Paths = _path_field(
        "LiDAR tiles or rasters of heights that the map is tied to (mode flight), and whose CRS and "
        "heights it takes: a file, a folder, a glob, or a list of these",
    )
    reference_crs: _TileCrs = None
    reference_classes: _TileClasses = ()
    reference_height_datum: str | None = _datum_field("the reference, whatever its CRS says")
    reference_sigma_m: float = Field(
        0.05, ge=0.001, le=10.0, description="One sigma of the heights of the reference, as its data sheet says (m)"
    )

    @field_validator("distances", mode="before")
    @classmethod
    def _read_length_rows(cls, value: object) -> object:
        if not isinstance(value, list | tuple):
            return value
        if not all(isinstance(item, str | list | tuple) for item in value):
            raise ValueError('a file, or a list of files and rows such as [["A", "B", 2.5]]')
        return tuple(item if isinstance(item, str) else astuple(read_length_row(item)) for item in value) or None

    @model_validator(mode="after")
    def _check_mode(self) -> RefineConfig:
        for key in ("control_points", "distances", "reference"):
            if getattr(self, key) is not None and self.mode != "flight":
                raise ValueError(f'refine.{key} needs refine.mode = "flight"')
        return self

    def source_files(self) -> list[Path | str]:
        """The files of the control points, of the known lengths and of the reference."""
        lengths = self.distances if isinstance(self.distances, tuple) else (self.distances,)
        named = [name for name in (self.control_points, *lengths) if isinstance(name, str)]
        return [*map(_path_or_url, named), *with_sidecars(find_reference_files(self.reference or ()))]


Method = Literal["epitransfer", "dlt", "epitransfer-lateral", "epitransfer-vertical"]


class DepthConfig(StageConfig):
    """Methods and limits."""

    methods: tuple[Method, ...] = Field(
        ("epitransfer", "dlt"), min_length=1, description="Methods; the points use the first one"
    )
    virtual_view: Literal["adaptive", "lateral", "vertical"] = Field(
        "adaptive", description="Virtual view of epitransfer; adaptive: the best view for the covariance of each point"
    )
    virtual_baseline_m: AutoDistance = Field(
        "auto",
        description="Distance between ref and a lateral or vertical virtual view; auto: ten times the baseline of each "
        "pair (m)",
    )
    max_relative_sigma: float = Field(
        0.25, gt=0.0, le=1.0, description="Largest own sigma of a kept depth, as a share of the depth (1)"
    )
    max_miss_sigmas: float = Field(
        4.0,
        gt=0.0,
        description="Largest distance between the two rays of a kept depth, in sigmas of pose and pixels (1)",
    )
    max_range_m: AutoDistance = Field(
        "auto",
        description="Largest range of a kept depth; auto: 3.2 times the distance of the scene, and four times as far "
        "where a third photo confirms an accurate depth (m)",
    )


class FuseConfig(StageConfig):
    """Options of the fusion."""

    voxel_m: float = Field(
        0.0, ge=0.0, description="Keep only the most accurate point per cube with this edge; 0: keep all points (m)"
    )
    min_observations: int = Field(1, ge=1, description="Smallest number of pairs that observe a point (1)")
    tile_m: Annotated[int, Field(gt=0)] | None = Field(
        None,
        description="Edge of an output tile, a multiple of voxel_m; default: 100 for a scene 5 to 200 m away, else a "
        "power of ten that suits it (m)",
    )

    @model_validator(mode="after")
    def _check_tile_size(self) -> FuseConfig:
        if not self.fits_voxels(self.tile_m or USUAL_TILE_M):
            raise ValueError("fuse.tile_m must be a multiple of fuse.voxel_m")
        return self

    def fits_voxels(self, tile_m: int) -> bool:
        """Whether no cube of `voxel_m` reaches across the edge of such a tile."""
        return not self.voxel_m or abs(tile_m / self.voxel_m - round(tile_m / self.voxel_m)) <= 1e-9


class DenseConfig(StageConfig):
    """Options of the depth maps and the dense points."""

    max_image_px: Annotated[int, Field(ge=128)] | Literal["auto"] = Field(
        "auto",
        description="Longer side of a depth map; twice as much takes four times as long; auto: by the photos (px)",
    )
    maps: Literal["needed", "all"] | None = Field(
        None,
        description="needed, the default: search each place only in the photos that it needs; all: search every pixel",
    )
    mask_sky: bool = Field(True, description="Find the sky, and leave it out of depth maps, points and textures")


class SurfaceConfig(StageConfig):
    """Options of the surface. Its cells follow the distance between the points."""

    fill_holes: bool = Field(False, description="Fill the holes within the outline from their rim; also in the terrain")


class TerrainConfig(StageConfig):
    """The terrain has no options: its cells follow the distance between the points."""


class ClassesConfig(_SourceConfig):
    """Options of the classes. With this section, `score` also compares them with those of the LiDAR."""

    water: str | None = _path_field("Outlines of lakes and rivers; the level points in them get class 9, not 2")

    def source_files(self) -> list[Path]:
        """The files of the outlines."""
        return _list_outline_files(self.water)


def _list_outline_files(path: str | None) -> list[Path]:
    if not path:
        return []
    from pipeline.readers.text.outlines import outline_files  # noqa: PLC0415 - slow

    return outline_files(Path(path)) or [Path(path)]


_Cell = Annotated[float, Field(ge=SMALLEST_CELL_M, le=LARGEST_CELL_M)] | None


class OrthophotoConfig(_SourceConfig):
    """Options of the orthophoto."""

    cell_m: _Cell = Field(None, description="Edge of a pixel; default: the ground sampling distance (GSD) (m)")
    patches: str | None = _path_field(
        "Outlines that mend the orthophoto, each with the property `photo`, the name of the photo to use, or `flat`"
    )
    fill_holes: bool = Field(False, description="Tint the places that no photo sees like the ground at their rim")

    def source_files(self) -> list[Path]:
        """The files of the patches."""
        return _list_outline_files(self.patches)


class MeshConfig(StageConfig):
    """Options of the mesh."""

    cell_m: _Cell = Field(None, description="Edge of a voxel; default: twice the distance between the points (m)")
    extent: Literal["site", "subject"] = Field("site", description="subject: only what the photos of an orbit look at")


class ScoreConfig(_SourceConfig):
    """The reference and the methods to compare."""

    lidar: _Paths = _path_field(
        "LAS, LAZ or COPC tiles, or rasters of heights: a file, a folder, a glob, or a list of these; "
        "default: the LiDAR scans of the bags"
    )
    lidar_crs: _TileCrs = None
    lidar_classes: _TileClasses = ()
    lidar_height_datum: str | None = _datum_field("the tiles, whatever their CRS says")
    lidar_sigma_m: float | None = Field(
        None,
        gt=0.0,
        description="One sigma of a LiDAR return per axis, for the error "
        "of the reference and the level of detection; default: the sigmas "
        "stored in the tiles (m)",
    )
    depth_images: str | None = _path_field(
        "Depth images instead of LiDAR (16 bits, depth along the optical axis): a folder or glob"
    )
    depth_units_per_m: float = Field(
        1000.0,
        gt=0.0,
        description="Values of a depth image per metre: 1000 for 7-Scenes, 5000 for TUM, 256 for KITTI (1/m)",
    )
    registration_sigma_px: float | None = Field(
        None,
        ge=0.0,
        description="One sigma per axis of the offset between reference and photo; default: from overlapping depth "
        "images, or from the poses for LiDAR (px)",
    )
    control_points: str | None = _path_field(
        "Ground control points (gcp_list.txt of OpenDroneMap) used to shift the LiDAR tiles to the poses; "
        "scores without the shift are reported too"
    )
    control_height_datum: str | None = _datum_field("the control points if their CRS has none")
    control_sigma_m: _ControlSigma = 0.05
    find_shift: bool = Field(
        False,
        description="Shift the LiDAR tiles to the map by the constant that fits their ground and roofs best, in place "
        "of control points; scores without the shift are reported too",
    )
    max_range_m: AutoDistance = Field(
        "auto", description="Largest range of a compared depth; auto: depth.max_range_m; the paper uses 100 (m)"
    )
    correspondence: Literal["sparse", "dense"] = Field(
        "sparse",
        description="Compared pixels. sparse: the matches of the run; dense: all pixels with a reference, matched by "
        "optical flow as in the paper",
    )
    dense_matcher: Literal["dis", "raft"] = Field("dis", description="Optical flow for correspondence = dense")
    baselines: tuple[Literal["zoedepth", "depth-anything-v2"], ...] = Field(
        (), description="Neural networks that estimate depth from one image, compared on the same pixels"
    )
    models: str | None = _path_field("Folder with one or several models for the baselines")

    @model_validator(mode="after")
    def _check_reference(self) -> ScoreConfig:
        if self.lidar is not None and self.depth_images is not None:
            raise ValueError("set either score.lidar or score.depth_images, not both")
        if self.control_points is not None and self.depth_images is not None:
            raise ValueError("score.control_points shift LiDAR tiles and cannot be used with score.depth_images")
        if self.find_shift and (self.lidar is None or self.control_points is not None):
            raise ValueError("score.find_shift needs score.lidar, and cannot be used with score.control_points")
        return self

    def source_files(self) -> list[Path | str]:
        """The files of the reference, the control points and the baselines."""
        named = [] if self.control_points is None else [self.control_points]
        named += find_files(self.depth_images, DEPTH_IMAGE_SUFFIXES) if self.depth_images is not None else []
        tiles = self.lidar or ()
        return [
            *with_sidecars(find_tiles(tiles)),
            *find_remote_tiles(tiles),
            *model_files(self.baselines, self.models),
            *map(_path_or_url, named),
        ]


def _symmetric(values: tuple[float, ...]) -> tuple[float, ...]:
    errors = sorted(set(values))
    if 0.0 not in errors or errors != sorted(-value for value in errors):
        raise ValueError("errors must be symmetric about 0 and include 0, for example [-1, 0, 1]")
    return tuple(errors)


_Errors = Annotated[tuple[float, ...], Field(min_length=3), AfterValidator(_symmetric)]


_ANGLE_ERRORS_DEG = (-5.0, -2.0, -1.0, -0.5, -0.2, 0.0, 0.2, 0.5, 1.0, 2.0, 5.0)


class SensitivityConfig(StageConfig):
    """The injected errors."""

    translation_m: _Errors = Field(
        (-1.0, -0.5, -0.2, -0.1, 0.0, 0.1, 0.2, 0.5, 1.0),
        description="Position errors of the src camera: along the baseline, across it, and up; symmetric about 0 (m)",
    )
    yaw_deg: _Errors = Field(_ANGLE_ERRORS_DEG, description="Yaw errors of the src camera; symmetric about 0 (deg)")
    pitch_deg: _Errors = Field(_ANGLE_ERRORS_DEG, description="Pitch errors of the src camera; symmetric about 0 (deg)")
    roll_deg: _Errors = Field(_ANGLE_ERRORS_DEG, description="Roll errors of the src camera; symmetric about 0 (deg)")
    max_pairs_per_take: int = Field(6, ge=1, description="Largest number of pairs per flight line, evenly spaced (1)")
    max_range_m: float | None = Field(
        None,
        gt=0.0,
        description="Larger and missing depths count as this depth; default: depth.max_range_m (m)",
    )


class ReportConfig(_SourceConfig):
    """Options of the report."""

    title: str | None = Field(None, min_length=1, description="Heading of the page; default: the date of the flight")
    team: str | None = Field(None, min_length=1, description="Your name, at the top of the page and of the PDF")
    logo: str | None = _path_field("Your logo beside it: a PNG or JPEG file")
    outlines: str | None = _path_field("Polygons to draw on the map of the PDF; default: those of --area")
    volumes: bool = Field(default=True, description="Whether the PDF lists the volume in each of these polygons")
    overlays: _Paths = _path_field(
        "Drawings whose lines lie over the maps: DXF, KML or GeoJSON; a file, a folder, a glob, or a list of these"
    )

    def find_missing_sources(self) -> dict[str, str]:
        """A report can do without its logo."""
        return {key: name for key, name in super().find_missing_sources().items() if key != "logo"}

    def source_files(self) -> list[Path]:
        """The logo and the overlays."""
        files = [Path(self.logo)] if self.logo else []
        if self.overlays:
            from pipeline.readers.text.overlay_files import list_overlay_sources  # noqa: PLC0415 - slow

            files += list_overlay_sources(self.overlays)
        return files


def _path_or_url(name: str) -> Path | str:
    return name if is_url(name) else Path(name)

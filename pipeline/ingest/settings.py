"""The settings of `ingest`."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    ValidationError,
    ValidatorFunctionWrapHandler,
    field_validator,
    model_validator,
)

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM
from epitransfer.pipeline.core.geodesy.operations import is_wgs84, parse_position_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import parse_height_datum
from epitransfer.pipeline.inputs.readers.files import (
    MARK_SUFFIXES,
    as_list,
    common_root,
    find_images,
    find_logs,
    find_masks,
    find_sibling_files,
    find_sidecars,
    find_subtitles,
    find_videos,
    list_log_files,
)
from epitransfer.pipeline.inputs.setting_fields import Paths, SourceConfig, path_field, path_or_url

_NULL_PARTITIONS = ("NULL", "__HIVE_DEFAULT_PARTITION__")
_Reflectance = Annotated[float, Field(gt=0.0, le=1.0)]


def _is_share(value: float | str) -> bool:
    try:
        return 0.0 < float(value) <= 1.0
    except (ValueError, OverflowError):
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


class IngestConfig(SourceConfig):
    """The input files, and facts that the files do not contain."""

    photos: Paths = path_field("Photos: a folder, a glob, a URL, or a list of these")
    videos: Paths = path_field("DJI videos, with their subtitles beside (.SRT) or inside them")
    logs: Paths = path_field(
        "Logs and trajectories with the poses of the photos: ArduPilot .BIN/.log, MAVLink .tlog, "
        "PX4 .ulg, ROS and MCAP bags, DJI .SRT/.csv/.txt, TUM or CSV trajectories, COLMAP models"
    )
    bags: Paths = path_field("ROS or MCAP bags with images and poses")
    camera: str | None = path_field(
        "Calibration file for all photos (ROS camera_info or OpenCV YAML); replaces the tags of the photos"
    )
    masks: Paths = path_field(
        "Masks, in which black and transparent parts are left out: a folder with images named like the photos, or one "
        "image for a whole camera; masks among the photos, such as NAME_mask.png, are always used"
    )
    panel_reflectance: _Reflectance | dict[str, _Reflectance] | None = Field(
        None,
        description="Reflectance of the panel of a multispectral camera, from 0 to 1: one number, or one for each "
        "band, as {green = 0.49, red = 0.49, rededge = 0.48, nir = 0.47}; default: as the camera read it",
    )
    panel: Paths = path_field("Photos of the panel, if neither their tags nor a MicaSense code mark them")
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
    sorties: Literal["auto", "folders"] = Field(
        "auto",
        description="Which photos belong to one camera on one take-off; auto: by serial numbers, folders, running "
        "numbers, times and motion; folders: each folder of photos is one",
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
        description="Distance between two images extracted from a bag or video (m); auto: by parallax",
    )
    span_s: tuple[float, float] | None = Field(
        None, description="Start and end of the part of each bag or video to take, after its beginning (s)"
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
    takeoff_height_m: float | None = Field(
        None,
        ge=-600.0,
        le=9000.0,
        description="Height of the first take-off point, in the vertical datum of crs, for flights without RTK (m)",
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
    geoid: float | str | None = path_field(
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
        description="Offset added to the photo times to get UTC, or the time of a bag's poses (s). Whole "
        "seconds count as rough, and decimals as measured; auto: estimated",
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

    @field_validator("span_s", mode="wrap")
    @classmethod
    def _check_span(cls, value: object, parse: ValidatorFunctionWrapHandler) -> object:
        with suppress(ValidationError):
            span_s = parse(value)
            if span_s is None or 0.0 <= span_s[0] < span_s[1]:
                return span_s
        raise ValueError("[start, end] in seconds with 0 <= start < end, such as [10, 35]")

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
        if self.span_s and not (self.bags or self.videos):
            raise ValueError("ingest.span_s takes a part of ingest.videos or ingest.bags; remove it for photos")
        return self

    @property
    def stated_offset_s(self) -> float | None:
        """That of the camera's clock; None if it is to be estimated."""
        return None if self.clock_offset_s == "auto" else float(self.clock_offset_s)

    def source_files(self) -> list[Path | str]:
        """Photos, XMP files, masks, exposure marks, logs, bags, videos, subtitles, calibration and geoid grid."""
        photos = self.photo_files()
        videos = find_videos(self.videos)
        named = [*photos, *find_sibling_files(photos, MARK_SUFFIXES), *videos, *self.panel_files()]
        named += find_sidecars(photos)
        # A mask among the photos gets another meaning if the setting names it.
        named += [*(masks := find_masks(photos, self.masks, as_list(self.photos))).files, *masks.single]
        named += list_log_files([*find_logs(self.logs), *find_logs(self.bags)])
        named += [text for text in (self.camera, self.geoid, *map(find_subtitles, videos)) if isinstance(text, str)]
        return [path_or_url(name) for name in named]

    def list_labelled_files(self) -> list[Path | str]:
        """All but the photos, whose digests are in `frames`, and their XMP files."""
        found = self.photo_files()
        photos = {*map(path_or_url, [*found, *find_sidecars(found)])}
        return [file for file in self.source_files() if file not in photos]

    def photo_files(self) -> list[str]:
        """The photos, without the masks among them."""
        masks = {*map(path_or_url, find_masks((), self.masks).files)}
        found = find_images(self.photos) if self.photos else []
        return [photo for photo in found if path_or_url(photo) not in masks] or found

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

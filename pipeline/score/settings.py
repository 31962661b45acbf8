"""The settings of `score` and `sensitivity`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

from pydantic import AfterValidator, Field, model_validator

from epitransfer.pipeline.core.settings import AutoDistance, StageConfig
from epitransfer.pipeline.inputs.readers.files import (
    DEPTH_IMAGE_SUFFIXES,
    find_files,
    find_remote_tiles,
    find_tiles,
    with_sidecars,
)
from epitransfer.pipeline.inputs.setting_fields import (
    ControlSigma,
    Paths,
    SourceConfig,
    TileClasses,
    TileCrs,
    TileKind,
    datum_field,
    path_field,
    path_or_url,
)
from epitransfer.pipeline.score.baseline_models import model_files


class ScoreConfig(SourceConfig):
    """The reference and the methods to compare."""

    lidar: Paths = path_field(
        "LAS, LAZ or COPC tiles, or rasters of heights: a file, a folder, a glob, or a list of these; "
        "default: the LiDAR scans of the bags"
    )
    lidar_crs: TileCrs = None
    lidar_kind: TileKind = "auto"
    lidar_classes: TileClasses = ()
    lidar_height_datum: str | None = datum_field("the tiles, whatever their CRS says")
    lidar_sigma_m: float | None = Field(
        None,
        gt=0.0,
        description="One sigma of a LiDAR return per axis, for the error "
        "of the reference and the level of detection; default: the sigmas "
        "stored in the tiles (m)",
    )
    depth_images: str | None = path_field(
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
    control_points: str | None = path_field(
        "Ground control points (gcp_list.txt of OpenDroneMap) used to shift the LiDAR tiles to the poses; "
        "scores without the shift are reported too"
    )
    control_height_datum: str | None = datum_field("the control points if their CRS has none")
    control_sigma_m: ControlSigma = 0.05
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
    models: str | None = path_field("Folder with one or several models for the baselines")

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
            *map(path_or_url, named),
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

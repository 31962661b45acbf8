"""The settings of `dense`, and of the products."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

from pydantic import Field

from epitransfer.pipeline.core.export_settings import LARGEST_CELL_M, SMALLEST_CELL_M
from epitransfer.pipeline.core.settings import StageConfig
from epitransfer.pipeline.inputs.setting_fields import SourceConfig, list_outline_files, path_field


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


class ClassesConfig(SourceConfig):
    """Options of the classes. With this section, `score` also compares them with those of the LiDAR."""

    water: str | None = path_field("Outlines of lakes and rivers; the level points in them get class 9, not 2")

    def source_files(self) -> list[Path]:
        """The files of the outlines."""
        return list_outline_files(self.water)


_Cell = Annotated[float, Field(ge=SMALLEST_CELL_M, le=LARGEST_CELL_M)] | None


class OrthophotoConfig(SourceConfig):
    """Options of the orthophoto."""

    cell_m: _Cell = Field(None, description="Edge of a pixel; default: the ground sampling distance (GSD) (m)")
    patches: str | None = path_field(
        "Outlines that mend the orthophoto, each with the property `photo`, the name of the photo to use, or `flat`"
    )
    fill_holes: bool = Field(False, description="Tint the places that no photo sees like the ground at their rim")

    def source_files(self) -> list[Path]:
        """The files of the patches."""
        return list_outline_files(self.patches)


class MeshConfig(StageConfig):
    """Options of the mesh."""

    cell_m: _Cell = Field(None, description="Edge of a voxel; default: twice the distance between the points (m)")
    extent: Literal["site", "subject"] = Field("site", description="subject: only what the photos of an orbit look at")

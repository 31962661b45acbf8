"""What an export is asked to write: on the command line, in Python, or in the section `[export]` of a workflow."""

from __future__ import annotations

from enum import StrEnum

from pydantic import BaseModel, ConfigDict, Field


class Product(StrEnum):
    """What can be exported."""

    POINTS = "points"
    DENSE = "dense"
    SURFACE = "surface"
    TERRAIN = "terrain"
    ORTHOPHOTO = "orthophoto"
    CONTOURS = "contours"


class ExportFile(BaseModel):
    """One file of a workflow, with the options of `epitransfer export`."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    to: str
    product: Product | None = None
    crs: str | None = None
    cell: float | None = None
    interval: float | str | None = None
    max_quality: int | None = None


class ExportConfig(BaseModel):
    """The files that `epitransfer run` writes after the stages."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    files: tuple[ExportFile, ...] = Field(
        default=(),
        description='Files to write, with the options of `export`: [{to = "map.tif", product = "orthophoto"}, ...]',
    )
    folder: str | None = Field(
        default=None, description="Folder for these files; default: RUN/exports", json_schema_extra={"path": True}
    )

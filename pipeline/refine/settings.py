"""The settings of `refine`."""

from __future__ import annotations

from dataclasses import astuple
from pathlib import Path
from typing import Literal

from pydantic import Field, field_validator, model_validator

from epitransfer.pipeline.inputs.readers.files import find_reference_files, with_sidecars
from epitransfer.pipeline.inputs.readers.text.known_lengths import read_length_row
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

_LengthRow = tuple[str, str, float, float]


class RefineConfig(SourceConfig):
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
    control_points: str | None = path_field(
        "Ground control points (GCPs, as a gcp_list.txt) that constrain the poses (mode flight) and "
        "give the map its CRS and height datum. Points named CHK-... are checkpoints: they only measure the accuracy",
    )
    control_height_datum: str | None = datum_field("the control points if their CRS has none")
    control_sigma_m: ControlSigma = 0.02
    distances: str | tuple[str | _LengthRow, ...] | None = path_field(
        "Known lengths between marked points (mode flight). They enter the adjustment, each by its "
        'sigma: a file with marks and lengths, or a list of files and rows such as ["A", "B", 2.5] (m)',
    )
    reference: Paths = path_field(
        "LiDAR tiles or rasters of heights that the map is tied to (mode flight), and whose CRS and "
        "heights it takes: a file, a folder, a glob, or a list of these",
    )
    reference_crs: TileCrs = None
    reference_kind: TileKind = "auto"
    reference_classes: TileClasses = ()
    reference_height_datum: str | None = datum_field("the reference, whatever its CRS says")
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
        return [*map(path_or_url, named), *with_sidecars(find_reference_files(self.reference or ()))]

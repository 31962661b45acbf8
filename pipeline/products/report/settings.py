"""The settings of `report`."""

from __future__ import annotations

from pathlib import Path

from pydantic import Field

from epitransfer.pipeline.inputs.setting_fields import Paths, SourceConfig, path_field


class ReportConfig(SourceConfig):
    """Options of the report."""

    title: str | None = Field(None, min_length=1, description="Heading of the page; default: the date of the flight")
    team: str | None = Field(None, min_length=1, description="Your name, at the top of the page and of the PDF")
    logo: str | None = path_field("Your logo beside it: a PNG or JPEG file")
    outlines: str | None = path_field("Polygons to draw on the map of the PDF; default: those of --area")
    volumes: bool = Field(default=True, description="Whether the PDF lists the volume in each of these polygons")
    paper: bool = Field(default=False, description="Whether to add the paper's table and figures")
    overlays: Paths = path_field(
        "Drawings whose lines lie over the maps: DXF, KML or GeoJSON; a file, a folder, a glob, or a list of these"
    )

    def find_missing_sources(self) -> dict[str, str]:
        """A report can do without its logo."""
        return {key: name for key, name in super().find_missing_sources().items() if key != "logo"}

    def source_files(self) -> list[Path]:
        """The logo and the overlays."""
        files = [Path(self.logo)] if self.logo else []
        if self.overlays:
            from epitransfer.pipeline.inputs.readers.text.overlay_files import list_overlay_sources  # noqa: PLC0415 - slow

            files += list_overlay_sources(self.overlays)
        return files

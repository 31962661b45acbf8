"""Finds the files of the setting `report.overlays`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.files import as_list, find_files, is_url
from epitransfer.pipeline.inputs.readers.text.outlines import outline_files

_SUFFIXES = (".dxf", ".kml", ".kmz", ".geojson", ".json", ".shp", ".gpkg", ".zip")
_ANY_SUFFIX = ("",)


def find_overlays(named: str | Sequence[str] | None) -> tuple[list[Path], list[Path]]:
    """The overlays in some files, folders or globs, each once; and the other files there, which are not used."""
    used: dict[Path, None] = {}
    seen: set[Path] = set()
    for name in as_list(named):
        if is_url(name):
            raise InputError("E-OVERLAY-02", "an overlay cannot be a URL", where=name, hint="download the file")
        if not (found := sorted(find_files(name, _SUFFIXES))):
            raise InputError(
                "E-OVERLAY-02", "no overlay found", where=name,
                found=f"no files with the suffix {', '.join(_SUFFIXES)}", hint="check report.overlays",
            )  # fmt: skip
        used |= dict.fromkeys(map(Path, found))
        seen.update(map(Path, find_files(name, _ANY_SUFFIX)))
    parts = {part for file in used for part in outline_files(file)}
    return list(used), sorted(seen - parts - used.keys())


def list_overlay_sources(named: str | Sequence[str] | None) -> list[Path]:
    """All files that decide what the overlays show, such as the .prj file of a drawing."""
    return [part for file in find_overlays(named)[0] for part in outline_files(file)]

"""Reads the figures of a report."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from epitransfer.pipeline.products.report.figures import (
    Figure,
)
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder


def axis_titles(figure: Figure) -> dict[str, str]:
    """The title of every axis that is shown, "" where one has none: "xaxis", "yaxis2", "scene.zaxis" ..."""

    def title(axis: dict[str, Any]) -> str:
        given = axis.get("title", "")
        return str(given if isinstance(given, str) else given.get("text", ""))

    found: dict[str, str] = {}
    for name, value in figure.layout.items():
        if name.startswith("scene"):
            found |= {f"{name}.{axis}": title(value.get(axis, {})) for axis in ("xaxis", "yaxis", "zaxis")}
        elif name.startswith(("xaxis", "yaxis")) and value.get("visible", True):
            found[name] = title(value)
    return found


def gathered(run: Path, *without: str) -> RunData:
    """A finished run as the report reads it, without some of its stages and their folders."""
    outputs = [name for stage in STAGES.values() for name in stage.outputs]
    folder = RunFolder(run)
    paths = {name: folder.output_path(name) for name in outputs if name not in without}
    records = {name: folder.stage_record(name) for name in STAGES if name not in without}
    return RunData(
        {name: path for name, path in paths.items() if path.exists()},
        {name: record for name, record in records.items() if record is not None},
    )

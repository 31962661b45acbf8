"""Reads the figures of a report."""

from __future__ import annotations

from typing import Any

from pipeline.report.figures import (
    Figure,
)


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

"""The report on the changes between two flights."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import unit_symbols
from epitransfer.pipeline.products.measuring.changes import SurfaceChanges
from epitransfer.pipeline.products.report.figures import (
    DIVERGING_COLORMAP,
    Figure,
    format_number,
    format_signed,
    heatmap,
    map_layout,
)
from epitransfer.pipeline.products.report.page import Section, render
from epitransfer.pipeline.products.report.quality_checks import list_serious_issues
from epitransfer.pipeline.products.report.summary import KeyFigure
from epitransfer.pipeline.products.report.tables import ReportTable
from epitransfer.pipeline.quality.assessment import QualityIssue
from epitransfer.pipeline.quality.rounding import format_estimate
from epitransfer.pipeline.quality.verdict import Judgement

# Longest table, and largest picture in cells.
MOST_AREAS, _MOST_CELLS = 50, 1_000_000


def render_change_report(
    changes: SurfaceChanges, crs: CRS, found: Mapping[str, Any], judgement: Judgement | None = None
) -> str:
    """The HTML of the report; `found` is the content of changes.json."""
    issues = [QualityIssue("detection limit", "note", text) for text in found.get("notes", ())]
    east, north, up = (format_signed(value) for value in changes.shift_m)
    return render(
        kind="Changes between two flights",
        title=f"{found['before']} and {found['after']}",
        judgement=judgement,
        answer=found["summary"],
        headline=(
            KeyFigure(
                f"{format_number(found['changed_m2'])} m²", "changed", f"of {format_number(found['compared_m2'])} m²"
            ),
            _volume_card(found, "added"),
            _volume_card(found, "removed"),
        ),
        panels=(
            ("Flights", (("Before", found["before"]), ("After", found["after"]), ("CRS", crs.name))),
            ("Shift of the second map, taken out (m)", (("East", east), ("North", north), ("Up", up))),
        ),
        issues=[*list_serious_issues(judgement), *issues],
        sections=(
            Section(
                "changes",
                "Changes",
                "The second flight minus the first, without the shift between the maps.",
                tables=(_area_table(changes, unit_symbols(crs)[0]),),
                figures=(_map(changes, crs),),
            ),
        ),
    )


def name_runs(before: Path, after: Path) -> tuple[str, str]:
    """The names of both run folders, told apart if they are equal. The folders above them are private."""
    if before.name == after.name:
        return f"{before.name} (first)", f"{after.name} (second)"
    return before.name, after.name


def _volume_card(found: Mapping[str, Any], kind: str) -> KeyFigure:
    volume, sigma = found[f"{kind}_m3"], found[f"{kind}_sigma_m3"]
    return KeyFigure(f"{format_estimate(volume, sigma)} m³", kind, "± is one sigma")


def _area_table(changes: SurfaceChanges, unit: str) -> ReportTable:
    areas = changes.areas
    rows = tuple(
        (
            str(number),
            f"{area.x:.1f}",
            f"{area.y:.1f}",
            format_number(area.area_m2),
            format_signed(area.change_m),
            format_estimate(area.volume_m3, area.sigma_m3) + ("" if area.confirmed else " (unconfirmed)"),
        )
        for number, area in enumerate(areas[:MOST_AREAS], 1)
    )
    head = ("Area", f"x ({unit})", f"y ({unit})", "Size (m²)", "Mean change (m)", "Volume (m³)")
    note = f"The {MOST_AREAS} largest of {len(areas)} areas." if len(areas) > MOST_AREAS else ""
    return ReportTable("Changed areas", head, rows, note)


def _map(changes: SurfaceChanges, crs: CRS) -> Figure:
    step = int(np.ceil(np.sqrt(changes.change_m.size / _MOST_CELLS)))
    shown = changes.change_m[::step, ::step]
    limit = float(np.nanpercentile(np.abs(changes.change_m), 99.0)) or 1.0
    edge = changes.cell_m * step
    hover = "%{x:,.1f}, %{y:,.1f}: %{z:+.3f} m<extra></extra>"
    corner, limits = (changes.west, changes.north), (-limit, limit)
    cells = heatmap(shown, corner, (edge, -edge), limits, DIVERGING_COLORMAP, "change (m)", hover)
    areas = changes.areas[:MOST_AREAS]
    marks = {
        "type": "scatter", "mode": "text", "x": [area.x for area in areas], "y": [area.y for area in areas],
        "text": [str(number) for number in range(1, len(areas) + 1)], "hoverinfo": "skip",
    }  # fmt: skip
    caption = "Red: the surface rose. Blue: it fell. The numbers are those of the table."
    axes = [f"{axis.name} ({axis.unit_name})" for axis in crs.axis_info[:2]]
    layout = map_layout(axes) | {"showlegend": False}
    return Figure("change-map", "Change of the surface", caption, (cells, marks), layout, 620)

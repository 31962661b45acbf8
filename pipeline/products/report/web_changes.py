"""The site of a comparison: both flights side by side, and the significant changes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.measuring.changes import SurfaceChanges
from epitransfer.pipeline.products.measuring.flight_agreement import describe_limits
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.report.change_report import MOST_AREAS
from epitransfer.pipeline.products.report.letterhead import Letterhead
from epitransfer.pipeline.products.report.map_layers import MapLayer
from epitransfer.pipeline.products.report.summary import summarize_verdict
from epitransfer.pipeline.products.report.web_layers import Entry, WebLayers
from epitransfer.pipeline.products.report.web_map import WebProducts, write_flight, write_index
from epitransfer.pipeline.products.report.web_pages import FILES
from epitransfer.pipeline.quality.rounding import format_estimate
from epitransfer.pipeline.quality.verdict import Judgement

# Even the least change has a colour that shows on a photo.
_COLOURS = ((-1.0, "#08306b"), (-1e-6, "#7cc4ff"), (1e-6, "#ffb070"), (1.0, "#b30000"))
_ALPHA, _UNCONFIRMED_ALPHA = 215, 110
_MOST_FITTED = 100_000


def write_change_site(
    changes: SurfaceChanges,
    found: Mapping[str, Any],
    flights: Mapping[str, WebProducts],
    letterhead: Letterhead,
    folder: Path,
    work: Work,
    verdict: Judgement | None,
) -> None:
    """Adds index.html and its files to a folder. `found` is changes.json; `flights` are both flights by their names."""
    (first, before), (second, after) = flights.items()
    site = write_flight(before, folder, work, verdict)
    shift = np.divide(changes.shift_m, site["metres_per_unit"]).tolist()
    # One legend serves both flights.
    limits = {one["name"]: one["legend"]["limits"] for one in site["layers"] if "legend" in one}
    limits["Surface"] = [end + shift[2] for end in limits["Surface"]]
    later = write_flight(after, folder, work, verdict, "later_", limits)
    later |= {"name": second, "shift": shift, "bend": _fit_bend(changes)}
    added, removed = (
        format_estimate(found[f"{kind}_m3"], found[f"{kind}_sigma_m3"])
        if site["has_sigmas"]
        else f"{found[f'{kind}_m3']:,.0f}"
        for kind in ("added", "removed")
    )
    summary = f"Added {added} m³, removed {removed} m³."
    site |= {"name": first, "later": later, "changes": _write_changes(changes, folder), "summary": summary}
    moved = "{:+.2f} m east, {:+.2f} m north and {:+.2f} m up".format(*(-one for one in changes.shift_m))
    lines = (
        ("Changed", f"{found['changed_m2']:,.0f} of {found['compared_m2']:,.0f} m²"),
        ("Coordinate system", before.points.crs.name),
        ("Second map", f"It is shown moved by {moved}, onto the first one. Heights lose its tilt and doming too."),
        # As for dense points, so that it names no command.
        ("Limits", " ".join(describe_limits(changes, is_dense=True))),
    )
    write_index(folder, site, f"Changes from {first} to {second}", letterhead, summarize_verdict(verdict, lines))


def _fit_bend(changes: SurfaceChanges) -> list[float]:
    """How much higher the second map lies, m: the factors of 1, u, v, uu, uv and vv.

    u runs east and v south, from 0 to 1 across the changes.
    """
    step, shape = 1 + changes.change_m.size // _MOST_FITTED, changes.change_m.shape
    rows, columns = (index[::step] for index in np.nonzero(np.isfinite(changes.change_m)))
    u, v = (columns + 0.5) / shape[1], (rows + 0.5) / shape[0]
    terms = np.column_stack([np.ones_like(u), u, v, u * u, u * v, v * v])
    return list(np.linalg.lstsq(terms, np.broadcast_to(changes.removed_m, shape)[rows, columns])[0].tolist())


def _write_changes(changes: SurfaceChanges, folder: Path) -> Entry:
    grid, is_changed = Grid(changes.west, changes.north, changes.cell_m, *changes.change_m.shape), changes.labels > 0
    limit_m = float(np.quantile(np.abs(changes.change_m[is_changed]), 0.95)) if is_changed.any() else 1.0
    layer = MapLayer(
        "Changes", grid, None, changes.change_m.astype(np.float32), "significant change of the height (m)",
        [(share * limit_m, colour) for share, colour in _COLOURS], "Pale areas are unconfirmed.", unit_m=1.0,
    )  # fmt: skip
    web, alpha = WebLayers(folder / FILES, grid), np.where(changes.unconfirmed, _UNCONFIRMED_ALPHA, _ALPHA) * is_changed
    bands = np.array([changes.change_m, changes.sigma_m, is_changed * (1 + changes.unconfirmed)], np.float32)
    return web.write_picture("changes", layer, alpha) | {
        "values": web.write_raster("changes", grid, bands),
        "areas": [
            {"at": [one.x, one.y], "area": one.area_m2, "volume": one.volume_m3, "sigma": one.sigma_m3,
             "confirmed": one.confirmed}
            for one in changes.areas[:MOST_AREAS]
        ],
    }  # fmt: skip

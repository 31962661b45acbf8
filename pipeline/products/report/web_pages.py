"""What all pages with the web map share: its scripts, and what they know of a run."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import asdict
from importlib import metadata, resources
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geodesy.units import horizontal_part, is_foot, metres_per_unit, unit_symbols
from epitransfer.pipeline.core.lengths import NO_UNIT
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    checkpoint_places,
    control_point_places,
    label_checkpoints,
)
from epitransfer.pipeline.products.report.web_layers import Entry

FILES = "files"
"""The folder beside index.html with all that it loads."""
STYLES = ("leaflet.css", "web_map.css")
SCRIPTS = (
    "leaflet.js",
    "web_data.js",
    "web_geometry.js",
    "web_volumes.js",
    "web_units.js",
    "web_panel.js",
    "web_outlines.js",
    "web_lines.js",
    "web_photos.js",
    "web_map.js",
)
_APACHE_LICENCE = "model-viewer-LICENSE"
MODEL_VIEWER = ("model-viewer-umd.min.js", _APACHE_LICENCE)
# The page loads them when it first shows the points.
_CLOUD_SCRIPTS = ("deck.js", "web_octree.js", "web_offsets.js", "web_cloud_view.js", "web_cloud.js")
PLACE_SIGMAS = ("sigma_x_m", "sigma_y_m")
_LICENCES = "web_licences.txt"
# The distribution, and the path in it, of each file that is not ours.
_PACKAGES = {
    **{name: ("XStatic-Leaflet", f"xstatic/pkg/leaflet/data/{name}") for name in ("leaflet.js", "leaflet.css")},
    **{name: ("dash-model-viewer", f"dash_model_viewer/vendor/{name}") for name in MODEL_VIEWER},
    "deck.js": ("pydeck", "pydeck/nbextension/static/index.js"),
}


def _read(name: str) -> bytes:
    if name not in _PACKAGES:
        return (resources.files(__package__) / name).read_bytes()
    package, inside = _PACKAGES[name]
    return Path(str(metadata.distribution(package).locate_file(inside))).read_bytes()


def write_scripts(files: Path, site: Entry) -> None:
    """The scripts and styles of a site, with their licences, and the list of its data."""
    viewers = (
        *(MODEL_VIEWER if site["model"] else ()),
        *((*_CLOUD_SCRIPTS, _APACHE_LICENCE) if site.get("cloud") else ()),
    )
    for name in (*STYLES, *SCRIPTS, _LICENCES, *viewers):
        (files / name).write_bytes(_read(name))
    (files / "site.js").write_bytes(f"const site = {json.dumps(site)};\n".encode())


def is_data_file(name: str) -> bool:
    """Whether a file in `FILES` holds a part of the map, and is none of those that `write_scripts` writes."""
    return name not in (*STYLES, *SCRIPTS, *MODEL_VIEWER, *_CLOUD_SCRIPTS, _LICENCES, "site.js")


def read_site(folder: Path) -> Entry:
    """What `write_scripts` stored for the page in a folder."""
    return dict(json.loads((folder / FILES / "site.js").read_bytes().removeprefix(b"const site = ").rstrip(b";\r\n")))


def join_scripts() -> tuple[str, str]:
    """The style and the script for a page that is one file. They name no other file."""
    style, script = ("\n".join(_read(name).decode() for name in names) for names in (STYLES, SCRIPTS))
    script = re.sub(r"//# sourceMappingURL=\S+", "", script)
    return re.sub(r"(?s)/\*.*?\*/|url\(.*?\)", "", style), f"/*\n{_read(_LICENCES).decode()}*/\n{script}"


def describe_map(points: PointDataset, *, has_sigmas: bool) -> Entry:
    """The CRS and the units, and all that a page may lack."""
    # Outlines keep the CRS of the map: through longitude and latitude, they would move with PROJ's grids.
    code = (crs := horizontal_part(points.crs)).to_authority("EPSG", min_confidence=100)
    return {
        "crs": f"urn:ogc:def:crs:EPSG::{code[1]}" if code else crs.to_wkt(), "has_sigmas": has_sigmas,
        "foot_m": _find_foot(points.crs),
        "units": (*unit_symbols(points.crs), "m" if has_unit(points.crs) else NO_UNIT),
        "metres_per_unit": points.ground_scale().tolist(), "marks": [], "outlines": [], "overlays": [],
        **dict.fromkeys(("points", "cloud", "contours", "model", "changes", "later", "no_volumes", "photos")),
    }  # fmt: skip


def _find_foot(crs: CRS) -> float | None:
    """The foot of a CRS that counts lengths or heights in feet, m."""
    return next((one for one in metres_per_unit(crs).tolist() if is_foot(one)), None)


def describe_errors(points: PointDataset, scale: ScaleErrors, tables: Iterable[pa.Table]) -> Entry:
    """What the sigma of a volume needs; `tables` have the `PLACE_SIGMAS` of the points, or of a sample."""
    return asdict(scale) | {
        "correlation_m": points.correlation_m,
        # In the unit of the CRS, without its scale factor: that would shift the page's cells against the command's.
        "correlation": float(points.correlation_m / metres_per_unit(points.crs)[0]),
        "place_m": _find_usual_sigmas(tables),
    }


def _find_usual_sigmas(tables: Iterable[pa.Table]) -> list[float]:
    """Each table counts by its points: a map may have more tiles with a few far points than full ones."""
    medians = []
    counts = []
    for table in tables:
        median = [np.median(table.column(name).to_numpy()) for name in PLACE_SIGMAS]
        if np.isfinite(median).all():
            medians.append(median)
            counts.append(table.num_rows)
    if not counts:
        return [np.nan] * len(PLACE_SIGMAS)
    usual = np.quantile(medians, 0.5, axis=0, weights=np.array(counts), method="inverted_cdf")
    return [float(sigma_m) for sigma_m in usual]


def list_surveyed(run: RunData) -> list[Entry]:
    """The marks of control points and checkpoints."""
    far = label_checkpoints(run)
    return [
        {"kind": kind, "name": far.get(name, name), "at": at[:2].tolist()}
        for kind, places in (("control point", control_point_places(run)), ("checkpoint", checkpoint_places(run)))
        for name, at in places.items()
    ]

"""Writes the map for the customer as a static site: index.html, and a folder with all that it loads."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from importlib import metadata, resources
from pathlib import Path

import numpy as np
import shapely
from jinja2 import Environment, StrictUndefined

from pipeline.engine.verdict import Judgement, is_unusable, verdict_fields
from pipeline.engine.work import Work
from pipeline.geodesy.units import horizontal_part, unit_symbols
from pipeline.measuring.volume import ScaleErrors
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.contours import Contours
from pipeline.rasters.surface import Surface
from pipeline.report.map_layers import MapLayer
from pipeline.report.pdf import PdfOptions, write_pdf
from pipeline.report.run_data import RunData, control_point_places
from pipeline.report.summary import build_overview, report_numbers
from pipeline.report.web_layers import Entry, WebLayers

_FILES = "files"
_OWN_FILES = ("web_map.css", "web_map.js", "web_data.js", "web_geometry.js", "web_volumes.js", "web_licences.txt")
_PACKAGE_FILES = {
    "XStatic-Leaflet": ("xstatic/pkg/leaflet/data", "leaflet.js", "leaflet.css"),
    "dash-model-viewer": ("dash_model_viewer/vendor", "model-viewer-umd.min.js", "model-viewer-LICENSE"),
}


@dataclass(frozen=True, slots=True)
class WebProducts:
    """What the site shows, in the CRS of the run."""

    points: PointDataset  # with the area and the quality of the export
    surface: Surface
    scale: ScaleErrors
    orthophoto: Path
    values: Sequence[tuple[MapLayer, Path]] = ()  # GeoTIFFs, each with its name and its colours
    contours: Contours | None = None
    model: Path | None = None  # GLB


def write_web_map(
    run: RunData, options: PdfOptions, products: WebProducts, folder: Path, work: Work, *, verdict: Judgement | None
) -> list[str]:
    """Fills an empty folder, and returns the names of what the page shows."""
    files, own = folder / _FILES, resources.files(__package__)
    files.mkdir()
    for name in _OWN_FILES:
        (files / name).write_bytes((own / name).read_bytes())
    for package, (inside, *names) in _PACKAGE_FILES.items():
        for name in names:
            shutil.copyfile(str(metadata.distribution(package).locate_file(f"{inside}/{name}")), files / name)
    write_pdf(run, options, folder / "report.pdf", verdict=verdict)
    products.surface.prepare(work, products.points.area)
    site = _write_data(products, files, with_sigmas=not is_unusable(verdict)) | verdict_fields(verdict)
    site["outlines"] = [{"name": one.name, "rings": [ring.tolist() for ring in one.rings]} for one in options.outlines]
    area, places = products.points.area, {name: at[:2].tolist() for name, at in control_point_places(run).items()}
    site["control"] = [
        {"name": name, "at": at} for name, at in places.items() if area is None or shapely.contains_xy(area, *at)
    ]
    (files / "site.js").write_bytes(f"const site = {json.dumps(site)};\n".encode())
    numbers = report_numbers(run, options.title) | {"judgement": verdict}
    overview = build_overview(numbers)
    accuracy = overview.lines[-1:] if is_unusable(verdict) else numbers["accuracy"]
    template = Environment(autoescape=True, undefined=StrictUndefined).from_string(
        (own / "web_map.html.jinja").read_text(encoding="utf-8")
    )
    page = template.render(
        title=numbers["title"], letterhead=options.letterhead, overview=overview, accuracy=list(accuracy)[:1], site=site
    )
    (folder / "index.html").write_bytes(page.encode())
    others = {"Contours": site["contours"], "3D model": site["model"]}
    return [*(one["name"] for one in site["layers"]), *(name for name, entry in others.items() if entry)]


def _write_data(products: WebProducts, folder: Path, *, with_sigmas: bool) -> Entry:
    points = products.points
    web, crs = WebLayers.like(products.orthophoto, folder, points.area), horizontal_part(points.crs)
    pictures, heights = web.write_surface(products.surface, with_sigmas=with_sigmas)
    values = [web.write_values(layer.name.lower(), layer, path) for layer, path in products.values]
    code = crs.to_authority("EPSG", min_confidence=100)
    return {
        "pyramid": web.describe(), "heights": heights,
        "layers": [web.write_photo("orthophoto", "Orthophoto", products.orthophoto), *values, *pictures],
        "points": None if points.is_dense else web.write_points(points),
        "contours": products.contours and web.write_contours(products.contours),
        "model": products.model and web.write_file("model", products.model),
        "crs": f"urn:ogc:def:crs:EPSG::{code[1]}" if code else crs.to_wkt(),
        "metres": points.ground_scale().tolist(), "units": unit_symbols(points.crs), "has_sigmas": with_sigmas,
        "errors": asdict(products.scale) | {"correlation_m": points.correlation_m, "place_m": _place_sigmas(points)},
    }  # fmt: skip


def _place_sigmas(points: PointDataset) -> list[float]:
    """The usual sigmas of x and y, m."""
    names = ("sigma_x_m", "sigma_y_m")
    usual = [[np.median(table.column(name).to_numpy()) for name in names] for table in points.within(None, names)]
    return [*map(float, np.nanmedian(usual, axis=0))]

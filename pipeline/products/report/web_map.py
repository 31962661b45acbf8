"""Writes the map for the customer as a static site: index.html, and a folder with all that it loads."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors
from epitransfer.pipeline.products.rasters.contours import Contours
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report.accuracy_table import ROWS
from epitransfer.pipeline.products.report.letterhead import Letterhead
from epitransfer.pipeline.products.report.map_layers import MapLayer
from epitransfer.pipeline.products.report.page import load_template
from epitransfer.pipeline.products.report.pdf import PdfOptions, PrintedReport
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.summary import Overview
from epitransfer.pipeline.products.report.web_cloud import CloudSource, write_cloud
from epitransfer.pipeline.products.report.web_ground import write_ground_layers
from epitransfer.pipeline.products.report.web_layers import Entry, WebLayers
from epitransfer.pipeline.products.report.web_pages import (
    FILES,
    PLACE_SIGMAS,
    SCRIPTS,
    STYLES,
    describe_errors,
    describe_map,
    list_surveyed,
    write_scripts,
)
from epitransfer.pipeline.products.report.web_photos import write_photos
from epitransfer.pipeline.quality.verdict import Judgement, is_unusable, verdict_fields


@dataclass(frozen=True, slots=True)
class WebProducts:
    """What a site shows of one flight."""

    points: PointDataset  # with the area and the quality of the export
    surface: Surface
    scale: ScaleErrors | None  # None if it is unknown; the page then measures no volumes
    orthophoto: Path | None
    values: Sequence[tuple[MapLayer, Path]] = ()  # GeoTIFFs, each with its name and its colours
    contours: Contours | None = None
    model: Path | None = None  # GLB
    classes: ClassMap | None = None  # with the terrain
    other_contours: Contours | None = None  # in feet if the first are in metres, and the other way round
    photos: Sequence[PlacedPhoto] = ()  # only on request: they show more than the map
    cloud: CloudSource | None = None  # without it, the page does not show the points


def write_web_map(
    run: RunData, options: PdfOptions, products: WebProducts, folder: Path, work: Work, *, verdict: Judgement | None
) -> list[str]:
    """Fills an empty folder, and returns the names of what the page shows."""
    site = write_flight(products, folder, work, verdict)
    write_pages(replace(run, area=products.points.area), options, site, folder, work, verdict)
    return list_contents(site, run)


def list_contents(site: Entry, run: RunData | None = None) -> list[str]:
    """The names of what a page shows."""
    others = {"Contours": site["contours"], "3D model": site["model"], "3D points": site.get("cloud")}
    others |= {"Overlays": run and run.overlays, "Photos": site["photos"]}
    return [*(one["name"] for one in site["layers"]), *(name for name, entry in others.items() if entry)]


def write_pages(
    run: RunData, options: PdfOptions, site: Entry, folder: Path, work: Work, verdict: Judgement | None
) -> str:
    """Adds the page and the PDF to the data of `write_flight`; returns their line on the gaps."""
    printed = PrintedReport.compose(run, options, verdict, work)
    printed.write(folder / "report.pdf")
    numbers, overview = printed.numbers, printed.overview
    # The whole table opens with a click.
    found = numbers["assessment"]
    figures = {} if is_unusable(verdict) else {"horizontal": found.horizontal, "vertical": found.vertical}
    errors = [f"{ROWS[name]} error: {one} ({found.describe_source(one)})." for name, one in figures.items() if one]
    site = site | {
        "outlines": [
            {"name": one.name, "rings": [ring.tolist() for ring in one.rings], "base": one.base}
            for one in options.outlines
        ],
        "marks": list_surveyed(run),
        "overlays": [one.describe() for one in run.overlays],
        "summary": " ".join(filter(None, (*errors, overview.gaps))),
        "date": numbers["flown"]["date"],
    }
    write_index(folder, site, numbers["title"], options.letterhead, overview)
    return overview.gaps


def write_flight(
    products: WebProducts,
    folder: Path,
    work: Work,
    verdict: Judgement | None,
    prefix: str = "",
    limits: Mapping[str, Sequence[float]] | None = None,
) -> Entry:
    """Writes the data of a site. The names of its files start with `prefix`; `limits` are those of its legends."""
    points, photo, has_sigmas = products.points, products.orthophoto, not is_unusable(verdict)
    (files := folder / FILES).mkdir(exist_ok=True)
    products.surface.prepare(work, points.area)
    web = WebLayers.like(photo or products.surface.grid, files, points.area, prefix)
    web = replace(web, work=work)
    pictures, heights = web.write_surface(products.surface, limits or {}, with_sigmas=has_sigmas)
    layers = [web.write_photo("orthophoto", "Orthophoto", photo)] if photo else []
    layers += [web.write_values(layer.name.lower(), layer, path) for layer, path in products.values]
    layers += pictures[:1]
    layers += write_ground_layers(products.surface, products.classes, web) if products.classes else []
    layers += pictures[1:]
    site = describe_map(points, has_sigmas=has_sigmas) | verdict_fields(verdict) | {
        "pyramid": web.describe(), "heights": heights,
        "layers": layers,
        "contours": products.contours and web.write_contours(products.contours),
        "other_contours": products.other_contours and web.write_contours(products.other_contours, "other_contours"),
        "photos": write_photos(products.photos, products.surface, web) if products.photos else None,
        "model": products.model and web.write_file("model", products.model),
        "cloud": products.cloud and write_cloud(points, products.cloud, web, has_sigmas=has_sigmas),
    }  # fmt: skip
    if products.scale is None:
        return site | {"no_volumes": "The errors of this flight are unknown, so it has no volumes."}
    site["errors"] = describe_errors(points, products.scale, points.within(None, PLACE_SIGMAS))
    return site if points.is_dense else site | {"points": web.write_points(points.within(None, ()))}


def write_index(folder: Path, site: Entry, title: str, letterhead: Letterhead, overview: Overview) -> None:
    """Writes the page of a site, and its scripts."""
    write_scripts(folder / FILES, site | {"title": title})
    page = load_template("web_map.html.jinja").render(
        title=title, letterhead=letterhead, overview=overview, site=site, styles=STYLES, scripts=SCRIPTS
    )
    (folder / "index.html").write_bytes(page.encode())

"""Collects the products that the web map of a run shows, and calls its writer."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pipeline.engine.errors import EmptyResultError, InputError, MissingInformationError
from pipeline.engine.export_settings import Product, TemperatureConfig
from pipeline.engine.progress import say
from pipeline.engine.run_folder import RunFolder
from pipeline.exports.files import Destination, new_folder
from pipeline.exports.gltf import write_gltf
from pipeline.images.image_files import ImageFile
from pipeline.radiometry.bands import open_band
from pipeline.radiometry.indices import INDEX_COLOURS
from pipeline.radiometry.temperature import find_measurement
from pipeline.rasters.grid import Grid
from pipeline.report.map_layers import MapLayer
from pipeline.report.run_data import RunData
from pipeline.report.web_layers import Entry
from pipeline.report.web_map import WebProducts, list_contents, write_flight, write_pages
from pipeline.report.web_pages import FILES, is_data_file, read_site
from stages.commands.export_job import ExportJob
from stages.commands.export_maps import cut_contours, cut_mesh, cut_mosaic, select_points
from stages.commands.export_report import load_shown_run
from stages.commands.run_volumes import load_scale_errors
from stages.runs.results import check_same_results
from stages.runs.surfaces import load_mapped_photos
from stages.runs.workflow import stored_configuration, temperature_settings


def export_web_map(job: ExportJob, map_key: str) -> str:
    """Writes the folder. `map_key` stands for its data: with a new title or logo, only page and PDF are made again."""
    request = job.request
    job.open_run(Product.ORTHOPHOTO)
    run, options = load_shown_run(job)
    with new_folder(request.to, overwrite=job.overwrite, provenance=job.provenance) as folder:
        site = _keep_data(job, map_key, folder) or _write_data(job, run, folder) | {"map_key": map_key}
        gaps = write_pages(run, options, site, folder, job.work, job.verdict)
        check_same_results(job.provenance.run)
    shown = ", ".join(list_contents(site))
    return f"open index.html, or send the whole folder. It shows: {shown}; {site['orthophoto']}; {gaps}".rstrip(".; ")


def _keep_data(job: ExportJob, map_key: str, folder: Path) -> Entry | None:
    """Takes over the data of the earlier export, if these are whole and still right."""
    earlier = Destination(job.request.to, job.request.format, job.overwrite, job.provenance)
    if not (files := earlier.list_whole_files()) or (site := read_site(job.request.to)).get("map_key") != map_key:
        return None
    (folder / FILES).mkdir()
    for file in files:
        if file.parent.name == FILES and is_data_file(file.name):
            try:
                os.link(file, folder / FILES / file.name)
            except OSError:
                shutil.copyfile(file, folder / FILES / file.name)
    return site


def _write_data(job: ExportJob, run: RunData, folder: Path) -> Entry:
    orthophoto, summary = cut_mosaic(job, Product.ORTHOPHOTO)
    surface = job.open_surface()
    values = []
    contours = model = None
    for product, layer in list_value_layers(run, surface.grid, str(job.request.index)).items():
        with _left_out(layer.name):
            values.append((layer, cut_mosaic(job, product)[0]))
    with _left_out("contours"):
        contours = cut_contours(job, None)
    with _left_out("3D model"):
        write_gltf(cut_mesh(job), job.work.scratch / "model.glb", "model", job.work, job.verdict)
        model = job.work.scratch / "model.glb"
    points = select_points(job)
    products = WebProducts(
        points, surface, load_scale_errors(job.provenance.run, points), orthophoto, values, contours, model
    )
    return write_flight(products, folder, job.work, job.verdict) | {"orthophoto": summary}


@contextmanager
def _left_out(name: str) -> Iterator[None]:
    """A web map does without a layer that the flight cannot give."""
    try:
        yield
    except (EmptyResultError, InputError, MissingInformationError) as error:
        say(f"warning: the web map has no {name}: {error.message}")


def list_value_layers(run: RunData, grid: Grid, index: str) -> dict[Product, MapLayer]:
    """The name and the colours of each product that the photos may give."""
    layers = {
        Product.INDEX: MapLayer(index.upper(), grid, quantity=index.upper(), colours=INDEX_COLOURS),
        Product.TEMPERATURE: MapLayer("Temperature", grid, quantity="temperature (°C)"),
    }
    return {product: layers[product] for product in _list_values(run.images[run.mapped[0]], run.temperature)}


def list_measured_values(folder: RunFolder) -> list[Product]:
    """The same products, before anything else of the run is loaded."""
    images = load_mapped_photos(folder).images
    return _list_values(images[min(images)], temperature_settings(stored_configuration(folder))) if images else []


def _list_values(example: ImageFile, temperature: TemperatureConfig) -> list[Product]:
    found = []
    with suppress(InputError):
        if any(map(open_band, example.other_lenses)):
            found.append(Product.INDEX)
    with suppress(InputError, MissingInformationError):
        find_measurement(temperature, example)
        found.append(Product.TEMPERATURE)
    return found

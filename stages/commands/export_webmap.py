"""Collects the products that the web map of a run shows, and calls its writer."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import Index, Product, TemperatureConfig
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.progress import ProgressReporter, say, send_messages
from epitransfer.pipeline.inputs.radiometry.bands import open_band
from epitransfer.pipeline.inputs.radiometry.indices import INDEX_COLOURS, VARI_COLOURS
from epitransfer.pipeline.inputs.radiometry.temperature import find_measurement
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.classes.points import make_classifier
from epitransfer.pipeline.products.exports.files import Destination, new_folder
from epitransfer.pipeline.products.exports.gltf import write_gltf
from epitransfer.pipeline.products.exports.index_maps import has_colours, write_vari
from epitransfer.pipeline.products.measuring.areas import clip_contours, clip_terrain
from epitransfer.pipeline.products.rasters.contours import Contours, mark_unseen_ground, trace_contours
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto, place_photos
from epitransfer.pipeline.products.report.map_layers import MapLayer
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.web_cloud import CloudSource
from epitransfer.pipeline.products.report.web_distances import LidarDistances
from epitransfer.pipeline.products.report.web_layers import Entry
from epitransfer.pipeline.products.report.web_map import WebProducts, list_contents, write_flight, write_pages
from epitransfer.pipeline.products.report.web_pages import FILES, is_data_file, read_site
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.stages.commands.export_job import ExportJob
from epitransfer.stages.commands.export_maps import cut_contours, cut_mesh, cut_mosaic, select_points
from epitransfer.stages.commands.export_report import load_shown_run
from epitransfer.stages.commands.run_volumes import load_scale_errors
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.results import check_same_results
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.score_inputs import load_frame_views, load_lidar_reference, resolve_range
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import load_mapped_photos, load_posed_photos, load_transform
from epitransfer.stages.engine.workflow import stored_configuration, temperature_settings

# Along a cell of the VARI. In single pixels, it shows mostly the noise of their colours.
_VARI_PIXELS = 4


def export_web_map(job: ExportJob) -> str:
    """Writes the folder. With a new title or logo, only page and PDF are made again."""
    request, map_key = job.request, job.map_key
    job.open_run(Product.ORTHOPHOTO)
    run, options = load_shown_run(job)
    # The points show their distances to the LiDAR of the score.
    whole_key = digest_json([map_key, run.records["score"]["key"]]) if _find_lidar_settings(job, run) else map_key
    with new_folder(request.to, overwrite=request.overwrite, provenance=job.provenance) as folder:
        if not (site := _keep_data(job, whole_key, folder)):
            site = _write_data(job, run, folder)
            # If the tiles could not be read, the next export tries again.
            site["map_key"] = whole_key if "distance" in site["cloud"]["columns"] else map_key
        gaps = write_pages(run, options, site, folder, job.work, job.verdict)
        check_same_results(job.run)
    shown = ", ".join(list_contents(site, run))
    return f"open index.html, or send the whole folder. It shows: {shown}; {site['orthophoto']}; {gaps}".rstrip(".; ")


def _keep_data(job: ExportJob, map_key: str, folder: Path) -> Entry | None:
    """Takes over the data of the earlier export, if these are whole and still right."""
    earlier = Destination(job.request.to, job.request.format, job.request.overwrite, job.provenance)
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
    classes = contours = other_contours = model = None
    measured = list_value_layers(run, surface.grid, str(job.request.index))
    for product, layer in measured.items():
        if product in job.products:
            with _left_out(layer.name):
                values.append((layer, cut_mosaic(job, product)[0]))
    if job.request.index is Index.VARI or (not measured and has_colours(orthophoto)):
        with _left_out("VARI"):
            values.append(_convert_to_vari(job, orthophoto))
    with _left_out("terrain and no classes"):
        # Only for its error: the terrain may end before the area.
        clip_terrain(job.open_terrain(), job.area)
        classes = job.open_classes()
    with _left_out("contours"):
        contours = mark_unseen_ground(cut_contours(job, None), job.open_terrain())
    if contours and not job.request.interval:
        other_contours = _trace_other_contours(job, in_feet=not contours.in_feet)
    with _left_out("3D model"):
        write_gltf(cut_mesh(job), job.work.scratch / "model.glb", "model", job.work, job.verdict)
        model = job.work.scratch / "model.glb"
    points = select_points(job)
    products = WebProducts(
        points, surface, load_scale_errors(job.run, points), orthophoto, values, contours, model,
        classes, other_contours, _place_photos(job) if job.request.with_photos else (), _load_cloud(job, run, classes),
    )  # fmt: skip
    return write_flight(products, folder, job.work, job.verdict) | {"orthophoto": summary}


def _convert_to_vari(job: ExportJob, orthophoto: Path) -> tuple[MapLayer, Path]:
    path = job.work.scratch / "vari.tif"
    grid = write_vari(orthophoto, path, job.work, step=_VARI_PIXELS)
    caption = "Uncalibrated: from the colours of the photos. It compares places within this map, but not two flights."
    return MapLayer("VARI", grid, quantity="VARI", colours=VARI_COLOURS, caption=caption), path


def _trace_other_contours(job: ExportJob, *, in_feet: bool) -> Contours | None:
    """Round levels in the other unit of the page; none if no such level crosses the map."""
    terrain = job.open_terrain()
    with suppress(EmptyResultError):
        whole = trace_contours(terrain, None, None, job.work, in_feet=in_feet)
        return mark_unseen_ground(clip_contours(whole, job.area), terrain)
    return None


def _place_photos(job: ExportJob) -> list[PlacedPhoto]:
    run = job.run
    return list(place_photos(load_mapped_photos(run), load_transform(run, job.points)))


def _load_cloud(job: ExportJob, run: RunData, classes: ClassMap | None) -> CloudSource:
    folder = job.run
    flight = require(load_posed_photos(folder))
    photos = zip(flight.refined_poses, place_photos(flight, load_transform(folder, job.points)), strict=True)
    lidar = None
    with _left_out("distances to the LiDAR"):
        lidar = _load_lidar(job, run)
    classify = make_classifier(classes, job.points) if classes else None
    return CloudSource(dict(photos), classify, lidar)


def _find_lidar_settings(job: ExportJob, run: RunData) -> ScoreConfig | None:
    """None unless the run has a score against LiDAR that is up to date."""
    config: ScoreConfig | None = stored_configuration(job.run).sections.get("score")
    return config if config and config.depth_images is None and "score" in run.records else None


def _load_lidar(job: ExportJob, run: RunData) -> LidarDistances | None:
    """The returns as `score` reads them."""
    # Without a scored depth, the map and the reference may have different zeros.
    if not (config := _find_lidar_settings(job, run)) or not run.recorded.score.matches_with_reference:
        return None
    folder = job.run
    configuration = stored_configuration(folder)
    (scratch := job.work.scratch / "lidar").mkdir()
    # The score has said what there is to say about the tiles.
    with send_messages(lambda _: None):
        context = Context(STAGES["score"], folder, configuration, job.work.executor, ProgressReporter(), scratch)
        reference, _ = load_lidar_reference(
            context, config.lidar, config.lidar_height_datum, load_frame_views(context, set(run.mapped)),
            resolve_range(context, config.max_range_m), 0.0, config.lidar_crs, config.lidar_classes,
            kind=config.lidar_kind,
        )  # fmt: skip
    reference = reference.raised(folder.facts.score.height_removed_m)
    is_tied = folder.facts.refine.reference is not None
    return LidarDistances(reference, load_transform(folder, job.points), job.points.is_dense, is_tied)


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

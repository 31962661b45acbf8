"""Cuts, converts and copies points and products into files. Each function returns a line on its file."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, quote
from epitransfer.pipeline.core.export_settings import Index, Product
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.core.points.class_codes import Classifier, PointClass, leave_unclassified
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import (
    describe_points,
    empty_area_error,
    filter_points,
    select_area,
    select_quality,
)
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.inputs.radiometry.indices import VARI_COLOURS
from epitransfer.pipeline.products.classes.footprints import load_footprints
from epitransfer.pipeline.products.classes.points import make_classifier, select_classes
from epitransfer.pipeline.products.exports.formats import SIGMA_FILE, STYLE_FILE
from epitransfer.pipeline.products.exports.styles import (
    write_class_style,
    write_height_style,
    write_ramp_style,
    write_surface_style,
)
from epitransfer.pipeline.products.measuring.areas import clip_contours, clip_terrain
from epitransfer.pipeline.products.rasters.clipping import crop_grid
from epitransfer.pipeline.products.rasters.contours import Contours, trace_contours
from epitransfer.pipeline.products.rasters.coverage import Coverage, count_coverage, describe_cover
from epitransfer.pipeline.products.rasters.grid import Grid, check_size
from epitransfer.pipeline.products.rasters.surface import MOST_HEIGHTS, identify_points
from epitransfer.pipeline.products.rasters.terrain import TerrainModel
from epitransfer.stages.commands.export_job import ExportJob
from epitransfer.stages.commands.run_volumes import warn_of_outlines
from epitransfer.stages.engine.results import has_dense_points
from epitransfer.stages.engine.surfaces import load_transform

if TYPE_CHECKING:
    from epitransfer.pipeline.products.meshes.model import MeshModel

_LITTLE_GROUND = 0.15


def select_points(job: ExportJob) -> PointDataset:
    """The points in the area, with the quality of the request."""
    return select_quality(select_area(job.points, job.area), job.request.max_quality)


def _filter_points(job: ExportJob) -> PointDataset:
    return filter_points(job.points, job.area, job.request.max_quality, job.request.max_sigma)


def export_points(job: ExportJob) -> str:
    """Writes the sparse or the dense points, with their classes."""
    points, run, wanted = _filter_points(job), job.run, job.request.classes
    if not points.is_dense and has_dense_points(run.root):
        say("note: writing the sparse points; for the dense ones, add --product dense")
    classify: Classifier = leave_unclassified
    if not run.facts.ingest.has_unit:
        say("note: the points have no classes, because the search for the ground needs a map with a unit")
    else:
        try:
            classify = make_classifier(job.open_classes(), job.points)
        except EmptyResultError:
            say("note: the points have no classes, because no ground was found")
    if not wanted:
        _write_points(job, points, classify)
        return describe_points(points)
    names = ", ".join(one.label for one in wanted)
    if not (selected := select_classes(points, classify, wanted)).rows:
        raise EmptyResultError(
            "E-EXPORT-42", "no point has one of these classes", where="--classes",
            found=f"none of {describe_points(points)}", expected=names, hint="leave out --classes",
        )  # fmt: skip
    _write_points(job, selected, classify)
    return f"{selected.rows} of {describe_points(points)}: {names}"


def export_ground_points(job: ExportJob) -> str:
    """Writes the points on the ground."""
    points = _filter_points(job)
    classes = job.open_classes()
    _warn_of_little_ground(classes.open_terrain().measured_share)
    classify = make_classifier(classes, job.points)
    if not (ground := select_classes(points, classify, [PointClass.GROUND])).rows:
        raise empty_area_error("none of its points is on the ground")
    _write_points(job, ground, classify)
    return f"{ground.rows} ground points of {describe_points(points)}"


def _write_points(job: ExportJob, points: PointDataset, classify: Classifier) -> None:
    named: dict[str, object] = {"work": job.work} if job.request.format.takes_work else {}
    if job.request.plain:
        named["plain"] = True
    with job.new_file() as path:
        job.write(points, path, classify=classify, **named)


def export_surface(job: ExportJob) -> str:
    """Writes the surface as a raster."""
    surface = job.open_surface().with_cell(job.cell)
    with job.new_file() as path:
        grid = job.write(surface, path, job.cell, job.work, area=job.area)
        write_surface_style(
            job.points, path, surface.overview.sample_heights(job.area) / metres_per_unit(job.points.crs)[2]
        )
        facts = job.open_run(Product.SURFACE).facts.surface
        is_as_made = facts.points == identify_points(surface.points) and not (job.area or job.cell)
        coverage = Coverage.of(facts) if is_as_made else surface.count_coverage(job.area, job.work)
    remark = describe_cover(facts) if is_as_made else ""
    return f"surface from {describe_points(surface.points)}, {_describe_grid(job, grid)}; {coverage}{remark}"


def export_terrain(job: ExportJob) -> str:
    """Writes the terrain as a raster."""
    terrain, surface = job.open_terrain(), job.open_surface()
    _check_ground_share(job, terrain)
    terrain = clip_terrain(terrain, job.area)
    own = crop_grid(terrain.grid, job.area)
    grid = crop_grid(Grid.covering(surface.points.box, job.cell), job.area) if job.cell else own
    check_size(grid, job.points.crs, MOST_HEIGHTS)

    def read_coverage(tile: Grid) -> tuple[Bools, Bools]:
        return terrain.measured[terrain.grid.slices(tile)], terrain.mapped[terrain.grid.slices(tile)]

    with job.new_file() as path:
        job.write(terrain, path, grid, job.work, area=job.area)
        write_surface_style(job.points, path, terrain.sample_heights())
        coverage = count_coverage(own, read_coverage, surface.site_test, job.area)
    return f"terrain from {job.describe_source(Product.TERRAIN)}, {_describe_grid(job, grid)}; {coverage}"


def export_heights(job: ExportJob) -> str:
    """Writes the heights above the ground."""
    surface = job.open_surface().with_cell(job.cell)
    _check_ground_share(job, job.open_terrain())
    grid = crop_grid(surface.grid, job.area)
    check_size(grid, job.points.crs, MOST_HEIGHTS)
    with job.new_file() as path:
        job.write(surface, job.find_folder(Product.TERRAIN), path, grid, job.work, area=job.area)
        write_height_style(path, job.points.crs)
    return f"heights above ground from {describe_points(surface.points)}, {_describe_grid(job, grid)}"


def export_classes(job: ExportJob) -> str:
    """Writes the classes as a raster."""
    classes = job.open_classes()
    grid = crop_grid(Grid.covering(job.points.box, job.cell) if job.cell else classes.grid, job.area)
    check_size(grid, job.points.crs, MOST_HEIGHTS)
    with job.new_file() as path:
        job.write(classes, path, grid, area=job.area)
        write_class_style(path)
    return f"classes, {_describe_grid(job, grid)}"


def _check_ground_share(job: ExportJob, terrain: TerrainModel) -> None:
    _warn_of_little_ground(clip_terrain(terrain, job.area).measured_share)


def _warn_of_little_ground(share: float) -> None:
    if share < _LITTLE_GROUND:
        say(
            f"warning: ground was found in only {share:.0%} of the map. Under closed trees, "
            "the terrain may follow the lowest leaves, and lie higher than its sigma says"
        )


def _describe_grid(job: ExportJob, grid: Grid) -> str:
    return f"{grid.columns} x {grid.rows} cells of {grid.cell:.3g} {unit_symbols(job.points.crs)[0]}"


def cut_contours(job: ExportJob, cell: float | None) -> Contours:
    """The contours in the area, as smooth as on cells of this size."""
    terrain = job.open_terrain()
    _check_ground_share(job, terrain)
    # Lines that end at the area could pass for noise, so they are cut afterwards.
    return clip_contours(trace_contours(terrain, job.request.interval, cell, job.work), job.area)


def export_contours(job: ExportJob) -> str:
    """Writes the contours of the terrain."""
    with job.new_file() as path:
        contours = cut_contours(job, job.cell)
        job.write(contours, path)
    filled = sum(contours.lines.column("is_filled").to_pylist())
    remark = f"; {filled} of them cross filled gaps" if filled else ""
    source = job.describe_source(Product.TERRAIN)
    return f"{pluralize(contours.lines.num_rows, 'contour')} every {contours.interval}, from {source}{remark}"


def export_buildings(job: ExportJob) -> str:
    """Writes the footprints of the buildings."""
    footprints = load_footprints(job.find_folder(Product.CLASSES), job.points.crs, job.area)
    if not job.is_from_dense(Product.CLASSES):
        run = quote(job.run.root)
        say(f"note: footprints from sparse points are rough and incomplete. For better ones: epitransfer dense {run}")
    with job.new_file() as path:
        job.write(footprints, job.points.crs, path)
    area_m2 = footprints.column("area_m2").to_numpy().sum()
    return f"{pluralize(footprints.num_rows, 'building')}, {area_m2:.0f} m² in all"


def export_seamlines(job: ExportJob) -> str:
    """Writes the part of the orthophoto that each photo gives."""
    from epitransfer.pipeline.products.rasters.ortho.sources import SOURCES_FILE, MosaicSources  # noqa: PLC0415 - it imports GDAL

    parts = dict(MosaicSources.load(job.find_folder(Product.ORTHOPHOTO) / SOURCES_FILE).trace(job.area))
    if not parts:
        raise empty_area_error("the orthophoto ends before it")
    with job.new_file() as path:
        job.write(parts, job.points.crs, path, ground_z=float(job.points.middle[2]))
    return f"the parts of the orthophoto that {pluralize(len(parts), 'photo')} give"


def cut_mosaic(job: ExportJob, product: Product, path: Path | None = None) -> tuple[Path, str]:
    """A GeoTIFF with the area of a mosaic, and a line on it. Only with a `path` is it always a new file."""
    # They import GDAL and numba, which are slow.
    from epitransfer.pipeline.products.rasters.ortho.orthophoto import OrthophotoSummary  # noqa: PLC0415
    from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster  # noqa: PLC0415

    source, run = job.open_mosaic(product), job.open_run(product)
    raster = StoredRaster.open(source)
    has_sigmas = path is not None and SIGMA_FILE in job.request.format.companions
    if job.area is None or job.products[product].options.area:
        if path:
            raster.copy(path, job.verdict)
        if path and has_sigmas:
            StoredRaster.open(SIGMA_FILE.beside(source)).copy(SIGMA_FILE.beside(path), job.verdict)
        return path or source, run.manifest["stages"]["orthophoto"]["summary"]
    path = path or job.work.scratch / f"{product}.tif"
    grid = raster.cut(path, job.area, job.work, job.verdict)
    if has_sigmas:
        sigmas = StoredRaster.open(SIGMA_FILE.beside(source))
        sigmas.cut(SIGMA_FILE.beside(path), job.area, job.work, job.verdict, touching=True)
    facts = run.facts.orthophoto
    coverage = raster.count_coverage(job.open_surface(), job.area, job.work)
    return path, str(OrthophotoSummary(facts.photos, grid, facts.cell_m, facts.sigma_m, coverage))


def export_mosaic(job: ExportJob) -> str:
    """Writes the orthophoto, or a mosaic of measured values."""
    product = job.request.product
    if job.request.index is Index.VARI:
        return _export_vari(job)
    with job.new_file() as path:
        _, summary = cut_mosaic(job, product, path)
        for style in job.find_folder(product).glob(f"*{STYLE_FILE.suffix}"):
            shutil.copyfile(style, STYLE_FILE.beside(path))
    return summary


def _export_vari(job: ExportJob) -> str:
    from epitransfer.pipeline.products.exports.index_maps import VARI_MEANING, write_vari  # noqa: PLC0415 - imports GDAL

    with job.new_file() as path:
        orthophoto, summary = cut_mosaic(job, Product.ORTHOPHOTO)
        write_vari(orthophoto, path, job.work, job.verdict)
        write_ramp_style(path, VARI_COLOURS)
    return f"{VARI_MEANING}; {summary}"


def export_tiles(job: ExportJob) -> str:
    """Writes the orthophoto in tiles."""
    transform = load_transform(job.run, job.points)
    with job.new_file() as path:
        orthophoto, summary = cut_mosaic(job, Product.ORTHOPHOTO)
        return f"{summary}; {job.write(orthophoto, transform, path, job.work)}"


def cut_mesh(job: ExportJob) -> MeshModel:
    """The mesh above the area."""
    from epitransfer.pipeline.products.meshes.clipping import clip_mesh  # noqa: PLC0415 - slow
    from epitransfer.pipeline.products.meshes.mesh_files import load_mesh  # noqa: PLC0415

    run = job.run
    model = load_mesh(job.find_folder(Product.MESH), load_transform(run, job.points))
    if not model.depth_maps:
        say(f"note: the mesh has one height for each place. For more detail: epitransfer dense {quote(run.root)}")
    return clip_mesh(model, job.area, job.work)


def export_mesh(job: ExportJob) -> str:
    """Writes the textured mesh."""
    with job.new_file() as path:
        model = cut_mesh(job)
        job.write(model, path, job.request.to.stem, job.work)
    return model.describe()


def export_volumes(job: ExportJob) -> str:
    """Writes the volume in each outline."""
    found = job.reader.measure(job.request)
    warn_of_outlines(found)
    with job.new_file() as path:
        job.write(found.areas, found.skipped, path, crs=CRS(found.crs_wkt))
    doubts = len(found.skipped) + sum(bool(one.warning) for one in found.areas)
    remark = f"; {pluralize(doubts, 'warning')}" if doubts else ""
    return f"{pluralize(len(found.areas), 'volume')} from {found.points} points{remark}"

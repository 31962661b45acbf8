"""Loads from a run what each product needs, and calls its writer."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import cache, partial
from pathlib import Path
from threading import Lock
from typing import Any, ParamSpec, TypeVar

import pyarrow as pa
import shapely
from pyproj import CRS

from pipeline.engine.digests import digest_json
from pipeline.engine.errors import EmptyResultError, MissingInformationError, UsageError, quote
from pipeline.engine.executors import DaskExecutor, Executor, import_quickly, local_executor
from pipeline.engine.export_settings import Product
from pipeline.engine.lengths import label_lengths
from pipeline.engine.manifests import replaced_inputs
from pipeline.engine.progress import ProgressReporter, pluralize, say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.tables import count_rows, read_table
from pipeline.engine.timing import ShardClock
from pipeline.engine.verdict import Judgement
from pipeline.engine.versions import source_digest
from pipeline.engine.work import Work
from pipeline.exports.colmap_model import ModelPoints
from pipeline.exports.files import (
    Destination,
    Provenance,
    check_writable,
    new_file,
    new_folder,
    temporary_folder_beside,
)
from pipeline.exports.formats import SIGMA_FILE, ExportFormat, FormatKind
from pipeline.exports.las import GroundTest
from pipeline.exports.lens_file import find_refined_lenses
from pipeline.exports.styles import write_surface_style
from pipeline.exports.temporary_folders import safely_named
from pipeline.flight import Flight
from pipeline.geodesy.crs import FrameTransform
from pipeline.geodesy.units import metres_per_unit, unit_symbols
from pipeline.geometry.arrays import Bools
from pipeline.images.image_files import image_files
from pipeline.measuring.areas import clip_contours, clip_terrain, read_area
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import points_transform
from pipeline.points.selection import SelectedPoints, empty_area_error, select_area, select_quality
from pipeline.rasters.clipping import crop_grid
from pipeline.rasters.contours import Contours, trace_contours
from pipeline.rasters.coverage import count_coverage
from pipeline.rasters.grid import Grid, check_size
from pipeline.rasters.ground_view import LEAST_DEPRESSION_DEG, shows_ground
from pipeline.rasters.surface import MOST_HEIGHTS, Surface
from pipeline.rasters.terrain import TerrainModel, add_unseen, build_terrain
from pipeline.readers.text.outlines import outline_files
from stages.commands.export_report import export_report, list_report_sources, load_report
from stages.commands.export_requests import Export, ExportRequest
from stages.commands.run_volumes import load_scale_errors, measure_run, warn_of_outlines
from stages.runs.archived_runs import check_photos
from stages.runs.results import (
    check_same_results,
    check_unchanged,
    digest_results,
    has_dense_points,
    open_points,
    open_result,
)
from stages.runs.surfaces import load_posed_photos, open_surface
from stages.runs.workflow import stored_configuration, temperature_settings

_LITTLE_GROUND, _STYLE_POINTS = 0.15, 100_000
# Their writers take the arguments of `write_orthophoto`.
_MOSAICS = (Product.ORTHOPHOTO, Product.BANDS, Product.INDEX, Product.TEMPERATURE)
# Metres of the map around an area that a product needs: for what hides it, and for the gaps at its edge.
_MARGINS_M = {Product.SURFACE: 15.0, Product.MESH: 15.0} | dict.fromkeys((*_MOSAICS, Product.WEBMAP), 50.0)
# The ground filter looks 50 m far to tell a roof from a hill.
_GROUND_MARGIN_M = 50.0
_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")


@contextmanager
def open_exporter(run: Path, jobs: int, scheduler: str | None) -> Iterator[Exporter]:
    """An exporter with its workers."""
    # Without a run folder, the first export says what is missing.
    with DaskExecutor(scheduler, run.absolute()) if scheduler and run.is_dir() else local_executor(jobs) as executor:
        yield Exporter(run.absolute() if scheduler else run, executor)


def find_destination(folder: RunFolder, request: ExportRequest, *, renews: bool) -> Destination:
    """The place of an export, to check it before the work."""
    return Destination(request.to, request.format, False, _provenance(folder, request, (), renews=renews))


def _provenance(folder: RunFolder, request: ExportRequest, same_crs: Collection[Path], *, renews: bool) -> Provenance:
    files = outline_files(request.area) if request.area else []
    base = folder.digests.digest(request.base) if isinstance(request.base, Path) else request.base
    contents = {"to": "", "area": [folder.digests.digest(file) for file in files], "base": base}
    key = digest_json([asdict(request) | contents, digest_results(folder), source_digest()])
    if request.product in (Product.REPORT, Product.WEBMAP):
        key = digest_json([key, list_report_sources(folder)])
    if request.product in (Product.REPORT, Product.WEBMAP, Product.TEMPERATURE):
        key = digest_json([key, folder.workflow.get("temperature", {})])
    if request.product in (Product.REPORT, Product.WEBMAP, Product.BANDS, Product.INDEX):
        key = digest_json([key, folder.workflow.get("ingest", {}).get("panel_reflectance")])
    return Provenance(folder, key, renews, same_crs)


def _once(function: Callable[_Arguments, _Result]) -> Callable[_Arguments, _Result]:
    """Keeps the results of a function. A second thread waits for the first."""
    kept, lock = cache(function), Lock()

    def call(*arguments: _Arguments.args, **named: _Arguments.kwargs) -> _Result:
        with lock:
            return kept(*arguments, **named)  # type: ignore[arg-type]

    return call


class Exporter:
    """Writes products of one run, also in two threads. Those that use the same points share their terrain model."""

    def __init__(self, run: Path, executor: Executor) -> None:
        self._run, self._folder, self._executor = run, RunFolder(run), executor
        self._open_points = _once(open_points)
        self._read_area = _once(read_area)
        self.measure = cache(measure_run)
        self._terrain_lock, self._surface_lock = Lock(), Lock()
        self._terrains: dict[tuple[object, ...], TerrainModel] = {}
        self._verdict, self._has_unit = self._folder.judgement, self._folder.facts.ingest.has_unit

    def start_workers(self) -> None:
        """Call it before a second thread starts: only a process with one thread can start its workers as copies."""
        for module in ("rasterio.features", "pipeline.rasters.kernels"):
            import_quickly(module)
        self._executor.prepare("pipeline.rasters.ortho.orthophoto")

    def write(
        self, request: ExportRequest, *, overwrite: bool, renews: bool = False, same_crs: Collection[Path] = ()
    ) -> Export:
        """Writes one file; `renews` and `same_crs` are those of `Provenance`. With `renews`, only if it has to."""
        provenance = _provenance(self._folder, request, same_crs, renews=renews)
        destination = Destination(request.to, request.format, overwrite, provenance)
        destination.check()
        if renews and destination.is_up_to_date:
            summary = ": ".join(filter(None, ("up to date", destination.summary)))
        else:
            others = {Product.CAMERA: self._camera, Product.VOLUMES: self._volumes, Product.REPORT: export_report}
            clock, began = ShardClock(), time.perf_counter()
            write = self._model if request.is_model else others.get(request.product, partial(self._map, clock))
            summary = label_lengths(write(request, provenance, overwrite=overwrite), has_unit=self._has_unit)
            seconds = time.perf_counter() - began
            timing = {"seconds": round(seconds, 3), "is_beside": request.is_beside} | clock.to_json(seconds)
            Destination(request.to, request.format, overwrite, provenance).describe(summary, timing)
        return Export(request.to, request.product, summary, self._verdict)

    def _map(self, clock: ShardClock, request: ExportRequest, provenance: Provenance, *, overwrite: bool) -> str:
        request.format.check_installed()
        dense = {Product.POINTS: False, Product.DENSE: True}.get(request.product)
        whole = self._open_points(self._run, request.crs, dense=dense)
        from_terrain = request.product is Product.CONTOURS or (request.product is Product.TERRAIN and request.is_raster)
        points = self._select(whole, request, _GROUND_MARGIN_M if from_terrain else _MARGINS_M.get(request.product, 0))
        write = {
            Product.SURFACE: self._surface,
            Product.TERRAIN: self._terrain if request.is_raster else self._ground_points,
            **dict.fromkeys(_MOSAICS, self._tiles if request.format.kind is FormatKind.TILES else self._orthophoto),
            Product.MESH: self._mesh,
            Product.CONTOURS: self._contours,
            Product.WEBMAP: self._web_map,
        }.get(request.product, self._points)
        if request.product is Product.MESH:
            self._executor.prepare("pipeline.meshes.model")
        elif request.product in (*_MOSAICS, Product.WEBMAP):
            self._executor.prepare("pipeline.rasters.ortho.orthophoto")
        elif points.is_dense:
            self._executor.prepare("pipeline.rasters.terrain")
        if request.format.has_levels or request.product is Product.WEBMAP:
            # Its many files want a folder of their own.
            check_writable(request.to)
            request.to.parent.mkdir(parents=True, exist_ok=True)
        with self._scratch(request.to) as scratch:
            work = Work(self._executor, ProgressReporter(), scratch)
            work.clock = clock
            return write(_Job(request, overwrite, points, work, provenance, self._verdict, whole))

    def _area(self, request: ExportRequest, whole: PointDataset) -> shapely.Geometry | None:
        return self._read_area(request.area, whole) if request.area else None

    def _select(self, whole: PointDataset, request: ExportRequest, margin_m: float) -> PointDataset:
        near = select_area(whole, self._area(request, whole), margin_m / metres_per_unit(whole.crs)[0])
        return select_quality(near, request.max_quality)

    @contextmanager
    def _scratch(self, target: Path) -> Iterator[Path]:
        # The workers of a cluster see only the run folder.
        if isinstance(self._executor, DaskExecutor):
            with temporary_folder_beside(self._folder.cache) as folder:
                yield folder
        else:
            with temporary_folder_beside(target) as beside, safely_named(beside) as folder:
                yield folder

    def _points(self, job: _Job) -> str:
        if not job.points.is_dense and has_dense_points(self._run):
            say("note: writing the sparse points; for the dense ones, add --product dense")
        is_ground = None
        if job.format.has_classes and not self._has_unit:
            say("note: the points have no classes, because the search for the ground needs a map with a unit")
        elif job.format.has_classes:
            try:
                is_ground = self._terrain_model(job).ground_test
            except EmptyResultError:
                say("note: the points have no classes, because no ground was found")
        job.write_points(job.points, is_ground)
        return job.source

    def _ground_points(self, job: _Job) -> str:
        is_ground = self._terrain_model(job).ground_test
        ground = SelectedPoints(job.points, is_ground)
        if not ground.rows:
            raise empty_area_error("none of its points is on the ground")
        job.write_points(ground, is_ground if job.format.has_classes else None)
        return f"{ground.rows} ground points of {job.source}"

    def _surface(self, job: _Job) -> str:
        from pipeline.rasters.ortho.views import sample_points  # noqa: PLC0415 - slow

        with job.new_file() as path:
            surface = self._surface_model(job).with_cell(job.cell)
            grid = job.write(surface, path, job.cell, job.work, area=job.points.area)
            sample = sample_points(job.points, (), _STYLE_POINTS, job.work)
            write_surface_style(job.points, path, sample.column("z").to_numpy())
            coverage = count_coverage(grid, surface.read_coverage, self._find_site(job), job.points.area, job.work)
        return f"surface from {job.source}, {job.describe(grid)}; {coverage}"

    def _surface_model(self, job: _Job) -> Surface:
        """The surface of the whole map in its default cells, with the CRS and the quality of the job."""
        with self._surface_lock:
            return open_surface(self._folder, job.whole, job.work, job.request.max_quality)

    def _find_site(self, job: _Job) -> Callable[[Grid], Bools] | None:
        """The test of which cells belong to the site."""
        # It imports numba, which is slow.
        from pipeline.rasters.ortho.views import outline_site  # noqa: PLC0415

        # The surface of a wall or a room has no site around it.
        with suppress(EmptyResultError):
            if flight := load_posed_photos(self._folder):
                relief = self._surface_model(job).relief
                site = outline_site(flight, self._transform(job.whole), job.points, relief, job.work)
                return replace(site, views=()).covers
        return None

    def _terrain(self, job: _Job) -> str:
        grid = None if job.cell is None else crop_grid(Grid.covering(job.points.box, job.cell), job.points.area)
        if grid is not None:
            check_size(grid, job.points.crs, MOST_HEIGHTS)
        with job.new_file() as path:
            terrain = self._terrain_model(job)
            grid = grid or crop_grid(terrain.grid, job.points.area)
            job.write(terrain, path, grid, job.work, area=job.points.area)
            write_surface_style(job.points, path, terrain.sample_heights())
            own = crop_grid(terrain.grid, job.points.area)
            layers = terrain.measured, terrain.mapped
            coverage = count_coverage(
                own, lambda tile: (layers[0][at := terrain.grid.slices(tile)], layers[1][at]), self._find_site(job),
                job.points.area,
            )  # fmt: skip
        return f"terrain from {job.source}, {job.describe(grid)}; {coverage}"

    def _trace_contours(self, job: _Job) -> Contours:
        terrain = self._terrain_model(job)
        if job.points.is_dense:
            terrain = add_unseen(terrain, self._surface_model(job), job.work)
        return clip_contours(trace_contours(terrain, job.request.interval, job.cell, job.work), job.points.area)

    def _contours(self, job: _Job) -> str:
        with job.new_file() as path:
            contours = self._trace_contours(job)
            job.write(contours, path)
        filled = sum(contours.lines.column("is_filled").to_pylist())
        remark = f"; {filled} of them cross filled gaps" if filled else ""
        return f"{pluralize(contours.lines.num_rows, 'contour')} every {contours.interval}, from {job.source}{remark}"

    def _orthophoto(self, job: _Job) -> str:
        # It imports numba, which is slow.
        from pipeline.rasters.ortho.views import mapped_frames  # noqa: PLC0415

        folder = self._folder
        self._check_ground()
        check_photos(folder)
        check_unchanged(folder, "depths")
        tables = self._tables("frames", "refined_cameras", "poses", "pose_covariances", "pairs")
        photo_root = self._folder.facts.ingest.photo_root or ""
        images = image_files(tables["frames"], photo_root, folder.output_path("images"), folder.cache)
        flight = Flight.from_tables(tables, images)
        depths = count_rows(folder.output_path("depths"), ("pair_id", "method", "kept"))
        flight = flight.subset(mapped_frames(depths, flight.pairs))
        transform = self._transform(self._open_points(self._run, job.request.crs, dense=None))
        with job.new_file() as path:
            beside = SIGMA_FILE.beside(path) if SIGMA_FILE in job.format.companions else None
            options: dict[str, object] = {"lossless": job.request.lossless, "surface": self._surface_model(job)}
            if job.request.product is Product.TEMPERATURE:
                options["settings"] = temperature_settings(stored_configuration(folder))
            if job.request.product in (Product.BANDS, Product.INDEX):
                reflectance = stored_configuration(folder).value("ingest.panel_reflectance")
                options |= {
                    "panels": folder.facts.ingest.panels,
                    "reflectance": reflectance,
                    "index": job.request.index,
                }
            return job.write(flight, job.points, transform, path, beside, job.cell, job.work, folder.cache, **options)

    def _tiles(self, job: _Job) -> str:
        from pipeline.exports.map_tiles import check_on_globe  # noqa: PLC0415 - slow

        self._check_ground()
        transform = check_on_globe(self._transform(self._open_points(self._run, None, dense=None)), job.request.to)
        with job.new_file() as path:
            orthophoto, summary = job.draft(self._orthophoto, Product.ORTHOPHOTO, job.request.cell_m)
            return f"{summary}; {job.write(orthophoto, transform, path, job.work)}"

    def _mesh(self, job: _Job) -> str:
        from pipeline.meshes.model import build_mesh  # noqa: PLC0415 - slow
        from stages.runs.mesh_inputs import load_mesh_inputs  # noqa: PLC0415

        transform = self._transform(self._open_points(self._run, job.request.crs, dense=None))
        check_photos(self._folder)
        if not job.points.is_dense:
            self._check_ground()
        with job.new_file() as path:
            inputs = load_mesh_inputs(self._folder, job.points, transform, self._surface_model(job))
            cache = self._folder.cache
            model = build_mesh(inputs, job.request.cell_m, job.work, cache, is_one_file=not job.format.has_levels)
            job.write(model, path, job.request.to.stem, job.work)
        if not model.depth_maps:
            say(f"note: the mesh has one height for each place. For more detail: epitransfer dense {quote(self._run)}")
        return model.describe()

    def _web_map(self, job: _Job) -> str:
        from pipeline.report.web_map import WebProducts  # noqa: PLC0415 - slow
        from stages.commands.export_webmap import list_value_layers  # noqa: PLC0415

        request, (run, options) = job.request, load_report(self._folder, job.whole, job.request.area)
        with new_folder(request.to, overwrite=job.overwrite, provenance=job.provenance) as folder:
            orthophoto, summary = job.draft(self._orthophoto, Product.ORTHOPHOTO, request.cell_m)
            surface, values, contours, model = self._surface_model(job), [], None, None
            for product, layer in list_value_layers(run, surface.grid, str(request.index)).items():
                with _left_out(layer.name):
                    index = request.index if product is Product.INDEX else None
                    of_layer = replace(job, request=replace(request, index=index))
                    values.append((layer, of_layer.draft(self._orthophoto, product, request.cell_m)[0]))
            with _left_out("contours"):
                of_lines = replace(request, product=Product.CONTOURS, cell_m=None)
                contours = self._trace_contours(replace(job, request=of_lines))
            with _left_out("3D model"):
                model = job.draft(self._mesh, Product.MESH, None, ".glb")[0]
            scale = load_scale_errors(self._folder, job.points)
            products = WebProducts(job.points, surface, scale, orthophoto, values, contours, model)
            shown = job.write(run, options, products, folder, job.work)
            check_same_results(self._folder)
        return f"open index.html, or send the whole folder. It shows: {', '.join(shown)}; {summary}"

    def _model(self, request: ExportRequest, provenance: Provenance, *, overwrite: bool) -> str:
        open_result(self._run, "refine", "poses", ("frames", "refined_cameras", "poses", "observations"))
        mapped = None
        if self._points_fit_poses() and self._folder.output_path("points").is_dir():
            points = self._open_points(self._run, request.crs, dense=False)
            # Only for its error: the tracks need the rows of all points.
            self._select(points, request, 0.0)
            mapped = ModelPoints(points, self._transform(points), request.max_quality, self._area(request, points))
        images, count = request.format.write(
            self._run, request.to, mapped, overwrite=overwrite, verdict=self._verdict, provenance=provenance
        )
        if mapped is None:
            say(f"note: the model gets its points and georeference from fuse: epitransfer run --out {self._run}")
        return f"{images} images, {count} points"

    def _volumes(self, request: ExportRequest, provenance: Provenance, *, overwrite: bool) -> str:
        found = self.measure(self._run, request.area, request.base, request.crs, request.max_quality)
        warn_of_outlines(found)
        with new_file(
            request.to, None, overwrite=overwrite, export_format=request.format, provenance=provenance
        ) as path:
            request.format.write(found.areas, found.skipped, path, crs=CRS(found.crs_wkt), verdict=self._verdict)
        doubts = len(found.skipped) + sum(bool(one.warning) for one in found.areas)
        remark = f"; {pluralize(doubts, 'warning')}" if doubts else ""
        return f"{pluralize(len(found.areas), 'volume')} from {found.points} points{remark}"

    def _camera(self, request: ExportRequest, provenance: Provenance, *, overwrite: bool) -> str:
        refined = open_result(self._run, "refine", "lenses").facts.refine
        names = ("frames", "poses", "cameras", "refined_cameras")
        lenses = find_refined_lenses(self._tables(*names), refined.focal_lengths) if refined.frames_refined else []
        if not lenses:
            raise UsageError(
                "E-EXPORT-16", "no lens was refined", where=str(self._run),
                expected="a run whose flight was refined as a whole",
                hint=f"epitransfer run --out {quote(self._run)} --set refine.mode=flight",
            )  # fmt: skip
        lens, *others = lenses
        if others:
            left_out = ", ".join(f"{one.camera_id} ({pluralize(one.photos, 'photo')})" for one in others)
            say(f"note: writing {lens.camera_id}, which took most photos; not {left_out}")
        if not lens.is_determined:
            say(
                "warning: this flight did not determine the focal length: it is hardly better known than before. "
                "A flight with oblique photos, or at two heights, determines it"
            )
        with new_file(
            request.to, None, overwrite=overwrite, export_format=request.format, provenance=provenance
        ) as path:
            request.format.write(lens, path, verdict=self._verdict)
        focal = f"focal length {lens.camera.fx:.1f} ± {lens.sigmas.focal * lens.camera.fx:.1f} px"
        doubt = "" if lens.is_determined else ", not determined by this flight"
        return f"lens of {lens.camera_id} from {pluralize(lens.photos, 'photo')}; {focal}{doubt}"

    def _terrain_model(self, job: _Job) -> TerrainModel:
        key = job.points.is_dense, job.request.crs, job.request.max_quality, job.request.area
        with self._terrain_lock:
            if key not in self._terrains:
                self._check_ground()
                points = self._select(job.whole, job.request, _GROUND_MARGIN_M) if job.request.area else job.points
                self._terrains[key] = build_terrain(points, job.work)
        terrain = clip_terrain(self._terrains[key], job.points.area)
        share = terrain.measured_share
        if share < _LITTLE_GROUND and job.request.product in (Product.TERRAIN, Product.CONTOURS):
            say(
                f"warning: ground was found in only {share:.0%} of the map. Under closed trees, "
                "the terrain may follow the lowest leaves, and lie higher than its sigma says"
            )
        # Contours that end at the area could pass for noise, so they are cut afterwards.
        return self._terrains[key] if job.request.product is Product.CONTOURS else terrain

    def _check_ground(self) -> None:
        # A run may have been cut down to its points.
        names = ("frames", "refined_cameras", "poses")
        if not all(self._folder.output_path(name).exists() for name in names):
            return
        if not shows_ground(Flight.from_tables(self._tables(*names)), PointDataset(self._folder.output_path("points"))):
            raise EmptyResultError(
                "E-EXPORT-10", "the flight shows no ground", where=str(self._run),
                found="nearly all points lie on walls, or are seen from the side",
                expected=f"ground that the photos see at least {LEAST_DEPRESSION_DEG:g} degrees below the horizon",
                hint=f"the points can be exported: epitransfer export {self._run} --to points.laz",
            )  # fmt: skip

    def _points_fit_poses(self) -> bool:
        records = self._folder.manifest.get("stages", {})
        return records.keys() >= {"refine", "fuse"} and not replaced_inputs(records, "fuse")

    def _transform(self, points: PointDataset) -> FrameTransform:
        return points_transform(points, stored_configuration(self._folder).value("ingest.geoid"), self._folder.facts)

    def _tables(self, *names: str) -> dict[str, pa.Table]:
        check_unchanged(self._folder, *names)
        return {name: read_table(self._folder.output_path(name), name) for name in names}


@contextmanager
def _left_out(name: str) -> Iterator[None]:
    """A web map does without a layer that the flight cannot give."""
    try:
        yield
    except (EmptyResultError, MissingInformationError) as error:
        say(f"warning: the web map has no {name}: {error.message}")


@dataclass(frozen=True, slots=True)
class _Job:
    """A request with its points, in the CRS, the area and the quality that it asks for."""

    request: ExportRequest
    overwrite: bool
    points: PointDataset
    work: Work
    provenance: Provenance
    verdict: Judgement | None
    whole: PointDataset  # all points of the map
    is_draft: bool = False  # only a step to another file, so the run keeps no record of it

    @property
    def cell(self) -> float | None:
        """In the unit of the CRS."""
        return self.request.cell_m and self.request.cell_m / float(metres_per_unit(self.points.crs)[0])

    @property
    def format(self) -> ExportFormat:
        return self.request.format

    @property
    def source(self) -> str:
        return f"{self.points.rows} {'dense ' if self.points.is_dense else ''}points"

    def describe(self, grid: Grid) -> str:
        return f"{grid.columns} x {grid.rows} cells of {grid.cell:.3g} {unit_symbols(self.points.crs)[0]}"

    @contextmanager
    def new_file(self) -> Iterator[Path]:
        to, crs, provenance = self.request.to, self.points.crs, None if self.is_draft else self.provenance
        with new_file(to, crs, overwrite=self.overwrite, export_format=self.format, provenance=provenance) as path:
            yield path
            check_same_results(self.provenance.run)

    def draft(
        self, write: Callable[[_Job], str], product: Product, cell_m: float | None, suffix: str = ".tif"
    ) -> tuple[Path, str]:
        """Writes a product in the scratch folder; returns its path and its summary."""
        request = replace(self.request, to=self.work.scratch / f"{product}{suffix}", product=product, cell_m=cell_m)
        return request.to, write(replace(self, request=request, is_draft=True))

    def write(self, *arguments: object, **named: object) -> Any:
        return self.format.write(*arguments, **named, verdict=self.verdict)

    def write_points(self, points: PointDataset, is_ground: GroundTest | None) -> None:
        with self.new_file() as path:
            named = {"is_ground": is_ground, "work": self.work if self.format.takes_work else None}
            self.write(points, path, **{name: value for name, value in named.items() if value})

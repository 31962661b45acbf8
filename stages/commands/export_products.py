"""Plans the exports of a run after the products that they read, and keeps their records."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from functools import cache, partial
from pathlib import Path

import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError, UsageError, quote
from epitransfer.pipeline.core.export_settings import Product, SurfaceCut, find_surface_cut
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.files.temporary_folders import safely_named
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import select_area, select_quality
from epitransfer.pipeline.core.progress import ProgressReporter, pluralize, say
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.core.workers.executors import DaskExecutor, Executor
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.outlines import outline_files
from epitransfer.pipeline.products.exports.colmap_model import ModelPoints
from epitransfer.pipeline.products.exports.files import (
    Destination,
    Provenance,
    check_writable,
    new_file,
    temporary_folder_beside,
)
from epitransfer.pipeline.products.exports.formats import FormatKind
from epitransfer.pipeline.products.exports.lens_file import find_refined_lenses
from epitransfer.pipeline.products.measuring.areas import read_area
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields
from epitransfer.stages.commands.export_job import ExportJob
from epitransfer.stages.commands.export_maps import export_map
from epitransfer.stages.commands.export_needs import MOSAICS, find_stage, list_needed_products
from epitransfer.stages.commands.export_report import export_pdf, list_report_sources, open_finished_stages
from epitransfer.stages.commands.export_requests import Export, ExportRequest
from epitransfer.stages.commands.run_volumes import measure_run, warn_of_outlines
from epitransfer.stages.engine.delivery import Clearance, judge_delivery
from epitransfer.stages.engine.plan import PlannedProduct, RunPlan, open_executor, predict_product_key
from epitransfer.stages.engine.registry import with_product_sections
from epitransfer.stages.engine.results import (
    add_origin,
    can_use_dense_points,
    check_unchanged,
    digest_results,
    open_points,
    open_result,
    warn_of_unused_dense,
)
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_transform
from epitransfer.stages.engine.tasks import Job, Scheduler
from epitransfer.stages.engine.workflow import find_configuration

_Products = Mapping[Product, PlannedProduct]


@contextmanager
def open_exporter(
    run: Path, jobs: int, scheduler: str | None, *, strict: bool, shows_unused: bool = False
) -> Iterator[Exporter]:
    """An exporter with its workers; `shows_unused` is that of `RunFolder`."""
    # Without a run folder, the first export says what is missing.
    with open_executor(run.absolute(), jobs, scheduler if run.is_dir() else None) as (executor, tasks):
        place = run.absolute() if scheduler else run
        yield Exporter(RunFolder(place, shows_unused=True) if shows_unused else place, executor, tasks, strict=strict)


def find_destination(folder: RunFolder, request: ExportRequest, *, renews: bool) -> Destination:
    """The place of an export, to check it before the work."""
    return Destination(request.to, request.format, False, Provenance(folder, _digest_file(folder, request), renews))


def _digest_file(folder: RunFolder, request: ExportRequest) -> str:
    key = _digest_map(folder, request)
    if request.product in (Product.REPORT, Product.WEBMAP):
        return digest_json([key, list_report_sources(folder)])
    return key


def _digest_map(folder: RunFolder, request: ExportRequest) -> str:
    """Changes with all that decides what an export shows of the map: its options, and the keys of its products."""
    files = outline_files(request.area) if request.area else []
    base = folder.digests.digest(request.base) if isinstance(request.base, Path) else request.base
    contents = {"to": "", "area": [folder.digests.digest(file) for file in files], "base": base}
    configuration = with_product_sections(find_configuration(folder))
    products = [
        predict_product_key(find_stage(product), options, folder, configuration)
        for product, options in list_needed_products(request).items()
    ]
    verdict = verdict_fields(folder.judgement) | assess(folder.facts).to_columns()
    if limits := configuration.sections.get("accept"):
        # All else that decides the acceptance.
        facts = folder.facts
        surfaces = configuration.value("export.surfaces") if limits.vertical_m else None
        coverage = facts.surface.flown if limits.coverage is not None else None
        verdict["accept"] = [limits.model_dump(), surfaces, facts.score.to_json(), coverage and coverage.to_json()]
    return digest_json([asdict(request) | contents, digest_results(folder), products, verdict, source_digest()])


class Exporter:
    """Writes the files of one run that `judge_delivery` lets pass.

    In a workflow, it gets the `RunFolder` of the stages, and so sees their results.
    """

    def __init__(
        self, run: Path | RunFolder, executor: Executor, scheduler: Scheduler | None = None, *, strict: bool = True
    ) -> None:
        self._folder = run if isinstance(run, RunFolder) else RunFolder(run)
        self._run = run.root if isinstance(run, RunFolder) else run
        self._executor = executor
        self._scheduler = scheduler or Scheduler(is_parallel=False)
        self._open_points = cache(open_points)
        self._read_area = cache(read_area)
        self.measure = cache(measure_run)
        self._strict = strict
        self._clearances: dict[SurfaceCut | None, Clearance] = {}

    def judge(self, surface: SurfaceCut | None = None) -> Clearance:
        """The finished map, with a surface beside those of its workflow."""
        if surface not in self._clearances:
            surfaces = [surface] if surface else []
            self._clearances[surface] = judge_delivery(self._folder, strict=self._strict, surfaces=surfaces)
        return self._clearances[surface]

    def _clear(self, request: ExportRequest) -> Judgement | None:
        """What a file states of its map; raises the refusal. What shows why a map is unfit is never refused."""
        clearance = self.judge(find_surface_cut(request.product, request.cell_m, request.max_quality))
        return clearance.judgement if request.product in (Product.REPORT, Product.PAIR) else clearance.require()

    def _trace(self, request: ExportRequest, same_crs: Collection[Path] = (), *, renews: bool) -> Provenance:
        key = _digest_file(self._folder, request)
        if (judgement := self._clear(request)) and judgement.caution:
            key = digest_json([key, judgement.caution])
        return Provenance(self._folder, key, renews, same_crs)

    def start_workers(self) -> None:
        """Starts them now, rather than with the first export."""
        self._executor.prepare("epitransfer.stages.products.orthophoto")

    def write(
        self, request: ExportRequest, *, overwrite: bool, renews: bool = False, same_crs: Collection[Path] = ()
    ) -> Export:
        """Writes one file, after the products that it lacks; `renews` and `same_crs` are those of `Provenance`.

        With `renews`, only if it has to.
        """
        provenance = self._trace(request, same_crs, renews=renews)
        Destination(request.to, request.format, overwrite, provenance).check()
        if not (renews and self._is_up_to_date(request)):
            # Errors of the options come before the long work.
            self._open_map(request)
        done: list[Export] = []
        with self.open_plan(request) as plan:
            self.add(plan, request, done.append, overwrite=overwrite, renews=renews, same_crs=same_crs)
            plan.run()
        return done[0]

    @contextmanager
    def open_plan(self, request: ExportRequest) -> Iterator[RunPlan]:
        """An empty plan, whose temporary products lie near the file of a request."""
        # It reads the manifest again when it locks the run; the exporter must notice such a change.
        folder = self._folder.reopen()
        with self._scratch(request) as scratch:
            yield RunPlan(folder, find_configuration(folder), self._executor, self._scheduler, scratch)

    def add(
        self,
        plan: RunPlan,
        request: ExportRequest,
        finish: Callable[[Export], None],
        *,
        overwrite: bool = False,
        renews: bool = True,
        same_crs: Collection[Path] = (),
        is_allowed: Callable[[], bool] = lambda: True,
    ) -> None:
        """Adds an export and its products to a plan. `is_allowed` is asked when the map is finished."""

        def needs(product: Product) -> bool:
            if not is_allowed() or (renews and self._is_up_to_date(request)):
                return False
            return _can_use(self._folder, request, product)

        def start() -> Job | None:
            if not is_allowed():
                return None
            provenance = self._trace(request, same_crs, renews=renews)
            destination = Destination(request.to, request.format, overwrite, provenance)
            destination.check()
            if renews and destination.is_up_to_date:
                summary = ": ".join(filter(None, ("up to date", destination.summary)))
                finish(Export(request.to, request.product, summary, self._clear(request)))
                return None
            self._open_map(request)
            if products or request.format.takes_work or plan.is_locked:
                plan.start_workers()
            return lambda: finish(self._write(request, provenance, products, overwrite=overwrite))

        products = {
            product: plan.add_product(find_stage(product), options, partial(needs, product))
            for product, options in list_needed_products(request).items()
        }
        writer = request.format.module
        plan.add_export(str(request.to), start, products.values(), writer)

    def _is_up_to_date(self, request: ExportRequest) -> bool:
        return Destination(request.to, request.format, False, self._trace(request, renews=True)).is_up_to_date

    def _open_map(self, request: ExportRequest) -> tuple[PointDataset, shapely.Geometry | None] | None:
        """All points in the CRS of a request, and its area; None for a file that opens what it needs by itself."""
        if request.is_model or request.product in (Product.CAMERA, Product.VOLUMES, Product.DEPTHS, Product.PAIR):
            return None
        request.format.check_installed()
        dense = {Product.POINTS: False, Product.DENSE: True}.get(request.product)
        points = self._open_points(self._run, request.crs, dense=dense)
        if request.format.kind is FormatKind.TILES:
            from epitransfer.pipeline.products.exports.map_tiles import check_on_globe  # noqa: PLC0415 - slow

            check_on_globe(load_transform(self._folder, points), request.to)
        # The PDF has its own words for outlines that are off the map.
        return points, None if request.product is Product.REPORT else self._area(request, points)

    def _write(self, request: ExportRequest, provenance: Provenance, products: _Products, *, overwrite: bool) -> Export:
        began = time.perf_counter()
        verdict = add_origin(self._folder, self._clear(request))
        has_lost_dense = self._folder.stage_record("dense") and not can_use_dense_points(self._folder)
        if has_lost_dense and request.format.has_classes:
            warn_of_unused_dense(self._folder)
        with self._scratch(request) as scratch:
            work = Work(self._executor, ProgressReporter(run=self._folder.root), scratch)
            if opened := self._open_map(request):
                job = ExportJob(self._folder, request, overwrite, provenance, verdict, *opened, products, work)
                summary = self._write_map(job)
            else:
                others = {
                    Product.CAMERA: self._camera,
                    Product.VOLUMES: self._volumes,
                    Product.DEPTHS: self._depths,
                    Product.PAIR: self._pair,
                }
                summary = others.get(request.product, self._model)(request, provenance, verdict, overwrite=overwrite)
        summary = label_lengths(summary, has_unit=self._folder.facts.ingest.has_unit)
        seconds = time.perf_counter() - began
        timing = {"seconds": round(seconds, 3)} | work.clock.to_json(seconds)
        Destination(request.to, request.format, overwrite, provenance).describe(summary, timing)
        return Export(request.to, request.product, summary, verdict)

    def _write_map(self, job: ExportJob) -> str:
        if job.request.product is Product.WEBMAP:
            from epitransfer.stages.commands.export_webmap import export_web_map  # noqa: PLC0415 - slow

            return export_web_map(job, _digest_map(self._folder, job.request))
        return export_pdf(job) if job.request.product is Product.REPORT else export_map(job)

    def _area(self, request: ExportRequest, whole: PointDataset) -> shapely.Geometry | None:
        return self._read_area(request.area, whole) if request.area else None

    @contextmanager
    def _scratch(self, request: ExportRequest) -> Iterator[Path]:
        check_writable(request.to)
        request.to.parent.mkdir(parents=True, exist_ok=True)
        # The workers of a cluster see only the run folder.
        if isinstance(self._executor, DaskExecutor):
            with temporary_folder_beside(self._folder.cache) as folder:
                yield folder
        else:
            with temporary_folder_beside(request.to) as beside, safely_named(beside) as folder:
                yield folder

    def _model(
        self, request: ExportRequest, provenance: Provenance, verdict: Judgement | None, *, overwrite: bool
    ) -> str:
        open_result(self._run, "refine", "poses", ("frames", "refined_cameras", "poses", "observations"))
        mapped = None
        if request.area or (self._points_fit_poses() and self._folder.output_path("points").is_dir()):
            mapped = self._open_tracked_points(request)
        images, count = request.format.write(
            self._run, request.to, mapped, overwrite=overwrite, verdict=verdict, provenance=provenance
        )
        if mapped is None:
            say(f"note: the model gets its points and georeference from fuse: epitransfer run --out {self._run}")
        return f"{images} images, {count} points"

    def _depths(
        self, request: ExportRequest, provenance: Provenance, verdict: Judgement | None, *, overwrite: bool
    ) -> str:
        mapped = self._open_tracked_points(request)
        check_unchanged(self._folder, "frames", "refined_cameras", "poses", "observations")
        if not self._points_fit_poses():
            raise InputError(
                "E-EXPORT-61", "the points are older than the poses", where=str(self._run),
                hint=f"epitransfer run --out {quote(self._run)}",
            )  # fmt: skip
        photos, count = request.format.write(
            self._run,
            request.to,
            mapped,
            overwrite=overwrite,
            verdict=verdict,
            provenance=provenance,
            max_depth_m=request.max_depth_m,
        )
        return f"{pluralize(count, 'depth')} in {pluralize(photos, 'photo')}"

    def _open_tracked_points(self, request: ExportRequest) -> ModelPoints:
        points = self._open_points(self._run, request.crs, dense=False)
        # Only for its error: the tracks need the rows of all points.
        select_quality(select_area(points, self._area(request, points)), request.max_quality)
        transform = load_transform(self._folder, points)
        return ModelPoints(points, transform, request.max_quality, self._area(request, points))

    def _volumes(
        self, request: ExportRequest, provenance: Provenance, verdict: Judgement | None, *, overwrite: bool
    ) -> str:
        found = self.measure(self._run, request.area, request.base, request.crs, request.max_quality)
        warn_of_outlines(found)
        with new_file(
            request.to, None, overwrite=overwrite, export_format=request.format, provenance=provenance
        ) as path:
            request.format.write(found.areas, found.skipped, path, crs=CRS(found.crs_wkt), verdict=verdict)
        doubts = len(found.skipped) + sum(bool(one.warning) for one in found.areas)
        remark = f"; {pluralize(doubts, 'warning')}" if doubts else ""
        return f"{pluralize(len(found.areas), 'volume')} from {found.points} points{remark}"

    def _camera(
        self, request: ExportRequest, provenance: Provenance, verdict: Judgement | None, *, overwrite: bool
    ) -> str:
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
            request.format.write(lens, path, verdict=verdict)
        focal = f"focal length {lens.camera.fx:.1f} ± {lens.sigmas.focal * lens.camera.fx:.1f} px"
        doubt = "" if lens.is_determined else ", not determined by this flight"
        return f"lens of {lens.camera_id} from {pluralize(lens.photos, 'photo')}; {focal}{doubt}"

    def _pair(
        self, request: ExportRequest, provenance: Provenance, verdict: Judgement | None, *, overwrite: bool
    ) -> str:
        run = open_finished_stages(self._folder)
        if "matches" not in run.paths:
            raise InputError(
                "E-EXPORT-62", "the run has no matches that fit its pairs", where=str(self._run),
                hint=f"epitransfer run --out {quote(self._run)} --to match",
            )  # fmt: skip
        with new_file(
            request.to, None, overwrite=overwrite, export_format=request.format, provenance=provenance
        ) as path:
            return str(request.format.write(run, request.pair, path, verdict=verdict))

    def _points_fit_poses(self) -> bool:
        records = self._folder.manifest.get("stages", {})
        return records.keys() >= {"refine", "fuse"} and not replaced_inputs(records, "fuse")

    def _tables(self, *names: str) -> dict[str, pa.Table]:
        check_unchanged(self._folder, *names)
        return {name: read_table(self._folder.output_path(name), name) for name in names}


def _can_use(folder: RunFolder, request: ExportRequest, product: Product) -> bool:
    """Whether the flight can give a product that an export can do without."""
    if request.product is Product.WEBMAP and product in MOSAICS and product is not Product.ORTHOPHOTO:
        from epitransfer.stages.commands.export_webmap import list_measured_values  # noqa: PLC0415 - slow

        return product in list_measured_values(folder)
    return folder.facts.ingest.has_unit or product in (Product.SURFACE, Product.MESH)

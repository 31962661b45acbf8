"""Plans the exports of a run after the products that they read, and keeps their records."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core.export_settings import Product, SurfaceCut
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.temporary_folders import safely_named
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.core.workers.executors import DaskExecutor, Executor
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.outlines import outline_files
from epitransfer.pipeline.products.exports.files import Destination, Provenance, check_writable, temporary_folder_beside
from epitransfer.pipeline.products.exports.formats import FormatKind
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields
from epitransfer.stages.commands.export_job import ExportJob, MapReader
from epitransfer.stages.commands.export_needs import MOSAICS, find_stage
from epitransfer.stages.commands.export_report import list_report_sources
from epitransfer.stages.commands.export_requests import Export, ExportRequest, digest_points
from epitransfer.stages.engine.delivery import Clearance, judge_delivery
from epitransfer.stages.engine.plan import PlannedProduct, RunPlan, open_executor, predict_product_key
from epitransfer.stages.engine.registry import with_product_sections
from epitransfer.stages.engine.results import add_origin, can_use_dense_points, digest_results, warn_of_unused_dense
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_transform
from epitransfer.stages.engine.tasks import Job, Scheduler
from epitransfer.stages.engine.workflow import find_configuration


@contextmanager
def open_exporter(
    run: Path, jobs: int, scheduler: str | None, *, strict: bool, shows_unused: bool = False
) -> Iterator[Exporter]:
    """An exporter with its workers; `shows_unused` is that of `RunFolder`."""
    # Without a run folder, the first export says what is missing.
    with open_executor(run.absolute(), jobs, scheduler if run.is_dir() else None) as (executor, tasks):
        place = run.absolute() if scheduler else run
        yield Exporter(RunFolder(place, shows_unused=True) if shows_unused else place, executor, tasks, strict=strict)


def find_destination(folder: RunFolder, request: ExportRequest) -> Destination:
    """The place of an export, to check it before the work."""
    return _locate(request, Provenance(folder, _digest_file(folder, request), request.renews))


def _locate(request: ExportRequest, provenance: Provenance) -> Destination:
    return Destination(request.to, request.format, request.overwrite, provenance)


def _digest_file(folder: RunFolder, request: ExportRequest) -> str:
    key = _digest_map(folder, request)
    if request.product in (Product.REPORT, Product.WEBMAP):
        return digest_json([key, list_report_sources(folder)])
    return key


def _digest_map(folder: RunFolder, request: ExportRequest) -> str:
    """Changes with all that decides what an export shows of the map: its options, and the keys of its products."""
    files = outline_files(request.area) if request.area else []
    base = folder.digests.digest(request.base) if isinstance(request.base, Path) else request.base
    options = {name: value for name, value in request if name not in ("to", "overwrite", "renews")}
    options |= {"area": [folder.digests.digest(file) for file in files], "base": base}
    configuration = with_product_sections(find_configuration(folder))
    products = [
        predict_product_key(find_stage(product), product_options, folder, configuration)
        for product, product_options in request.needed_products.items()
    ]
    verdict = verdict_fields(folder.judgement) | assess(folder.facts).to_columns()
    if limits := configuration.sections.get("accept"):
        # All else that decides the acceptance.
        facts = folder.facts
        surfaces = configuration.value("export.surfaces") if limits.vertical_m else None
        coverage = facts.surface.flown if limits.coverage is not None else None
        verdict["accept"] = [limits.model_dump(), surfaces, facts.score.to_json(), coverage and coverage.to_json()]
    return digest_json([options, digest_results(folder), products, verdict, source_digest()])


class Exporter:
    """Writes the files of one run that `judge_delivery` lets pass.

    In a workflow, it gets the `RunFolder` of the stages, and so sees their results.
    """

    def __init__(
        self, run: Path | RunFolder, executor: Executor, scheduler: Scheduler | None = None, *, strict: bool = True
    ) -> None:
        self._folder = run if isinstance(run, RunFolder) else RunFolder(run)
        self.reader = MapReader(run.root if isinstance(run, RunFolder) else run)
        self._executor = executor
        self._scheduler = scheduler or Scheduler(is_parallel=False)
        self._strict = strict
        self._clearances: dict[tuple[SurfaceCut, ...], Clearance] = {}

    def judge(self, surfaces: tuple[SurfaceCut, ...] = ()) -> Clearance:
        """The finished map, with surfaces and terrains beside those of its workflow."""
        if surfaces not in self._clearances:
            self._clearances[surfaces] = judge_delivery(self._folder, strict=self._strict, surfaces=surfaces)
        return self._clearances[surfaces]

    def _clear(self, request: ExportRequest) -> Judgement | None:
        """What a file states of its map; raises the refusal."""
        clearance = self.judge(request.surfaces)
        return clearance.require() if request.row.passes_door else clearance.judgement

    def _trace(self, request: ExportRequest, same_crs: Collection[Path] = ()) -> Provenance:
        key = _digest_file(self._folder, request)
        if (judgement := self._clear(request)) and judgement.caution:
            key = digest_json([key, judgement.caution])
        return Provenance(self._folder, key, request.renews, same_crs)

    def write(self, request: ExportRequest) -> Export:
        """Writes one file, after the products that it lacks."""
        self._prepare(request, self._trace(request))
        # The plan reads the manifest again when it locks the run; the exporter must notice such a change.
        folder = self._folder.reopen()
        done: list[Export] = []
        with self._scratch(request) as scratch:
            plan = RunPlan(folder, find_configuration(folder), self._executor, self._scheduler, scratch)
            self.add(plan, request, done.append)
            plan.run()
        return done[0]

    def add(
        self,
        plan: RunPlan,
        request: ExportRequest,
        finish: Callable[[Export], None],
        *,
        same_crs: Collection[Path] = (),
        is_allowed: Callable[[], bool] = lambda: True,
    ) -> None:
        """Adds an export and its products to a plan. `is_allowed` is asked when the map is finished."""

        def needs(product: Product) -> bool:
            if not is_allowed() or (request.renews and _locate(request, self._trace(request)).is_up_to_date):
                return False
            return _can_use(self._folder, request, product)

        def start() -> Job | None:
            if not is_allowed():
                return None
            provenance = self._trace(request, same_crs)
            if not self._prepare(request, provenance):
                summary = ": ".join(filter(None, ("up to date", _locate(request, provenance).summary)))
                finish(Export(request.to, request.product, summary, self._clear(request)))
                return None
            writer = request.row.load_writer()
            if products or request.format.takes_work or plan.is_locked:
                plan.start_workers()
            return lambda: finish(self._write(writer, request, provenance, products))

        products = {
            product: plan.add_product(find_stage(product), options, partial(needs, product))
            for product, options in request.needed_products.items()
        }
        plan.add_export(str(request.to), start, products.values(), request.format.module)

    def _prepare(self, request: ExportRequest, provenance: Provenance) -> bool:
        """Whether a file has to be written. Raises the errors of its place and its options, before the long work."""
        destination = _locate(request, provenance)
        destination.check()
        if request.renews and destination.is_up_to_date:
            return False
        if request.row.opens_points:
            request.format.check_installed()
            points = self.reader.open_points(request)
            if request.format.kind is FormatKind.TILES:
                from epitransfer.pipeline.products.exports.map_tiles import check_on_globe  # noqa: PLC0415 - slow

                check_on_globe(load_transform(self._folder, points), request.to)
            self.reader.read_area(request)
        return True

    def _write(
        self,
        writer: Callable[[ExportJob], str],
        request: ExportRequest,
        provenance: Provenance,
        products: Mapping[Product, PlannedProduct],
    ) -> Export:
        began, folder = time.perf_counter(), self._folder
        verdict = add_origin(folder, self._clear(request))
        has_lost_dense = folder.stage_record("dense") and not can_use_dense_points(folder)
        if has_lost_dense and request.format.has_classes:
            warn_of_unused_dense(folder)
        with self._scratch(request) as scratch:
            work = Work(self._executor, ProgressReporter(run=folder.root), scratch)
            map_key = _digest_map(folder, request)
            summary = writer(ExportJob(folder, request, provenance, map_key, verdict, self.reader, products, work))
        summary = label_lengths(summary, has_unit=folder.facts.ingest.has_unit)
        seconds = time.perf_counter() - began
        timing = {"seconds": round(seconds, 3)} | work.clock.to_json(seconds)
        _locate(request, provenance).describe(summary, timing, digest_points(folder))
        return Export(request.to, request.product, summary, verdict)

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


def _can_use(folder: RunFolder, request: ExportRequest, product: Product) -> bool:
    """Whether the flight can give a product that an export can do without."""
    if request.product is Product.WEBMAP and product in MOSAICS and product is not Product.ORTHOPHOTO:
        from epitransfer.stages.commands.export_webmap import list_measured_values  # noqa: PLC0415 - slow

        return product in list_measured_values(folder)
    return folder.facts.ingest.has_unit or product in (Product.SURFACE, Product.MESH)

"""What one command runs: its stages, the products that these and its exports need, and the exports."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from epitransfer.pipeline.core.errors import EpiTransferError, ResourceError, UsageError
from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, Product, ProductOptions
from epitransfer.pipeline.core.files.layout import PRODUCTS, STATE_FOLDER
from epitransfer.pipeline.core.files.temporary_folders import temporary_folder
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.stage_records import MISSING
from epitransfer.pipeline.core.workers.executors import (
    DaskExecutor,
    Executor,
    GrowingExecutor,
    SerialExecutor,
    import_quickly,
    local_executor,
)
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.estimates import RunForecast, Workload, list_export_steps
from epitransfer.stages.engine.lineage import find_outdated, list_finished_stages
from epitransfer.stages.engine.missing_sources import check_sources
from epitransfer.stages.engine.registry import (
    STAGES,
    fit_product,
    list_judged_stages,
    list_needs,
    name_module,
    with_product_sections,
)
from epitransfer.stages.engine.run_folder import RunFolder, output_name
from epitransfer.stages.engine.runner import run_stage, stage_state
from epitransfer.stages.engine.stage import Stage
from epitransfer.stages.engine.stage_keys import predict_key
from epitransfer.stages.engine.tasks import Job, Scheduler, Task

# The fields are those of the stage's record. Other stages show the first clause of their summary.
_LINES = {
    "match": "{outputs[matches][rows]:,} matches",
    "refine": "the poses fit the photos to {facts[median_epipolar_residual_after_px]:.2f} pixels",
    "depth": "depths in {facts[mapped]} of {facts[photos]} photos",
    "fuse": "{outputs[points][rows]:,} points",
    "dense": "{facts[points]:,} dense points",
    "score": "{facts[matches_with_reference]:,} of {facts[matches]:,} depths compared with the reference",
}

# Runs from before this version of ingest are archives: an export adds nothing to them.
_INGEST_WITH_PRODUCTS = 18
_MAP_WORKERS = "epitransfer.stages.commands.workers"
_REPORTED = ("surface", "orthophoto")
# The product that each one is made on.
_BASES = {"terrain": "surface", "classes": "terrain", "orthophoto": "surface", "mesh": "surface"}


def fit_report_stage(folder: RunFolder, *, reads_orthophoto: bool | None = None) -> Stage:
    """The report, which does without the tables that stages of earlier versions did not write.

    By default, it reads the orthophoto if it did so the last time. An export that adds one leaves it up to date.
    """
    stage = STAGES["report"]
    if "depth" not in list_finished_stages(folder):
        # It shows whatever there is.
        outputs = (table for name in stage.reads_records for table in STAGES[name].outputs)
        return replace(stage, optional_inputs=tuple(outputs))
    orthophoto = PRODUCTS["orthophoto"]
    if reads_orthophoto is None:
        reads_orthophoto = (folder.stage_record("report") or {}).get("parts", {}).get(orthophoto, MISSING) != MISSING
    if reads_orthophoto:
        stage = replace(stage, inputs=(*stage.inputs, orthophoto), reads_records=(*stage.reads_records, "orthophoto"))
    unwritten = [
        table
        for name, earlier in STAGES.items()
        for table in earlier.outputs
        if (record := folder.stage_record(name)) and table not in record["outputs"]
    ]
    return replace(stage, optional_inputs=(*stage.optional_inputs, orthophoto, *unwritten, *folder.cleaned))


def fit_stage(name: str, folder: RunFolder) -> Stage:
    """A stage with the products that it reads in this run.

    `score` reads the classes only if the workflow names them. So an export that adds them leaves it up to date.
    """
    stage = fit_report_stage(folder) if name == "report" else STAGES[name]
    if name == "score" and "classes" in folder.workflow:
        read = PRODUCTS["terrain"], PRODUCTS["classes"]
        return replace(stage, inputs=(*stage.inputs, *read), optional_inputs=(*stage.optional_inputs, *read))
    return stage


def predict_product_key(name: str, options: ProductOptions, folder: RunFolder, configuration: Configuration) -> str:
    """Changes with all that the stage of a product would read. The product need not be made for it."""
    bases = (one for one in list_needs(name) if one in PRODUCTS)
    planned = {STAGES[one]: predict_product_key(one, options.of_surface, folder, configuration) for one in bases}
    return predict_key(fit_product(name, options), folder, configuration, planned)


@dataclass(eq=False, slots=True)
class PlannedProduct:
    """The stage of a product, in the run folder or in a temporary one."""

    name: str
    options: ProductOptions
    base: PlannedProduct | None  # that it is made on
    task: Task = field(init=False)
    users: list[Callable[[], bool]] = field(default_factory=list)  # each says whether it still needs the product
    outcome: RunFolder | EpiTransferError | None = None
    is_new: bool = False  # made by this command

    def is_wanted(self) -> bool:
        """Whether anything needs it."""
        return any(needs_it() for needs_it in self.users)

    def open(self) -> RunFolder:
        """The run with this product; raises the error that kept it from being made."""
        if isinstance(self.outcome, RunFolder):
            return self.outcome
        raise self.outcome or KeyError(f"nothing has asked for the {self.name}")


class RunPlan:
    """Collects the tasks of a command, and runs them. `scratch` must be a folder that the workers can use."""

    def __init__(
        self, folder: RunFolder, configuration: Configuration, executor: Executor, scheduler: Scheduler, scratch: Path
    ) -> None:
        self.folder = folder
        self.configuration = with_product_sections(configuration)
        self.executor = executor
        self.scratch = scratch
        self.is_locked = False
        self.records: dict[str, Any] = {}  # of the finished stages in the run folder
        self.forecast = RunForecast(Workload(0))
        self.has_stale_inputs = False
        self.remade: Collection[str] = STAGES  # the stages that must write again what was cleaned, if it is needed
        self.exported: Sequence[str] = ()  # products, for the forecast
        self.check_later_stages: Callable[[Mapping[str, Any]], None] | None = None
        self.may_export: Callable[[], bool] = lambda: True  # asked when the map is finished
        self._scheduler = scheduler
        self._tasks: list[Task] = []
        self._stages: dict[str, Task] = {}
        self._products: dict[tuple[str, ProductOptions], PlannedProduct] = {}
        self._modules: list[str] = []

    def add_stage(
        self,
        name: str,
        *,
        is_forced: bool = False,
        before: Callable[[], None] = lambda: None,
        after: Callable[[], None] = lambda: None,
    ) -> None:
        """Adds a stage that the user has named, after those that it needs. `before` is called only if it has to run."""
        needs = list_needs(name)
        if name == "report":
            surface = self.add_product("surface", OWN_PRODUCT, self._has_points_to_report)
        elif name in _BASES and _BASES[name] not in self._stages:
            self.add_stage(_BASES[name])
        elif name == "score":
            needs.append("classes")
        reporter = ProgressReporter(run=self.folder.root)

        def run(stage: Stage) -> None:
            self._run_stage(stage, self.folder, reporter)
            after()

        def start() -> Job | None:
            is_report = name == "report"
            stage = (
                self._choose_report_stage(surface, is_forced=is_forced) if is_report else fit_stage(name, self.folder)
            )
            if is_forced or not self._is_fresh(stage, self.folder):
                before()
                if name in PRODUCTS:
                    self._products[name, OWN_PRODUCT].is_new = True
                self.start_workers(name)
                return partial(run, stage)
            self.records[name] = self.folder.manifest["stages"][name]
            state = "unchanged, but out of date" if self.has_stale_inputs else "up to date"
            summary = _summarize_stage(name, self.records[name], is_brief=reporter.is_brief)
            reporter.print_message(f"{name:<12}{state}: {summary}")
            after()
            return None

        self._stages[name] = Task(name, start, [self._stages[one] for one in needs if one in self._stages])
        if name in PRODUCTS:
            product = PlannedProduct(name, OWN_PRODUCT, None, outcome=self.folder)
            product.task = self._stages[name]
            self._products[name, OWN_PRODUCT] = product
        if name in (*PRODUCTS, "report"):
            self._modules.append("epitransfer.pipeline.products.report.page" if name == "report" else name_module(name))

    def add_product(self, name: str, options: ProductOptions, needs_it: Callable[[], bool]) -> PlannedProduct:
        """Adds a product, unless the plan has it. It is made if it is not up to date, and if `needs_it` says so."""
        if (name, options) not in self._products:
            product = PlannedProduct(name, options, None)
            needs = self._list_map_tasks()
            if name in _BASES:
                product.base = self.add_product(_BASES[name], options.of_surface, product.is_wanted)
                needs.append(product.base.task)
            if options.has_levels and (own := self._products.get((name, OWN_PRODUCT))):
                needs.append(own.task)
            product.task = Task(
                name, partial(self._start_product, product, ProgressReporter(run=self.folder.root)), needs
            )
            self._products[name, options] = product
            self._modules.append(name_module(name))
        self._products[name, options].users.append(needs_it)
        return self._products[name, options]

    def add_export(
        self, name: str, start: Callable[[], Job | None], products: Collection[PlannedProduct], module: str
    ) -> None:
        """Adds a task that follows the map, its verdict and some products. The workers will need `module`."""
        needs = [*self._list_map_tasks(), *(one.task for one in products)]
        # Volumes read the run's surface if it is there.
        if surface := self._products.get(("surface", OWN_PRODUCT)):
            needs.append(surface.task)
        self._tasks.append(Task(name, start, needs))
        self._modules.append(module)

    def run(self) -> None:
        """Runs all tasks. Unless the run folder is locked, it is locked only while products are added to it."""
        products = list(self._products.values())
        own = [one.task for one in products if one.options == OWN_PRODUCT]
        others = [*(one.task for one in products if one.options != OWN_PRODUCT), *self._tasks]
        if not self.is_locked:
            with self._lock_briefly():
                self._scheduler.run(own)
            self._scheduler.run(others)
            return
        stages = [task for name, task in self._stages.items() if name not in (*PRODUCTS, "report")]
        if report := self._stages.get("report"):
            if self._is_from_file and (orthophoto := self._products.get(("orthophoto", OWN_PRODUCT))):
                orthophoto.users.append(self.may_export)
            shown = [*self._list_map_tasks(), *(one for one in own if one.name in _REPORTED)]
            others.append(replace(report, needs=[*report.needs, *shown]))
        # Orthophoto and mesh take longest.
        self._scheduler.run([*stages, *sorted(own, key=lambda task: task.name in ("terrain", "classes")), *others])

    def start_workers(self, first: str = "export") -> None:
        """Imports what the tasks from `first` on will need, so that the workers start as copies that have it."""
        modules = self._modules
        if first in STAGES and first not in (*PRODUCTS, "report"):
            later = {*self._stages, *(name for name, _ in self._products)} - self.records.keys()
            import_quickly(_MAP_WORKERS).load_kernels(later, self.forecast.workload.jobs)
            modules = [_MAP_WORKERS, *(name_module(name) for name in STAGES if name in later), *modules]
        if isinstance(self.executor, SerialExecutor):
            return
        # The workers start with the first module that is prepared.
        for module in modules:
            import_quickly(module)
        for module in dict.fromkeys(modules):
            self.executor.prepare(module)

    def _list_map_tasks(self) -> list[Task]:
        """The stages that the map, its verdict and its acceptance depend on."""
        judged = list_judged_stages(self.configuration)
        return [task for name, task in self._stages.items() if name in judged]

    @property
    def _is_from_file(self) -> bool:
        return bool(self.configuration.source and self.configuration.source.file)

    def _is_fresh(self, stage: Stage, folder: RunFolder) -> bool:
        if stage.name in self.remade and {*stage.outputs} & {*folder.cleaned}:
            return False
        return stage_state(stage, folder, self.configuration).status == "fresh"

    def _has_points_to_report(self) -> bool:
        outdated = find_outdated(STAGES["report"], self.folder, self.configuration)
        is_fused = "fuse" in list_finished_stages(self.folder) and "fuse" not in outdated
        return is_fused and self.folder.output_path("points").is_dir()

    def _choose_report_stage(self, surface: PlannedProduct, *, is_forced: bool) -> Stage:
        """A new report shows the run's orthophoto, if it has one. That of a workflow file shows only its own."""
        if isinstance(surface.outcome, EpiTransferError):
            raise surface.outcome
        as_before = fit_report_stage(self.folder)
        has_orthophoto = self._is_fresh(STAGES["orthophoto"], self.folder)
        is_in_workflow = has_orthophoto and ("orthophoto", OWN_PRODUCT) in self._products
        if self._is_from_file:
            is_made = is_in_workflow and ("orthophoto" in self._stages or self.may_export())
            return fit_report_stage(self.folder, reads_orthophoto=is_made)
        if not (is_forced or is_in_workflow) and self._is_fresh(as_before, self.folder):
            return as_before
        return fit_report_stage(self.folder, reads_orthophoto=has_orthophoto)

    def _start_product(self, product: PlannedProduct, reporter: ProgressReporter) -> Job | None:
        if not product.is_wanted():
            return None
        product.outcome = base = product.base.outcome if product.base else self.folder
        if not isinstance(base, RunFolder):
            return None
        stage, options = STAGES[product.name], product.options
        if options.has_levels and not base.facts.mesh.is_reduced and self._is_fresh(stage, base):
            # It has all detail, so it serves for levels of detail too.
            options = replace(options, has_levels=False)
        if options == OWN_PRODUCT and self._is_fresh(stage, base):
            return None
        if options != OWN_PRODUCT or not self.is_locked:
            product.outcome = base = _TemporaryRun(base, Path(mkdtemp(dir=self.scratch)))
        product.is_new = True
        self.start_workers(product.name)

        def run() -> None:
            try:
                if product.options.values is Product.ORTHOPHOTO:
                    # Mosaics of other values take no patches.
                    check_sources(self.folder, self.configuration, product.name)
                self._run_stage(fit_product(product.name, product.options), base, reporter)
            except EpiTransferError as error:
                # Each export decides whether it can do without the product.
                product.outcome = error

        return run

    def _run_stage(self, stage: Stage, folder: RunFolder, reporter: ProgressReporter) -> None:
        name = stage.name
        with reporter.follow(name, partial(self.forecast.remaining_s, name, self._list_later_steps(name))):
            shared = self.configuration, self.executor, reporter, self.check_later_stages
            record = run_stage(stage, folder, *shared)
        self.forecast.finish(name, record["seconds"])
        summary = _summarize_stage(name, record, is_brief=reporter.is_brief)
        reporter.print_message(f"{name:<12}{summary} ({record['seconds']:.1f} s)")
        if folder is self.folder:
            self.records[name] = record

    def _list_later_steps(self, present: str) -> list[str]:
        finished = {present, *self.records}
        stages = [name for name in self._stages if name not in finished]
        products = [*self.exported, *(name for name in stages if name in PRODUCTS)]
        steps = list_export_steps(products, dense="dense" in self.configuration.sections)
        later = [step for step in steps if step.removeprefix("export ") not in finished & PRODUCTS.keys()]
        return [*(name for name in stages if name not in PRODUCTS), *later]

    @contextmanager
    def _lock_briefly(self) -> Iterator[None]:
        """Locks the run if it lacks a product, and can take it. Products of any other run are temporary."""
        lacks_one = any(
            options == OWN_PRODUCT and product.is_wanted() and not self._is_fresh(STAGES[name], self.folder)
            for (name, options), product in self._products.items()
        )
        is_archived = (self.folder.stage_record("ingest") or {}).get("version", 0) < _INGEST_WITH_PRODUCTS
        with ExitStack() as stack:
            if lacks_one and not is_archived and os.access(self.folder.root, os.W_OK):
                # Another command may be running its stages.
                with suppress(UsageError, ResourceError):
                    stack.enter_context(self.folder.lock(is_brief=True))
                    self.is_locked = True
            yield
            self.is_locked = False


@contextmanager
def open_executor(
    run: Path, jobs: int, address: str | None, offered_jobs: Callable[[], int] | None = None
) -> Iterator[tuple[Executor, Scheduler]]:
    """The workers for `--jobs` or `--scheduler`, and the scheduler of the tasks that share them."""
    local = GrowingExecutor(offered_jobs) if offered_jobs else local_executor(jobs)
    with (
        Scheduler(is_parallel=jobs > 1 or address is not None) as scheduler,
        DaskExecutor(address, run) if address else local as executor,
    ):
        yield executor, scheduler


@contextmanager
def lock_run(
    folder: RunFolder,
    configuration: Configuration,
    jobs: int,
    address: str | None,
    *,
    is_brief: bool = False,
    offered_jobs: Callable[[], int] | None = None,
) -> Iterator[RunPlan]:
    """An empty plan for a run folder, which stays locked during the `with` block."""
    with (
        folder.lock(is_brief=is_brief),
        temporary_folder(folder.root / STATE_FOLDER) as scratch,
        open_executor(folder.root, jobs, address, offered_jobs) as (executor, scheduler),
    ):
        plan = RunPlan(folder, configuration, executor, scheduler, scratch)
        plan.is_locked = True
        yield plan
        folder.digests.save()


def _summarize_stage(stage: str, record: Mapping[str, Any], *, is_brief: bool) -> str:
    """The line for the record of a stage, of any version."""
    summary: str = record.get("summary", "")
    if not is_brief:
        return summary
    try:
        return _LINES[stage].format_map(record)
    except (KeyError, TypeError):
        return summary.partition("; ")[0].partition(", ")[0]


class _TemporaryRun(RunFolder):
    """Stages run in it as in any run folder. They read the results of `base`, which stays as it is."""

    def __init__(self, base: RunFolder, scratch: Path) -> None:
        super().__init__(base.root, shows_unused=base.shows_unused)
        self.digests = base.digests
        self.manifest = {"stages": {}} | base.manifest
        self._base = base
        self._scratch = scratch
        self._outputs: dict[str, Path] = {}

    def output_path(self, name: str) -> Path:
        """As `RunFolder.output_path`."""
        return self._outputs.get(name) or self._base.output_path(name)

    @property
    def cleaned(self) -> Sequence[str]:
        """As `RunFolder.cleaned`."""
        return [name for name in self._base.cleaned if name not in self._outputs]

    def commit(self, stage: str, work: Path, record: dict[str, Any]) -> list[Path]:
        """Records the outputs where they are."""
        self._outputs |= {name: work / output_name(name) for name in record["outputs"]}
        self.manifest = self.manifest | {"stages": self.manifest["stages"] | {stage: record}}
        return []

    def _work_folder(self, stage: str, key: str) -> Path:
        return self._scratch / f"{stage}-{key[:16]}"

"""`epitransfer run` runs all stages of a workflow, `epitransfer STAGE RUN` one of them."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.errors import EpiTransferError, UnusableMapError, UsageError, quote
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.core.terminal import BRIEF_PIPES, VERBOSE, is_brief, show
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import gap_fields, result_fields
from epitransfer.stages.commands.export import (
    add_exports,
    check_export_crs,
    check_exports,
    describe_earlier_deliveries,
    list_due_exports,
)
from epitransfer.stages.commands.export_requests import Export
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.commands.summary import log_reasons, suggest_next, summarize_run
from epitransfer.stages.engine.config import (
    Configuration,
    Sections,
    WorkflowSource,
    absolute_paths,
    load_workflow,
    parse_overrides,
)
from epitransfer.stages.engine.delivery import Clearance, judge_delivery, judge_map
from epitransfer.stages.engine.registry import CONFIG_MODELS, OPTIONAL_STAGES, STAGES, list_judged_stages
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import (
    REPORTED_ERRORS,
    check_sections,
    resolve_settings,
    resolve_workflow,
    run_stages,
    select_stages,
    stage_states,
    store_configuration,
    stored_sections,
    write_report,
)
from epitransfer.stages.engine.workflow_edits import read_edits, read_source

Run = Annotated[Path, typer.Argument(help="Run folder.")]
Overrides = Annotated[
    list[str] | None,
    typer.Option(
        "--set", metavar="KEY=VALUE", help="Set a configuration key, for example depth.max_range_m=80; repeatable."
    ),
]
Jobs = Annotated[
    int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
]
Device = Annotated[
    str | None,
    typer.Option(metavar="DEVICE", help="Device for neural networks: auto, cpu, cuda or mps (match.device)."),
]
Scheduler = Annotated[str | None, typer.Option(metavar="ADDRESS", help="Address of a Dask scheduler to run on.")]
Brief = Annotated[bool, typer.Option("--brief", help="Give a file or a pipe the short lines of a terminal.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print the results as one JSON object.")]
Photos = Annotated[list[str] | None, typer.Option(help="Photo folder, if there is no workflow file; repeatable.")]
Logs = Annotated[list[str] | None, typer.Option(help="Flight log, PPK positions or bag; repeatable.")]
Bags = Annotated[list[str] | None, typer.Option(help="Bag with images and poses; repeatable.")]
Videos = Annotated[list[str] | None, typer.Option(help="DJI video with its .SRT file in the same folder; repeatable.")]
CameraFile = Annotated[str | None, typer.Option(help="Camera calibration file (YAML) for all images.")]

# With --verbose, a run repeats the results of these stages.
_SUMMARY_STAGES = ("score", "report")


@dataclass(frozen=True, slots=True)
class RunResult:
    """What a workflow has done, for the command, Python and the season."""

    records: Mapping[str, Any]  # of its stages
    exports: Sequence[Export]
    clearance: Clearance


def run(
    workflow: Annotated[
        Path | None, typer.Argument(help="Workflow file (TOML); default: the workflow stored in --out.")
    ] = None,
    out: Annotated[Path, typer.Option(help="Run folder; an existing run continues.")] = Path("run"),
    set_: Overrides = None,
    first: Annotated[
        str | None, typer.Option("--from", metavar="STAGE", help="Start with this stage, even if it is up to date.")
    ] = None,
    last: Annotated[str | None, typer.Option("--to", metavar="STAGE", help="Stop after this stage.")] = None,
    jobs: Jobs = None,
    device: Device = None,
    scheduler: Scheduler = None,
    photos: Photos = None,
    logs: Logs = None,
    bags: Bags = None,
    videos: Videos = None,
    camera: CameraFile = None,
    lidar: Annotated[str | None, typer.Option(help="LiDAR tiles to compare the depths with.")] = None,
    as_json: AsJson = False,
    dense: Annotated[bool, typer.Option("--dense", help="Also compute depth maps and dense points.")] = False,
    strict: Strict = True,
    reference: Annotated[
        str | None,
        typer.Option(metavar="TILES", help="LiDAR tiles to tie the map to; the blocks that are left out score it."),
    ] = None,
    brief: Brief = False,
) -> None:
    """Runs every stage that has a section in the workflow and is not up to date."""
    BRIEF_PIPES.set(brief)
    folder = RunFolder(out)
    result = run_workflow(
        folder, workflow, named_inputs(photos, logs, bags, videos, camera), parse_command_line(set_, device),
        lidar=lidar, dense=dense, first=first, last=last, jobs=choose_jobs(jobs), scheduler=scheduler,
        strict=strict, reference=reference,
    )  # fmt: skip
    records, exports = result.records, result.exports
    judgement, acceptance = result.clearance.judgement, result.clearance.acceptance
    answer = describe_accuracy(folder.manifest["stages"], acceptance) if judgement else ""
    if as_json:
        typer.echo(
            format_json(
                {
                    "run": str(folder.root),
                    **result_fields(judgement),
                    "accuracy": answer,
                    "assessment": assess(folder.facts).to_json() if judgement else None,
                    "gaps": gap_fields(judgement),
                    "stages": {name: record["summary"] for name, record in records.items()},
                    **({"exports": {str(one.path): one.summary for one in exports}} if exports else {}),
                }
            )
        )
    else:
        lines = [records[name]["summary"] for name in _SUMMARY_STAGES if name in records]
        lines = lines or [record["summary"] for record in records.values()][-1:]
        if VERBOSE.is_set() or not (answer or is_brief()):
            show(f"{folder.root}: {'; '.join(lines)}")
        for export in exports:
            show(f"{export.path}: {export.summary}")
        if answer:
            log_reasons(folder)
            show(summarize_run(folder, suggest_next(folder, records, has_exports=bool(exports)), acceptance))
    if exports and judgement and judgement.caution:
        say(f"warning: {judgement.caution}")
    result.clearance.require()


def run_workflow(
    folder: RunFolder,
    workflow: Path | None,
    sources: Mapping[str, Any],
    overrides: list[tuple[str, Sections]],
    *,
    lidar: str | None,
    dense: bool,
    first: str | None,
    last: str | None,
    jobs: int,
    scheduler: str | None,
    strict: bool = True,
    reference: str | None = None,
    offered_jobs: Callable[[], int] | None = None,
    card: str = "",
) -> RunResult:
    """Runs a workflow file or the stored one; in a new run folder, the default workflow for `sources`.

    The caller shows the result, and then raises its refusal. `offered_jobs` is that of `GrowingExecutor`,
    and `card` that of `WorkflowSource`.
    """
    base, source = _read_base(workflow, sources, folder, card)
    by_hand: list[tuple[str, Sections]] = [*overrides, ("default", {"dense": {}} if dense else {})]
    if lidar:
        by_hand.insert(0, ("command line", absolute_paths({"score": {"lidar": lidar}}, CONFIG_MODELS, Path.cwd())))
    if reference:
        by_hand.insert(0, ("command line", _tie_sections(reference, lidar, [*base, *by_hand])))
    configuration = replace(resolve_settings([*base, *by_hand], (source or folder.source).file), source=source)
    if "ingest" not in configuration.sections:
        raise UsageError(
            "E-RUN-07",
            "the workflow has no [ingest] section",
            where=str(workflow),
            hint='add [ingest] with photos = "FOLDER"',
        )
    first = first and first.lower()
    names = select_stages(configuration, first, last and last.lower())
    check_sections(folder, configuration, names)
    has_exports = last is None and "export" in configuration.sections
    requests = check_exports(folder, configuration) if has_exports else []
    preflight = partial(check_export_crs, requests, configuration) if has_exports else None
    done: dict[Path, Export] = {}
    with _reporting_stop(folder, configuration):
        records = run_stages(
            folder, configuration, names, jobs=jobs, scheduler=scheduler, forced=first, preflight=preflight,
            products=[one.product for one in requests], offered_jobs=offered_jobs,
            has_due_exports=lambda: bool(requests and list_due_exports(folder, configuration)),
            add_exports=partial(add_exports, requests, done, strict=strict) if requests else None,
        )  # fmt: skip
    for text in describe_earlier_deliveries(folder):
        say(f"warning: {text}")
    clearance = _judge_stages(folder, configuration, records, strict=strict, has_exports=bool(requests))
    if isinstance(clearance.refusal, UnusableMapError) and last is None and "report" not in records:
        # Its own error must not hide why the map is refused.
        with suppress(EpiTransferError):
            records |= write_report(folder, configuration, jobs)
    return RunResult(records, [done[one.to] for one in requests if one.to in done], clearance)


@contextmanager
def _reporting_stop(folder: RunFolder, configuration: Configuration) -> Iterator[None]:
    """Writes the report of a run that has read its inputs and then stopped, and names it in the error."""
    try:
        yield
    except REPORTED_ERRORS as error:
        stop = folder.stop
        is_read = stop and (stop.stage != "ingest" or folder.find_unfinished("ingest", "timeline"))
        if stop and is_read and stop == RunStop.of(stop.stage, error):
            # Its own error must not hide that of the run.
            with suppress(EpiTransferError, OSError):
                write_report(folder, configuration, jobs=1)
                error.report = str(folder.output_path("report") / "index.html")
        raise


def _judge_stages(
    folder: RunFolder, configuration: Configuration, records: Mapping[str, Any], *, strict: bool, has_exports: bool
) -> Clearance:
    """Judges as far as the stages with these records have come: the points and the score of a later one are older."""
    order = list(STAGES)
    reached = order[: 1 + max(map(order.index, records))]
    if "fuse" not in reached:
        return Clearance()
    if list_judged_stages(configuration)[-1] not in reached:
        sections = {name: section for name, section in configuration.sections.items() if name != "accept"}
        configuration = replace(configuration, sections=sections)
    return judge_delivery(folder, configuration, strict=strict, must_be_fresh=has_exports)


def _tie_sections(reference: str, lidar: str | None, layers: list[tuple[str, Sections]]) -> Sections:
    """The settings of --reference. What the layers say of these tiles holds for both the tie and the score."""
    sections = absolute_paths(
        {"refine": {"reference": reference}, "score": {"lidar": reference}}, CONFIG_MODELS, Path.cwd()
    )
    tie, score = dict(sections["refine"]), dict(sections["score"])
    if lidar:
        return {"refine": tie}
    given = {key: value for _, layer in layers for name in sections for key, value in layer.get(name, {}).items()}
    for what in ("crs", "height_datum", "kind", "classes", "sigma_m"):
        if (value := given.get(f"reference_{what}") or given.get(f"lidar_{what}")) is not None:
            tie[f"reference_{what}"] = score[f"lidar_{what}"] = value
    return {"refine": tie, "score": score}


def configure(
    run: Annotated[Path, typer.Argument(help="Run folder; it is created if it is missing.")],
    workflow: Annotated[Path, typer.Option(help="Workflow file (TOML).")],
    set_: Overrides = None,
) -> None:
    """Stores a workflow in a run folder, for the commands of the stages; runs nothing."""
    configuration = resolve_workflow(workflow, parse_command_line(set_))
    folder = RunFolder(run)
    with folder.lock():
        store_configuration(folder, configuration)
    typer.echo(
        f"note: the settings are in manifest.json; to run all stages: epitransfer run --out {quote(run)}", err=True
    )


def named_inputs(photos: Photos, logs: Logs, bags: Bags, videos: Videos, camera: CameraFile) -> dict[str, Any]:
    """The settings of ingest that the options name."""
    folders = photos[0] if photos and len(photos) == 1 else photos
    options = {"photos": folders, "logs": logs, "bags": bags, "videos": videos, "camera": camera}
    return {key: value for key, value in options.items() if value}


def parse_command_line(set_: list[str] | None, device: str | None = None) -> list[tuple[str, Sections]]:
    """The layers of `--set` and `--device`."""
    chosen: Sections = {} if device is None else {"match": {"device": device}}
    return [("command line", parse_overrides(set_ or [], CONFIG_MODELS)), ("command line", chosen)]


def _read_base(
    workflow: Path | None, given: Mapping[str, Any], folder: RunFolder, card: str
) -> tuple[list[tuple[str, Sections]], WorkflowSource | None]:
    """The layers below those of `--set`, and the source, if a workflow file has something new to say."""
    if workflow is not None:
        if workflow.suffix.lower() != ".toml":
            raise UsageError(
                "E-RUN-12",
                "not a workflow file",
                found=str(workflow),
                expected="a .toml file",
                hint="without a workflow file, use options: --photos DIR --logs FILE",
            )
        if clash := next(iter(given), None):
            raise UsageError(
                "E-RUN-08",
                f"--{clash} cannot be combined with a workflow file",
                found=str(workflow),
                hint=f"--set ingest.{clash}=PATH",
            )
        return [(workflow.name, load_workflow(workflow, CONFIG_MODELS))], read_source(workflow, card)
    if not folder.workflow:
        return [("command line", absolute_paths(_default_sections(given), CONFIG_MODELS, Path.cwd()))], None
    stored = stored_sections(folder)
    source, edits = (None, []) if folder.source.card else read_edits(folder)
    if source and edits:
        say(f"note: the run takes the edits of {source.file}")
    if given and (kept := _list_other_settings(stored, given)):
        say(f"note: the run keeps its settings {', '.join(kept)}. To take one back, add: --set {kept[0]}=none")
    named = absolute_paths({"ingest": dict(given)}, CONFIG_MODELS, Path.cwd())
    return [("run folder", stored), *edits, ("command line", named)], source if edits else None


def _list_other_settings(stored: Sections, given: Mapping[str, Any]) -> list[str]:
    named = {f"ingest.{key}" for key in given}
    keys = (f"{name}.{key}" for name, section in stored.items() for key in section)
    return [key for key in keys if key not in named]


def _default_sections(given: Mapping[str, Any]) -> Sections:
    """The workflow for sources that are given as options."""
    if not given.keys() & {"photos", "bags", "videos"}:
        raise UsageError(
            "E-RUN-09",
            "nothing to run",
            found="only --logs" if "logs" in given else "",
            expected="WORKFLOW.toml, --photos DIR, --bags FILE, --videos FILE, or an existing run",
            hint="epitransfer run --help",
        )
    return {name: dict(given) if name == "ingest" else {} for name in STAGES if name not in OPTIONAL_STAGES}


def ingest(
    run: Run,
    workflow: Annotated[Path | None, typer.Option(help="Workflow file; it is stored in the run folder.")] = None,
    photos: Photos = None,
    logs: Logs = None,
    bags: Bags = None,
    videos: Videos = None,
    camera: CameraFile = None,
    set_: Overrides = None,
    jobs: Jobs = None,
    scheduler: Scheduler = None,
    as_json: AsJson = False,
) -> None:
    """Runs ingest with a workflow file, the options, or the configuration stored in the run folder."""
    folder = RunFolder(run)
    given = named_inputs(photos, logs, bags, videos, camera)
    named = "command line", absolute_paths({"ingest": given}, CONFIG_MODELS, Path.cwd())
    by_hand = [named, *parse_command_line(set_)]
    if workflow is not None:
        configuration = resolve_workflow(workflow, by_hand)
    elif folder.workflow or not given:
        configuration = _resolve_stored("ingest", run, by_hand)
    else:
        configuration = resolve_settings([("default", _default_sections(given)), *by_hand])
    _run_stage("ingest", folder, configuration, jobs, scheduler, as_json=as_json)


def match(
    run: Run,
    set_: Overrides = None,
    jobs: Jobs = None,
    device: Device = None,
    scheduler: Scheduler = None,
    as_json: AsJson = False,
) -> None:
    """Runs match with the configuration stored in the run folder."""
    configuration = _resolve_stored("match", run, parse_command_line(set_, device))
    _run_stage("match", RunFolder(run), configuration, jobs, scheduler, as_json=as_json)


def _stage_command(name: str) -> Callable[..., None]:
    def command(
        run: Run, set_: Overrides = None, jobs: Jobs = None, scheduler: Scheduler = None, as_json: AsJson = False
    ) -> None:
        _run_stage(
            name, RunFolder(run), _resolve_stored(name, run, parse_command_line(set_)), jobs, scheduler, as_json=as_json
        )

    command.__doc__ = f"Runs {name} with the configuration stored in the run folder."
    return command


def _resolve_stored(name: str, run: Path, command_line: list[tuple[str, Sections]]) -> Configuration:
    """A stage without a section in the stored workflow runs with its defaults."""
    folder = RunFolder(run)
    stored = "run folder", stored_sections(folder)
    return resolve_settings([("default", {name: {}}), stored, *command_line], folder.source.file)


def _run_stage(
    name: str,
    folder: RunFolder,
    configuration: Configuration,
    jobs: int | None,
    scheduler: str | None,
    *,
    as_json: bool,
) -> None:
    if name not in configuration.sections:
        raise UsageError(
            "E-CONFIG-04", f"{name} cannot run without its section",
            hint=f"epitransfer run --out {quote(folder.root)} --set {name}=none",
        )  # fmt: skip
    before = judge_map(folder), assess(folder.facts)
    records = run_stages(folder, configuration, [name], jobs=choose_jobs(jobs), scheduler=scheduler, is_brief=True)
    feeds_report = name in OPTIONAL_STAGES and "report" in configuration.sections
    if feeds_report and stage_states(folder, configuration)["report"].status == "stale":
        typer.echo(f"note: the report is out of date; update it: epitransfer run --out {quote(folder.root)}", err=True)
    if as_json:
        typer.echo(format_json(_stage_result(folder, name, records[name])))
    elif not is_brief():
        show(records[name]["summary"])
    if (judgement := judge_map(folder)) and (judgement, assess(folder.facts)) != before:
        log_reasons(folder)
        show(summarize_run(folder, acceptance=judgement.acceptance), sys.stderr)


def _stage_result(folder: RunFolder, name: str, record: Mapping[str, Any]) -> dict[str, Any]:
    """The record of a stage, and the content of its JSON outputs by file name."""
    files = sorted(file for output in record["outputs"] for file in folder.output_path(output).glob("*.json"))
    keys = ("summary", "items", "facts", "warnings", "seconds", "peak_memory_mib")
    return {
        "run": str(folder.root),
        "stage": name,
        **{key: record[key] for key in keys},
        **{file.stem: json.loads(file.read_text(encoding="utf-8")) for file in files},
    }


pair, refine, depth, fuse, dense, score, sensitivity, report = (
    _stage_command(name) for name in ("pair", "refine", "depth", "fuse", "dense", "score", "sensitivity", "report")
)
surface, terrain, classes, orthophoto, mesh = map(_stage_command, PRODUCTS)

"""The settings of a run, the state of its stages, and the run of a workflow."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import (
    EmptyResultError,
    EpiTransferError,
    InputError,
    MissingInformationError,
    TooManyFailuresError,
    UsageError,
    quote,
    run_checks,
)
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.progress import list_first, say
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.core.workers.executors import import_quickly
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.stages.engine.changes import Cause, list_changes
from epitransfer.stages.engine.config import (
    WHOLE_SECTION,
    Configuration,
    Sections,
    absolute_paths,
    load_workflow,
    resolve_configuration,
)
from epitransfer.stages.engine.estimates import Workload
from epitransfer.stages.engine.migrations.earlier_settings import mend_stored_limits, translate_settings
from epitransfer.stages.engine.migrations.wrong_results import describe_wrong_results
from epitransfer.stages.engine.missing_sources import (
    check_pairs_can_be_matched,
    check_photos,
    check_sources,
)
from epitransfer.stages.engine.plan import RunPlan, fit_stage, lock_run
from epitransfer.stages.engine.registry import (
    CONFIG_MODELS,
    OPTIONAL_STAGES,
    STAGES,
    list_needs,
    list_tested_products,
    with_product_sections,
)
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import StageState, stage_state
from epitransfer.stages.engine.stage_keys import read_setting_parts
from epitransfer.stages.engine.workflow_edits import read_source

REPORTED_ERRORS = (InputError, MissingInformationError, EmptyResultError)
"""Those that the flight causes, and so may show in its report."""
_FORMAT_1_WORKFLOW = "workflow.toml"
_READ_WORKING_COPIES = ("match", "depth", "dense")
# No other stage needs these sections.
_REMOVABLE = tuple(name for name in CONFIG_MODELS if name in (*OPTIONAL_STAGES, "report") or name not in STAGES)


def stored_sections(folder: RunFolder) -> Sections:
    """The configuration stored in a run folder."""
    if not folder.workflow:
        raise UsageError(
            "E-RUN-04",
            "not a run folder",
            where=str(folder.root),
            expected="a folder that EpiTransfer created",
            hint="check the path, or create one: epitransfer run --photos DIR --out RUN",
        )
    if folder.manifest["schema"] == 1 and (file := folder.root / _FORMAT_1_WORKFLOW).is_file():
        return load_workflow(file, CONFIG_MODELS)
    return mend_stored_limits(folder.workflow)


def resolve_settings(layers: Iterable[tuple[str, Sections]], workflow_file: Path | str = "") -> Configuration:
    """Merges and validates layers of settings; says what became of those of earlier versions."""
    translated = []
    for origin, given in layers:
        for name in (name for name, section in given.items() if WHOLE_SECTION in section and name not in _REMOVABLE):
            raise UsageError(
                "E-CONFIG-04", f"the section [{name}] cannot be taken back", where=origin,
                expected=", ".join(_REMOVABLE), hint=f"take back one of its settings: --set {name}.KEY=none",
            )  # fmt: skip
        sections, notes = translate_settings(given)
        for note in notes:
            say(f"note: {note} ({origin})")
        translated.append((origin, sections))
    configuration = resolve_configuration(translated, CONFIG_MODELS)
    added: list[tuple[str, Sections]] = [("default", {name: {}}) for name in list_tested_products(configuration)]
    added += _locate_matcher(configuration, workflow_file)
    return resolve_configuration([*translated, *added], CONFIG_MODELS) if added else configuration


def _locate_matcher(configuration: Configuration, workflow_file: Path | str) -> list[tuple[str, Sections]]:
    """The layer for a matcher that lies beside the workflow file, but was named from another folder."""
    user = configuration.sections["match"].user_function if "match" in configuration.sections else None
    folder = Path(workflow_file).resolve().parent
    if not (user and workflow_file) or user.lies_in(user.folder) or not user.lies_in(folder):
        return []
    return [(configuration.origins["match.matcher"], {"match": {"matcher": str(folder / user.name)}})]


def resolve_workflow(file: Path, by_hand: Iterable[tuple[str, Sections]] = ()) -> Configuration:
    """The settings of a workflow file, with those that a command gives beside it."""
    configuration = resolve_settings([(file.name, load_workflow(file, CONFIG_MODELS)), *by_hand], file)
    return replace(configuration, source=read_source(file))


def store_configuration(folder: RunFolder, configuration: Configuration) -> None:
    """Stores the settings in a locked folder. For format 1, replacing the manifest is the whole migration."""
    migrates = folder.manifest["schema"] == 1
    if configuration.source and (dropped := ", ".join(_list_dropped(folder, configuration))):
        name = Path(configuration.source.file).name
        hint = f"To keep these, add them to {name}"
        say(f"warning: {name} replaces what was set by hand; no longer set: {dropped}. {hint}")
    was_unused = folder.unused_stages
    folder.save_workflow(configuration.overrides, configuration.source)
    if configuration.source or folder.unused_stages != was_unused:
        note_unused(folder)
    if migrates:
        say(f"note: the settings are now in manifest.json; the run's {_FORMAT_1_WORKFLOW} is not read again")


def note_unused(folder: RunFolder) -> None:
    """Names the results that the workflow of a run does not use."""
    for name in folder.unused_stages:
        if folder.output_path(STAGES[name].outputs[0]).exists():
            say(f"note: the workflow has no [{name}], so its results stay in the run folder, and are not used")


def stored_configuration(folder: RunFolder) -> Configuration:
    """The resolved configuration stored in a run folder."""
    return resolve_configuration([("run folder", translate_settings(stored_sections(folder))[0])], CONFIG_MODELS)


def find_configuration(folder: RunFolder) -> Configuration:
    """The same; an empty one for a run that was cut down to its points."""
    return stored_configuration(folder) if folder.workflow else Configuration({}, {}, {})


def temperature_settings(configuration: Configuration) -> TemperatureConfig:
    """The section `[temperature]`, or its defaults."""
    return configuration.sections.get("temperature") or TemperatureConfig()


def stage_states(folder: RunFolder, configuration: Configuration) -> dict[str, StageState]:
    """The state of each stage that is configured, or whose results a later workflow left in place."""
    states = _configured_states(folder, configuration, needs_sources=True)
    for name in STAGES.keys() - states.keys():
        view = RunFolder(folder.root, shows_unused=True) if name in folder.unused_stages else folder
        if (record := view.stage_record(name)) and record["version"] == STAGES[name].version:
            added = _add_stage(configuration, name, record)
            states[name] = _configured_states(view, added, name, needs_sources=True)[name]
    return {name: states[name] for name in STAGES if name in states}


def _add_stage(configuration: Configuration, name: str, record: Mapping[str, Any]) -> Configuration:
    """The configuration with one more stage, set as when it ran; a product as an export would make it."""
    used = {} if name in PRODUCTS else {key: entry["value"] for key, entry in record["config"].items()}
    sections = {other: dict(section) for other, section in configuration.overrides.items()} | {name: used}
    return resolve_configuration([("run folder", sections)], CONFIG_MODELS)


def _configured_states(
    folder: RunFolder, configuration: Configuration, last: str = "report", *, needs_sources: bool = False
) -> dict[str, StageState]:
    """The state of each configured stage up to `last`; a stage that needs a stale one is stale.

    With `needs_sources`, so is one that `run` would refuse because its files are gone. A product outlives them.
    """
    states: dict[str, StageState] = {}
    waits_for: dict[str, str] = {}  # by stage: the first one that must run, which may be the stage itself
    order = list(STAGES)
    complete = with_product_sections(configuration)
    for name in order[: order.index(last) + 1]:
        # The report and the other products run those that they stand on, also if the workflow does not name them.
        is_base = name == "surface" or (name == "terrain" and "classes" in configuration.sections)
        if name not in configuration.sections and not (is_base and folder.stage_record(name)):
            continue
        state = stage_state(
            fit_stage(name, folder), folder, complete, needs_sources=needs_sources and name not in PRODUCTS
        )
        first = next((waits_for[one] for one in list_needs(name) if one in waits_for), "")
        if state.status == "fresh" and name in folder.uncommitted_stages:
            # The next command completes the commit, and so replaces the results that look fresh.
            state = replace(state, status="stale", reason="a run was stopped while it replaced the results")
        if state.status == "fresh" and first:
            state = replace(state, status="stale", reason=f"{first} must run first")
        if state.status != "fresh":
            waits_for[name] = first or name
        states[name] = state
    return states


def note_earlier_version(folder: RunFolder, stage: str, table: str) -> None:
    """Says if a result is from an earlier version, and what that version could get wrong."""
    records = folder.manifest.get("stages", {})
    if stage in records and records[stage]["version"] < STAGES[stage].version:
        say(f"note: the {table} are from an earlier version of EpiTransfer, and are used as they are")
    if stage == "fuse":
        for text in describe_wrong_results(records):
            say(f"warning: {text}")


def describe_staleness(folder: RunFolder, stage: str, table: str) -> str:
    """Why a result no longer fits its inputs and settings. Empty if it fits, or this version did not make it."""
    record = folder.stage_record(stage)
    if record is None or record["version"] < STAGES[stage].version:
        return ""
    configuration, update = stored_configuration(folder), f"epitransfer run --out {quote(folder.root)}"
    if stage not in configuration.sections:
        # A later workflow left the stage out, but its results are still there.
        configuration = _add_stage(configuration, stage, record)
        update = f"epitransfer {stage} {quote(folder.root)}"
    state = _configured_states(folder, configuration, stage)[stage]
    reason = state.reason or describe_edits(folder, configuration)
    return reason and f"the {table} are out of date ({reason}); update them: {update}"


def describe_edits(folder: RunFolder, configuration: Configuration) -> str:
    """What the workflow file of a run has, and its stored settings lack; empty if they agree."""
    edits = list_changes(folder, configuration, (), {Cause.WORKFLOW_FILE})
    return f"changed: {list_first([edit.name for edit in edits])}" if edits else ""


def select_stages(configuration: Configuration, first: str | None, last: str | None) -> list[str]:
    """The stages of a workflow from `first` to `last`."""
    names = [name for name in STAGES if name in configuration.sections]
    for name in (first, last):
        if name is not None and name not in names:
            raise UsageError(
                "E-RUN-05",
                f"the workflow has no stage {name}",
                expected=", ".join(names),
                hint=f"add a section [{name}] to the workflow file" if name in STAGES else "choose one of these stages",
            )
    begin = names.index(first) if first else 0
    end = names.index(last) + 1 if last else len(names)
    if begin >= end:
        raise UsageError(
            "E-RUN-11",
            f"--from {first} comes after --to {last}",
            expected=", ".join(names),
            hint=f"--from {last} --to {first}",
        )
    return names[begin:end]


def check_sections(folder: RunFolder, configuration: Configuration, names: Sequence[str]) -> None:
    """Raises a UsageError if these stages need one that is not in the workflow.

    Only a run that continues its stored workflow may take that one's earlier results instead.
    """
    needed = {table for name in names for table in STAGES[name].inputs if table not in STAGES[name].optional_inputs}
    if "accept" in configuration.sections:
        needed.add("points")
    makers = (name for name in STAGES if name not in PRODUCTS and needed & {*STAGES[name].outputs})
    present = {*configuration.sections, *(() if configuration.source else folder.manifest.get("stages", ()))}
    if missing := [name for name in makers if name not in present]:
        raise UsageError(
            "E-RUN-05", "the workflow lacks a stage that later ones need",
            hint=f"add these lines to the workflow file: {' '.join(f'[{name}]' for name in missing)}",
        )  # fmt: skip


def run_stages(
    folder: RunFolder,
    configuration: Configuration,
    names: Sequence[str],
    *,
    jobs: int,
    scheduler: str | None = None,
    forced: str | None = None,
    preflight: Callable[[Mapping[str, Any]], None] | None = None,
    products: Sequence[str] = (),
    add_exports: Callable[[RunPlan], None] | None = None,
    is_brief: bool = False,
    offered_jobs: Callable[[], int] | None = None,
    has_due_exports: Callable[[], bool] = lambda: False,
) -> dict[str, Any]:
    """Runs stages that are not up to date, and `forced`; returns the record of each stage.

    `preflight` gets the facts of ingest, to check what follows the stages before the long ones start.
    `add_exports` adds tasks that run beside the stages. The remaining time includes the export of `products`.
    `is_brief` is that of `RunFolder.lock`, and `offered_jobs` that of `GrowingExecutor`.
    """
    names = _with_placing_stages(folder, configuration, names)
    remade = _list_remade_stages(folder, configuration, names, forced, has_due_exports=has_due_exports)
    names = [name for name in STAGES if name in names or name in remade - PRODUCTS.keys()]
    _check_before_changes(folder, configuration, names, forced)
    check = partial(_check_later_stages, folder, configuration, names, preflight)

    def before(name: str) -> None:
        plan.forecast.workload = Workload(
            _count_photos(folder, configuration, name), jobs=offered_jobs() if offered_jobs else jobs
        )

    last_reader = next((name for name in reversed(_READ_WORKING_COPIES) if name in names), None)

    def after(name: str) -> None:
        if plan.forecast.workload.photos and name == last_reader:
            import_quickly("epitransfer.pipeline.inputs.images.cache").remove_working_copies(folder.cache)
        if name == "ingest":
            check(plan.records[name]["facts"])

    with lock_run(folder, configuration, jobs, scheduler, is_brief=is_brief, offered_jobs=offered_jobs) as plan:
        stored = folder.workflow
        store_configuration(folder, configuration)
        stale = _stale_before(folder, configuration, names)
        plan.check_later_stages = check
        plan.exported = products
        plan.has_stale_inputs = bool(stale)
        plan.remade = remade
        for name in names:
            plan.add_stage(name, is_forced=name == forced, before=partial(before, name), after=partial(after, name))
        if add_exports:
            add_exports(plan)
        with _keeping_stop(plan, names), _restoring_settings(folder, stored, names):
            if "ingest" not in names and (ingested := folder.stage_record("ingest")):
                check(ingested["facts"])
            plan.run()
        if stale:
            say(f"warning: {stale}")
    records = {name: plan.records[name] for name in STAGES if name in plan.records}
    if error := find_failures(records, plan.configuration):
        raise error
    return records


def remake_matches(folder: RunFolder, jobs: int) -> None:
    """Writes the matches again if `clean --intermediate` has deleted them, and if they would be the same."""
    if "matches" in folder.cleaned:
        configuration = stored_configuration(folder)
        if _configured_states(folder, configuration, "match", needs_sources=True)["match"].status == "fresh":
            run_stages(folder, configuration, ["match"], jobs=jobs, is_brief=True)


def write_report(folder: RunFolder, configuration: Configuration, jobs: int) -> dict[str, Any]:
    """Runs the stage `report`, also if the workflow does not name it, and returns its record. The workflow stays."""
    sections = {"report": {}, **{name: dict(section) for name, section in configuration.overrides.items()}}
    complete = replace(resolve_configuration([("run folder", sections)], CONFIG_MODELS), source=configuration.source)
    with lock_run(folder, complete, jobs, None) as plan:
        plan.add_stage("report")
        plan.run()
    return {"report": plan.records["report"]}


@contextmanager
def _keeping_stop(plan: RunPlan, names: Sequence[str]) -> Iterator[None]:
    """Keeps for the report why one of these stages could not work on its inputs."""
    if measuring := [name for name in names if name not in (*PRODUCTS, "report")]:
        plan.folder.save_stop(None)
    try:
        yield
    except REPORTED_ERRORS as error:
        if failed := next((name for name in measuring if name not in plan.records), None):
            plan.folder.save_stop(RunStop.of(failed, error))
        raise


@contextmanager
def _restoring_settings(folder: RunFolder, stored: Sections, names: Sequence[str]) -> Iterator[None]:
    """A setting that a product refuses is not kept: it would stop the exports, which take no settings."""
    try:
        yield
    except UsageError:
        if stored and all(name in PRODUCTS for name in names):
            folder.save_workflow(stored)
        raise


def _with_placing_stages(folder: RunFolder, configuration: Configuration, names: Sequence[str]) -> Sequence[str]:
    """The stages, after the earlier ones if ingest must place the photos by other control points or lengths."""
    if "ingest" in names or "refine" not in names or "ingest" not in configuration.sections:
        return names
    used = (folder.stage_record("ingest") or {}).get("parts", {})
    now = read_setting_parts(STAGES["ingest"], folder, configuration)
    if not (changed := [name.removeprefix("setting ") for name, value in now.items() if used[name] != value]):
        return names
    earlier = select_stages(configuration, None, names[0])[:-1]
    say(f"note: these photos are placed by {', '.join(changed)}, so the earlier stages run again: {', '.join(earlier)}")
    return [*earlier, *names]


def _list_remade_stages(
    folder: RunFolder,
    configuration: Configuration,
    names: Sequence[str],
    forced: str | None,
    *,
    has_due_exports: Callable[[], bool],
) -> set[str]:
    """The stages whose outputs `clean --intermediate` has deleted, and that these stages or the exports need again."""
    cleaned = {name for name, stage in STAGES.items() if {*stage.outputs} & {*folder.cleaned}}
    if not cleaned:
        return set()
    states = _configured_states(folder, configuration, needs_sources=True)
    due = {name for name in names if name == forced or states[name].status != "fresh"}
    # The user has asked for the outputs of a single stage, or for the tables of the last one.
    remade = cleaned & {*names[-1:]} if len(names) == 1 or names[-1] not in PRODUCTS else set()
    if due or has_due_exports():
        remade |= cleaned & PRODUCTS.keys()
        # A new orthophoto renews the report, although that is fresh now.
        due |= {"report"} & {*names}
    for name in reversed(STAGES):
        read = {*STAGES[name].inputs} & {*folder.cleaned} if name in due | remade else set()
        for writer in (writer for writer in cleaned if read & {*STAGES[writer].outputs}):
            # The report does without the matches, rather than replace those of the map by others.
            if name != "report" or writer not in states or states[writer].status == "fresh":
                remade.add(writer)
    return remade


def _count_photos(folder: RunFolder, configuration: Configuration, stage: str) -> int:
    """The photos of the flight, when a stage starts. Those of bags and videos are known only after ingest."""
    ingest = configuration.sections["ingest"] if stage == "ingest" else None
    if isinstance(ingest, IngestConfig):
        # The stage reports a missing folder, together with its other problems.
        with suppress(EpiTransferError):
            return len(ingest.photo_files())
    return int((folder.stage_record("ingest") or {}).get("items", {}).get("total", 0))


def _stale_before(folder: RunFolder, configuration: Configuration, names: Sequence[str]) -> str:
    """Why the inputs of the first of these stages no longer fit their sources or settings; empty if they do."""
    # The plan makes the products that a stage stands on, but not the other results.
    needs = [name for name in list_needs(names[0]) if name not in PRODUCTS] if names else []
    made = [name for name in needs if name in configuration.sections]
    states = _configured_states(folder, configuration, made[-1]) if made else {}
    stale = (name for name in reversed(made) if states[name].status != "fresh")
    return next(filter(None, (describe_staleness(folder, name, f"results of {name}") for name in stale)), "")


def _check_before_changes(
    folder: RunFolder, configuration: Configuration, names: Sequence[str], forced: str | None
) -> None:
    """Refuses a run that would replace some results and then stop, because its sources are gone."""
    needy = (name for name in names if name == forced or not _outlives_sources(folder, configuration, names, name))
    checks = [partial(check_sources, folder, configuration, name) for name in needy]
    # The points take their colours from the previews, as long as the cache has them.
    lacks_colours = "fuse" in names and not (folder.cache / "previews").is_dir()
    if "ingest" not in names and ("match" in names or lacks_colours or forced in ("orthophoto", "mesh")):
        checks.append(partial(check_photos, folder))
    if "match" in names and "pair" not in names:
        checks.append(partial(check_pairs_can_be_matched, folder))
    run_checks(*checks)


def _outlives_sources(folder: RunFolder, configuration: Configuration, names: Sequence[str], name: str) -> bool:
    """Whether one of these stages is a product that need not run, although the files of its settings are gone."""
    if name not in PRODUCTS or not (missing := configuration.sections[name].find_missing_sources()):
        return False
    if not missing.items() <= folder.workflow.get(name, {}).items():
        # A path that this command gives must exist.
        return False
    earlier = [one for one in names[: names.index(name)] if one not in PRODUCTS]
    bases = [one for one in list_needs(name) if one in PRODUCTS]
    complete = with_product_sections(configuration)
    return all(stage_state(STAGES[one], folder, complete).status == "fresh" for one in (*earlier, *bases, name))


def _check_later_stages(
    folder: RunFolder,
    configuration: Configuration,
    names: Sequence[str],
    preflight: Callable[[Mapping[str, Any]], None] | None,
    facts: Mapping[str, Any],
) -> None:
    """Raises one error with the problems of all stages that may run, before the long ones start."""
    # While ingest is running, the later stages still look fresh.
    stored = folder.stage_record("ingest") or {}
    may_run = any(
        key != stored.get("place") and digest_json(value) != digest_json(stored.get("facts", {}).get(key))
        for key, value in facts.items()
    )
    checks = []
    for stage in (fit_stage(name, folder) for name in names if name != "ingest"):
        may_run = may_run or stage_state(stage, folder, configuration).status != "fresh"
        if may_run and stage.preflight:
            checks.append(partial(stage.preflight, configuration.sections[stage.name], configuration.value, facts))
    run_checks(*checks, *([partial(preflight, facts)] if preflight else []))


def find_failures(records: Mapping[str, Any], configuration: Configuration) -> TooManyFailuresError | None:
    """The error for the first stage in which more items have failed than its section allows."""
    # Another stage may finish meanwhile.
    for name, record in dict(records).items():
        total, failed = record["items"]["total"], record["items"]["failed"]
        allowed = configuration.sections[name].max_failed_share
        if total and failed / total > allowed:
            return TooManyFailuresError(
                "E-RUN-06",
                f"{name}: too many photos or pairs failed; the run is otherwise complete",
                found=f"{failed} of {total} failed",
                expected=f"at most {allowed:.0%}",
                hint=f"the warnings say why; to see them again: epitransfer run --out RUN --from {name} --to {name}"
                if failed == total
                else f"see the report: epitransfer report RUN; to accept this: --set {name}.max_failed_share=1",
            )
    return None


def _list_dropped(folder: RunFolder, configuration: Configuration) -> Iterator[str]:
    """The stored settings that a workflow file replaces. What the user has edited in the file needs no warning."""
    stored, _ = translate_settings(folder.workflow)
    source = folder.source
    typed = folder.manifest.get("source", {}).get("sections", {}) if source.typed is None else source.typed
    of_file = absolute_paths(typed, CONFIG_MODELS, Path(source.file).parent)
    kept = json.loads(json.dumps(configuration.overrides, default=str))
    for name, section in stored.items():
        if not section and name not in kept and name not in of_file:
            yield f"[{name}]"
        for key, value in section.items():
            new_value = kept.get(name, {}).get(key)
            is_given_again = new_value is not None and configuration.is_by_hand(f"{name}.{key}")
            if not is_given_again and value not in (new_value, of_file.get(name, {}).get(key)):
                yield f"{name}.{key}={json.dumps(value)}"

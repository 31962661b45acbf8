"""Runs a stage: checks whether it is up to date, checks its inputs, and commits its outputs."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import (
    EpiTransferError,
    InputError,
    UsageError,
    quote,
)
from epitransfer.pipeline.core.files.digests import FileDigests, digest_json
from epitransfer.pipeline.core.files.tables import check_table_files, open_parquet, parquet_files
from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.flight_label import MAP_STAGES, list_inputs
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.versions import installed_versions
from epitransfer.pipeline.core.workers.executors import Executor, release_freed_memory
from epitransfer.pipeline.core.workers.machine import MemoryWatch
from epitransfer.schemas import TABLES
from epitransfer.stages.engine.changes import Cause, Change, list_changes
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.lineage import (
    find_deleted,
    find_outdated,
    find_producer,
    is_optional,
    needs_stage,
    outdated_error,
    update_command,
)
from epitransfer.stages.engine.run_folder import DATASETS, RunFolder, output_name
from epitransfer.stages.engine.stage import Context, Stage
from epitransfer.stages.engine.stage_keys import list_key_parts, read_setting_parts

# A source that is gone changes no result, and a stage cannot take up an edit of the workflow file by itself.
_NEED_RUN = frozenset(Cause) - {Cause.GONE, Cause.WORKFLOW_FILE}


@dataclass(frozen=True, slots=True)
class StageState:
    """Whether the outputs of a stage are up to date."""

    status: str  # "fresh", "stale", "missing", or "failed" when the last attempt with this key ended in an error
    reason: str  # the changed keys or inputs, or the error; empty when fresh
    key: str  # digest of `key_parts`
    key_parts: Mapping[str, Any]  # everything the outputs depend on


def stage_state(
    stage: Stage, folder: RunFolder, configuration: Configuration, *, needs_sources: bool = False
) -> StageState:
    """Whether a stage must run. With `needs_sources`, it is also stale if its source files are gone."""
    parts = list_key_parts(stage, folder, configuration, find_deleted(stage, folder))
    key = digest_json(parts)
    failure = folder.failure_file(stage.name, key)
    if failure.exists():
        return StageState("failed", failure.read_text(encoding="utf-8").splitlines()[0], key, parts)
    if folder.stage_record(stage.name) is None:
        return StageState("missing", "never run", key, parts)
    causes = _NEED_RUN | {Cause.GONE} if needs_sources else _NEED_RUN
    changes = list_changes(folder, configuration, [stage], causes, {stage.name: parts})
    reason = _explain(stage, folder, changes)
    return StageState("stale" if reason else "fresh", reason, key, parts)


def _explain(stage: Stage, folder: RunFolder, changes: Sequence[Change]) -> str:
    """The weightiest of the changes; empty without any."""
    if folder.manifest["stages"][stage.name]["version"] != stage.version:
        return changes[0].name
    if names := [change.name for change in changes if change.cause not in (Cause.GONE, Cause.DAMAGED)]:
        return f"changed: {', '.join(names)}"
    if any(change.cause is Cause.DAMAGED for change in changes):
        return "an output is missing or was changed"
    return f"changed: sources; gone: {', '.join(change.name for change in changes)}" if changes else ""


def damaged_table_error(folder: RunFolder, stage: str, name: str, file: Path) -> InputError:
    """The error for a file of a table that is not as its stage wrote it."""
    return InputError(
        "E-RUN-14", f"the table {name} is damaged or was changed", where=str(file),
        hint=f"write it again: epitransfer {stage} {quote(folder.root)}",
    )  # fmt: skip


def _check_input(folder: RunFolder, name: str) -> None:
    """Checks that a table is exactly what its stage wrote."""
    written, path = find_producer(folder, name), folder.output_path(name)
    if written is not None:
        stage, entry = written
        if changed := folder.changed_file(name, entry):
            raise damaged_table_error(folder, stage, name, changed)
        files = parquet_files(path)
        foreign = [file for file in files if file.name not in entry.get("files", [file.name])]
        if foreign:
            raise UsageError(
                "E-RUN-15",
                f"the folder {name} contains a file that EpiTransfer did not write",
                where=str(foreign[0]),
                hint="move this file out of the run folder",
            )
        # The stage has given all files one schema.
        path = next(iter(files), path)
    check_table_files(path, name)


def _check_inputs(stage: Stage, folder: RunFolder, outdated: Mapping[str, list[str]]) -> None:
    """Checks that the tables that a stage needs are there, unchanged, and belong together."""
    for name, changed in outdated.items():
        if needs_stage(stage, folder, name):
            raise outdated_error(folder, name, changed, stage.name)
    left_out = {table for name in outdated for table in folder.manifest["stages"][name]["outputs"]}
    # Datasets without a schema (images, sweeps) may be missing.
    for name in (name for name in stage.inputs if name.rstrip("/") in TABLES and name not in left_out):
        if not folder.output_path(name).exists():
            if name in stage.optional_inputs:
                continue
            raise InputError(
                "E-RUN-02",
                f"{stage.name} cannot run: the table {name} is missing",
                where=str(folder.output_path(name)),
                expected="the table of an earlier stage",
                hint=f"run the earlier stages first: epitransfer run --out {quote(folder.root)} --to {stage.name}",
            )
        _check_input(folder, name.rstrip("/"))


def run_stage(
    stage: Stage,
    folder: RunFolder,
    configuration: Configuration,
    executor: Executor,
    reporter: ProgressReporter,
    later_checks: Callable[[Mapping[str, Any]], None] | None = None,
) -> dict[str, Any]:
    """Runs one stage, commits its outputs and returns its record. After an error the previous outputs stay."""
    state = stage_state(stage, folder, configuration)
    outdated = find_outdated(stage, folder, configuration)
    _check_inputs(stage, folder, outdated)
    work = folder.create_work_folder(stage.name, state.key)
    context = Context(
        stage,
        folder,
        configuration,
        executor,
        reporter,
        work,
        is_repeated=state.status == "fresh",
        later_checks=later_checks,
        left_out=frozenset(outdated),
        key_parts=state.key_parts,
    )
    for name in outdated:
        context.warn(f"the results of {name} are out of date and not used; update them: {update_command(folder, name)}")
    for name in dict.fromkeys(find_deleted(stage, folder).values()):
        if name in folder.workflow and name not in outdated and is_optional(stage, folder, name):
            command = f"epitransfer {name} {quote(folder.root)}"
            context.warn(f"the results of {name} were deleted and are not used; make them again: {command}")
    for name in stage.outputs:
        if output_name(name) in DATASETS:
            (work / output_name(name)).mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    failure = folder.failure_file(stage.name, state.key)
    failure.unlink(missing_ok=True)
    try:
        with MemoryWatch() as memory:
            summary = context.label(stage.run(configuration.sections[stage.name], context))
    except EpiTransferError as error:
        _note_failure(failure, error)
        raise
    # The next stage needs other sizes.
    release_freed_memory()
    outputs = {name: _output_entry(folder.digests, work, name) for name in stage.outputs}
    seconds = time.monotonic() - began
    earlier = read_setting_parts(stage, folder, configuration)
    parts = {name: value for name, value in state.key_parts.items() if name not in earlier} | context.read_settings
    record = {
        "version": stage.version,
        "summary": summary,
        "key": digest_json(parts),
        "parts": parts,
        "config": {
            key: {"value": value, "from": configuration.origins[f"{stage.name}.{key}"]}
            for key, value in configuration.sections[stage.name].model_dump(mode="json").items()
        },
        "outputs": outputs,
        "items": context.items,
        "facts": context.recorded_facts,
        "place": stage.source_folder[0] if stage.source_folder else None,
        "warnings": context.warnings,
        "finished": datetime.now(UTC).isoformat(timespec="seconds"),
        "seconds": round(seconds, 3),
        "timing": context.clock.to_json(seconds),
        "peak_memory_mib": memory.peak_mib,
        "versions": installed_versions(),
    }
    if stage.name in MAP_STAGES:
        record["inputs"] = list_inputs(configuration.sections[stage.name].list_labelled_files(), folder.digests)
    # Else the commit waits until these files are on disk too.
    shutil.rmtree(context.scratch, ignore_errors=True)
    moved = folder.commit(stage.name, work, record)
    for path in moved:
        reporter.print_message(f"warning: a file that you added or changed was moved to {path}")
    if context.refusal:
        _note_failure(failure, context.refusal)
        raise context.refusal
    return record


def _note_failure(file: Path, error: EpiTransferError) -> None:
    with suppress(OSError):
        file.parent.mkdir(exist_ok=True)
        write_whole(file, f"{error}\n".encode(errors="backslashreplace"))


def _output_entry(digests: FileDigests, work: Path, name: str) -> dict[str, Any]:
    path = work / output_name(name)
    if not path.exists():
        raise InputError("E-RUN-03", f"{name} was not written; this is a bug, please report it", where=str(path))
    if path.is_dir():
        files = digests.digest_tree(path)
        entry: dict[str, Any] = {"sha256": digest_json(list(files.items())), "files": files}
    else:
        entry = {"sha256": digests.digest(path)}
    entry["bytes"] = sum(
        file.stat().st_size for file in (path.rglob("*") if path.is_dir() else [path]) if file.is_file()
    )
    schema = TABLES.get(name.rstrip("/"))
    if schema is not None:
        entry["rows"] = 0
        for file in parquet_files(path):
            with open_parquet(file) as stored:
                schema.check_schema(stored.schema_arrow)
                entry["rows"] += stored.metadata.num_rows
        entry["table_version"] = schema.version
    return entry

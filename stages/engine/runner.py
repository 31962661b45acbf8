"""Runs a stage: checks whether it is up to date, checks its inputs, and commits its outputs."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from epitransfer.pipeline.core.errors import (
    EpiTransferError,
    InputError,
    MissingDependencyError,
    ResourceError,
    UsageError,
    quote,
)
from epitransfer.pipeline.core.files.digests import FileDigests, digest_json
from epitransfer.pipeline.core.files.tables import check_table_files, parquet_files
from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.flight_label import MAP_STAGES, list_inputs, list_origins
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.stage_records import MISSING, digest_facts
from epitransfer.pipeline.core.versions import installed_versions
from epitransfer.pipeline.core.workers.executors import Executor, release_freed_memory
from epitransfer.pipeline.core.workers.machine import MemoryWatch
from epitransfer.schemas import TABLES
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.lineage import (
    FOR_LATER_STAGES,
    find_deleted,
    find_outdated,
    find_producer,
    is_optional,
    names_same_files,
    needs_stage,
    outdated_error,
    setting_for_key,
    update_command,
)
from epitransfer.stages.engine.run_folder import DATASETS, RunFolder, output_name
from epitransfer.stages.engine.stage import Context, Stage, read_setting_part

# Keys that do not change the outputs: a stage stays fresh when they change.
IGNORED_KEYS = frozenset({"max_failed_share"})
# Fields of a record that depend on the machine, not on the outputs.
PERFORMANCE_FIELDS = frozenset({"finished", "seconds", "timing", "peak_memory_mib", "versions", "checksum"})
_SOURCE_PARTS = ("sources", "place of the sources")


@dataclass(frozen=True, slots=True)
class StageState:
    """Whether the outputs of a stage are up to date."""

    status: str  # "fresh", "stale", "missing", or "failed" when the last attempt with this key ended in an error
    reason: str  # the changed keys or inputs, or the error; empty when fresh
    key: str  # digest of `key_parts`
    key_parts: Mapping[str, Any]  # everything the outputs depend on


def stage_state(stage: Stage, folder: RunFolder, configuration: Configuration) -> StageState:
    """Compares configuration and inputs of a stage with those of its last run."""
    deleted = find_deleted(stage, folder)
    parts = _key_parts(stage, folder, configuration, deleted)
    key = digest_json(parts)
    record = folder.stage_record(stage.name)
    failure = folder.failure_file(stage.name, key)
    if failure.exists():
        return StageState("failed", failure.read_text(encoding="utf-8").splitlines()[0], key, parts)
    if record is None:
        return StageState("missing", "never run", key, parts)
    if record["version"] != stage.version:
        when = "an earlier" if record["version"] < stage.version else "a later"
        return StageState(
            "stale", f"written by {when} version (stage version {record['version']}, now {stage.version})", key, parts
        )
    changed = _list_changed_parts(stage, folder, configuration, parts)
    # A finished result outlives inputs that were deleted, as long as the workflow would make them again.
    dropped = {name: writer for name, writer in deleted.items() if writer not in configuration.sections}
    if changed and dropped != deleted:
        as_written = _key_parts(stage, folder, configuration, dropped)
        changed = min(changed, _list_changed_parts(stage, folder, configuration, as_written), key=len)
    if changed:
        return StageState("stale", "changed: " + ", ".join(changed), key, parts)
    if not folder.is_intact(record):
        return StageState("stale", "an output is missing or was changed", key, parts)
    return StageState("fresh", "", key, parts)


def _list_changed_parts(
    stage: Stage, folder: RunFolder, configuration: Configuration, parts: Mapping[str, Any]
) -> list[str]:
    """The parts of a key that differ from those of the stage's last run."""
    record = folder.manifest["stages"][stage.name]
    used = record["parts"]
    # The keys of earlier versions include the settings for later stages.
    compared = {name: value for name, value in used.items() if name in FOR_LATER_STAGES} | dict(parts)
    # They lack newer settings, which change nothing until they are set.
    newer = _list_defaults(stage, configuration) | {name for name, value in compared.items() if value is None}
    # Those of their products lack the facts, which were written with tables that they do have.
    newer |= {f"facts of {name}" for name in stage.reads_facts}
    compared = {name: value for name, value in compared.items() if name in used or name not in newer}
    if record["key"] == digest_json(compared):
        return []
    changed = sorted(name for name in {*compared, *used} if compared.get(name) != used.get(name))
    # An input that is left out only follows from the other changes.
    return [name for name in changed if not _is_only_left_out(folder, record, parts, name)] or changed or ["the key"]


def _list_defaults(stage: Stage, configuration: Configuration) -> set[str]:
    config = configuration.sections[stage.name]
    fields = type(config).model_fields
    return {f"{stage.name}.{name}" for name, info in fields.items() if getattr(config, name) == info.default}


def _is_only_left_out(folder: RunFolder, record: Mapping[str, Any], parts: Mapping[str, Any], name: str) -> bool:
    written = find_producer(folder, name)
    return parts.get(name) == MISSING and written is not None and written[1]["sha256"] == record["parts"].get(name)


def configuration_key_parts(stage: Stage, folder: RunFolder, configuration: Configuration) -> dict[str, Any]:
    """The version, configuration keys and source files that the outputs of a stage depend on."""
    config = configuration.sections[stage.name]
    digests = folder.digests
    parts: dict[str, Any] = {"stage version": stage.version}
    for name, info in type(config).model_fields.items():
        if name in IGNORED_KEYS or f"{stage.name}.{name}" in FOR_LATER_STAGES:
            continue
        # Source files count by content, below: moving a folder changes nothing.
        if not is_path_field(info) or isinstance(value := getattr(config, name), int | float):
            parts[f"{stage.name}.{name}"] = config.model_dump(mode="json")[name]
        elif isinstance(value, tuple) and (rows := [item for item in value if not isinstance(item, str)]):
            parts[f"{stage.name}.{name}"] = rows
    parts |= read_setting_parts(stage, folder, configuration)
    for key in stage.reads_settings:
        parts[key] = setting_for_key(configuration, key, digests)
    parts |= digest_sources(stage, folder, config)
    # Through JSON, so that it compares equal with the stored record.
    return json.loads(json.dumps(parts, default=str))


def digest_sources(stage: Stage, folder: RunFolder, config: StageConfig) -> dict[str, Any]:
    """The digest and the place of the source files. Those that are gone count as unchanged."""
    record = folder.stage_record(stage.name)
    known = {name: value for name, value in (record or {}).get("parts", {}).items() if name in _SOURCE_PARTS}
    parts: dict[str, Any] = {}
    try:
        sources = config.source_files()
        if stage.source_folder:
            parts["place of the sources"] = stage.source_folder[1](config)
        if sources:
            parts["sources"] = folder.digests.digest_all(sources)
    except (MissingDependencyError, ResourceError) as error:
        # So do missing weights, and storage that does not answer.
        return parts | {"sources": error.message} | known
    except InputError as error:
        # `status` must work without the source files; running the stage reports the missing file.
        parts["sources"] = error.message
    if record and parts != known and names_same_files(record, config) and config.find_missing_sources():
        return known
    return parts


def read_setting_parts(stage: Stage, folder: RunFolder, configuration: Configuration) -> dict[str, Any]:
    """The present values of those `Stage.may_read_settings` that the last run of a stage has read."""
    known, parts = (folder.stage_record(stage.name) or {}).get("parts", {}), {}
    for key in stage.may_read_settings:
        if (name := f"setting {key}") in known:
            # Files that are gone count as unchanged: their own stage reports them.
            parts[name] = known[name]
            with suppress(ResourceError, InputError):
                _, value = read_setting_part(configuration, key, folder.digests)
                parts[name] = known[name] if isinstance(value, list) and MISSING in value else value
    return parts


def predict_key(stage: Stage, folder: RunFolder, configuration: Configuration, planned: Mapping[Stage, str]) -> str:
    """Changes with all that a stage would read, and is the same before and after it has run.

    `planned` are the stages that it waits for, each with such a key. This stands for their outputs and facts.
    """
    parts = _key_parts(stage, folder, configuration, find_deleted(stage, folder))
    for earlier, key in planned.items():
        parts |= dict.fromkeys((*earlier.outputs, f"facts of {earlier.name}"), key)
    unread = (read_setting_part(configuration, key, folder.digests) for key in stage.may_read_settings)
    return digest_json(dict(unread) | parts)


def _key_parts(
    stage: Stage, folder: RunFolder, configuration: Configuration, absent: Mapping[str, str]
) -> dict[str, Any]:
    """All that the outputs depend on, if the stage does without the inputs that are `absent` or out of date."""
    parts = configuration_key_parts(stage, folder, configuration)
    outdated = find_outdated(stage, folder, configuration)
    left_out = {name for name in outdated if not needs_stage(stage, folder, name)}
    left_out |= {name for name in absent.values() if is_optional(stage, folder, name)}
    for upstream in stage.reads_facts:
        record = None if upstream in left_out else folder.stage_record(upstream)
        parts[f"facts of {upstream}"] = digest_facts(record) if record else MISSING
    if stage.reads_origins:
        origins = list_origins(folder.manifest.get("stages", {}), stage.reads_origins)
        parts["settings or inputs of earlier stages"] = digest_json(origins)
    for upstream in stage.reads_records:
        earlier = folder.stage_record(upstream) or {}
        parts[f"record of {upstream}"] = digest_json(
            {key: value for key, value in earlier.items() if key not in PERFORMANCE_FIELDS}
        )
    if stage.reads_stop and folder.stop:
        parts["error of the run"] = digest_json(asdict(folder.stop))
    for name in stage.inputs:
        written = find_producer(folder, name)
        is_used = written and written[0] not in left_out and name not in absent
        parts[name] = str(written[1]["sha256"]) if written and is_used else MISSING
    return parts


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
        foreign = [file for file in parquet_files(path) if file.name not in entry.get("files", [file.name])]
        if foreign:
            raise UsageError(
                "E-RUN-15",
                f"the folder {name} contains a file that EpiTransfer did not write",
                where=str(foreign[0]),
                hint="move this file out of the run folder",
            )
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
        tables = parquet_files(path)
        for file in tables:
            # Extension types (the geometry) are compared by their storage type.
            schema.check_schema(pq.ParquetFile(file, arrow_extensions_enabled=False).schema_arrow)
        entry["rows"] = sum(pq.read_metadata(file).num_rows for file in tables)
        entry["table_version"] = schema.version
    return entry

"""Lists what has changed since the results of a run were made. Running, `status` and delivering filter this list."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.stage_records import MISSING, replaced_inputs
from epitransfer.stages.engine.config import Configuration, resolve_configuration
from epitransfer.stages.engine.lineage import FOR_LATER_STAGES, find_deleted, find_producer, names_same_files
from epitransfer.stages.engine.migrations.earlier_settings import translate_settings
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Stage
from epitransfer.stages.engine.stage_keys import PLACE, SOURCES, list_key_parts
from epitransfer.stages.engine.workflow_edits import list_edited_settings

_Record = Mapping[str, Any]


class Cause(StrEnum):
    """The kinds of change."""

    VERSION = "version"  # of the stage, or of a default
    SETTING = "setting"
    WORKFLOW_FILE = "workflow file"  # it has an edit that the stored settings lack
    SOURCE = "source"  # the files that the settings name
    UPSTREAM = "upstream"  # a table, a fact or a setting of another stage
    GONE = "gone"  # source files
    DAMAGED = "damaged"  # an output is not as it was written, or is missing without `clean --intermediate`


@dataclass(frozen=True, slots=True)
class Change:
    """One difference between the record of a stage and the present."""

    section: str  # the stage; for an edit of the workflow file, any section
    cause: Cause
    name: str  # of the setting, the file or the table
    outdates: bool = False  # whether the result is no longer that of the user's inputs and settings


def list_changes(
    folder: RunFolder,
    configuration: Configuration,
    stages: Iterable[Stage],
    causes: Collection[Cause],
    key_parts: Mapping[str, _Record] | None = None,
) -> list[Change]:
    """The changes for those of the stages that have run, and for the workflow file.

    Only these `causes` are looked for, because some need the digests of large files. A caller that has the
    `key_parts` of a stage gives them by its name, so that its sources are not listed again.
    """
    changes: list[Change] = []
    # A configuration with a source of its own replaces the stored one, and its file.
    if Cause.WORKFLOW_FILE in causes and configuration.source in (None, folder.source):
        edited = list_edited_settings(folder)
        changes += [Change(key.partition(".")[0], Cause.WORKFLOW_FILE, name, outdates=True) for key, name in edited]
    for stage in (stage for stage in stages if folder.stage_record(stage.name)):
        changes += _compare_key(stage, folder, configuration, (key_parts or {}).get(stage.name))
        if Cause.GONE in causes:
            missing = configuration.sections[stage.name].find_missing_sources()
            changes += [Change(stage.name, Cause.GONE, key) for key in missing]
        if Cause.DAMAGED in causes:
            changes += _compare_outputs(stage, folder)
    return [change for change in changes if change.cause in causes]


def _compare_outputs(stage: Stage, folder: RunFolder) -> Iterator[Change]:
    for name, entry in folder.manifest["stages"][stage.name]["outputs"].items():
        if name not in folder.cleaned and folder.changed_file(name, entry):
            yield Change(stage.name, Cause.DAMAGED, name)


def _compare_key(
    stage: Stage, folder: RunFolder, configuration: Configuration, parts: _Record | None
) -> Iterator[Change]:
    records = folder.manifest["stages"]
    record = records[stage.name]
    config = configuration.sections[stage.name]
    deleted = find_deleted(stage, folder)
    parts = parts or list_key_parts(stage, folder, configuration, deleted)
    changed = _list_changed_parts(stage, folder, config, parts)
    # A finished result outlives inputs that were deleted, as long as the workflow would make them again.
    dropped = {name: writer for name, writer in deleted.items() if writer not in configuration.sections}
    if changed and dropped != deleted:
        as_written = list_key_parts(stage, folder, configuration, dropped)
        changed = min(changed, _list_changed_parts(stage, folder, config, as_written), key=len)

    if record["version"] != stage.version:
        when = "an earlier" if record["version"] < stage.version else "a later"
        written = f"written by {when} version (stage version {record['version']}, now {stage.version})"
        yield Change(stage.name, Cause.VERSION, written)
    edited_files = _list_edited_files(record, config, folder)
    if edited_files and SOURCES not in changed and not config.find_missing_sources():
        # The digest of all sources is the same, so another file has had that name.
        edited_files = []
    yield from (Change(stage.name, Cause.SOURCE, name, outdates=True) for name in edited_files)
    for name in changed:
        section, _, key = name.partition(".")
        if name in (SOURCES, PLACE):
            is_lost = isinstance(parts.get(SOURCES), str) and names_same_files(record, config)
            if not edited_files:
                yield Change(stage.name, Cause.SOURCE, name, outdates=name == SOURCES and not is_lost)
        elif name in FOR_LATER_STAGES:
            yield Change(stage.name, Cause.SETTING, name, outdates=stage.name == "fuse" and name in record["parts"])
        elif section == stage.name and key in type(config).model_fields:
            is_set = _was_set_otherwise(stage, record, config, key)
            yield Change(stage.name, Cause.SETTING if is_set else Cause.VERSION, name, outdates=is_set)
        elif name != "stage version":
            yield Change(stage.name, Cause.UPSTREAM, name, outdates=name in replaced_inputs(records, stage.name))


def _list_changed_parts(stage: Stage, folder: RunFolder, config: StageConfig, parts: Mapping[str, Any]) -> list[str]:
    """The parts of a key that differ from those of the stage's last run."""
    record = folder.manifest["stages"][stage.name]
    used = record["parts"]
    # The keys of earlier versions include the settings for later stages.
    compared = {name: value for name, value in used.items() if name in FOR_LATER_STAGES} | dict(parts)
    # Those keys lack newer settings, which change nothing until they are set.
    fields = type(config).model_fields
    newer = {f"{stage.name}.{name}" for name, field in fields.items() if getattr(config, name) == field.default}
    newer |= {name for name, value in compared.items() if value is None}
    # Old product keys lack the digest of the facts, which were written with tables that the keys do have.
    newer |= {f"facts of {name}" for name in stage.reads_facts}
    compared = {name: value for name, value in compared.items() if name in used or name not in newer}
    if record["key"] == digest_json(compared):
        return []
    changed = sorted(name for name in {*compared, *used} if compared.get(name) != used.get(name))
    # An input that is left out only follows from the other changes.
    return [name for name in changed if not _is_only_left_out(folder, record, parts, name)] or changed or ["the key"]


def _is_only_left_out(folder: RunFolder, record: _Record, parts: Mapping[str, Any], name: str) -> bool:
    written = find_producer(folder, name)
    return parts.get(name) == MISSING and written is not None and written[1]["sha256"] == record["parts"].get(name)


def _was_set_otherwise(stage: Stage, record: _Record, config: StageConfig, key: str) -> bool:
    """Whether the user has changed a setting. A new default, or a new way to store the value, is no such change."""
    given = {name: entry["value"] for name, entry in record["config"].items() if entry["from"] != "default"}
    sections, _ = translate_settings({stage.name: given})
    used = resolve_configuration([("run folder", sections)], {stage.name: stage.config}).sections[stage.name]
    then = getattr(used, key)
    now = getattr(config, key)
    if is_path_field(stage.config.model_fields[key]):
        return _drop_paths(then) != _drop_paths(now)
    return bool(then != now)


def _drop_paths(value: Any) -> list[Any]:
    """The numbers of a setting that also takes files."""
    items = value if isinstance(value, tuple) else (value,)
    return [item for item in items if not isinstance(item, str | None)]


def _list_edited_files(record: _Record, config: StageConfig, folder: RunFolder) -> list[str]:
    """Of the files that a setting names directly. These show a change also if other inputs of the stage are gone."""
    used = {(one["name"], one["sha256"]) for one in record.get("inputs", ())}
    names = {name for name, _ in used}
    values = (getattr(config, name) for name, field in type(config).model_fields.items() if is_path_field(field))
    items = (item for value in values for item in (value if isinstance(value, tuple) else (value,)))
    files = [Path(item) for item in items if isinstance(item, str) and Path(item).name in names]
    return [file.name for file in files if file.is_file() and (file.name, folder.digests.digest(file)) not in used]

"""Finds results that do not belong together, from the keys in the records of their stages.

A result whose settings or sources have changed is only stale: it still fits the other results. It is *outdated* when
a stage that it reads has run again with another outcome. Used together, the two would give wrong numbers.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from pathlib import Path, PureWindowsPath
from typing import Any

from epitransfer.pipeline.core.errors import UsageError, quote
from epitransfer.pipeline.core.files.digests import FileDigests
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.stage_records import MISSING, Records, replaced_inputs
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Stage

FOR_LATER_STAGES = frozenset({"ingest.crs", "ingest.flight_id"})
"""Settings that count in the keys of the stages that declare them, not in that of their section."""
_TOWARDS_POINTS = ("ingest", "pair", "match", "refine", "depth", "fuse")


def find_outdated(stage: Stage, folder: RunFolder, configuration: Configuration) -> dict[str, list[str]]:
    """The stages that a stage reads, and that fit neither each other nor its settings; each with what has changed."""
    records = folder.manifest.get("stages", {})
    read = {*stage.reads_facts, *(written[0] for name in stage.inputs if (written := find_producer(folder, name)))}
    shared = {key: setting_for_key(configuration, key, folder.digests) for key in stage.reads_settings}
    chosen = {key: _as_json(value) for key, value in shared.items() if not _is_new_default(records, configuration, key)}
    found: dict[str, list[str]] = {}
    for name in (name for name in records if name in read):
        used = records[name]["parts"]
        changed = [
            *list_misfits(records, name, stage.reads_facts),
            *other_settings(records[name], name, chosen),
            *(key for key in chosen if key.startswith(f"{name}.") and _names_other_file(records, configuration, key)),
            *(table for other in found for table in records[other]["outputs"] if used.get(table, MISSING) != MISSING),
        ]
        if changed:
            found[name] = list(dict.fromkeys(changed))
    return found


def list_finished_stages(folder: RunFolder) -> list[str]:
    """Those from `ingest` towards `fuse` whose results fit each other, up to the one at which the run has stopped."""
    records = folder.manifest.get("stages", {})
    stopped_at = folder.stop.stage if folder.stop else None
    finished = []
    for name in _TOWARDS_POINTS:
        if name == stopped_at or name not in records or replaced_inputs(records, name):
            break
        finished.append(name)
    return finished


def list_misfits(records: Records, stage: str, facts_of: Collection[str] = ()) -> list[str]:
    """As `replaced_inputs`; for `dense`, also the settings in which it differs from the points that it has read."""
    changed = replaced_inputs(records, stage, facts_of)
    if stage == "dense":
        # Earlier versions let dense run with other settings than fuse.
        changed += other_settings(records.get("dense", {}), "dense", records.get("fuse", {}).get("parts", {}))
    return changed


def find_deleted(stage: Stage, folder: RunFolder) -> dict[str, str]:
    """The optional inputs of a stage that were written, and are gone now; each with the stage that wrote it."""
    written = {name: find_producer(folder, name) for name in stage.inputs if name in stage.optional_inputs}
    return {name: one[0] for name, one in written.items() if one and not folder.has_output(name, one[1])}


def _as_json(value: Any) -> Any:
    return json.loads(json.dumps(value, default=str))


def _is_new_default(records: Records, configuration: Configuration, key: str) -> bool:
    """Whether a setting differs from the stored one only because an earlier version had another default."""
    stored = _stored_setting(records, key)
    is_default = stored.get("from") == configuration.origins.get(key, "default") == "default"
    return is_default and stored["value"] != _as_json(configuration.value(key))


def _names_other_file(records: Mapping[str, Any], configuration: Configuration, key: str) -> bool:
    """Whether a setting names another file than when its stage ran, in whose key all files count as one part."""
    section, _, name = key.partition(".")
    config, stored = configuration.sections.get(section), _stored_setting(records, key)
    if config is None or not stored or key in records[section]["parts"]:
        return False
    is_path = is_path_field(type(config).model_fields[name])
    return is_path and _list_names(stored["value"]) != _list_names(getattr(config, name))


def names_same_files(record: Mapping[str, Any], config: StageConfig) -> bool:
    """Whether the settings of a stage name the files that it ran with. These may have moved to other folders."""
    stored = {key: entry["value"] for key, entry in record["config"].items()}
    keys = (key for key, field in type(config).model_fields.items() if is_path_field(field))
    return all(_list_names(stored.get(key)) == _list_names(getattr(config, key)) for key in keys)


def _list_names(paths: Any) -> list[str]:
    items = paths if isinstance(paths, list | tuple) else (paths,)
    return [PureWindowsPath(item).name for item in items if isinstance(item, str)]


def _stored_setting(records: Mapping[str, Any], key: str) -> Mapping[str, Any]:
    section, _, name = key.partition(".")
    return records.get(section, {}).get("config", {}).get(name, {})


def needs_stage(stage: Stage, folder: RunFolder, earlier: str) -> bool:
    """Whether a stage cannot do without the results of an earlier one."""
    if is_optional(stage, folder, earlier):
        return False
    needed = (find_producer(folder, name) for name in stage.inputs if name not in stage.optional_inputs)
    return earlier in stage.reads_facts or any(written and written[0] == earlier for written in needed)


def is_optional(stage: Stage, folder: RunFolder, earlier: str) -> bool:
    """Whether all outputs of an earlier stage are optional inputs. Then its facts are optional too."""
    record = folder.stage_record(earlier)
    return record is not None and record["outputs"].keys() <= {*stage.optional_inputs}


def setting_for_key(configuration: Configuration, key: str, digests: FileDigests) -> Any:
    """A setting of another stage; for a file, its digest."""
    value = configuration.value(key)
    section, _, name = key.partition(".")
    config = configuration.sections.get(section)
    names_file = config is not None and is_path_field(type(config).model_fields[name]) and isinstance(value, str)
    return digests.digest(value) if names_file and Path(value).exists() else value


def find_producer(folder: RunFolder, name: str) -> tuple[str, Mapping[str, Any]] | None:
    """The stage that wrote a table or dataset, and its entry in the record."""
    for stage in folder.manifest.get("stages", {}):
        for output, entry in (folder.stage_record(stage) or {}).get("outputs", {}).items():
            if output.rstrip("/") == name:
                return stage, entry
    return None


def other_settings(record: Mapping[str, Any], stage: str, settings: Mapping[str, Any]) -> list[str]:
    """Those of the settings with which a stage did not run."""
    used = record.get("parts", {})
    own = {key for key in FOR_LATER_STAGES if key.startswith(f"{stage}.")}
    return [key for key, value in settings.items() if "." in key and key not in own and used.get(key, value) != value]


def update_command(folder: RunFolder, stage: str, last: str = "") -> str:
    """The command that brings a stage up to date, and those after it up to `last`."""
    if stage not in folder.workflow:
        return f"epitransfer {stage} {quote(folder.root)}"
    return f"epitransfer run --out {quote(folder.root)}" + (f" --to {last}" if last else "")


def outdated_error(
    folder: RunFolder, stage: str, changed: list[str], last: str = "", kind: type[UsageError] = UsageError
) -> UsageError:
    """The error for a command, or the stage `last`, that needs the results of an outdated stage."""
    return kind(
        "E-RUN-18", f"the results of {stage} are out of date and no longer fit the rest of the run",
        where=str(folder.root), found=f"changed since {stage} ran: {', '.join(changed)}",
        hint=update_command(folder, stage, last),
    )  # fmt: skip

"""Finds the inputs and settings that have changed since a map was made.

Much else makes a stage run again, and leaves its result right: a newer version, a new default, inputs that have moved
or are gone, and tables that were deleted to save space.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.flight_label import MAP_STAGES
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.stages.engine.config import Configuration, resolve_configuration
from epitransfer.stages.engine.lineage import FOR_LATER_STAGES, names_same_files
from epitransfer.stages.engine.migrations.earlier_settings import translate_settings
from epitransfer.stages.engine.registry import CONFIG_MODELS, STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import IGNORED_KEYS, digest_sources

_Record = Mapping[str, Any]


def list_changed_inputs(folder: RunFolder, configuration: Configuration) -> list[str]:
    """The names of the settings and the files, for all stages that the map and its verdict rest on."""
    records = folder.manifest.get("stages", {})
    changed: list[str] = []
    for name in (*MAP_STAGES, "score"):
        # A result of earlier points or poses is not used.
        if name in records and name in configuration.sections and not replaced_inputs(records, name):
            changed += _list_changed_settings(name, records[name], configuration)
            changed += _list_changed_files(name, records[name], configuration.sections[name], folder)
    return list(dict.fromkeys(changed))


def _list_changed_settings(stage: str, record: _Record, configuration: Configuration) -> Iterator[str]:
    config = configuration.sections[stage]
    used = _restore_config(stage, record)
    for name, field in type(config).model_fields.items():
        values = [getattr(one, name) for one in (used, config)]
        if is_path_field(field):
            values = [*map(_drop_paths, values)]
        if values[0] != values[1] and name not in IGNORED_KEYS and f"{stage}.{name}" not in FOR_LATER_STAGES:
            yield f"{stage}.{name}"
    if stage == "fuse":
        for key in sorted(FOR_LATER_STAGES & record["parts"].keys()):
            if record["parts"][key] != configuration.value(key):
                yield key


def _restore_config(stage: str, record: _Record) -> StageConfig:
    """What the user had set when a stage ran, with today's defaults."""
    given = {key: entry["value"] for key, entry in record["config"].items() if entry["from"] != "default"}
    sections, _ = translate_settings({stage: given})
    return resolve_configuration([("run folder", sections)], CONFIG_MODELS).sections[stage]


def _drop_paths(value: Any) -> list[Any]:
    """The numbers of a setting that also takes files."""
    items = value if isinstance(value, tuple) else (value,)
    return [item for item in items if not isinstance(item, str | None)]


def _list_changed_files(stage: str, record: _Record, config: StageConfig, folder: RunFolder) -> list[str]:
    if edited := _list_edited_files(record, config, folder):
        return edited
    sources = digest_sources(STAGES[stage], folder, config).get("sources")
    are_gone = isinstance(sources, str) and names_same_files(record, config)
    return [] if are_gone or sources == record["parts"].get("sources") else [f"the input files of {stage}"]


def _list_edited_files(record: _Record, config: StageConfig, folder: RunFolder) -> list[str]:
    """Of the files that a setting names directly. These show a change also if other inputs of the stage are gone."""
    used = {(one["name"], one["sha256"]) for one in record.get("inputs", ())}
    names = {name for name, _ in used}
    values = (getattr(config, name) for name, field in type(config).model_fields.items() if is_path_field(field))
    items = (item for value in values for item in (value if isinstance(value, tuple) else (value,)))
    files = [Path(item) for item in items if isinstance(item, str) and Path(item).name in names]
    return [file.name for file in files if file.is_file() and (file.name, folder.digests.digest(file)) not in used]

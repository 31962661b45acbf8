"""The key of a stage: all that its outputs depend on."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from epitransfer.pipeline.core.errors import InputError, MissingDependencyError, ResourceError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.flight_label import list_origins
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.stage_records import MISSING, digest_facts
from epitransfer.pipeline.inputs.source_digests import digest_used_sources
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.lineage import (
    FOR_LATER_STAGES,
    find_deleted,
    find_outdated,
    find_producer,
    is_optional,
    names_same_files,
    needs_stage,
    setting_for_key,
)
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Stage, read_setting_part

# Keys that do not change the outputs: a stage stays fresh when they change.
IGNORED_KEYS = frozenset({"max_failed_share"})
# Fields of a record that depend on the machine, not on the outputs.
PERFORMANCE_FIELDS = frozenset({"finished", "seconds", "timing", "peak_memory_mib", "versions", "checksum"})
# The parts of a key that stand for the source files.
SOURCES, PLACE = "sources", "place of the sources"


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
    known = {name: value for name, value in (record or {}).get("parts", {}).items() if name in (SOURCES, PLACE)}
    parts: dict[str, Any] = {}
    try:
        sources = config.source_files()
        if stage.source_folder:
            parts[PLACE] = stage.source_folder[1](config)
        if sources:
            records = folder.manifest.get("stages", {})
            frames = folder.output_path("frames")
            parts[SOURCES] = digest_used_sources(sources, folder.digests, known.get(SOURCES), records, frames)
    except (MissingDependencyError, ResourceError) as error:
        # So do missing weights, and storage that does not answer.
        return parts | {SOURCES: error.message} | known
    except InputError as error:
        # `status` must work without the source files; running the stage reports the missing file.
        parts[SOURCES] = error.message
    if record and parts != known and names_same_files(record, config) and config.find_missing_sources():
        return known
    return parts


def read_setting_parts(stage: Stage, folder: RunFolder, configuration: Configuration) -> dict[str, Any]:
    """The present values of those `Stage.may_read_settings` that the last run of a stage has read."""
    known = (folder.stage_record(stage.name) or {}).get("parts", {})
    parts = {}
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
    parts = list_key_parts(stage, folder, configuration, find_deleted(stage, folder))
    for earlier, key in planned.items():
        parts |= dict.fromkeys((*earlier.outputs, f"facts of {earlier.name}"), key)
    unread = (read_setting_part(configuration, key, folder.digests) for key in stage.may_read_settings)
    return digest_json(dict(unread) | parts)


def list_key_parts(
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

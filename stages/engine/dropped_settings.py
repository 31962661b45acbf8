"""Names the settings that a run loses when a workflow replaces its stored one."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.migrations.earlier_settings import translate_settings
from epitransfer.stages.engine.run_folder import RunFolder


def describe_dropped_settings(folder: RunFolder, configuration: Configuration) -> str:
    """The warning; empty if nothing is lost, or if the configuration continues the stored one."""
    if configuration.source is None:
        return ""
    dropped = ", ".join(_list_dropped(folder, configuration))
    if not dropped:
        return ""
    if configuration.source.file:
        name = Path(configuration.source.file).name
        return f"{name} replaces what was set by hand; no longer set: {dropped}. To keep these, add them to {name}"
    return (
        f"the options replace the stored workflow; no longer set: {dropped}. "
        "To change only a path, use --set ingest.photos=FOLDER instead"
    )


def _list_dropped(folder: RunFolder, configuration: Configuration) -> Iterator[str]:
    is_file = bool(configuration.source and configuration.source.file)
    stored, _ = translate_settings(folder.workflow)
    # What the user has deleted from the file needs no warning.
    of_file = folder.source.sections if is_file else {}
    kept = json.loads(json.dumps(configuration.overrides, default=str))
    for name, section in stored.items():
        if is_file and not section and name not in kept and name not in of_file:
            yield f"[{name}]"
        for key, value in section.items():
            new_value = kept.get(name, {}).get(key)
            is_given_again = new_value is not None and configuration.is_by_hand(f"{name}.{key}")
            if not is_given_again and value not in (new_value, of_file.get(name, {}).get(key)):
                yield f"{name}.{key}={json.dumps(value)}"

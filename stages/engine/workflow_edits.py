"""Finds what the user has edited in the workflow file of a run, since the run has read it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.stages.engine.config import (
    WHOLE_SECTION,
    Sections,
    WorkflowSource,
    absolute_paths,
    load_workflow,
    resolve_configuration,
)
from epitransfer.stages.engine.migrations.earlier_settings import guess_typed, mend_stored_limits, translate_settings
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.run_folder import RunFolder

_Layer = tuple[str, Sections]


def read_source(file: Path, card: str = "") -> WorkflowSource:
    """A workflow file as it is now. For the card of a season, that includes what `cards/NAME.toml` adds."""
    typed = load_workflow(file, CONFIG_MODELS, Path())
    additions = Path(f"{card}.toml")
    if card and additions.is_file():
        for name, section in load_workflow(additions, CONFIG_MODELS, Path()).items():
            typed[name] = typed.get(name, {}) | section
    return WorkflowSource(str(file.resolve()), json.loads(json.dumps(typed, default=str)), card)


def read_edits(folder: RunFolder) -> tuple[WorkflowSource, list[_Layer]]:
    """The present source of a run, and the layers that carry its edits into the stored settings.

    A file that is gone has no edits. Neither has a season for a card that is gone, which it cannot map again.
    """
    stored = folder.source
    file = Path(stored.file)
    if not (file.is_file() and (not stored.card or Path(stored.card).is_dir())):
        return stored, []
    present = read_source(file, stored.card)
    now = present.typed or {}
    then = guess_typed(folder.manifest, now, CONFIG_MODELS) if stored.typed is None else stored.typed
    taken_back: Sections = {name: {WHOLE_SECTION: None} for name in then.keys() - now.keys()}
    given: Sections = {}
    for name, section in now.items():
        before = then.get(name, {})
        keys = [key for key in before | section if before.get(key) != section.get(key)]
        if keys or name not in then:
            # Else a table would be merged with its earlier state.
            taken_back[name] = dict.fromkeys(before.keys() & keys)
            given[name] = {key: section[key] for key in keys if key in section}
    layers = [(file.name, taken_back), (file.name, absolute_paths(given, CONFIG_MODELS, file.parent))]
    return present, layers if taken_back else []


def list_edited_settings(folder: RunFolder) -> Iterator[tuple[str, str]]:
    """The key of each setting or section that an edit changes, with its name for a message."""
    file_name = Path(folder.source.file).name + (" or its card's file" if folder.source.card else "")
    stored = [("run folder", mend_stored_limits(folder.workflow))]
    try:
        present, edits = read_edits(folder)
        yield from _list_corrected_lists(folder, present)
        if not edits:
            return
        then, now = (_resolve(layers) for layers in (stored, [*stored, *edits]))
    except EpiTransferError as error:
        yield "", f"{file_name} ({error.message})"
        return
    for name in CONFIG_MODELS:
        if (name in then) != (name in now):
            yield name, f"[{name}] in {file_name}"
        elif name in now:
            keys = (f"{name}.{key}" for key in now[name] if now[name][key] != then[name][key])
            yield from ((key, f"{key} in {file_name}") for key in keys)


def _list_corrected_lists(folder: RunFolder, source: WorkflowSource) -> Iterator[tuple[str, str]]:
    """A season gives a flight a copy of its rows of a shared list, in a folder with the name of the setting."""
    for section in ("refine", "score") if source.card and Path(source.card).is_dir() else ():
        key = f"{section}.control_points"
        copy = Path(folder.workflow.get(section, {}).get("control_points", ""))
        shared = Path(source.file).parent / str((source.typed or {}).get(section, {}).get("control_points"))
        if copy.parent.name == key and copy.is_file() and shared.is_file():
            used, listed = ({*decode_text(file.read_bytes()).splitlines()} for file in (copy, shared))
            if used - listed - {""}:
                yield key, shared.name


def _resolve(layers: list[_Layer]) -> Sections:
    translated = [(origin, translate_settings(sections)[0]) for origin, sections in layers]
    return {name: dict(config) for name, config in resolve_configuration(translated, CONFIG_MODELS).sections.items()}

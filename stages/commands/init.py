"""`epitransfer init`: writes a workflow for the files in a folder, and a Makefile."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import resources
from itertools import filterfalse
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import InputError, quote
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workflow_hints import format_workflow_line, format_workflow_paths
from epitransfer.pipeline.inputs.readers.files import (
    IMAGE_SUFFIXES,
    RASTER_SUFFIXES,
    TILE_SUFFIXES,
    as_list,
    find_files,
    is_url,
)
from epitransfer.stages.commands.folder_inputs import SECTION_OF_INPUT, SINGLE_INPUTS, find_flight_inputs, find_inputs
from epitransfer.stages.commands.seasons.layout import is_season, read_first_workflow
from epitransfer.stages.engine.workflow import resolve_workflow

_WORKFLOW, _MAKEFILE, _IGNORED = "flight.toml", "Makefile", ".gitignore"
_RESULTS_OF_FLIGHT = ("/run/",)
_RESULTS_OF_SEASON = ("/runs/", "/deliveries/", "/dataset/", "/dataset-*/", "/flights.csv", "/flights.parquet")
_SUFFIXES = {"photos": IMAGE_SUFFIXES, "lidar": (*TILE_SUFFIXES, *RASTER_SUFFIXES)}
_ACCEPT = """
# What a delivery needs. A map that fails gets its report but no files, and `make` fails.
# [accept]
# verdict = "good"
# horizontal_m = 0.1
# vertical_m = 0.1
# within_m = 0.05
# coverage = 0.8
# measured = true"""
_MOUNT = """\
# For a camera without a gimbal; the lever arm leads forward, right and down to it:
# mount = { pitch_deg = -90, lever_arm_m = [0, 0, 0] }"""


def command(folder: Annotated[Path, typer.Argument(help="Folder with the files of one flight.")] = Path()) -> None:
    """Writes a workflow, a Makefile and a .gitignore, where they are missing.

    A folder with `cards/` gets those of a season. A workflow stays as it is; the lines for inputs that it does
    not name are printed.
    """
    if is_season(folder):
        _write_if_missing(folder / "season.toml", read_first_workflow())
        _write_if_missing(
            folder / _MAKEFILE, (resources.files("epitransfer.workflows") / "season.mk").read_text("utf-8")
        )
    else:
        workflow = folder / _WORKFLOW
        if os.path.lexists(workflow):
            lines = list(_list_new_lines(workflow))
            advice = "To use the new files:" if lines else "It names all inputs in the folder."
            typer.echo("\n  ".join([f"{workflow}: kept as it is. {advice}", *lines]))
        else:
            _write_if_missing(workflow, "\n".join(_compose_workflow(_find_inputs(folder))) + "\n")
        _write_if_missing(folder / _MAKEFILE, (resources.files(__package__) / "flight.mk").read_text("utf-8"))
    results = _RESULTS_OF_SEASON if is_season(folder) else _RESULTS_OF_FLIGHT
    _write_if_missing(folder / _IGNORED, "\n".join(["# What `make` writes.", *results, ""]))
    typer.echo(f"Next: make -C {quote(folder)}")


def _write_if_missing(file: Path, text: str) -> None:
    is_missing = not os.path.lexists(file)
    if is_missing:
        file.write_bytes(text.encode())
    typer.echo(f"{file}: {'written' if is_missing else 'kept as it is'}")


def _list_new_lines(workflow: Path) -> Iterator[str]:
    """For each kind of input with new files, the whole new line of its setting."""
    sections = resolve_workflow(workflow).overrides
    folder = workflow.parent.resolve()
    named = {key: as_list(sections.get(section, {}).get(key)) for key, section in SECTION_OF_INPUT.items()}
    known = _list_files(name for names in named.values() for name in names)
    for key, names in find_inputs(folder)[0].items():
        paths = [str(folder / name) for name in names]
        new = [path for path in paths if _list_files([path], _SUFFIXES.get(key, ("",))) - known]
        if new:
            kept = [
                old for old in named[key] if key not in SINGLE_INPUTS and not any(map(Path(old).is_relative_to, new))
            ]
            yield format_workflow_line(
                workflow, SECTION_OF_INPUT[key], key, format_workflow_paths(workflow, kept + new)
            )


def _list_files(names: Iterable[str], suffixes: Sequence[str] = ("",)) -> set[str]:
    files: set[str] = set()
    for name in filterfalse(is_url, names):
        with suppress(InputError):
            files.update(map(os.path.realpath, find_files(name, suffixes)))
    return files


def _find_inputs(folder: Path) -> dict[str, list[str]]:
    """By the key of a workflow. Says what it has found, and what it leaves out."""
    named, notes = find_flight_inputs(folder)
    for key, names in named.items():
        typer.echo(f"{key}: {', '.join(names)}")
    for note in notes:
        say(f"note: {note}")
    if "control_points" in named:
        say(f"note: the control points are not used yet. To use them, remove the # before their line in {_WORKFLOW}")
    return named


def _compose_workflow(inputs: Mapping[str, list[str]]) -> Iterator[str]:
    lines = {
        key: f"{key} = {json.dumps(some if some[1:] else some[0], ensure_ascii=False)}" for key, some in inputs.items()
    }
    lidar = lines.pop("lidar", "")
    # Scripts add this key to the new file, and TOML allows each key once.
    control_points = f"# {lines.pop('control_points')}" if "control_points" in lines else ""
    yield "# Each section is one stage. `epitransfer config` lists their settings."
    yield "[ingest]"
    yield from lines.values()
    if "logs" in inputs:
        yield _MOUNT
    yield from filter(None, ("[pair]", "[match]", "[refine]", control_points, "[depth]", "[fuse]", "# [dense]"))
    if lidar:
        yield from ("[score]", lidar)
    yield "[report]"
    yield _ACCEPT

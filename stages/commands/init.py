"""`epitransfer init`: writes a workflow for the files in a folder, and a Makefile."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib import resources
from itertools import filterfalse
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import InputError, UsageError, quote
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
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.stages.commands.folder_inputs import SECTION_OF_INPUT, SINGLE_INPUTS, find_flight_inputs, find_inputs
from epitransfer.stages.commands.recipes import PLAIN_RECIPE, TRIALS, fill_recipe, find_recipe, read_workflows_file
from epitransfer.stages.commands.seasons.layout import is_season, read_first_workflow
from epitransfer.stages.engine.workflow import resolve_workflow

_WORKFLOW, _MAKEFILE, _IGNORED = "flight.toml", "Makefile", ".gitignore"
_TRIALS_FILE = "trials.mk"
_RESULTS_OF_FLIGHT = ("/run/",)
_RESULTS_OF_SEASON = ("/runs/", "/deliveries/", "/dataset/", "/dataset-*/", "/flights.csv", "/flights.parquet")
_SUFFIXES = {"photos": IMAGE_SUFFIXES, "lidar": (*TILE_SUFFIXES, *RASTER_SUFFIXES)}
# The inputs without which a recipe does only a part of its job.
_WITHOUT_INPUT = {
    "lidar": "LiDAR tiles, so the report has no table of errors. To add them, remove the # before [score] and the "
    "lines below it",
    "control_points": "control points, so only the drone places the map. To add them, remove the # before their line",
    "logs": "logs, so only the tags of the photos place the map. To add them, remove the # before their line",
}


def command(
    folder: Annotated[Path, typer.Argument(help="Folder with the files of one flight.")] = Path(),
    recipe: Annotated[str | None, typer.Option(metavar="NAME", help="A recipe, such as paper or trials.")] = None,
) -> None:
    """Writes a workflow, a Makefile and a .gitignore, where they are missing.

    A folder with `cards/` gets those of a season. A workflow stays as it is; the lines for inputs that it does
    not name are printed.
    """
    name = None if recipe is None else find_recipe(recipe)
    results: Sequence[str]
    if is_season(folder):
        _start_season(folder, name)
        results = _RESULTS_OF_SEASON
    else:
        _start_flight(folder, None if name == TRIALS else name)
        results = _RESULTS_OF_FLIGHT
    make = f"make -C {quote(folder)}"
    if name == TRIALS:
        _write_recipe(folder / _TRIALS_FILE, read_workflows_file(_TRIALS_FILE), name)
        make += f" -f {_TRIALS_FILE}"
        results = (*results, "/trials/")
    _write_if_missing(folder / _IGNORED, "\n".join(["# What `make` writes.", *results, ""]))
    typer.echo(f"Next: {make}")


def _start_season(folder: Path, recipe: str | None) -> None:
    if recipe == TRIALS:
        raise UsageError(
            "E-INIT-04", "a season cannot have trials", where=str(folder),
            hint=f"epitransfer init --recipe trials {quote(folder / 'cards' / 'NAME')}",
        )  # fmt: skip
    workflow = folder / "season.toml"
    if recipe:
        # Each card adds its own inputs, and a score if it has tiles.
        _write_recipe(workflow, fill_recipe(read_workflows_file(f"{recipe}.toml"), {}).text, recipe)
    else:
        _write_if_missing(workflow, read_first_workflow())
    _write_if_missing(folder / _MAKEFILE, read_workflows_file("season.mk"))


def _start_flight(folder: Path, recipe: str | None) -> None:
    workflow = folder / _WORKFLOW
    if os.path.lexists(workflow):
        lines = list(_list_new_lines(workflow))
        advice = "To use the new files:" if lines else "It names all inputs in the folder."
        typer.echo("\n  ".join([f"{workflow}: kept as it is. {advice}", *lines]))
        if recipe:
            _warn_of_kept_file(workflow, recipe)
    else:
        _write_if_missing(workflow, _compose_workflow(folder, recipe))
    _write_if_missing(folder / _MAKEFILE, (resources.files(__package__) / "flight.mk").read_text("utf-8"))


def _write_recipe(file: Path, text: str, recipe: str) -> None:
    if os.path.lexists(file):
        _warn_of_kept_file(file, recipe)
    _write_if_missing(file, text)


def _warn_of_kept_file(file: Path, recipe: str) -> None:
    say(f"warning: the recipe {recipe} is not applied, because {file.name} exists. Rename that, and call init again")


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


def _compose_workflow(folder: Path, recipe: str | None) -> str:
    """Says what it has found, what it leaves out, and what the recipe lacks."""
    inputs, notes = find_flight_inputs(folder)
    for key, names in inputs.items():
        typer.echo(f"{key}: {', '.join(names)}")
    text = read_workflows_file(f"{recipe}.toml") if recipe else PLAIN_RECIPE
    has_scans = "[score]" in text and any(read_log(str(folder / bag)).sweeps for bag in inputs.get("bags", ()))
    filled = fill_recipe(text, inputs, has_scans=has_scans)
    if "control_points" in filled.unused:
        step = "follow the comment above" if "find_shift" in text else "remove the # before"
        notes.append(f"the control points are not used yet. To use them, {step} their line in {_WORKFLOW}")
    for key in filled.missing:
        if key in _WITHOUT_INPUT and not (key == "lidar" and has_scans):
            notes.append(f"the folder has no {_WITHOUT_INPUT[key]} in {_WORKFLOW}, and give their path")
    for note in notes:
        say(f"note: {note}")
    return filled.text

"""`epitransfer init`: writes a workflow for the files in a folder, and a Makefile."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from importlib import resources
from pathlib import Path
from typing import Annotated

import typer

from pipeline.engine.errors import InputError, UsageError, quote
from pipeline.engine.progress import list_first, say
from stages.commands._folder_inputs import find_inputs

_WORKFLOW, _MAKEFILE = "flight.toml", "Makefile"
_MOST_NAMED = 10
_MOUNT = """\
# For a camera without a gimbal; the lever arm leads forward, right and down to it:
# mount = { pitch_deg = -90, lever_arm_m = [0, 0, 0] }"""


def command(folder: Annotated[Path, typer.Argument(help="Folder with the files of one flight.")] = Path()) -> None:
    """Writes those of the two files that are missing. A folder with `cards/` gets the Makefile of a season."""
    if (folder / "cards").is_dir():
        texts = {_MAKEFILE: (resources.files("epitransfer") / "season.mk").read_text("utf-8")}
    else:
        workflow = "" if (folder / _WORKFLOW).exists() else "\n".join(_compose_workflow(_find_inputs(folder))) + "\n"
        texts = {_WORKFLOW: workflow, _MAKEFILE: (resources.files(__package__) / "flight.mk").read_text("utf-8")}
    missing = [name for name in texts if not os.path.lexists(folder / name)]
    if not missing:
        raise UsageError(
            "E-INIT-01", f"the folder already has {' and '.join(texts)}; nothing was changed", where=str(folder),
            hint="move away what you want written again",
        )  # fmt: skip
    for name, text in texts.items():
        if name in missing:
            (folder / name).write_bytes(text.encode())
        typer.echo(f"{folder / name}: {'written' if name in missing else 'kept as it is'}")
    typer.echo(f"Next: make -C {quote(folder)}")


def _find_inputs(folder: Path) -> dict[str, list[str]]:
    """By the key of a workflow. Says what it has found, and what it leaves out."""
    named, unused = find_inputs(folder)
    if not named.keys() & {"photos", "bags", "videos"}:
        raise InputError(
            "E-INIT-02", "the folder has no photos, no bag with images, and no video", where=str(folder),
            hint="copy the files of the flight into it",
        )  # fmt: skip
    for key, names in named.items():
        typer.echo(f"{key}: {', '.join(names)}")
    for kind, paths in unused.items():
        say(f"note: not in the workflow{f', as {kind}' if kind else ''}: {list_first(paths, _MOST_NAMED)}")
    return named


def _compose_workflow(inputs: Mapping[str, list[str]]) -> Iterator[str]:
    lines = {
        key: f"{key} = {json.dumps(some if some[1:] else some[0], ensure_ascii=False)}" for key, some in inputs.items()
    }
    lidar = lines.pop("lidar", "")
    yield "# Each section is one stage. `epitransfer config` lists their settings."
    yield "[ingest]"
    yield from lines.values()
    if "logs" in inputs:
        yield _MOUNT
    yield from ("[pair]", "[match]", "[refine]", "[depth]", "[fuse]", "# [dense]")
    if lidar:
        yield from ("[score]", lidar)
    yield "[report]"

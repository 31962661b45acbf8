"""`epitransfer init`: writes a workflow for the files in a folder, and a Makefile."""

from __future__ import annotations

import json
import os
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib import resources
from pathlib import Path
from typing import Annotated

import typer

from pipeline.engine.errors import EpiTransferError, InputError, UsageError, quote
from pipeline.engine.progress import list_first, say
from pipeline.readers.files import (
    BAG_SUFFIXES,
    IMAGE_SUFFIXES,
    LOG_SUFFIXES,
    MARK_SUFFIXES,
    TILE_SUFFIXES,
    VIDEO_SUFFIXES,
    is_log_folder,
)
from pipeline.readers.log_formats import is_known_format, read_log
from pipeline.readers.photos.camera_intrinsics import read_calibration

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
    found = defaultdict(list)
    for path in _walk(folder) if folder.is_dir() else ():
        found[_find_key(path)].append(path.relative_to(folder))
    if not found.keys() & {"photos", "bags", "videos"}:
        raise InputError(
            "E-INIT-02", "the folder has no photos, no bag with images, and no video", where=str(folder),
            hint="copy the files of the flight into it",
        )  # fmt: skip
    unused = found.pop("", [])
    if len(found["camera"]) > 1:
        unused += found.pop("camera")
    # One picture by itself is a logo or a map.
    photos = found.pop("photos", [])
    counts = Counter(path.parent for path in photos)
    unused += [path for path in photos if counts[path.parent] == 1]
    # By their folders, so that a file that is added later counts too. A folder includes its subfolders.
    for key, paths in (("photos", [one for one in photos if counts[one.parent] > 1]), ("lidar", found["lidar"])):
        found[key] = sorted({Path(one.parts[0] if one.parent.name else f"*{one.suffix}") for one in paths})
    if found["photos"]:
        found["logs"] += found.pop("bags", [])
        unused += found.pop("videos", [])
    named = {key: [path.as_posix() for path in paths] for key, paths in found.items() if paths}
    for key, names in named.items():
        typer.echo(f"{key}: {', '.join(names)}")
    if unused:
        say(f"note: not in the workflow: {list_first(unused, _MOST_NAMED)}")
    return named


def _walk(folder: Path) -> Iterator[Path]:
    """Without run folders, hidden files, and those that photos and videos find by themselves."""
    for path in sorted(folder.iterdir()):
        if path.name.startswith((".", _MAKEFILE)) or path.suffix.lower() in (*MARK_SUFFIXES, ".srt"):
            continue
        if not path.is_dir() or is_log_folder(str(path)):
            yield path
        elif not (path / "manifest.json").exists() and not folder.resolve().is_relative_to(path.resolve()):
            yield from _walk(path)


def _find_key(path: Path) -> str:
    """The setting that takes a file; empty if none does."""
    name = path.name.lower()
    for key, suffixes in (("photos", IMAGE_SUFFIXES), ("lidar", TILE_SUFFIXES), ("videos", VIDEO_SUFFIXES)):
        if name.endswith(suffixes):
            return key
    with suppress(EpiTransferError):
        if path.is_dir() or name.endswith(BAG_SUFFIXES):
            return "bags" if read_log(str(path)).images else "logs"
        if name.endswith((".yaml", ".yml")):
            read_calibration(str(path))
            return "camera"
        # A table may be anything, such as control points or the truth. Only its user can say that it places photos.
        if (
            name.endswith((*LOG_SUFFIXES, ".pos", "geo.txt"))
            and not name.endswith(".csv")
            and is_known_format(str(path))
        ):
            return "logs"
    return ""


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

"""The one walk through a folder of inputs."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from pathlib import Path

from epitransfer.pipeline.core.files.layout import STATE_FOLDER
from epitransfer.pipeline.inputs.readers.exported_files import is_export_folder

# Thumbnails, bins and snapshots whose names begin with no dot.
_SYSTEM_NAMES = {
    "Synology": ("@eadir", "#recycle", "#snapshot", "@tmp"),
    "QNAP": ("@recycle", "@recently-snapshot", "@__thumb", "@transcode"),
    "NetApp": ("~snapshot",),
    "Windows": ("$recycle.bin", "recycler", "system volume information", "thumbs.db", "desktop.ini"),
    "macOS": ("__macosx", "network trash folder", "temporary items"),
    "Linux and Android": ("lost+found", "lost.dir"),
}
_HIDDEN_NAMES = frozenset(name for names in _SYSTEM_NAMES.values() for name in names)


class EntryKind(Enum):
    """What the walk ends at."""

    INPUT = auto()  # a file, or a folder that counts as one
    HIDDEN = auto()
    RUN = auto()
    EXPORT = auto()  # a folder that EpiTransfer has filled
    DOUBLE = auto()  # a link to a folder that is walked anyway, or that contains the whole walk
    BROKEN_LINK = auto()
    SPECIAL = auto()  # such as a pipe


def is_hidden(name: str) -> bool:
    """Whether a file or folder belongs to a desktop or a file server, and not to the flight."""
    return name.startswith(".") or name.casefold() in _HIDDEN_NAMES


def walk_folder(root: Path, is_whole: Callable[[Path], bool] = lambda _: False) -> Iterator[tuple[Path, EntryKind]]:
    """All that is below a folder, also behind links. Raises an OSError if a folder cannot be read.

    A folder for which `is_whole` holds is one input. Links come last, so a folder rather keeps its own name.
    """
    visited = set(root.resolve().parents)
    waiting = deque([root])
    while waiting:
        folder = waiting.popleft()
        target = folder.resolve()
        if target in visited:
            yield folder, EntryKind.DOUBLE
            continue
        visited.add(target)
        if folder != root and is_whole(folder):
            yield folder, EntryKind.INPUT
            continue
        subfolders = []
        for path in sorted(folder.iterdir()):
            if kind := _classify(path):
                yield path, kind
            elif path.is_symlink():
                waiting.append(path)
            else:
                subfolders.append(path)
        waiting.extendleft(reversed(subfolders))


def _classify(path: Path) -> EntryKind | None:
    """None for a folder to walk."""
    if is_hidden(path.name):
        return EntryKind.HIDDEN
    if path.is_file():
        return EntryKind.INPUT
    if path.is_dir():
        return classify_folder(path)
    return EntryKind.BROKEN_LINK if path.is_symlink() else EntryKind.SPECIAL


def classify_folder(folder: Path) -> EntryKind | None:
    """None unless EpiTransfer has written it."""
    if os.path.lexists(folder / STATE_FOLDER):
        return EntryKind.RUN
    return EntryKind.EXPORT if is_export_folder(folder) else None


def without_doubles(locations: Iterable[str]) -> list[str]:
    """Each file once, by its own name rather than that of a link; sorted."""
    targets = {location: os.path.realpath(location) for location in locations}

    def rank(location: str) -> tuple[bool, bool, int, str]:
        is_indirect = Path(targets[location]) != Path(location).absolute()
        return is_indirect, os.path.islink(location), len(location), location  # noqa: PTH114 - never raises

    by_target: dict[str, str] = {}
    for location in sorted(targets, key=rank):
        by_target.setdefault(targets[location], location)
    return sorted(by_target.values())

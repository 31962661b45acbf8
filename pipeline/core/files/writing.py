"""Writes a file so that it is whole or absent, also after a power cut."""

from __future__ import annotations

import json
import os
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.files.storage import move


def sync(path: Path) -> None:
    """Waits until a file, or the list of names in a folder, is on disk."""
    windows = sys.platform == "win32"
    if windows and path.is_dir():
        # Windows has no such call for folders, and needs write access to a file.
        return
    handle = os.open(path, os.O_RDWR if windows else os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


@contextmanager
def finished_file(path: Path, unfinished: Path) -> Iterator[Path]:
    """A temporary name in the folder `unfinished`; the file becomes `path` only when it is complete."""
    for folder in (unfinished, path.parent):
        folder.mkdir(parents=True, exist_ok=True)
    # A cluster may run a shard twice at once, so each run writes its own file; both have the same bytes.
    temporary = unfinished / f"{uuid.uuid4().hex}{path.suffix}"
    yield temporary
    # Sync before the rename: after a power cut, an existing file counts as complete.
    sync(temporary)
    move(temporary, path)


def write_json(path: Path, value: Any, temporary: Path | None = None) -> None:
    """Writes JSON atomically; see `write_text`."""
    write_text(path, json_text(value), temporary)


def json_text(value: Any) -> str:
    """JSON text in the format of the run folder."""
    return json.dumps(value, indent=1, sort_keys=False, default=str) + "\n"


def write_text(path: Path, text: str, temporary: Path | None = None) -> None:
    """Writes a text file atomically: if writing fails, the old file stays."""
    temporary = temporary or path.with_name(f".{path.name}.tmp")
    try:
        temporary.write_text(text, encoding="utf-8")
        sync(temporary)
        move(temporary, path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise
    sync(path.parent)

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
def finished_file(path: Path, unfinished: Path | None = None, *, is_durable: bool = True) -> Iterator[Path]:
    """A temporary name, beside `path` or in the folder `unfinished`. The file becomes `path` only when it is complete.

    A file that `is_durable` is also whole after a power cut. That takes time, which a cache can save.
    """
    for folder in {unfinished or path.parent, path.parent}:
        folder.mkdir(parents=True, exist_ok=True)
    # Two processes may write the same file at once, so each has its own name.
    name = uuid.uuid4().hex
    temporary = unfinished / f"{name}{path.suffix}" if unfinished else path.with_name(f".{name}.tmp")
    try:
        yield temporary
        if is_durable:
            sync(temporary)
        move(temporary, path)
    finally:
        with suppress(OSError):
            temporary.unlink()


def write_whole(path: Path, content: bytes, unfinished: Path | None = None) -> None:
    """If writing fails, the old file stays."""
    with finished_file(path, unfinished) as temporary:
        temporary.write_bytes(content)
    sync(path.parent)


def write_json(path: Path, value: Any, unfinished: Path | None = None) -> None:
    """As `write_whole`."""
    write_whole(path, json_text(value).encode(), unfinished)


def json_text(value: Any) -> str:
    """JSON text in the format of the run folder."""
    return json.dumps(value, indent=1, sort_keys=False, default=str) + "\n"

"""What a run has exported, so that it can tell its own files from those of the user and of other runs."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from filelock import BaseFileLock, FileLock
from pydantic import TypeAdapter

from epitransfer.pipeline.core.files.digests import FileDigests, digest_file
from epitransfer.pipeline.core.files.layout import STATE_FOLDER
from epitransfer.pipeline.core.files.storage import follow_move, keeps_place
from epitransfer.pipeline.core.files.writing import write_json
from epitransfer.pipeline.products.exports.formats import CRS_FILE, FORMATS


class ExportingRun(Protocol):
    """What an export needs of the run that keeps its record."""

    root: Path

    @property
    def digests(self) -> FileDigests:
        """Of the files that it has seen."""


@dataclass(frozen=True, slots=True)
class FileRecord:
    """One file of an export."""

    sha256: tuple[str, ...] = ()  # both the old and the new one while it is replaced; none for a file of the user
    size: int = 0  # bytes; 0 if unknown, or if the last export left the file as it was


@dataclass(frozen=True, slots=True)
class ExportRecord:
    """An exported file with those beside it, or an exported folder."""

    files: Mapping[Path, FileRecord] = field(default_factory=dict)
    key: str = ""
    renews: bool = False
    is_finished: bool = False
    summary: str = ""
    timing: Mapping[str, Any] = field(default_factory=dict)  # as that of a stage, with its `seconds`
    map_key: str = ""  # stands for the map that it shows; earlier versions did not store it


_RECORD = TypeAdapter(ExportRecord)


class ExportRecords:
    """What a run owns: its exports on a disk, by their `plain_path`, and its uploads.

    A run that was moved keeps them. A copy owns only the files that were copied with it.
    """

    def __init__(self, run: Path) -> None:
        self._root = run.resolve()
        self._path = self._root / STATE_FOLDER / "exports.json"
        self._uploads_path = self._path.with_name("uploads.json")

    def read(self) -> dict[Path, ExportRecord]:
        """All records that are not damaged."""
        records = {}
        for name, stored in _read_object(self._path).items():
            with suppress(OSError, ValueError, AttributeError, TypeError):
                old_root = Path(stored.get("root", self._root))
                if parent := self._find_parent(name, stored):
                    target = plain_path(parent / Path(name).name)
                    records[target] = _parse(stored, old_root, (old_root / name).parent, target)
        return records

    def read_uploads(self) -> dict[str, str]:
        """What `store_uploads` was given."""
        stored = _read_object(self._uploads_path)
        # Earlier versions named the run only in the records of the exports.
        stamp = stored if "root" in stored else next(iter(_read_object(self._path).values()), {})
        with suppress(ValueError, AttributeError, TypeError):
            if self._is_author(stamp):
                return {key: value for key, value in stored.items() if "://" in key}
        return {}

    def store(self, target: Path, record: ExportRecord) -> None:
        """Replaces the record of an export."""
        with self._lock():
            # The uploads of an earlier version need the old stamp of the exports, so they get their own first.
            self._write_uploads(self.read_uploads())
            records = self.read() | {target: record}
            write_json(self._path, {self._name(path): self._to_json(one) for path, one in records.items()})

    def store_uploads(self, entries: dict[str, str]) -> None:
        """Adds texts by keys that begin with a URL."""
        with self._lock():
            self._write_uploads(self.read_uploads() | entries)

    def _write_uploads(self, entries: dict[str, str]) -> None:
        if entries:
            write_json(self._uploads_path, entries | self._stamp())
        else:
            self._uploads_path.unlink(missing_ok=True)

    def _lock(self) -> BaseFileLock:
        """Not the lock of the run: `make -j` exports several files at the same time."""
        self._path.parent.mkdir(exist_ok=True)
        return FileLock(self._path.with_suffix(".lock"), fallback_to_soft=False)

    def _stamp(self) -> dict[str, Any]:
        """Names the run that writes a record. A folder keeps its inode when it moves, and a copy gets another one."""
        return {"root": str(self._root), "inode": _find_inode(self._root)}

    def _is_author(self, stamp: Mapping[str, Any]) -> bool:
        """Whether this very run wrote a record, here or before a move."""
        root = Path(stamp.get("root", self._root)).resolve()
        if root == self._root:
            return True
        if "inode" in stamp:
            # A snapshot of a disk has the same inodes.
            return bool(_find_inode(self._root) == stamp["inode"] != _find_inode(root))
        # Of an earlier version: a copy is known by its original, which may have moved with the project.
        return not any(map(_find_inode, {root, self._root.with_name(root.name)} - {self._root}))

    def _find_parent(self, name: str, stored: Mapping[str, Any]) -> Path | None:
        """The folder that has an export now; None if the export belongs to the original of this run."""
        old_root = stored.get("root", str(self._root))
        parent = Path(name).parent
        if not parent.is_absolute() or old_root == str(self._root):
            return self._root / parent
        is_author = self._is_author(stored)
        if is_author or keeps_place(name, old_root, self._root):
            # A season renames a run together with the folder of its deliveries.
            renamed = Path(*(self._root.name if part == Path(old_root).name else part for part in parent.parts))
            for folder in (renamed, parent):
                for file in (name, *stored.get("files", ())):
                    inside = os.path.relpath(Path(old_root, file), parent)
                    place = follow_move(str(folder / inside), old_root, self._root)
                    if place != file and os.path.lexists(place):
                        return Path(place).parents[len(Path(inside).parts) - 1]
        return parent if is_author else None

    def _to_json(self, record: ExportRecord) -> dict[str, Any]:
        files = {self._name(path): {"sha256": one.sha256, "size": one.size} for path, one in record.files.items()}
        return _RECORD.dump_python(replace(record, files={})) | {"files": files} | self._stamp()

    def _name(self, path: Path) -> str:
        """A name that stays when the run folder moves."""
        return path.as_posix().removeprefix(f"{self._root.as_posix()}/")


def plain_path(path: Path) -> Path:
    """One spelling for each place. A link at its end is not followed: it is a file of the user."""
    return Path(os.path.realpath(path.parent), path.name)


def _read_object(file: Path) -> dict[str, Any]:
    with suppress(OSError, ValueError, TypeError, RecursionError):
        return {**json.loads(file.read_bytes())}
    return {}


def _find_inode(run: Path) -> int | None:
    with suppress(OSError):
        return (run / STATE_FOLDER).stat().st_ino
    return None


def _parse(stored: Mapping[str, Any], old_root: Path, old_parent: Path, target: Path) -> ExportRecord:
    """The record with its files beside or within the target, which had another parent when it was stored."""
    stored = stored if "files" in stored else _upgrade(target, old_parent, stored)
    # As `plain_path`, but a web map has thousands of files in one folder.
    find_folder = cache(lambda name: Path(os.path.realpath(target.parent / os.path.relpath(name, old_parent))))
    files = {}
    for path, one in stored["files"].items():
        folder, name = os.path.split(path)
        files[find_folder(old_root / folder) / name] = one
    return _RECORD.validate_python({**stored, "files": files})


def _upgrade(target: Path, old_parent: Path, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Earlier versions listed checksums without names, and only for workflows."""
    files: dict[Any, Any] = {name: {"sha256": [sha256]} for name, sha256 in stored.get("companions", {}).items()}
    if known := stored.get("sha256"):
        written = [*target.glob("*.bin"), *target.glob("*.json")] if target.is_dir() else [target]
        files |= {old_parent / path.relative_to(target.parent): {"sha256": known} for path in written}
        crs = CRS_FILE.beside(target)
        has_crs = any(one.fits(target) and CRS_FILE in one.companions for one in FORMATS)
        # The first versions did not list it, but wrote it before the export and accepted no other one.
        with suppress(OSError):
            if has_crs and "companions" not in stored and crs.stat().st_mtime <= target.stat().st_mtime:
                files[old_parent / crs.name] = {"sha256": [digest_file(crs)]}
    return {"files": files, "renews": "key" in stored, "is_finished": True}

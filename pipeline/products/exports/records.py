"""What a run has exported, so that it can tell its own files from those of the user."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from filelock import FileLock
from pydantic import TypeAdapter

from epitransfer.pipeline.core.files.digests import FileDigests, digest_file
from epitransfer.pipeline.core.files.layout import STATE_FOLDER
from epitransfer.pipeline.core.files.storage import follow_move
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


_RECORD = TypeAdapter(ExportRecord)


class ExportRecords:
    """The records of a run, by the `plain_path` of each export."""

    def __init__(self, run: Path) -> None:
        self._root = run.resolve()
        self._path = self._root / STATE_FOLDER / "exports.json"

    def read(self) -> dict[Path, ExportRecord]:
        """All records that are not damaged."""
        records = {}
        with suppress(OSError, ValueError, AttributeError, RecursionError):
            for name, stored in json.loads(self._path.read_bytes()).items():
                with suppress(OSError, ValueError, AttributeError, TypeError):
                    target = plain_path(self._locate(name, stored))
                    records[target] = self._parse(stored if "files" in stored else _upgrade(target, stored))
        return records

    def store(self, target: Path, record: ExportRecord) -> None:
        """Replaces the record of an export."""
        self._path.parent.mkdir(exist_ok=True)
        # Not the lock of the run: `make -j` exports several files at the same time.
        with FileLock(self._path.with_suffix(".lock"), fallback_to_soft=False):
            records = self.read() | {target: record}
            write_json(self._path, {self._name(path): self._to_json(one) for path, one in records.items()})

    def _parse(self, stored: Mapping[str, Any]) -> ExportRecord:
        # As `plain_path`, but a web map has thousands of files in one folder.
        find_folder = cache(lambda name: Path(os.path.realpath(self._locate(name, stored))))
        files = {}
        for path, one in stored["files"].items():
            folder, name = os.path.split(path)
            files[find_folder(folder) / name] = one
        return _RECORD.validate_python({**stored, "files": files})

    def _locate(self, name: str, stored: Mapping[str, Any]) -> Path:
        # In a copy of a whole project, the copied exports are those of the copied run.
        return self._root / follow_move(name, stored.get("root", str(self._root)), self._root, or_copy=True)

    def _to_json(self, record: ExportRecord) -> dict[str, Any]:
        files = {self._name(path): {"sha256": one.sha256, "size": one.size} for path, one in record.files.items()}
        return _RECORD.dump_python(replace(record, files={})) | {"files": files, "root": str(self._root)}

    def _name(self, path: Path) -> str:
        """A name that stays when the run folder moves."""
        return path.as_posix().removeprefix(f"{self._root.as_posix()}/")


def plain_path(path: Path) -> Path:
    """One spelling for each place. A link at its end is not followed: it is a file of the user."""
    return Path(os.path.realpath(path.parent), path.name)


def _upgrade(target: Path, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Earlier versions listed checksums without names, and only for workflows."""
    files: dict[Any, Any] = {name: {"sha256": [sha256]} for name, sha256 in stored.get("companions", {}).items()}
    if known := stored.get("sha256"):
        written = [*target.glob("*.bin"), *target.glob("*.json")] if target.is_dir() else [target]
        files |= {path: {"sha256": known} for path in written}
        crs = CRS_FILE.beside(target)
        has_crs = any(one.fits(target) and CRS_FILE in one.companions for one in FORMATS)
        # The first versions did not list it, but wrote it before the export and accepted no other one.
        with suppress(OSError):
            if has_crs and "companions" not in stored and crs.stat().st_mtime <= target.stat().st_mtime:
                files[crs] = {"sha256": [digest_file(crs)]}
    return {"files": files, "renews": "key" in stored, "is_finished": True}

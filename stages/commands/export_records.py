"""What a run has exported, so that it can tell its own files from those of the user."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from filelock import FileLock

from pipeline.engine.run_folder import STATE_FOLDER, RunFolder, write_json


class ExportRecords:
    """One record for each exported file.

    `companions` holds the SHA-256 of the files beside it. A workflow adds `key`, `sha256` and `summary`.
    """

    def __init__(self, folder: RunFolder) -> None:
        self._root, self._path = folder.root, folder.root / STATE_FOLDER / "exports.json"

    def of(self, export: Path) -> Mapping[str, Any]:
        """The record of a file; empty if it has none."""
        return self._read().get(self._name(export), {})

    def companions(self, export: Path) -> dict[str, str]:
        """The SHA-256 of the companions that the run wrote into the folder of a file, by their names."""
        folder = export.parent.resolve()
        return {
            Path(name).name: sha256
            for record in self._read().values()
            for name, sha256 in record.get("companions", {}).items()
            if (self._root / name).parent.resolve() == folder
        }

    def update(self, export: Path, **fields: object) -> None:
        """Sets fields in the record of a file."""
        with self._lock():
            records = self._read()
            records.setdefault(self._name(export), {}).update(fields)
            write_json(self._path, records)

    def update_companions(self, export: Path, changes: Mapping[str, str | None]) -> None:
        """Records the SHA-256 of new companions by their names; None for those that were removed."""
        folder, root = export.parent.resolve(), self._root.resolve()
        with self._lock():
            records = self._read()
            own = records.setdefault(self._name(export), {}).setdefault("companions", {})
            for file, sha256 in changes.items():
                name = _relative_name(folder / file, root)
                # Another export with the same stem may have written it before.
                for record in records.values():
                    record.get("companions", {}).pop(name, None)
                if sha256 is not None:
                    own[name] = sha256
            write_json(self._path, records)

    def _name(self, export: Path) -> str:
        return _relative_name(export.absolute(), self._root)

    def _lock(self) -> FileLock:
        # Not the lock of the run: `make -j` exports several files at the same time.
        self._path.parent.mkdir(exist_ok=True)
        return FileLock(self._path.with_suffix(".lock"), fallback_to_soft=False)

    def _read(self) -> dict[str, dict[str, Any]]:
        try:
            stored = json.loads(self._path.read_text(encoding="utf-8"))
        except (OSError, ValueError):
            return {}
        records = stored.items() if isinstance(stored, dict) else ()
        return {
            name: one for name, one in records if isinstance(one, dict) and isinstance(one.get("companions", {}), dict)
        }


def _relative_name(path: Path, root: Path) -> str:
    """A name that stays when the run folder moves."""
    return (path.relative_to(root) if path.is_relative_to(root) else path).as_posix()

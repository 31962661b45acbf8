"""Puts finished exports into object storage: each file whole or not at all, and never over one of somebody else."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from filelock import FileLock

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.digests import digest_file, digest_remote
from epitransfer.pipeline.core.files.layout import STATE_FOLDER
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.files.writing import write_json
from epitransfer.pipeline.products.exports.records import ExportingRun


class Uploads:
    """The uploads of one run. It remembers the digests of what it has sent, and so knows its own files."""

    def __init__(self, run: ExportingRun, local: Path, url: str) -> None:
        self._run = run
        self._local = local.resolve()
        self._remote = OutputFolder(url)
        self._path = run.root / STATE_FOLDER / "uploads.json"
        self._known = self._read()

    def locate(self, file: Path) -> str:
        """The URL that a local file goes to."""
        return self._remote.locate(self._name(file))

    def list_due(self, files: Iterable[Path]) -> dict[Path, str]:
        """The files that the storage lacks as they are, each with the digest of what is in its place, or ""."""
        present = {file: self._digest_present(file) for file in files}
        return {file: sha256 for file, sha256 in present.items() if sha256 != self._run.digests.digest(file)}

    def send(self, target: Path, files: Iterable[Path], *, overwrite: bool = False, renews: bool = False) -> None:
        """Uploads the files of one export. `renews` replaces the run's own; `overwrite` also any file at the target."""
        target = target.resolve()
        # The file that readers open comes last.
        due = self.list_due(sorted(files, key=lambda file: file in (target, target / "index.html")))
        for file, present in due.items():
            is_own = f"{self.locate(file)} {present}" in self._known
            is_named = file.is_relative_to(target)
            if present and not ((overwrite and is_named) or (is_own and (overwrite or renews))):
                can_overwrite = not renews and (is_named or is_own)
                raise UsageError(
                    "E-EXPORT-04", "the file already exists; nothing was uploaded", where=self.locate(file),
                    found="an earlier export" if is_own else "a file that this run did not write",
                    hint=f"{'add --overwrite to replace it' if can_overwrite else 'delete it'}, or choose another name",
                )  # fmt: skip
        digests = {file: self._run.digests.digest(file) for file in due}
        self._remember({f"{self.locate(file)} {sha256}": sha256 for file, sha256 in digests.items()})
        for file in due:
            self._remote.put(file, self._name(file))
        self._remember({self._version(file): sha256 for file, sha256 in digests.items()})

    def _name(self, file: Path) -> str:
        return file.resolve().relative_to(self._local).as_posix()

    def _version(self, file: Path) -> str:
        return f"{self.locate(file)} {digest_remote(self.locate(file))}"

    def _digest_present(self, file: Path) -> str:
        """A version that is known needs no download."""
        try:
            return self._known.get(self._version(file)) or digest_file(self.locate(file))
        except FileNotFoundError:
            return ""

    def _read(self) -> dict[str, str]:
        """SHA-256, by URL with that digest or with the storage's version."""
        with suppress(OSError, ValueError, TypeError):
            return dict(json.loads(self._path.read_bytes()))
        return {}

    def _remember(self, entries: dict[str, str]) -> None:
        # A run that is read-only can still be exported.
        with suppress(OSError), FileLock(self._path.with_suffix(".lock"), fallback_to_soft=False):
            self._known = self._read() | entries
            write_json(self._path, self._known)

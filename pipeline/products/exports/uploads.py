"""Puts finished exports into object storage: each file whole or not at all, and never over one of somebody else."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError, UsageError
from epitransfer.pipeline.core.files.digests import digest_file, digest_remote
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.products.exports.records import ExportingRun, ExportRecords

# Follows the URL of the main file of a workflow's export, in the entry that has the key of its map.
_MAP = " map"


class Uploads:
    """The uploads of one run. It remembers the digests of what it has sent, and so knows its own files."""

    def __init__(self, run: ExportingRun, local: Path, url: str) -> None:
        self._run = run
        self._local = local.resolve()
        self._remote = OutputFolder(url)
        self._records = ExportRecords(run.root)
        # SHA-256, by URL with that digest or with the storage's version.
        self._known = self._records.read_uploads()

    def locate(self, file: Path) -> str:
        """The URL that a local file goes to."""
        return self._remote.locate(self._name(file))

    def list_due(self, files: Iterable[Path]) -> dict[Path, str]:
        """The files that the storage lacks as they are, each with the digest of what is in its place, or ""."""
        present = {file: self._digest_present(file) for file in files}
        return {file: sha256 for file, sha256 in present.items() if sha256 != self._run.digests.digest(file)}

    def check(self, files: Iterable[Path]) -> None:
        """Raises a UsageError if a file that the run did not write is in the place of one of these."""
        for file in files:
            if (present := self._digest_present(file)) and not self._is_own(file, present):
                raise self._in_the_way_error(file, is_own=False, can_overwrite=False)

    def send(self, target: Path, files: Iterable[Path], *, overwrite: bool = False, map_key: str = "") -> None:
        """Uploads the files of one export. `overwrite` replaces the run's own, and any file at the target.

        A workflow gives the key of its map, and replaces its own files without being asked.
        """
        target = target.resolve()
        renews = bool(map_key)
        # The file that readers open comes last.
        files = sorted(files, key=lambda file: file in (target, target / "index.html"))
        due = self.list_due(files)
        for file, present in due.items():
            is_own = self._is_own(file, present)
            is_named = file.is_relative_to(target)
            if present and not ((overwrite and is_named) or (is_own and (overwrite or renews))):
                raise self._in_the_way_error(file, is_own=is_own, can_overwrite=not renews and (is_named or is_own))
        digests = {file: self._run.digests.digest(file) for file in due}
        self._remember({f"{self.locate(file)} {sha256}": sha256 for file, sha256 in digests.items()})
        for file in due:
            self._remote.put(file, self._name(file))
        shown = {self.locate(file) + _MAP: map_key for file in files[-1:] if renews}
        self._remember({self._version(file): sha256 for file, sha256 in digests.items()} | shown)

    def _is_own(self, file: Path, present: str) -> bool:
        return f"{self.locate(file)} {present}" in self._known

    def _in_the_way_error(self, file: Path, *, is_own: bool, can_overwrite: bool) -> UsageError:
        return UsageError(
            "E-EXPORT-04", "the file already exists; nothing was uploaded", where=self.locate(file),
            found="an earlier export" if is_own else "a file that this run did not write",
            hint=f"{'add --overwrite to replace it' if can_overwrite else 'delete it'}, or choose another name",
        )  # fmt: skip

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

    def _remember(self, entries: dict[str, str]) -> None:
        self._known |= entries
        # A run that is read-only can still be exported.
        with suppress(OSError):
            self._records.store_uploads(entries)


def list_earlier_deliveries(run: ExportingRun, map_key: str, listed: Iterable[Path | str]) -> list[str]:
    """The paths and URLs of what a run has delivered of other maps, and is still there; except the `listed` ones."""
    records = ExportRecords(run.root)
    places = {one.resolve() if isinstance(one, Path) else one for one in listed}
    found = [
        str(target)
        for target, record in records.read().items()
        if record.renews and record.map_key != map_key and target not in places
        if any(
            run.digests.digest(file) in one.sha256 for file, one in record.files.items() if file.is_relative_to(target)
        )
    ]
    uploads = records.read_uploads()
    for url in (key.removesuffix(_MAP) for key, value in uploads.items() if key.endswith(_MAP) and value != map_key):
        # The storage of an earlier workflow may be out of reach.
        with suppress(FileNotFoundError, ImportError, EpiTransferError):
            if not places & {url, url.rpartition("/")[0]} and f"{url} {digest_remote(url)}" in uploads:
                found.append(url)
    return found

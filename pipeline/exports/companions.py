"""Decides which files beside an export may be replaced: those that the run wrote, and that nobody has changed."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from pipeline.engine.digests import digest_file
from pipeline.engine.errors import UsageError
from pipeline.engine.progress import say
from pipeline.engine.verdict import verdict_fields
from pipeline.exports.formats import CRS_FILE, FORMATS, SIGMA_FILE, VERDICT_FILE, Companion, list_suffixes
from pipeline.rasters.geotiff import own_band_names


@dataclass(frozen=True, slots=True)
class CompanionFiles:
    """The files beside one export. Without `recorded`, those that exist count as the user's."""

    target: Path
    recorded: Mapping[str, str] = field(default_factory=dict)  # SHA-256 of those that the run wrote, by name
    same_crs: Collection[Path] = ()  # exports that are written again with this one, and so can share a new .prj
    changes: dict[str, str | None] = field(default_factory=dict)  # filled by `place`: SHA-256, or None if removed

    def check(self, companions: Collection[Companion], written: Path) -> None:
        """Raises a UsageError if another file has the name of one that is needed; `written` is the temporary export."""
        for one in companions:
            present = one.beside(self.target)
            if not one.is_needed or self._may_replace(one) or _are_equal(present, one.beside(written)):
                continue
            if self._is_unchanged(present) and (other := self._shared_with(one)):
                raise UsageError(
                    "E-EXPORT-05", f"cannot write {one.meaning}: {other.name} also uses {present.name}",
                    where=str(present), hint=f"choose another name for {self.target.name}, or move {other.name} away",
                )  # fmt: skip
            raise file_beside_error(present, self.target, one.meaning)

    def place(self, written: Path) -> None:
        """Moves the companions of the temporary export into place, and removes those that it no longer has."""
        # Another product may have had this name before.
        for one in dict.fromkeys(one for row in FORMATS if row.fits(self.target) for one in row.companions):
            present, new = one.beside(self.target), one.beside(written)
            if new.exists() and self._may_replace(one):
                sha256 = digest_file(new)
                new.replace(present)
                self.changes[present.name] = sha256
            elif self._is_unchanged(present) and not self._shared_with(one):
                present.unlink()
                self.changes[present.name] = None
            elif os.path.lexists(present) and not _are_equal(present, new):
                say(f"note: {present.name} was kept, and may not fit the new {self.target.name}")
            new.unlink(missing_ok=True)

    def _may_replace(self, one: Companion) -> bool:
        present = one.beside(self.target)
        if not os.path.lexists(present):
            return True
        if present.name in self.recorded:
            return self._is_unchanged(present) and not self._shared_with(one)
        # That of another run must not stay beside the new points.
        if one is VERDICT_FILE:
            return not present.is_symlink() and _holds_only_verdict(present)
        # The sigmas of another run or an earlier version have no record here, but their tags name them.
        return one is SIGMA_FILE and not present.is_symlink() and "".join(own_band_names(present)).startswith("sigma")

    def _is_unchanged(self, present: Path) -> bool:
        known = self.recorded.get(present.name)
        return known is not None and present.is_file() and not present.is_symlink() and digest_file(present) == known

    def _shared_with(self, one: Companion) -> Path | None:
        """Another file with the same companion: site.csv and site.dxf both read site.prj."""
        for suffix in list_suffixes(row for row in FORMATS if one in row.companions):
            for other in (self.target.with_suffix(suffix), self.target.with_suffix(suffix.upper())):
                if not other.exists() or (self.target.exists() and other.samefile(self.target)):
                    continue
                if one is not CRS_FILE or not any(it.exists() and other.samefile(it) for it in self.same_crs):
                    return other
        return None


def _holds_only_verdict(path: Path) -> bool:
    try:
        return bool(json.loads(path.read_bytes()).keys() == verdict_fields(None).keys())
    except (OSError, ValueError, AttributeError):
        return False


def _are_equal(present: Path, new: Path) -> bool:
    """Editors add and remove line ends, so white space at the ends does not count."""
    try:
        return present.is_file() and present.read_bytes().strip() == new.read_bytes().strip()
    except OSError:
        return False


def file_beside_error(present: Path, target: Path, what: str) -> UsageError:
    """The error for a file of the user that has the name of one that belongs to the target."""
    return UsageError(
        "E-EXPORT-05",
        f"cannot write {what}: {present.name} already exists with other content",
        where=str(present),
        expected=f"no such file, or one with {what} of this export",
        hint=f"move this file away, or choose another name for {target.name}; --overwrite replaces only {target.name}",
    )

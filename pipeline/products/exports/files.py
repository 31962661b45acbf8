"""The one way to put files in place: complete or not at all, and never over a file of the user.

    with new_file(Path("site.csv"), crs, overwrite=False) as path: ...    # one file, and those beside it
    with new_folder(Path("changes")) as folder: ...                       # several files in a folder

Writers get a temporary path with a safe name. With a `Provenance`, the run records the checksum of each file before
it moves there. So the same command can replace its own files after an interruption, or if one is damaged or lost.
"""

from __future__ import annotations

import errno
import json
import os
import re
import shutil
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property
from pathlib import Path

import lazrs
import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import ResourceError, UsageError
from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.core.files.layout import MANIFEST
from epitransfer.pipeline.core.files.storage import move
from epitransfer.pipeline.core.files.temporary_folders import PREFIX, remove_abandoned, safely_named, temporary_folder
from epitransfer.pipeline.core.files.writing import sync
from epitransfer.pipeline.core.geodesy.crs_texts import prj_text
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.products.exports.formats import (
    CRS_FILE,
    FORMATS,
    MATERIAL_FILE,
    SIGMA_FILE,
    VERDICT_FILE,
    Companion,
    ExportFormat,
    FormatKind,
    list_suffixes,
)
from epitransfer.pipeline.products.exports.records import (
    ExportingRun,
    ExportRecord,
    ExportRecords,
    FileRecord,
    plain_path,
)
from epitransfer.pipeline.products.rasters.geotiff import own_band_names
from epitransfer.pipeline.quality.acceptance import acceptance_fields
from epitransfer.pipeline.quality.assessment import Assessment
from epitransfer.pipeline.quality.verdict import verdict_fields

# GIS programs add these to the name of a file: statistics, overviews, and unsaved changes of a GeoPackage.
_SIDECARS = (".aux.xml", ".ovr", "-wal")
# The formats that are folders, with files that each of them has.
_FOLDER_FILES = {
    FormatKind.MODEL: ("cameras.bin", "images.bin", "points3D.bin"),
    FormatKind.SITE: ("index.html", "report.pdf"),
    FormatKind.DEPTHS: ("cameras.json",),
}
# The other files that they may have. A refusal names these too, since --overwrite would replace them.
_OTHER_FOLDER_FILES = {
    FormatKind.MODEL: ("rigs.bin", "frames.bin", "georeference.json", "verdict.json"),
    FormatKind.SITE: ("files/*",),
    FormatKind.DEPTHS: ("depth/*", "sigma/*"),
}
# Of more files, a message names the folders.
_MOST_NAMED = 300
_BLOCK = 1 << 20


@dataclass(frozen=True, slots=True)
class Provenance:
    """What an export is made of."""

    run: ExportingRun  # keeps the record
    key: str  # digest of all that decides the content
    renews: bool = False  # replaces its own earlier files without being asked, as a workflow does
    same_crs: Collection[Path] = ()  # exports that are written again with this one, and so can share a new .prj


@contextmanager
def new_file(
    target: Path,
    crs: CRS | None,
    *,
    overwrite: bool,
    export_format: ExportFormat | None = None,
    provenance: Provenance | None = None,
) -> Iterator[Path]:
    """A temporary path to write to. After the `with` block, this file and those beside it move to the target.

    The default format is the first with the suffix of the target.
    """
    export_format = export_format or next((one for one in FORMATS if one.fits(target)), None)
    place = Destination(target, export_format, overwrite, provenance)
    with place.writing(target.parent) as folder:
        safe_suffix = export_format.suffixes[0] if export_format else re.sub(r"[^.a-z0-9]", "_", target.suffix.lower())
        path = folder / f"export{safe_suffix}"
        if export_format and CRS_FILE in export_format.companions and crs is not None:
            CRS_FILE.beside(path).write_bytes(prj_text(crs).encode())
            place.check_companion(CRS_FILE, CRS_FILE.beside(path))
        yield path
        has_materials = export_format and MATERIAL_FILE in export_format.companions
        stem = MATERIAL_FILE.beside(target).stem if has_materials else target.stem
        for file in sorted(folder.glob(f"{path.stem}.*")):
            ending = file.name.removeprefix(path.stem)
            place.add(file, target.name if file == path else stem + ending)


@contextmanager
def new_folder(
    target: Path, *, overwrite: bool | None = None, provenance: Provenance | None = None, parents: bool = True
) -> Iterator[Path]:
    """A temporary folder to write files to. After the `with` block, they are in the target, whose other files stay."""
    place = Destination(target, None, overwrite, provenance, is_folder=True)
    if parents:
        with _write_errors(target):
            target.parent.mkdir(parents=True, exist_ok=True)
    with place.writing(target if target.is_dir() else target.parent) as folder:
        yield folder
        for file in sorted(filter(Path.is_file, folder.rglob("*"))):
            place.add(file, file.relative_to(folder).as_posix())


def is_vacant(folder: Path) -> bool:
    """Whether a folder is missing or empty. Temporary folders do not count."""
    return not folder.exists() or (folder.is_dir() and all(one.name.startswith(PREFIX) for one in folder.iterdir()))


def check_writable(target: Path) -> None:
    """Raises a ResourceError if the folder of a file is not writable, or cannot be created."""
    existing = next(folder for folder in target.absolute().parents if os.path.lexists(folder))
    if not (existing.is_dir() and os.access(existing, os.W_OK)):
        raise _cannot_write(target, f"{existing} is not a writable folder")


def refuse_existing(path: Path, *, overwrite: bool) -> None:
    """Raises a UsageError if a file exists and `overwrite` is false."""
    if not overwrite and os.path.lexists(path):
        raise UsageError(
            "E-EXPORT-04", "the file already exists", where=str(path), expected="a new file name",
            hint="add --overwrite to replace it, or choose another name",
        )  # fmt: skip


@contextmanager
def temporary_folder_beside(target: Path, *failures: type[Exception]) -> Iterator[Path]:
    """A temporary folder next to the target. An OSError or one of `failures` becomes a ResourceError."""
    with _write_errors(target, *failures), temporary_folder(target.parent) as folder:
        yield folder


class _State(Enum):
    """What is at the place of a file."""

    MISSING = auto()
    OWN = auto()  # as the run wrote it
    SUSPECT = auto()  # damaged or changed; only the new file can tell
    CHANGED = auto()  # and larger, so not only damaged
    FOREIGN = auto()


class Destination:
    """The place of one export: what is there now, and what may be replaced.

    `overwrite` is None for a command without this option.
    """

    def __init__(
        self,
        target: Path,
        export_format: ExportFormat | None,
        overwrite: bool | None,
        provenance: Provenance | None,
        *,
        is_folder: bool = False,
    ) -> None:
        self._given, self._format, self._overwrite, self._provenance = target, export_format, overwrite, provenance
        self._expected = _FOLDER_FILES.get(export_format.kind, ()) if export_format else ()
        self._is_folder = is_folder or bool(self._expected)
        self._target = target.resolve() if self._is_folder else plain_path(target)
        # Another product may have had this name before.
        rows = () if self._is_folder else (row for row in FORMATS if row.fits(target))
        self._companions = {one.beside(self._target): one for row in rows for one in row.companions}
        self._new: dict[Path, Path] = {}
        self._read_records()

    @property
    def summary(self) -> str:
        """What `describe` stored."""
        return self._record.summary

    @property
    def is_up_to_date(self) -> bool:
        """Whether this very export is there, and whole."""
        return self._has_same_key and self._is_whole

    @property
    def is_incomplete(self) -> bool:
        """Whether this very export was interrupted, or has lost something since."""
        return self._has_same_key and not self._is_whole

    def list_whole_files(self) -> list[Path]:
        """The files of the last export to this place, with any key; none if one is missing or was changed."""
        return list(self._record.files) if self._is_whole else []

    def describe(self, summary: str, timing: Mapping[str, object] | None = None, map_key: str = "") -> None:
        """Stores one line on the finished export, where its time went, and which map it shows."""
        self._store(replace(self._record, summary=summary, timing=timing or {}, map_key=map_key))

    def check(self) -> None:
        """Raises what can be told before the work: a file in the way, or a file in place of the folder."""
        remove_abandoned(self._target.parent)
        if self._is_folder:
            remove_abandoned(self._target)
            if os.path.lexists(self._given) and not self._given.is_dir():
                raise _cannot_write(self._given, "this is not a folder")
        inside = (*self._record.files, *(self._target / name for name in self._expected))
        for present in inside if self._is_folder else (self._target,):
            self._check_file(present, None)
        for one in self._format.companions if self._format else ():
            # The user's file may have the same CRS.
            if one is not CRS_FILE:
                self.check_companion(one, None)

    def check_companion(self, one: Companion, new: Path | None) -> None:
        """Raises a UsageError if another file has the name of one that is needed; `new` is its content, if known."""
        present = one.beside(self._target)
        if not one.is_needed or self._may_replace(one, new) or (new and _are_equal(present, new)):
            return
        if self._state(present) is _State.OWN and (other := self._shared_with(one)):
            raise UsageError(
                "E-EXPORT-05", f"cannot write {one.meaning}: {other.name} also uses {present.name}",
                where=str(present), hint=f"choose another name for {self._target.name}, or move {other.name} away",
            )  # fmt: skip
        raise file_beside_error(present, self._target, one.meaning)

    @contextmanager
    def writing(self, parent: Path) -> Iterator[Path]:
        """A folder for the writers. After the `with` block, the files that were given to `add` move into place."""
        self.check()
        with _write_errors(self._given, lazrs.LazrsError), temporary_folder(parent) as staging:
            # The final names have a folder of their own, on the disk of the target.
            self._ready, draft = staging / "ready", staging / "draft"
            for folder in (self._ready, draft):
                folder.mkdir()
            with safely_named(draft) as folder:
                yield folder
            # An export may take long.
            self._read_records()
            record = self._publish(staging)
        # Last, so that a command that is killed before this line can be repeated.
        self._store(record)

    def add(self, file: Path, name: str) -> None:
        """Takes a finished file, and the name that it gets."""
        (self._ready / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.move(file, self._ready / name)
        sync(self._ready / name)
        self._new[self._target / name if self._is_folder else self._target.with_name(name)] = self._ready / name

    def _publish(self, staging: Path) -> ExportRecord:
        moves, kept = self._plan()
        if self._is_folder and self._overwrite and (replaced := self._list_in_the_way()):
            say(f"note: --overwrite replaces files that this run did not write, or that were changed: {replaced}")
        earlier = self._record.files
        written = {
            present: FileRecord((digest_file(new),), new.stat().st_size)
            for present, new in moves.items()
            if new and self._provenance
        }
        both = {path: replace(one, sha256=(*self._known(path).sha256, *one.sha256)) for path, one in written.items()}
        key, renews = (self._provenance.key, self._provenance.renews) if self._provenance else ("", False)
        # A file of a workflow stays one if a command writes the same again.
        renews = renews or (self._has_same_key and self._record.renews)
        self._store(ExportRecord({**earlier, **both}, key, renews))
        if self._is_folder and not self._target.exists():
            move(self._ready, self._target)
        else:
            # A folder that exists must stay the same one: it may be the working directory, a link or a mount point.
            _replace_files(moves, staging)
        sync(self._target if self._is_folder else self._target.parent)
        sidecars = () if self._is_folder else (Path(f"{self._target}{ending}") for ending in _SIDECARS)
        for path in (*kept, *sidecars):
            if os.path.lexists(path) and not (path in self._new and _are_equal(path, self._new[path])):
                say(f"note: {path.name} was kept, and may not fit the new {self._target.name}")
        left = {path: FileRecord(self._known(path).sha256) for path in kept if path in earlier or path in self._new}
        return ExportRecord(written | left, key, renews, is_finished=True)

    def _plan(self) -> tuple[dict[Path, Path | None], list[Path]]:
        """The new file for each place, or None to empty it, with the target last; and the files that must stay."""
        if not self._is_folder and self._target not in self._new:
            raise FileNotFoundError("nothing was written")
        moves: dict[Path, Path | None] = {}
        kept = []
        for present in sorted({*self._new, *self._record.files, *self._companions}, key=self._target.__eq__):
            new, companion = self._new.get(present), self._companions.get(present)
            if new and companion:
                self.check_companion(companion, new)
                may_go = self._may_replace(companion, new)
            elif new:
                self._check_file(present, new)
                may_go = True
            else:
                may_go = self._state(present) is _State.OWN and not (companion and self._shared_with(companion))
            if may_go:
                moves[present] = new
            elif os.path.lexists(present):
                kept.append(present)
        return moves, kept

    def _check_file(self, present: Path, new: Path | None) -> None:
        state, renews = self._state(present), bool(self._provenance and self._provenance.renews)
        is_folder = present.is_dir() and not present.is_symlink()
        is_named = self._is_folder or present == self._target
        if state is _State.MISSING or (self._overwrite and is_named and not is_folder):
            return
        is_own = state is _State.OWN or (state is _State.SUSPECT and (new is None or _is_remnant_of(present, new)))
        if is_own and (self._has_same_key if renews else self.is_incomplete):
            return
        if is_own and (self._overwrite or (renews and self._record.renews)):
            return
        if self._overwrite is False and not (renews or is_folder):
            if self._is_folder:
                raise self._folder_in_use_error(present)
            refuse_existing(present, overwrite=False)
        found = {_State.OWN: "a file of another command", _State.FOREIGN: "a file that this run did not write"}
        raise UsageError(
            "E-EXPORT-04", "the file already exists", where=str(present),
            found="a folder" if is_folder else found.get(state, "a file that was changed after this run wrote it"),
            hint="move it away or delete it, then run the same command again; or choose another name",
        )  # fmt: skip

    def _folder_in_use_error(self, present: Path) -> UsageError:
        """It names all that --overwrite may replace."""
        own = sum(self._state(path) is _State.OWN for path in self._record.files)
        found = [f"{pluralize(own, 'file')} of this run's last export"] if own else []
        if others := self._list_in_the_way():
            found.append(f"files that this run did not write, or that were changed: {others}")
        return UsageError(
            "E-EXPORT-04", "the file already exists", where=str(present), found="; ".join(found),
            expected="a folder without these files",
            hint="add --overwrite to replace these, or move them away; other files in the folder stay",
        )  # fmt: skip

    def _list_in_the_way(self) -> str:
        """The names of what would be lost with the new files; before they are written, with any that may come."""
        places = {*self._new}
        if not places:
            patterns = (*self._expected, *_OTHER_FOLDER_FILES.get(self._format.kind, ())) if self._format else ()
            places = {*self._record.files, *(path for one in patterns for path in self._target.glob(one))}
        lost = [
            Path(os.path.relpath(path, self._target))
            for path in sorted(places, key=lambda path: (len(path.parts), path))
            if self._state(path) not in (_State.MISSING, _State.OWN)
            if not (path in self._new and _are_equal(path, self._new[path]))
        ]
        folders = Counter(path.parent.as_posix() for path in lost[_MOST_NAMED:])
        rest = (f"{count} more in {folder}/" for folder, count in folders.items())
        return ", ".join([*(path.as_posix() for path in lost[:_MOST_NAMED]), *rest])

    def _may_replace(self, one: Companion, new: Path | None) -> bool:
        present = one.beside(self._target)
        state = self._state(present)
        if state is _State.FOREIGN and present.is_file() and not present.is_symlink():
            # Those of another run or an earlier version have no record here, but their content names them.
            if one is VERDICT_FILE:
                return _holds_only_verdict(present)
            return one is SIGMA_FILE and "".join(own_band_names(present)).startswith("sigma")
        if state is _State.SUSPECT:
            return new is None or _is_remnant_of(present, new)
        if state is _State.OWN:
            return not self._shared_with(one) or bool(new and _are_equal(present, new))
        return state is _State.MISSING

    def _shared_with(self, one: Companion) -> Path | None:
        """Another file with the same companion: site.csv and site.dxf both read site.prj."""
        target, same_crs = self._target, self._provenance.same_crs if self._provenance else ()
        for suffix in list_suffixes(row for row in FORMATS if one in row.companions):
            for other in (target.with_suffix(suffix), target.with_suffix(suffix.upper())):
                if not other.exists() or (target.exists() and other.samefile(target)):
                    continue
                if one is not CRS_FILE or not any(it.exists() and other.samefile(it) for it in same_crs):
                    return other
        return None

    @property
    def _has_same_key(self) -> bool:
        return self._provenance is not None and self._record.key == self._provenance.key

    @cached_property
    def _is_whole(self) -> bool:
        """Kept until the records are read again: each of thousands of files in a folder asks."""

        def is_whole(path: Path, written: FileRecord) -> bool:
            state, companion = self._state(path), self._companions.get(path)
            if state in (_State.CHANGED, _State.FOREIGN):
                # The user may change a style.
                return not written.size or not (companion is None or companion.is_needed)
            return state is _State.OWN

        return self._record.is_finished and all(is_whole(*one) for one in self._record.files.items())

    def _state(self, path: Path) -> _State:
        if not os.path.lexists(path):
            return _State.MISSING
        known = self._known(path)
        if not (self._provenance and known.sha256) or path.is_symlink() or not path.is_file():
            return _State.FOREIGN
        if self._provenance.run.digests.digest(path) in known.sha256:
            return _State.OWN
        return _State.SUSPECT if path.stat().st_size <= known.size else _State.CHANGED

    def _known(self, path: Path) -> FileRecord:
        """What the run wrote to a place. A companion may be from another export with the same stem."""
        others = (one for target, one in self._records.items() if target != path) if path in self._companions else ()
        found = [one.files[path] for one in (self._record, *others) if path in one.files]
        sha256 = dict.fromkeys(digest for one in found for digest in one.sha256)
        return FileRecord(tuple(sha256), max((one.size for one in found), default=0))

    def _read_records(self) -> None:
        vars(self).pop("_is_whole", None)
        self._records = ExportRecords(self._provenance.run.root).read() if self._provenance else {}
        self._record = self._records.get(self._target, ExportRecord())

    def _store(self, record: ExportRecord) -> None:
        # A run that is read-only, or cut down to its points, can still be exported.
        if self._provenance and (self._provenance.run.root / MANIFEST).is_file():
            try:
                ExportRecords(self._provenance.run.root).store(self._target, record)
            except OSError:
                # A workflow would take the file for one of the user.
                if self._provenance.renews:
                    raise


def _replace_files(moves: Mapping[Path, Path | None], aside: Path) -> None:
    """The last file leaves first and comes last, so it never lies beside older ones. An error undoes all."""
    with ExitStack() as undo:
        for number, present in enumerate(reversed(list(moves)) if len(moves) > 1 else ()):
            if os.path.lexists(present):
                move(present, aside / str(number))
                undo.callback(move, aside / str(number), present)
        for present, new in moves.items():
            if new:
                present.parent.mkdir(parents=True, exist_ok=True)
                move(new, present)
                undo.callback(move, present, new)
        undo.pop_all()


@contextmanager
def _write_errors(target: Path, *failures: type[Exception]) -> Iterator[None]:
    faults: tuple[type[Exception], ...] = (OSError, *failures)
    try:
        yield
    except faults as error:
        # On Windows: the file is open in another program, which the command says.
        if getattr(error, "winerror", None) in (5, 32):
            raise
        explained = _cannot_write(target, str(error))
        if getattr(error, "errno", None) == errno.ENAMETOOLONG:
            explained.hint = "choose a shorter name; the files beside it have longer endings"
        raise explained from error


def _cannot_write(target: Path, found: str) -> ResourceError:
    return ResourceError(
        "E-EXPORT-02", "cannot write the file", where=str(target), found=found,
        hint="check that the folder exists and is writable, and that the disk is not full",
    )  # fmt: skip


def _is_remnant_of(present: Path, new: Path) -> bool:
    """Whether a file is the new one, but cut off or with holes of zeros. Then nothing is lost with it."""
    with present.open("rb") as damaged, new.open("rb") as whole:
        while block := damaged.read(_BLOCK):
            found, expected = np.frombuffer(block, np.uint8), np.frombuffer(whole.read(len(block)), np.uint8)
            if len(found) != len(expected) or found[found != expected].any():
                return False
    return True


def _holds_only_verdict(path: Path) -> bool:
    optional = {
        *acceptance_fields(None),
        "caution",
        "flights",
        "flight_id",
        "epitransfer_version",
        *Assessment().to_columns(),
        *Assessment(has_unit=False).to_columns(),
    }
    try:
        return bool(json.loads(path.read_bytes()).keys() - optional == verdict_fields(None).keys())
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

"""Puts exported files into place: complete or not at all, and never over a file of the user."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import lazrs
from pyproj import CRS

from pipeline.engine.errors import ResourceError, UsageError
from pipeline.exports.formats import CRS_FILE, FORMATS


def refuse_existing(path: Path, *, overwrite: bool) -> None:
    """Raises a UsageError if a file exists and `overwrite` is false."""
    if overwrite or not os.path.lexists(path):
        return
    raise UsageError(
        "E-EXPORT-04",
        "the file already exists",
        where=str(path),
        expected="a new file name",
        hint="add --overwrite to replace it, or choose another name",
    )


@contextmanager
def temporary_folder_beside(target: Path, *failures: type[Exception]) -> Iterator[Path]:
    """A temporary folder next to the target, so that finished files can be renamed into place.

    An OSError or one of `failures` becomes a ResourceError.
    """
    faults: tuple[type[Exception], ...] = (OSError, *failures)
    try:
        with TemporaryDirectory(prefix=".epitransfer-", dir=target.parent, ignore_cleanup_errors=True) as folder:
            yield Path(folder)
    except faults as error:
        # On Windows: the file is open in another program, which the command says.
        if getattr(error, "winerror", None) in (5, 32):
            raise
        raise ResourceError(
            "E-EXPORT-02",
            "cannot write the file",
            where=str(target),
            found=str(error),
            hint="check that the folder exists and is writable, and that the disk is not full",
        ) from error


@contextmanager
def new_file(target: Path, crs: CRS, *, overwrite: bool) -> Iterator[Path]:
    """A temporary path to write to. After the `with` block, this file and those beside it move to the target."""
    refuse_existing(target, overwrite=overwrite)
    with temporary_folder_beside(target, lazrs.LazrsError) as folder:
        path = folder / target.name
        if any(one.fits(target) and CRS_FILE in one.companions for one in FORMATS):
            _add_crs(path, target, crs)
        yield path
        # An export may take long.
        refuse_existing(target, overwrite=overwrite)
        path.replace(target)
        for file in folder.iterdir():
            if file.is_file() and file.name.startswith(f"{target.stem}."):
                file.replace(target.with_name(file.name))


def add_style(path: Path, target: Path, style: str) -> None:
    """Adds a QGIS style to a `new_file`, unless its target has one."""
    if not os.path.lexists(target.with_suffix(".qml")):
        path.with_suffix(".qml").write_text(style, encoding="utf-8")


def _add_crs(path: Path, target: Path, crs: CRS) -> None:
    present, text = target.with_suffix(".prj"), f"{crs.to_wkt('WKT2_2019')}\n".encode()
    if not os.path.lexists(present):
        path.with_suffix(".prj").write_bytes(text)
    elif not present.is_file() or present.read_bytes().strip() != text.strip():
        raise file_beside_error(present, target, "the CRS")


def file_beside_error(present: Path, target: Path, what: str) -> UsageError:
    """The error for a file of the user that has the name of one that belongs to the target."""
    return UsageError(
        "E-EXPORT-05",
        f"cannot write {what}: {present.name} already exists with other content",
        where=str(present),
        expected=f"no such file, or one with {what} of this export",
        hint=f"move this file away, or choose another name for {target.name}; --overwrite replaces only {target.name}",
    )

"""`epitransfer clean`: deletes what a run has written, for `make clean`."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.layout import MANIFEST, STATE_FOLDER
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.products.exports.records import ExportRecords
from epitransfer.stages.engine.run_folder import RunFolder


def command(run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")]) -> None:
    """Deletes the results of the stages, the files of [export] on a disk, and the cache.

    A file that you have added or changed stays, and so do those of `epitransfer export` and of datasets.
    """
    if not run.exists():
        typer.echo(f"{run}: nothing to delete")
        return
    folder = RunFolder(run, shows_unused=True)
    if not folder.manifest:
        raise UsageError("E-RUN-13", "not a run folder; nothing was deleted", where=str(run), hint="check the path")
    with folder.lock():
        written = [*_list_results(folder), *_list_exports(folder)]
        unchanged = [file for file, digests in written if _is_unchanged(folder, file, digests)]
        for file in unchanged:
            file.unlink(missing_ok=True)
        folder.forget_results()
    _remove_empty_folders(folder.root)

    kept = sorted({path.name for path in folder.root.iterdir()} - {MANIFEST, STATE_FOLDER})
    # Only with that list can the run replace its uploads.
    if not (kept or (folder.root / STATE_FOLDER / "uploads.json").exists()):
        shutil.rmtree(folder.root / STATE_FOLDER)
        (folder.root / MANIFEST).unlink()
        with suppress(OSError):
            folder.root.rmdir()
    remark = f"; your own files stay in {list_first(kept)}" if kept else ""
    typer.echo(f"{run}: deleted {pluralize(len(unchanged), 'file')}{remark}")


def _list_results(folder: RunFolder) -> Iterator[tuple[Path, tuple[str, ...]]]:
    """Each file with the digests that it may have."""
    for record in folder.manifest["stages"].values():
        for name, stored in record["outputs"].items():
            entry = folder.with_files(name, stored)
            for file, sha256 in entry.get("files", {".": entry.get("sha256")}).items():
                yield folder.output_path(name) / file, (sha256,)


def _list_exports(folder: RunFolder) -> Iterator[tuple[Path, tuple[str, ...]]]:
    for record in ExportRecords(folder.root).read().values():
        if record.renews:
            yield from ((file, stored.sha256) for file, stored in record.files.items())


def _is_unchanged(folder: RunFolder, file: Path, digests: tuple[str, ...]) -> bool:
    return file.is_file() and not file.is_symlink() and folder.digests.digest(file) in digests


def _remove_empty_folders(root: Path) -> None:
    for parent, names, _ in os.walk(root, topdown=False):
        for name in names:
            with suppress(OSError):
                Path(parent, name).rmdir()

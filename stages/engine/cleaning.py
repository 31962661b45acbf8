"""Deletes what a run has written: all of it, or what it can make again."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.files.layout import MANIFEST, PRODUCTS, STATE_FOLDER
from epitransfer.pipeline.products.exports.records import ExportRecords
from epitransfer.stages.engine.changes import Cause, list_changes
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import stage_states, stored_configuration

# The large outputs that only later stages read, and the products, which an export makes again by itself.
_INTERMEDIATE = ("matches", "further_depths", *PRODUCTS.values())
# The folders in the cache that stand in for photos which are gone.
_COPIES_OF_PHOTOS = ("previews", "sources")
_Written = tuple[Path, tuple[str, ...]]  # a file, with the digests that it may have


@dataclass(frozen=True, slots=True)
class Cleaning:
    """What was deleted."""

    files: int
    size_bytes: int
    kept: tuple[str, ...] = ()  # after a whole cleaning: the names in the run folder that hold files of the user


def clean_run(run: Path, *, intermediate: bool) -> Cleaning:
    """Never deletes a file that the user has added or changed."""
    folder = RunFolder(run, shows_unused=not intermediate)
    if not folder.manifest:
        raise UsageError("E-RUN-13", "not a run folder; nothing was deleted", where=str(run), hint="check the path")
    if intermediate:
        with folder.lock():
            return _clean_intermediate(folder)
    with folder.lock():
        outputs = [name for record in folder.manifest["stages"].values() for name in record["outputs"]]
        deleted = _delete([*_list_unchanged(folder, [*_list_results(folder, outputs), *_list_exports(folder)])])
        folder.forget_results()
    _remove_empty_folders(folder.root)

    kept = sorted({path.name for path in folder.root.iterdir()} - {MANIFEST, STATE_FOLDER})
    # Only with that list can the run replace its uploads.
    if not (kept or (folder.root / STATE_FOLDER / "uploads.json").exists()):
        shutil.rmtree(folder.root / STATE_FOLDER)
        (folder.root / MANIFEST).unlink()
        with suppress(OSError):
            folder.root.rmdir()
    return Cleaning(deleted.files, deleted.size_bytes, tuple(kept))


def _clean_intermediate(folder: RunFolder) -> Cleaning:
    """Only a fresh stage can write the same bytes again, so the outputs of all others stay."""
    configuration = stored_configuration(folder)
    fresh = [name for name, state in stage_states(folder, configuration).items() if state.status == "fresh"]
    outputs = {name for stage in fresh for name in STAGES[stage].outputs if name in _INTERMEDIATE}
    exports_pair = any(file.product is Product.PAIR for file in configuration.value("export.files") or ())
    # The user's matcher may not give the same matches again, and no export may run it.
    if exports_pair or ("matches" in outputs and configuration.sections["match"].user_function):
        outputs.discard("matches")
    folder.mark_cleaned(outputs)
    results = list(_list_unchanged(folder, _list_results(folder, outputs)))

    lacks_photos = list_changes(folder, configuration, [STAGES["ingest"]], {Cause.SOURCE, Cause.GONE})
    caches = [path for path in folder.cache.glob("*/") if not (lacks_photos and path.name in _COPIES_OF_PHOTOS)]
    deleted = _delete([*results, *(file for cache in caches for file in cache.rglob("*") if file.is_file())])
    for path in (*map(folder.output_path, outputs), *caches):
        _remove_empty_folders(path)
        with suppress(OSError):
            path.rmdir()
    return deleted


def _list_results(folder: RunFolder, outputs: Iterable[str]) -> Iterator[_Written]:
    entries = {
        name: entry for record in folder.manifest["stages"].values() for name, entry in record["outputs"].items()
    }
    for name in outputs:
        entry = folder.with_files(name, entries[name])
        for file, sha256 in entry.get("files", {".": entry.get("sha256")}).items():
            yield folder.output_path(name) / file, (sha256,)


def _list_exports(folder: RunFolder) -> Iterator[_Written]:
    for record in ExportRecords(folder.root).read().values():
        if record.renews:
            yield from ((file, stored.sha256) for file, stored in record.files.items())


def _list_unchanged(folder: RunFolder, written: Iterable[_Written]) -> Iterator[Path]:
    for file, digests in written:
        if file.is_file() and not file.is_symlink() and folder.digests.digest(file) in digests:
            yield file


def _delete(files: Iterable[Path]) -> Cleaning:
    sizes = {file: file.stat().st_size for file in files}
    for file in sizes:
        file.unlink()
    return Cleaning(len(sizes), sum(sizes.values()))


def _remove_empty_folders(root: Path) -> None:
    for parent, names, _ in os.walk(root, topdown=False):
        for name in names:
            with suppress(OSError):
                Path(parent, name).rmdir()

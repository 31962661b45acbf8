"""The run folder: its lock, its manifest, and the atomic commit of stage outputs."""

from __future__ import annotations

import json
import shutil
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from filelock import FileLock, Timeout

from epitransfer.pipeline.core.errors import ResourceError, UsageError
from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.files.digests import FileDigests, digest_json
from epitransfer.pipeline.core.files.layout import (
    MANIFEST,
    PRODUCTS,
    STATE_FOLDER,
    find_cache,
)
from epitransfer.pipeline.core.files.locks import check_locks
from epitransfer.pipeline.core.files.storage import follow_move, move
from epitransfer.pipeline.core.files.writing import json_text, sync, write_json
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.core.texts import rewrite_texts
from epitransfer.pipeline.core.versions import installed_versions
from epitransfer.pipeline.quality.verdict import Judgement, judge_run
from epitransfer.schemas import TABLES
from epitransfer.stages.engine.config import WorkflowSource
from epitransfer.stages.engine.migrations.manifests import MANIFEST_VERSION, PROGRAM, read_manifest, with_checksum

RECORD_FILE = "record.json"
FAILURE_FILE = "failure.txt"
_STOP_FILE = "stop.json"
# QGIS projects are made to be changed: a changed one does not make its stage stale.
USER_PROJECT = ".qgs"
DATASETS = frozenset({
    "matches", "features", "depths", "points", "observations", "dense", "scores", "images", "sweeps", "report",
    "further_depths", "ghosts", "sensitivity", *PRODUCTS.values(),
})  # fmt: skip
_FORMAT_1_SUFFIXES = frozenset({".parquet", ".json", ".html", ".jpg", ".png", ".npy", ".npz"})
# Later stages would read these wherever they exist. A product is made again by whatever needs it.
_USED_ONLY_IF_NAMED = ("dense", "score", "sensitivity")
# Stages run side by side, and each commit writes the whole manifest.
_COMMITTING = threading.Lock()


class RunFolder:
    """A folder with one run; `lock` creates it if it is missing.

    Results that its workflow no longer names stay on the disk. They are hidden, unless it `shows_unused`.
    """

    def __init__(self, root: Path, *, shows_unused: bool = False) -> None:
        self.root = root.absolute()
        self.shows_unused = shows_unused

    def reopen(self) -> RunFolder:
        """The same run as it is on the disk now."""
        return RunFolder(self.root, shows_unused=self.shows_unused)

    @property
    def cache(self) -> Path:
        """Folder of content-addressed files that later runs reuse."""
        return find_cache(self.root)

    @cached_property
    def digests(self) -> FileDigests:
        """Digests of the input and output files."""
        return FileDigests(self.cache / "digests.json")

    @cached_property
    def _stored(self) -> dict[str, Any]:
        return read_manifest(self.root / MANIFEST) or {}

    @cached_property
    def manifest(self) -> dict[str, Any]:
        """The content of manifest.json, without the records of unused stages; empty if this is not a run folder."""
        return self._hide_unused()

    def _hide_unused(self) -> dict[str, Any]:
        if not self.unused_stages:
            return self._stored
        used = {name: record for name, record in self._stored["stages"].items() if name not in self.unused_stages}
        return self._stored | {"stages": used}

    @property
    def unused_stages(self) -> Sequence[str]:
        """The stages whose results are hidden."""
        listed = () if self.shows_unused else self._stored.get("unused", ())
        return [name for name in listed if name in self._stored["stages"]]

    def is_unused(self, output: str) -> bool:
        """Whether a table or dataset is one of these results."""
        return any(output in self._stored["stages"][name]["outputs"] for name in self.unused_stages)

    @property
    def workflow(self) -> dict[str, dict[str, Any]]:
        """The configuration of the last run without default values, by section. Paths follow a moved project."""
        return dict(self._follow_move(self.manifest.get("workflow", {})))

    @property
    def source(self) -> WorkflowSource:
        """The file that this configuration comes from. Earlier versions did not record it."""
        stored = self.manifest.get("source", {})
        file, card = self._follow_move([stored.get("file", ""), stored.get("card", "")])
        return WorkflowSource(file, stored.get("typed"), card)

    @property
    def cleaned(self) -> Sequence[str]:
        """The outputs that `clean --intermediate` has deleted. They count as whole, and are made again on demand."""
        return self._stored.get("cleaned", ())

    def _follow_move(self, value: Any) -> Any:
        root = self.root.resolve()
        stored = self.manifest.get("workflow", {})
        witness = self.manifest.get("source", {}).get("file") or str(stored.get("ingest", {}).get("photos"))
        follow = partial(follow_move, old_root=self.manifest.get("root", str(root)), new_root=root, witness=witness)
        return rewrite_texts(value, lambda text: follow(text, is_output=text == stored.get("export", {}).get("folder")))

    @property
    def facts(self) -> RunFacts:
        """The facts that the stages recorded."""
        return RunFacts.from_records(self.manifest.get("stages", {}))

    @property
    def judgement(self) -> Judgement | None:
        """The verdict, without `[accept]`; None before `fuse`, and while the facts are not those of the points."""
        if replaced_inputs(self.manifest.get("stages", {}), "fuse"):
            return None
        return judge_run(self.facts)

    @property
    def stop(self) -> RunStop | None:
        """The error at which the last stages have stopped; None if they have finished."""
        file = self.root / STATE_FOLDER / _STOP_FILE
        return RunStop(**json.loads(file.read_bytes())) if file.is_file() else None

    def save_stop(self, stop: RunStop | None) -> None:
        """Replaces or removes it."""
        file = self.root / STATE_FOLDER / _STOP_FILE
        if stop:
            write_json(file, asdict(stop))
        else:
            file.unlink(missing_ok=True)

    def find_unfinished(self, stage: str, name: str) -> Path | None:
        """A table that a stage wrote before it failed."""
        return next((self.root / STATE_FOLDER).glob(f"work/{stage}-*/{output_name(name)}"), None)

    @property
    def uncommitted_stages(self) -> list[str]:
        """The stages whose new outputs are only partly in place; `lock` completes them."""
        return sorted(file.parent.name for file in (self.root / STATE_FOLDER).glob(f"pending/*/{RECORD_FILE}"))

    def output_path(self, name: str) -> Path:
        """The path of a table or dataset."""
        return self.root / output_name(name)

    def stage_record(self, stage: str) -> dict[str, Any] | None:
        """The record of the stage's last successful run."""
        return self.manifest.get("stages", {}).get(stage)

    def has_output(self, name: str, entry: Mapping[str, Any]) -> bool:
        """Whether an output is still there, with all its folders. Its files may be damaged."""
        path = self.output_path(name)
        folders = {file.rpartition("/")[0] for file in entry.get("files", ())}
        return path.exists() and all((path / folder).is_dir() for folder in folders)

    def changed_file(self, name: str, entry: Mapping[str, Any]) -> Path | None:
        """The first missing or changed file of an output; None if there is none."""
        path, entry = self.output_path(name), self.with_files(name, entry)
        if "files" not in entry:
            return path if self.digests.digest(path) != entry["sha256"] else None
        written = ((path / file, sha) for file, sha in entry["files"].items() if not file.endswith(USER_PROJECT))
        changed = (file for file, sha in written if self.digests.digest(file) != sha)
        return next(changed, None if path.is_dir() else path)

    def with_files(self, name: str, entry: Mapping[str, Any]) -> Mapping[str, Any]:
        """The entry of an output, with the files of a dataset. Format 1 has only one digest for all of them."""
        path = self.output_path(name)
        if "files" in entry or not path.is_dir():
            return entry
        present = self.digests.digest_tree(path)
        # File managers and GIS programs add files of their own.
        ours = {
            file: sha for file, sha in present.items() if file[0] != "." and Path(file).suffix in _FORMAT_1_SUFFIXES
        }
        for files in (present, ours):
            if digest_json(list(files.items())) == entry.get("sha256"):
                return {**entry, "files": files}
        return entry

    @contextmanager
    def lock(self, *, is_brief: bool = False) -> Iterator[None]:
        """Locks the folder for this process, and completes the commits of a killed run.

        Other processes wait for a brief lock, as `make -j` needs it. Any other lock refuses them.
        """
        locks = ExitStack()
        try:
            self._initialize()
            (self.root / STATE_FOLDER).mkdir(exist_ok=True)
            check_locks(self.root / STATE_FOLDER / "queue")
            with ExitStack() as queue:
                queue.enter_context(FileLock(self.root / STATE_FOLDER / "queue", fallback_to_soft=False))
                lock = FileLock(self.root / STATE_FOLDER / "lock", fallback_to_soft=False).acquire(blocking=False)
                if is_brief:
                    locks.enter_context(queue.pop_all())
        except Timeout as error:
            raise UsageError(
                "E-RUN-01",
                "another process is using this run folder",
                where=str(self.root),
                hint="wait until it is finished, or choose another --out",
            ) from error
        except OSError as error:
            raise ResourceError(
                "E-RUN-10",
                "cannot write to the run folder",
                where=str(self.root),
                found=error.strerror or str(error),
                expected="a folder that can be created or written",
                hint="free some space, fix the permissions of the folder, or choose another --out",
            ) from error
        with locks, lock:
            # Another process may have written it since.
            self.__dict__.pop("_stored", None)
            self.__dict__.pop("manifest", None)
            if not self.manifest:
                self._update_manifest()
            for pending in sorted((self.root / STATE_FOLDER / "pending").glob("*")):
                self._publish(pending)
            yield

    def save_workflow(self, sections: Mapping[str, Mapping[str, Any]], source: WorkflowSource | None = None) -> None:
        """Stores the configuration for later commands on this run folder."""
        unused = [name for name in _USED_ONLY_IF_NAMED if name in self._stored["stages"] and name not in sections]
        self._update_manifest(workflow=sections, unused=unused, **({"source": asdict(source)} if source else {}))

    def mark_cleaned(self, outputs: Iterable[str]) -> None:
        """Records outputs that are about to be deleted."""
        self._update_manifest(cleaned=sorted({*self.cleaned, *outputs}))

    def forget_results(self) -> None:
        """Drops the records of all stages, their unfinished work and the cache."""
        self._update_manifest(stages={}, unused=[], cleaned=[])
        self.save_stop(None)
        for folder in (self.root / STATE_FOLDER / "work", self.cache):
            shutil.rmtree(folder, ignore_errors=True)

    def create_work_folder(self, stage: str, key: str) -> Path:
        """A folder for unfinished outputs; a run with the same key continues them."""
        folder = self._work_folder(stage, key)
        for other in folder.parent.glob(f"{stage}-*"):
            if other != folder:
                shutil.rmtree(other)
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def failure_file(self, stage: str, key: str) -> Path:
        """The file with the error of the last attempt with this key."""
        return self._work_folder(stage, key) / FAILURE_FILE

    def commit(self, stage: str, work: Path, record: dict[str, Any]) -> list[Path]:
        """Publishes and records the outputs of a stage; returns the new paths of user files that were in the way."""
        write_json(work / RECORD_FILE, with_checksum(json.loads(json_text(record))))
        for path in [*work.rglob("*"), work]:
            sync(path)
        pending = self.root / STATE_FOLDER / "pending" / stage
        pending.parent.mkdir(exist_ok=True)
        move(work, pending)
        sync(pending.parent)
        with _COMMITTING:
            moved = self._publish(pending)
            self.digests.save()
        return moved

    def _work_folder(self, stage: str, key: str) -> Path:
        return self.root / STATE_FOLDER / "work" / f"{stage}-{key[:16]}"

    def _initialize(self) -> None:
        """Creates the run folder."""
        self.root.mkdir(parents=True, exist_ok=True)
        manifest, names = self.root / MANIFEST, {path.name for path in self.root.iterdir()}
        if not names:
            # The manifest stays empty until the lock is held; another process may create it at the same time.
            with suppress(FileExistsError):
                manifest.open("x").close()
            return
        begun = names <= {MANIFEST, STATE_FOLDER} and MANIFEST in names and not manifest.stat().st_size
        if begun or read_manifest(manifest) is not None:
            return
        example = min(names)
        raise UsageError(
            "E-RUN-13",
            "the folder is not empty and not an EpiTransfer run folder; nothing was changed",
            where=str(self.root),
            found=example + (f" and {len(names) - 1} more" if len(names) > 1 else ""),
            expected="a new or empty folder, or one that EpiTransfer created",
            hint=f"choose another folder, for example --out {self.root / 'run'}",
        )

    def _publish(self, pending: Path) -> list[Path]:
        stage, moved = pending.name, []
        replaced = self.root / STATE_FOLDER / "replaced"
        if (pending / RECORD_FILE).exists():
            record = json.loads((pending / RECORD_FILE).read_text(encoding="utf-8"))
            before = self._stored["stages"].get(stage, {}).get("outputs", {})
            for name in record["outputs"]:
                made, place = pending / output_name(name), self.output_path(name)
                if not made.exists():
                    continue  # already in place when the run was killed
                if place.exists() or place.is_symlink():
                    moved += self._keep_user_files(place, made, self.with_files(name, before.get(name, {})))
                    shutil.rmtree(replaced, ignore_errors=True)
                    replaced.mkdir()
                    if place.exists() or place.is_symlink():
                        move(place, replaced / place.name)
                place.parent.mkdir(exist_ok=True)
                move(made, place)
                self.digests.rename_folder(made, place)
            for parent in {self.root, *(self.output_path(name).parent for name in record["outputs"])}:
                sync(parent)
            cleaned = [name for name in self.cleaned if name not in record["outputs"]]
            self._update_manifest(stages={**self._stored["stages"], stage: record}, cleaned=cleaned)
        shutil.rmtree(pending)
        shutil.rmtree(replaced, ignore_errors=True)
        return moved

    def _keep_user_files(self, place: Path, made: Path, written: Mapping[str, Any]) -> list[Path]:
        """Saves files that the user added or changed, before an output is replaced.

        A file keeps its place if the new output has no file with that name. Otherwise it moves to `RUN/saved`, but a
        QGIS project only gets a new name, because it names its layers relative to its folder. An unknown Parquet
        file never stays in a table: its rows would count as results.
        """
        moved = []
        known = written.get("files", {".": written.get("sha256")})
        folder = place.is_dir() and not place.is_symlink()
        for path in [file for file in place.rglob("*") if not file.is_dir()] if folder else [place]:
            relative = path.relative_to(place).as_posix()
            if path.is_symlink() or self.digests.digest(path) != known.get(relative):
                target = made / relative
                is_rows = path.suffix == ".parquet" and (place.name in TABLES or path.parent.name in TABLES)
                if target.exists() and target.name.endswith(USER_PROJECT):
                    target = _unused_path(target)
                    moved.append(place / target.relative_to(made))
                elif target.exists() or not made.is_dir() or is_rows:
                    target = _unused_path(self.root / "saved" / path.relative_to(self.root))
                    moved.append(target)
                target.parent.mkdir(parents=True, exist_ok=True)
                path.rename(target)
        return moved

    def _update_manifest(self, **changes: Any) -> None:
        manifest = {
            "program": PROGRAM,
            "schema": MANIFEST_VERSION,
            "versions": installed_versions(),
            "root": str(self.root.resolve()),
            "workflow": self.workflow,
            "source": self._stored.get("source", {}) | asdict(self.source),
            "unused": self._stored.get("unused", []),
            "cleaned": self.cleaned or [],
            "stages": self._stored.get("stages", {}),
            **changes,
        }
        if manifest != self._stored:
            write_json(self.root / MANIFEST, manifest, self.root / STATE_FOLDER)
            # As it would be read again. Without an indent, the encoder is several times faster.
            self._stored = json.loads(json.dumps(manifest, default=str))
            self.manifest = self._hide_unused()


def output_name(name: str) -> str:
    """The file or folder name of an output: datasets are folders, other tables are single files."""
    bare = name.rstrip("/")
    return bare if bare in DATASETS or bare not in TABLES else f"{bare}.parquet"


def _unused_path(path: Path) -> Path:
    number, free = 1, path
    while free.exists():
        number += 1
        free = path.with_name(f"{path.stem}-{number}{path.suffix}")
    return free

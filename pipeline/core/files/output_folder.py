"""A folder for results, on disk or in object storage. A file appears in it whole or not at all."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from filelock import FileLock

from epitransfer.pipeline.core.errors import MissingDependencyError, ResourceError, UsageError
from epitransfer.pipeline.core.extras import install_command
from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.core.files.locks import check_locks
from epitransfer.pipeline.core.files.storage import call_storage, find_filesystem, move
from epitransfer.pipeline.core.files.temporary_folders import temporary_folder
from epitransfer.pipeline.core.files.writing import sync

# The package for each kind of storage that shows an object only when its upload is complete.
_DRIVERS = {"s3": "s3fs", "gs": "gcsfs", "gcs": "gcsfs", "az": "adlfs", "abfs": "adlfs"}
_LOCK = ".collect.lock"


@contextmanager
def _unless_denied() -> Iterator[None]:
    """For a question on what lies around a folder: the keys may be only for this one."""
    try:
        yield
    except ResourceError as error:
        if not isinstance(error.__cause__, PermissionError):
            raise


class OutputFolder:
    """Raises an error at once if a URL is not that of a bucket that answers."""

    def __init__(self, location: str | Path) -> None:
        scheme, separator, inside = str(location).partition("://")
        self._local = None if separator else Path(location).expanduser().absolute()
        self._location = str(self._local or location).rstrip("/")
        if self._local:
            return
        if scheme not in _DRIVERS or not inside.strip("/") or {*inside} & {*"?*["}:
            raise UsageError(
                "E-FILE-08", "cannot use this URL", where=self._location,
                expected="a path, or a URL of object storage such as s3://BUCKET/FOLDER",
                hint="use a folder on a disk, and copy it",
            )  # fmt: skip
        try:
            self._system, self._root = call_storage(self._location, lambda: find_filesystem(self._location))
        except ImportError as error:
            hint = install_command("s3") if scheme == "s3" else f"pip install {_DRIVERS[scheme]}"
            raise MissingDependencyError("E-INSTALL-01", f"{scheme}:// needs {_DRIVERS[scheme]}", hint=hint) from error
        self._check_bucket()

    def _check_bucket(self) -> None:
        self._system.invalidate_cache()
        try:
            call_storage(self._location, lambda: self._system.ls(self._root))
        except FileNotFoundError:
            if self._lacks_bucket():
                raise ResourceError(
                    "E-FILE-05", "the bucket does not exist", where=self._location, hint="create it, or check its name"
                ) from None
        self._system.invalidate_cache()

    def _lacks_bucket(self) -> bool:
        try:
            with _unless_denied():
                call_storage(self._location, lambda: self._system.info(self._root.partition("/")[0], refresh=True))
        except FileNotFoundError:
            return True
        return False

    @property
    def location(self) -> str:
        """Its absolute path, or its URL."""
        return self._location

    def list_beside(self) -> list[str]:
        """The paths or the URLs of the folders whose names are `name_beside` of some label."""
        parent, _, start = self.name_beside("").replace(os.sep, "/").rpartition("/")
        if self._local:
            names = [one.name for one in self._local.parent.glob("*/")]
        else:
            inside = self._root.rpartition("/")[0] or self._root
            names = []
            with suppress(FileNotFoundError), _unless_denied():
                paths = call_storage(parent, lambda: self._system.ls(inside, detail=False, refresh=True))
                names = [path.rstrip("/").rpartition("/")[2] for path in paths]
        return [self.name_beside(name.removeprefix(start)) for name in sorted(names) if name.startswith(start)]

    def name_beside(self, label: str) -> str:
        """The place of a folder with its name and a label. Beside a whole bucket, that lies within it."""
        is_bucket = not self._local and "/" not in self._root.strip("/")
        return f"{self._location}{'/dataset' if is_bucket else ''}-{label}"

    def locate(self, name: str) -> str:
        """The path or the URL of a file in it."""
        return f"{self._location}/{name}"

    def list_sizes(self, folder: str) -> dict[str, int]:
        """The bytes of each file below one of its folders, by name."""
        if self._local:
            files = filter(Path.is_file, (self._local / folder).rglob("*"))
            return {file.relative_to(self._local).as_posix(): file.stat().st_size for file in files}
        self._system.invalidate_cache()
        found = call_storage(self._location, lambda: self._system.find(f"{self._root}/{folder}", detail=True))
        return {path.removeprefix(f"{self._root}/"): one["size"] for path, one in found.items() if path[-1] != "/"}

    def read_checksum(self, name: str) -> str:
        """The SHA-256 of a file on a disk. Object storage keeps its own checksum, so nothing is downloaded."""
        if self._local:
            return digest_file(self._local / name)
        self._system.invalidate_cache()
        return f"{call_storage(self.locate(name), lambda: self._system.checksum(f'{self._root}/{name}')):x}"

    @contextmanager
    def open_scratch(self) -> Iterator[Path]:
        """A temporary folder for the files of `put`. On a disk, other writers wait meanwhile."""
        if not self._local:
            with temporary_folder(Path(tempfile.gettempdir())) as scratch:
                yield scratch
            return
        self._local.mkdir(parents=True, exist_ok=True)
        check_locks(self._local / _LOCK)
        with FileLock(self._local / _LOCK, fallback_to_soft=False), temporary_folder(self._local) as scratch:
            yield scratch

    def put(self, file: Path, name: str) -> None:
        """Uploads a finished file, or moves it on a disk. It replaces what has this name."""
        if not self._local:
            call_storage(self.locate(name), lambda: self._system.put_file(str(file), f"{self._root}/{name}"))
            return
        target = self._local / name
        sync(file)
        target.parent.mkdir(parents=True, exist_ok=True)
        move(file, target)
        sync(target.parent)

    def fetch(self, name: str, scratch: Path) -> Path:
        """A file on the disk; from object storage, a copy below `scratch`."""
        if self._local:
            return self._local / name
        (copy := scratch / name).parent.mkdir(parents=True, exist_ok=True)
        call_storage(self.locate(name), lambda: self._system.get_file(f"{self._root}/{name}", str(copy)))
        return copy

    def remove_if_empty(self) -> None:
        """Deletes the folder if it has only its lock. Object storage has no empty folders."""
        with suppress(OSError):
            if self._local and all(one.name == _LOCK or not any(one.iterdir()) for one in self._local.iterdir()):
                shutil.rmtree(self._local)

    def remove(self, name: str) -> None:
        """Deletes a file, and its folder if that is empty then."""
        if not self._local:
            with suppress(FileNotFoundError):
                call_storage(self.locate(name), lambda: self._system.rm_file(f"{self._root}/{name}"))
            return
        (self._local / name).unlink(missing_ok=True)
        with suppress(OSError):
            (self._local / name).parent.rmdir()

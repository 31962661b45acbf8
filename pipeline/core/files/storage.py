"""Opens files on disk, in object storage and on web servers, and moves local ones."""

from __future__ import annotations

import glob
import importlib
import io
import os
import re
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO, TypeVar, cast

from epitransfer.pipeline.core.errors import ResourceError, UsageError, remote_errors

# A setting such as "/folder/package.module:function".
_FUNCTION = re.compile(r"(?P<package>.*[/\\]\w+)[\w.]*:[^\W\d]\w*")
# A download may take any time, as long as data keep coming.
SILENCE_S = 60.0
# The driver for web servers never tries again by itself.
_TRIES, _FIRST_PAUSE_S = 3, 0.5

_Answer = TypeVar("_Answer")


def find_filesystem(location: str) -> tuple[Any, str]:
    """The file system of fsspec for a URL, and the path in it. The user's configuration of fsspec comes first."""
    import fsspec  # noqa: PLC0415 - slow to import, and local files do not need it

    scheme = location.partition("://")[0].lower()
    configured, options = fsspec.config.conf.get(scheme, {}), dict[str, Any]()
    if scheme in {"http", "https"}:
        aiohttp = importlib.import_module("aiohttp")
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=SILENCE_S, sock_read=SILENCE_S)
        options["client_kwargs"] = {"timeout": timeout, **configured.get("client_kwargs", {})}
    elif scheme == "s3":
        importlib.import_module("s3fs")
        if not configured.keys() & {"anon", "key", "username", "profile", "client_kwargs"} and not _has_s3_keys():
            options["anon"] = True
    return fsspec.core.url_to_fs(location, **options)


def call_storage(location: str, call: Callable[[], _Answer]) -> _Answer:
    """Calls the driver of a URL, again if the storage fails. Raises FileNotFoundError, or an error with the cause."""
    for failures in range(_TRIES - 1):
        try:
            return _call_once(location, call)
        except ResourceError as error:
            if isinstance(error.__cause__, PermissionError):
                raise
        time.sleep(_FIRST_PAUSE_S * 2.0**failures)
    return _call_once(location, call)


def _call_once(location: str, call: Callable[[], _Answer]) -> _Answer:
    with remote_errors(location):
        try:
            return call()
        except FileNotFoundError as error:
            if is_missing(error):
                raise
            raise cast("Exception", error.__cause__) from None


def is_missing(error: FileNotFoundError) -> bool:
    """Whether the storage says that it has no such file. The driver for web servers raises this for any failure."""
    cause = error.__cause__
    is_of_web = isinstance(cause, TimeoutError) or type(cause).__module__.startswith("aiohttp")
    return not is_of_web or getattr(cause, "status", None) in {404, 410}


class _RemoteFile(io.RawIOBase):
    """The file behind a URL. The storage may also fail while the file is read."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._stream: BinaryIO = io.BytesIO()  # For `close`, if the file cannot be opened
        system, path = _call_once(location, lambda: find_filesystem(location))
        self._stream = call_storage(location, lambda: system.open(path, "rb"))

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return self._stream.seekable()

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._stream.seek(offset, whence)

    def readinto(self, buffer: Any, /) -> int:
        data = self._read(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._read(-1)

    def _read(self, size: int) -> bytes:
        # A stream that has broken off cannot go back.
        return (call_storage if self.seekable() else _call_once)(self._location, lambda: self._stream.read(size))

    def close(self) -> None:
        self._stream.close()
        super().close()


def open_file(location: str) -> BinaryIO:
    """Opens a path or URL for reading."""
    if "://" not in location:
        return Path(location).open("rb")
    return io.BufferedReader(_RemoteFile(location))


def refuse_url(location: str | os.PathLike[str], hint: str = "use a folder on a disk") -> None:
    """Raises a UsageError if a path is a URL, even one that `Path` has left with a single slash."""
    if re.match(r"[A-Za-z][A-Za-z0-9+.:-]+:[/\\]", os.fspath(location)):
        raise UsageError(
            "E-FILE-08", "this must be a path, not a URL", where=os.fspath(location),
            expected="a URL only for the data of a flight, export.folder, a dataset, and --to of export", hint=hint,
        )  # fmt: skip


def follow_move(path: str, old_root: str, new_root: Path, *, witness: str = "", is_output: bool = False) -> str:
    """The place of a path or a glob that was moved or copied along with a folder; else the path itself.

    If the `witness`, such as a workflow file, came along, so did its project: an output there need not exist yet.
    """

    def exists(name: str) -> bool:
        if not os.path.lexists(name) and (function := _FUNCTION.fullmatch(name)):
            return os.path.lexists(function["package"]) or os.path.lexists(f"{function['package']}.py")
        return os.path.lexists(name) or any(glob.iglob(name, recursive=True))  # noqa: PTH207 - a whole pattern

    if old_root == str(new_root) or not Path(path).is_absolute():
        return path
    # Raised for two drives of Windows.
    with suppress(ValueError):
        moved = os.path.normpath(new_root / os.path.relpath(path, old_root))
        has_project = follow_move(witness, old_root, new_root) != witness
        if Path(path).is_relative_to(os.path.commonpath([witness, old_root]) if has_project else old_root):
            return moved if is_output or exists(moved) else path
        # A folder above the new root exists in any case, which shows nothing.
        is_copied = keeps_place(path, old_root, new_root) and not Path(old_root).is_relative_to(path)
        return moved if exists(moved) and (is_copied or not exists(path)) else path
    return path


def keeps_place(path: str, old_root: str, new_root: Path) -> bool:
    """Whether a folder has the names that it had below its common parent with a path, as in a copy of that parent."""
    names = Path(old_root).relative_to(os.path.commonpath([path, old_root])).parts
    return new_root.parts[len(new_root.parts) - len(names) :] == names


def move(source: Path, target: Path) -> None:
    """Renames a folder, or a file over another. Windows refuses that while a virus scanner reads it, so this waits."""
    for pause_s in (0.05, 0.1, 0.2, 0.5, 1.0, 2.0) if sys.platform == "win32" else ():
        with suppress(PermissionError):
            source.replace(target)
            return
        time.sleep(pause_s)
    source.replace(target)


@cache
def _has_s3_keys() -> bool:
    return importlib.import_module("botocore.session").get_session().get_credentials() is not None

"""SHA-256 of files and JSON values."""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.files.storage import call_storage, find_filesystem, open_file
from epitransfer.pipeline.core.files.writing import finished_file

_READERS = 4
_CLOCK_TICK_NS = 20_000_000
# The stamps and digests of the files that this process has hashed; each takes about 500 bytes.
_HASHED: dict[str, tuple[list[int], str]] = {}
_MOST_HASHED = 50_000
_NO_STAMP = (0, 0, 0, 0)


def digest_bytes(data: bytes) -> str:
    """SHA-256 in hexadecimal."""
    return hashlib.sha256(data).hexdigest()


def digest_json(value: Any) -> str:
    """SHA-256 of a JSON value with sorted keys and no spaces."""
    return digest_bytes(json.dumps(value, sort_keys=True, separators=(",", ":"), default=str).encode())


def digest_file(path: Path | str) -> str:
    """SHA-256 of a file or URL."""
    with open_file(str(path)) as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()  # type: ignore[arg-type]  # it has `readinto`


class FileVersion:
    """A file or URL as it is before it is read. A process hashes each version of a local file only once."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._stamp = _try_stamp(location)
        # File times have a resolution of some milliseconds: a change right after the last could get the same time.
        self._is_settled = bool(self._stamp and time.time_ns() - self._stamp[2] > _CLOCK_TICK_NS)

    @property
    def known_digest(self) -> str | None:
        """Its digest, if this process has one, and if the file is still the same."""
        stamp, digest = _HASHED.get(self._location, (None, None))
        return digest if stamp == self._stamp == _try_stamp(self._location) else None

    def digest(self, data: bytes | None = None) -> str:
        """The digest of the file; `data` is its whole content, if that has been read since."""
        if known := self.known_digest:
            return known
        digest = digest_file(self._location) if data is None else digest_bytes(data)
        if self._stamp and self._stamp == _try_stamp(self._location) and self._is_settled:
            if len(_HASHED) >= _MOST_HASHED:
                _HASHED.clear()
            _HASHED[self._location] = self._stamp, digest
        return digest


# Fields of fsspec's `info` that change with the content, the best first.
_VERSION_KEYS = ("ETag", "etag", "LastModified", "Last-Modified", "last_modified", "updated", "mtime", "created")


def digest_remote(location: str) -> str:
    """A digest that changes with the content of a URL. It is only downloaded if the storage gives no version."""
    system, path = call_storage(location, lambda: find_filesystem(location))
    info = call_storage(location, lambda: system.info(path))
    version = next((str(info[key]) for key in _VERSION_KEYS if info.get(key)), None)
    return digest_json([info.get("size"), version]) if version else digest_file(location)


class FileDigests:
    """Digests of files, cached in the JSON file `store`.

    A cached digest is valid while size, inode, modification time and change time of the file stay the same.
    """

    def __init__(self, store: Path) -> None:
        self._store = store
        try:
            stored = json.loads(store.read_bytes())
        except (OSError, ValueError, RecursionError):
            stored = None
        entries = stored.items() if isinstance(stored, dict) else ()
        self._entries = {path: entry for path, entry in entries if isinstance(entry, list) and len(entry) == 5}
        self._changed = False

    def digest(self, path: Path | str) -> str:
        """The digest of one file; "missing" if it cannot be opened."""
        text = str(path)
        if "://" in text:
            return digest_remote(text)
        try:
            before = _file_stamp(text)
            known = self._entries.get(text)
            if known and known[:4] == before:
                return str(known[4])
            version = FileVersion(text)
            value = version.digest()
            if version.known_digest and _file_stamp(text) == before:
                self._entries[text] = [*before, value]
                self._changed = True
        except (FileNotFoundError, NotADirectoryError, IsADirectoryError, PermissionError):
            # The stage that reads the file reports the error.
            return "missing"
        return value

    def digest_tree(self, folder: Path) -> dict[str, str]:
        """The digest of every file below a folder, by relative path."""
        files = sorted(path for path in folder.rglob("*") if path.is_file())
        return dict(zip((path.relative_to(folder).as_posix() for path in files), self._digest_each(files), strict=True))

    def _digest_each(self, paths: Iterable[Path | str]) -> list[str]:
        # Hashing releases the interpreter's lock.
        with ThreadPoolExecutor(_READERS) as pool:
            return list(pool.map(self.digest, paths))

    def digest_all(self, paths: Iterable[Path | str]) -> dict[str, Any]:
        """Number and joint digest of files; moving their common folder does not change it."""
        listed = [str(path) for path in paths]
        folders = {os.path.dirname(text) for text in listed}  # noqa: PTH120 - URLs too
        shared = "" if any("://" in text for text in listed) else common_folder(folders)
        found = zip(listed, self._digest_each(listed), strict=True)
        entries = sorted([os.path.relpath(text, shared) if shared else text, sha] for text, sha in found)
        return {"files": len(entries), "sha256": digest_json(entries)}

    def digest_derived(self, paths: Iterable[Path], derive: Callable[[], str]) -> str:
        """The digest that `derive` makes from some files; it is cached as long as their content is the same."""
        name = f"derived from {digest_json([*map(self.digest, paths)])}"
        if name not in self._entries:
            self._entries[name] = [*_NO_STAMP, derive()]
            self._changed = True
        return str(self._entries[name][4])

    def rename_folder(self, folder: Path, target: Path) -> None:
        """Keeps the cached digests of the files in a renamed folder."""
        prefix = f"{folder}{os.sep}"
        # Of a copy, because another stage may add digests meanwhile.
        for path in [path for path in self._entries.copy() if path.startswith(prefix)]:
            self._entries[f"{target}{os.sep}{path.removeprefix(prefix)}"] = self._entries.pop(path)
            self._changed = True

    def save(self) -> None:
        """Writes new digests to the cache; errors are ignored, because the cache is optional."""
        if not self._changed:
            return
        with suppress(OSError):
            with finished_file(self._store, is_durable=False) as temporary:
                temporary.write_text(json.dumps(self._entries.copy(), sort_keys=True), encoding="utf-8")
            self._changed = False


def common_folder(folders: Iterable[str]) -> str:
    """The deepest folder that contains all; empty if there is none, as for several drives of Windows."""
    try:
        return os.path.commonpath(list(folders))
    except ValueError:
        return ""


def _try_stamp(location: str) -> list[int] | None:
    """None for a URL, and for a file that is not there."""
    with suppress(OSError, ValueError):
        return None if "://" in location else _file_stamp(location)
    return None


def _file_stamp(path: str) -> list[int]:
    status = os.stat(path)  # noqa: PTH116 - ten thousand files
    return [status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino]

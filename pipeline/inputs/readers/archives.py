"""Unpacks the `.zip` and `.gz` files in which portals hand out their tiles."""

from __future__ import annotations

import gzip
import re
import shutil
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.limits import UNPACKED_BYTES, check_limit

PACKED_SUFFIXES = (".zip", ".gz")
UNPACKED = "unpacked"
_UNPACKED_NAME = re.compile(rf"/{UNPACKED}/[0-9a-f]{{16}}/.*")
_CHUNK_BYTES = 1 << 24
# An encrypted member raises a RuntimeError.
_DAMAGED = (zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, EOFError, NotImplementedError, RuntimeError)


def is_packed(location: Path | str) -> bool:
    """By its name."""
    return str(location).lower().endswith(PACKED_SUFFIXES)


def list_packed_names(path: Path) -> list[str]:
    """The names of the files in an archive; none if it cannot be read."""
    if path.suffix.lower() == ".gz":
        return [path.stem]
    with suppress(OSError, ValueError, *_DAMAGED), zipfile.ZipFile(path) as archive:
        return [PurePosixPath(member.filename).name for member in _list_members(archive)]
    return []


def _list_members(archive: zipfile.ZipFile) -> list[zipfile.ZipInfo]:
    """MacOS adds a hidden file for each."""
    files = (member for member in archive.infolist() if not member.is_dir())
    return [member for member in files if not PurePosixPath(member.filename).name.startswith(".")]


def unpack(path: Path, scratch: Path) -> list[Path]:
    """The files of an archive, in a temporary folder. Their paths below it differ for each version of the archive."""
    state = path.stat()
    version = digest_json([str(path), state.st_size, state.st_mtime_ns, state.st_ctime_ns])
    folder = scratch / UNPACKED / version[:16]
    # A stage that was interrupted may have left files there.
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        with _convert_errors(path):
            _extract(path, folder)
    except BaseException:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return sorted(file for file in folder.rglob("*") if file.is_file())


def name_version(file: Path) -> str:
    """A text that changes with the content of a file. It stays if the file is unpacked again from the same archive."""
    if unpacked := _UNPACKED_NAME.search(file.as_posix()):
        return unpacked[0]
    state = file.stat()
    return f"{file.resolve()} {state.st_size} {state.st_mtime_ns} {state.st_ctime_ns}"


def _extract(path: Path, folder: Path) -> None:
    if path.suffix.lower() == ".zip":
        with zipfile.ZipFile(path) as archive:
            members = _list_members(archive)
            check_limit(UNPACKED_BYTES, sum(member.file_size for member in members), str(path))
            archive.extractall(folder, members)
        return
    with gzip.open(path) as packed, (folder / path.stem).open("wb") as file:
        while chunk := packed.read(_CHUNK_BYTES):
            check_limit(UNPACKED_BYTES, file.tell() + len(chunk), str(path))
            file.write(chunk)


@contextmanager
def _convert_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except _DAMAGED as error:
        raise InputError(
            "E-LIDAR-21", "the archive cannot be unpacked", where=str(path), found=str(error)[:200],
            hint="download it again, or unpack it yourself",
        ) from error  # fmt: skip

"""Unpacks the `.zip` and `.gz` files in which portals hand out their tiles, once for each version of a file."""

from __future__ import annotations

import gzip
import shutil
import uuid
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.limits import UNPACKED_BYTES, check_limit

PACKED_SUFFIXES = (".zip", ".gz")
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


def unpack(path: Path, cache: Path) -> list[Path]:
    """The files of an archive, in the cache of a run."""
    state = path.stat()
    folder = cache / "unpacked" / digest_json([str(path), state.st_size, state.st_mtime_ns])[:16]
    if not folder.exists():
        unfinished = folder.with_name(uuid.uuid4().hex)
        unfinished.mkdir(parents=True)
        try:
            with _convert_errors(path):
                _extract(path, unfinished)
            unfinished.rename(folder)
        finally:
            shutil.rmtree(unfinished, ignore_errors=True)
    return sorted(file for file in folder.rglob("*") if file.is_file())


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

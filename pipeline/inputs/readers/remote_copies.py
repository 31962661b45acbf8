"""Copies photos and tiles from object storage or the web into the run folder, so that each is fetched only once."""

from __future__ import annotations

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from epitransfer.pipeline.core.files.digests import digest_remote
from epitransfer.pipeline.core.files.storage import call_storage, find_filesystem
from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.files import is_url, source_error

# Files per shard, and how many a process copies at once: most of the time is spent waiting.
_SHARD, _AT_ONCE = 32, 8


def find_copy(location: str, cache: Path) -> str:
    """The copy of a URL in the cache of a run, if it exists; otherwise the location itself."""
    if not is_url(location):
        return location
    copy = _copy_path(location, cache)
    return copy if os.path.exists(copy) else location  # noqa: PTH110 - ten thousand files


def _copy_path(location: str, cache: Path) -> str:
    scheme, _, rest = location.partition("://")
    return str(cache.joinpath("sources", scheme, *map(_escape, rest.split("/"))))


def _escape(name: str) -> str:
    """A name for a file: "" and ".." would lead elsewhere, and Windows allows no colon."""
    return name.replace("%", "%25").replace(":", "%3A") if name.strip(".") else "%" + name.replace(".", "2E")


def copy_remote_files(context: Work, locations: Sequence[str]) -> list[str]:
    """Copies the URLs among the locations, if they are new or have changed; returns the paths of all files."""
    paths = [_copy_path(location, context.cache) if is_url(location) else location for location in locations]
    new = []
    for path, location in zip(paths, locations, strict=True):
        if is_url(location) and _modified_s(path) != (time_s := _time_of_version(digest_remote(location))):
            new.append((path, location, time_s))
    for _ in context.map(_copy_files, new, shard=_SHARD, label="downloads"):
        pass
    return paths


def _time_of_version(digest: str) -> int:
    """The time of change of a copy, in seconds: it stands for the version of the source."""
    return 1_000_000_000 + int(digest[:7], 16)


def _modified_s(path: str) -> int | None:
    try:
        return int(os.stat(path).st_mtime)  # noqa: PTH116 - ten thousand files
    except OSError:
        return None


def _copy_files(files: Sequence[tuple[str, str, int]]) -> None:
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        for _ in pool.map(_copy_file, files):
            count_item()


def _copy_file(file: tuple[str, str, int]) -> None:
    """Copies one file; tries again if the connection or the storage fails."""
    path, location, modified_s = Path(file[0]), file[1], file[2]
    system, source = find_filesystem(location)
    try:
        with finished_file(path, is_durable=False) as temporary:
            call_storage(location, lambda: system.get_file(source, str(temporary)))
            os.utime(temporary, (modified_s, modified_s))
    except FileNotFoundError as error:
        raise source_error(location, error) from error

"""Opens files on disk, in object storage and on web servers, and moves local ones."""

from __future__ import annotations

import importlib
import sys
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO

# A download may take any time, as long as data keep coming.
_SILENCE_S = 60.0


def find_filesystem(location: str) -> tuple[Any, str]:
    """The file system of fsspec for a URL, and the path in it. The user's configuration of fsspec comes first."""
    import fsspec  # noqa: PLC0415 - slow to import, and local files do not need it

    scheme = location.partition("://")[0].lower()
    configured, options = fsspec.config.conf.get(scheme, {}), dict[str, Any]()
    if scheme in {"http", "https"}:
        aiohttp = importlib.import_module("aiohttp")
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=_SILENCE_S, sock_read=_SILENCE_S)
        options["client_kwargs"] = {"timeout": timeout, **configured.get("client_kwargs", {})}
    elif scheme == "s3":
        importlib.import_module("s3fs")
        if not configured.keys() & {"anon", "key", "username", "profile", "client_kwargs"} and not _has_s3_keys():
            options["anon"] = True
    return fsspec.core.url_to_fs(location, **options)


def open_file(location: str) -> BinaryIO:
    """Opens a path or URL for reading."""
    if "://" not in location:
        return Path(location).open("rb")
    system, path = find_filesystem(location)
    return system.open(path, "rb")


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

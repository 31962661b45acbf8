"""Connects to object storage and web servers."""

from __future__ import annotations

import importlib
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


@cache
def _has_s3_keys() -> bool:
    return importlib.import_module("botocore.session").get_session().get_credentials() is not None

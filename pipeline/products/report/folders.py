"""A report goes to customers. So it has neither the folders of the user's machine, nor the text of the inputs."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import PureWindowsPath
from typing import Any, TypeVar

from epitransfer.pipeline.core.texts import rewrite_texts

_Texts = TypeVar("_Texts")
# What a reader has found in a file that it skips.
_OF_SKIPPED_FILE = re.compile(r"( is skipped: .*?) \(.*", re.DOTALL)
# Readers quote as `repr` does. The quotes of a hint follow `--set`.
_QUOTATION = re.compile(r"""(?<!\w)(?<!--set )b?('(\\.|[^'\\])*'|"[^"']*'[^"]*")(?!\w)""")


def hide_quotations(message: str) -> str:
    """A warning or a problem without the text that a reader has not understood. That may be a password."""
    return _QUOTATION.sub("…", _OF_SKIPPED_FILE.sub(r"\1", message))


def hide_folder(location: str) -> str:
    """The last name of an absolute path or a URL; any other text as it is."""
    if "://" in location:
        # The query may hold a key.
        return PureWindowsPath(location.partition("?")[0]).name
    path = PureWindowsPath(location)
    return path.name if path.root else location


def hide_input_folders(texts: _Texts, records: Mapping[str, Mapping[str, Any]]) -> _Texts:
    """Texts, or records with texts, without the folders that hold the inputs of these stages."""
    values = (entry["value"] for record in records.values() for entry in record.get("config", {}).values())
    return hide_folders(texts, values)


def hide_folders(texts: _Texts, values: Iterable[object]) -> _Texts:
    """The same for the values of some settings."""
    locations = (item for value in values for item in (value if isinstance(value, list) else [value]))
    folders = {_find_folder(location) for location in locations if isinstance(location, str)} - {""}
    if not folders:
        return texts
    pattern = re.compile("|".join(map(re.escape, sorted(folders, key=len, reverse=True))))
    return rewrite_texts(texts, partial(pattern.sub, ""))


def _find_folder(location: str) -> str:
    """With its separator. Of a glob, it ends before the first wildcard. Empty for other texts, and for the root."""
    if hide_folder(location) == location:
        return ""
    folder = re.match(r"[^*?]+[/\\]", location.rstrip("/\\"))
    return folder[0] if folder else ""

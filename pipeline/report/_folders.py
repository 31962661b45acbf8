"""A report goes to customers, so it names files without the folders of the user's machine."""

from __future__ import annotations

from pathlib import PureWindowsPath


def hide_folder(location: str) -> str:
    """The last name of an absolute path or a URL; any other text as it is."""
    if "://" in location:
        # The query may hold a key.
        return PureWindowsPath(location.partition("?")[0]).name
    path = PureWindowsPath(location)
    return path.name if path.root else location

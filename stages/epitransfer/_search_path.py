"""Our three packages have common names. This module finds the user's files that hide them."""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path

# A file by which each of our packages is recognised.
_MARKS = {"pipeline": "engine/run_folder.py", "schemas": "pose_covariances.py", "stages": "sensitivity.py"}


def _is_foreign(spec: ModuleSpec | None) -> bool:
    # A folder without __init__.py has no origin, and hides nothing.
    return bool(spec and spec.origin and not (Path(spec.origin).parent / _MARKS[spec.name]).is_file())


def prefer_our_packages() -> None:
    """Moves folders that hide a package to the end of the search path; only for a process that is ours alone."""
    sys.path.sort(key=lambda folder: any(_is_foreign(PathFinder.find_spec(name, [folder])) for name in _MARKS))


def check_names_are_free() -> None:
    """Raises an ImportError that names the files in the way. Taking their names would break the user's imports."""
    files = [str(spec.origin) for spec in map(find_spec, _MARKS) if spec and _is_foreign(spec)]
    if files:
        raise ImportError(
            "error[E-INSTALL-02]: another module has the name of a part of EpiTransfer\n"
            f"  where    {', '.join(files)}\n"
            f"  expected no other module or package with one of these names: {', '.join(_MARKS)}\n"
            "  hint     rename it and restart Python, or use the command epitransfer instead",
            path=files[0],
        )

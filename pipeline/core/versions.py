"""The versions of the program and of the libraries that its results depend on."""

from __future__ import annotations

import hashlib
import platform
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any

_DISTRIBUTIONS = (
    "epitransfer", "numpy", "scipy", "numba", "opencv-python-headless", "poselib", "pyarrow", "pyproj",
    "pillow", "exifread", "laspy", "av", "pymavlink", "rosbags", "torch", "kornia", "transformers",
    "llvmlite", "lazrs", "rasterio", "shapely", "scikit-image", "contourpy", "fast-simplification", "pyogrio",
)  # fmt: skip


@cache
def source_digest() -> str:
    """Tells apart installations with the same version number but other code; the same on all systems."""
    root, state = Path(__file__).parents[2], hashlib.sha256()
    for package in ("schemas", "pipeline", "stages"):
        for file in sorted((root / package).rglob("[!.]*.py"), key=Path.as_posix):
            state.update(file.read_bytes().replace(b"\r\n", b"\n"))
    return state.hexdigest()[:12]


@cache
def installed_versions() -> dict[str, str]:
    """Versions by name; optional libraries that are not installed are left out."""
    found = {"source": source_digest(), "python": platform.python_version()}
    for name in _DISTRIBUTIONS:
        with suppress(metadata.PackageNotFoundError):
            found[name] = metadata.version(name)
    return found


def list_used_libraries(manifest: Mapping[str, Any]) -> dict[str, str]:
    """The versions with which the stages of a run ran. Of several, it is the one that is not installed."""
    used: dict[str, str] = {}
    for record in (manifest, *manifest.get("stages", {}).values()):
        for name, version in record.get("versions", {}).items():
            if name != "source" and (name not in used or version != installed_versions().get(name)):
                used[name] = version
    return used

"""Metric depth from drone photos and their logged poses, as georeferenced points with uncertainties.

Begin with `run`, `open_run`, `depth_from_pair` or `depth_map_from_pair`.
"""

# This folder is installed as the package `epitransfer`. Names are imported at their first use, so that the command
# starts quickly, and also where the user's own modules hide ours.

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from ._search_path import check_names_are_free

__all__ = [
    "Camera", "CameraPose", "EmptyResultError", "EpiTransferError", "InputError", "MissingDependencyError",
    "MissingInformationError", "OutOfDateError", "PairDepthMap", "PairDepths", "ResourceError", "Run",
    "StaleResultWarning", "TooManyFailuresError", "UnusableMapError", "UsageError", "Verdict", "VerdictWarning",
    "depth_from_pair", "depth_map_from_pair", "open_run", "run", "season",
]  # fmt: skip
_HOMES = {
    **dict.fromkeys(
        ("Run", "StaleResultWarning", "VerdictWarning", "open_run", "run", "season"), "stages.commands.api"
    ),
    "Verdict": "pipeline.engine.verdict",
    **dict.fromkeys(("Camera", "CameraPose", "PairDepths", "depth_from_pair"), "pipeline.depth.pair_depth"),
    **dict.fromkeys(("PairDepthMap", "depth_map_from_pair"), "pipeline.stereo.pair_map"),
}

if TYPE_CHECKING:
    from pipeline.depth.pair_depth import PairDepths, depth_from_pair
    from pipeline.engine.errors import (
        EmptyResultError,
        EpiTransferError,
        InputError,
        MissingDependencyError,
        MissingInformationError,
        OutOfDateError,
        ResourceError,
        TooManyFailuresError,
        UnusableMapError,
        UsageError,
    )
    from pipeline.engine.verdict import Verdict
    from pipeline.geometry.cameras import Camera
    from pipeline.geometry.poses import CameraPose
    from pipeline.stereo.pair_map import PairDepthMap, depth_map_from_pair
    from stages.commands.api import Run, StaleResultWarning, VerdictWarning, open_run, run, season

    __version__: str
else:

    def __getattr__(name: str) -> object:
        if name == "__version__":
            return importlib.import_module("importlib.metadata").version("epitransfer")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        check_names_are_free()
        return getattr(importlib.import_module(_HOMES.get(name, "pipeline.engine.errors")), name)

    def __dir__() -> list[str]:
        return __all__

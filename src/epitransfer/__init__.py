"""Metric depth from drone photos and their logged poses, as georeferenced points with uncertainties.

Begin with `run`, `open_run`, `depth_from_pair` or `depth_map_from_pair`.
"""

# Names are imported at their first use, so that the command starts quickly.

from __future__ import annotations

import importlib
from pathlib import Path
from typing import TYPE_CHECKING

# A wheel has `pipeline`, `stages` and `schemas` in this folder. A checkout has them at its top.
if not Path(__file__).with_name("pipeline").is_dir():
    __path__.append(str(Path(__file__).parents[2]))

__all__ = [
    "Camera", "CameraPose", "EmptyResultError", "EpiTransferError", "InputError", "MissingDependencyError",
    "MissingInformationError", "OutOfDateError", "PairDepthMap", "PairDepths", "ResourceError", "Run",
    "StaleResultWarning", "TooManyFailuresError", "UnusableMapError", "UsageError", "Verdict", "VerdictWarning",
    "depth_from_pair", "depth_map_from_pair", "open_run", "run", "season",
]  # fmt: skip
_HOMES = {
    **dict.fromkeys(
        ("Run", "StaleResultWarning", "VerdictWarning", "open_run", "run", "season"), "epitransfer.stages.commands.api"
    ),
    "Verdict": "epitransfer.pipeline.quality.verdict",
    **dict.fromkeys(("Camera", "CameraPose", "PairDepths", "depth_from_pair"), "epitransfer.pipeline.depth.pair_depth"),
    **dict.fromkeys(("PairDepthMap", "depth_map_from_pair"), "epitransfer.pipeline.products.stereo.pair_map"),
}

if TYPE_CHECKING:
    from epitransfer.pipeline.core.errors import (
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
    from epitransfer.pipeline.core.geometry.cameras import Camera
    from epitransfer.pipeline.core.geometry.poses import CameraPose
    from epitransfer.pipeline.depth.pair_depth import PairDepths, depth_from_pair
    from epitransfer.pipeline.products.stereo.pair_map import PairDepthMap, depth_map_from_pair
    from epitransfer.pipeline.quality.verdict import Verdict
    from epitransfer.stages.commands.api import Run, StaleResultWarning, VerdictWarning, open_run, run, season

    __version__: str
else:

    def __getattr__(name: str) -> object:
        if name == "__version__":
            return importlib.import_module("importlib.metadata").version("epitransfer")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(_HOMES.get(name, "epitransfer.pipeline.core.errors")), name)

    def __dir__() -> list[str]:
        return __all__

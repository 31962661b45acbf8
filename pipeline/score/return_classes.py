"""What the classes of a survey mean. Publishers use some numbers in their own way, so the returns decide."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.points.class_codes import PointClass
from epitransfer.pipeline.refine.control.reference_surface import N_NEAR
from epitransfer.pipeline.refine.control.surface_shift import SAMPLE_POINTS

GROUND_CLASSES = (PointClass.GROUND, 8, 11, 20)
"""By the standard, model key points (before LAS 1.4), roads and ignored ground are ground too."""

# A class is no ground if this share of its returns lies higher than a wall or a bank explains.
_HIGH_SHARE, _HIGH_M = 0.1, 1.0
# Of the returns. So few in other classes are single objects, such as a bridge.
_STRAY_SHARE = 0.005


def list_false_ground(returns: Floats, classes: AnyArray) -> list[int]:
    """Those of `GROUND_CLASSES` that stand above class 2 among these returns (n, 3), as 20 does in German surveys."""
    others = [code for code in GROUND_CLASSES[1:] if np.any(classes == code)]
    ground = returns[classes == PointClass.GROUND]
    if not others or len(ground) < N_NEAR:
        return []
    tree = cKDTree(ground[:, :2])
    found = []
    for code in others:
        some = returns[classes == code]
        some = some[:: 1 + len(some) // SAMPLE_POINTS]
        ground_m = ground[tree.query(some[:, :2], N_NEAR)[1], 2].max(axis=1)
        if np.mean(some[:, 2] > ground_m + _HIGH_M) > _HIGH_SHARE:
            found.append(code)
    return found


def has_only_ground(classes: AnyArray, false_ground: Sequence[int]) -> bool:
    """Whether returns (n,) are classified, and all lie on ground or water."""
    bare = {*GROUND_CLASSES, PointClass.WATER} - {*false_ground}
    return bool(len(classes)) and bool(np.mean(~np.isin(classes, [*bare])) < _STRAY_SHARE)

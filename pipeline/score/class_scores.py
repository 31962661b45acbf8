"""The errors of the points by the classes of the LiDAR, and the confusion matrix of the two sets of classes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools
from epitransfer.pipeline.core.points.class_codes import VEGETATION, PointClass
from epitransfer.pipeline.score.cloud_comparison import (
    NEIGHBOURS,
    LocalSurface,
    PointCloud,
    RandomSample,
    fit_surfaces,
    hash_rows,
    is_near_return,
    is_outside_column,
    voxel_indices,
)
from epitransfer.pipeline.score.metrics import describe_errors
from epitransfer.pipeline.score.reference import NearbyReturns
from epitransfer.pipeline.score.return_classes import GROUND_CLASSES

_GROUPS = {"ground": GROUND_CLASSES, "buildings": (PointClass.BUILDING,), "vegetation": VEGETATION}
_KNOWN = [one for group in _GROUPS.values() for one in group]
# Only these can contradict a class of ours. Unclassified and overlapping returns may be anything, and we give no point
# the class of a bridge or a wire.
_COMPARED = [*_KNOWN, PointClass.WATER]
# One point of each cube counts, so that places with many points weigh no more than others.
_CUBE_M = 0.5
_MOST_PER_SHARD = 50_000
# Vegetation explains the errors if their mean square falls below this share without it, on at least so many points.
_LEFT_SHARE, _LEAST_POINTS = 0.5, 30


def sample_class_errors(
    points: PointCloud, near: NearbyReturns, surface: LocalSurface | None = None
) -> RandomSample | None:
    """For some points: the class of the nearest return, their own class, whether they are green, and their error.

    None if the returns have no classes. `surface` is that at the points, if the caller has it.
    """
    if near.classes is None or points.labels is None or not len(points.labels):
        return None
    if len(near.returns) < NEIGHBOURS or not np.isin(near.classes, _KNOWN).any():
        return None
    key = hash_rows(voxel_indices(points.p_in_enu_m, _CUBE_M))
    # In their stored order, neighbours follow each other, and are found faster.
    rows = np.sort(np.unique(key, return_index=True)[1][:_MOST_PER_SHARD])
    p = points.p_in_enu_m[rows]
    returns = near.returns
    surface = surface.select(rows) if surface else fit_surfaces(p, returns, near.tree, near.spacing_m, near.rough_m)
    error_m = np.where(surface.is_surface, surface.signed_m, p[:, 2] - returns[surface.nearest, 2])
    is_covered = is_near_return(surface, near.spacing_m)
    if near.field is not None:
        # A wall has no returns, so its points have no error.
        is_covered[~is_covered] = is_outside_column(p[~is_covered], returns, near.spacing_m, near.plan_tree)
    values = np.column_stack([near.classes[surface.nearest], points.labels[rows], error_m])[is_covered]
    key = key[rows][is_covered]
    return RandomSample.draw(key, np.zeros_like(key), values)


def class_metrics(
    parts: Sequence[RandomSample], *, has_own_classes: bool, false_ground: Sequence[int] = ()
) -> dict[str, Any] | None:
    """The entry `by_class` of metrics.json; None without classes in the LiDAR. `false_ground` may be anything."""
    theirs, ours, is_green, error_m = RandomSample.merge(parts, 4).values.astype(np.float64).T
    if not len(error_m):
        return None
    is_known = ~np.isin(theirs, false_ground)
    groups = {name: is_known & np.isin(theirs, codes) for name, codes in _GROUPS.items()}
    # A crop that has grown since the LiDAR is ground on both sides. Only its colour shows it.
    is_plant = groups["vegetation"] | np.isin(ours, VEGETATION) | (is_green > 0.0)
    groups |= {
        "green_ground": groups["ground"] & is_plant,
        "without_plants": ~is_plant,
        "all": np.ones(len(error_m), np.bool_),
    }
    bare_m = error_m[~is_plant]
    explains = len(bare_m) >= _LEAST_POINTS and np.mean(bare_m**2) < _LEFT_SHARE * np.mean(error_m**2)
    return {
        **{name: describe_errors(error_m[rows]) for name, rows in groups.items()},
        "vegetation_explains": bool(explains),
        "confusion": _count_confusion(theirs, ours, is_known) if has_own_classes else None,
    }


def _count_confusion(theirs: AnyArray, ours: AnyArray, is_known: Bools) -> dict[str, Any]:
    """A row for each class of the LiDAR, and a column for each class of the points, in the same order.

    The agreement is that of the points whose return the publisher has classified; None without any.
    """
    codes = np.union1d(theirs, ours)
    counts = np.zeros((len(codes), len(codes)), np.int64)
    np.add.at(counts, (np.searchsorted(codes, theirs), np.searchsorted(codes, ours)), 1)
    is_compared = is_known & np.isin(theirs, _COMPARED)
    agrees = np.where(np.isin(theirs, GROUND_CLASSES), PointClass.GROUND, theirs) == ours
    return {
        "classes": codes.astype(int).tolist(),
        "counts": counts.tolist(),
        "compared_share": float(np.mean(is_compared)),
        "agreement": float(np.mean(agrees[is_compared])) if is_compared.any() else None,
    }


def summarize_classes(metrics: dict[str, Any] | None) -> str:
    """The end of the line of `score`; empty without classes."""
    if metrics is None:
        return ""
    errors = ", ".join(f"{name} {metrics[name]['rms_m']:.2f} m" for name in _GROUPS if metrics[name]["n"])
    parts = [f"RMS error on the LiDAR's {errors}"] if errors else []
    if metrics["vegetation_explains"]:
        whole_m, bare_m = metrics["all"]["rms_m"], metrics["without_plants"]["rms_m"]
        parts.append(f"vegetation explains most of the error: {whole_m:.2f} m with it, {bare_m:.2f} m without")
    if (confusion := metrics["confusion"]) and confusion["agreement"] is not None:
        where = " where the LiDAR has one" if confusion.get("compared_share", 1.0) < 1.0 else ""
        parts.append(f"{confusion['agreement']:.0%} of the classes agree{where}")
    return "".join(f"; {part}" for part in parts)

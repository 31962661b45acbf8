"""Finds limits that work for a flight without a pair."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.pair.pairing import (
    INFINITE_PX,
    PairCandidates,
    PairingFrames,
    PairRules,
    broken_limits,
    rank_in_group,
    select_pairs,
)

# Beyond these limits a pair gives no depth. The baselines are shares of the distance of the scene.
_SHORTEST, _LONGEST, _LEAST_OVERLAP = 0.01, 3.0, 0.1
# The new limits give each photo so many pairs, so that these check each other.
_PAIRS_PER_PHOTO = 3
# Two limits that are broken are worse than one that is broken by any amount.
_COST_OF_LIMIT = 100.0


def suggest_limits(frames: PairingFrames, rules: PairRules, scene_m: float) -> dict[str, object]:
    """The fewest settings of [pair] that give pairs, each changed as little as it must be; empty if none does."""
    widest = replace(
        rules,
        baseline_factors=None,
        baseline_m=(min(_SHORTEST * scene_m, rules.baseline_m[0]), _LONGEST * scene_m),
        max_view_angle_rad=np.pi / 2.0,
        min_overlap=_LEAST_OVERLAP,
        epipole_margin_px=-INFINITE_PX,
        report_factor=1.0,
    )
    found = select_pairs(frames, widest)
    if not len(rows := np.flatnonzero(found.reason == "")):
        return {}
    broken = broken_limits(found, rules)
    is_broken = np.column_stack(list(broken.values()))
    cost = _COST_OF_LIMIT * is_broken.sum(axis=1) + _measure_excess(found, rules)
    must_change = is_broken[rows[np.argmin(cost[rows])]]
    rows = rows[~is_broken[rows][:, ~must_change].any(axis=1)]
    rows = rows[rank_in_group(found.ref[rows], cost[rows]) < _PAIRS_PER_PHOTO]
    values = {
        "baseline_m": (
            _round(found.baseline_m[rows].min(), math.floor),
            _round(found.baseline_m[rows].max(), math.ceil),
        ),
        "max_view_angle_deg": min(_round(np.degrees(found.view_angle_rad[rows].max()), math.ceil), 90.0),
        "epipole_margin_px": _round(min(found.margin_px[rows].min(), INFINITE_PX), math.floor),
        "min_overlap": _round(found.overlap[rows].min(), math.floor),
    }
    return {key: values[key] for key, is_changed in zip(broken, must_change, strict=True) if is_changed}


def _measure_excess(found: PairCandidates, rules: PairRules) -> Floats:
    """(m,) how far the pairs lie beyond the limits, summed over all; about 1 for a gross one."""
    shortest_m, longest_m = rules.limit_baselines(found.ref, found.src)
    excess = (
        np.log(shortest_m / found.baseline_m),
        np.log(found.baseline_m / longest_m),
        found.view_angle_rad - rules.max_view_angle_rad,
        np.arcsinh(rules.epipole_margin_px) - np.arcsinh(found.margin_px),
        rules.min_overlap - found.overlap,
    )
    return np.asarray(np.maximum(excess, 0.0).sum(axis=0))


def _round(value: float, direction: Callable[[float], int]) -> float:
    """To two significant digits, up or down."""
    digits = 1 - math.floor(math.log10(abs(value))) if value else 0
    return round(direction(value * 10.0**digits) / 10.0**digits, digits)

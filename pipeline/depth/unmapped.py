"""Why a photo has no depths: the first step at which it was lost."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import Loss, UnmappedPhoto
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.depth.estimation import FEWEST_DEPTHS

_COLUMNS = ("pair_id", "ref_frame_id", "src_frame_id", "view_angle_deg", "overlap", "reason")
_Row = dict[str, Any]


def explain_unmapped(
    flight: Flight,
    mapped: Collection[str],
    candidates: pa.Table,
    relative_poses: pa.Table,
    rejected: Mapping[tuple[str, str], int],
) -> dict[str, UnmappedPhoto]:
    """For each usable frame that is not mapped. `rejected` has the numbers of depths by pair_id and reason."""
    if not (lost := [name for name in flight.logged_poses if name not in mapped]):
        return {}
    rows_of: dict[str, list[_Row]] = {name: [] for name in lost}
    for row in candidates.select(_COLUMNS).to_pylist():
        for name in rows_of.keys() & {row["ref_frame_id"], row["src_frame_id"]}:
            rows_of[name].append(row)
    inliers = dict(zip(*(relative_poses[column].to_pylist() for column in ("pair_id", "n_inliers")), strict=True))
    reasons: dict[str, Counter[str]] = defaultdict(Counter)
    for (pair_id, reason), count in rejected.items():
        reasons[pair_id][reason] += count
    return {name: _explain_photo(flight, name, rows_of[name], inliers, reasons) for name in lost}


def _explain_photo(
    flight: Flight, name: str, rows: list[_Row], inliers: Mapping[str, int], reasons: Mapping[str, Counter[str]]
) -> UnmappedPhoto:
    selected = [row["pair_id"] for row in rows if not row["reason"]]
    if not selected:
        return UnmappedPhoto(loss=Loss.PAIRS, text=f"it has no pair: {_describe_nearest(flight, name, rows)}")
    main = sum((reasons[pair_id] for pair_id in selected), Counter[str]()).most_common(1)
    if not main or max(inliers.get(pair_id, 0) for pair_id in selected) < FEWEST_DEPTHS:
        return UnmappedPhoto(loss=Loss.MATCHES, text=f"too few matches in its {pluralize(len(selected), 'pair')}")
    return UnmappedPhoto(loss=Loss.DEPTHS, text=f"its depths were rejected: {main[0][0]}")


def _describe_nearest(flight: Flight, name: str, rows: list[_Row]) -> str:
    """The rule that its best candidate breaks. The overlap is known only of those that keep to all other rules."""
    if rows:
        nearest = min(rows, key=lambda row: (row["overlap"] is None, -(row["overlap"] or 0.0), row["view_angle_deg"]))
        other = nearest["src_frame_id" if nearest["ref_frame_id"] == name else "ref_frame_id"]
        return f"with {other}, {nearest['reason']}"
    others = np.array([pose.centre for other, pose in flight.logged_poses.items() if other != name])
    nearest_m = np.linalg.norm(others - flight.logged_poses[name].centre, axis=1).min()
    return f"no photo is at a suitable distance; the nearest is {format_length(nearest_m)} away"

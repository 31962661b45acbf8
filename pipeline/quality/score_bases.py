"""The bases of the scores in metrics.json, and the table `scores`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any

import pyarrow as pa

from epitransfer.schemas import SCORES

METRICS_FILE = "metrics.json"
Metrics = Mapping[str, Any]


class Basis(StrEnum):
    """What was taken out of the errors."""

    DELIVERED = "delivered"
    REGISTERED = "registered"
    CONTROL = "control"

    @property
    def meaning(self) -> str:
        """As a reader needs it."""
        return {
            Basis.DELIVERED: "the map as delivered",
            Basis.REGISTERED: "the registered map, without its shift against the reference",
            Basis.CONTROL: "the map without its shift at the control points",
        }[self]


def find_own_basis(metrics: Metrics) -> Basis:
    """That of the keys at the top of metrics.json, and of the table `pixels`."""
    if not metrics.get("without_control"):
        return Basis.DELIVERED
    return Basis.CONTROL if metrics.get("control_points") else Basis.REGISTERED


def split_bases(metrics: Metrics) -> dict[Basis, Metrics]:
    """The part of each basis that the score has, in the order of `Basis`."""
    parts = {Basis.DELIVERED: metrics.get("without_control"), Basis.REGISTERED: metrics.get("registered")}
    parts[find_own_basis(metrics)] = metrics
    return {basis: part for basis in Basis if (part := parts.get(basis))}


def choose_leading_basis(metrics: Metrics) -> Basis:
    """The one that shows the quality of the depths best: without the map's shift, if that is known."""
    bases = split_bases(metrics)
    return Basis.REGISTERED if Basis.REGISTERED in bases else list(bases)[-1]


def tabulate_scores(metrics: Metrics) -> pa.Table:
    """The table `scores`, the published method first."""
    parts = list(split_bases(metrics).items())
    if dense := metrics.get("dense"):
        # The depth maps have the same shift as the sparse depths.
        parts += split_bases({**dense, "control_points": metrics.get("control_points")}).items()
    rows = [
        {"method": method, "basis": str(basis), "kept_share": entry["kept_share"], **entry["all"]}
        for basis, part in parts
        for method, entry in part["methods"].items()
    ]
    published = metrics["calibration"].get("method")
    return SCORES.from_rows(sorted(rows, key=lambda row: (row["method"] != published, row["method"])))


def read_scores(folder: Path) -> pa.Table:
    """The table `scores` of the folder of that name. It comes from metrics.json, which every version has written."""
    return tabulate_scores(json.loads((folder / METRICS_FILE).read_bytes()))

"""The bases of the scores in metrics.json, and the tables that come from the JSON files of a run."""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any

import pyarrow as pa

from epitransfer.pipeline.core.errors import InputError
from epitransfer.schemas import COMMON_SCORES, SCORES, SENSITIVITY

METRICS_FILE = "metrics.json"
SENSITIVITY_FILE = "sensitivity.json"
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
    return SCORES.from_rows(_sort_rows(rows, metrics))


def tabulate_common_scores(metrics: Metrics) -> pa.Table:
    """The table `common_scores`, the published method first."""
    rows = [
        {"method": method, "basis": str(basis), "kept_share": _measure_common_share(entry), **entry["common"]}
        for basis, part in split_bases(metrics).items()
        for method, entry in part["methods"].items()
    ]
    return COMMON_SCORES.from_rows(_sort_rows(rows, metrics))


def _measure_common_share(method: Metrics) -> float | None:
    """The share of the pixels with a reference that all methods keep."""
    if not method["all"]["n"]:
        return method["kept_share"]
    n_scored = round(method["all"]["n"] / method["kept_share"])
    return method["common"]["n"] / n_scored


def _sort_rows(rows: list[dict[str, Any]], metrics: Metrics) -> list[dict[str, Any]]:
    published = metrics["calibration"].get("method")
    return sorted(rows, key=lambda row: (row["method"] != published, row["method"]))


def read_scores(folder: Path) -> pa.Table:
    """The table `scores` of the folder of that name. It comes from metrics.json, which every version has written."""
    return tabulate_scores(_read_result(folder / METRICS_FILE, "score"))


def read_common_scores(folder: Path) -> pa.Table:
    """The table `common_scores` of the folder `scores`, also of earlier versions."""
    return tabulate_common_scores(_read_result(folder / METRICS_FILE, "score"))


def read_sensitivity(folder: Path) -> pa.Table:
    """The table `sensitivity` of the folder of that name, also of earlier versions."""
    return SENSITIVITY.from_rows(_read_result(folder / SENSITIVITY_FILE, "sensitivity")["curves"])


def _read_result(file: Path, stage: str) -> Metrics:
    try:
        return json.loads(file.read_bytes())
    except FileNotFoundError as error:
        hint = f"write it: epitransfer {stage} RUN"
        raise InputError("E-TABLE-01", f"the result of {stage} is missing", where=str(file), hint=hint) from error
    except ValueError as error:
        hint = "write it again: epitransfer run --out RUN"
        raise InputError("E-TABLE-03", f"the result of {stage} cannot be read", where=str(file), hint=hint) from error

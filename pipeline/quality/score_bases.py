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
PIXELS_FILE = "pixels.parquet"
REGISTERED_PIXELS_FILE = "registered_pixels.parquet"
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
            Basis.REGISTERED: "the delivered depths, seen from cameras that are registered to the reference",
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
    # With `score.find_shift`, the top keys lack only the shift, which hides an error of the scale.
    own = find_own_basis(metrics)
    parts[own] = parts.get(own) or metrics
    return {basis: part for basis in Basis if (part := parts.get(basis))}


def split_dense_bases(metrics: Metrics) -> dict[Basis, Metrics]:
    """The same of the depth maps, which have the cameras of the sparse depths; empty without any."""
    dense = metrics.get("dense")
    return split_bases({**dense, "control_points": metrics.get("control_points")}) if dense else {}


def choose_leading_basis(metrics: Metrics) -> Basis:
    """The one that shows the errors of the depths best, since it knows best where the cameras were."""
    if (metrics.get("along_rays") or {}).get("depth_basis") == Basis.DELIVERED:
        return Basis.DELIVERED
    bases = split_bases(metrics)
    return Basis.REGISTERED if Basis.REGISTERED in bases else list(bases)[-1]


def find_leading_pixels(folder: Path) -> Path:
    """The table `pixels` in the folder `scores` that shows the errors of the depths best."""
    registered = folder / REGISTERED_PIXELS_FILE
    # A score without a registration has no such file, and neither has one of an earlier version.
    if registered.exists() and choose_leading_basis(_read_result(folder / METRICS_FILE, "score")) is Basis.REGISTERED:
        return registered
    return folder / PIXELS_FILE


def tabulate_scores(metrics: Metrics) -> pa.Table:
    """The table `scores`, the published method first."""
    parts = [*split_bases(metrics).items(), *split_dense_bases(metrics).items()]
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

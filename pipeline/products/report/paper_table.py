"""The table of the EpiTransfer paper: eight metrics of each method, on the pixels that all methods keep."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from epitransfer.pipeline.products.report.figures import MISSING, format_percent, method_label, sort_methods
from epitransfer.pipeline.products.report.tables import ReportTable
from epitransfer.pipeline.quality.score_bases import Metrics, choose_leading_basis, split_bases

PAPER_METRICS = {
    "abs_rel": "AbsRel ↓",
    "rmse": "RMSE (m) ↓",
    "rmse_log": "RMSE log ↓",
    "mae": "MAE (m) ↓",
    "sq_rel": "SqRel (m) ↓",
    "delta1": "δ < 1.25 ↑",
    "delta2": "δ < 1.25² ↑",
    "delta3": "δ < 1.25³ ↑",
}
"""Names and order as in the paper."""


def list_paper_tables(metrics: Metrics, untrained: Collection[str]) -> list[ReportTable]:
    """One for each basis of `common_scores`; first that of the figures. Networks with random weights are left out."""
    bases = split_bases(metrics)
    tables = []
    for basis in sorted(bases, key=lambda basis: basis is not choose_leading_basis(metrics)):
        methods = {name: entry for name, entry in bases[basis]["methods"].items() if name not in untrained}
        if any(entry["all"]["n"] for entry in methods.values()):
            table = tabulate_methods(f"The paper's table, {basis}", methods)
            tables.append(replace(table, note=f"Of {basis.meaning}. {table.note}"))
    return tables


def tabulate_methods(caption: str, methods: Mapping[str, Any]) -> ReportTable:
    """Metrics as rows, and methods as columns. `methods` are those of metrics.json."""
    names = sort_methods(methods)
    entries = [methods[name] for name in names]
    rows = [
        (label, *(format_metric(entry["common"][key]) for entry in entries)) for key, label in PAPER_METRICS.items()
    ]
    rows.append(("pixels kept", *(format_percent(entry["kept_share"]) for entry in entries)))
    rows.append(("AbsRel on all of these ↓", *(format_metric(entry["all"]["abs_rel"]) for entry in entries)))
    n_common = entries[0]["common"]["n"]
    note = "The first eight rows are of the pixels that all methods keep. ↓: lower is better; ↑: higher is better."
    if not n_common:
        note += " No pixel is kept by all: remove the method that keeps the fewest from depth.methods."
    return ReportTable(caption, (f"{n_common:,} common pixels", *map(method_label, names)), tuple(rows), note)


def format_metric(value: float | None) -> str:
    """With as many digits as tell two methods apart."""
    return MISSING if value is None else f"{value:.{4 if value < 10.0 else 2}f}"

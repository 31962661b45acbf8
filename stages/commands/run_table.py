"""`epitransfer status` of several runs: their settings and their results side by side."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pyarrow.compute as pc

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.core.terminal import align_columns
from epitransfer.pipeline.quality.score_bases import read_scores
from epitransfer.stages.engine.lineage import list_finished_stages
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import stage_states, stored_configuration

_NONE = "-"
_Run = dict[str, Any]


def compare_runs(runs: Sequence[Path]) -> list[_Run]:
    """One object for each, with only the settings in which they differ."""
    described = [_describe(run) for run in runs]
    settings = [one["settings"] for one in described]
    keys = dict.fromkeys(key for of_run in settings for key in of_run)
    differing = [key for key in keys if any(of_run.get(key) != settings[0].get(key) for of_run in settings)]
    return [one | {"settings": {key: one["settings"].get(key) for key in differing}} for one in described]


def _describe(run: Path) -> _Run:
    """Results that the stored settings would not give are left out."""
    folder = RunFolder(run)
    configuration = stored_configuration(folder)
    records = folder.manifest["stages"]
    finished = list_finished_stages(folder)
    due = [(name, state) for name, state in stage_states(folder, configuration).items() if state.status != "fresh"]
    is_fused = "fuse" in finished
    is_scored = is_fused and "score" in records and not replaced_inputs(records, "score")
    is_scored &= folder.output_path("scores").is_dir() and not (folder.stop and folder.stop.stage == "score")
    return {
        "run": str(run),
        "state": f"{due[0][0]} {due[0][1].status}" if due else "fresh",
        "settings": {
            f"{name}.{key}": value
            for name, section in configuration.sections.items()
            for key, value in section.model_dump(mode="json").items()
        },
        "pairs": _count_pairs(folder) if "pair" in finished else None,
        "points": records["fuse"]["outputs"]["points"]["rows"] if is_fused else None,
        "verdict": folder.judgement.verdict if is_fused and folder.judgement else None,
        "scores": read_scores(folder.output_path("scores")).to_pylist() if is_scored else [],
    }


def _count_pairs(folder: RunFolder) -> int | None:
    path = folder.output_path("pairs")
    return pc.sum(read_table(path, "pairs")["selected"]).as_py() if path.exists() else None


def format_runs(runs: Sequence[_Run]) -> list[str]:
    """The lines of a table with one column for each run."""
    rows = [["run", *(one["run"] for one in runs)]]
    rows += [[key, *(_format_cell(one["settings"][key]) for one in runs)] for key in runs[0]["settings"]]
    rows += [[key, *(_format_cell(one[key]) for one in runs)] for key in ("state", "pairs", "points", "verdict")]
    scores = [{(row["basis"], row["method"]): row for row in one["scores"]} for one in runs]
    for basis, method in sorted(dict.fromkeys(key for of_run in scores for key in of_run), key=lambda key: key[0]):
        errors = (of_run.get((basis, method), {}).get("abs_rel") for of_run in scores)
        rows.append([f"AbsRel {basis}, {method}", *(_NONE if error is None else f"{error:.4f}" for error in errors)])
    if any(scores):
        rows.append(["pixels", *(str(one["scores"][0]["n"]) if one["scores"] else _NONE for one in runs)])
    return align_columns(rows)


def _format_cell(value: object) -> str:
    if value is None:
        return _NONE
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)

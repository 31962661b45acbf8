"""What each rule of the track completion earns: the right points of quality 1 to 3, and the wrong ones among them.

These sets have a laser, but no moving shadows, no separate parts and few far points. The rules against those change
little here; `tests/depth/test_track_completion.py` shows their effect.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from unittest import mock

from benchmarks.flights.point_quality import WRONG_BEYOND, compare_points, list_inputs
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from epitransfer.pipeline.core.rules import list_rules
from epitransfer.pipeline.depth import step as depth
from epitransfer.pipeline.depth.completion.options import COMPLETION_OPTIONS, CompletionOptions

_WORST_QUALITY = 4


def _measure(name: str, options: CompletionOptions, folder: Path) -> Figures:
    run = folder / "run"
    words = ["run", *list_inputs(name, folder), "--out", run, "--to", "fuse"]
    if (run / "depths").exists():
        words += ["--from", "depth"]
    with mock.patch.object(depth, "COMPLETION_OPTIONS", options):
        if run_command(words, folder / "log"):
            raise SystemExit(f"{name} gave no points; see {folder / 'log'}")
    points = compare_points(name, run).dropna(subset="error")
    trusted = points[points.quality < _WORST_QUALITY]
    is_wrong = trusted.error > WRONG_BEYOND[name]
    return {"right": (~is_wrong).sum(), "wrong": is_wrong.sum(), "from two photos": (points.n_frames == 2).sum()}


def _add(rows: Sequence[Figures]) -> Figures:
    return {name: sum(row[name] for row in rows) for name in rows[0]}


_TRIALS = {
    "`kitti` and `ddad`": Trial(["kitti", "ddad"], _measure, _add),
    "`euroc` and `ddad_side`": Trial(["euroc", "ddad_side"], _measure, _add),
}
_FIGURES = ("right", "wrong", "from two photos")
_ON_LASERS = Evidence("`kitti`, `ddad`, `campus`, PandaSet", dict.fromkeys(_TRIALS, _FIGURES))
SUITE = Suite(COMPLETION_OPTIONS, _TRIALS, dict.fromkeys(list_rules(COMPLETION_OPTIONS), _ON_LASERS))

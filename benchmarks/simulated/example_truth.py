"""The depths of a run of the example beside the ray-cast truth, per leg and method, on the same pixels.

usage: python -m benchmarks.simulated.example_truth EXAMPLE RUN [--verdict]

EXAMPLE is a folder that `epitransfer example` made, RUN a run of its workflow with all four methods.
--verdict prints the summary of the run instead, with the true errors beside the stated ones.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import selected_pairs
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats
from epitransfer.pipeline.core.terminal import align_columns, show
from epitransfer.pipeline.products.report.accuracy_table import ROWS, tabulate_accuracy
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.rounding import format_metres, format_share
from epitransfer.pipeline.score.metrics import DELTA_BASE
from epitransfer.stages.commands.summary import suggest_next, summarize_run
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.truth.error_parts import fit_similarity, remove_shared
from tests.support.truth.flight_truth import LEGS, FlightTruth, configured
from tests.support.truth.true_depths import MAX_RANGE_M, NAMES, Scored, clipped, scored
from tests.support.truth.true_points import find_true_places

# Methods whose kept pixels are the ones that all are compared on.
COMMON = ("epitransfer", "dlt")


def lines(title: str, pairs: int, some: Scored) -> Iterator[str]:
    """The rows of the table for some pairs."""
    common = np.logical_and.reduce([some.kept[name] for name in COMMON])
    yield f"{title}: {pairs} pairs, {len(some.truth):,} matches with a truth, {common.sum():,} kept by adaptive and DLT"
    for name, shown in NAMES.items():
        own = some.kept[name]
        bare = clipped(some.depth[name])
        cells = (
            _cells(bare[common], some.truth[common]),
            f"{np.mean(own) if len(own) else 0.0:7.1%}" + _cells(some.depth[name][own], some.truth[own]),
            _cells(bare, some.truth),
        )
        yield f"  {shown:22}" + "  |".join(cells)


def _cells(depth_m: Floats, truth_m: Floats) -> str:
    if not len(truth_m):
        return f"{'-':>9}{'-':>8}"
    ratio = depth_m / truth_m
    return f"{np.mean(np.abs(ratio - 1.0)):9.4f}{np.mean((ratio < DELTA_BASE) & (ratio > 1.0 / DELTA_BASE)):8.1%}"


def main(example: Path, run: Path) -> None:
    """Prints the table."""
    truth = FlightTruth.of(example)
    pairs = selected_pairs(read_table(run / "pairs.parquet", "pairs"))
    found = scored(run, truth, pairs)
    of_leg = {leg: np.array([truth.leg(pair.ref, pair.src) == leg for pair in pairs]) for leg in LEGS}
    near = np.array([truth.neighbours(pair.ref, pair.src) for pair in pairs])
    mode = configured(run, "refine")["mode"]
    print(f"Depths against the ray-cast truth, refine.mode = {mode}; truth within {MAX_RANGE_M:g} m, outlines left out")
    print(f"{'':24}{'on the same pixels':>17}  |{'on its own kept pixels':>24}  |{'all, unmasked':>17}")
    print(f"{'':24}{'AbsRel':>9}{'d1':>8}  |{'kept':>7}{'AbsRel':>9}{'d1':>8}  |{'AbsRel':>9}{'d1':>8}")
    groups = {
        **{f"{leg} leg, neighbours": chosen & near for leg, chosen in of_leg.items()},
        **{f"{leg} leg, all pairs": chosen for leg, chosen in of_leg.items()},
        "the whole flight": np.ones(len(pairs), bool),
    }
    for title, chosen in groups.items():
        for line in lines(title, int(chosen.sum()), found.where(chosen[found.group])):
            print(line)
    print(f"Unmasked depths, and those on the same pixels, are clipped to {MAX_RANGE_M:g} m.")


def _measure_true_errors(example: Path, run: Path) -> dict[str, float]:
    """The figures of the table of accuracy, from the true place of each point."""
    true_m = find_true_places(example, run)
    known = np.isfinite(true_m[:, 0])
    xyz = np.column_stack(pq.read_table(run / "points", columns=["x", "y", "z"]).columns)[known]
    off_m = xyz - true_m[known]
    shift_m = np.median(off_m[:, 2])
    similarity, left_m = fit_similarity(xyz - xyz.mean(axis=0), off_m)
    shape_m = left_m[:, 2]
    heights = {"within": off_m[:, 2] - shift_m, "shape": shape_m, "local": remove_shared(xyz, shape_m)}
    sigmas = {name: SIGMA_PER_MAD * np.median(np.abs(errors_m)) for name, errors_m in heights.items()}
    depths = scored(run, FlightTruth.of(example), selected_pairs(read_table(run / "pairs.parquet", "pairs")))
    depth_errors = (depths.depth["epitransfer"] / depths.truth - 1.0)[depths.kept["epitransfer"]]
    sigmas |= {"scale": abs(similarity[-1]), "depth": np.quantile(np.abs(depth_errors), 0.683)}
    return sigmas | {"horizontal": np.median(np.hypot(*off_m.T[:2])), "vertical": np.hypot(shift_m, sigmas["within"])}


def print_verdict(example: Path, run: Path) -> None:
    """Prints the summary of the run, with the true errors as a further column of its table."""
    folder = RunFolder(run)
    true = _measure_true_errors(example, run)
    table = tabulate_accuracy(folder.facts, assess(folder.facts))
    column = [
        "true",
        *(format_share(true[name]) if name in {"scale", "depth"} else format_metres(true[name]) for name in ROWS),
    ]
    wider = [(*row, cell) for row, cell in zip(table, column, strict=True)]
    text = summarize_run(folder, suggest_next(folder, folder.manifest["stages"], has_exports=False))
    show("\n" + text.replace("\n".join(align_columns(table)), "\n".join(align_columns(wider))))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("example", type=Path)
    parser.add_argument("run", type=Path)
    parser.add_argument("--verdict", action="store_true")
    given = parser.parse_args()
    (print_verdict if given.verdict else main)(given.example, given.run)

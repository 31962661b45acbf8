"""What the matches of the orientation earn in the last adjustment, on rendered flights with pairs at wide angles."""

from __future__ import annotations

import argparse
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd

from benchmarks.rules.suite import run_command
from epitransfer.pipeline.refine import refine_modes
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.scenes.wide_links import LAYOUTS, LENS, measure_errors, write_flight


def _measure(run: Path, layout: str, seed: int) -> dict[str, float]:
    errors_m, sigmas_m = measure_errors(run, layout, seed)
    facts = RunFolder(run).facts
    focal = 100.0 * abs(pd.read_parquet(run / "refined_cameras.parquet")["fx"].median() / LENS.fx - 1.0)
    return {
        "parts": len(facts.depth.parts or ()),
        "focal %": focal,
        "focal within sigma": focal < facts.refine.focal_lengths[0].sigma,
        "point m": np.median(np.linalg.norm(errors_m, axis=1)),
        "without shift m": np.mean(np.linalg.norm(errors_m - np.median(errors_m, axis=0), axis=1)),
        "within sigma": np.mean(np.abs(errors_m) < sigmas_m),
    }


def main() -> None:
    """Prints the means of each layout, with these matches and without."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the runs")
    parser.add_argument("--seeds", type=int, nargs="+", default=range(10, 18))
    options = parser.parse_args()
    rows = {}
    for layout in LAYOUTS:
        for seed in options.seeds:
            folder = options.out / f"{layout}{seed}"
            words = ["run", *write_flight(folder, layout, seed), "--out", folder / "run", "--to", "fuse"]
            with mock.patch.object(refine_modes, "find_lost_ties", return_value=[]):
                run_command([*words, "--from", "ingest"], folder / "log")
            rows[layout, "without", seed] = _measure(folder / "run", layout, seed)
            run_command([*words, "--from", "refine"], folder / "log")
            rows[layout, "with", seed] = _measure(folder / "run", layout, seed)
    print(pd.DataFrame.from_dict(rows, "index").groupby(level=[0, 1]).mean().round(3).to_string())


if __name__ == "__main__":
    main()

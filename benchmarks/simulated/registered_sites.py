"""Shifts, turns, tilts and scales that are planted in the maps of rendered sites, as `score` finds them.

The sites are those of `tied_sites`. The truth has the map's own error too. The limits were set on the seeds 0 to 3;
the bias of the mean height also on 100 to 109.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import laspy
import numpy as np
import pandas as pd

from pipeline.evaluation.map_errors import leave_unregistered, measure_map_errors
from pipeline.refinement.control.reference_surface import ReferenceSurface
from pipeline.refinement.control.registration import find_own_covariances, register_map
from pipeline.simulation.site import ORIGIN, grid_from_enu
from tests.support.flights import epitransfer
from tests.support.truth.flight_truth import FlightTruth
from tests.support.truth.planted_similarity import PARAMETERS, draw_similarity, measure_similarity, plant_similarity
from tests.support.truth.tied_sites import SiteKind, write_site
from tests.support.truth.true_points import list_true_points

_NAMES = (*PARAMETERS, "horizontal_m")
_RANGE_M = 100.0  # as in the paper
_WRONG_M = 1.0  # a point with a larger error of its own is a wrong match, and no part of the truth


def register_site(site: Path, seed: int) -> list[tuple[float, float]]:
    """The error and the sigma of each parameter; NaN if it is not determined."""
    table, true = list_true_points(site, site / "run")
    points, poses = table[["x", "y", "z"]].to_numpy(), FlightTruth.of(site).poses
    sights = points - grid_from_enu(ORIGIN, np.array([poses[name].centre for name in table["frame_id"]]))
    near = np.linalg.norm(sights, axis=1) <= _RANGE_M
    origin = points[near].mean(axis=0)
    points, true, sights = points[near] - origin, true[near] - origin, sights[near]
    own_m = points - true
    is_right = np.linalg.norm(own_m - np.nanmedian(own_m, axis=0), axis=1) < _WRONG_M + 0.03 * np.hypot(*points.T[:2])
    points = plant_similarity(points, draw_similarity(np.random.default_rng([seed, 83])))
    distance_m = float(np.median(np.linalg.norm(sights, axis=1)))
    surface = ReferenceSurface(laspy.read(site / "tile.laz").xyz - origin, None, distance_m)
    fit = register_map(surface, points, find_own_covariances(sights, table["sigma_local_m"].to_numpy()[near]))
    found = measure_map_errors(fit, distance_m) if fit else leave_unregistered("")
    truth = measure_similarity(points[is_right], true[is_right], points.mean(axis=0))
    estimates = {name: getattr(found, name) for name in _NAMES}
    return [(one.value - truth[name], one.sigma) if one else (np.nan, np.nan) for name, one in estimates.items()]


def main() -> None:
    """Prints the errors of each site, and a summary of each parameter."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a folder; sites that it has already are not rendered again")
    parser.add_argument("--seeds", type=int, nargs="+", default=range(100, 120))
    given, rows = parser.parse_args(), []
    print(f"| site | {' | '.join(_NAMES)} |\n{'|---' * (1 + len(_NAMES))}|")
    for seed in given.seeds:
        if not (site := given.out / f"{seed:02d}").exists():
            write_site(site, seed)
        if not (site / "run" / "points").exists():
            epitransfer("run", "--out", site / "run", "--to", "fuse", "--jobs", "1").check_returncode()
        rows.append(register_site(site, seed))
        cells = ("not determined" if np.isnan(off) else f"{off:+.3f} ± {sigma:.3f}" for off, sigma in rows[-1])
        print(f"| {seed} {SiteKind.of(seed).layout} | {' | '.join(cells)} |", flush=True)
    off, sigma = (pd.DataFrame(some, columns=[*_NAMES]) for some in np.moveaxis(rows, 2, 0))
    summary = {
        "determined": off.count(),
        "RMS error": (off**2).mean() ** 0.5,
        "median sigma": sigma.median(),
        "RMS, in sigmas": ((off / sigma) ** 2).mean() ** 0.5,
        "largest, in sigmas": (off / sigma).abs().max(),
    }
    print(f"\n{pd.DataFrame(summary).round(3).to_string()}")


if __name__ == "__main__":
    main()

"""Is every figure of a score true? Flies rendered photos over real LiDAR tiles, and prints each beside its truth.

Half of the pulses of a tile give the surface in the photos, and the others are the reference. Each draw has another
receiver, lens and gimbal, and changes the reference in another way. Only `park` did not serve for tuning.
Maps that are in OUT are used again.
"""

from __future__ import annotations

import argparse
import json
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import laspy
import numpy as np
import pandas as pd
from scipy.spatial import KDTree
from threadpoolctl import threadpool_limits

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flight_over_tile import TileFlight, measure_errors, trace_points, write_flight
from benchmarks.rules.suite import run_command
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD
from epitransfer.pipeline.products.report.accuracy_table import ROWS
from epitransfer.pipeline.quality.accept_limits import AcceptConfig, check_acceptance
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.findings import can_judge_shape
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.truth.error_parts import fit_similarity, remove_shared


@dataclass(frozen=True, slots=True)
class _Site:
    files: str
    height_m: float
    line_height_m: float
    noise_m: float  # of its ground
    crs: str | None = None
    at: tuple[float, float] | None = None
    heading_deg: float = 0.0
    unit_m: float = 1.0


SITES = {
    "suburb": _Site("test_data_770*", 50.0, 25.0, 0.02, "EPSG:2154", heading_deg=90.0),
    "woodland": _Site("4_6_crop.las", 30.0, 25.0, 0.03, unit_m=0.3048),
    "town": _Site("ahn3_cropped_1.laz", 60.0, 35.0, 0.01, "EPSG:28992"),
    "park": _Site("autzen_trim.laz", 50.0, 20.0, 0.03, at=(636480.0, 849130.0), heading_deg=100.0, unit_m=0.3048),
}
_CHANGES = ("none", "crowns 1 m lower", "1 return per m2", "crowns thinned, no classes", "a house gone")
# Limits of `accept.within_m`, in true errors of ground and roofs. No run may pass the first.
_LIMIT_SHARES = (0.8, 2.0)
_SHIFTS = ("east_m", "north_m", "height_zero_m")


def _change_tile(path: Path, change: str, unit_m: float, rng: np.random.Generator) -> None:
    tile = laspy.read(path)
    xyz, classes = tile.xyz * unit_m, np.asarray(tile.classification)
    ground = xyz[classes == 2]
    ground_m = ground[KDTree(ground[:, :2]).query(xyz[:, :2])[1], 2]
    is_crown = np.isin(classes, (1, 3, 4, 5)) & (xyz[:, 2] > ground_m + 2.0)
    if change == "crowns 1 m lower":
        tile.z = (xyz[:, 2] - is_crown) / unit_m
    elif change == "1 return per m2":
        area_m2 = 9.0 * len(np.unique(xyz[:, :2] // 3.0, axis=0))
        tile.points = tile.points[rng.random(len(xyz)) < area_m2 / len(xyz)]
    elif change == "crowns thinned, no classes":
        tile.classification = np.zeros_like(classes)
        tile.points = tile.points[~is_crown | (rng.random(len(xyz)) < 0.3)]
    elif change == "a house gone":
        high = xyz[classes == 6 if np.any(classes == 6) else is_crown, :2]
        house = high[np.argmin(np.linalg.norm(high - np.median(xyz[:, :2], axis=0), axis=1))]
        tile.z = np.where(np.abs(xyz[:, :2] - house).max(axis=1) < 7.0, ground_m, xyz[:, 2]) / unit_m
    tile.write(path)


def _fly(folder: Path, name: str, pattern: str, draw: int) -> None:
    site, rng = SITES[name], np.random.default_rng([list(SITES).index(name), pattern == "line", draw])
    flight = TileFlight(
        tiles=sorted((CACHE / "sites").glob(site.files)),
        crs=site.crs,
        at=site.at,
        pattern=pattern,
        height_m=site.line_height_m if pattern == "line" else site.height_m,
        heading_deg=site.heading_deg,
        offset_m=tuple(rng.normal(0.0, 1.5, 2)),
        focal_percent=rng.normal(0.0, 1.5),
        seed=rng.integers(1000),
    )
    write_flight(flight, folder)
    for path in sorted((folder / "tiles").iterdir()):
        _change_tile(path, _CHANGES[draw % len(_CHANGES)], site.unit_m, rng)


def _measure_truth(folder: Path, run: Path) -> dict[str, float]:
    points = trace_points(folder, run)
    true = measure_errors(points)
    off_m = points.errors_m
    is_measurable = points.is_hard & points.is_on_tile
    hard = points.xyz_m[is_measurable]
    left_m = fit_similarity(hard - hard.mean(axis=0), off_m[is_measurable])[1][:, 2]
    depth_errors = points.table["depth_m"].to_numpy() / points.true_depths_m - 1.0
    return true | {
        "scale": abs(true["scale_percent"]) / 100.0,
        "depth": np.quantile(np.abs(depth_errors), 0.683),
        "within": true["within_on_tile_m"],
        "horizontal": true["horizontal_m"],
        "vertical": float(np.hypot(true["up_m"], true["within_on_tile_m"])),
        "height_shift": true["up_m"],
        "shape": SIGMA_PER_MAD * np.median(np.abs(left_m)),
        "local": SIGMA_PER_MAD * np.median(np.abs(remove_shared(hard, left_m))),
        "worst": np.quantile(np.abs(off_m[:, 2] - np.median(off_m[:, 2])), 0.95),
    }


def _list_stated(run: RunFolder) -> dict[str, Any]:
    """Value and sigma of each figure; None if it is not stated."""
    score, assessed = run.facts.score, assess(run.facts).to_json()
    figures = {key: assessed[key] for key in (*ROWS, "worst", "height_shift")}
    registered = require(score.registration).to_json()
    figures |= {key: registered[key] for key in ("east_m", "north_m", "up_m", "turn_deg", "tilt_deg", "scale_percent")}
    figures["height_zero_m"] = score.height_zero and score.height_zero.to_json()
    return figures | {
        "over_1_m": {"value": score.heights.wrong_share} if score.heights and can_judge_shape(run.facts) else None
    }


def _passes(run: RunFolder, within_m: float) -> bool:
    return check_acceptance(AcceptConfig(within_m=within_m), run.facts, run.judgement).is_accepted


def map_flight(out: Path, flag: str, case: tuple[str, str, int], *, is_scored: bool = True) -> tuple[Path, int]:
    """Renders and maps what is missing; returns the folder and the exit code. `is_scored` repeats an earlier score."""
    name, pattern, draw = case
    folder, site = out / f"{name}-{pattern}-{draw}", SITES[name]
    run, stages = folder / flag, ["score.lidar", *["refine.reference"] * (flag == "reference")]
    words = ["run", "--photos", folder / "photos", f"--{flag}", folder / "tiles", "--out", run, "--to", "score"]
    words += [f"--set={key}_crs={site.crs}" for key in stages if name == "town"]
    with threadpool_limits(1):
        if not (folder / "truth.npz").exists():
            _fly(folder, *case)
        has_score = (run / "scores").exists()
        if has_score and not is_scored:
            return folder, 0
        return folder, run_command([*words, *["--from", "score"] * has_score], folder / f"{flag}.log")


def _run_case(out: Path, flag: str, case: tuple[str, str, int]) -> tuple[str, dict[str, Any]]:
    name, pattern, draw = case
    folder, code = map_flight(out, flag, case)
    run, site = folder / flag, SITES[name]
    text, row = f"{folder.name} ({_CHANGES[draw % len(_CHANGES)]}): ", {"site": name, "pattern": pattern, "runs": 1}
    if code:
        return f"{text}exit code {code}", row
    true, stated, judged = _measure_truth(folder, run), _list_stated(RunFolder(run)), require(RunFolder(run).judgement)
    cells = []
    for key, one in stated.items():
        value = f"{one['value']:.3f}" + (f" ± {one['sigma']:.3f}" if one.get("sigma") else "") if one else "-"
        cells.append(
            f"{key} {value}{' (predicted)' * bool(one and one.get('source') == 'prediction')} / {true[key]:.3f}"
        )
    cells.append(f"within, also beyond the tile - / {true['within_hard_m']:.3f}")
    passes = {f"passes {share} x": _passes(RunFolder(run), share * true["within_hard_m"]) for share in _LIMIT_SHARES}
    cells.append(f"within_m {', '.join(name for name, passed in passes.items() if passed) or 'passes none'}")
    within = stated["within"] if stated["within"] and stated["within"]["source"] == "reference" else None
    row |= {
        "within measured": bool(within),
        "within right": bool(within and abs(within["value"] - true["within"]) < 0.25 * true["within"] + site.noise_m),
        "shift found": bool(stated["east_m"] and stated["north_m"]),
        "in 3 sigmas": all(
            abs(one["value"] - true[key]) < 3.0 * one["sigma"] for key in _SHIFTS if (one := stated[key])
        ),
        "good": judged.verdict == "good",
        **passes,
    }
    return f"{text}{judged.verdict} {json.dumps([one.doubt for one in judged.reasons])}\n  {'; '.join(cells)}", row


def main() -> None:
    """Prints stated / true for each run, then the number of runs that are right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--sites", nargs="+", choices=SITES, default=list(SITES))
    parser.add_argument("--patterns", nargs="+", choices=("grid", "line"), default=("grid", "line"))
    parser.add_argument("--draws", type=int, default=5)
    parser.add_argument("--tie", action="store_true", help="with --reference in place of --lidar")
    parser.add_argument("--jobs", type=int, default=1)
    given, rows = parser.parse_args(), []
    run = partial(_run_case, given.out.resolve(), "reference" if given.tie else "lidar")
    with ProcessPoolExecutor(given.jobs) as pool:
        for text, row in pool.map(run, product(given.sites, given.patterns, range(given.draws))):
            print(text, flush=True)
            rows.append(row)
    print(pd.DataFrame(rows).groupby(["site", "pattern"], sort=False).sum().astype(int).to_string())


if __name__ == "__main__":
    main()

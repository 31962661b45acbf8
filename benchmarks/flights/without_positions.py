"""Maps public flights with all positions and attitudes removed, and compares each with its run with the log.

The copies keep the pixels, the times, the focal length and camera.yaml. Runs with the log are taken from LOGGED, and
made there if they are missing. Centres: the RMS distance of the cameras from those of the run with the log after a
similarity, as a share of that run's median depth. A flight with control points gets a second row, from these alone;
its checkpoints are RMSE across / up (number). AbsRel: of the depths of `euroc` against its depth images, after a
similarity of the cameras to their true positions.
"""

from __future__ import annotations

import argparse
import re
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pandas as pd

from benchmarks.flights.euroc_scan import UNITS_PER_M, true_poses
from benchmarks.flights.flight_data import CACHE, FLIGHTS, PROJECT, flight_name
from benchmarks.flights.flights_table import (
    add_run_options,
    checkpoints_cell,
    cost_cells,
    print_heading,
    print_row,
    run_afresh,
)
from benchmarks.support.map_scores import find_parts, read_views
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.score.reference import FrameDepthImage
from tests.support.files.tag_damages import EditedPhoto

_DEFAULT_FLIGHTS = ("weedon", "h20t", "chia", "lewis", "sheffield", "seneca", "swindale", "kitti", "euroc")
# Heading and width.
_COLUMNS = {
    "flight": 16, "exit": 12, "verdict": 8, "photos": 0, "mapped": 0, "mapped with log": 0, "parts": 8, "CPU s": 0,
    "CPU s with log": 0, "centres": 0, "checkpoints m": 16, "checkpoints m with log": 0, "AbsRel": 0,
    "AbsRel with log": 0,
}  # fmt: skip


def write_bare_copy(flight: Path, out: Path) -> Path:
    """Copies the photos without positions and attitudes, and camera.yaml. A copy that is already there is kept."""
    if out.exists():
        return out
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=out.parent, prefix=".") as scratch:
        photos = Path(scratch, "flight", "photos")
        photos.mkdir(parents=True)
        for file in (flight / "photos").iterdir():
            if file.suffix.lower() == ".png":
                shutil.copy(file, photos)
                continue
            photo = EditedPhoto(file)
            photo.remove_pose()
            photo.save(photos)
        if (flight / "camera.yaml").exists():
            shutil.copy(flight / "camera.yaml", photos.parent)
        photos.parent.rename(out)
    return out


def fit_similarity(ours: Mapping[str, Floats], theirs: Mapping[str, Floats]) -> tuple[float, float]:
    """The scale from our centres to theirs, and the RMS distance left in their unit; NaN for fewer than three."""
    if len(names := sorted(ours.keys() & theirs.keys())) < 3:
        return np.nan, np.nan
    one, other = (np.array([centres[name] for name in names]) for centres in (ours, theirs))
    one, other = one - one.mean(axis=0), other - other.mean(axis=0)
    turned = one @ best_rotation(one, other).T
    scale = np.sum(turned * other) / np.sum(one**2)
    return float(scale), float(np.sqrt(np.sum((scale * turned - other) ** 2) / len(names)))


def _mapped_centres(run: Path) -> dict[str, Floats]:
    views = read_views(run)
    return {name: views[name].centre for part in find_parts(run) for name in part}


def _euroc_abs_rel(run: Path) -> float:
    """As `score` gives it, but with the depths scaled; `score` itself needs a map with a unit."""
    flight, centres = CACHE / "euroc", _mapped_centres(run)
    truth = true_poses(np.loadtxt(flight / "trajectory.txt"), list(centres))
    scale, _ = fit_similarity(centres, {name: centre for name, (centre, _) in truth.items()})
    tables = {name: read_table(run / f"{name}.parquet", name) for name in ("frames", "refined_cameras")}
    cameras, errors = Flight.from_tables(tables).cameras, []
    kept = [("kept", "=", True), ("method", "=", "epitransfer")]
    depths = pd.read_parquet(run / "depths", columns=["frame_id", "u", "v", "depth_m"], filters=kept)
    for name, rows in depths[depths.frame_id.isin(truth)].groupby("frame_id", observed=True):
        image = read_depth_image(str(flight / "reference" / "depth" / f"{name}.png"), UNITS_PER_M)
        found = FrameDepthImage(cameras[str(name)], image, np.inf).depths_at(rows[["u", "v"]].to_numpy(float))
        errors.append(np.abs(scale * rows.depth_m.to_numpy()[found.valid] / found.depth_m[found.valid] - 1.0))
    return float(np.concatenate(errors).mean())


def _cells(name: str, run: Path) -> dict[str, str]:
    """The cells of one run, as far as it came."""
    cells = cost_cells(run)
    log = run.with_suffix(".log")
    if log.exists() and (verdict := re.search(r"(?m)^Verdict: (\w+)", log.read_text("utf-8", "replace"))):
        cells["verdict"] = verdict[1]
    if not (run / "points").exists():
        return cells | {"mapped": "0"}
    parts = [len(part) for part in find_parts(run)]
    cells |= {"mapped": str(sum(parts)), "parts": "+".join(map(str, parts)), **checkpoints_cell(run)}
    if name == "euroc" and parts:
        cells["AbsRel"] = f"{_euroc_abs_rel(run):.4f}"
    return cells


def _centres_cell(run: Path, logged: Path) -> dict[str, str]:
    if not ((run / "points").exists() and (logged / "points").exists()):
        return {}
    _, off_m = fit_similarity(_mapped_centres(run), _mapped_centres(logged))
    distance_m = pd.read_parquet(logged / "points", columns=["depth_m"]).depth_m.median()
    return {"centres": f"{100.0 * off_m / distance_m:.2f} %"}


def main() -> None:
    """Prints each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", type=flight_name, help=f"default: {' '.join(_DEFAULT_FLIGHTS)}")
    add_run_options(parser, "runs/bare")
    parser.add_argument("--logged", type=Path, default=Path("runs/flights"), help="default: runs/flights")
    parser.add_argument("--copies", type=Path, help="folder for the photos without positions; default: OUT/copies")
    options = parser.parse_args()
    names = options.flights or _DEFAULT_FLIGHTS
    if missing := [name for name in names if not (CACHE / name).is_dir()]:
        parser.error(f"{CACHE} has no {', '.join(missing)}; run `make data`")
    print_heading(_COLUMNS)
    for name in names:
        logged, control = options.logged / name, CACHE / name / "gcp_list.txt"
        if not (options.score_only or (logged / "points").exists()):
            run_afresh(
                [*options.program, "run", PROJECT / "workflows" / "public" / f"{name}.toml"], logged, options.jobs
            )
        with_log = {f"{column} with log": cell for column, cell in _cells(name, logged).items()}
        trials = {name: []} | (
            {f"{name}-control": [f"--set=refine.control_points={control}"]} if control.exists() else {}
        )
        for label, settings in trials.items():
            run = options.out / label
            if not options.score_only:
                copy = write_bare_copy(CACHE / name, (options.copies or options.out / "copies") / name)
                lens = [f"--set=ingest.camera={file}" for file in copy.glob("camera.yaml")]
                run_afresh([*options.program, "run", "--photos", copy / "photos", *lens, *settings], run, options.jobs)
            cells = {"flight": label, "photos": str(FLIGHTS[name].photos)} | _cells(name, run)
            print_row(_COLUMNS, cells | _centres_cell(run, logged) | with_log)


if __name__ == "__main__":
    main()

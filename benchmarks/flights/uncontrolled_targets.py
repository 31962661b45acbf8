"""The targets of `swindale` in maps that have no control points: ours, and COLMAP's fitted to the logged positions.

usage: python -m benchmarks.flights.uncontrolled_targets RUN MODEL

RUN is the run of `swindale`, and MODEL COLMAP's model of it; `make bench-flights` writes both. All targets in three or
more photos count, but for a wrong one. Each map is shifted by the median of its errors, which are given as RMSE.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
import pycolmap
from pyproj import Transformer

from benchmarks.flights.flight_data import CACHE
from benchmarks.support.map_scores import stage_facts
from benchmarks.support.photo_sets import epitransfer
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats

_FEWEST_MARKS = 3
# Photos that are further from the log do not count in the fit.
_MISPLACED_M = 15.0


def measure_ours(run: Path, crs: str, marks: pd.DataFrame) -> dict[str, Floats]:
    """The errors (3,) by target, from a copy of the run in which all targets are checkpoints."""
    with tempfile.TemporaryDirectory() as scratch:
        copy, file = shutil.copytree(run, Path(scratch, "run")), Path(scratch, "gcp_list.txt")
        table = marks.assign(name="CHK-" + marks["name"]).to_csv(sep=" ", index=False)
        file.write_text(f"{crs}\n{table}", encoding="utf-8")
        datums = (f"--set={key}=ellipsoidal" for key in ("ingest.height_datum", "refine.control_height_datum"))
        epitransfer("run", "--out", copy, "--to", "refine", "--set", f"refine.control_points={file}", *datums)
        points = stage_facts(copy, "refine")["checkpoints"]["points"]
    return {point["name"].removeprefix("CHK-"): np.array(point["error_m"]) for point in points}


def measure_colmap(run: Path, crs: str, marks: pd.DataFrame, model: pycolmap.Reconstruction) -> dict[str, Floats]:
    """The errors (3,) by target, in the run's ENU frame."""
    images = {Path(image.name).stem: image for image in model.images.values() if image.has_pose}
    logged = pd.read_parquet(run / "frames.parquet").set_index("frame_id").loc[[*images], ["east_m", "north_m", "up_m"]]
    centres = [one.projection_center() for one in images.values()]
    options = pycolmap.RANSACOptions(max_error=_MISPLACED_M, random_seed=0)
    fit = pycolmap.estimate_sim3d_robust(centres, logged.to_numpy(), options)
    print(f"COLMAP: {fit['num_inliers']} of {len(centres)} photos are within {_MISPLACED_M:.0f} m of the log")
    model.transform(fit["tgt_from_src"])
    origin = stage_facts(run, "ingest")["origin"]
    site = EnuFrame(origin["latitude_deg"], origin["longitude_deg"], origin["height_m"])
    to_degrees, errors = Transformer.from_crs(crs, 4326), {}
    for name, rows in marks.groupby("name"):
        across, moments = [], []
        for mark in rows.itertuples():
            if image := images.get(Path(mark.image).stem):
                ray = np.append(image.camera.cam_from_img(np.array([mark.column, mark.row]) + 0.5), 1.0)
                ray = image.cam_from_world().rotation.matrix().T @ ray / np.linalg.norm(ray)
                across.append(np.eye(3) - np.outer(ray, ray))
                moments.append(across[-1] @ image.projection_center())
        if len(across) > 1:
            x, y, z = rows[["x", "y", "z"]].iloc[0]
            surveyed = site.enu_from_geodetic(*to_degrees.transform(x, y), z)
            errors[str(name)] = np.linalg.solve(np.sum(across, axis=0), np.sum(moments, axis=0)) - surveyed.ravel()
    return errors


def main(run: Path, model: Path) -> None:
    """Prints one row for each map, on the targets that both have."""
    listed = CACHE / "swindale" / "gcp_list.txt"
    # The log's heights have no datum, so both count as ellipsoidal. The shift removes their difference.
    crs, marks = listed.read_text(encoding="utf-8").partition("+")[0], pd.read_csv(listed, sep=" ", skiprows=1)
    marks["name"] = marks["name"].str.removeprefix("CHK-")
    marks = marks[marks.groupby("name")["name"].transform("size") >= _FEWEST_MARKS]
    maps = {
        "EpiTransfer": measure_ours(run, crs, marks),
        "COLMAP": measure_colmap(run, crs, marks, pycolmap.Reconstruction(model)),
    }
    names = sorted(maps["EpiTransfer"].keys() & maps["COLMAP"].keys())
    print("| without control points | targets | across | up |\n|---|---|---|---|")
    for label, by_name in maps.items():
        errors = np.array([by_name[name] for name in names])
        east, north, up = np.sqrt(np.mean((errors - np.median(errors, axis=0)) ** 2, axis=0))
        print(f"| {label} | {len(names)} | {np.hypot(east, north):.2f} m | {up:.2f} m |")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))

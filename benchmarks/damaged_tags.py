"""Maps flights with one damage at a time, and compares each map with that of the clean photos.

Points are compared if both maps have them at the same pixel of the same photo. The maps are not aligned first.
Differences are medians, in metres and in the sigmas that the damaged map states; the 3D sigma is the length of
(sigma x, sigma y, sigma z). "within" is the share of points within one sigma. "clean sigmas" are those of the clean
map: they show a map that only passes because it states large sigmas.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
from flight_data import CACHE
from flights_table import add_run_options, print_heading, print_row, run_afresh, run_cells
from scipy.spatial import KDTree
from tag_damages import DAMAGES, write_damaged

_SAME_PIXEL_PX = 1.0
_XYZ = ["x", "y", "z"]
_SIGMAS = ["sigma_x_m", "sigma_y_m", "sigma_z_m"]
# Heading and width.
_COLUMNS = {
    "flight": 9, "damage": 15, "exit": 14, "mapped": 10, "parts": 8, "converged": 0, "points": 9, "compared": 9,
    "3D m": 7, "3D sigmas": 0, "3D within": 0, "3D clean sigmas": 0, "height m": 0, "height sigmas": 0,
    "height within": 0,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class MapDifference:
    """Medians of the absolute differences between two maps, and the shares within one sigma."""

    points: int
    distance_m: float
    distance_sigmas: float
    distance_within: float
    distance_clean_sigmas: float
    height_m: float
    height_sigmas: float
    height_within: float


def compare_maps(clean: Path, damaged: Path) -> MapDifference | None:
    """Compares the points of two runs; None if they have none in common."""
    if not ((clean / "points").exists() and (damaged / "points").exists()):
        return None
    columns = ["frame_id", "u", "v", *_XYZ, *_SIGMAS]
    before, after = (pd.read_parquet(run / "points", columns=columns) for run in (clean, damaged))
    partner = np.full(len(after), -1)
    by_frame = dict(list(before.groupby("frame_id", observed=True)))
    for frame, rows in after.groupby("frame_id", observed=True):
        if frame in by_frame:
            apart_px, nearest = KDTree(by_frame[frame][["u", "v"]]).query(rows[["u", "v"]])
            partner[rows.index] = np.where(apart_px <= _SAME_PIXEL_PX, by_frame[frame].index[nearest], -1)
    before, after = before.iloc[partner[partner >= 0]], after[partner >= 0]
    if after.empty:
        return None
    difference_m = after[_XYZ].to_numpy() - before[_XYZ].to_numpy()
    distance_m, height_m = np.linalg.norm(difference_m, axis=1), np.abs(difference_m[:, 2])
    distance, height = distance_m / np.linalg.norm(after[_SIGMAS], axis=1), height_m / after.sigma_z_m.to_numpy()
    return MapDifference(
        points=len(after),
        distance_m=float(np.median(distance_m)),
        distance_sigmas=float(np.median(distance)),
        distance_within=float(np.mean(distance <= 1.0)),
        distance_clean_sigmas=float(np.median(distance_m / np.linalg.norm(before[_SIGMAS], axis=1))),
        height_m=float(np.median(height_m)),
        height_sigmas=float(np.median(height)),
        height_within=float(np.mean(height <= 1.0)),
    )


def _difference_cells(difference: MapDifference | None) -> dict[str, str]:
    if difference is None:
        return {"compared": "0"}
    return {
        "compared": f"{difference.points:,}",
        "3D m": f"{difference.distance_m:.3f}",
        "3D sigmas": f"{difference.distance_sigmas:.2f}",
        "3D within": f"{difference.distance_within:.0%}",
        "3D clean sigmas": f"{difference.distance_clean_sigmas:.2f}",
        "height m": f"{difference.height_m:.3f}",
        "height sigmas": f"{difference.height_sigmas:.2f}",
        "height within": f"{difference.height_within:.0%}",
    }


def _flight_folder(name: str) -> Path:
    for folder in (CACHE / name, Path(name)):
        if (folder / "photos").is_dir():
            return folder.resolve()
    raise argparse.ArgumentTypeError(f"{name} is no flight of `make data` and no folder with photos/ in it")


def main() -> None:
    """Leaves the runs in OUT/FLIGHT/DAMAGE and the copies in OUT/FLIGHT/photos/DAMAGE."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", help="names, or folders with photos/ in them; default: weedon h20t")
    parser.add_argument("--damage", action="append", choices=DAMAGES, help="repeatable; default: all")
    parser.add_argument("--keep-clean", action="store_true", help="use the clean map in OUT if there is one")
    add_run_options(parser, "runs/damaged")
    options = parser.parse_args()
    try:
        flights = [_flight_folder(name) for name in options.flights or ("weedon", "h20t")]
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    print_heading(_COLUMNS)
    for flight in flights:
        out, originals = options.out / flight.name, flight / "photos"
        clean = out / "clean"
        for damage in ("clean", *(options.damage or DAMAGES)):
            run = out / damage
            if not (options.score_only or (run == clean and options.keep_clean and (clean / "points").exists())):
                try:
                    photos = originals if run == clean else write_damaged(originals, out / "photos" / damage, damage)
                except ValueError as error:
                    print(f"{damage} is left out: {error}", file=sys.stderr)
                    continue
                run_afresh([*options.program, "run", "--photos", photos, "--to", "fuse"], run, options.jobs)
            cells = {"flight": flight.name, "damage": damage} | run_cells(run, len(list(originals.iterdir())))
            print_row(_COLUMNS, cells if run == clean else cells | _difference_cells(compare_maps(clean, run)))


if __name__ == "__main__":
    main()

"""Draws the picture of the README: python docs/pictures.py RUN KITTI PICTURE.

RUN is a run of workflows/kitti.toml, and KITTI the folder of its photos and laser depths.
"""

from __future__ import annotations

import sys
from pathlib import Path

import matplotlib as mpl
import numpy as np
import pandas as pd
from matplotlib import pyplot as plt
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection
from matplotlib.colorbar import Colorbar
from matplotlib.colors import LogNorm, Normalize
from PIL import Image
from scipy.spatial import KDTree

_UNITS_PER_M = 256.0
_LASER_REACH_PX = 2.0
_LINES = 150


def _choose_pair(run: Path) -> pd.Series:
    """The shortest pair of the middle photo."""
    pairs = pd.read_parquet(run / "pairs.parquet").query("selected")
    frames = sorted(set(pairs.ref_frame_id))
    return pairs[pairs.ref_frame_id == frames[len(frames) // 2]].sort_values("baseline_m").iloc[0]


def _compare_with_laser(depths: pd.DataFrame, laser: Path) -> pd.DataFrame:
    """The depths that have a return beside them, with their `error`, %."""
    laser_m = np.asarray(Image.open(laser)) / _UNITS_PER_M
    rows, columns = np.nonzero(laser_m)
    distance_px, nearest = KDTree(np.column_stack([columns, rows])).query(depths[["u", "v"]])
    error = 100.0 * (depths.depth_m / laser_m[rows, columns][nearest] - 1.0)
    return depths.assign(error=error)[distance_px <= _LASER_REACH_PX]


def _draw_photo(axes: Axes, photo: Path, title: str, *, is_pale: bool = False) -> None:
    with Image.open(photo) as image:
        axes.imshow(image.convert("L") if is_pale else image, cmap="gray", alpha=0.55 if is_pale else 1.0)
    axes.set_title(title, loc="left")
    axes.set_axis_off()
    axes.autoscale(enable=False)


def _draw_values(axes: Axes, points: pd.DataFrame, column: str, norm: Normalize, colours: str) -> Colorbar:
    dots = axes.scatter(points.u, points.v, 26, points[column], norm=norm, cmap=colours, edgecolors="k", linewidths=0.3)
    return axes.figure.colorbar(dots, ax=axes, location="bottom", shrink=0.6, aspect=40, pad=0.03)


def main(run: Path, kitti: Path, picture: Path) -> None:
    """A pair with its matches and its epipole, its depths, and their errors."""
    pair = _choose_pair(run)
    of_pair = [("pair_id", "==", pair.pair_id)]
    matches = pd.read_parquet(run / "matches", filters=of_pair).query("inlier")
    depths = pd.read_parquet(run / "depths", filters=of_pair).query("kept and method == 'epitransfer'")
    compared = _compare_with_laser(depths, kitti / "reference" / "depth" / f"{pair.ref_frame_id}.png")
    ref, src = (kitti / "photos" / f"{name}.png" for name in (pair.ref_frame_id, pair.src_frame_id))

    mpl.use("Agg")
    mpl.rc("font", size=15)
    figure, ((first, second), (third, fourth)) = plt.subplots(2, 2, figsize=(16, 6.3), layout="constrained")
    _draw_photo(first, ref, "A photo: its matches lie on lines through the epipole (+)")
    ends = matches.sample(_LINES, random_state=0)[["ref_u", "ref_v", "src_u", "src_v"]].to_numpy().reshape(-1, 2, 2)
    first.add_collection(LineCollection(list(ends), colors="yellow", linewidths=1.2))
    first.plot(pair.epipole_u, pair.epipole_v, "+", color="red", markersize=24, markeredgewidth=3)
    _draw_photo(second, src, f"The other photo of the pair, {pair.baseline_m:.1f} m away")
    second.scatter(*ends[:, 1].T, 10, "yellow")
    _draw_photo(third, ref, f"{len(depths):,} depths by epipolar transfer", is_pale=True)
    bar = _draw_values(third, depths, "depth_m", LogNorm(5.0, 80.0), "turbo_r")
    bar.set_ticks([5, 10, 20, 40, 80], labels=["5 m", "10", "20", "40", "80 m"])
    bar.minorticks_off()
    title = f"Against the laser: median error {compared.error.abs().median():.1f} %, at {len(compared):,} of them"
    _draw_photo(fourth, ref, title, is_pale=True)
    bar = _draw_values(fourth, compared, "error", Normalize(-10.0, 10.0), "RdBu_r")
    bar.set_ticks([-10, 0, 10], labels=["10 % too near", "0", "10 % too far"])
    figure.savefig(picture, dpi=110, pil_kwargs={"quality": 85})
    print(picture)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*map(Path, sys.argv[1:]))

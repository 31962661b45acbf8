"""Draws the picture of the README: python -m docs.pictures EXAMPLE RUN PICTURE.

EXAMPLE is a folder that `epitransfer example` made, and RUN a run of its workflow.
"""

from __future__ import annotations

import sys
from pathlib import Path

import matplotlib as mpl
import numpy as np
import pandas as pd
from matplotlib import pyplot as plt
from matplotlib.axes import Axes
from matplotlib.colorbar import Colorbar
from matplotlib.colors import LogNorm, Normalize
from PIL import Image

from epitransfer.pipeline.example.flight import FORWARD
from tests.support.truth.flight_truth import FlightTruth

_MATCHES = 150
_LINES = 14


def _choose_pair(run: Path, truth: FlightTruth) -> pd.Series:
    """The shortest pair of the middle photo of the forward leg."""
    pairs = pd.read_parquet(run / "pairs.parquet").query("selected")
    is_forward = [truth.leg(pair.ref_frame_id, pair.src_frame_id) == FORWARD for pair in pairs.itertuples()]
    pairs = pairs[is_forward]
    frames = sorted(set(pairs.ref_frame_id))
    return pairs[pairs.ref_frame_id == frames[len(frames) // 2]].sort_values("baseline_m").iloc[0]


def _compare_with_truth(depths: pd.DataFrame, truth: FlightTruth, frame_id: str) -> pd.DataFrame:
    """The depths that lie on no outline, with their `error`, %."""
    true_m = truth.depths(frame_id, depths[["u", "v"]].to_numpy(float))
    error = 100.0 * (depths.depth_m / true_m - 1.0)
    return depths.assign(error=error)[np.isfinite(true_m)]


def _draw_photo(axes: Axes, photo: Path, title: str, *, is_pale: bool = False) -> None:
    with Image.open(photo) as image:
        axes.imshow(image.convert("L") if is_pale else image, cmap="gray", alpha=0.55 if is_pale else 1.0)
    axes.set_title(title, loc="left")
    axes.set_axis_off()
    axes.autoscale(enable=False)


def _draw_values(axes: Axes, points: pd.DataFrame, column: str, norm: Normalize, colours: str) -> Colorbar:
    dots = axes.scatter(points.u, points.v, 14, points[column], norm=norm, cmap=colours, edgecolors="k", linewidths=0.3)
    return axes.figure.colorbar(dots, ax=axes, location="bottom", shrink=0.6, aspect=40, pad=0.03)


def main(example: Path, run: Path, picture: Path) -> None:
    """A pair with its matches and its epipole, its depths, and their errors."""
    truth = FlightTruth.of(example)
    pair = _choose_pair(run, truth)
    of_pair = [("pair_id", "==", pair.pair_id)]
    matches = pd.read_parquet(run / "matches", filters=of_pair).query("inlier")
    depths = pd.read_parquet(run / "depths", filters=of_pair).query("kept and method == 'epitransfer'")
    compared = _compare_with_truth(depths, truth, pair.ref_frame_id)
    ref, src = (example / "photos" / f"{name}.JPG" for name in (pair.ref_frame_id, pair.src_frame_id))

    mpl.use("Agg")
    mpl.rc("font", size=13)
    figure, ((first, second), (third, fourth)) = plt.subplots(2, 2, figsize=(13, 11), layout="constrained")
    _draw_photo(first, ref, "A rendered photo: matches, epipolar lines, epipole (+)")
    sample = matches.sample(_MATCHES, random_state=0)
    epipole = pair.epipole_u, pair.epipole_v
    for pixel in sample[["ref_u", "ref_v"]].to_numpy()[:_LINES]:
        first.axline(epipole, pixel, color="white", linewidth=0.7, zorder=1)
    first.scatter(sample.ref_u, sample.ref_v, 10, "yellow", zorder=2)
    first.plot(*epipole, "+", color="red", markersize=24, markeredgewidth=3)
    _draw_photo(second, src, f"The other photo of the pair, {pair.baseline_m:.1f} m away")
    second.scatter(sample.src_u, sample.src_v, 10, "yellow")
    _draw_photo(third, ref, f"{len(depths):,} depths by epipolar transfer", is_pale=True)
    bar = _draw_values(third, depths, "depth_m", LogNorm(25.0, 100.0), "turbo_r")
    bar.set_ticks([25, 35, 50, 70, 100], labels=["25 m", "35", "50", "70", "100 m"])
    bar.minorticks_off()
    title = f"Against the truth: median error {compared.error.abs().median():.1f} %"
    _draw_photo(fourth, ref, title, is_pale=True)
    bar = _draw_values(fourth, compared, "error", Normalize(-2.0, 2.0), "RdBu_r")
    bar.set_ticks([-2, 0, 2], labels=["2 % too near", "0", "2 % too far"])
    figure.savefig(picture, dpi=110, pil_kwargs={"quality": 85})
    print(picture)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*map(Path, sys.argv[1:]))

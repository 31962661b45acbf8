"""A picture of the dense points of a run from above: shaded heights beside colours. Look for steps and spikes.

usage: python -m benchmarks.flights.dense_surface RUN PICTURE.png

Each pixel shows its highest point, of any quality. Nothing is smoothed or filled.
"""

from __future__ import annotations

import sys
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq

from pipeline.flight import numpy_columns
from tests.support.truth.flight_truth import facts

SIDE_PX = 900


def main(run: Path, picture: Path) -> None:
    """Writes the picture."""
    names = ("x", "y", "z", "blue", "green", "red")
    points = numpy_columns(pq.read_table(run / "dense" / "points", columns=list(names)), names)
    low, high = np.percentile(points[::20, :3], [0.05, 99.95], axis=0)
    cell = max(max((high - low)[:2]) / SIDE_PX, 1.3 * facts(run, "dense")["spacing_m"])
    points = points[np.all((points[:, :2] >= low[:2]) & (points[:, :2] <= high[:2]), axis=1)]
    points = points[np.argsort(points[:, 2])]
    column, row = ((points[:, :2] - low[:2]) / cell).astype(int).T
    top = np.full((row.max() + 1, column.max() + 1, 4), np.nan)
    top[row.max() - row, column] = points[:, 2:]
    heights = top[..., 0]
    level = np.nan_to_num(30.0 + 225.0 * (heights - low[2]) / (high[2] - low[2])).clip(0, 255).astype(np.uint8)
    light = (0.65 + 0.35 * np.tanh(1.5 * np.nan_to_num(sum(np.gradient(heights, cell))))) * np.isfinite(heights)
    shaded = (0.6 * cv2.applyColorMap(level, cv2.COLORMAP_TURBO) + 100.0) * light[..., None]
    cv2.imwrite(str(picture), np.hstack([shaded, np.nan_to_num(top[..., 1:])]).astype(np.uint8))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))

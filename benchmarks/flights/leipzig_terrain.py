"""Saxony's laser terrain model under the flight `h20t`, and a check of a run against it that does not use `score`.

usage: python -m benchmarks.flights.leipzig_terrain RUN

The model is GeoSN's DGM1 (dl-de/by-2-0), flown in January 2023. Its heights are taken to be DHHN2016.
The check takes the points of quality 1 to 3 in the open north of the site, within 1 m of their most common height.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import rasterio
from PIL import Image
from rasterio.features import geometry_mask
from scipy.ndimage import map_coordinates

_MODEL = Path(__file__).resolve().parents[2] / "flights" / "leipzig" / "reference" / "dtm.tif"
_PLACE = rasterio.Affine(1.0, 0.0, 312_000.0, 0.0, -1.0, 5_694_500.0)
# The source has the model as pictures. Red and green count steps above a base.
_STEP_M, _BASE_M = 0.02, 80.0
_PICTURES = (("8_31", "9_31"), ("8_32", "9_32"))  # from south to north
_YARD = (
    (312677, 5694111), (312694, 5694109), (312692, 5694122), (312678, 5694125),
    (312679, 5694141), (312673, 5694136), (312673, 5694125), (312677, 5694111),
)  # fmt: skip
_OPEN_NORTHING = 5_694_100.0
_BIN_M, _GROUND_M = 0.1, 1.0


def write_leipzig_reference(read: Callable[[str], bytes], _photos: Path, out: Path) -> None:
    """Writes dtm.tif, and yard.tif: the same under the open yard only."""

    def read_heights(name: str) -> np.ndarray:
        colours = np.asarray(Image.open(io.BytesIO(read(f"viewer/data/detail/{name}.png"))), float)
        return _BASE_M + _STEP_M * (256.0 * colours[:, :, 0] + colours[:, :, 1] + 0.5)

    heights_m = np.flipud(np.block([[read_heights(name) for name in row] for row in _PICTURES]))
    is_outside = geometry_mask([{"type": "Polygon", "coordinates": [_YARD]}], heights_m.shape, _PLACE)
    profile = {"dtype": "float32", "crs": "EPSG:25833+7837", "transform": _PLACE, "compress": "deflate"}
    out.mkdir()
    for name, some_m in (("dtm", heights_m), ("yard", np.where(is_outside, np.nan, heights_m))):
        with rasterio.open(out / f"{name}.tif", "w", "GTiff", *some_m.shape[::-1], 1, nodata=np.nan, **profile) as file:
            file.write(some_m.astype(np.float32), 1)


def main(run: Path) -> None:
    """Prints the zero and the relative vertical error of the open ground."""
    points = pq.read_table(run / "points", columns=["x", "y", "z"], filters=[("quality", "<", 4)])
    x, y, z = (column.to_numpy() for column in points.columns)
    column, row = ~_PLACE * (x, y)
    with rasterio.open(_MODEL) as model:
        above_m = z - map_coordinates(model.read(1), [row - 0.5, column - 0.5], order=1)
    north_m = above_m[y > _OPEN_NORTHING]
    bins, counts = np.unique(np.round(north_m / _BIN_M), return_counts=True)
    ground_m = north_m[np.abs(north_m - _BIN_M * bins[counts.argmax()]) < _GROUND_M]
    zero_m = -np.median(ground_m)
    print(f"open ground: {len(ground_m) / len(z):.1%} of the points")
    print(f"zero: {zero_m:.2f} m")
    print(f"68 % of its heights within: {np.quantile(np.abs(ground_m + zero_m), 0.68):.3f} m")
    print(f"under the ground: {np.sum(above_m + zero_m < -_GROUND_M)} points")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]))

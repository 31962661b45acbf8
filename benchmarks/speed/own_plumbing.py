"""What two mechanisms of our own gain over the plain way: the writer of GeoTIFFs, and the lanes of compiled loops.

usage: python -m benchmarks.speed.own_plumbing ORTHOPHOTO.tif
"""

import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import numba
import numpy as np
import rasterio
import rasterio.shutil
from pyproj import CRS

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.core.geometry.lanes import LANES, load, store
from epitransfer.pipeline.match.sampling import interpolate, locate, make_places, pair_rows
from epitransfer.pipeline.products.rasters.geotiff import JPEG_QUALITY, RasterBand, write_blocks
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, RasterTile

ROUNDS = 3


def measure_ratio(plain: Callable[[], None], own: Callable[[], None]) -> float:
    """The median ratio of their CPU times, after a round that compiles."""
    ratios = []
    for _ in range(1 + ROUNDS):
        began = time.process_time()
        plain()
        between = time.process_time()
        own()
        ratios.append((between - began) / (time.process_time() - between))
    return statistics.median(ratios[1:])


def compare_writers(orthophoto: str, folder: Path) -> float:
    """Both write the pixels of an orthophoto again, with its mask and overviews."""
    with rasterio.open(orthophoto) as file:
        values, mask, profile = file.read(), file.dataset_mask(), file.profile
    grid = Grid.covering((0.5, 0.5, mask.shape[1] - 0.5, mask.shape[0] - 0.5), 1.0)
    layout = BlockLayout(grid, 3, "uint8", JPEG_QUALITY)
    bands = [RasterBand(name) for name in ("red", "green", "blue")]

    def write_by_gdal() -> None:
        with rasterio.open(folder / "raw.tif", "w", **{**profile, "compress": "none", "photometric": "rgb"}) as raw:
            raw.write(values)
            raw.write_mask(mask)
        options = {"compress": "jpeg", "quality": JPEG_QUALITY, "overview_resampling": "average"}
        rasterio.shutil.copy(folder / "raw.tif", folder / "gdal.tif", driver="COG", **options)

    def write_own() -> None:
        tiles = (RasterTile(one, values[:, *grid.slices(one)], mask[grid.slices(one)] > 0) for one in grid.tiles(2048))
        write_blocks(folder / "own.tif", CRS(32617), layout, bands, map(layout.encode, tiles))

    return measure_ratio(write_by_gdal, write_own)


@numba.njit(fastmath=True)
def _sample_plainly(image: Bytes, x: Singles, y: Singles, grey: Singles, repeats: int) -> None:
    for _ in range(repeats):
        for k in range(len(x)):
            column, row = np.uint32(x[k]), np.uint32(y[k])
            right, down = x[k] - np.float32(column), y[k] - np.float32(row)
            upper_left, lower_left = np.float32(image[row, column]), np.float32(image[row + 1, column])
            upper = upper_left + right * (np.float32(image[row, column + 1]) - upper_left)
            lower = lower_left + right * (np.float32(image[row + 1, column + 1]) - lower_left)
            grey[k] = upper + down * (lower - upper)


@numba.njit(fastmath=True)
def _sample_in_lanes(
    pairs: AnyArray, width: int, x: Singles, y: Singles, indices: AnyArray, shares: Singles, grey: Singles, repeats: int
) -> None:
    for _ in range(repeats):
        for k in range(0, len(x), LANES):
            locate(load(x, k), load(y, k), width, k, indices, shares)
        for k in range(0, len(x), LANES):
            store(grey, k, interpolate(pairs, k, indices, shares))


def compare_loops() -> float:
    """Bilinear interpolation of a patch, on which tracking and the dense search spend their time."""
    rng = np.random.default_rng(0)
    image = rng.integers(0, 256, (64, 64), np.uint8)
    pairs = pair_rows(image).ravel()
    x, y = rng.uniform(1.0, 60.0, (2, 256)).astype(np.float32)
    plain, own = np.zeros((2, len(x)), np.float32)
    ratio = measure_ratio(
        lambda: _sample_plainly(image, x, y, plain, 500_000),
        lambda: _sample_in_lanes(pairs, 64, x, y, *make_places(len(x)), own, 500_000),
    )
    np.testing.assert_allclose(own, plain, atol=0.01)
    return ratio


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        print(f"GDAL takes {compare_writers(sys.argv[1], Path(scratch)):.1f} times the CPU time of our writer")
    print(f"a plain loop takes {compare_loops():.1f} times the CPU time of lanes")

"""CPU time and peak memory of KMZ, MBTiles and the tiles of the web map as the site grows, from a generated orthophoto.

usage: python -m benchmarks.speed.viewer_formats FOLDER HECTARES [HECTARES ...]

The orthophoto has cells of 3 cm.
"""

from __future__ import annotations

import math
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

import cv2
import numpy as np

from benchmarks.support.measured import peak_memory_mib
from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.formats import find_format
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_cog
from epitransfer.pipeline.products.rasters.grid import Grid

TRANSFORM = output_transform("auto", EnuFrame(47.0, 8.0, 400.0), "ellipsoidal")
TILE_CELLS = 1024


def write_orthophoto(folder: Path, hectares: float) -> None:
    """Writes the orthophoto of a square site."""
    random, half = np.random.default_rng(0), 50.0 * math.sqrt(hectares)
    x, y, _ = TRANSFORM.crs_from_enu(np.zeros(3))
    fine = Grid.covering((x - half, y - half, x + half, y + half), 0.03)
    noise = cv2.GaussianBlur(random.normal(128.0, 80.0, (TILE_CELLS, TILE_CELLS, 3)), (0, 0), 1.5)
    colours = noise.astype(np.uint8).transpose(2, 0, 1)
    tiles = (RasterTile(tile, colours[:, : tile.rows, : tile.columns]) for tile in fine.tiles(TILE_CELLS))
    bands, options = [RasterBand(name) for name in ("red", "green", "blue")], {"compress": "jpeg", "quality": 92}
    write_cog(folder / "orthophoto.tif", TRANSFORM.crs, fine, bands, tiles, dtype="uint8", options=options)


def convert(path: Path) -> str:
    """Writes one file, and says what this took."""
    limit_threads()
    path.unlink(missing_ok=True)
    start = time.process_time()
    summary = find_format(path).write(path.with_name("orthophoto.tif"), TRANSFORM, path, Work(scratch=path.parent))
    seconds, size = time.process_time() - start, path.stat().st_size / 1e6
    return f"{path.suffix:9} {seconds:6.1f} s {peak_memory_mib():6.0f} MiB {size:6.0f} MB  {summary}"


def write_web_tiles(orthophoto: Path) -> str:
    """As `convert`, for the tiles of the web map."""
    from epitransfer.pipeline.products.report.web_layers import WebLayers  # noqa: PLC0415 - its memory must not count for the others

    limit_threads()
    with TemporaryDirectory(dir=orthophoto.parent) as folder:
        start = time.process_time()
        tiles = WebLayers.like(orthophoto, Path(folder), None).write_photo("photo", "", orthophoto)["tiles"]
        seconds, size = time.process_time() - start, sum(one.stat().st_size for one in Path(folder).iterdir()) / 1e6
    return f"web map   {seconds:6.1f} s {peak_memory_mib():6.0f} MiB {size:6.0f} MB  {len(tiles)} tiles"


def main() -> None:
    """Prints one line for each area and format. Each has a new process."""
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        for hectares in map(float, sys.argv[2:]):
            pool.submit(write_orthophoto, folder, hectares).result()
            print(f"{hectares:5g} ha {pool.submit(write_web_tiles, folder / 'orthophoto.tif').result()}", flush=True)
            for line in pool.map(convert, (folder / f"site{suffix}" for suffix in (".kmz", ".mbtiles"))):
                print(f"{hectares:5g} ha {line}", flush=True)


if __name__ == "__main__":
    main()

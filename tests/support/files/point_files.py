"""Points datasets without a run."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.points.geoparquet import PointDataset, tile_table, write_dataset
from epitransfer.pipeline.core.points.stac import TileFile
from epitransfer.pipeline.core.points.tiling import hilbert_order, parse_tile_name, rows_by_tile
from epitransfer.pipeline.products.exports.files import new_file
from epitransfer.pipeline.products.exports.formats import FORMATS, STYLE_FILE, FormatKind, find_format
from epitransfer.pipeline.products.exports.styles import write_surface_style

COMPOUND = CRS("EPSG:32617+5703")
# The formats whose writers need only the points.
DATASET_FORMATS = tuple(one for one in FORMATS if one.kind is FormatKind.POINTS or Product.SURFACE in one.products)
SUFFIXES = [one.suffixes[0] for one in DATASET_FORMATS]
COUNT = 120_000
TILE_M = 250
LOW, HIGH = np.array([704_200.0, 4_152_000.0]), np.array([704_500.0, 4_152_250.0])


def export_points(points: PointDataset, target: Path, *, overwrite: bool = False) -> int:
    """Writes points in the format of a suffix, as `export` does for a run; returns their number."""
    chosen = find_format(target)
    with new_file(target, points.crs, overwrite=overwrite, export_format=chosen) as path:
        chosen.write(points, path)
        if STYLE_FILE in chosen.companions:
            write_surface_style(points, path)
    return points.rows


def synthetic_columns(count: int = COUNT, seed: int = 3) -> dict[str, object]:
    """Columns of POINTS, rows in no order."""
    rng = np.random.default_rng(seed)
    xy = rng.uniform(LOW, HIGH, (count, 2)).round(3)
    floats = {
        name: rng.uniform(low, high, count).astype(np.float32)
        for name, low, high in (
            *((f"sigma_{axis}_m", 0.05, 0.5) for axis in "xyz"),
            ("sigma_local_m", 0.01, 0.05),
            *((name, -1e-3, 1e-3) for name in ("cov_xy", "cov_xz", "cov_yz")),
            *(("u", 0, 4000), ("v", 0, 3000), ("depth_m", 10, 90), ("parallax_deg", 1, 9)),
        )
    }
    colours = {name: rng.integers(0, 256, count).astype(np.uint8) for name in ("red", "green", "blue")}
    instants = 1_717_229_523_000_000_000 + 10**9 * rng.integers(0, 900, count)
    return {
        "x": xy[:, 0],
        "y": xy[:, 1],
        "z": rng.normal(110.0, 5.0, count).round(3),
        **floats,
        "sigma_shape_m": np.hypot(floats["sigma_local_m"], np.float32(0.01)),
        **colours,
        "quality": rng.integers(1, 5, count).astype(np.uint8),
        "n_pairs": rng.integers(1, 9, count),
        "n_frames": rng.integers(2, 10, count),
        "frame_id": np.array([f"DJI_{i:04d}" for i in range(40)])[rng.integers(0, 40, count)],
        "time": pa.array(instants).cast(pa.timestamp("ns", "UTC")),
    }


def tables_of(columns: dict[str, object]) -> Iterator[pa.Table]:
    xyz = np.column_stack([columns[axis] for axis in "xyz"])
    for name, inside in rows_by_tile(xyz, xyz, TILE_M):
        rows = inside[hilbert_order(xyz[inside], parse_tile_name(name), TILE_M)]
        taken = {key: v.take(pa.array(rows)) if isinstance(v, pa.Array) else v[rows] for key, v in columns.items()}
        yield tile_table(taken, name)


def write_points(folder: Path, columns: dict[str, object], crs: CRS = COMPOUND) -> list[TileFile]:
    folder.mkdir(parents=True)
    return write_dataset(folder, tables_of(columns), crs)

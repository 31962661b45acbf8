"""Points of a hillside with a known ground: houses, a hall, trees, a pile, a bank, and some wrong matches."""

from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from tests.support.files.point_files import synthetic_columns, write_points

CORNER = np.array([738_600.0, 4_153_700.0])
SIZE_M, NOISE_M = 150.0, 0.04
PILE = (115.0, 115.0)
# Middle, half sizes and height.
HOUSES = ((20, 20, 6, 5, 5), (45, 22, 5, 8, 7), (70, 18, 4, 3, 3), (40, 110, 25, 18, 9))
# Middle and radius; the first four are one wood.
TREES = ((20, 60, 7), (30, 64, 8), (40, 58, 7), (30, 52, 6), (75, 60, 4), (90, 30, 5), (85, 135, 3))


def ground(xy: Floats, slope: float = 0.1) -> Floats:
    """Heights at places (..., 2) from the corner. The pile and the bank rise by 35 degrees."""
    x, y = xy[..., 0], xy[..., 1]
    pile = np.clip(7.0 - 0.7 * np.hypot(x - PILE[0], y - PILE[1]), 0.0, None)
    return 100.0 + slope * y + 1.5 * np.sin(x / 25.0) * np.cos(y / 30.0) + pile + np.clip(0.7 * (x - 132.0), 0.0, 5.0)


def houses(xy: Floats) -> Floats:
    return sum(high * np.all(np.abs(xy - (x, y)) < half, axis=-1) for x, y, *half, high in HOUSES)


def trees(xy: Floats) -> Floats:
    crowns = np.max([radius**2 - np.sum((xy - (x, y)) ** 2, axis=-1) for x, y, radius in TREES], axis=0)
    return np.where(crowns > 0.0, 2.0 + np.sqrt(np.abs(crowns)), 0.0)


def write_heights(folder: Path, xy: Floats, z: Floats, correlation_m: float = 0.0) -> PointDataset:
    """Points of quality 1 and 2 at places from the corner, with the sigma NOISE_M and no common error."""
    sigma = np.full(len(z), NOISE_M, np.float32)
    x, y = (CORNER + xy).T
    columns = {"x": x, "y": y, "z": z, "sigma_local_m": sigma, "sigma_z_m": sigma}
    columns["quality"] = (1 + np.arange(len(z)) % 2).astype(np.uint8)
    write_points(folder, synthetic_columns(len(z)) | columns)
    return PointDataset(folder, correlation_m)


def hillside(folder: Path, per_m2: float = 2.5, slope: float = 0.1) -> PointDataset:
    rng, count = np.random.default_rng(5), round(per_m2 * SIZE_M**2)
    xy = rng.uniform(0.0, SIZE_M, (count, 2))
    z = ground(xy, slope) + houses(xy) + trees(xy) * rng.uniform(0.8, 1.0, count) + rng.normal(0.0, NOISE_M, count)
    z[::500] -= rng.uniform(1.0, 10.0, len(z[::500]))
    z[np.linalg.norm(xy - (80.0, 90.0), axis=1) < 2.5] -= 25.0
    return write_heights(folder, xy, z)

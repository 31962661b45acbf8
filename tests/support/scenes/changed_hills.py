"""Maps of the same hills, before and after a change."""

from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from tests.support.files.point_files import synthetic_columns, write_points

COUNT, NOISE_M = 12_000, 0.03
MIDDLE = np.array([738_700.0, 4_153_800.0])
PILE, PIT = (-20.0, 10.0), (25.0, -15.0)


def hills(xy: Floats) -> Floats:
    x, y = (xy - MIDDLE).T
    out: Floats = 100.0 + 3.0 * np.sin(x / 15.0) * np.cos(y / 18.0) + 0.02 * x
    return out


def flown(folder: Path, seed: int, *, later: bool = False, east_m: float = 0.0, tilt: float = 0.0) -> PointDataset:
    """Points of one flight; the second one has a cone of 100 m3, a pit of 67 m3, and a shift."""
    rng = np.random.default_rng(seed)
    xy = MIDDLE + rng.uniform((east_m - 50.0, -40.0), (east_m + 50.0, 40.0), (COUNT, 2))
    z = hills(xy) + rng.normal(0.0, NOISE_M, COUNT)
    columns = synthetic_columns(COUNT, seed)
    if later:
        for place, height in ((PILE, 3.82), (PIT, -2.55)):
            z += height * np.clip(1.0 - np.linalg.norm(xy - MIDDLE - place, axis=1) / 5.0, 0.0, None)
        xy, z = xy + np.array([0.4, -0.3]), z + 0.25 + tilt * (xy[:, 0] - MIDDLE[0])
    columns |= {"x": xy[:, 0], "y": xy[:, 1], "z": z, "quality": np.ones(COUNT, np.uint8)}
    columns["sigma_local_m"] = np.full(COUNT, NOISE_M, np.float32)
    write_points(folder / "points", columns)
    return PointDataset(folder / "points")

"""The points of a run of the example, beside the places that their pixels really show."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd

from pipeline.geodesy.crs import CrsTransform
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.points.geoparquet import PointDataset
from pipeline.simulation.site import ORIGIN, UNDULATION_M
from tests.support.truth.flight_truth import FlightTruth


def list_true_points(example: Path, run: Path) -> tuple[pd.DataFrame, Floats]:
    """The points, and their true places (n, 3) in the CRS of the map; NaN on outlines."""
    truth, points = FlightTruth.of(example), pd.read_parquet(run / "points")
    lens = json.loads((truth.folder / "camera.json").read_text(encoding="utf-8"))["lens"]
    camera = Camera(**lens | {"distortion": tuple(lens["distortion"])})
    to_map = CrsTransform(PointDataset(run / "points").crs, ORIGIN, geoid=UNDULATION_M)
    true = np.full((len(points), 3), np.nan)
    for name, rows in points.groupby("frame_id").indices.items():
        pixels, pose = points[["u", "v"]].to_numpy(np.float64)[rows], truth.poses[str(name)]
        in_cam = camera.rays(pixels) * truth.depths(str(name), pixels)[:, None]
        known = np.isfinite(in_cam[:, 0])
        true[rows[known]] = to_map.crs_from_enu((pose.centres(pixels) + in_cam @ pose.rotation.T)[known])
    return points, true


def point_errors(example: Path, run: Path) -> tuple[Floats, Floats]:
    """(n, 3) errors of the points that do not lie on outlines, and their sigmas, along the axes of the map, m."""
    points, true = list_true_points(example, run)
    known = np.isfinite(true[:, 0])
    off, sigma = points[["x", "y", "z"]].to_numpy() - true, points[["sigma_x_m", "sigma_y_m", "sigma_z_m"]].to_numpy()
    return off[known], sigma[known].astype(np.float64)

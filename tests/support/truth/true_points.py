"""The points of a run of the example, beside the places that their pixels really show."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import pyarrow.parquet as pq

from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.example.site import ORIGIN, UNDULATION_M
from tests.support.truth.flight_truth import FlightTruth

if TYPE_CHECKING:
    # `make example` does not install it.
    import pandas as pd


def find_true_places(example: Path, run: Path) -> Floats:
    """(n, 3) in the CRS of the map; NaN on outlines."""
    truth = FlightTruth.of(example)
    points = pq.read_table(run / "points")
    frames = points["frame_id"].to_numpy()
    lens = json.loads((truth.folder / "camera.json").read_text(encoding="utf-8"))["lens"]
    camera = Camera(**lens | {"distortion": tuple(lens["distortion"])})
    to_map = CrsTransform(PointDataset(run / "points").crs, ORIGIN, geoid=UNDULATION_M)
    true = np.full((len(points), 3), np.nan)
    for name in np.unique(frames):
        rows = np.flatnonzero(frames == name)
        pixels = np.column_stack([points["u"], points["v"]])[rows].astype(np.float64)
        pose = truth.poses[str(name)]
        in_cam = camera.rays(pixels) * truth.depths(str(name), pixels)[:, None]
        known = np.isfinite(in_cam[:, 0])
        true[rows[known]] = to_map.crs_from_enu((pose.centres(pixels) + in_cam @ pose.rotation.T)[known])
    return true


def list_true_points(example: Path, run: Path) -> tuple[pd.DataFrame, Floats]:
    """The points, and their true places."""
    return pq.read_table(run / "points").to_pandas(), find_true_places(example, run)


def point_errors(example: Path, run: Path) -> tuple[Floats, Floats]:
    """(n, 3) errors of the points that do not lie on outlines, and their sigmas, along the axes of the map, m."""
    points, true = list_true_points(example, run)
    known = np.isfinite(true[:, 0])
    off, sigma = points[["x", "y", "z"]].to_numpy() - true, points[["sigma_x_m", "sigma_y_m", "sigma_z_m"]].to_numpy()
    return off[known], sigma[known].astype(np.float64)

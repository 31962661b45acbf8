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


def point_errors(example: Path, run: Path) -> tuple[Floats, Floats]:
    """(n, 3) errors of the points that do not lie on outlines, and their sigmas, along the axes of the map, m."""
    truth, points = FlightTruth.of(example), pd.read_parquet(run / "points")
    lens = json.loads((truth.folder / "camera.json").read_text(encoding="utf-8"))["lens"]
    camera = Camera(**lens | {"distortion": tuple(lens["distortion"])})
    to_map, errors = CrsTransform(PointDataset(run / "points").crs, ORIGIN, geoid=UNDULATION_M), []
    for name, some in points.groupby("frame_id"):
        pixels, pose = some[["u", "v"]].to_numpy(np.float64), truth.poses[str(name)]
        in_cam = camera.rays(pixels) * truth.depths(str(name), pixels)[:, None]
        off = some[["x", "y", "z"]].to_numpy() - to_map.crs_from_enu(pose.centres(pixels) + in_cam @ pose.rotation.T)
        errors.append(np.hstack([off, some[["sigma_x_m", "sigma_y_m", "sigma_z_m"]]])[np.isfinite(in_cam[:, 0])])
    off, sigma = np.hsplit(np.concatenate(errors), 2)
    return off, sigma

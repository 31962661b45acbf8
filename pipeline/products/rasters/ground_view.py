"""Whether a flight looks down on ground, as a map from above needs it."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
from scipy.spatial import KDTree

from epitransfer.pipeline.core.flight import Flight, numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.planes import fit_normals
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates

LEAST_DEPRESSION_DEG = 15.0
_LEAST_SHARE, _STEEPEST_DEG = 0.05, 50.0
_SAMPLE, _NEIGHBOURS = 3000, 10


def shows_ground(flight: Flight, points: PointDataset) -> bool:
    """Whether a fair share of the points is seen from above, and lies on no wall. Needs refined cameras and poses."""
    return measure_ground_share(flight, points) >= _LEAST_SHARE


def measure_ground_share(flight: Flight, points: PointDataset) -> float:
    """The share of the points that are seen from above, and lie on no wall."""
    step = 1 + points.rows // _SAMPLE
    tables = points.within(None, ("frame_id", "u", "v"))
    sample = pa.concat_tables(table.take(np.arange(0, table.num_rows, step)) for table in tables)
    if sample.num_rows < _NEIGHBOURS:
        return 0.0
    xyz = coordinates(sample) * metres_per_unit(points.crs)
    _, normals, _ = fit_normals(xyz[KDTree(xyz).query(xyz, _NEIGHBOURS)[1]])
    level = normals[:, 2] > np.cos(np.radians(_STEEPEST_DEG))
    frames, pixels, down = numpy_column(sample, "frame_id"), numpy_columns(sample, ("u", "v")), np.zeros(len(xyz))
    for frame in {*frames} & flight.refined_poses.keys() & flight.cameras.keys():
        rays = flight.cameras[frame].rays(pixels[frames == frame])
        down[frames == frame] = -rays @ flight.refined_poses[frame].rotation[2] / np.linalg.norm(rays, axis=1)
    return float(np.mean(level & (down > np.sin(np.radians(LEAST_DEPRESSION_DEG)))))

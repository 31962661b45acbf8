"""A coarse depth for every pixel of a photo, from a few tie points."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera

# The tie points within about this share of the image bend the plane.
_REACH = 0.08
_ROUNDS = 4


def interpolate_inverse_depths(tie_points: Floats, camera: Camera, pixels: Floats) -> Floats:
    """Inverse depths (m,) at pixels (m, 2), 0 beyond the horizon, from tie points (n, 3): column, row, depth.

    A robust plane through all of them, which follows hills and roofs where there are points.
    """
    middle, size = tie_points[:, :2].mean(axis=0), max(camera.width, camera.height)
    known, wanted = (np.column_stack([(at - middle) / size, np.ones(len(at))]) for at in (tie_points[:, :2], pixels))
    inverse = 1.0 / tie_points[:, 2]
    plane = np.array([0.0, 0.0, np.median(inverse)])
    weights, least = np.ones(len(inverse)), 0.03 * plane[2]
    for _ in range(_ROUNDS):
        off = np.abs(inverse - known @ plane)
        weights = 1.0 / (1.0 + (off / (least + 3.0 * np.median(off))) ** 2)
        # Points along one line leave the plane across the view.
        normal = (weights * known.T) @ known + np.diag([1e-3, 1e-3, 0.0])
        plane = np.linalg.solve(normal, (weights * known.T) @ inverse)
    apart = (wanted[:, :1] - known[:, 0]) ** 2 + (wanted[:, 1:2] - known[:, 1]) ** 2
    near = np.exp(apart * (-0.5 / _REACH**2))
    bend = near @ (weights * (inverse - known @ plane)) / (near @ weights + 0.1)
    return np.maximum(wanted @ plane + bend, 0.0)

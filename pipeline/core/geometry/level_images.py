"""The vertical from a camera that keeps its roll while it turns, as on a gimbal or with stabilised images.

The rows of all its images then lie on one cone about the vertical, however the camera is mounted. Each new heading
shows more of that cone, and the scatter about it gives the sigma.
"""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

# Any three photos fit a cone. So many show that it is no chance.
_FEWEST_PHOTOS = 8
# A gimbal leans towards one side of the site by this sigma.
_LEAN_RAD = np.radians(0.5)
# No gimbal holds its roll better.
_LEAST_SCATTER_RAD = np.radians(0.2)
# A roll that scatters more is not stabilised. Such a camera leans into the wind.
_STEADY_RAD = np.radians(1.0)
# A camera that looks further ahead may ride on sloping ground. One that looks further down shows no horizon to level.
_DEPRESSION_RAD = np.radians([10.0, 75.0])
# A cone whose axis is further from the vertical has another cause, such as a change from landscape to portrait.
_LARGEST_TILT_RAD = np.radians(10.0)


def observe_vertical(rotations: Floats, rough_up: Floats) -> Floats:
    """(k, 3) up to two level directions over their sigmas, from the rotations (n, 3, 3) of a model's cameras.

    Their products with a unit vector are its residuals as the vertical, in sigmas.
    """
    nothing = np.zeros((0, 3))
    if len(rotations) < _FEWEST_PHOTOS:
        return nothing
    depression = -np.median(rotations[:, :, 2] @ rough_up)
    if not np.sin(_DEPRESSION_RAD[0]) < depression < np.sin(_DEPRESSION_RAD[1]):
        return nothing
    rows = rotations[:, :, 0]
    _, lengths, axes = np.linalg.svd(rows - rows.mean(axis=0), full_matrices=False)
    scatter_rad = lengths[2] / np.sqrt(len(rows) - 3)
    if scatter_rad > _STEADY_RAD:
        return nothing
    spread = lengths[:2] / np.sqrt(len(rows))
    # Neighbours share their error of the roll, so more photos do not average it out.
    weights = spread / np.hypot(_LEAN_RAD * spread, max(scatter_rad, _LEAST_SCATTER_RAD))
    is_level = np.abs(axes[:2] @ rough_up) < np.sin(_LARGEST_TILT_RAD)
    return (weights[:, None] * axes[:2])[is_level]

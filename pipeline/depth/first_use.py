"""Compiles the loops from matches to depths, or reads them from disk, by using them on one match."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera
from epitransfer.pipeline.core.geometry.lens_kernels import fill_turned
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.poses import CameraPose, relative_pose_with_covariance
from epitransfer.pipeline.core.geometry.transfer import Depths, VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths

CAMERA = Camera("pinhole", 2, 2, 1.0, 1.0, 0.0, 0.0)
LENS = SeenLens(CAMERA, np.zeros((len(LENS_PARAMETERS), 6)), np.zeros(3))
REF, SRC = (CameraPose(np.eye(3), np.array([east, 0.0, 0.0])) for east in (0.0, 1.0))
REF_PX, SRC_PX = np.array([[[1.0, 0.0]], [[0.0, 0.0]]])


def estimate_one_depth() -> Depths:
    """The depth of the match above."""
    effects = lens_effects(LENS, LENS, REF_PX, SRC_PX, REF.rotation)
    rays = MatchRays(CAMERA.rays(REF_PX), CAMERA.rays(SRC_PX), np.ones((1, 3)), effects)
    fill_turned(rays.ref, np.zeros(1), rays.ref, rays.ref, REF_PX.copy(), REF_PX.copy())
    pose = relative_pose_with_covariance(REF, SRC, np.eye(6))
    return estimate_depths("dlt", VirtualView.ADAPTIVE, 1.0, rays, pose, DepthLimits(1.0, 1.0)).depths

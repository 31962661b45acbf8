"""Renders depth images for `score` from the laser scan of EuRoC's room V1.

The source is no raw scan: GMMLoc (Huang et al. 2020) fitted Gaussians to it. Thin ones are pieces of flat surfaces and
give depths. Thick ones stand for clutter; they only hide what is behind them.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path

import cv2
import numpy as np
from PIL import Image
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.arrays import Floats

UNITS_PER_M = 5000
TRAJECTORY = "gmmloc_ros/data/gt_sync/V1_01_easy.txt"
SIZE_PX = (752, 480)
MATRIX = np.array([[458.654, 0.0, 367.215], [0.0, 457.296, 248.375], [0.0, 0.0, 1.0]])
DISTORTION = (-0.28340811, 0.07395907, 0.00019359, 0.0000176, 0.0)
_MAP = "gmmloc_ros/data/map/v1.gmm"
_RECORD = np.dtype({"names": ["mean", "covariance"], "formats": ["3<f8", "(3,3)<f8"], "offsets": [7, 33]})
# Largest sigma across a Gaussian that gives depths.
_THIN_M = 0.005
# An evenly scanned disc ends at two sigmas. A Gaussian hides more than that, so that no ray slips between two.
_SURFACE_SIGMAS, _HIDING_SIGMAS = 2.0, 3.0
# Gaussians of one surface overlap. One hides another only if it is nearer by more than this.
_SAME_SURFACE_M = 0.05
_SAME_TIME_S = 0.001
_BLOCK_PX = 16


def true_poses(trajectory: Floats, names: list[str]) -> dict[str, tuple[Floats, Floats]]:
    """Centre and world_from_cam of the photos, named by their time in ns, that have a row in a TUM table."""
    rows = {name: trajectory[np.abs(trajectory[:, 0] - int(name) / 1e9).argmin()] for name in names}
    return {
        name: (row[1:4], Rotation.from_quat(row[4:]).as_matrix())
        for name, row in rows.items()
        if abs(row[0] - int(name) / 1e9) < _SAME_TIME_S
    }


def write_euroc_reference(read: Callable[[str], bytes], photos: Path, out: Path) -> None:
    """Writes depth/NAME.png for each photo that has a true pose."""
    gaussians = np.frombuffer(read(_MAP), _RECORD, offset=2)
    width, height = SIZE_PX
    pixels = np.dstack(np.meshgrid(np.arange(float(width)), np.arange(float(height)))).reshape(-1, 1, 2)
    stop = (cv2.TERM_CRITERIA_COUNT, 50, 0.0)
    ideal = cv2.undistortImagePoints(pixels, MATRIX, np.array(DISTORTION), None, stop).reshape(height, width, 2)
    rays = np.dstack([ideal, np.ones((height, width))]) @ np.linalg.inv(MATRIX).T
    poses = true_poses(np.loadtxt(io.BytesIO(read(TRAJECTORY))), [photo.stem for photo in photos.iterdir()])
    (out / "depth").mkdir(parents=True)
    for name, (centre, rotation) in poses.items():
        means, covariances = (gaussians["mean"] - centre) @ rotation, rotation.T @ gaussians["covariance"] @ rotation
        depth = np.rint(render_depths(means, covariances, rays) * UNITS_PER_M)
        Image.fromarray(depth.astype(np.uint16)).save(out / "depth" / f"{name}.png")


def render_depths(means: Floats, covariances: Floats, rays: Floats) -> Floats:
    """(h, w) depths along rays (h, w, 3) with z = 1, of Gaussians in the camera's frame; 0 where none is certain."""
    variances, axes = np.linalg.eigh(covariances)
    sigmas = np.sqrt(variances)
    whitening = axes / sigmas[:, None, :]
    centres = np.einsum("ni,nij->nj", means, whitening)
    distance = np.linalg.norm(means, axis=1)
    reach = _HIDING_SIGMAS * sigmas[:, 2]
    radius_rad = np.where(reach < distance, np.arcsin(np.minimum(reach / distance, 1.0)), np.pi)
    depths = np.zeros(rays.shape[:2])
    for row, column in np.ndindex(*(-(-size // _BLOCK_PX) for size in depths.shape)):
        block = np.s_[row * _BLOCK_PX : (row + 1) * _BLOCK_PX, column * _BLOCK_PX : (column + 1) * _BLOCK_PX]
        bundle = rays[block].reshape(-1, 3)
        unit = bundle / np.linalg.norm(bundle, axis=1, keepdims=True)
        middle = unit.sum(axis=0) / np.linalg.norm(unit.sum(axis=0))
        spread_rad = np.arccos(min((unit @ middle).min(), 1.0))
        near = np.flatnonzero(means @ middle >= distance * np.cos(np.minimum(radius_rad + spread_rad, np.pi)))
        # The densest point of each Gaussian on each ray, and its squared distance from the mean in sigmas.
        white = bundle @ whitening[near]
        along = (white @ centres[near, :, None])[..., 0]
        depth = along / np.einsum("nri,nri->nr", white, white)
        miss = np.where(depth > 0.0, (centres[near] ** 2).sum(axis=1)[:, None] - depth * along, np.inf)
        surface = depth.min(axis=0, initial=np.inf, where=(miss < _SURFACE_SIGMAS**2) & (sigmas[near, :1] < _THIN_M))
        first = depth.min(axis=0, initial=np.inf, where=miss < _HIDING_SIGMAS**2)
        depths[block].flat = np.where(surface < first + _SAME_SURFACE_M, surface, 0.0)
    return depths

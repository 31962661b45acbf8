"""The peer of the dense search: OpenCV's rectification and semi-global matching."""

from __future__ import annotations

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats
from epitransfer.pipeline.products.stereo.sweep import GreyView


def match_rectified(left: Bytes, right: Bytes, least_px: float, most_px: float, mode: int) -> AnyArray:
    """The disparities of the left image; NaN where unknown. Margins let it match up to its border."""
    first, count = int(np.floor(least_px)), 16 * int(np.ceil((most_px - least_px + 2) / 16))
    channels, before, after = np.atleast_3d(left).shape[2], max(first + count, 0), max(-first, 0)
    matcher = cv2.StereoSGBM_create(first, count, 3, 72 * channels, 288 * channels, 1, 63, 10, 100, 2, mode)
    padded = (cv2.copyMakeBorder(image, 0, 0, before, after, cv2.BORDER_CONSTANT) for image in (left, right))
    found = matcher.compute(*padded)[:, before : before + left.shape[1]] / 16.0
    return np.where(found < first, np.nan, found)


def match_views(ref: GreyView, src: GreyView, seeds: Floats) -> Floats:
    """The points (n, 3) of a pair around the depths of its seeds; none if the camera moves towards the scene."""
    camera, start = ref.view.pinhole, ref.view.pose.centre
    baseline_m = np.linalg.norm(src.view.pose.centre - start)
    right = (src.view.pose.centre - start) / baseline_m
    down = np.cross(ref.view.pose.rotation[:, 2], right)
    if np.linalg.norm(down) < 0.8:
        return np.empty((0, 3))
    down /= np.linalg.norm(down)
    axes = np.column_stack([right, down, np.cross(right, down)])
    warps = [
        camera.calibration_matrix @ axes.T @ one.view.pose.rotation @ np.linalg.inv(one.view.pinhole.calibration_matrix)
        for one in (ref, src)
    ]
    corners = np.array([[(x, y) for x in (0.0, camera.width) for y in (0.0, camera.height)]])
    corners = cv2.perspectiveTransform(corners, warps[0])[0]
    low, size = corners.min(axis=0), np.minimum(np.ptp(corners, axis=0), 2 * camera.width).astype(int).tolist()
    disparities = camera.fx * baseline_m / ((seeds - start) @ axes[:, 2])
    least, most = np.quantile(disparities, (0.01, 0.99)) * (0.9, 1.4)
    # The right image is shifted by the least disparity, so that none of it is cut off.
    shifts = (np.array([[1.0, 0.0, shift - low[0]], [0.0, 1.0, -low[1]], [0.0, 0.0, 1.0]]) for shift in (0.0, least))
    left, other = (
        cv2.warpPerspective(one.grey, a @ b, size) for one, a, b in zip((ref, src), shifts, warps, strict=True)
    )
    found = match_rectified(left, other, 0.0, most - least, cv2.STEREO_SGBM_MODE_SGBM_3WAY) + least
    known = (found > 0.0) & (left > 0)
    rays = camera.rays(np.argwhere(known)[:, ::-1] + low)
    return rays * (camera.fx * baseline_m / found[known, None]) @ axes.T + start

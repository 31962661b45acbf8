"""Chooses among the images of a stream by how far the scene has moved in them: its parallax, and the camera's turn."""

from __future__ import annotations

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Ints
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, Nanoseconds

_LOOKS_HZ = 4
LOOK_PX = 480
# As shares of the longer side: the median motion that makes a key frame, and the least one of the nearest tenth.
_MOTION_SHARE, _LEAST_SHARE = 0.08, 0.02
_CORNERS, _FEWEST_CORNERS = 200, 10


def select_looks(time_ns: Nanoseconds) -> Ints:
    """The images that are looked at."""
    return np.unique((time_ns - time_ns[:1]) * _LOOKS_HZ // NS_PER_S, return_index=True)[1]


class KeyFrames:
    """Follows the corners of the last key frame through the next images."""

    def __init__(self) -> None:
        self._before: Bytes | None = None
        # Of each corner: where it was there, and where it is now.
        self._tracks: AnyArray = np.empty((0, 2, 2), np.float32)
        self._fewest = 1

    def accepts(self, grey: Bytes, *, is_due: bool = False) -> bool:
        """Whether the next image is one: the scene has moved far enough, or half of it is gone.

        One that `is_due` by the camera's way needs less. Ahead of a camera that flies forward, little moves.
        """
        scale = LOOK_PX / max(grey.shape)
        picture = np.asarray(cv2.resize(grey, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA), np.uint8)
        before, tracks = self._before, self._tracks
        if before is not None and len(tracks) and before.shape == picture.shape:
            now, found, _ = cv2.calcOpticalFlowPyrLK(before, picture, tracks[:, 1].copy(), np.empty(0), maxLevel=4)
            tracks = np.stack([tracks[:, 0], now], axis=1)[found[:, 0] > 0]
        self._before, self._tracks = picture, tracks
        if len(tracks) >= self._fewest:
            usual, nearest = np.quantile(np.linalg.norm(tracks[:, 1] - tracks[:, 0], axis=1), (0.5, 0.9)) / LOOK_PX
            if not (usual > _MOTION_SHARE or (is_due and nearest > _LEAST_SHARE)):
                return False
        corners = cv2.goodFeaturesToTrack(picture, _CORNERS, 0.01, 8.0)
        if corners is None or len(corners) < _FEWEST_CORNERS:
            return is_due
        self._tracks, self._fewest = np.repeat(corners, 2, axis=1), len(corners) // 2
        return True

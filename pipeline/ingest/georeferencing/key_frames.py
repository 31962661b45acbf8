"""Chooses the images of a bag or a video by parallax, as visual odometry chooses its key frames."""

from __future__ import annotations

import math
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Ints
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, Nanoseconds

# The longer side of the images in which corners are tracked.
TRACKING_PX = 480
_CANDIDATES_HZ = 4
_CORNERS, _FEWEST_CORNERS = 200, 10
# The median motion that makes a key frame, as a share of the longer side.
_MOTION_SHARE = 0.08
# A turn on the spot gives no parallax, so its images only need to overlap.
_TURN_SHARE = 0.2
# After this way an image is due: a low and fast flight needs these candidates, and their motion is surely parallax.
_DUE_M = 1.0
# The motion of the nearest tenth that is then enough. Ahead of a camera that flies forward, little moves.
_SIDEWAYS_SHARE, _FORWARD_SHARE = 0.06, 0.02
# The flight is forward if the motion that the corners have in common is below this part of their median motion.
_COMMON_SHARE = 0.7
# No log shows a shorter move.
_LEAST_MOVE_M = 0.05
# Steps shorter than this share of the spacing count as receiver noise.
_NOISE_SHARE = 0.1
# Least straight-line distance between two frames, as a share of the spacing; noise at hover stays below it.
_STRAIGHT_SHARE = 0.5


@dataclass(frozen=True, slots=True)
class CameraPath:
    """Where the log puts the n images of a stream."""

    centres_m: Floats  # (n, 3); NaN where it does not say
    sigma_m: float


@dataclass(frozen=True, slots=True)
class Candidate:
    """An image that may become a key frame."""

    number: int  # in its stream
    is_due: bool = False  # by the way of the camera
    centre_m: tuple[float, ...] = (math.nan,) * 3
    least_move_m: float = 0.0  # the log does not tell a shorter move from a hover


def list_candidates(numbers: Ints, time_ns: Nanoseconds, path: CameraPath | None) -> list[Candidate]:
    """Those of the images `numbers` whose pixels are looked at: some in each second, and one after each metre."""
    ticks = (time_ns[numbers] - time_ns[0]) * _CANDIDATES_HZ // NS_PER_S
    timed = numbers[np.unique(ticks, return_index=True)[1]]
    if path is None:
        return [Candidate(number) for number in timed.tolist()]
    located = timed[np.isfinite(path.centres_m[timed]).all(axis=1)]
    due = set(numbers[select_by_spacing(path.centres_m[numbers], _DUE_M)].tolist())
    least_move_m = float(np.clip(path.sigma_m, _LEAST_MOVE_M, _DUE_M))
    return [
        Candidate(number, number in due, tuple(path.centres_m[number]), least_move_m)
        for number in sorted({*located.tolist(), *due})
    ]


def select_by_spacing(positions_enu_m: Floats, spacing_m: float) -> Ints:
    """Selects frames at a spacing along the path of (n, 3) positions; those with NaN are not selected."""
    points = np.asarray(positions_enu_m, np.float64)
    known = np.flatnonzero(np.isfinite(points).all(axis=1))
    if not len(known):
        return np.empty(0, np.int64)
    chosen = [int(known[0])]
    last = corner = tuple(points[known[0]])
    way_m = 0.0
    for index, point in zip(known[1:].tolist(), map(tuple, points[known[1:]].tolist()), strict=True):
        step_m = math.dist(point, corner)
        if way_m + step_m >= spacing_m and math.dist(point, last) >= _STRAIGHT_SHARE * spacing_m:
            chosen.append(index)
            last, corner, way_m = point, point, 0.0
        elif step_m >= _NOISE_SHARE * spacing_m:
            corner, way_m = point, way_m + step_m
    return np.array(chosen, np.int64)


class KeyFrames:
    """Follows the corners of the last key frame through the next images, with the method of Lucas and Kanade."""

    def __init__(self) -> None:
        self._key: Candidate | None = None
        self._before: Bytes | None = None
        # Of each corner: where it was in the key frame, and where it is now.
        self._tracks: AnyArray = np.empty((0, 2, 2), np.float32)
        self._fewest = 1

    def accepts(self, candidate: Candidate, grey: Bytes, strictness: float = 1.0) -> bool:
        """Whether the next image is a key frame: the scene has moved far enough, or half of it is gone.

        `strictness` scales the motion that is needed.
        """
        scale = TRACKING_PX / max(grey.shape)
        picture = np.asarray(cv2.resize(grey, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA), np.uint8)
        self._follow(picture)
        if self._key and len(self._tracks) >= self._fewest:
            flow = (self._tracks[:, 1] - self._tracks[:, 0]) / (strictness * TRACKING_PX)
            if not _is_far_enough(flow, self._key, candidate):
                return False
        corners = cv2.goodFeaturesToTrack(picture, _CORNERS, 0.01, 8.0)
        if corners is None or len(corners) < _FEWEST_CORNERS:
            return candidate.is_due
        self._key = candidate
        self._tracks = np.repeat(corners, 2, axis=1)
        self._fewest = len(corners) // 2
        return True

    def _follow(self, picture: Bytes) -> None:
        before, tracks = self._before, self._tracks
        if before is not None and len(tracks) and before.shape == picture.shape:
            now, found, _ = cv2.calcOpticalFlowPyrLK(before, picture, tracks[:, 1].copy(), np.empty(0), maxLevel=4)
            self._tracks = np.stack([tracks[:, 0], now], axis=1)[found[:, 0] > 0]
        self._before = picture


def _is_far_enough(flow: AnyArray, key: Candidate, candidate: Candidate) -> bool:
    """`flow` (n, 2) is the motion of the corners since the key frame, as shares of the longer side."""
    median, nearest = np.quantile(np.linalg.norm(flow, axis=1), (0.5, 0.9))
    if candidate.is_due:
        # The corners move in all directions only if the epipole lies among them.
        is_forward = np.linalg.norm(np.median(flow, axis=0)) < _COMMON_SHARE * median
        return bool(nearest > (_FORWARD_SHARE if is_forward else _SIDEWAYS_SHARE))
    hovers = math.dist(key.centre_m, candidate.centre_m) < candidate.least_move_m
    return bool(median > (_TURN_SHARE if hovers else _MOTION_SHARE))

"""What guides the matching of a pair: poses, lenses and tie points, relative to its ref photo and rounded.

Another height datum or CRS changes them in their last digits only. The rounded guide stays the same, and so do the
matches, which a later run can therefore take over.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np
from numpy.typing import ArrayLike
from scipy.cluster.hierarchy import DisjointSet

from epitransfer.pipeline.core.flight import Flight, select
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation, rotation_from_quaternion
from epitransfer.pipeline.match.pair_matching import PosedImage

# Of all angles and shares: a tenth of a pixel at matching size.
_STEP = 2.0**-14
# Of lengths, which only guide the search along the line, and of sigmas: steps per doubling.
_LENGTH_STEPS, _COARSE_STEPS = 32, 4


@dataclass(frozen=True, slots=True)
class GuidedPair:
    """A pair as a matcher gets it. Ref is above the origin, and level ground at height 0."""

    pair_id: str
    ref: PosedImage
    src: PosedImage
    is_needed: bool  # Whether a slow second try is worth its time
    halvings: int = 0  # See `Tracker`


def guide_pairs(
    start: Flight,
    places: Mapping[str, tuple[EnuFrame | None, Floats]],
    ground_m: float | None,
    overlaps: Mapping[tuple[str, str], int],
) -> list[GuidedPair]:
    """The pairs of a flight, under its start poses; `overlaps` has the numbers of tie points by ref and src.

    A pair whose photos no tie points connect starts from both logged poses.
    """
    points = start.tie_points if overlaps else select(start.tie_points, start.first_poses)
    cameras = start.start_cameras()
    images = {
        name: _round_image(PosedImage(file, cameras[name], pose, *places[name], points.get(name), name))
        for name, pose in start.start_poses().items()
        if (file := start.images.get(name))
    }
    parts = _join_parts(start, overlaps)
    needed, pairs = _needed_pairs(start, overlaps), []
    for pair in start.pairs.values():
        ref, src = images[pair.ref], images[pair.src]
        if start.first_poses and not parts.connected(pair.ref, pair.src):
            # Each part is placed on its own, and may be turned by tens of degrees against the log and the others.
            ref = replace(ref, pose=start.priors[pair.ref])
            src = replace(src, pose=start.priors[pair.src])
        one, other = ref.pose_near(ref), src.pose_near(ref)
        height_m = 0.0 if ground_m is None or pair.ref in points else max(0.0, one.centre[2] - ground_m)
        centre, baseline = _round_size((0.0, 0.0, height_m), _COARSE_STEPS), other.centre - one.centre
        length_m = np.linalg.norm(baseline)
        baseline = _round(baseline / length_m, 4.0 * _STEP) * _round_size(length_m, _LENGTH_STEPS)
        pairs.append(
            GuidedPair(
                pair.pair_id, _place(ref, one, centre), _place(src, other, centre + baseline), pair.pair_id in needed
            )
        )
    return pairs


def _join_parts(start: Flight, overlaps: Iterable[tuple[str, str]]) -> DisjointSet[str]:
    """The frames whose first poses share a frame of reference."""
    parts = DisjointSet(start.logged_poses)
    for ref, src in overlaps:
        if ref in start.first_poses and src in start.first_poses:
            parts.merge(ref, src)
    return parts


def _needed_pairs(start: Flight, overlaps: Mapping[tuple[str, str], int]) -> set[str]:
    """The strongest overlaps that hold the flight together; all pairs of a flight without first poses.

    Between two photos that the orientation has left over, its features have already failed.
    """
    if not start.first_poses:
        return set(start.pairs)
    parts = DisjointSet(start.logged_poses)
    oriented = (pair for pair in start.pairs.values() if start.first_poses.keys() & {pair.ref, pair.src})
    pairs = sorted(oriented, key=lambda pair: -overlaps.get((pair.ref, pair.src), 0))
    return {pair.pair_id for pair in pairs if parts.merge(pair.ref, pair.src)}


def _round(values: ArrayLike, step: float) -> Floats:
    # Adding zero turns -0.0 into 0.0.
    return np.rint(np.asarray(values, np.float64) / step) * step + 0.0


def _round_size(values: ArrayLike, steps: int) -> Floats:
    with np.errstate(divide="ignore"):
        return np.exp2(_round(np.log2(values), 1.0 / steps))


def _round_image(image: PosedImage) -> PosedImage:
    lens, points = image.camera, image.tie_points
    fx, fy, cx, cy = _round((lens.fx, lens.fy, lens.cx, lens.cy), 2.0 * _STEP * lens.width).tolist()
    distortion, turn_rad = (tuple(_round(values, _STEP).tolist()) for values in (lens.distortion, lens.turn_rad))
    if points is not None:
        usual_m = points[:, 2].mean()
        depths_m = _round_size(usual_m, _LENGTH_STEPS) * _round_size(points[:, 2] / usual_m, _LENGTH_STEPS)
        points = np.column_stack([points[:, :2], depths_m])
    lens = replace(lens, fx=fx, fy=fy, cx=cx, cy=cy, distortion=distortion, turn_rad=turn_rad)
    return replace(image, camera=lens, tie_points=points)


@lru_cache(maxsize=1024)
def _round_rotation(rotation: tuple[float, ...]) -> Floats:
    """Every pair of a frame asks for it."""
    quaternion = _round(quaternion_from_rotation(np.reshape(rotation, (3, 3))), 0.5 * _STEP)
    return rotation_from_quaternion(quaternion / np.linalg.norm(quaternion))


def _place(image: PosedImage, pose: MeasuredPose, centre: Floats) -> PosedImage:
    rotation = _round_rotation(tuple(pose.rotation.ravel().tolist())).copy()
    own, common = (
        PoseSigmas(*_round_size((part.position_m, np.maximum(part.gimbal_rad, _STEP)), _COARSE_STEPS))
        for part in (pose.own, pose.common)
    )
    return replace(
        image, pose=MeasuredPose(rotation, centre, own, common, pose.time_s), place=None, rotation_at_place=rotation
    )

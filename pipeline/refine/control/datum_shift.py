"""Moves the log into the datum of the control points, so that the offset between both cannot bend the map."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import compress
from typing import TypeVar

import numpy as np
from scipy.spatial import KDTree

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import SEMI_MAJOR_M
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose, PoseCovariances
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.agreement import Comparison
from epitransfer.pipeline.refine.control.gcp_solver import MarkedFlight
from epitransfer.pipeline.refine.control.limits import FREE_M, OUTLIER_SIGMAS

Pose = TypeVar("Pose", bound=CameraPose)
# Neither a receiver nor an inexact datum transform explains a larger level offset.
_MOST_LEVEL_M = 50.0


def shift_priors(
    log: Flight, control: Sequence[GroundControlPoint], poses: Mapping[str, CameraPose], cameras: Mapping[str, Camera]
) -> tuple[Floats, Flight]:
    """The shift (3,) from the log to the control points, ENU m, and the flight with the shifted log as its priors.

    `poses` and `cameras` are first estimates by frame, in the datum of the log; frames may be missing. The shifted log
    leaves the absolute height free, and also the level position if the control points contradict it.
    """
    if not control:
        return np.zeros(3), log
    shift = _find_shift(log, control, poses, cameras)
    level = bool(np.any(np.abs(shift[:2]) > OUTLIER_SIGMAS * _position_sigmas(log)[:2]))
    free = np.array([level, level, True])
    shift = np.where(free, shift, 0.0)
    # A wider common sigma would also let RTK positions drift.
    sigma_m = tuple((free * FREE_M).tolist())
    moved = {name: replace(shift_pose(pose, shift), datum_sigma_m=sigma_m) for name, pose in log.logged_poses.items()}
    first = {name: shift_pose(pose, shift) for name, pose in log.first_poses.items()}
    return shift, replace(log, prior_poses=moved, first_poses=first)


def shift_pose(pose: Pose, shift_m: Floats) -> Pose:
    """Moves a pose by (3,) ENU m. It rises along its own vertical: those of a flight diverge by 16 cm/km per km."""
    spread = pose.centre * (1.0, 1.0, 0.0) * shift_m[2] / SEMI_MAJOR_M
    return replace(pose, centre=pose.centre + shift_m + spread)


def measure_shift(log: Flight, refined: Mapping[str, CameraPose], where: str) -> Comparison:
    """The refined poses as one place beside the unshifted log; raises an error if they are at another one."""
    shift = np.median([pose.centre - log.logged_poses[name].centre for name, pose in refined.items()], axis=0)
    refuse_other_place(shift, _position_sigmas(log), where)
    return Comparison.of_shift(shift, _position_sigmas(log))


def refuse_other_place(shift: Floats, sigma: Floats, where: str) -> None:
    """Raises an error if control points move positions with these sigmas (3,) further (3,) than any datum explains."""
    most_m = _MOST_LEVEL_M + OUTLIER_SIGMAS * float(np.max(sigma[:2]))
    if np.linalg.norm(shift[:2]) > most_m:
        raise InputError(
            "E-CONTROL-17", "the control points are not where the flight was logged", where=where,
            found=f"they move the flight by {shift[0]:+.0f} m east and {shift[1]:+.0f} m north",
            expected=f"at most {most_m:.0f} m",
            hint="check the CRS in the first line of this file, above all its datum",
        )  # fmt: skip


def measure_control_gap(poses: Mapping[str, CameraPose], control: Sequence[GroundControlPoint]) -> float:
    """The longest way from a photo to the nearest one with a mark, as a share of the size of the flight."""
    marked = np.array([poses[frame].centre for point in control for frame in point.frames])
    return measure_gap(np.array([pose.centre for pose in poses.values()]), marked)


def measure_gap(centres: Floats, held: Floats) -> float:
    """The longest way from a camera (n, 3) to the nearest held one (m, 3), as a share of the size of the flight."""
    size_m = float(np.linalg.norm(np.ptp(centres, axis=0)))
    return float(np.max(KDTree(held).query(centres)[0])) / size_m if len(held) and size_m else 1.0


def _find_shift(
    log: Flight, control: Sequence[GroundControlPoint], poses: Mapping[str, CameraPose], cameras: Mapping[str, Camera]
) -> Floats:
    points = []
    for point in control:
        known = [
            frame in poses and bool(np.isfinite(cameras[frame].rays(pixel)).all())
            for frame, pixel in zip(point.frames, point.pixels, strict=True)
        ]
        if any(known):
            points.append(replace(point, frames=tuple(compress(point.frames, known)), pixels=point.pixels[known]))
    # The position error that all frames share is what the shift measures.
    own = {name: _with_common_sigma(log.logged_poses[name], np.zeros(3)) for one in points for name in one.frames}
    if points:
        errors = PoseCovariances.from_measured_poses(own, np.zeros((0, 2), np.int64))
        seen = MarkedFlight(points, replace(log, cameras=cameras, refined_poses=poses, pose_covariances=errors))
        if seen.determines_shift:
            return -seen.fit_shift()[0]
    raise MissingInformationError(
        "E-CONTROL-16", "the control points do not determine the height of the map", where="refine.control_points",
        found=f"marks in usable photos: {sum(len(point.frames) for point in points)}",
        expected="at least two marks, seen from different directions", hint="mark the points in more photos",
    )  # fmt: skip


def _position_sigmas(log: Flight) -> Floats:
    sigmas = [np.hypot(pose.common.position_m, pose.own.position_m) for pose in log.logged_poses.values()]
    return np.asarray(np.median(sigmas, axis=0))


def _with_common_sigma(pose: MeasuredPose, sigma_m: Floats) -> MeasuredPose:
    return replace(pose, common=replace(pose.common, position_m=sigma_m), offsets=None)

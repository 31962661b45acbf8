"""Compares the log with the first poses, and finds what is missing or clearly wrong."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from scipy.spatial.transform import Rotation

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.facts import OverruledPoses, require
from pipeline.engine.progress import pluralize
from pipeline.engine.work import Map
from pipeline.geometry._significance import BLUNDER_SIGMAS
from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    gimbal_angles,
    gimbal_error_axes,
    rotation_from_vector,
    vector_from_rotation,
)
from pipeline.georeferencing._logged_flight import PositionSource
from pipeline.georeferencing.log_streams import Mount
from pipeline.orientation._log_support import LogRole, LogSupport
from pipeline.orientation.model import Orientation
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.parts import has_pose, stack_poses
from pipeline.orientation.pose_graph import MISPLACED_SIGMAS
from pipeline.orientation.tie_points import intersect_links
from pipeline.orientation.vertical import tilt_errors

SOURCE = "matches between photos"
# Quarter turns or a mount explain wrong attitudes if what they leave would not count as wrong.
_WRONG_RAD = np.radians(ALL_RULES.wrong_angle_deg)
# One sigma of the attitude between neighbours, from the bending of a model with a slightly wrong lens.
OWN_SIGMA_RAD = np.radians(0.5)
# Sigma of all positions together, if all come from the photos, as a share of the scene's distance. They then hold the
# model in place, but not its shape.
MODEL_SHARE = 0.003
# A list of positions is of other photos if its errors exceed this share of its spread.
_MOST_MISFIT = 0.5
# With the log of another flight, a tenth of the photos end further from it than this share of the scene's distance.
_FAR_SHARE = 0.2


@dataclass(frozen=True, slots=True)
class LogVerdict:
    """Which parts of a frame's logged pose the photos replace."""

    yaw: bool
    tilt: bool
    position: bool
    logged_from_true: Floats  # (3, 3) between the camera's axes; NaN without a logged attitude
    off_m: float  # Distance between the logged position and the first one; NaN without a logged one

    @property
    def off_deg(self) -> float:
        """The angle between the logged attitude and the first one; NaN without a logged one."""
        return float(np.degrees(np.arccos(np.clip(0.5 * (np.trace(self.logged_from_true) - 1.0), -1.0, 1.0))))

    @property
    def quarter_turns(self) -> int:
        """By how many quarter turns the pixels seem to be rotated clockwise; 0 if that does not explain the error."""
        turns = rotation_from_vector(np.outer(np.arange(4) * 0.5 * np.pi, (0.0, 0.0, 1.0))) @ self.logged_from_true
        return int(np.argmax(np.trace(turns, axis1=1, axis2=2) > 1.0 + 2.0 * np.cos(_WRONG_RAD)))


def check_positions(found: Orientation, source: PositionSource, options: OrientationOptions) -> None:
    """Raises an error if the positions are those of other photos."""
    support = LogSupport.of(found, options)
    if source is PositionSource.TAGS or not support.is_contradicted:
        return
    first = found.flight.first_poses
    shares = [offset_m / first[name].distance_m for name, offset_m in _measure_offsets(found).items()]
    # Single wrong positions say nothing against the log as a whole, and a wrong lens also makes links contradict it.
    is_near = bool(shares) and np.nanquantile(shares, 0.9, method="lower") <= _FAR_SHARE
    is_placed = support.role is LogRole.PLACEMENT and require(found.loose).misfit < _MOST_MISFIT
    is_noisy_list = source is PositionSource.LIST and is_placed
    if not (is_near or is_noisy_list):
        raise MissingInformationError(
            "E-ORIENT-01",
            "the logged positions do not belong to these photos",
            found=f"in {100.0 * support.contradicting:.0f} % of the overlaps, the photos move otherwise than the log",
            expected="the positions at which the photos were taken",
            hint="use the log of this flight, or none; if it is the right one, set the camera's clock: "
            "ingest.clock_offset_s",
        )


def judge_log(found: Orientation, options: OrientationOptions = ALL_RULES) -> dict[str, LogVerdict]:
    """The verdict for each frame with a first pose."""
    first = found.flight.first_poses
    offsets_m = _measure_offsets(found) if found.has_unit else dict.fromkeys(first, np.nan)
    known_m = [offset_m for offset_m in offsets_m.values() if np.isfinite(offset_m)]
    median_m = np.median(known_m) if known_m else 0.0
    verdicts = {}
    for name, pose in first.items():
        logged = found.flight.logged_poses[name]
        logged_rad = np.hypot(logged.own.gimbal_rad, logged.common.gimbal_rad)
        sigma_rad = np.hypot(logged_rad, attitude_sigmas(found, name))
        limit_rad = np.maximum(np.radians(options.wrong_angle_deg), BLUNDER_SIGMAS * sigma_rad)
        # A value that is missing is NaN, and fails its test.
        is_tilt_wrong = not tilt_errors(pose.rotation[None], logged.rotation[None])[0] < limit_rad[1:].max()
        is_yaw_wrong = is_tilt_wrong or abs(measure_yaw_error(pose, logged)) > limit_rad[0]
        limit_m = max(
            MISPLACED_SIGMAS * median_m,
            options.wrong_position_share * pose.distance_m,
            BLUNDER_SIGMAS * logged.common.position_m.max(),
        )
        is_position_wrong = found.loose is not None or not offsets_m[name] <= limit_m
        logged_from_true = logged.rotation.T @ pose.rotation
        verdicts[name] = LogVerdict(
            bool(is_yaw_wrong), is_tilt_wrong, is_position_wrong, logged_from_true, offsets_m[name]
        )
    return verdicts


def _measure_offsets(found: Orientation) -> dict[str, float]:
    """The distance of each first position from the logged one; NaN without that."""
    logged = found.flight.logged_poses
    first = found.flight.first_poses
    return {name: float(np.linalg.norm(pose.centre - logged[name].centre)) for name, pose in first.items()}


def measure_yaw_error(pose: CameraPose, logged: CameraPose) -> float:
    """The turn about the vertical from a logged attitude to another one, rad."""
    turn = pose.rotation @ logged.rotation.T
    return float(np.arctan2(turn[1, 0] - turn[0, 1], turn[0, 0] + turn[1, 1]))


def attitude_sigmas(found: Orientation, name: str) -> Floats:
    """(3,) sigmas of yaw, pitch and roll that a first pose shares with its neighbours, rad."""
    flight = found.flight
    axes = gimbal_error_axes(flight.first_poses[name].rotation)
    # A wrong principal point tilts the camera.
    lens_rad = flight.lens_sigmas[name].centre_px / flight.cameras[name].fx
    return np.sqrt(np.einsum("ik,ij,jk->k", axes, found.covariances[name], axes) + np.square([0.0, lens_rad, lens_rad]))


def find_overruled(verdicts: Mapping[str, LogVerdict], dropped: Collection[str] = ()) -> OverruledPoses:
    """The logged values that were wrong; the attitudes of the frames in `dropped` were removed earlier."""
    attitudes_deg: dict[str, float | None] = {}
    positions_m: dict[str, float | None] = {}
    for name, one in verdicts.items():
        if one.yaw and np.isfinite(one.off_deg):
            attitudes_deg[name] = round(one.off_deg, 2)
        elif one.yaw and name in dropped:
            attitudes_deg[name] = None
        if one.position and np.isfinite(one.off_m):
            positions_m[name] = round(one.off_m, 2)
    return OverruledPoses(attitudes_deg=attitudes_deg, positions_m=positions_m)


def warn_of_accurate_poses(found: Orientation, verdicts: Mapping[str, LogVerdict], run: Map = map) -> Iterator[str]:
    """The evidence against replaced poses that are stated as more accurate than those from the photos."""

    def is_accurate(name: str, verdict: LogVerdict) -> bool:
        stated = flight.logged_poses[name]
        sigma_rad = np.hypot(stated.own.gimbal_rad, stated.common.gimbal_rad).max()
        sigma_m = np.hypot(stated.own.position_m, stated.common.position_m).max()
        of_position = verdict.position and sigma_m < MODEL_SHARE * flight.first_poses[name].distance_m
        return bool(of_position or (verdict.yaw and sigma_rad < OWN_SIGMA_RAD))

    flight, names = found.flight, list(found.flight.logged_poses)
    posed = set(np.flatnonzero(has_pose(stack_poses(flight.logged_poses))).tolist()) if verdicts else set()
    wrong = {k for k in posed if names[k] in verdicts and is_accurate(names[k], verdicts[names[k]])}
    if ours := [one for one in found.links if posed.issuperset(one.link.pair) and wrong.intersection(one.link.pair)]:
        logged = intersect_links([one.link for one in ours], replace(flight, first_poses={}), run)
        before, after = (np.degrees(np.median([one.error_rad for one in some])) for some in (logged, ours))
        yield (
            f"the poses of {pluralize(len(wrong), 'photo')}, such as {names[min(wrong)]}, are stated as accurate, but "
            f"are replaced: the rays of their matches miss each other by {before:.2g} deg, and by {after:.2g} deg "
            "with the poses from the photos"
        )


def suggest_mount(verdicts: Sequence[LogVerdict], mount: Mount) -> str:
    """The setting for the mount that the photos show; empty unless the stated one explains the wrong attitudes."""
    offsets = np.array([one.logged_from_true for one in verdicts if one.yaw and np.isfinite(one.off_deg)])
    if mount.body_from_sensor is None or 2 * len(offsets) <= len(verdicts):
        return ""
    mean = Rotation.from_matrix(offsets).mean().as_matrix()
    if np.median(np.linalg.norm(vector_from_rotation(mean.T @ offsets), axis=1)) > _WRONG_RAD:
        return ""
    true_mount = ENU_FROM_NED @ mount.body_from_sensor @ FRD_FROM_RDF @ mean
    yaw, pitch, roll = np.round(np.degrees(gimbal_angles(true_mount))).astype(int).tolist()
    lever = ", ".join(f"{value:g}" for value in mount.lever_arm_m)
    return f"--set 'ingest.mount={{yaw_deg={yaw}, pitch_deg={pitch}, roll_deg={roll}, lever_arm_m=[{lever}]}}'"

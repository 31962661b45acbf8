"""Tests again, on the adjusted flight, what the orientation has decided against the log."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight

# A logged value was overruled beyond four sigmas. It returns within this many, so that no doubtful one does.
_RESTORING_SIGMAS = 2.0
# A photo is far from its logged position beyond this share of the scene's distance.
_FAR_SHARE = 0.05


@dataclass(frozen=True, slots=True)
class RestoredLog:
    """A log with the overruled values that the adjusted flight confirms."""

    log: Flight
    attitudes: list[str]  # Their frames
    positions: list[str]


def restore_log(log: Flight, overruled: Mapping[str, CameraPose], adjusted: RefinedFlight) -> RestoredLog:
    """`overruled` has the logged poses by frame, with NaN for what was not overruled."""
    poses = dict(log.logged_poses)
    first_poses = dict(log.first_poses)
    offsets_m = _measure_offsets(log, overruled, adjusted)
    attitudes = []
    positions = []
    for name, logged in overruled.items():
        if name not in offsets_m:
            continue
        replaced = list(first_poses[name].replaced)
        if _confirms_attitude(adjusted.frames[name].placed, logged, poses[name]):
            poses[name] = replace(poses[name], rotation=logged.rotation)
            replaced[:2] = False, False
            attitudes.append(name)
        if np.isfinite(logged.centre).all() and offsets_m[name] < _RESTORING_SIGMAS * _total_sigma_m(poses[name]):
            poses[name] = replace(poses[name], centre=logged.centre)
            replaced[2] = False
            positions.append(name)
        first_poses[name] = replace(first_poses[name], replaced=tuple(replaced))
    return RestoredLog(replace(log, logged_poses=poses, first_poses=first_poses), attitudes, positions)


def find_contested_frames(log: Flight, overruled: Mapping[str, CameraPose], adjusted: RefinedFlight) -> list[str]:
    """The frames that contradict both their logged positions and some of their own pairs.

    With a wrong log, the photos still agree with each other. Where a model is folded, they do not.
    """
    if all(pose.replaced[2] for pose in log.first_poses.values()):
        return []
    in_wrong_pair = {name for pair in adjusted.set_aside for name in pair} & log.first_poses.keys()
    contested = []
    for name, offset_m in _measure_offsets(log, overruled, adjusted).items():
        if name in in_wrong_pair:
            stated_m = BLUNDER_SIGMAS * log.logged_poses[name].common.position_m.max()
            if offset_m > max(stated_m, _FAR_SHARE * log.first_poses[name].distance_m):
                contested.append(name)
    return contested


def _measure_offsets(log: Flight, overruled: Mapping[str, CameraPose], adjusted: RefinedFlight) -> dict[str, float]:
    """The distance of each adjusted frame from its logged position, without the shift that control gives to all."""
    centres = {name: frame.placed.centre for name, frame in adjusted.frames.items() if frame.refined}
    if not centres:
        return {}
    logged: dict[str, Floats] = {name: log.logged_poses[name].centre for name in centres}
    shift_m = np.median([centres[name] - logged[name] for name in centres], axis=0)
    logged |= {name: pose.centre for name, pose in overruled.items() if np.isfinite(pose.centre).all()}
    return {name: float(np.linalg.norm(centres[name] - shift_m - logged[name])) for name in centres}


def _confirms_attitude(adjusted: CameraPose, logged: CameraPose, prior: MeasuredPose) -> bool:
    if np.isnan(logged.rotation).any():
        return False
    turn_rad = vector_from_rotation(adjusted.rotation @ logged.rotation.T)
    sigma_rad = np.linalg.norm([prior.own.gimbal_rad, prior.common.gimbal_rad])
    return bool(np.linalg.norm(turn_rad) < _RESTORING_SIGMAS * sigma_rad)


def _total_sigma_m(prior: MeasuredPose) -> float:
    return float(np.hypot(prior.own.position_m, prior.common.position_m).max())

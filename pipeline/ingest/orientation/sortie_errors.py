"""Blunders that all logged poses of a sortie share: its zero of heights, and its boresight.

The placement allows for both. Here they become corrections of the frames; the table `tracks` keeps the logged values.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import (
    enu_from_cam,
    gimbal_angles,
    rotation_from_quaternion,
    rotation_from_vector,
    vector_from_rotation,
)
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.log_checks import WRONG_RAD, measure_yaw_error
from epitransfer.pipeline.ingest.orientation.rig_checks import fit_boresight
from epitransfer.pipeline.ingest.orientation.vertical import tilt_errors

# Once the photos contradict a mount, each of its angles has this sigma.
_ROUGH_DEG = 4.0
# A tilt error above three sigmas of a logged tilt contradicts the mount.
_TILTED_RAD = np.radians(3.0)
_UP = np.array([0.0, 0.0, 1.0])


def level_sorties(flight: LoggedFlight, steps_m: Mapping[int, float]) -> LoggedFlight:
    """The flight without the steps of some sorties. Any zero may be that of a datum, so all sigmas have the largest."""
    largest_m = max(map(abs, steps_m.values()))

    def level(frame: Frame) -> Frame:
        if not frame.has_position:
            return frame
        if step_m := steps_m.get(frame.sortie or 0):
            frame = frame.with_centre(frame.centre_m - step_m * _UP, flight.origin)
        if frame.height_datum != ELLIPSOIDAL or frame.is_barometric:
            return frame
        return replace(frame, sigmas=np.hypot(frame.sigmas, np.append(largest_m * _UP, np.zeros(3))))

    return replace(flight, frames=list(map(level, flight.frames)))


def describe_steps(flight: LoggedFlight, steps_m: Mapping[int, float]) -> Iterator[str]:
    """A warning for each step."""
    frames = [frame for frame in flight.list_usable() if frame.has_position]
    reference = next(frame.frame_id for frame in frames if frame.sortie not in steps_m)
    for sortie, step_m in steps_m.items():
        names = [frame.frame_id for frame in frames if frame.sortie == sortie]
        yield (
            f"the heights of the {pluralize(len(names), 'photo')} from {names[0]} on are "
            f"{abs(step_m):.1f} m {'higher' if step_m > 0.0 else 'lower'} than their overlaps with the "
            f"sortie of {reference} allow. The map has the zero of that sortie"
        )


@dataclass(frozen=True, slots=True)
class Boresight:
    """A stated mount that the photos of a sortie contradict."""

    stated_rad: Floats  # Yaw, pitch and roll
    found_rad: Floats  # The stated ones, unless these are clearly wrong

    def describe(self, lever_arm_m: tuple[float, ...]) -> str:
        """For the user; empty if the angles are only rough."""
        if np.array_equal(self.found_rad, self.stated_rad):
            return ""
        yaw, pitch, roll = np.round(np.degrees(self.found_rad)).astype(int).tolist()
        lever = ", ".join(f"{value:g}" for value in lever_arm_m)
        return (
            "ingest.mount does not fit the photos and is not used. These angles fit: "
            f"--set 'ingest.mount={{yaw_deg={yaw}, pitch_deg={pitch}, roll_deg={roll}, lever_arm_m=[{lever}]}}'"
        )


def find_boresights(model: Flight, *, is_log_kept: bool = False) -> dict[int, Boresight]:
    """By sortie, from the first poses of a placed model. A log that was kept against that model is in doubt too."""
    by_sortie = defaultdict(list)
    for name in model.first_poses:
        if name in model.photo_tags and model.photo_tags[name].mount_rad:
            by_sortie[model.logged_poses[name].sortie or 0].append(name)
    boresights = {}
    for sortie, names in by_sortie.items():
        stated_rad = np.array(model.photo_tags[names[0]].mount_rad)
        found = np.array([model.first_poses[name].rotation for name in names])
        stated = np.array([model.logged_poses[name].rotation for name in names])
        is_logged = np.isfinite(stated).any()
        if not is_logged:
            stated = np.array([_turn_like(model.first_poses[name], enu_from_cam(*stated_rad)) for name in names])
        if (stated_from_found := fit_boresight(stated, found, WRONG_RAD)) is None:
            continue
        if np.linalg.norm(vector_from_rotation(stated_from_found)) > WRONG_RAD + _measure_lens_pitch(model, names):
            found_rad = _change_fewest(stated_rad, enu_from_cam(*stated_rad) @ stated_from_found)
            boresights[sortie] = Boresight(stated_rad, found_rad)
        elif is_logged and (is_log_kept or np.nanmedian(tilt_errors(found, stated)) > _TILTED_RAD):
            boresights[sortie] = Boresight(stated_rad, stated_rad)
    return boresights


def _measure_lens_pitch(model: Flight, names: Sequence[str]) -> float:
    """By how much the pitch of some frames depends on whether their focal length is the given or the adjusted one, rad.

    The given one has not been refuted, so both are open.
    """
    stretch = np.median([np.log(model.first_poses[name].camera.fx / model.cameras[name].fx) for name in names])
    pitch_rad = np.median([np.arcsin(model.first_poses[name].rotation[2, 2].clip(-1.0, 1.0)) for name in names])
    return float(abs(np.arctan(np.exp(stretch) * np.tan(pitch_rad)) - pitch_rad))


def _turn_like(pose: CameraPose, rotation: Floats) -> Floats:
    """A rotation (3, 3), turned about the vertical to the heading of a pose."""
    return rotation_from_vector(measure_yaw_error(pose, replace(pose, rotation=rotation)) * _UP) @ rotation


def _change_fewest(stated_rad: Floats, rotation: Floats) -> Floats:
    """Yaw, pitch and roll of a rotation (3, 3). If one changed angle explains it, the others stay as stated."""
    changes_rad = np.radians(np.arange(-180.0, 180.0))
    trials_rad = (stated_rad + changes_rad[:, None, None] * np.eye(3)).reshape(-1, 3)
    off_rad = np.linalg.norm(vector_from_rotation(rotation.T @ enu_from_cam(*trials_rad.T)), axis=1)
    return trials_rad[np.argmin(off_rad)] if off_rad.min() < WRONG_RAD else np.array(gimbal_angles(rotation))


def correct_boresights(flight: LoggedFlight, boresights: Mapping[int, Boresight]) -> LoggedFlight:
    """The flight with the angles that fit. If one angle of a mount is wrong, the others lose their trust too."""

    def correct(frame: Frame) -> Frame:
        if not (frame.tags.mount_rad and (boresight := boresights.get(frame.sortie or 0))):
            return frame
        if not (frame.has_attitude and frame.has_position):
            return replace(frame.without_attitude(), tags=replace(frame.tags, mount_rad=None))
        stated_from_found = enu_from_cam(*boresight.stated_rad).T @ enu_from_cam(*boresight.found_rad)
        frame = frame.with_rotation(rotation_from_quaternion(frame.q_wxyz) @ stated_from_found, flight.origin)
        return replace(frame, sigmas=np.hypot(frame.sigmas, np.repeat([0.0, _ROUGH_DEG], 3)))

    return replace(flight, frames=list(map(correct, flight.frames)))

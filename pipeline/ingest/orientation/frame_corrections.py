"""Gives the frames the poses from the photos where their logged ones are missing or wrong."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.flight import OFFSET_SIGMAS
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import LOCAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation, rotation_from_vector
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.orientation.log_checks import (
    MODEL_SHARE,
    OWN_SIGMA_RAD,
    SOURCE,
    LogVerdict,
    attitude_sigmas,
    judge_log,
    measure_yaw_error,
)
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.reconstruction import POSITION_SHARE
from epitransfer.pipeline.ingest.orientation.revision import OrientedFlight

# Sigma of a single link on which photos hang, as a share of its length: a guess, unless three photos share points.
_HINGED_SHARE = 0.1
# Places in the sigmas of a frame.
_POSITION, _YAW, _ATTITUDE = slice(0, 3), slice(3, 4), slice(3, 6)


@dataclass(frozen=True, slots=True)
class LogChanges:
    """What the photos change about the logged poses."""

    verdicts: Mapping[str, LogVerdict]  # Of each frame with an initial pose
    frames: Sequence[Frame]  # All, after these changes


def compare_with_log(model: OrientedFlight) -> LogChanges:
    """Raises an error if the photos match, but none gets a pose."""
    found = model.found
    verdicts = judge_log(found, model.options)
    origin = model.log.origin
    logged = model.log.frames
    if not found.has_unit:
        origin = None
        logged = [_forget_place(frame) for frame in logged]
    frames = []
    for frame in logged:
        verdict = verdicts.get(frame.frame_id)
        corrected = correct_pose(frame, verdict, found, origin) if verdict else frame
        frames.append(_leave_out_unoriented(corrected, found))
    if found.undetermined and not any(frame.usable for frame in frames):
        raise _unknown_attitudes_error(next(frame for frame in frames if frame.frame_id in found.undetermined))
    return LogChanges(verdicts, frames)


def _forget_place(frame: Frame) -> Frame:
    unknown = np.full(3, np.nan)
    return replace(frame, centre_m=unknown, geodetic=unknown, geoid_m=None, velocity_m_s=unknown, height_datum=LOCAL)


def correct_pose(frame: Frame, verdict: LogVerdict, found: Orientation, origin: EnuFrame | None) -> Frame:
    """The frame with the parts of its initial pose that the verdict names."""
    if verdict.position:
        frame = _replace_position(frame, verdict, found, origin)
    if verdict.yaw:
        frame = _replace_attitude(frame, verdict, found, origin)
    return frame


def _replace_position(frame: Frame, verdict: LogVerdict, found: Orientation, origin: EnuFrame | None) -> Frame:
    first = found.flight.first_poses[frame.frame_id]
    logged = found.flight.logged_poses[frame.frame_id]
    own_m = np.fmax(POSITION_SHARE * first.distance_m, frame.own_sigmas[_POSITION])
    if found.loose:
        of_model_m = MODEL_SHARE * first.distance_m * np.sqrt(len(found.flight.first_poses))
        of_hinge_m = _HINGED_SHARE * found.hinged_m.get(frame.frame_id, 0.0) * np.sqrt(len(found.hinged_m))
        own_m = np.full(3, max(of_model_m, of_hinge_m))
    frame = replace(
        frame.with_centre(first.centre, origin),
        q_wxyz=quaternion_from_rotation(logged.rotation),
        position_replaced=True,
        above_takeoff_m=None,
        offset_sigmas=np.full(len(OFFSET_SIGMAS), np.nan),
    )
    frame = _set_sigmas(frame, _POSITION, own_m, find_common_sigmas(found, frame.frame_id))
    note = f"the logged position is off by {verdict.off_m:.0f} m" if np.isfinite(verdict.off_m) else ""
    return _name_source(frame, "position", note)


def find_common_sigmas(found: Orientation, name: str) -> Floats:
    """(3,) of the error that the initial position of a frame shares with all others, m."""
    logged_m = found.flight.logged_poses[name].common.position_m
    return np.hypot(logged_m, found.loose.noise_m) * found.has_unit if found.loose else logged_m


def _replace_attitude(frame: Frame, verdict: LogVerdict, found: Orientation, origin: EnuFrame | None) -> Frame:
    first = found.flight.first_poses[frame.frame_id]
    logged = found.flight.logged_poses[frame.frame_id]
    common_deg = np.degrees(attitude_sigmas(found, frame.frame_id))
    if verdict.tilt:
        what = "attitude"
        rotation = first.rotation
        own_deg = np.fmax(np.degrees(OWN_SIGMA_RAD), frame.own_sigmas[_ATTITUDE])
        frame = _set_sigmas(frame, _ATTITUDE, own_deg, common_deg)
    else:
        what = "yaw"
        rotation = rotation_from_vector(np.array([0.0, 0.0, measure_yaw_error(first, logged)])) @ logged.rotation
        # The own sigmas also say how steady a camera is, and a wrong compass does not change that.
        frame = _set_sigmas(frame, _YAW, frame.own_sigmas[_YAW], common_deg[:1])
    return _name_source(frame.with_rotation(rotation, origin), what, _describe_attitude(verdict, what))


def _set_sigmas(frame: Frame, axes: slice, own: Floats, common: Floats) -> Frame:
    own_sigmas = frame.own_sigmas.copy()
    own_sigmas[axes] = own
    sigmas = frame.sigmas.copy()
    sigmas[axes] = np.hypot(own, common)
    return replace(frame, sigmas=sigmas, own_sigmas=own_sigmas)


def _name_source(frame: Frame, what: str, note: str) -> Frame:
    sources = filter(None, [frame.pose_source, f"{what} from {SOURCE}"])
    notes = filter(None, [frame.problem, note])
    return replace(frame, pose_source=", ".join(sources), problem="; ".join(notes))


def _describe_attitude(verdict: LogVerdict, what: str) -> str:
    if verdict.quarter_turns:
        return f"its pixels are rotated by {90 * verdict.quarter_turns} deg against its logged attitude"
    return f"the logged {what} is off by {verdict.off_deg:.0f} deg" if np.isfinite(verdict.off_deg) else ""


def _leave_out_unoriented(frame: Frame, found: Orientation) -> Frame:
    """A frame is not usable if it cannot be decoded, or still has no pose."""
    if frame.frame_id in found.undecoded:
        return frame.leave_out(found.undecoded[frame.frame_id])
    if frame.usable and not (frame.has_position and frame.has_attitude):
        what = "attitude" if frame.has_position else "position"
        why = found.undetermined.get(frame.frame_id, "too few matches with other photos")
        return frame.leave_out(f"the photos do not show its {what} ({why}); {frame.pose_problem}".rstrip("; "))
    if not frame.usable and frame.pose_problem not in frame.problem:
        return frame.leave_out(f"{frame.pose_problem}; {frame.problem}")
    return frame


def _unknown_attitudes_error(example: Frame) -> MissingInformationError:
    return MissingInformationError(
        "E-ATTITUDE-01",
        "the attitudes of the photos are unknown",
        where=example.image,
        found=example.problem,
        expected="gimbal angles in the photos, a flight log, or overlapping photos of several flight lines",
        hint="add photos from other places, or the flight log: --set ingest.logs=FILE. "
        "If an object turns before a still camera, mask the background: --set ingest.masks=FILE",
    )

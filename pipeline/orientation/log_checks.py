"""Compares the log with the first poses, and replaces what is missing or clearly wrong."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

import numpy as np
from scipy.spatial.transform import Rotation

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.facts import OverruledPoses
from pipeline.engine.progress import pluralize
from pipeline.engine.work import Map
from pipeline.flight import OFFSET_SIGMAS, camera_pose_row
from pipeline.geodesy.enu import EnuFrame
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
from pipeline.georeferencing.log_streams import Mount
from pipeline.orientation.model import Orientation
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.parts import has_pose, stack_poses
from pipeline.orientation.pose_graph import MISPLACED_SIGMAS
from pipeline.orientation.reconstruction import POSITION_SHARE
from pipeline.orientation.tie_points import intersect_links
from pipeline.orientation.vertical import tilt_errors
from pipeline.readers.photos.dji_tags import PositionTrust
from pipeline.readers.photos.photo_records import PhotoRecord

SOURCE = "matches between photos"
# Quarter turns or a mount explain wrong attitudes if what they leave would not count as wrong.
_WRONG_RAD = np.radians(ALL_RULES.wrong_angle_deg)
# One sigma of the attitude between neighbours, from the bending of a model with a slightly wrong lens.
OWN_SIGMA_RAD = np.radians(0.5)
# Sigma of all positions together, if all come from the photos, as a share of the scene's distance. They then hold the
# model in place, but not its shape.
_MODEL_SHARE = 0.003
# Sigma of a single link on which photos hang, as a share of its length: a guess, unless three photos share points.
_HINGED_SHARE = 0.1
# A list of positions is of other photos if its errors exceed this share of its spread.
_MOST_MISFIT = 0.5
# With the log of another flight, a tenth of the photos end further from it than this share of the scene's distance.
_FAR_SHARE = 0.2
_POSITION = ("east_m", "north_m", "up_m")


class PositionSource(Enum):
    """How the photos got their positions. It says how sure it is that these belong to them."""

    TAGS = auto()
    LIST = auto()  # By the names of the photos
    TIMED_LOG = auto()

    @classmethod
    def of(cls, records: Sequence[PhotoRecord]) -> PositionSource:
        """The least sure source of any photo."""
        logged = [record for record in records if record.trust is PositionTrust.NAMED_FILE]
        return cls.TIMED_LOG if any(record.timing for record in logged) else cls.LIST if logged else cls.TAGS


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
    first, logged, loose = found.flight.first_poses, found.flight.logged_poses, found.loose
    if source is PositionSource.TAGS or found.contradicting <= options.other_flight_share:
        return
    off = np.array([np.linalg.norm(at.centre - logged[name].centre) / at.distance_m for name, at in first.items()])
    # Single wrong positions say nothing against the log as a whole, and a wrong lens also makes links contradict it.
    is_near = len(off) and np.nanquantile(off, 0.9, method="lower") <= _FAR_SHARE
    is_noisy = (
        source is PositionSource.LIST and loose and np.isfinite(loose.scale_sigma) and loose.misfit < _MOST_MISFIT
    )
    if not (is_near or is_noisy):
        raise MissingInformationError(
            "E-ORIENT-01",
            "the logged positions do not belong to these photos",
            found=f"in {100.0 * found.contradicting:.0f} % of the overlaps, the photos move otherwise than the log",
            expected="the positions at which the photos were taken",
            hint="use the log of this flight, or none; if it is the right one, set the camera's clock: "
            "ingest.clock_offset_s",
        )


def judge_log(found: Orientation, options: OrientationOptions = ALL_RULES) -> dict[str, LogVerdict]:
    """The verdict for each frame with a first pose."""
    first, logged = found.flight.first_poses, found.flight.logged_poses
    off_m = {name: float(np.linalg.norm(pose.centre - logged[name].centre)) for name, pose in first.items()}
    if found.loose and np.isinf(found.loose.scale_sigma):
        off_m = dict.fromkeys(first, np.nan)
    usual_m, verdicts = np.median([one for one in off_m.values() if np.isfinite(one)] or 0.0), {}
    for name, pose in first.items():
        given, offset = logged[name], logged[name].rotation.T @ pose.rotation
        sigma_rad = np.hypot(np.hypot(given.own.gimbal_rad, given.common.gimbal_rad), attitude_sigmas(found, name))
        limit_rad = np.maximum(np.radians(options.wrong_angle_deg), BLUNDER_SIGMAS * sigma_rad)
        tilt = not tilt_errors(pose.rotation[None], given.rotation[None])[0] < limit_rad[1:].max()
        yaw = tilt or abs(_yaw_error(pose, given)) > limit_rad[0]
        least_m = max(options.wrong_position_share * pose.distance_m, BLUNDER_SIGMAS * given.common.position_m.max())
        position = found.loose or not off_m[name] <= max(MISPLACED_SIGMAS * usual_m, least_m)
        verdicts[name] = LogVerdict(bool(yaw), tilt, bool(position), offset, off_m[name])
    return verdicts


def _yaw_error(pose: CameraPose, logged: CameraPose) -> float:
    turn = pose.rotation @ logged.rotation.T
    return float(np.arctan2(turn[1, 0] - turn[0, 1], turn[0, 0] + turn[1, 1]))


def attitude_sigmas(found: Orientation, name: str) -> Floats:
    """(3,) sigmas of yaw, pitch and roll that a first pose shares with its neighbours, rad."""
    flight = found.flight
    axes = gimbal_error_axes(flight.first_poses[name].rotation)
    # A wrong principal point tilts the camera.
    lens_rad = flight.lens_sigmas[name].centre_px / flight.cameras[name].fx
    return np.sqrt(np.einsum("ik,ij,jk->k", axes, found.covariances[name], axes) + np.square([0.0, lens_rad, lens_rad]))


def correct_frame(row: dict[str, Any], verdict: LogVerdict, found: Orientation, origin: EnuFrame | None) -> None:
    """Replaces the missing and wrong values in a row of `frames`."""
    name = row["frame_id"]
    first, logged = found.flight.first_poses[name], found.flight.logged_poses[name]
    centre = np.array([row["east_m"], row["north_m"], row["up_m"]], np.float64)
    rotation, sources, notes = logged.rotation, [row["pose_source"]], [row["problem"]]

    def widen(column: str, own: float, common: float) -> None:
        own = max(own, row[f"own_sigma_{column}"])
        row.update({f"own_sigma_{column}": own, f"sigma_{column}": float(np.hypot(own, common))})

    if verdict.position:
        centre = first.centre
        place = (None, None, centre[2]) if origin is None else map(float, origin.geodetic_from_enu(centre))
        row.update(zip(("latitude_deg", "longitude_deg", "height_m"), place, strict=True), above_takeoff_m=None)
        row.update(dict.fromkeys(OFFSET_SIGMAS))
        own_m, shared_m = POSITION_SHARE * first.distance_m, logged.common.position_m
        if found.loose:
            own_m = _MODEL_SHARE * first.distance_m * np.sqrt(len(found.flight.first_poses))
            own_m = max(own_m, _HINGED_SHARE * found.hinged_m.get(name, 0.0) * np.sqrt(len(found.hinged_m)))
            shared_m = np.hypot(shared_m, found.loose.noise_m) * np.isfinite(found.loose.scale_sigma)
            row.update({f"own_sigma_{column}": 0.0 for column in _POSITION})
        for column, common_m in zip(_POSITION, shared_m, strict=True):
            widen(column, own_m, common_m)
        sources.append(f"position from {SOURCE}")
        notes.append(f"the logged position is off by {verdict.off_m:.0f} m" if np.isfinite(verdict.off_m) else "")
    if verdict.yaw:
        what, columns, rotation = "attitude", ["yaw_deg", "pitch_deg", "roll_deg"], first.rotation
        if not verdict.tilt:
            what, columns = "yaw", columns[:1]
            rotation = rotation_from_vector(np.array([0.0, 0.0, _yaw_error(first, logged)])) @ logged.rotation
        for column, common_deg in zip(columns, np.degrees(attitude_sigmas(found, name)), strict=False):
            # The own sigmas also say how steady a camera is, and a wrong compass does not change that.
            widen(column, float(np.degrees(OWN_SIGMA_RAD)) if verdict.tilt else 0.0, common_deg)
        write_angles(row, rotation, origin)
        sources.append(f"{what} from {SOURCE}")
        notes.append(_describe_attitude(verdict, what))
    if verdict.position or verdict.yaw:
        row.update(camera_pose_row(CameraPose(rotation, centre)))
        row.update(pose_source=", ".join(filter(None, sources)), problem="; ".join(filter(None, notes)))


def write_angles(row: dict[str, Any], enu_from_cam: Floats, origin: EnuFrame | None) -> None:
    """Writes yaw, pitch and roll into a row of `frames`. They refer to the vertical at the position in that row."""
    if origin is not None:
        here = EnuFrame(row["latitude_deg"], row["longitude_deg"], 0.0)
        enu_from_cam = here.rotation_ecef_from_enu.T @ origin.rotation_ecef_from_enu @ enu_from_cam
    row.update(zip(("yaw_deg", "pitch_deg", "roll_deg"), np.degrees(gimbal_angles(enu_from_cam)).tolist(), strict=True))


def _describe_attitude(verdict: LogVerdict, what: str) -> str:
    if verdict.quarter_turns:
        return f"its pixels are rotated by {90 * verdict.quarter_turns} deg against its logged attitude"
    return f"the logged {what} is off by {verdict.off_deg:.0f} deg" if np.isfinite(verdict.off_deg) else ""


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
        of_position = verdict.position and sigma_m < _MODEL_SHARE * flight.first_poses[name].distance_m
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


def list_overruled(verdicts: Mapping[str, LogVerdict]) -> list[str]:
    """Short phrases for the logged values that were wrong."""
    return find_overruled(verdicts).describe()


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

"""Compares the log with the first poses, and finds what is missing or clearly wrong."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import OverruledPoses
from epitransfer.pipeline.core.flight import select
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import (
    gimbal_error_axes,
    rotation_from_vector,
)
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS, OPEN_HEADING_RAD, SYSTEMATIC_SIGMAS
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight, PositionSource
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.parts import has_pose, stack_poses
from epitransfer.pipeline.ingest.orientation.placement import CARRIED_RAD
from epitransfer.pipeline.ingest.orientation.pose_graph import MISPLACED_SIGMAS
from epitransfer.pipeline.ingest.orientation.tie_points import intersect_links
from epitransfer.pipeline.ingest.orientation.vertical import tilt_errors

SOURCE = "matches between photos"
# Quarter turns or a mount explain wrong attitudes if what they leave would not count as wrong.
WRONG_RAD = np.radians(ALL_RULES.wrong_angle_deg)
# One sigma of the attitude between neighbours, from the bending of a model with a slightly wrong lens.
OWN_SIGMA_RAD = np.radians(0.5)
# Sigma of all positions together, if all come from the photos, as a share of the scene's distance. They then hold the
# model in place, but not its shape.
MODEL_SHARE = 0.003
# A list of positions is of other photos if its errors exceed this share of its spread.
_MOST_MISFIT = 0.5
# With the log of another flight, a tenth of the photos end further from it than this share of the scene's distance.
_FAR_SHARE = 0.2
# Positions that differ less are one old fix.
_SAME_FIX_M = 0.001
# A receiver that has a fix gives more different positions than these, and repeats none as often.
_FEW_FIXES = 3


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
        return int(np.argmax(np.trace(turns, axis1=1, axis2=2) > 1.0 + 2.0 * np.cos(WRONG_RAD)))


def check_positions(found: Orientation, source: PositionSource, options: OrientationOptions) -> None:
    """Raises an error if the positions are those of other photos."""
    if source is PositionSource.TAGS or not options.suggests_other_flight(found.contradicting):
        return
    first = found.flight.first_poses
    shares = [offset_m / first[name].distance_m for name, offset_m in _measure_offsets(found).items()]
    # Single wrong positions say nothing against the log as a whole, and a wrong lens also makes links contradict it.
    is_near = bool(shares) and np.nanquantile(shares, 0.9, method="lower") <= _FAR_SHARE
    is_placed = found.loose is not None and found.has_unit and found.loose.misfit < _MOST_MISFIT
    is_noisy_list = source is PositionSource.LIST and is_placed
    if not (is_near or is_noisy_list):
        if first:
            _check_parallax(found, shares)
        raise MissingInformationError(
            "E-ORIENT-01",
            "the logged positions do not belong to these photos",
            found=f"in {100.0 * found.contradicting:.0f} % of the overlaps, the photos move otherwise than the log",
            expected="the positions at which the photos were taken",
            hint="use the log of this flight, or none; if it is the right one, set the camera's clock: "
            "ingest.clock_offset_s",
        )


def _check_parallax(found: Orientation, shares: Sequence[float]) -> None:
    """Raises an error if most photos fit their positions, and most others stand still while their log moves on.

    `shares` are the offsets of the first poses from the log, over the distance of the scene.
    """
    first = found.flight.first_poses
    is_far = np.array(shares) > _FAR_SHARE
    both = first, select(found.flight.logged_poses, first)
    found_m, logged_m = (np.linalg.norm(np.gradient(stack_poses(poses).centre, axis=0), axis=1) for poses in both)
    is_still = is_far & (found_m < _FAR_SHARE * logged_m)
    if np.mean(is_far) < 0.5 and 2 * is_still.sum() > is_far.sum():
        raise MissingInformationError(
            "E-ORIENT-05",
            "the matches of some photos show no parallax",
            where=list(first)[int(np.argmax(is_still))],
            found=f"most photos fit the log, but {is_still.sum()} stand still while it moves on: their matches lie on "
            "clouds, or on traffic and parts of the vehicle that move along",
            expected="matches on the ground and on what stands on it",
            hint="mask the sky, the traffic and the vehicle: --set ingest.masks=FILE",
        )


def describe_unused_positions(log: LoggedFlight, found: Orientation, options: OrientationOptions) -> str:
    """Why the logged positions do not place the map; empty if they do, or if there are none."""
    count = sum(frame.usable and frame.has_position for frame in log.frames)
    if not count or found.has_unit:
        return ""
    why = "they are too few, too close together or too noisy to give the map a size"
    if options.suggests_other_flight(found.contradicting):
        why = "the photos move otherwise. The positions are wrong, or the scene repeats and the matches are false"
    return f"the logged positions of {pluralize(count, 'photo')} are not used: {why}"


def check_positions_used(log: LoggedFlight, found: Orientation, options: OrientationOptions) -> None:
    """Raises an error if the map would have no place although the photos have positions."""
    unused = describe_unused_positions(log, found, options)
    why = unused or _describe_old_fixes(log, found) or _describe_open_heading(found)
    if not why or _is_small_object(found):
        return
    hint = "to map the photos without a place and a unit: --set ingest.use_positions=false"
    if log.position_source is PositionSource.TIMED_LOG:
        hint = f"check that the log is that of this flight, and set the camera's clock: ingest.clock_offset_s; {hint}"
    raise MissingInformationError(
        "E-ORIENT-03",
        "the positions of the photos cannot place the map",
        found=why,
        expected="the positions at which the photos were taken, or control points",
        hint=hint,
    )


def check_vertical(found: Orientation) -> None:
    """Raises an error if the map may as well lie on its side."""
    if found.rival_up is None:
        return
    rotations = stack_poses(found.flight.first_poses).rotation
    mounts = " or ".join(_describe_mount(np.median(up @ rotations, axis=0)) for up in (np.eye(3)[2], found.rival_up))
    raise MissingInformationError(
        "E-ORIENT-04",
        "nothing shows which way is up",
        found=f"two verticals that are {np.degrees(np.arccos(found.rival_up[2])):.0f} deg apart fit the photos and "
        "their positions about equally well",
        expected="the attitudes of the photos, or positions that do not lie on one line",
        hint=f"state how the camera looks, with a pitch of 0 for ahead and -90 for down: {mounts}",
    )


def _describe_mount(up: Floats) -> str:
    """The setting for a camera that sees this vertical (3,) on its axes."""
    pitch_deg = np.degrees(np.arctan2(up[2], np.hypot(up[0], up[1])))
    roll_deg = np.degrees(np.arctan2(-up[0], -up[1]))
    if up[2] < -np.cos(WRONG_RAD):
        return "--set 'ingest.mount={pitch_deg=-90}'"
    return f"--set 'ingest.mount={{pitch_deg={round(pitch_deg)}, roll_deg={round(roll_deg)}}}'"


def _describe_old_fixes(log: LoggedFlight, found: Orientation) -> str:
    """Why the positions of a loose model are the last fixes of receivers that have none; or empty.

    The way from one such fix to another would pass for the size and the heading of the map.
    """
    if found.loose is None or not found.has_unit:
        return ""
    # Heights may come from a barometer, and go on changing.
    counts = Counter(tuple(frame.geodetic[:2]) for frame in log.frames if frame.usable and frame.has_position)
    if not 1 < len(counts) <= _FEW_FIXES or max(counts.values()) < _FEW_FIXES:
        return ""
    return f"{counts.total()} photos have only {len(counts)} different positions, as from a receiver without a fix"


def _describe_open_heading(found: Orientation) -> str:
    """Why photos without a position could lie anywhere around those of a vertical climb; or empty."""
    flight = found.flight
    placed = [name for name in flight.first_poses if np.isfinite(flight.logged_poses[name].centre).all()]
    if not placed or not found.has_unit or found.covariances[placed[0]][2, 2] < OPEN_HEADING_RAD**2:
        return ""
    logged = flight.logged_poses[placed[0]]
    apart_m = np.linalg.norm((stack_poses(flight.first_poses).centre - logged.centre)[:, :2], axis=1)
    if len(placed) == len(apart_m) or apart_m.max() < BLUNDER_SIGMAS * logged.common.position_m[0]:
        return ""
    return f"only {pluralize(len(placed), 'photo')} above one spot have positions, and nothing shows where north is"


def _is_small_object(found: Orientation) -> bool:
    """Whether a phone was carried within the error of its receiver. Its positions then say nothing about the map."""
    flight = found.flight
    placed = {name: pose for name, pose in flight.logged_poses.items() if np.isfinite(pose.centre).all()}
    is_plain = all(name in placed and flight.photo_tags[name].has_plain_gnss for name in flight.first_poses)
    looks_ahead = np.median(stack_poses(flight.first_poses).rotation[:, 2, 2]) > -np.sin(CARRIED_RAD)
    spread_m = np.linalg.norm(stack_poses(placed).centre.std(axis=0))
    error_m = np.median([pose.common.position_m[0] for pose in placed.values()])
    return bool(is_plain and looks_ahead and _SAME_FIX_M < spread_m < SYSTEMATIC_SIGMAS * error_m)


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

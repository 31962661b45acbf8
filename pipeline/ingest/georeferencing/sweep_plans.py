"""The LiDAR sweeps that a score needs, with the path of their sensor. `ingest` plans them, and `score` places them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from itertools import pairwise
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.rotations import (
    FRD_FROM_RDF,
    mount_angles,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from epitransfer.pipeline.ingest.georeferencing.camera_pose import sensor_poses
from epitransfer.pipeline.ingest.georeferencing.lidar_sweeps import shift_clock, write_sweeps
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, Mount
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import FRD_FROM_FLU, place_sensor
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import read_sweeps
from epitransfer.pipeline.inputs.readers.bags.frame_tree import FrameChain, transform_between
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_MS,
    LocalPoseStream,
    Nanoseconds,
    SweepStream,
    nearest_index,
    segment_numbers,
)

# From one image to the next. A drone that hovers scans the same places again and again.
_MOST_SWEEPS = 10
# The path has a pose at this step, up to `_REACH_STEPS` before and after the stamp of each sweep.
_STEP_NS, _REACH_STEPS = 10 * NS_PER_MS, 25
# Returns within this time share a pose.
_INSTANT_NS = NS_PER_MS // 5


@dataclass(frozen=True, slots=True)
class SweepPlan:
    """Some sweeps of one recording."""

    topic: str
    is_utc: bool
    log_ns: Nanoseconds  # (n,) by which the bag finds them
    path_ns: Nanoseconds  # (m,) on the clock of the LiDAR
    position_m: Floats  # (m, 3) in the frame of the run
    q_wxyz: Floats  # (m, 4)
    # (m,) the nearest photo, if only the camera says where the LiDAR is; else empty
    frame_ids: AnyArray
    files: Sequence[int] = ()  # among those of ingest.bags

    def save(self, path: Path) -> None:
        """Writes an .npz file."""
        path.parent.mkdir(parents=True, exist_ok=True)
        np.savez_compressed(path, **{one.name: getattr(self, one.name) for one in fields(self)})

    @classmethod
    def load(cls, path: Path) -> SweepPlan:
        """What `save` wrote."""
        with np.load(path) as file:
            return cls(**{name: values if values.ndim else values.item() for name, values in file.items()})


def plan_sweeps(
    streams: LogStreams,
    sweeps: SweepStream,
    camera_frame: str,
    photos_ns: Mapping[str, int],
    mount: Mount | None,
    origin: EnuFrame | None,
    clock_offset_s: float,
) -> SweepPlan:
    """`photos_ns` are the times of the usable images. Raises a MissingInformationError if nothing places the LiDAR."""
    by_camera = None if mount else _mount_by_camera(streams, sweeps, camera_frame)
    pose_at = shift_clock(sensor_poses(streams, sweeps, mount or by_camera, origin), clock_offset_s)
    names = np.array(sorted(photos_ns, key=photos_ns.__getitem__))
    image_ns = np.array([photos_ns[name] for name in names], np.int64) - round(1e9 * clock_offset_s)
    rows = _thin(sweeps.time_ns, image_ns)
    path_ns = _STEP_NS * np.unique(sweeps.time_ns[rows, None] // _STEP_NS + np.arange(-_REACH_STEPS, _REACH_STEPS + 1))
    rotation, position_m = pose_at(path_ns)
    known = np.isfinite(position_m[:, 0] + rotation[:, 0, 0])
    frame_ids = names[nearest_index(image_ns, path_ns[known])] if by_camera else names[:0]
    log_ns = (sweeps.time_ns if sweeps.log_ns is None else sweeps.log_ns)[rows]
    is_utc, q_wxyz = streams.log.time_base.epoch == "utc", quaternion_from_rotation(rotation[known])
    return SweepPlan(sweeps.stream, is_utc, log_ns, path_ns[known], position_m[known], q_wxyz, frame_ids)


def _thin(sweep_ns: Nanoseconds, image_ns: Nanoseconds) -> Ints:
    ends = np.unique([0, *np.searchsorted(sweep_ns, image_ns), len(sweep_ns)])
    return np.unique(
        [np.linspace(first, end - 1, _MOST_SWEEPS).round().astype(np.int64) for first, end in pairwise(ends)]
    )


def _mount_by_camera(streams: LogStreams, sweeps: SweepStream, camera_frame: str) -> Mount | None:
    """For a LiDAR with a transform to the camera, but none to the body."""
    between = transform_between(streams.log.transforms, camera_frame, sweeps.frame)
    is_placed = place_sensor(streams.log, sweeps.frame, streams.local or streams.vehicle, streams.positions)
    if is_placed or between is None or streams.body_from_camera is None or not sweeps.frame:
        return None
    body_from_cam = streams.body_from_camera @ FRD_FROM_RDF
    body_from_lidar = body_from_cam @ rotation_from_quaternion(between[1]) @ FRD_FROM_FLU.T
    angles_rad = mount_angles(body_from_lidar)
    return Mount(tuple(angles_rad), tuple(streams.lever_arm_m + body_from_cam @ between[0]))


def place_sweeps(plan: SweepPlan, bags: Sequence[str], flight: Flight, delay_s: float, folder: Path) -> int:
    """Reads the sweeps from the files of ingest.bags, and writes them as tiles; returns the number of their points.

    `delay_s` is that of the images, as the adjustment found it. The LiDAR does not share it.
    """
    if not len(plan.path_ns):
        return 0
    rotation, position_m = rotation_from_quaternion(plan.q_wxyz), plan.position_m.copy()
    for name in {*plan.frame_ids.tolist()} & flight.refined_poses.keys():
        logged, refined, rows = flight.logged_poses[name], flight.refined_poses[name], plan.frame_ids == name
        if logged.offsets:
            rates = np.append(logged.rotation @ flight.turn_rad_s[name], logged.offsets.velocity_m_s)
            logged = replace(logged, **asdict(logged.perturb(delay_s * rates)))
        turn = refined.rotation @ logged.rotation.T
        rotation[rows] = turn @ rotation[rows]
        position_m[rows] = (position_m[rows] - logged.centre) @ turn.T + refined.centre
    path = LocalPoseStream(
        plan.topic, plan.path_ns, position_m, quaternion_from_rotation(rotation), "", "", "body", "flu"
    )
    path = replace(path, segment=segment_numbers(plan.path_ns // _STEP_NS - np.arange(len(position_m))))

    def pose_at(at_ns: Nanoseconds) -> tuple[Floats, Floats]:
        instants, which = np.unique((at_ns + _INSTANT_NS // 2) // _INSTANT_NS, return_inverse=True)
        rotations, centres_m = FrameChain(((path, True),)).poses_at(instants * _INSTANT_NS)
        return rotations[which], centres_m[which]

    first, *more = (bags[number] for number in plan.files)
    sweeps = read_sweeps(first, plan.topic, "utc" if plan.is_utc else "boot", more, plan.log_ns.tolist())
    return write_sweeps(sweeps, pose_at, folder)

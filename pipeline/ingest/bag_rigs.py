"""The steps of `ingest` for the rigs of bags: the photos revise them, and the run keeps them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePath

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import IngestFacts, RigConflict, RigidMount
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import (
    FRD_FROM_RDF,
    mount_angles,
    rotation_from_quaternion,
)
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, Mount
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.georeferencing.photo_poses import LogStamp
from epitransfer.pipeline.ingest.georeferencing.rig import BORESIGHT_SIGMA_RAD, RigOrigin, describe_boresight
from epitransfer.pipeline.ingest.georeferencing.stream_extraction import find_calibration
from epitransfer.pipeline.ingest.georeferencing.sweep_plans import plan_sweeps
from epitransfer.pipeline.ingest.orientation.frame_corrections import LogChanges
from epitransfer.pipeline.ingest.orientation.rig_checks import find_up_axis, fit_boresight, fits_other_lens
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.bags.drivers import find_stream_driver
from epitransfer.pipeline.inputs.readers.flight_log import Nanoseconds
from epitransfer.pipeline.inputs.readers.interpolation import rotations_at
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo

Images = Sequence[tuple[PhotoRecord, LogStamp]]
_SAME_RIG_RAD = 2.0 * BORESIGHT_SIGMA_RAD


def check_lenses(
    work: Work, sources: Sequence[LogSource], images: Images, folder: Path
) -> tuple[list[LogSource], Images]:
    """Gives the images of each bag the lens that fits them: that of raw images, or that of rectified ones."""
    revised = list(sources)
    changed = dict[str, PhotoRecord]()
    for number, source in enumerate(sources):
        log = source.streams.log
        rig = source.rig
        named = next((lens for lens in log.cameras if source.images and lens.frame == source.images.frame), None)
        if not (rig and named and named.other) or rig.comes_from("lens", RigOrigin.FILE):
            continue
        taken = _select(images, number)
        files = [folder / record.location.removeprefix(RUN_IMAGES) for record, _ in taken]
        if taken and fits_other_lens(files, _find_poses(source.streams, taken), named.camera, named.other.camera):
            lens = find_calibration(replace(log, cameras=(named.other,)), "")
            for (record, _), file in zip(taken, files, strict=True):
                again = read_photo(str(file), lens)
                others = (note for note in record.notes if not (record.camera and note == record.camera.note))
                changed[record.location] = replace(
                    record, camera=again.camera, notes=(*dict.fromkeys([*others, *again.notes]),)
                )
            revised[number] = replace(source, rig=rig.with_value("lens", named.other.stream, RigOrigin.PHOTOS))
            work.warn(
                f"{log.location}: the images fit {named.other.stream}, whether their topic is called rectified or not"
            )
    return revised, [(changed.get(record.location, record), stamp) for record, stamp in images]


def check_up_axes(work: Work, sources: Sequence[LogSource], images: Images) -> list[LogSource]:
    """Turns local poses upright if vehicle and cameras show that y points up."""
    return [_check_up_axis(work, source, _select(images, number)) for number, source in enumerate(sources)]


def _check_up_axis(work: Work, source: LogSource, images: Images) -> LogSource:
    rig = source.rig
    streams = source.streams
    if not (rig and streams.local and images and rig.comes_from("up axis", RigOrigin.CONVENTION)):
        return source
    cameras = _find_poses(streams, images)
    bodies = rotations_at(streams.local, _list_times(streams, images))
    known = np.isfinite(cameras.rotation[:, 0, 0] + bodies[:, 0, 0])
    if not known.any():
        return source
    axis = find_up_axis(bodies[known], CameraPose(cameras.rotation[known], cameras.centre[known]))
    if axis is None:
        # Only systems for motion capture are known to break the convention of ROS.
        axis = "y" if find_stream_driver(streams.log, streams.local).is_motion_capture else "z"
        if axis == "y" or rig.comes_from("boresight", RigOrigin.PHOTOS):
            text = f"the vehicle is upright if z points up, but the photos if y does (taken: {axis})"
            rig = replace(rig, conflicts=[*rig.conflicts, RigConflict(text=text)])
    if axis == "z":
        return replace(source, rig=rig)
    work.warn(
        f"{streams.log.location}: the rig is upright if y points up, so the map has (x, -z, y) of the poses. "
        "To keep their axes: --set ingest.up_axis=z"
    )
    return replace(source, streams=streams.with_y_up(), rig=rig.with_value("up axis", "y", RigOrigin.PHOTOS))


def _list_times(streams: LogStreams, images: Images) -> Nanoseconds:
    return np.array([stamp.log_ns + streams.offsets.delay_ns for _, stamp in images], np.int64)


def estimate_mounts(
    work: Work, sources: Sequence[LogSource], images: Images, changes: LogChanges
) -> list[LogSource] | None:
    """The sources with the boresights that the photos show; None if no local poses need one.

    With GNSS, the attitudes from the photos are better than the logged ones, and stay.
    """
    replaced = {name for name, verdict in changes.verdicts.items() if verdict.yaw}
    frame_of = {frame.image: frame for frame in changes.frames if frame.frame_id in replaced}
    revised = list(sources)
    estimated: list[Floats] = []
    for number, source in enumerate(sources):
        streams = source.streams
        every = _select(images, number)
        taken = [(record, stamp) for record, stamp in every if record.location in frame_of]
        if not (source.rig and streams.track) or streams.gimbal or 2 * len(taken) <= len(every):
            continue
        frames = [frame_of[record.location] for record, _ in taken]
        seen = rotation_from_quaternion(np.array([frame.q_wxyz for frame in frames]))
        ahead = _find_poses(replace(streams, body_from_camera=np.eye(3)), taken).rotation
        if (mount := fit_boresight(ahead @ FRD_FROM_RDF.T, seen @ FRD_FROM_RDF.T)) is None:
            continue
        # The adjustment has one correction for all bags, so those of one rig must start from one mount.
        mount = next((other for other in estimated if np.allclose(other, mount, atol=_SAME_RIG_RAD)), mount)
        rig = source.rig.with_value("boresight", describe_boresight(mount), RigOrigin.PHOTOS)
        if streams.local is None:
            angles = "yaw_deg={:.0f}, pitch_deg={:.0f}, roll_deg={:.0f}".format(*np.degrees(mount_angles(mount)))
            say(f"note: the photos show the boresight of the camera: --set 'ingest.mount={{{angles}}}'")
            continue
        if streams.body_from_camera is not None:
            work.warn(f"{streams.log.location}: the given boresight does not fit the photos, and is not used")
        sigmas_deg = np.array([frame.sigmas[3:] for frame in frames])
        sigma_rad = max(BORESIGHT_SIGMA_RAD, float(np.radians(np.median(sigmas_deg.max(axis=1)))))
        streams = replace(
            streams, body_from_camera=mount, offsets=replace(streams.offsets, boresight_sigma_rad=sigma_rad)
        )
        revised[number] = replace(source, streams=streams, rig=rig)
        estimated.append(mount)
    return revised if estimated else None


def _select(images: Images, number: int) -> Images:
    return [(record, stamp) for record, stamp in images if stamp.log_index == number and not record.image_problem]


def _find_poses(streams: LogStreams, images: Images) -> CameraPose:
    if streams.track is None:
        return CameraPose(np.full((len(images), 3, 3), np.nan), np.full((len(images), 3), np.nan))
    poses = camera_poses(streams, _list_times(streams, images))
    return CameraPose(poses.rotation, poses.centre_m)


def count_references(sources: Sequence[LogSource], depth_folder: Path) -> IngestFacts:
    """What the bags offer for a score."""
    returns = sum(bag.rig.lidar.points for bag in sources if bag.rig and bag.rig.lidar and bag.streams.track)
    facts = IngestFacts(sweep_points=returns)
    count = len([*depth_folder.glob("*")])
    return facts | IngestFacts(depth_images=count) if count else facts


def keep_rigs(sources: Sequence[LogSource]) -> IngestFacts:
    """Prints the rigs; returns them, with the mount that the adjustment starts from."""
    rows = {}
    conflicts: list[RigConflict] = []
    mounts = []
    for source in sources:
        streams = source.streams
        if source.rig:
            rows[PurePath(streams.log.location).name] = source.rig.list_rows()
            conflicts += source.rig.conflicts
            say("\n".join(source.rig.tabulate(streams.log.location)))
        if source.rig and streams.offsets.is_uncertain and streams.body_from_camera is not None:
            angles_deg = np.degrees(mount_angles(streams.body_from_camera)).tolist()
            lever_m = streams.lever_arm_m.tolist()
            mounts.append(RigidMount(angles_deg=angles_deg, lever_arm_m=lever_m, delay_s=streams.offsets.delay_s))
    is_estimated = any(source.streams.offsets.boresight_sigma_rad for source in sources)
    if is_estimated and any(mount != mounts[0] for mount in mounts):
        conflicts.append(RigConflict(text="the bags have different mounts, but share one estimate of it"))
    facts = {"rigs": rows, "rig_conflicts": conflicts, "rigid_mount": mounts[0] if mounts else None}
    return IngestFacts.of({name: value for name, value in facts.items() if value})


@dataclass(frozen=True, slots=True)
class SweepSettings:
    """How the LiDAR is mounted, and where its sweeps are poses and planned."""

    bags: Sequence[str]
    folder: Path
    mount: Mount | None
    clock_offset_s: float


def write_sweep_plans(
    work: Work,
    sources: Sequence[LogSource],
    images: Images,
    frames: Sequence[Frame],
    origin: EnuFrame | None,
    sweeps: SweepSettings,
) -> IngestFacts:
    """Writes what `score` needs to place the sweeps of each bag."""
    frames = [frame for frame in frames if frame.usable]
    returns = 0
    frame_of = {frame.image: frame.frame_id for frame in frames}
    for number, source in enumerate(sources):
        times_ns = {
            frame_of[record.location]: at.log_ns
            for record, at in _select(images, number)
            if record.location in frame_of
        }
        if not (source.rig and (lidar := source.rig.lidar) and source.images and source.streams.track and times_ns):
            continue
        try:
            plan = plan_sweeps(
                source.streams, lidar, source.images.frame, times_ns, sweeps.mount, origin, sweeps.clock_offset_s
            )
        except MissingInformationError as error:
            # The points do not need the sweeps. Without them, `score` reports that it has no reference.
            work.warn(f"LiDAR scans of {lidar.stream} are skipped: {error.message}. What to do: {error.hint}")
            continue
        # The photos' heights may have been converted to the ellipsoid.
        geoid_m = np.array([0.0, 0.0, np.median(np.nan_to_num([frame.geoid_m or 0.0 for frame in frames]))])
        files = [sweeps.bags.index(name) for name in (source.streams.log.location, *source.more)]
        plan = replace(plan, position_m=plan.position_m + geoid_m, files=files)
        plan.save(sweeps.folder / f"bag-{number:02d}.npz")
        returns += lidar.points
    return IngestFacts(sweep_points=returns)

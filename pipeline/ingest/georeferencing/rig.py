"""The rig of a bag: the topic for each role, the axes, height datum, mount and delay, and where each comes from."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.facts import RigConflict, require
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import (
    mount_angles,
)
from epitransfer.pipeline.ingest.georeferencing.bag_topics import select_topics
from epitransfer.pipeline.ingest.georeferencing.kalibr_mount import (
    SAME_LEVER_M,
    KalibrMount,
    attach_camera,
    find_kalibr_mount,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import CameraOffsets, LogStreams, Mount, split_topics
from epitransfer.pipeline.ingest.georeferencing.reference_topics import choose_references
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import place_sensor
from epitransfer.pipeline.ingest.georeferencing.stream_choice import PoseStream
from epitransfer.pipeline.inputs.readers.bags.drivers import Driver, find_driver, find_stream_driver
from epitransfer.pipeline.inputs.readers.bags.message_streams import find_handler
from epitransfer.pipeline.inputs.readers.flight_log import DELAY_SIGMA_S, FlightLog, ImageStream, SweepStream
from epitransfer.pipeline.inputs.readers.photos.calibration_files import KalibrCamera

# On each axis: a camera is somewhere on a small drone.
_LEVER_SIGMA_M = 0.15
# Of angles that are typed without a lever arm, and the least one of those from the photos.
BORESIGHT_SIGMA_RAD = np.radians(3.0)
# Types of other packages that may hold a measurement of some role.
_SENSOR = re.compile(
    r"image|video|cloud|scan|lidar|packet|gps|gnss|navpvt|rtk|fix|pose|odom|position|attitude|gimbal|rigid"
)
_NO_SENSOR = re.compile(r"parameter|setpoint|target|status|std_msgs|twist|velocity|home")


class RigOrigin(StrEnum):
    """Where a value comes from."""

    SETTING = "setting"
    TRANSFORM = "transform"
    FILE = "calibration file"
    DRIVER = "known driver"
    BAG = "bag"
    CONVENTION = "convention of ROS"
    PHOTOS = "photos"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class RigSettings:
    """What the user says of the rig; None leaves a value to the bag."""

    image_topic: str | None = None
    pose_topic: str | None = None
    lidar_topic: str | None = None
    depth_topic: str | None = None
    mount: Mount = field(default_factory=Mount)
    up_axis: str | None = None
    height_datum: str | None = None
    delay_s: float | None = None
    camera_file: str | None = None
    kalibr: Sequence[KalibrCamera] = ()


@dataclass(frozen=True, slots=True)
class Rig:
    """What the streams of a bag do not hold themselves."""

    lidar: SweepStream | None
    depth: ImageStream | None
    values: Mapping[str, tuple[str, RigOrigin]]  # by role, as the user reads them
    unused: Mapping[str, str]  # the reason by topic
    conflicts: Sequence[RigConflict] = ()

    def with_value(self, role: str, value: str, origin: RigOrigin) -> Rig:
        """The rig after something else has shown a value."""
        return replace(self, values={**self.values, role: (value, origin)})

    def comes_from(self, role: str, *origins: RigOrigin) -> bool:
        """Whether it has this value, from one of these origins."""
        return role in self.values and self.values[role][1] in origins

    def list_rows(self) -> list[tuple[str, str, str]]:
        """Role, value and origin; for a topic that is not used, the reason."""
        rows = [(role, value, str(origin)) for role, (value, origin) in self.values.items()]
        return rows + [("not used", topic, reason) for topic, reason in self.unused.items()]

    def tabulate(self, location: str) -> list[str]:
        """The lines of a small table."""
        rows = self.list_rows()
        width = max(len(value) for _, value, _ in rows)
        return [f"rig of {PurePath(location).name}", *(f"  {a:<11}{b:<{width}}  {c}" for a, b, c in rows)]


def work_out_rig(
    log: FlightLog, select: Callable[..., LogStreams], settings: RigSettings
) -> tuple[LogStreams, ImageStream, Rig]:
    """The streams, images and rig of a bag with images; `select` is `select_streams` with the user's settings."""
    calibrated = [one.stream for one in log.images if any(camera.fits(one.stream) for camera in settings.kalibr)]
    image_topic = settings.image_topic or (calibrated[0] if len(calibrated) == 1 else None)
    streams, images = select_topics(log, select, settings.pose_topic, image_topic, has_images=True)
    assert images is not None  # noqa: S101 - they were asked for
    kalibr = next((one for one in settings.kalibr if one.fits(images.stream) or len(settings.kalibr) == 1), None)
    notes = []
    mount_origin = RigOrigin.TRANSFORM
    conflict = None
    if kalibr and kalibr.imu_from_cam is not None:
        body = streams.local or streams.vehicle
        mount = find_kalibr_mount(log, body, images.frame, kalibr.imu_from_cam) if body else None
        if mount is None:
            notes.append("Kalibr's mount and time shift are not used: nothing says that the poses are those of its IMU")
        elif mount.disagreement <= 1.0:
            with_imu = attach_camera(log, images, mount.imu_frame, kalibr.imu_from_cam)
            streams, images = select_topics(with_imu, select, settings.pose_topic, images.stream, has_images=True)
            assert images is not None  # noqa: S101
            mount_origin = RigOrigin.FILE
        elif not any(settings.mount.lever_arm_m):
            conflict = _describe_conflict(mount)
            notes.append(f"{conflict.text}. The run starts from the transform; ingest.mount overrules both")
    shift_s = kalibr.time_shift_s if kalibr and mount_origin is RigOrigin.FILE else None
    lidar, depth = choose_references(streams.log, images, settings.lidar_topic, settings.depth_topic, notes)
    values = _describe_topics(streams, images, lidar, depth, settings)
    if streams.track:
        streams, of_camera = _find_offsets(streams, images, settings, mount_origin, shift_s)
        values |= _describe_world(streams, settings) | of_camera
    if conflict and streams.local:
        streams = replace(streams, offsets=_free_mount(streams.offsets, conflict))
    used = [images, lidar, depth, streams.track, streams.gimbal, None if streams.local else streams.vehicle]
    used += [choice.best for choice in streams.choices]
    unused, unknown = _list_unused(log, {stream.identity.topic for stream in used if stream})
    if unknown:
        notes.append(f"these topics are not used, since their types have no reader: {', '.join(unknown)}")
    streams = replace(streams, log=replace(streams.log, losses=(*streams.log.losses, *notes)))
    return streams, images, Rig(lidar, depth, values, unused, [conflict] if conflict else [])


def _describe_conflict(mount: KalibrMount) -> RigConflict:
    apart_m = float(np.linalg.norm(mount.shift_m))
    text = (
        f"Kalibr's mount on {mount.imu_frame} and the bag's transform put the camera {100.0 * apart_m:.0f} cm and "
        f"{np.degrees(mount.turn_rad):.0f} deg apart"
    )
    return RigConflict(text=text, lever_arm_m=mount.shift_m.tolist() if apart_m > SAME_LEVER_M else [0.0, 0.0, 0.0])


def _free_mount(offsets: CameraOffsets, conflict: RigConflict) -> CameraOffsets:
    """Lets the adjustment estimate the mount, as far away as the other statement lies."""
    lever_sigma_m = max(_LEVER_SIGMA_M, *map(abs, conflict.lever_arm_m))
    return replace(offsets, lever_sigma_m=lever_sigma_m, boresight_sigma_rad=BORESIGHT_SIGMA_RAD)


def _find_offsets(
    streams: LogStreams, images: ImageStream, settings: RigSettings, origin: RigOrigin, shift_s: float | None
) -> tuple[LogStreams, dict[str, tuple[str, RigOrigin]]]:
    """The delay and the mount of the camera. What is unknown of them gets a sigma."""
    is_placed = place_sensor(streams.log, images.frame, streams.local or streams.vehicle, streams.positions) is not None
    origin = origin if is_placed else RigOrigin.UNKNOWN
    of_lever = RigOrigin.SETTING if any(settings.mount.lever_arm_m) else origin
    delay_s, of_delay = 0.0, RigOrigin.UNKNOWN
    if settings.delay_s is not None:
        delay_s, of_delay = settings.delay_s, RigOrigin.SETTING
    elif shift_s is not None:
        delay_s, of_delay = shift_s, RigOrigin.FILE
    elif streams.local and np.isin(streams.local.time_ns, images.time_ns).mean() > 0.5:
        # These poses were computed for the images.
        of_delay = RigOrigin.BAG
    offsets = CameraOffsets(delay_s)
    if streams.local and not streams.gimbal:
        if of_delay is RigOrigin.UNKNOWN:
            offsets = replace(offsets, delay_sigma_s=DELAY_SIGMA_S)
        if of_lever is RigOrigin.UNKNOWN:
            offsets = replace(offsets, lever_sigma_m=_LEVER_SIGMA_M, boresight_sigma_rad=BORESIGHT_SIGMA_RAD)
    lever = "forward {:.3f}, right {:.3f}, down {:.3f} m".format(*streams.lever_arm_m.round(3) + 0.0)
    boresight = describe_boresight(streams.body_from_camera), RigOrigin.SETTING if streams.mount_stated else origin
    values = {
        "boresight": (streams.gimbal.stream, RigOrigin.BAG)
        if streams.gimbal and not streams.mount_stated
        else boresight,
        "lever arm": ("-" if of_lever is RigOrigin.UNKNOWN else lever, of_lever),
        "delay": ("-" if of_delay is RigOrigin.UNKNOWN else f"{delay_s:+.3f} s", of_delay),
    }
    return replace(streams, offsets=offsets), values


def describe_boresight(body_from_camera: Floats | None) -> str:
    """The angles of a mount."""
    if body_from_camera is None:
        return "-"
    angles_deg = np.degrees(mount_angles(body_from_camera))
    return "yaw {:.1f}, pitch {:.1f}, roll {:.1f} deg".format(*angles_deg.round(1) + 0.0)


def _describe_topics(
    streams: LogStreams,
    images: ImageStream,
    lidar: SweepStream | None,
    depth: ImageStream | None,
    settings: RigSettings,
) -> dict[str, tuple[str, RigOrigin]]:
    named = {settings.image_topic, settings.lidar_topic, settings.depth_topic, *split_topics(settings.pose_topic)}

    def describe(name: str, driver: Driver) -> tuple[str, RigOrigin]:
        if name in named:
            return name, RigOrigin.SETTING
        return (f"{name} ({driver.name})", RigOrigin.DRIVER) if driver.name else (name, RigOrigin.BAG)

    values = dict.fromkeys(("images", "lens", "poses"), ("-", RigOrigin.UNKNOWN))
    attitudes = None if streams.local else streams.vehicle
    roles: dict[str, PoseStream | ImageStream | SweepStream | None]
    roles = {"images": images, "poses": streams.track, "attitudes": attitudes, "LiDAR": lidar, "depth": depth}
    for role, stream in roles.items():
        if stream:
            values[role] = describe(stream.stream, find_stream_driver(streams.log, stream))
    if settings.camera_file:
        values["lens"] = PurePath(settings.camera_file).name, RigOrigin.FILE
    elif lens := next((camera for camera in streams.log.cameras if camera.frame == images.frame), None):
        values["lens"] = describe(lens.stream, find_driver(lens.stream))
    return values


def _describe_world(streams: LogStreams, settings: RigSettings) -> dict[str, tuple[str, RigOrigin]]:
    driver = find_stream_driver(streams.log, streams.local or require(streams.positions))
    if streams.local:
        origin = RigOrigin.DRIVER if driver.is_z_up else RigOrigin.CONVENTION
        return {"up axis": (settings.up_axis, RigOrigin.SETTING) if settings.up_axis else ("z", origin)}
    if settings.height_datum:
        return {"heights": (settings.height_datum, RigOrigin.SETTING)}
    origin = RigOrigin.DRIVER if driver.name else RigOrigin.CONVENTION
    return {"heights": (driver.height_datum, origin) if driver.height_datum else ("as logged", RigOrigin.UNKNOWN)}


def _list_unused(log: FlightLog, used: Collection[str]) -> tuple[dict[str, str], list[str]]:
    """The reason by topic of a sensor, and those that have no reader."""
    kinds = log.images, log.sweeps, log.positions, log.attitudes, log.poses
    read = {stream.identity.topic for streams in kinds for stream in streams if not stream.identity.is_transform}
    reasons, unknown = {}, []
    for topic, kind in log.metadata["topics"].items():
        words = f"{topic.rpartition('/')[2]} {kind}".lower()
        if topic in used or not log.counts.get(topic):
            continue
        if reason := find_driver(topic, kind).unused:
            reasons[topic] = reason
        elif topic in read:
            reasons[topic] = "not chosen"
        elif kind.endswith("/Imu"):
            reasons[topic] = "it has no orientation"
        elif not find_handler(topic, kind) and _SENSOR.search(words) and not _NO_SENSOR.search(words):
            reasons[topic] = f"no reader for {kind}"
            unknown.append(topic)
    return reasons, unknown

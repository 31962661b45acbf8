"""Chooses the images of a bag, and names each choice among its topics.

Unlike the messages of one autopilot, equally good topics may belong to different vehicles or cameras. If they would
give different maps, the user must choose.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from functools import singledispatch
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, quote
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import vehicle_edges
from epitransfer.pipeline.ingest.georeferencing.stream_choice import (
    PoseRoles,
    StreamChoice,
    StreamTest,
    choose_stream,
    measure_sigma_m,
    median_of_known,
)
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import is_supported_encoding
from epitransfer.pipeline.inputs.readers.bags.drivers import find_stream_driver
from epitransfer.pipeline.inputs.readers.bags.frame_tree import find_chain
from epitransfer.pipeline.inputs.readers.bags.mavros import has_converted_heights
from epitransfer.pipeline.inputs.readers.flight_log import (
    RTK_SIGMA_M,
    AttitudeStream,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    PositionStream,
    interpolate_finite,
)
from epitransfer.pipeline.inputs.readers.interpolation import rotations_at
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER
from epitransfer.pipeline.inputs.readers.stream_identity import StreamSubject

# Receivers on one vehicle agree within this distance plus three sigmas.
_SAME_PLACE_M = 2.0
# Two cameras, or two estimates of one attitude, agree within this angle.
_SAME_DIRECTION_RAD = np.radians(10.0)
# Two estimates of one path agree within this share of its size.
_SAME_SHAPE = 0.1
_UNSET_DEG = 45.0
_NO_PHOTOS = (StreamSubject.DEPTH, StreamSubject.DERIVED)


def select_topics(
    log: FlightLog,
    select: Callable[..., LogStreams],
    pose_topic: str | None,
    image_topic: str | None,
    *,
    has_images: bool,
) -> tuple[LogStreams, ImageStream | None]:
    """The streams of a bag, and its images if they are wanted. The log's warnings name each choice.

    `select` is `select_streams` with the user's settings. `pose_topic` may list several topics, with commas.
    """
    of_images = _choose_images(log, image_topic) if has_images else None
    images = of_images.best if of_images else None
    frame = images.frame if images else ""
    streams = select(log, frame, pose_topic=pose_topic)
    choices: list[StreamChoice[Any]] = [*filter(None, [of_images]), *streams.choices]
    notes = [_account_for(choice, PoseRoles(log, frame, ())) for choice in choices]
    notes += _unused_statements(streams, images)
    if streams.positions:
        datum = find_stream_driver(log, streams.positions).height_datum
        log = replace(log, metadata={**log.metadata, "height_datum": datum})
    return replace(streams, log=replace(log, losses=(*log.losses, *filter(None, notes)))), images


def _account_for(choice: StreamChoice[Any], roles: PoseRoles) -> str:
    """The note on a choice, if there was one to make. Raises an error if a rival disagrees."""
    best = choice.best
    is_camera = isinstance(best, ImageStream)
    setting = "ingest.image_topic" if is_camera else "ingest.pose_topic"
    for rival in choice.rivals:
        if difference := _describe_difference(best, rival, roles):
            options = " or ".join(f"--set {setting}={quote(stream.stream)}" for stream in (best, rival))
            both = "" if is_camera else "; to choose positions and attitudes, give both topics with a comma"
            raise MissingInformationError(
                "E-BAG-26",
                f"several topics could hold the {choice.role}",
                where=roles.log.location,
                found=f"{best.stream} and {rival.stream}: {difference}",
                expected="one topic, or topics that agree",
                hint=options + both,
            )
    others = [rival.stream for rival in choice.rivals]
    others += [f"{name} ({failure})" for name, failure in choice.failures.items() if failure]
    if not others:
        return ""
    return f"the {choice.role} are those of {best.stream}, not of {', '.join(others)}; {setting} changes this"


def _choose_images(log: FlightLog, topic: str | None) -> StreamChoice[ImageStream] | None:
    if not log.images:
        raise InputError(
            "E-BAG-24", "the bag has no images", where=log.location,
            found=", ".join(sorted(log.counts)[:20]) or "no topics", expected="a topic with images",
            hint="if this bag only has the positions of other photos, give it with --logs (ingest.logs), not --bags",
        )  # fmt: skip
    streams = [stream for stream in log.images if topic in {None, stream.stream}]
    if not streams:
        raise InputError(
            "E-BAG-20", "ingest.image_topic names a topic without images", where=log.location, found=str(topic),
            expected=", ".join(stream.stream for stream in log.images),
            hint="set ingest.image_topic to one of these topics",
        )  # fmt: skip
    placed = {frame for edge in vehicle_edges(log) for frame in (edge.parent, edge.child)}
    calibrated = {camera.frame: camera.camera.width * camera.camera.height for camera in log.cameras}
    most = max(len(stream.time_ns) for stream in streams)

    def rank(stream: ImageStream) -> tuple[bool, bool, int, str]:
        pixels = stream.width * stream.height or calibrated.get(stream.frame, 0)
        return 2 * len(stream.time_ns) < most, "mono" in stream.encoding, -pixels, stream.stream

    tests: list[StreamTest[ImageStream]] = [
        StreamTest("unsupported encoding", lambda stream: is_supported_encoding(stream.encoding)),
        StreamTest("no photos", lambda stream: stream.identity.subject not in _NO_PHOTOS),
        StreamTest("covers less time", lambda stream: np.ptp(stream.time_ns), 0.5),
        StreamTest("no camera_info", lambda stream: stream.frame in calibrated),
        StreamTest("no transform to it", lambda stream: stream.frame in placed),
        StreamTest("infrared", lambda stream: stream.identity.subject is not StreamSubject.INFRARED),
    ]
    return choose_stream("images", sorted(streams, key=rank), tests)


@singledispatch
def _describe_difference(best: object, rival: Any, roles: PoseRoles) -> str:
    """How two streams for one role differ; empty if they agree."""
    raise NotImplementedError


@_describe_difference.register
def _compare_cameras(best: ImageStream, rival: ImageStream, roles: PoseRoles) -> str:
    if _find_namespace(best) == _find_namespace(rival) and best.identity.frame == rival.identity.frame:
        return ""
    chain = find_chain(vehicle_edges(roles.log), best.frame, rival.frame) if best.frame != rival.frame else None
    if chain is None:
        return "different cameras"
    rotations, _ = chain.poses_at(roles.instants_ns)
    angle_rad = median_of_known(np.arccos(np.clip(rotations[:, 2, 2], -1.0, 1.0)))
    return f"cameras that look {np.degrees(angle_rad):.0f} deg apart" if angle_rad > _SAME_DIRECTION_RAD else ""


def _find_namespace(stream: ImageStream) -> str:
    """/left of /left/image_raw, /left/image_rect/compressed and /left/rect/image."""
    return re.split(r"/(?:image|rect|compressed|raw)", stream.identity.topic)[0]


@_describe_difference.register
def _compare_positions(best: PositionStream, rival: PositionStream, roles: PoseRoles) -> str:
    horizontal_m = median_of_known(np.linalg.norm(roles.locate(best) - roles.locate(rival), axis=1))
    rival_height_m = interpolate_finite(rival.time_ns, rival.ellipsoidal_m, best.time_ns, ends_hold=False)
    apart_m = np.hypot(horizontal_m, median_of_known(best.ellipsoidal_m - rival_height_m))
    sigmas_m = [measure_sigma_m(best), measure_sigma_m(rival)]
    sigmas_m += [median_of_known(stream.sigma_vertical_m) or CONSUMER.vertical_m for stream in (best, rival)]
    return f"{apart_m:.0f} m apart" if apart_m > _SAME_PLACE_M + 3.0 * np.linalg.norm(sigmas_m) else ""


@_describe_difference.register
def _compare_attitudes(best: AttitudeStream, rival: AttitudeStream, roles: PoseRoles) -> str:
    best_from_rival = np.swapaxes(rotations_at(best, roles.instants_ns), -1, -2) @ rotations_at(
        rival, roles.instants_ns
    )
    angle_rad = median_of_known(np.linalg.norm(vector_from_rotation(best_from_rival), axis=1))
    return f"{np.degrees(angle_rad):.0f} deg apart" if angle_rad > _SAME_DIRECTION_RAD else ""


@_describe_difference.register
def _compare_paths(best: LocalPoseStream, rival: LocalPoseStream, roles: PoseRoles) -> str:
    """Distances within a path do not depend on its frame."""
    best_m, rival_m = (np.linalg.norm(path[:, None] - path, axis=-1) for path in map(roles.locate, (best, rival)))
    apart_m = median_of_known(np.abs(best_m - rival_m))
    return f"paths that differ by {apart_m:.2g} m" if apart_m > _SAME_SHAPE * median_of_known(best_m) else ""


def _unused_statements(streams: LogStreams, images: ImageStream | None) -> list[str]:
    """Warnings about the covariances of the chosen topics, and about a camera that the bag does not place."""
    notes, stated = [], streams.log.metadata.get("stated_sigmas", {})
    # MAVROS states a whole radian until it is configured.
    stated = {topic: sigmas for topic, sigmas in stated.items() if sigmas["attitude_deg"] < _UNSET_DEG}
    if streams.local is not None and (sigmas := stated.get(streams.local.identity.topic)):
        values = {"m": sigmas["position_m"], "deg": sigmas["attitude_deg"]}
        settings = " ".join(f"--set ingest.pose_sigma_{unit}={value:.2g}" for unit, value in values.items() if value)
        notes.append(
            f"the covariances of {streams.local.stream} are not used, because they may include drift. If they are the "
            f"errors of single poses: {settings}"
        )
    elif streams.local is None and streams.vehicle and (sigmas := stated.get(streams.vehicle.stream)):
        notes.append(
            f"the covariances of {streams.vehicle.stream} (sigma {sigmas['attitude_deg']:.2g} deg) are not used: the "
            "attitudes have the sigmas of a typical drone, until the images refine them"
        )
    used = streams.positions
    if used and has_converted_heights(used) and 0.0 < median_of_known(used.sigma_vertical_m) < RTK_SIGMA_M:
        notes.append(
            f"the heights of {used.stream} may be off by a constant that is in no sigma: MAVROS converts them with "
            "another geoid than the receiver. Record gpsstatus/gps1/raw of MAVROS too, or use a control point"
        )
    elif used and find_stream_driver(streams.log, used).height_datum == "egm96":
        notes.append(
            f"the heights of {used.stream} count as EGM96. The receiver's own geoid may differ from it by metres, "
            "which is in no sigma: check them with a control point"
        )
    is_placed = streams.body_from_camera is not None or streams.gimbal or streams.lever_arm_m.any()
    if images and streams.positions and not is_placed:
        notes.append(
            "no transform leads to the camera, so it is taken to be at the antenna. If the recording was split, add "
            "its first file, which has /tf_static; otherwise set ingest.mount"
        )
    elif images and streams.local and not is_placed:
        notes.append("no transform leads from the poses to the camera, so its mount is estimated; or set ingest.mount")
    return notes

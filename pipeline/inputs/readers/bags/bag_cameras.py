"""The calibration of each image topic of a bag, raw or rectified. Source: sensor_msgs/CameraInfo."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from epitransfer.pipeline.inputs.readers.calibration_checks import StatedCamera
from epitransfer.pipeline.inputs.readers.flight_log import FixedTransform, ImageStream, LoggedCamera
from epitransfer.pipeline.inputs.readers.photos.calibration_files import camera_from_parameters

# Only the name of a topic says that its images are rectified: image_rect, image_rect_color, rect/image.
_RECTIFIED = re.compile(r"(?:^|[/_])rect(?:ified)?(?:[/_]|$)")


@dataclass(frozen=True, slots=True)
class CameraInfo:
    """A calibration message."""

    topic: str
    frame: str
    raw: Camera | str  # From K and D, or why there is none
    rectified: Camera | str  # From P, or why there is none
    rectified_from_raw: tuple[float, ...]  # R, row by row
    baseline_m: tuple[float, float]  # From the first camera of a stereo pair to this one, in rectified axes
    # Both before binning and region of interest.
    stated_raw: StatedCamera | None = None
    stated_rectified: StatedCamera | None = None


def parse_camera_info(topic: str, frame: str, message: Any) -> CameraInfo:
    """Reads a calibration message of ROS 1, ROS 2 or Foxglove."""
    k, d, r, p = (
        [float(value) for value in getattr(message, name, getattr(message, name.upper(), ()))] for name in "kdrp"
    )
    model = str(message.distortion_model)
    raw = _stated_camera(message, model, k, d) if k and k[0] else "not calibrated (K is zero)"
    rectified: StatedCamera | str = "no calibration of rectified images (P is zero)"
    baseline_m = 0.0, 0.0
    if len(p) == 12 and p[0] and p[5] and np.isfinite(p).all():
        rectified = _stated_camera(message, "plumb_bob", [*p[:3], *p[4:7], *p[8:11]], [0.0] * 5)
        baseline_m = -p[3] / p[0], -p[7] / p[5]
    elif not any(d):
        rectified = raw
    # Drivers of single cameras may leave R at zero.
    turns = len(r) == 9 and np.all(np.abs(r) < 1.01) and abs(np.linalg.det(np.reshape(r, (3, 3))) - 1.0) < 0.01
    rotation = tuple(r if turns else np.eye(3).ravel())
    cameras = [one if isinstance(one, str) else one.image_camera() for one in (raw, rectified)]
    stated = [None if isinstance(one, str) else one for one in (raw, rectified)]
    return CameraInfo(topic, frame, cameras[0], cameras[1], rotation, baseline_m, stated[0], stated[1])


def _stated_camera(message: Any, model: str, matrix: list[float], distortion: list[float]) -> StatedCamera | str:
    """The calibration with the binning and region of interest of the message, or why there is none."""
    try:
        camera = camera_from_parameters(model, int(message.width), int(message.height), matrix, distortion)
    except InputError as error:
        return f"{error.message}: {error.found}"
    roi, region = getattr(message, "roi", None), None
    if roi is not None and roi.width and roi.height:
        region = int(roi.x_offset), int(roi.y_offset), int(roi.width), int(roi.height)
    across, down = (max(int(getattr(message, name, 1)), 1) for name in ("binning_x", "binning_y"))
    return StatedCamera(camera, region, (across, down))


def calibrate_images(
    images: Sequence[ImageStream], infos: Sequence[CameraInfo], placed_frames: Collection[str], losses: list[str]
) -> tuple[tuple[ImageStream, ...], tuple[LoggedCamera, ...], tuple[FixedTransform, ...]]:
    """Gives each image topic the frame of its calibration; returns images, calibrations and further transforms.

    Raw and rectified images, and both cameras of a stereo pair, may name the same frame, although they differ in lens
    or pose. They get frames of their own, attached to the named one if the bag places it (`placed_frames`).
    """
    frames: dict[tuple[str, str, bool], str] = {}
    named: dict[str, ImageStream] = {}
    cameras: list[tuple[str, str, Camera | str, StatedCamera | None]] = []
    transforms, others = [], {}
    for stream in sorted(images, key=_is_rectified):
        if (info := _find_info(stream, infos)) is None:
            continue
        parent, rectified = stream.frame or info.frame, _is_rectified(stream)
        view = info.topic, parent, rectified
        if view not in frames:
            rotation, centre_m = _pose_in_frame(info, infos, rectified=rectified)
            moved = parent in placed_frames and (centre_m.any() or not np.allclose(rotation, np.eye(3)))
            shared = parent in frames.values() or (not parent and len(infos) * len(images) > 1)
            frame = frames[view] = f"{parent} ({stream.stream})".strip() if moved or shared else parent
            if frame != parent and parent in placed_frames:
                q_wxyz = quaternion_from_rotation(rotation)
                transforms.append(FixedTransform(parent, frame, centre_m, q_wxyz, info.topic))
            lenses = (info.raw, info.stated_raw), (info.rectified, info.stated_rectified)
            cameras.append((info.topic, frame, *lenses[rectified]))
            other, stated = lenses[not rectified]
            if isinstance(other, Camera) and info.raw != info.rectified:
                others[frame] = LoggedCamera(f"{info.topic} ({'K and D' if rectified else 'P'})", frame, other, stated)
        named[stream.stream] = replace(stream, frame=frames[view], identity=replace(stream.identity, frame=parent))
    used = {topic for topic, _, _ in frames}
    cameras += [(info.topic, info.frame, info.raw, info.stated_raw) for info in infos if info.topic not in used]
    losses += dict.fromkeys(f"{topic}: {camera}" for topic, _, camera, _ in cameras if isinstance(camera, str))
    logged = tuple(
        LoggedCamera(topic, frame, camera, stated, others.get(frame))
        for topic, frame, camera, stated in cameras
        if isinstance(camera, Camera)
    )
    return tuple(named.get(stream.stream, stream) for stream in images), logged, tuple(transforms)


def _is_rectified(stream: ImageStream) -> bool:
    return _RECTIFIED.search(stream.stream.lower()) is not None


def _find_info(stream: ImageStream, infos: Sequence[CameraInfo]) -> CameraInfo | None:
    """The calibration with the frame of the images and in the nearest namespace, or the only one."""

    def closeness(info: CameraInfo) -> tuple[bool, int]:
        # RealSense's own recorder has NAME/info/camera_info beside NAME/image/data.
        namespace = info.topic.rpartition("/")[0].removesuffix("/info")
        return info.frame == stream.frame != "", len(namespace) * stream.stream.startswith(f"{namespace}/")

    def is_only(info: CameraInfo) -> bool:
        return len(infos) == 1 and ("depth" in stream.stream.lower()) == ("depth" in info.topic.lower())

    return max((info for info in infos if any(closeness(info)) or is_only(info)), key=closeness, default=None)


def _pose_in_frame(info: CameraInfo, infos: Sequence[CameraInfo], *, rectified: bool) -> tuple[Floats, Floats]:
    """Rotation (3, 3) and centre (3,) m of a camera in the frame that it names: its own, or the first of its pair."""
    firsts = (other for other in infos if other.frame == info.frame and not any(other.baseline_m))
    owner = next(firsts, info) if any(info.baseline_m) else info
    frame_from_rectified = np.reshape(owner.rectified_from_raw, (3, 3)).T
    if owner is info:
        return frame_from_rectified if rectified else np.eye(3), np.zeros(3)
    rectified_from_image = np.eye(3) if rectified else np.reshape(info.rectified_from_raw, (3, 3))
    return frame_from_rectified @ rectified_from_image, frame_from_rectified @ np.array([*info.baseline_m, 0.0])

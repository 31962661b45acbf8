"""The calibration of each image topic of a bag, raw or rectified. Source: sensor_msgs/CameraInfo."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from pipeline.engine.errors import InputError
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.rotations import quaternion_from_rotation
from pipeline.readers.flight_log import FixedTransform, ImageStream, LoggedCamera
from pipeline.readers.photos.calibration_files import camera_from_parameters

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


def parse_camera_info(topic: str, frame: str, message: Any) -> CameraInfo:
    """Reads a calibration message of ROS 1, ROS 2 or Foxglove."""
    k, d, r, p = (
        [float(value) for value in getattr(message, name, getattr(message, name.upper(), ()))] for name in "kdrp"
    )
    raw = _camera(message, str(message.distortion_model), k, d) if k and k[0] else "not calibrated (K is zero)"
    rectified: Camera | str = "no calibration of rectified images (P is zero)"
    baseline_m = 0.0, 0.0
    if len(p) == 12 and p[0] and p[5] and np.isfinite(p).all():
        rectified = _camera(message, "plumb_bob", [*p[:3], *p[4:7], *p[8:11]], [0.0] * 5)
        baseline_m = -p[3] / p[0], -p[7] / p[5]
    elif not any(d):
        rectified = raw
    # Drivers of single cameras may leave R at zero.
    turns = len(r) == 9 and np.all(np.abs(r) < 1.01) and abs(np.linalg.det(np.reshape(r, (3, 3))) - 1.0) < 0.01
    return CameraInfo(topic, frame, raw, rectified, tuple(r if turns else np.eye(3).ravel()), baseline_m)


def _camera(message: Any, model: str, matrix: list[float], distortion: list[float]) -> Camera | str:
    """The matrix describes the full resolution; the region of interest is cut out first, then binned."""
    try:
        camera = camera_from_parameters(model, int(message.width), int(message.height), matrix, distortion)
    except InputError as error:
        return f"{error.message}: {error.found}"
    region = getattr(message, "roi", None)
    if region is not None and region.width and region.height:
        cx, cy = camera.cx - int(region.x_offset), camera.cy - int(region.y_offset)
        camera = replace(camera, width=int(region.width), height=int(region.height), cx=cx, cy=cy)
    across, down = (max(int(getattr(message, name, 1)), 1) for name in ("binning_x", "binning_y"))
    if (across, down) == (1, 1):
        return camera
    # Cameras bin whole blocks and cut off the rest at the right and the bottom.
    binned = camera.width // across, camera.height // down
    if min(binned) < 1:
        raise ValueError(f"binning {across} x {down} of {camera.width} x {camera.height} px")
    return replace(camera, width=binned[0] * across, height=binned[1] * down).resize(*binned)


def calibrate_images(
    images: Sequence[ImageStream], infos: Sequence[CameraInfo], placed_frames: Collection[str], losses: list[str]
) -> tuple[tuple[ImageStream, ...], tuple[LoggedCamera, ...], tuple[FixedTransform, ...]]:
    """Gives each image topic the frame of its calibration; returns images, calibrations and further transforms.

    Raw and rectified images, and both cameras of a stereo pair, may name the same frame, although they differ in lens
    or pose. They get frames of their own, attached to the named one if the bag places it (`placed_frames`).
    """
    frames: dict[tuple[str, str, bool], str] = {}
    named: dict[str, ImageStream] = {}
    cameras: list[tuple[str, str, Camera | str]] = []
    transforms = []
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
            cameras.append((info.topic, frame, info.rectified if rectified else info.raw))
        named[stream.stream] = replace(stream, frame=frames[view])
    used = {topic for topic, _, _ in frames}
    cameras += [(info.topic, info.frame, info.raw) for info in infos if info.topic not in used]
    losses += dict.fromkeys(f"{topic}: {camera}" for topic, _, camera in cameras if isinstance(camera, str))
    return (
        tuple(named.get(stream.stream, stream) for stream in images),
        tuple(LoggedCamera(topic, frame, camera) for topic, frame, camera in cameras if isinstance(camera, Camera)),
        tuple(transforms),
    )


def _is_rectified(stream: ImageStream) -> bool:
    return _RECTIFIED.search(stream.stream.lower()) is not None


def _find_info(stream: ImageStream, infos: Sequence[CameraInfo]) -> CameraInfo | None:
    """The calibration with the frame of the images and in the nearest namespace, or the only one."""

    def closeness(info: CameraInfo) -> tuple[bool, int]:
        namespace = info.topic.rpartition("/")[0]
        return info.frame == stream.frame != "", len(namespace) * stream.stream.startswith(f"{namespace}/")

    return max((info for info in infos if any(closeness(info)) or len(infos) == 1), key=closeness, default=None)


def _pose_in_frame(info: CameraInfo, infos: Sequence[CameraInfo], *, rectified: bool) -> tuple[Floats, Floats]:
    """Rotation (3, 3) and centre (3,) m of a camera in the frame that it names: its own, or the first of its pair."""
    firsts = (other for other in infos if other.frame == info.frame and not any(other.baseline_m))
    owner = next(firsts, info) if any(info.baseline_m) else info
    frame_from_rectified = np.reshape(owner.rectified_from_raw, (3, 3)).T
    if owner is info:
        return frame_from_rectified if rectified else np.eye(3), np.zeros(3)
    rectified_from_image = np.eye(3) if rectified else np.reshape(info.rectified_from_raw, (3, 3))
    return frame_from_rectified @ rectified_from_image, frame_from_rectified @ np.array([*info.baseline_m, 0.0])

"""Reads COLMAP models, binary or text.

A model has any scale, position and rotation. So its poses are only offered if its `georeference.json` states metres.

`pycolmap.Reconstruction` is not used, because it never returns from a file that was cut off.
"""

from __future__ import annotations

import io
import json
import math
import struct
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text, find_encoding, is_wide
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.files import open_source, read_source
from epitransfer.pipeline.inputs.readers.flight_log import (
    NOT_UNIT,
    FlightLog,
    LocalPoseStream,
    LoggedCamera,
    TimeBase,
    normalize_quaternions,
)
from epitransfer.pipeline.inputs.readers.photos.calibration_files import validate_camera
from epitransfer.pipeline.inputs.readers.text.text_table import LONGEST_LINE, MOST_BAD_SHARE, image_name, is_comment

# Names of COLMAP's camera models, by number.
MODEL_NAMES = (
    "SIMPLE_PINHOLE", "PINHOLE", "SIMPLE_RADIAL", "RADIAL", "OPENCV", "OPENCV_FISHEYE", "FULL_OPENCV", "FOV",
    "SIMPLE_RADIAL_FISHEYE", "RADIAL_FISHEYE", "THIN_PRISM_FISHEYE", "RAD_TAN_THIN_PRISM_FISHEYE",
)  # fmt: skip
# Supported models: our name, number of focal lengths, number of distortion coefficients.
_MODELS = {
    "SIMPLE_PINHOLE": ("pinhole", 1, 0),
    "PINHOLE": ("pinhole", 2, 0),
    "SIMPLE_RADIAL": ("brown", 1, 1),
    "RADIAL": ("brown", 1, 2),
    "OPENCV": ("brown", 2, 4),
    "FULL_OPENCV": ("brown", 2, 8),
    "OPENCV_FISHEYE": ("fisheye", 2, 4),
}
# In COLMAP, (0, 0) is the corner of the top-left pixel; here it is its centre.
HALF_PIXEL = 0.5
_UNSUPPORTED_CAMERA_CODE = "E-COLMAP-02"
_COUNT = struct.Struct("<Q")
_CAMERA = struct.Struct("<IiQQ")
_IMAGE = struct.Struct("<I7dI")
_POINT2D_BYTES = 24
_LONGEST_NAME = 4096
# Our export writes this file into a model. Its `axes` begin with the unit.
GEOREFERENCE = "georeference.json"
_GEOREFERENCE_BYTES = 1 << 20


def is_format(head: bytes, name: str) -> bool:
    """Whether a folder contains the cameras and images of a COLMAP model."""
    return not head and all(_find_file(name, part).is_file() for part in ("cameras", "images"))


def read(location: str) -> FlightLog:
    """Reads the cameras of a COLMAP model, and its poses if they are in metres.

    `metadata["camera_of_image"]` assigns a camera to each image.

    Source: COLMAP documentation, "Output Format" and "Camera Models" (src/colmap/sensor/models.h).
    """
    losses: list[str] = []
    cameras = _cameras(location, losses)
    images = sorted(_images(location, losses))
    names, camera_of = [name for name, _, _ in images], {name: camera for name, camera, _ in images}
    if unknown := [name for name in names if camera_of[name] not in cameras]:
        losses.append(f"{len(unknown)} images have a camera that is not in the model: {', '.join(unknown[:3])}")
    pose = np.array([pose for _, _, pose in images], np.float64)
    q_cam_from_world = normalize_quaternions(pose[:, :4])
    centre: Floats = -np.einsum("nji,nj->ni", rotation_from_quaternion(q_cam_from_world), pose[:, 4:])
    poses = LocalPoseStream(
        Path(location).name, np.zeros(len(images), np.int64), centre, q_cam_from_world * (1.0, -1.0, -1.0, -1.0),
        parent="world", child="camera", subject="camera", axes="rdf", image_names=tuple(names),
    )  # fmt: skip
    is_metric = _states_metres(location)
    if not is_metric:
        losses.append(_describe_model_without_unit(len(cameras)))
    return FlightLog(
        location=location,
        format_name="COLMAP model",
        counts={"images": len(images), "cameras": len(cameras)},
        time_base=TimeBase("boot", problem="COLMAP models have no times"),
        poses=(poses,) if is_metric else (),
        cameras=tuple(LoggedCamera(str(number), "", camera) for number, camera in cameras.items()),
        losses=tuple(losses),
        metadata={"camera_of_image": {name: str(camera) for name, camera in camera_of.items() if camera in cameras}},
        lacks_unit=not is_metric,
    )


def _states_metres(folder: str) -> bool:
    """Whether the georeference of a model gives it that unit. One that is damaged, or of another program, does not."""
    file = Path(folder) / GEOREFERENCE
    if not file.is_file():
        return False
    try:
        content = json.loads(decode_text(read_source(str(file), _GEOREFERENCE_BYTES)))
    except (ValueError, RecursionError):
        return False
    return isinstance(content, dict) and str(content.get("axes")).startswith(("metres", "meters"))


def _describe_model_without_unit(n_cameras: int) -> str:
    lens = "The photos get its lens, unless ingest.camera gives one"
    if n_cameras != 1:
        lens = f"It gives no lens either, because it has {n_cameras} cameras instead of one"
    return (
        f"the COLMAP model has no unit, so its poses are not used. {lens}. If the model is in metres, write "
        f'{{"axes": "metres"}} into a file {GEOREFERENCE} in its folder'
    )


# Name, camera, and quaternion and translation cam_from_world of an image.
_Image = tuple[str, int, tuple[float, ...]]


def _check_image(name: str, camera: int, pose: tuple[float, ...]) -> _Image:
    if not name or not all(map(math.isfinite, pose)) or abs(math.hypot(*pose[:4]) - 1.0) > NOT_UNIT:
        raise ValueError("no name, unit quaternion and position")
    return image_name(name), camera, pose


def _find_file(folder: str, part: str) -> Path:
    """The file of a part of the model. Like COLMAP, prefers the binary one."""
    binary = Path(folder) / f"{part}.bin"
    return binary if binary.is_file() else binary.with_suffix(".txt")


def _cameras(folder: str, losses: list[str]) -> dict[int, Camera]:
    location = str(_find_file(folder, "cameras"))
    read_rows = _read_binary_cameras if location.endswith(".bin") else _read_text_cameras
    cameras: dict[int, Camera] = {}
    with open_source(location) as stream:
        try:
            for number, name, width, height, parameters in read_rows(stream, location):
                cameras[number] = _camera(name, width, height, parameters, f"{location}: camera {number}")
        except InputError as error:
            if error.code == _UNSUPPORTED_CAMERA_CODE:
                raise
            # The poses are still useful: the user can add a calibration file.
            losses.append(
                f"{Path(location).name} is damaged after {len(cameras)} cameras, which were read: {error.found}"
            )
    return cameras


def _camera(name: str, width: int, height: int, parameters: tuple[float, ...], where: str) -> Camera:
    if name not in _MODELS:
        raise InputError(
            _UNSUPPORTED_CAMERA_CODE, "unsupported COLMAP camera model", where=where, found=name,
            expected=", ".join(_MODELS),
            hint="run colmap image_undistorter, and use the images and the model that it writes",
        )  # fmt: skip
    model, focals, coefficients = _MODELS[name]
    if len(parameters) != focals + 2 + coefficients:
        raise _invalid_model_error(where, f"{len(parameters)} parameters", f"{focals + 2 + coefficients} for {name}")
    fx, fy = parameters[0], parameters[focals - 1]
    cx, cy = (value - HALF_PIXEL for value in parameters[focals : focals + 2])
    return validate_camera(Camera(model, width, height, fx, fy, cx, cy, parameters[focals + 2 :]), where)


_CameraRow = tuple[int, str, int, int, tuple[float, ...]]


def _read_binary_cameras(stream: BinaryIO, location: str) -> Iterator[_CameraRow]:
    (count,) = _unpack(stream, _COUNT, location)
    for _ in range(count):
        number, model, width, height = _unpack(stream, _CAMERA, location)
        name = MODEL_NAMES[model] if 0 <= model < len(MODEL_NAMES) else f"number {model}"
        kept = _MODELS.get(name)
        # The size of other records is unknown, but the caller raises an error before the next one is read.
        parameters = _unpack(stream, struct.Struct(f"<{kept[1] + 2 + kept[2]}d"), location) if kept else ()
        yield number, name, width, height, parameters


def _read_text_cameras(stream: BinaryIO, location: str) -> Iterator[_CameraRow]:
    for number, line in _lines(stream):
        parts = line.split()
        if not parts:
            continue
        try:
            values = tuple(float(part) for part in parts[4:])
            yield int(parts[0]), parts[1], int(parts[2]), int(parts[3]), values
        except (ValueError, IndexError) as error:
            where, expected = f"{location}:{number}", "CAMERA_ID MODEL WIDTH HEIGHT PARAMS"
            raise _invalid_model_error(where, f"{line[:80]!r}: {error}", expected) from error


def _images(folder: str, losses: list[str]) -> list[_Image]:
    location = str(_find_file(folder, "images"))
    read_rows = _read_binary_images if location.endswith(".bin") else _read_text_images
    with open_source(location) as stream:
        images = read_rows(stream, location, losses)
    if not images:
        raise _invalid_model_error(location, "no images", "at least one image with a pose")
    if twice := [name for name, rows in Counter(name for name, _, _ in images).items() if rows > 1]:
        raise _invalid_model_error(location, f"several poses for image {twice[0]}", "one pose per image")
    return images


def _read_binary_images(stream: BinaryIO, location: str, losses: list[str]) -> list[_Image]:
    images: list[_Image] = []
    size = stream.seek(0, 2)
    stream.seek(0)
    (promised,) = _unpack(stream, _COUNT, location)
    while len(images) < promised:
        try:
            _, *pose, camera = _unpack(stream, _IMAGE, location)
            images.append(_check_image(_read_name(stream), camera, tuple(pose)))
            (points,) = _unpack(stream, _COUNT, location)
            stream.seek(min(stream.tell() + points * _POINT2D_BYTES, size))
        except (ValueError, InputError):
            # Records have no markers, so the next one cannot be found.
            if lost := promised - len(images):
                losses.append(f"{Path(location).name} is damaged or incomplete: {lost} of {promised} images are lost")
            return images
    if stream.tell() < size:
        losses.append(f"{size - stream.tell()} bytes after the last image of {Path(location).name} were ignored")
    return images


def _read_text_images(stream: BinaryIO, location: str, losses: list[str]) -> list[_Image]:
    images: list[_Image] = []
    bad: list[int] = []
    after_image = False
    for number, line in _lines(stream):
        if _is_points_line(line):
            after_image = False
            continue
        parts = line.split(maxsplit=9)
        try:
            images.append(_check_image(parts[9].strip(), int(parts[8]), tuple(float(part) for part in parts[1:8])))
            after_image = True
        except (ValueError, IndexError):
            # The line after an image holds its 2D points, which are not used.
            bad += [] if after_image else [number]
            after_image = False
    # One bad line is always accepted: the last one of a file that was cut off.
    if len(bad) > max(1.0, MOST_BAD_SHARE * (len(images) + len(bad))):
        where, expected = f"{location}:{bad[0]}", "IMAGE_ID QW QX QY QZ TX TY TZ CAMERA_ID NAME, and a line of points"
        raise _invalid_model_error(where, f"{len(bad)} invalid lines", expected)
    if bad:
        lines = ", ".join(map(str, bad[:10]))
        losses.append(f"{len(bad)} invalid lines of {Path(location).name} were left out: {lines}")
    return images


def _is_points_line(line: str) -> bool:
    """Whether a line can hold 2D points: empty, or groups of three numbers."""
    parts = line.split()
    try:
        return len(parts) % 3 == 0 and all(math.isfinite(float(part)) for part in parts)
    except ValueError:
        return False


def _lines(stream: BinaryIO) -> Iterator[tuple[int, str]]:
    """Line numbers and lines without comments. Long lines (2D points) are cut."""
    encoding = find_encoding(stream.read(256))
    wide = is_wide(encoding)
    stream.seek(0)
    # The file may have gigabytes of 2D points, so each line is decoded alone. Latin-1 keeps its bytes until then.
    with io.TextIOWrapper(stream, encoding if wide else "latin-1", errors="replace") as text:
        number, within = 0, False
        while line := text.readline(LONGEST_LINE):
            begins, within = not within, not line.endswith("\n")
            if begins:
                number += 1
                line = (line if wide else decode_text(line.encode("latin-1"))).strip("\n\0")
                if not is_comment(line):
                    yield number, line


def _unpack(stream: BinaryIO, layout: struct.Struct, location: str) -> tuple[Any, ...]:
    data = stream.read(layout.size)
    if len(data) < layout.size:
        raise _invalid_model_error(location, "the file is incomplete", "as many records as its header states")
    return layout.unpack(data)


def _read_name(stream: BinaryIO) -> str:
    """Reads a name that ends with a zero byte."""
    name, end, rest = stream.read(_LONGEST_NAME).partition(b"\0")
    if not end:
        raise ValueError("no end of the name")
    stream.seek(-len(rest), io.SEEK_CUR)
    return name.decode()


def _invalid_model_error(where: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-COLMAP-01", "the COLMAP model cannot be read", where=where, found=found, expected=expected,
        hint="export the model from COLMAP again",
    )  # fmt: skip

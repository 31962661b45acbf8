"""Parses camera calibrations in YAML or JSON, as ROS, OpenCV and Kalibr write them, or as people type them."""

from __future__ import annotations

import json
import math
import re
from collections import ChainMap
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import yaml

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.inputs.readers.calibration_checks import StatedCamera, check_matrix
from epitransfer.pipeline.inputs.readers.files import NoAliasLoader, load_yaml

LARGEST_PX = 1 << 24
# As shares of the long side: wider than any fisheye, and longer than any lens that flies.
_SHORTEST_FOCAL, _LONGEST_FOCAL = 0.1, 100.0
# A principal point nearer to the edge than this share is in other units, or counts from the centre.
_EDGE = 0.03
# Patterns of keys, in lower case without punctuation.
_KEYS = {
    "image_width": r"(image|img|camera)?(width|w)(px)?",
    "image_height": r"(image|img|camera)?(height|h)(px)?",
    "resolution": r"resolution|(image|img)size",
    "camera_matrix": r"(camera|cam|intrinsics?)(matrix|mat)|k|mtx|intrinsics",
    "distortion_coefficients": r"dist(ortion)?(coef[a-z]*|param[a-z]*|matrix|vector)?|d",
    "distortion_model": r"(dist(ortion)?|lens)(model|type)",
    "camera_model": r"camera(model|type)",
    "fisheye_model": r"fisheye(model)?",
}
_INTRINSICS, _COEFFICIENTS = ("fx", "fy", "cx", "cy"), ("k1", "k2", "p1", "p2", "k3", "k4", "k5", "k6")
_KEYS |= {name: f"(camera)?{name}" for name in (*_INTRINSICS, *_COEFFICIENTS)}
_PLAIN = str.maketrans({"\t": "  ", "\xa0": " ", "\u2212": "-", "\u201c": '"', "\u201d": '"', "\x1a": ""})
# Names in ROS (sensor_msgs/CameraInfo) and other tools.
_MODELS = {
    **dict.fromkeys(("plumb_bob", "rational_polynomial", "brown", "radtan"), "brown"),
    **dict.fromkeys(("equidistant", "fisheye", "kannala_brandt"), "fisheye"),
    # RealSense. Its variants all project forwards, and differ only in products of small coefficients.
    **dict.fromkeys(("brown conrady", "inverse brown conrady", "modified brown conrady"), "brown"),
    "kannala brandt4": "fisheye",
    "none": "pinhole",
    "": "",
}
_COEFFICIENT_COUNTS = {"brown": (0, 4, 5, 8), "fisheye": (0, 4), "pinhole": (0,)}

# Our own keys, with their largest values.
_ACCURACY_KEYS = {
    **dict.fromkeys(("readout_s", "sigma_readout_s", "sigma_focal", "sigma_aspect"), 1.0),
    **dict.fromkeys(("sigma_centre_px", "sigma_distortion_px"), 1e4),
}


class _Loader(NoAliasLoader):
    """Reads OpenCV's matrices as mappings; refuses deep nesting and repeated keys."""

    _depth = 0

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        self._depth += 1
        if self._depth > limits.NESTING.most + 1:
            raise ValueError(f"more than {limits.NESTING.most} {limits.NESTING.what}")
        node = super().compose_node(parent, index)
        self._depth -= 1
        return node

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        found, seen = super().construct_mapping(node, deep), set()
        for key, _ in node.value:
            if (name := str(key.value)) in seen:
                raise ValueError(f"the key {name} is there twice (line {key.start_mark.line + 1})")
            seen.add(name)
        return found


def _opencv_matrix(loader: _Loader, node: yaml.Node) -> object:
    return loader.construct_mapping(node, deep=True) if isinstance(node, yaml.MappingNode) else None


_Loader.add_constructor("tag:yaml.org,2002:opencv-matrix", _opencv_matrix)


def parse_stated_camera(data: bytes, where: str = "") -> StatedCamera:
    """Parses a calibration file. It may repeat the camera, as the output of `rostopic echo` does.

    Source: ROS REP 104; OpenCV documentation, FileStorage and the camera calibration tutorial.
    """
    limits.check_limit(limits.CALIBRATION_BYTES, len(data), where)
    try:
        documents = map(_find_camera, _load_documents(decode_text(data)))
        # Our keys form a document of their own if they follow the last "---".
        cameras = {_parse_stated(content, where) for content in documents if content.keys() - _ACCURACY_KEYS.keys()}
    except ValueError as error:
        raise _invalid_calibration_error(where, str(error)) from error
    if len(cameras) != 1:
        raise _invalid_calibration_error(where, "several different cameras" if cameras else "a file without a camera")
    stated = cameras.pop()
    check = check_matrix(stated, where)
    _check_focal_length(check.repaired or stated.sensor, where)
    if check.note and check.repaired is None:
        _check_principal_point(stated.sensor, where)
    return stated


def parse_lens_accuracy(data: bytes, where: str = "") -> dict[str, float]:
    """Those of `readout_s` and the sigmas that a valid calibration file states, as `export --product camera` does."""
    content = ChainMap(*map(_find_camera, _load_documents(decode_text(data))))
    found = {}
    for key, largest in _ACCURACY_KEYS.items():
        if key in content:
            try:
                (found[key],) = _numbers(content[key])
            except ValueError:
                found[key] = math.nan
            # Some sensors are read from the bottom.
            least = -largest if key == "readout_s" else 0.0
            if not least <= found[key] <= largest:
                raise InputError(
                    "E-CAMERA-02", f"impossible {key}", where=where, found=f"{content[key]!r:.80}",
                    expected=f"a number from {least:g} to {largest:g}",
                    hint="correct or remove this line; times are in seconds, and 1 % of the focal length is 0.01",
                )  # fmt: skip
    return found


@dataclass(frozen=True, slots=True)
class KalibrCamera:
    """A camera of Kalibr's chain."""

    topic: str
    lens: bytes  # its section, as a calibration file of its own
    imu_from_cam: Floats | None  # (4, 4)
    time_shift_s: float | None  # the IMU's time minus the camera's

    def fits(self, topic: str) -> bool:
        """Whether a topic has its images, also compressed or in a namespace."""
        return bool(self.topic) and f"/{self.topic.strip('/')}/" in f"/{topic}/"


def parse_kalibr_cameras(data: bytes, where: str = "") -> list[KalibrCamera]:
    """The sections cam0, cam1 and so on; none in another file."""
    limits.check_limit(limits.CALIBRATION_BYTES, len(data), where)
    try:
        documents = [one for one in _load_documents(decode_text(data)) if isinstance(one, Mapping)]
        sections = [one for chain in documents[:1] for key, one in chain.items() if re.fullmatch(r"cam\d+", str(key))]
        # Our keys hold for all cameras if they stand beside the sections.
        shared = {key: value for one in documents for key, value in one.items() if key in _ACCURACY_KEYS}
        return [_parse_kalibr_camera({**shared, **one}) for one in sections if isinstance(one, Mapping)]
    except ValueError as error:
        raise _invalid_calibration_error(where, str(error)) from error


def _parse_kalibr_camera(section: Mapping[str, object]) -> KalibrCamera:
    imu_from_cam = None
    for key in sorted({"T_cam_imu", "T_imu_cam"} & section.keys()):
        numbers = _numbers(section[key])
        matrix = np.resize(numbers, (4, 4))
        if numbers[12:] != [0.0, 0.0, 0.0, 1.0] or abs(np.linalg.det(matrix) - 1.0) > 0.01:
            raise ValueError(f"{key} is no rigid transform of four rows")
        imu_from_cam = matrix if key == "T_imu_cam" else np.linalg.inv(matrix)
    shift_s = next(iter(_numbers(section.get("timeshift_cam_imu", []))), None)
    lens = json.dumps(section, default=str, skipkeys=True).encode()
    return KalibrCamera(str(section.get("rostopic", "")), lens, imu_from_cam, shift_s)


def _load_documents(text: str) -> list[object]:
    if text.lstrip().startswith("<"):
        raise ValueError("XML instead of YAML or JSON")
    # OpenCV writes "%YAML:1.0", which is not valid YAML.
    text = re.sub(r"(?m)^ *%YAML.*", "", text.translate(_PLAIN))
    for number, line in enumerate(text.split("\n"), 1):
        values = line.partition("#")[0].partition("[")[2]
        # Among numbers with spaces between them, "0,5" is one number.
        if " " in values.strip() and re.search(r"(?:^| )-?\d+,0*[1-9]\d*(?:[,;]? |\]|$)", values):
            raise ValueError(f"a decimal comma in line {number}: write 1.5, not 1,5")
    parts = dict.fromkeys(part for part in re.split(r"(?m)^--- *$", text) if part.strip())
    return [content for part in parts if (content := load_yaml(part, _Loader)) is not None]


def _standard_key(key: object) -> str:
    plain = re.sub(r"[\W_]", "", str(key).lower())
    return next((name for name, pattern in _KEYS.items() if re.fullmatch(pattern, plain)), str(key))


def _find_camera(content: object) -> dict[str, object]:
    """The values of the camera by their standard keys, from the top level and from sections such as Kalibr's cam0."""
    if not isinstance(content, Mapping):
        raise ValueError(f"{type(content).__name__} instead of a mapping with image_width, camera_matrix, ...")  # noqa: TRY004
    found: dict[str, object] = {}
    for key, value in content.items():
        # The region of interest of ROS has a width and a height of its own.
        is_section = isinstance(value, Mapping) and "data" not in value and key != "roi"
        for name, item in (_find_camera(value) if is_section else {_standard_key(key): value}).items():
            if item is not None and found.setdefault(name, item) is not item and name in _KEYS and found[name] != item:
                raise ValueError(f"a second {name} in {key}: keep only the camera of the photos")
    return found


def _parse_stated(content: Mapping[str, object], where: str) -> StatedCamera:
    """The camera with the region of interest and the binning of ROS, if the file has them."""
    roi, region = content.get("roi"), None
    if isinstance(roi, Mapping) and roi.get("width") and roi.get("height"):
        left, top, width, height = (_pixels(roi.get(key, 0)) for key in ("x_offset", "y_offset", "width", "height"))
        region = left, top, width, height
    across, down = (max(_pixels(content.get(key, 1)), 1) for key in ("binning_x", "binning_y"))
    stated = StatedCamera(_parse_camera(content, where), region, (across, down))
    stated.image_camera()  # Refuses an impossible binning
    return stated


def _parse_camera(content: Mapping[str, object], where: str) -> Camera:
    if "image_width" not in content and isinstance(size := content.get("resolution"), list) and len(size) == 2:
        content = {**content, "image_width": size[0], "image_height": size[1]}
    width, height = (_pixels(_value(content, name)) for name in ("image_width", "image_height"))
    by_name = "fx" in content and "camera_matrix" not in content
    matrix = _numbers([_value(content, name) for name in _INTRINSICS] if by_name else _value(content, "camera_matrix"))
    if len(matrix) == 4:
        matrix = [matrix[0], 0.0, matrix[2], 0.0, matrix[1], matrix[3], 0.0, 0.0, 1.0]
    if len(matrix) == 9 and matrix[6:] != [0.0, 0.0, 1.0]:
        raise ValueError(f"a camera matrix that ends with {matrix[6:]} instead of 0, 0, 1: is it transposed?")
    stated = str(content.get("distortion_model", content.get("camera_model", "")) or "").strip().lower()
    stated = "" if stated in {"pinhole", "perspective"} else stated
    if not stated and (content.get("fisheye_model") == 1 or _MODELS.get(str(content.get("model"))) == "fisheye"):
        stated = "fisheye"
    return camera_from_parameters(stated, width, height, matrix, _find_distortion(content, stated), where)


def _find_distortion(content: Mapping[str, object], stated: str) -> list[float]:
    """The coefficients in OpenCV's order. A file may have none, but no key that may hold them is ignored."""
    if "distortion_coefficients" in content:
        return _numbers(content["distortion_coefficients"])
    if content.keys() & _COEFFICIENTS:
        is_fisheye = _MODELS.get(stated) == "fisheye"
        if content.get("k4") and not is_fisheye and "k6" not in content:
            raise ValueError("k4 without k5 and k6: for a fisheye lens, add distortion_model: equidistant")
        names = ("k1", "k2", "k3", "k4") if is_fisheye else _COEFFICIENTS[: 8 if content.keys() & {"k5", "k6"} else 5]
        return _numbers([content.get(name, 0.0) for name in names])
    for key, value in content.items():
        items = value.get("data") if isinstance(value, Mapping) else value
        has_their_count = isinstance(items, list) and len(items) in {4, 5, 8}
        is_known = key in _KEYS or key in _ACCURACY_KEYS
        if not is_known and (has_their_count or re.search(r"(?<!un)distor|coef|radial", key.lower())):
            raise ValueError(f"unknown key {key}: remove it, or call it distortion_coefficients")
    return []


def _check_focal_length(camera: Camera, where: str) -> None:
    """Refuses a focal length that is not in pixels of this image."""
    size, long = f"an image of {camera.width} x {camera.height} px", max(camera.width, camera.height)
    shorter, longer = sorted((camera.fx, camera.fy))
    if shorter < _SHORTEST_FOCAL * long or longer > min(_LONGEST_FOCAL * long, 3.0 * shorter):
        raise InputError(
            "E-CAMERA-02", "impossible focal length", where=where,
            found=f"fx {camera.fx:g} and fy {camera.fy:g} for {size}", expected="the focal length in pixels",
            hint="if it is in mm, multiply it by the image width and divide by the sensor width in mm",
        )  # fmt: skip


def _check_principal_point(camera: Camera, where: str) -> None:
    """Refuses a principal point that is not in pixels of this image."""
    size = f"an image of {camera.width} x {camera.height} px"
    if not (_EDGE < camera.cx / camera.width < 1.0 - _EDGE and _EDGE < camera.cy / camera.height < 1.0 - _EDGE):
        raise InputError(
            "E-CAMERA-02", "impossible principal point", where=where,
            found=f"cx {camera.cx:g} and cy {camera.cy:g} for {size}",
            expected="pixels from the top left corner, about half the image size",
            hint="check the image size; if the values count from the centre, add half the width and height",
        )  # fmt: skip


def validate_camera(camera: Camera, where: str) -> Camera:
    """Returns the camera, or raises an InputError if its parameters are impossible."""
    numbers = (camera.fx, camera.fy, camera.cx, camera.cy, *camera.distortion)
    if not all(map(math.isfinite, numbers)) or min(camera.fx, camera.fy, camera.width, camera.height) <= 0:
        raise InputError(
            "E-CAMERA-02", "impossible camera parameters", where=where,
            found=f"image {camera.width} x {camera.height} px; fx, fy, cx, cy, distortion: {numbers}",
            expected="image size, fx and fy above 0; no nan or inf",
            hint="correct the file, or calibrate the camera again",
        )  # fmt: skip
    return camera


def camera_from_parameters(
    stated: str, width: int, height: int, matrix: Sequence[float], distortion: Sequence[float], where: str = ""
) -> Camera:
    """Makes a camera from OpenCV's parameters: K row by row, and the coefficients in OpenCV's order.

    `stated` is the name of the lens model in ROS; empty to choose by the number of coefficients.

    Source: sensor_msgs/CameraInfo; foxglove.CameraCalibration for kannala_brandt.
    """
    if len(matrix) != 9:
        raise _invalid_calibration_error(where, f"a camera matrix of {len(matrix)} numbers instead of 9, row by row")
    if stated.strip().lower() not in _MODELS:
        known = ", ".join(name for name in _MODELS if name and " " not in name)
        raise _invalid_calibration_error(where, f"distortion_model {stated}, which is none of {known}")
    model = _MODELS[stated.strip().lower()] or "brown"
    # OpenCV pads the coefficients with zeros, up to 14.
    counts, count = _COEFFICIENT_COUNTS[model], len(distortion)
    if any(distortion[counts[-1] :]) or (count not in counts and count <= counts[-1]):
        possible = " or ".join(map(str, counts))
        raise _invalid_calibration_error(where, f"{count} distortion coefficients instead of {possible} for {model}")
    if not any(distortion) and model == "brown":
        model = "pinhole"
    coefficients = tuple(distortion[: _COEFFICIENT_COUNTS[model][-1]])
    camera = Camera(model, width, height, matrix[0], matrix[4], matrix[2], matrix[5], coefficients)
    return validate_camera(camera, where)


def _value(content: Mapping[str, object], name: str) -> object:
    if name not in content:
        raise ValueError(f"no {name}; found keys: {', '.join(list(content)[:12]):.300}")
    return content[name]


def _numbers(value: object) -> list[float]:
    """The numbers of a list, or of a matrix as ROS and OpenCV write it."""
    try:
        found = np.asarray(value.get("data") if isinstance(value, Mapping) else value, np.float64).ravel()
    except (TypeError, ValueError, OverflowError):
        found = np.array([np.nan])
    if not np.all(np.isfinite(found)):
        raise ValueError(f"{value!r:.80} instead of a list of finite numbers")
    return [float(number) for number in found]


def _pixels(value: object) -> int:
    value = int(value) if isinstance(value, str) and re.fullmatch(r"\d{1,8}", value) else value
    # Compare first: int() fails for infinity, repr() for very long numbers.
    size = value if isinstance(value, int | float) and not isinstance(value, bool) else -1
    if 0 <= size < LARGEST_PX and size == int(size):
        return int(size)
    raise ValueError(f"{value!r:.80} instead of an image size in whole pixels")


def _invalid_calibration_error(where: str, found: str) -> InputError:
    return InputError(
        "E-CAMERA-01", "invalid calibration file", where=where, found=found,
        expected="a ROS camera_info YAML, or an OpenCV YAML with camera_matrix and distortion_coefficients",
    )  # fmt: skip

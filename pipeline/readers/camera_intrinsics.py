"""Camera intrinsics: from a calibration file (ROS camera_info or OpenCV), DewarpData, or the tags of a photo."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import yaml

from pipeline.engine.errors import InputError
from pipeline.geometry.cameras import Camera, LensSigmas
from pipeline.readers.dji_tags import Exif, UnusablePhotoError, Xmp, find_rotating_viewer, xmp_number
from pipeline.readers.files import NoAliasLoader, load_yaml, open_source

# Equivalent focal lengths refer to the diagonal of the 36 x 24 mm frame (CIPA DC-008, FocalLengthIn35mmFilm).
_FULL_FRAME_DIAGONAL_MM = math.hypot(36.0, 24.0)

# By EXIF model: sensor width, mm, from data sheets ("effective" widths were computed from a calibration); and time to
# read an image, ms, 0 for a mechanical shutter, None if unknown.
# Source of the times: measurements collected by OpenDroneMap (opendm/rollingshutter.py).
_SENSORS: Mapping[str, tuple[float, int | None]] = {
    "FC300C": (6.317, 33),  # Phantom 3 Standard
    "FC300S": (6.317, 33),  # Phantom 3 Professional; effective: self-calibration, 457 px at 800 px width
    "FC300X": (6.317, 33),  # Phantom 3 Professional
    "FC300XW": (6.317, 33),  # Phantom 3 4K
    "FC330": (6.25, 33),  # Phantom 4
    "FC6310": (13.2, 0),  # Phantom 4 Pro
    "FC6310S": (13.2, 0),  # Phantom 4 Pro V2
    "FC6310R": (13.2, 0),  # Phantom 4 RTK
    "FC6360": (4.8, 0),  # Phantom 4 Multispectral; effective: calibrated focal length 1913 px at 5.74 mm and 1600 px
    "FC220": (5.66, 64),  # Mavic Pro; effective: calibration 3320 px at 4.7 mm and 4000 px
    "FC2103": (6.17, 32),  # Mavic Air
    "FC3170": (6.4, 27),  # Mavic Air 2
    "FC3411": (13.2, 32),  # Air 2S
    "FC7203": (6.17, 25),  # Mavic Mini
    "FC7303": (6.17, None),  # Mini 2
    "FC3582": (9.6, 26),  # Mini 3 Pro
    "FC8482": (9.6, None),  # Mini 4 Pro
    "FC8282": (9.6, None),  # Air 3
    "L1D-20c": (13.2, 56),  # Mavic 2 Pro
    "FC2204": (6.17, None),  # Mavic 2 Zoom
    "L2D-20c": (17.3, 0),  # Mavic 3
    "M3E": (17.3, 0),  # Mavic 3 Enterprise
    "FC350": (6.17, 30),  # Zenmuse X3
    "FC550": (17.3, None),  # Zenmuse X5
    "FC6510": (13.2, 0),  # Zenmuse X4S
    "FC6520": (17.3, 0),  # Zenmuse X5S
    "FC6540": (23.5, None),  # Zenmuse X7
    "ZenmuseP1": (35.9, 0),  # Zenmuse P1
}
# These models have several sensors. The thermal one has the shape 5:4, with 640 x 512 pixels of 12 micrometres.
_THERMAL_MODELS, _THERMAL_WIDTH_MM = ("ZH20T", "M30T", "M3T", "MAVIC2-ENTERPRISE-ADVANCED"), 7.68
# By a pattern of "make model": approximate focal length of the widest mode, as a share of the long side.
_FISHEYES = {
    r"gopro": 0.44,
    r"parrot.* (bebop|disco)": 0.35,
    r"dji.* (fc3305|fc8183|fc8485|ac00\d|osmo ?action)": 0.46,  # FPV, Avata, Avata 2, Action
}
# Focal lengths as shares of the long side. The limits are 7 and 350 mm in the 35 mm format.
_GUESSED_FOCAL, _GUESSED_FISHEYE_FOCAL, _SHORTEST_FOCAL, _LONGEST_FOCAL = 0.8, 0.45, 0.2, 10.0
# Two tags contradict each other if their focal lengths differ by more than this factor.
_CONTRADICTION = 1.3
# Tags that imply a narrower sensor have the size of a resized copy, and the resolution of its original.
_NARROWEST_SENSOR_MM = 3.5
# Largest relative difference of aspect ratios that resizing explains.
_SAME_ASPECT = 0.02
_SIGMA_READOUT_S, _SIGMA_UNKNOWN_READOUT_S = 0.005, 0.02
# Wider images are crops of a 4:3 or 3:2 sensor, but the equivalent focal length refers to the whole sensor.
_CROPPED_ASPECT = 1.6


def focal_px_from_35mm(focal_35mm: float | None, width: int, height: int) -> float | None:
    """Focal length in px from the 35 mm equivalent; None without one."""
    if focal_35mm is None:
        return None
    long, short = max(width, height), min(width, height)
    if long / short > _CROPPED_ASPECT:
        short = round(long * 0.75)
    return focal_35mm / _FULL_FRAME_DIAGONAL_MM * math.hypot(long, short)


@dataclass(frozen=True, slots=True)
class CameraCalibration:
    """Camera intrinsics, a description of their source, and their accuracy."""

    camera: Camera
    source: str
    sigmas: LensSigmas
    note: str = ""  # What was wrong with the tags
    has_focal_tag: bool = True  # False if nothing but the image size gives the focal length

    @property
    def is_guess(self) -> bool:
        """Whether the focal length must be found from the photos."""
        return self.sigmas.focal >= GUESSED_FOCAL_SIGMA

    @classmethod
    def calibrated(cls, camera: Camera, source: str) -> CameraCalibration:
        """A camera that somebody calibrated."""
        return cls(camera, source, _lens_sigmas(camera, _CALIBRATED))


# Errors of a lens by the source of its parameters: share of the focal length and of fy / fx, then principal point and
# distortion as shares of the image width. Measured on real flights: DewarpData was wrong by 1.4 % of the width at the
# principal point, and by 0.7 and 1.9 % in fx and fy; a focal length from the sensor width was wrong by 4 %.
_CALIBRATED = (0.002, 0.0005, 0.0015, 0.0005)
_FACTORY = (0.01, 0.007, 0.01, 0.004)
_NOMINAL = (0.04, 0.001, 0.01, 0.03)
# These are not measured. Action cameras have modes that crop or straighten the image, which the tags do not name.
_TAGGED_FISHEYE = (0.02, 0.001, 0.03, 0.01)
_NOMINAL_FISHEYE = (0.2, 0.002, 0.02, 0.08)
_GUESSED = (0.5, 0.001, 0.02, 0.08)
_CROPPED_FOCAL_SIGMA = 0.2
GUESSED_FOCAL_SIGMA = 0.25
"""From this `LensSigmas.focal` on, the focal length is only a start for finding it from the photos."""


def _lens_sigmas(camera: Camera, shares: tuple[float, float, float, float]) -> LensSigmas:
    focal, aspect, centre, distortion = shares
    width = max(camera.width, camera.height)
    return LensSigmas(focal, aspect, centre * width, distortion * width, _SIGMA_UNKNOWN_READOUT_S)


def camera_from_tags(
    exif: Exif, xmp: Xmp, width: int, height: int, given: CameraCalibration | None = None
) -> CameraCalibration:
    """The camera of a photo, at the size of the file; a calibration `given` by the user replaces the tags.

    The distortion in DewarpData is always applied: on a real Phantom 4 Multispectral strip, the epipolar residual is
    0.83 px with it and 1.88 px without. An uncorrected yaw error of 1.6 deg hides this.
    """
    # The long side of a sensor is its width, unless the user's calibration says otherwise.
    turned = (height > width) != (given is not None and given.camera.height > given.camera.width)
    size = (height, width) if turned else (width, height)
    if given is not None:
        found = CameraCalibration.calibrated(_scale_calibration(given.camera, *size, given.source), given.source)
    else:
        found = _from_tags(exif, xmp, *size)
    if turned:
        # The shutter rolls along the columns of this file, which the camera model cannot describe.
        return _allow_any_turn(found, width, height)
    # Size tags cannot show half a turn; only the name of the editor does.
    if find_rotating_viewer(exif, xmp):
        found = _allow_any_turn(found, width, height)
    return _with_readout(found, exif.model)


def _from_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration:
    """The camera of a photo that is at least as wide as high."""
    tagged = (max(exif.pixel_size), min(exif.pixel_size)) if exif.pixel_size else (width, height)
    exif = replace(exif, pixel_size=tagged)
    cropped = abs(tagged[0] * height / (tagged[1] * width) - 1.0) > _SAME_ASPECT
    size = tagged if cropped else (width, height)
    found = _from_fisheye_tags(exif, xmp, *size) or _from_calibration_tags(exif, xmp, *size) or _from_exif(exif, *size)
    return _crop(found, width, height) if cropped else found


def _crop(whole: CameraCalibration, width: int, height: int) -> CameraCalibration:
    """The camera of the largest central crop that has the file's shape, with sigmas that allow other crops."""
    scale = max(width / whole.camera.width, height / whole.camera.height)
    old = whole.camera
    cut_x, cut_y = (scale * old.width - width) / 2.0, (scale * old.height - height) / 2.0
    cx, cy = scale * (old.cx + 0.5) - 0.5 - cut_x, scale * (old.cy + 0.5) - 0.5 - cut_y
    camera = replace(old, width=width, height=height, fx=scale * old.fx, fy=scale * old.fy, cx=cx, cy=cy)
    sigmas = replace(
        whole.sigmas,
        # A side of unchanged length shows that the crop was not resized.
        focal=max(whole.sigmas.focal, 0.0 if scale == 1.0 else _CROPPED_FOCAL_SIGMA),
        centre_px=math.hypot(scale * whole.sigmas.centre_px, max(cut_x, cut_y) / 2.0),
        distortion_px=scale * whole.sigmas.distortion_px,
    )
    note = f"the size tags ({old.width} x {old.height} px) have another shape than the file: it may be cropped"
    return CameraCalibration(camera, f"{whole.source}, cropped", sigmas, whole.note or note)


def _allow_any_turn(found: CameraCalibration, width: int, height: int) -> CameraCalibration:
    """The camera of a photo turned in an unknown direction: what depends on the direction moves into the sigmas."""
    old, sigmas = found.camera, found.sigmas
    off_centre_px = math.hypot(old.cx - (old.width - 1) / 2.0, old.cy - (old.height - 1) / 2.0)
    radial = tuple(0.0 if old.model == "brown" and k in {2, 3} else value for k, value in enumerate(old.distortion))
    fx, fy = (old.fx, old.fy) if width == old.width else (old.fy, old.fx)
    camera = Camera(old.model, width, height, fx, fy, (width - 1) / 2.0, (height - 1) / 2.0, radial)
    return replace(found, camera=camera, sigmas=replace(sigmas, centre_px=math.hypot(sigmas.centre_px, off_centre_px)))


def _with_readout(found: CameraCalibration, model: str) -> CameraCalibration:
    _, readout_ms = _SENSORS.get(model.strip(), (0.0, None))
    sigma_s = _SIGMA_UNKNOWN_READOUT_S if readout_ms is None else _SIGMA_READOUT_S if readout_ms else 0.0
    camera = replace(found.camera, readout_s=(readout_ms or 0) / 1000.0)
    return replace(found, camera=camera, sigmas=replace(found.sigmas, readout_s=sigma_s))


def parse_dewarp_data(text: str) -> tuple[float, ...] | None:
    """Parses DewarpData, "date;fx,fy,cx,cy,k1,k2,p1,p2,k3", where the date may be missing; None when invalid.

    The principal point is relative to the image centre, px.

    Source: DJI Phantom 4 RTK and Mavic 3M image processing guides.
    """
    values = _parse_numbers(text.rpartition(";")[2])
    return values if len(values) == 9 and values[0] > 0.0 and values[1] > 0.0 else None


def _parse_numbers(text: str) -> tuple[float, ...]:
    """The numbers of a tag; empty unless all are finite."""
    try:
        values = tuple(float(part) for part in re.split(r"[,\s]+", text) if part)
    except ValueError:
        return ()
    return values if all(map(math.isfinite, values)) else ()


def _from_fisheye_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera of a fisheye lens that the tags or the camera model name; None for other lenses."""
    name, stated = f"{exif.make} {exif.model}".lower(), xmp.tags.get("Camera:ModelType", "").lower()
    widest = next((share for pattern, share in _FISHEYES.items() if re.search(pattern, name)), None)
    if stated != "fisheye" and (stated or widest is None or xmp_number(xmp, "DewarpFlag") == 1.0):
        return None
    if camera := _from_fisheye_polynomial(exif, xmp, width, height):
        return CameraCalibration(camera, "Camera:FisheyePolynomial", _lens_sigmas(camera, _TAGGED_FISHEYE))
    nominal = _from_exif(exif, width, height)
    # Makers derive the 35 mm equivalent of the widest mode as if the lens were no fisheye, which makes it too short.
    focal = max((widest or 0.0) * width, 0.0 if nominal.is_guess else nominal.camera.fx)
    camera = _centred_camera(width, height, focal or _GUESSED_FISHEYE_FOCAL * width, (0.0,) * 4)
    if not focal:
        return replace(nominal, camera=camera, source="a guess for a fisheye lens")
    return CameraCalibration(camera, "nominal fisheye lens", _lens_sigmas(camera, _NOMINAL_FISHEYE))


def _from_fisheye_polynomial(exif: Exif, xmp: Xmp, width: int, height: int) -> Camera | None:
    """Fits OpenCV's fisheye model to that of Pix4D: radius in px = C * polynomial(angle / 90 deg)."""
    affine = _parse_numbers(xmp.tags.get("Camera:FisheyeAffineMatrix", ""))
    polynomial = _parse_numbers(xmp.tags.get("Camera:FisheyePolynomial", ""))
    if len(affine) != 4 or polynomial[:2] != (0.0, 1.0) or max(map(abs, polynomial)) > 10.0:
        return None
    quarter_px = affine[0] * width / max(exif.pixel_size or (width,))
    if not _is_possible_focal(quarter_px / (math.pi / 2.0), width):
        return None
    quarters = np.linspace(0.0, min(1.0, 0.5 * math.hypot(width, height) / quarter_px), 50)
    powers = (quarters[:, None] * math.pi / 2.0) ** np.array([1, 3, 5])
    focal, k1, k2 = np.linalg.lstsq(powers, quarter_px * np.polyval(polynomial[::-1], quarters))[0].tolist()
    return _centred_camera(width, height, focal, (k1 / focal, k2 / focal, 0.0, 0.0)) if focal > 0.0 else None


def _centred_camera(width: int, height: int, focal: float, fisheye: tuple[float, ...] = ()) -> Camera:
    model = "fisheye" if fisheye else "pinhole"
    return Camera(model, width, height, focal, focal, (width - 1) / 2.0, (height - 1) / 2.0, fisheye)


def _from_calibration_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera by DewarpData, else by CalibratedFocalLength; None without a plausible one."""
    full_width, full_height = _original_size(exif, xmp, width, height)
    # The drone has already removed the distortion; the focal length is unchanged.
    dewarped = (xmp_number(xmp, "DewarpFlag") or 0.0) == 1.0
    corrected = ", lens already corrected (DewarpFlag 1)"
    values = parse_dewarp_data(xmp.tags.get("DewarpData", ""))
    if values is not None and _is_plausible_focal(values[0], exif, full_width, full_height):
        fx, fy, dx, dy, *distortion = values
        centre = (full_width - 1) / 2.0 + dx, (full_height - 1) / 2.0 + dy
        model, coefficients = ("pinhole", ()) if dewarped else ("brown", tuple(distortion))
        camera = Camera(model, full_width, full_height, fx, fy, *centre, coefficients).resize(width, height)
        source = "DewarpData" + (corrected if dewarped else "")
        return CameraCalibration(camera, source, _lens_sigmas(camera, _FACTORY))
    focal = xmp_number(xmp, "CalibratedFocalLength")
    if focal is None or focal <= 0.0 or not _is_plausible_focal(focal, exif, full_width, full_height):
        return None
    # DJI's origin is the corner of the first pixel (it writes half the image size), OpenCV's is its centre.
    cx = xmp_number(xmp, "CalibratedOpticalCenterX") or full_width / 2.0
    cy = xmp_number(xmp, "CalibratedOpticalCenterY") or full_height / 2.0
    camera = Camera("pinhole", full_width, full_height, focal, focal, cx - 0.5, cy - 0.5).resize(width, height)
    source = "CalibratedFocalLength" + (corrected if dewarped else ", distortion unknown")
    return CameraCalibration(camera, source, _lens_sigmas(camera, _NOMINAL))


def _from_exif(exif: Exif, width: int, height: int) -> CameraCalibration:
    """The camera by the best of the EXIF tags, or a guess."""
    by_sensor, by_tag, by_plane = _exif_focals(exif, width, height)
    zoom, note = exif.digital_zoom, ""
    # Makers differ in whether the 35 mm equivalent and the focal plane resolution include the digital zoom.
    if by_sensor and by_tag and not 1.0 / _CONTRADICTION < by_tag / by_sensor < _CONTRADICTION * zoom:
        focal, source = by_tag, "a guess from the 35 mm equivalent"
        note = "the focal length tags contradict each other"
    elif by_sensor:
        focal, source = by_sensor, "EXIF focal length, sensor width table"
        if by_tag and abs(by_sensor / by_tag - 1.0) > 0.05:
            source += f" (the 35 mm tag alone would give {by_tag:.0f} px)"
    elif by_tag:
        focal, source = by_tag, "EXIF 35 mm equivalent (diagonal)"
    elif by_plane:
        focal, source = by_plane, "EXIF focal length and focal plane resolution"
    else:
        focal, source = _GUESSED_FOCAL * width, "a guess from the image size"
        note = "the tags give no plausible focal length"
    shares = _GUESSED if note else _NOMINAL
    if zoom > 1.0 and _is_possible_focal(focal * zoom, width):
        focal, source = focal * zoom, f"{source}, digital zoom {zoom:g}"
        if not by_sensor:
            shares = (max(shares[0], 1.0 - 1.0 / zoom), *shares[1:])
    camera = _centred_camera(width, height, focal)
    return CameraCalibration(camera, source, _lens_sigmas(camera, shares), note, bool(by_sensor or by_tag or by_plane))


def _exif_focals(exif: Exif, width: int, height: int) -> list[float | None]:
    """Focal lengths in px by sensor table, 35 mm equivalent and focal plane resolution; None if unknown or absurd."""
    sensor_mm, _ = _SENSORS.get(exif.model.strip(), (None, None))
    if exif.model.strip() in _THERMAL_MODELS and 4 * width == 5 * height:
        sensor_mm = _THERMAL_WIDTH_MM
    # The resolution of the focal plane is that of the original image.
    original_px = max(exif.original_width_px or 0.0, *(exif.pixel_size or (width,)))
    plane_mm = original_px / (exif.focal_plane_px_per_mm or math.inf)
    focals = (
        exif.focal_mm / sensor_mm * width if exif.focal_mm and sensor_mm else None,
        focal_px_from_35mm(exif.focal_35mm, width, height),
        exif.focal_mm / plane_mm * width if exif.focal_mm and plane_mm >= _NARROWEST_SENSOR_MM else None,
    )
    return [focal if focal and _is_possible_focal(focal, width) else None for focal in focals]


def _is_possible_focal(focal: float, width: int) -> bool:
    return _SHORTEST_FOCAL < focal / width < _LONGEST_FOCAL


def _is_plausible_focal(focal: float, exif: Exif, width: int, height: int) -> bool:
    """Whether a calibrated focal length roughly agrees with the 35 mm equivalent.

    Some firmware writes millimetres, or the focal length of another camera of the drone.
    """
    expected = focal_px_from_35mm(exif.focal_35mm, width, height)
    if expected is None or not _is_possible_focal(expected, width):
        return _is_possible_focal(focal, width)
    return 0.5 < focal / expected < 2.0


def _original_size(exif: Exif, xmp: Xmp, width: int, height: int) -> tuple[int, int]:
    """The image size that the calibration tags refer to; differs from the file's size if the file was resampled."""
    if exif.pixel_size is not None and exif.pixel_size != (width, height):
        return exif.pixel_size
    cx, cy = xmp_number(xmp, "CalibratedOpticalCenterX"), xmp_number(xmp, "CalibratedOpticalCenterY")
    if cx is not None and cy is not None and 1.0 < min(cx, cy) <= max(cx, cy) < _LARGEST_PX:
        ratio_x, ratio_y = round(2.0 * cx) / width, round(2.0 * cy) / height
        # The optical centre is a few percent off the middle. Only a larger common factor means resampling.
        if abs(ratio_x / ratio_y - 1.0) < 0.05 and not 0.8 < ratio_x < 1.25:
            scale = (ratio_x + ratio_y) / 2.0
            return round(width * scale), round(height * scale)
    return width, height


def _scale_calibration(camera: Camera, width: int, height: int, source: str) -> Camera:
    if (camera.width, camera.height) == (width, height):
        return camera
    if abs(camera.width * height - camera.height * width) > max(width, height):
        raise UnusablePhotoError(
            f"the photo has {width} x {height} px, but the calibration ({source}) is for "
            f"{camera.width} x {camera.height} px, "
            "a different aspect ratio: calibrate the camera with the aspect ratio that you use in flight"
        )
    return camera.resize(width, height)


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


_MAX_BYTES = 1 << 20
_LARGEST_PX = 1 << 24
_SIZE = (("image_width", "width", "image_Width"), ("image_height", "height", "image_Height"))
_MATRIX = ("camera_matrix", "Camera_Matrix", "cameraMatrix", "K", "k")
_DISTORTION = ("distortion_coefficients", "Distortion_Coefficients", "distCoeffs", "D", "d")
# Names in ROS (sensor_msgs/CameraInfo) and other tools.
_MODELS = {
    **dict.fromkeys(("plumb_bob", "rational_polynomial", "brown", "radtan"), "brown"),
    **dict.fromkeys(("equidistant", "fisheye", "kannala_brandt"), "fisheye"),
    "none": "pinhole",
    "": "",
}
_COEFFICIENT_COUNTS = {"brown": (0, 4, 5, 8), "fisheye": (0, 4), "pinhole": (0,)}


class _Loader(NoAliasLoader):
    """Reads OpenCV's matrices as mappings."""


def _opencv_matrix(loader: _Loader, node: yaml.Node) -> object:
    return loader.construct_mapping(node, deep=True) if isinstance(node, yaml.MappingNode) else None


_Loader.add_constructor("tag:yaml.org,2002:opencv-matrix", _opencv_matrix)


def read_calibration(location: str) -> CameraCalibration:
    """Reads the calibration file of a camera."""
    with open_source(location) as stream:
        camera = parse_calibration(stream.read(_MAX_BYTES + 1), location)
    return CameraCalibration.calibrated(camera, f"calibration file {location.rpartition('/')[2]}")


def parse_calibration(data: bytes, where: str = "") -> Camera:
    """Parses YAML written by ROS's camera_calibration or OpenCV's FileStorage.

    Source: ROS REP 104; OpenCV documentation, FileStorage and the camera calibration tutorial.
    """
    if len(data) > _MAX_BYTES:
        raise _invalid_calibration_error(where, f"more than {_MAX_BYTES} bytes")
    try:
        text = data.decode("utf-8-sig")
        # OpenCV writes "%YAML:1.0", which is not valid YAML.
        if text.lstrip().startswith("%YAML:"):
            text = text.lstrip().partition("\n")[2]
        content = load_yaml(text, _Loader)
        if not isinstance(content, Mapping):
            raise ValueError(f"{type(content).__name__} instead of a mapping with image_width, camera_matrix, ...")  # noqa: TRY301, TRY004
        width, height = (_pixels(_value(content, names)) for names in _SIZE)
        matrix, distortion = _numbers(_value(content, _MATRIX)), _numbers(_value(content, _DISTORTION, ()))
    except ValueError as error:
        raise _invalid_calibration_error(where, str(error)) from error
    stated = str(content.get("distortion_model", content.get("camera_model", "")) or "").strip().lower()
    stated = "" if stated in {"pinhole", "perspective"} else stated
    stated = "fisheye" if not stated and content.get("fisheye_model") == 1 else stated
    return camera_from_parameters(stated, width, height, matrix, distortion, where)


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
        known = ", ".join(name for name in _MODELS if name)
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


def _value(content: Mapping[str, object], names: Sequence[str], default: object = None) -> object:
    found = next((content[name] for name in names if content.get(name) is not None), default)
    if found is None:
        raise ValueError(f"no {names[0]}; found keys: {', '.join(map(str, list(content)[:12]))}")
    return found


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
    # Compare first: int() fails for infinity, repr() for very long numbers.
    size = value if isinstance(value, int | float) and not isinstance(value, bool) else -1
    if 0 <= size < _LARGEST_PX and size == int(size):
        return int(size)
    raise ValueError(f"{value!r:.80} instead of an image size in whole pixels")


def _invalid_calibration_error(where: str, found: str) -> InputError:
    return InputError(
        "E-CAMERA-01", "invalid calibration file", where=where, found=found,
        expected="a ROS camera_info YAML, or an OpenCV YAML with camera_matrix and distortion_coefficients",
    )  # fmt: skip

"""Camera intrinsics: from a calibration file (ROS camera_info or OpenCV), DewarpData, or the tags of a photo.

A focal length outside 7 to 350 mm (35 mm equivalent) counts as missing. That of the camera model replaces it, or else
a guess of 0.8 times the long side. One that only a single tag gives is doubtful, with a sigma of 20 %, if it is below
12 mm or its sensor does not fit the shape of the photo. A photo with another shape than its size tags counts as a
central crop, unless its tags state the crop. Each calibration passes `calibration_checks` before it is used.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace

import numpy as np

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.inputs.readers.calibration_checks import (
    StatedCamera,
    check_matrix,
    describe_principal_point,
    is_far_from_centre,
)
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.photos import makers
from epitransfer.pipeline.inputs.readers.photos.calibration_files import (
    LARGEST_PX,
    parse_kalibr_cameras,
    parse_lens_accuracy,
    parse_stated_camera,
)
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError, find_rotating_viewer, read_crop
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, parse_numbers, xmp_number

# Equivalent focal lengths refer to the diagonal of the 36 x 24 mm frame (CIPA DC-008, FocalLengthIn35mmFilm).
_FULL_FRAME_DIAGONAL_MM = math.hypot(36.0, 24.0)

# Lenses have their principal point nearer to the middle than this share of the image.
_OFF_CENTRE = 0.05
# Resizing moves both coordinates of the principal point by the same factor, within this share.
_SAME_FACTOR = 0.05
# Focal lengths as shares of the long side. The limits are 7 and 350 mm in the 35 mm format.
_GUESSED_FOCAL, _GUESSED_FISHEYE_FOCAL, _SHORTEST_FOCAL, _LONGEST_FOCAL = 0.8, 0.45, 0.2, 10.0
# Few lenses that keep lines straight are shorter than this share of the long side: 12 mm in the 35 mm format.
_SHORTEST_USUAL_FOCAL = 0.33
# Two tags contradict each other if their focal lengths differ by more than this factor.
_CONTRADICTION = 1.3
# Tags that imply a narrower sensor have the size of a resized copy, and the resolution of its original.
_NARROWEST_SENSOR_MM = 3.5
# The widest sensors on drones are of medium format.
_WIDEST_SENSOR_MM = 56.0
# Largest relative difference of aspect ratios that resizing explains.
_SAME_ASPECT = 0.02
# Pixels are square: the two resolutions of the focal plane differ by at most this share, which allows rough tags.
_UNEQUAL_RESOLUTIONS = 0.05
_SIGMA_READOUT_S, _SIGMA_UNKNOWN_READOUT_S = 0.005, 0.02
# A longer readout time in the tags is damage.
_LONGEST_READOUT_MS = 1000.0
# The aspect ratios of the photos that cameras store.
_PHOTO_ASPECTS = (4 / 3, 3 / 2, 16 / 9)
# Wider images are crops of a 4:3 or 3:2 sensor, but the equivalent focal length refers to the whole sensor.
_CROPPED_ASPECT = 1.6
_DEWARPED = ", lens already corrected (DewarpFlag 1)"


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
    states_readout: bool = False  # Whether a calibration file gives the readout time, instead of the tags
    # What a file or a log states, before its binning and region of interest. None for tags, and once it is checked.
    stated: StatedCamera | None = field(default=None, repr=False)
    overruled: CameraCalibration | None = field(default=None, repr=False)  # The same before photos changed its fx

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
# Pixels are square. On a flight with one tilt, only this fixes the focal length: 0.1 % of fy / fx moves it by 0.7 %.
_NOMINAL = (0.04, 0.0002, 0.01, 0.03)
# These are not measured. Action cameras have modes that crop or straighten the image, which the tags do not name.
_TAGGED_FISHEYE = (0.02, 0.001, 0.03, 0.01)
_NOMINAL_FISHEYE = (0.2, 0.002, 0.02, 0.08)
# Video modes crop the sensor, for stabilisation or for a higher frame rate. The subtitles do not say by how much.
_NOMINAL_VIDEO = (0.12, *_NOMINAL[1:])
_GUESSED = (0.5, 0.0002, 0.02, 0.08)
DOUBTFUL_FOCAL_SIGMA = 0.2
"""From this `LensSigmas.focal` on, a flying height that the user states replaces the focal length."""
GUESSED_FOCAL_SIGMA = 0.25
"""From this `LensSigmas.focal` on, the focal length is only a start for finding it from the photos."""


def _lens_sigmas(camera: Camera, shares: tuple[float, float, float, float]) -> LensSigmas:
    focal, aspect, centre, distortion = shares
    width = max(camera.width, camera.height)
    return LensSigmas(focal, aspect, centre * width, distortion * width, _SIGMA_UNKNOWN_READOUT_S)


def guess_focal_px(camera: Camera) -> float:
    """The focal length of a usual lens with this model and image size."""
    return max(camera.width, camera.height) * (_GUESSED_FISHEYE_FOCAL if camera.model == "fisheye" else _GUESSED_FOCAL)


def distrust_lens(found: CameraCalibration) -> CameraCalibration:
    """The camera whose principal point, distortion and readout time are no surer than a guess."""
    guessed = _lens_sigmas(found.camera, _GUESSED)
    sigmas = LensSigmas(**{name: max(sigma, getattr(guessed, name)) for name, sigma in asdict(found.sigmas).items()})
    return replace(found, sigmas=replace(sigmas, focal=found.sigmas.focal))


def camera_from_tags(
    exif: Exif, xmp: Xmp, width: int, height: int, given: CameraCalibration | None = None
) -> CameraCalibration:
    """The camera of a photo, at the size of the file; a calibration `given` by the user replaces the tags.

    The distortion in DewarpData is always applied: on a real Phantom 4 Multispectral strip, the epipolar residual is
    0.83 px with it and 1.88 px without. An uncorrected yaw error of 1.6 deg hides this.
    """
    if given is None and (cropped := _from_stated_crop(exif, xmp, width, height)):
        return cropped
    # The long side of a sensor is its width, unless the user's calibration says otherwise.
    turned = (height > width) != (given is not None and given.camera.height > given.camera.width)
    size = (height, width) if turned else (width, height)
    if given is not None:
        given = _check_given(given, size)
        camera, own = _scale_calibration(given.camera, *size, given.source), given.sigmas
        scale = camera.width / given.camera.width
        sigmas = replace(own, centre_px=scale * own.centre_px, distortion_px=scale * own.distortion_px)
        sigmas = replace(sigmas, readout_s=_SIGMA_UNKNOWN_READOUT_S) if turned else sigmas
        found = replace(given, camera=camera, sigmas=sigmas)
    else:
        found = _from_tags(exif, xmp, *size)
    if turned:
        # The shutter rolls along the columns of this file, which the camera model cannot describe.
        return _allow_any_turn(found, width, height)
    # Size tags cannot show half a turn; only the name of the editor does.
    if find_rotating_viewer(exif, xmp):
        found = replace(_allow_any_turn(found, width, height), states_readout=False)
    return _with_readout(found, exif, xmp)


def _from_stated_crop(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera of a photo whose tags state its crop; None without one, or if it was turned or cropped again."""
    if not (edges := read_crop(xmp)):
        return None
    left, top, right, bottom = edges
    size = round(width / (right - left)), round(height / (bottom - top))
    if all(abs(size[0] / size[1] / aspect - 1.0) > _SAME_ASPECT for aspect in _PHOTO_ASPECTS):
        return None
    # The size tags are those of the original, or those of the export.
    tagged = size if exif.pixel_size == (width, height) else exif.pixel_size
    whole = camera_from_tags(replace(exif, pixel_size=tagged), replace(xmp, standard={}), *size)
    old = whole.camera
    cx = old.cx - left * old.width
    cy = old.cy - top * old.height
    camera = replace(old, width=width, height=height, cx=cx, cy=cy, readout_s=(bottom - top) * old.readout_s)
    return replace(whole, camera=camera, source=f"{whole.source}, cropped as tagged")


def _check_given(given: CameraCalibration, image_size: tuple[int, int]) -> CameraCalibration:
    """The calibration of a file or a log, repaired if need be, and with a note on its fault."""
    check = check_matrix(given.stated or StatedCamera(given.camera), given.source, image_size)
    found = replace(given, stated=None, note="; ".join(filter(None, (given.note, check.note))))
    if check.repaired is None:
        return found
    camera = replace(check.repaired, readout_s=given.camera.readout_s)
    scale = camera.width / given.camera.width
    own = given.sigmas
    sigmas = replace(own, centre_px=scale * own.centre_px, distortion_px=scale * own.distortion_px)
    found = replace(found, camera=camera, source=f"{given.source}, repaired", sigmas=sigmas)
    return _allow_other_scale(found) if check.is_estimate else found


def _allow_other_scale(found: CameraCalibration) -> CameraCalibration:
    """Widens the sigmas of a matrix whose image size was estimated from its principal point."""
    least, own = _lens_sigmas(found.camera, _NOMINAL), found.sigmas
    sigmas = replace(own, focal=max(own.focal, least.focal), centre_px=max(own.centre_px, 2.0 * least.centre_px))
    return replace(found, sigmas=sigmas)


def camera_from_subtitles(focal_35mm: float, zoom: float, width: int, height: int) -> CameraCalibration:
    """The camera of a video by its 35 mm equivalent, which is 0 if unknown, and its digital zoom."""
    long = max(width, height)
    focal = focal_px_from_35mm(focal_35mm, width, height) or 0.0
    source, shares, note = "focal_len of the subtitles", _NOMINAL_VIDEO, ""
    # A shorter one is not the 35 mm equivalent.
    if focal < _SHORTEST_USUAL_FOCAL * long:
        focal, source, shares = _GUESSED_FOCAL * long, "a guess from the image size", _GUESSED
        note = "the subtitles give no plausible focal length"
    camera = _centred_camera(width, height, focal)
    return zoom_camera(CameraCalibration(camera, source, _lens_sigmas(camera, shares), note, not note), zoom)


def zoom_camera(found: CameraCalibration, zoom: float) -> CameraCalibration:
    """The camera after zooming in by a factor, which is only nominal."""
    if zoom == 1.0:
        return found
    old = found.camera
    least = _lens_sigmas(old, _NOMINAL)
    sigmas = LensSigmas(**{name: max(sigma, getattr(least, name)) for name, sigma in asdict(found.sigmas).items()})
    camera = replace(old, fx=zoom * old.fx, fy=zoom * old.fy)
    if (stated := found.stated) is not None:
        stated = replace(stated, sensor=replace(stated.sensor, fx=zoom * stated.sensor.fx, fy=zoom * stated.sensor.fy))
    return replace(found, camera=camera, source=f"{found.source}, zoom {zoom:.3g}", sigmas=sigmas, stated=stated)


def _from_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration:
    """The camera of a photo that is at least as wide as high."""
    # A converter may have copied only the XMP packet.
    exif = replace(exif, model=exif.model or xmp.tags.get("DroneModel", ""))
    tagged = (max(exif.pixel_size), min(exif.pixel_size)) if exif.pixel_size else (width, height)
    exif = _correct_focal_plane(replace(exif, pixel_size=tagged), *tagged)
    cropped = abs(tagged[0] * height / (tagged[1] * width) - 1.0) > _SAME_ASPECT
    size = tagged if cropped else (width, height)
    found = _from_fisheye_tags(exif, xmp, *size)
    if found is None:
        readers = (_from_dewarp_data, _from_skydio_tags, _from_perspective_tags, _from_design_values)
        found = next(filter(None, (read(exif, xmp, *size) for read in readers)), None)
        found = _check_tags(found, exif) if found else _from_exif(exif, *size)
    return _crop(found, width, height) if cropped else found


def _check_tags(found: CameraCalibration, exif: Exif) -> CameraCalibration:
    """The camera of a maker's calibration tags, if it fits the photo; otherwise a repaired one with a note."""
    found, size = _check_tagged_centre(found), (found.camera.width, found.camera.height)
    nominal = _from_exif(exif, *size)
    # Makers differ in which tags include the digital zoom.
    is_comparable = nominal.has_focal_tag and not nominal.note and exif.digital_zoom == 1.0
    focals = [focal for focal in _exif_focals(exif, *size) if focal]
    if not is_comparable or any(1.0 / _CONTRADICTION < found.camera.fx / focal < _CONTRADICTION for focal in focals):
        return found
    fault = (
        f"{found.source} gives a focal length of {found.camera.fx:.0f} px and EXIF {nominal.camera.fx:.0f} px, "
        "so the calibration may be for another image size"
    )
    # EXIF does not depend on the image size, but one tag alone may be the wrong one.
    if sum(1.0 / _CONTRADICTION < focal / nominal.camera.fx < _CONTRADICTION for focal in focals) > 1:
        return replace(nominal, note=f"{fault}: EXIF is used")
    return replace(found, sigmas=replace(found.sigmas, focal=DOUBTFUL_FOCAL_SIGMA), note=fault)


def _check_tagged_centre(found: CameraCalibration) -> CameraCalibration:
    """Replaces a principal point that is far from the centre. A maker's tags describe the whole sensor."""
    old = found.camera
    if not is_far_from_centre(old):
        return found
    note = f"{describe_principal_point(old, found.source)}: the centre is used"
    camera = replace(old, cx=(old.width - 1) / 2.0, cy=(old.height - 1) / 2.0)
    return _allow_other_scale(replace(found, camera=camera, note=note))


def _tagged_calibration(
    camera: Camera, source: str, shares: tuple[float, float, float, float], *, is_size_estimated: bool
) -> CameraCalibration:
    """The calibration of a maker's tags; with a note if only their principal point showed their image size."""
    found = CameraCalibration(camera, source, _lens_sigmas(camera, shares))
    if not is_size_estimated:
        return found
    note = f"the calibration tags are for another image size: {source} is scaled by their principal point"
    return _allow_other_scale(replace(found, note=note))


def _correct_focal_plane(exif: Exif, width: int, height: int) -> Exif:
    """Pixels are square, so two resolutions with the ratio of the image's sides are the sensor's size in mm."""
    across, down = exif.focal_plane_px_per_mm, exif.focal_plane_rows_per_mm
    if not across or not down or abs(across / down - 1.0) <= _UNEQUAL_RESOLUTIONS:
        return exif
    if abs(across * height / (down * width) - 1.0) > _SAME_ASPECT or across > _WIDEST_SENSOR_MM:
        return exif
    px_per_mm = max(exif.original_width_px or 0.0, width) / across
    return replace(exif, focal_plane_px_per_mm=px_per_mm, focal_plane_rows_per_mm=px_per_mm)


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
        focal=max(whole.sigmas.focal, 0.0 if scale == 1.0 else DOUBTFUL_FOCAL_SIGMA),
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


def _with_readout(found: CameraCalibration, exif: Exif, xmp: Xmp) -> CameraCalibration:
    size = exif.pixel_size or (found.camera.width, found.camera.height)
    readout_ms, sigma_s = _find_readout(exif, xmp, max(size), min(size))
    # A photo with a global or mechanical shutter has no readout time, whatever the calibrated flight had.
    if found.states_readout and sigma_s:
        return found
    camera = replace(found.camera, readout_s=readout_ms / 1000.0)
    return replace(found, camera=camera, sigmas=replace(found.sigmas, readout_s=sigma_s))


def _find_readout(exif: Exif, xmp: Xmp, width: int, height: int) -> tuple[float, float]:
    """The time to read an image of this original size, ms, and its sigma, s."""
    sensor, shutter = makers.find_sensor(exif, width, height), xmp.tags.get("ShutterType", "").lower()
    if shutter == "mechanical" or sensor.always_global:
        return 0.0, 0.0
    if 0.0 < (tagged_ms := _read_tagged_readout(exif, xmp, width, height)) < _LONGEST_READOUT_MS:
        return tagged_ms, _SIGMA_READOUT_S
    if sensor.global_shutter and shutter != "electronic":
        return 0.0, _SIGMA_UNKNOWN_READOUT_S
    if not isinstance(modes := sensor.readout_ms, Mapping):
        return (0.0, _SIGMA_UNKNOWN_READOUT_S) if modes is None else (modes, _SIGMA_READOUT_S)
    is_wide = width / height > _CROPPED_ASPECT
    sizes = [size for size in modes if (size[0] / size[1] > _CROPPED_ASPECT) == is_wide] or list(modes)
    # A shrunk copy may come from any larger mode.
    sizes = [size for size in sizes if size[0] >= width] or sizes[-1:]
    is_certain = len(sizes) == 1 or sizes[0][0] == width
    return modes[sizes[0]], _SIGMA_READOUT_S if is_certain else _SIGMA_UNKNOWN_READOUT_S


def _read_tagged_readout(exif: Exif, xmp: Xmp, width: int, height: int) -> float:
    """The readout time by Camera:LineReadoutTime, which has ns for each row of the sensor, in ms; 0 without it."""
    row_ns = xmp_number(xmp, "Camera:LineReadoutTime") or 0.0
    centre = _tagged_centre(exif, xmp, width)
    # An editor may have changed the size tags. The principal point then still shows half the rows of the sensor.
    rows = 2.0 * centre[1] if centre and _is_resized(centre, width, height) else height
    return 1e-6 * row_ns * rows


def parse_dewarp_data(text: str) -> tuple[float, ...] | None:
    """Parses DewarpData, "date;fx,fy,cx,cy,k1,k2,p1,p2,k3", where the date may be missing; None when invalid.

    The principal point is relative to the image centre, px. DewarpDataK6 goes on with k4, k5 and k6.

    Source: DJI Phantom 4 RTK and Mavic 3M image processing guides; Matrice 4 Series user manual, "Photo File".
    """
    values = parse_numbers(text.rpartition(";")[2])
    return values if len(values) in {9, 12} and values[0] > 0.0 and values[1] > 0.0 else None


def _from_fisheye_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera of a fisheye lens that the tags or the camera model name; None for other lenses."""
    name, stated = f"{exif.make} {exif.model}".lower(), xmp.tags.get("Camera:ModelType", "").lower()
    widest = next((share for pattern, share in makers.FISHEYES.items() if re.search(pattern, name)), None)
    if stated != "fisheye" and (stated or widest is None or xmp_number(xmp, "DewarpFlag") == 1.0):
        return None
    if camera := _from_fisheye_polynomial(exif, xmp, width, height):
        centre = _tagged_centre(exif, xmp, width)
        is_resized = centre is not None and _is_resized(centre, width, height)
        if centre is not None:
            # The affine matrix is in pixels of the image that has this principal point near its centre.
            scale = 0.5 * (width / (2.0 * centre[0]) + height / (2.0 * centre[1])) if is_resized else 1.0
            fx, fy, cx, cy = (scale * value for value in (camera.fx, camera.fy, *centre))
            camera = replace(camera, fx=fx, fy=fy, cx=cx, cy=cy)
        found = _tagged_calibration(camera, "Camera:FisheyePolynomial", _TAGGED_FISHEYE, is_size_estimated=is_resized)
        return _check_tagged_centre(found)
    nominal = _from_exif(exif, width, height)
    # Makers derive the 35 mm equivalent of the widest mode as if the lens were no fisheye, which makes it too short.
    focal = max((widest or 0.0) * width, 0.0 if nominal.is_guess else nominal.camera.fx)
    camera = _centred_camera(width, height, focal or _GUESSED_FISHEYE_FOCAL * width, (0.0,) * 4)
    if not focal:
        return replace(nominal, camera=camera, source="a guess for a fisheye lens")
    return CameraCalibration(camera, "nominal fisheye lens", _lens_sigmas(camera, _NOMINAL_FISHEYE))


def _from_fisheye_polynomial(exif: Exif, xmp: Xmp, width: int, height: int) -> Camera | None:
    """Fits OpenCV's fisheye model to that of Pix4D: radius in px = C * polynomial(angle / 90 deg)."""
    affine = parse_numbers(xmp.tags.get("Camera:FisheyeAffineMatrix", ""))
    polynomial = parse_numbers(xmp.tags.get("Camera:FisheyePolynomial", ""))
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


def _is_dewarped(xmp: Xmp) -> bool:
    """Whether the drone has removed the distortion; the focal length is unchanged."""
    return xmp_number(xmp, "DewarpFlag") == 1.0


def _from_dewarp_data(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera by DJI's factory calibration; None without a plausible one."""
    full, is_estimate = _original_size(exif, _optical_centre(xmp, "CalibratedOpticalCenter"), width, height)
    # A flight refines five coefficients, so those of the same model come first.
    name = "DewarpData" if parse_dewarp_data(xmp.tags.get("DewarpData", "")) else "DewarpDataK6"
    values = parse_dewarp_data(xmp.tags.get(name, ""))
    if values is None or not _is_plausible_focal(values[0], exif, *full):
        return None
    fx, fy, dx, dy, *distortion = values
    centre = (full[0] - 1) / 2.0 + dx, (full[1] - 1) / 2.0 + dy
    model, coefficients = ("pinhole", ()) if _is_dewarped(xmp) else ("brown", tuple(distortion))
    camera = Camera(model, *full, fx, fy, *centre, coefficients).resize(width, height)
    source = name + (_DEWARPED if _is_dewarped(xmp) else "")
    return _tagged_calibration(camera, source, _FACTORY, is_size_estimated=is_estimate)


def _from_design_values(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera by DJI's CalibratedFocalLength, which is the same for all cameras of a model."""
    centre, focal = _optical_centre(xmp, "CalibratedOpticalCenter"), xmp_number(xmp, "CalibratedFocalLength")
    full, is_estimate = _original_size(exif, centre, width, height)
    if focal is None or not _is_plausible_focal(focal, exif, *full):
        return None
    # DJI's origin is the corner of the first pixel (it writes half the image size), OpenCV's is its centre.
    cx, cy = centre or (full[0] / 2.0, full[1] / 2.0)
    camera = Camera("pinhole", *full, focal, focal, cx - 0.5, cy - 0.5).resize(width, height)
    source = "CalibratedFocalLength" + (_DEWARPED if _is_dewarped(xmp) else ", distortion unknown")
    return _tagged_calibration(camera, source, _NOMINAL, is_size_estimated=is_estimate)


def _from_skydio_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera by Skydio's factory calibration: pixels of the whole sensor, and k1, k2, k3 in DewarpData."""
    fx, fy = (xmp_number(xmp, f"skydio:CalibratedFocalLength/{axis}") for axis in "XY")
    centre = _optical_centre(xmp, "skydio:CalibratedOpticalCenter/")
    if fx is None or fy is None or centre is None or exif.digital_zoom > _LONGEST_FOCAL:
        return None
    is_whole = _is_central(centre, *(exif.pixel_size or (width, height)))
    # Thermal photos of the X2 carry the calibration of its colour camera.
    if not is_whole and makers.find_band(exif, xmp, width, height).kind is makers.BandKind.THERMAL:
        return None
    full, is_estimate = _original_size(exif, centre, width, height)
    zoom = exif.digital_zoom
    if not all(_is_plausible_focal(focal, exif if zoom == 1.0 else Exif(), *full) for focal in (fx, fy)):
        return None
    middle = (np.array(full) - 1.0) / 2.0
    cx, cy = (middle + zoom * (centre - middle)).tolist()
    k = parse_numbers(xmp.tags.get("skydio:DewarpData", ""))
    is_raw = xmp.tags.get("skydio:PhotoDewarpResult", "NONE").endswith("NONE")
    distortion = (k[0], k[1], 0.0, 0.0, k[2]) if len(k) == 3 and is_raw else ()
    camera = Camera("brown" if distortion else "pinhole", *full, zoom * fx, zoom * fy, cx, cy, distortion)
    camera = camera.resize(width, height)
    shares = _FACTORY if distortion and is_whole else _NOMINAL
    return _tagged_calibration(camera, "Skydio's calibration tags", shares, is_size_estimated=is_estimate)


def _from_perspective_tags(exif: Exif, xmp: Xmp, width: int, height: int) -> CameraCalibration | None:
    """The camera by Pix4D's tags: millimetres from the corner of the sensor, and R1, R2, R3, T1, T2."""
    focal = xmp_number(xmp, "Camera:PerspectiveFocalLength")
    point_mm = parse_numbers(xmp.tags.get("Camera:PrincipalPoint", ""))
    if focal is None:
        return None
    centre, px_per_mm = _tagged_centre(exif, xmp, width), _px_per_mm(exif, width)
    is_resized = centre is not None and _is_resized(centre, width, height)
    if is_resized:
        centre = None
    if centre is None and len(point_mm) == 2 and point_mm[0] > 0.0:
        # The resolution is missing, or that of a larger original. The principal point is about half the sensor.
        px_per_mm = width / (2.0 * point_mm[0])
    # Older MicaSense firmware writes pixels.
    if xmp.tags.get("Camera:PerspectiveFocalLengthUnits") != "mm" and not _is_possible_focal(focal * px_per_mm, width):
        focal /= exif.focal_plane_px_per_mm or math.inf
    if exif.digital_zoom > 1.0 or not _is_plausible_focal(focal * px_per_mm, exif, width, height):
        return None
    camera = _centred_camera(width, height, focal * px_per_mm)
    if centre is not None:
        camera = replace(camera, cx=centre[0], cy=centre[1])
    k = parse_numbers(xmp.tags.get("Camera:PerspectiveDistortion", ""))
    if len(k) == 5 and any(k) and not _is_dewarped(xmp):
        camera = replace(camera, model="brown", distortion=(k[0], k[1], k[3], k[4], k[2]))
    shares = _FACTORY if centre and camera.distortion else _NOMINAL
    return _tagged_calibration(camera, "Camera:PerspectiveFocalLength", shares, is_size_estimated=is_resized)


def _px_per_mm(exif: Exif, width: int) -> float:
    """Pixels of the file per mm of the sensor; 0 if unknown. The tagged resolution is that of the original image."""
    original_px = max(exif.original_width_px or 0.0, *(exif.pixel_size or (width,)))
    return (exif.focal_plane_px_per_mm or 0.0) * width / original_px


def _tagged_centre(exif: Exif, xmp: Xmp, width: int) -> tuple[float, float] | None:
    """Camera:PrincipalPoint in pixels, if the resolution of the focal plane is known."""
    point = [_px_per_mm(exif, width) * mm - 0.5 for mm in parse_numbers(xmp.tags.get("Camera:PrincipalPoint", ""))]
    return (point[0], point[1]) if len(point) == 2 and 1.0 < min(point) <= max(point) < LARGEST_PX else None


def _optical_centre(xmp: Xmp, prefix: str) -> tuple[float, float] | None:
    cx, cy = (xmp_number(xmp, prefix + axis) for axis in "XY")
    return (cx, cy) if cx is not None and cy is not None and 1.0 < min(cx, cy) <= max(cx, cy) < LARGEST_PX else None


def _is_central(point: Sequence[float], width: int, height: int) -> bool:
    return max(abs(point[0] / width - 0.5), abs(point[1] / height - 0.5)) < _OFF_CENTRE


def _is_resized(centre: tuple[float, float], width: int, height: int) -> bool:
    """Whether a principal point is that of an image with this shape and another size.

    A measured one is a few percent off the middle. Only a larger common factor means resampling.
    """
    is_common_factor = abs(centre[0] * height / (centre[1] * width) - 1.0) < _SAME_FACTOR
    return is_common_factor and not _is_central(centre, width, height)


def _from_exif(exif: Exif, width: int, height: int) -> CameraCalibration:
    """The camera by the best of the EXIF tags, or a guess."""
    by_sensor, by_tag, by_plane = focals = _exif_focals(exif, width, height)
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
    elif by_model := _exif_focals(
        replace(exif, focal_mm=makers.find_sensor(exif, width, height).lens_mm), width, height
    )[0]:
        focal, source = by_model, "the data sheet of the camera model"
    else:
        focal, source = _GUESSED_FOCAL * width, "a guess from the image size"
        note = "the tags give no plausible focal length"
    shares = _GUESSED if note else _NOMINAL
    if not note and (note := _find_doubt(exif, width, height, focal, focals)):
        shares = (DOUBTFUL_FOCAL_SIGMA, *shares[1:])
    if zoom > 1.0 and _is_possible_focal(focal * zoom, width):
        focal, source = focal * zoom, f"{source}, digital zoom {zoom:g}"
        # A zoom enlarges the middle of the image, and distortion grows with the cube of the radius.
        shares = (*shares[:3], shares[3] / zoom**2)
        if not by_sensor and not exif.is_zoom_measured:
            shares = (max(shares[0], 1.0 - 1.0 / zoom), *shares[1:])
    camera = _centred_camera(width, height, focal)
    return CameraCalibration(camera, source, _lens_sigmas(camera, shares), note, bool(by_sensor or by_tag or by_plane))


def _find_doubt(exif: Exif, width: int, height: int, focal: float, focals: Sequence[float | None]) -> str:
    """Why a focal length in px that only one tag gives is doubtful; empty if it is not."""
    if sum(1.0 / _CONTRADICTION < other / focal < _CONTRADICTION for other in focals if other) > 1:
        return ""
    if focal < _SHORTEST_USUAL_FOCAL * width:
        return "the focal length in the tags is unusually short"
    by_sensor, by_tag, _ = focals
    # Photo modes are square, or at least 4:3. A thermal sensor behind the same model name is not.
    is_mode = not 1.0 + _SAME_ASPECT < width / height < 4 / 3 - _SAME_ASPECT
    is_whole = abs(width / height / makers.find_sensor(exif, width, height).aspect - 1.0) <= _SAME_ASPECT
    if by_sensor and not is_mode and not is_whole:
        return "the photo has another shape than the sensor of its camera model, so its focal length is doubtful"
    across, down = exif.focal_plane_px_per_mm, exif.focal_plane_rows_per_mm
    if not by_sensor and not by_tag and across and down and abs(across / down - 1.0) > _UNEQUAL_RESOLUTIONS:
        return "the focal plane resolutions do not fit the shape of the photo, so its focal length is doubtful"
    return ""


def _exif_focals(exif: Exif, width: int, height: int) -> list[float | None]:
    """Focal lengths in px by sensor table, 35 mm equivalent and focal plane resolution; None if unknown or absurd."""
    sensor = makers.find_sensor(exif, width, height)
    # A narrower mode has all rows of the sensor, but not all columns.
    used = width / height / sensor.aspect
    sensor_mm = sensor.width_mm and sensor.width_mm * (used if used < 1.0 - _SAME_ASPECT else 1.0)
    # The resolution of the focal plane is that of the original image.
    original_px = max(exif.original_width_px or 0.0, *(exif.pixel_size or (width,)))
    plane_mm = original_px / (exif.focal_plane_px_per_mm or math.inf)
    is_sensor = _NARROWEST_SENSOR_MM <= plane_mm <= _WIDEST_SENSOR_MM
    if is_sensor and sensor.has_variants:
        sensor_mm = None
    focals = (
        exif.focal_mm / sensor_mm * width if exif.focal_mm and sensor_mm else None,
        focal_px_from_35mm(exif.focal_35mm, width, height),
        exif.focal_mm / plane_mm * width if exif.focal_mm and is_sensor else None,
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


def _original_size(
    exif: Exif, centre: tuple[float, float] | None, width: int, height: int
) -> tuple[tuple[int, int], bool]:
    """The image size that the calibration tags refer to, and whether it is only an estimate.

    It differs from the file's size if the file was resampled.
    """
    if exif.pixel_size is not None and exif.pixel_size != (width, height):
        return exif.pixel_size, False
    if centre is not None:
        ratio_x, ratio_y = round(2.0 * centre[0]) / width, round(2.0 * centre[1]) / height
        # A design value is exactly the middle of the original.
        if all(value.is_integer() for value in centre) and abs(ratio_x / ratio_y - 1.0) * height < 1.0:
            return (round(2.0 * centre[0]), round(2.0 * centre[1])), False
        if _is_resized(centre, width, height):
            scale = (ratio_x + ratio_y) / 2.0
            return (round(width * scale), round(height * scale)), True
    return (width, height), False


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


def read_calibration(location: str, topic: str = "") -> CameraCalibration:
    """Reads the calibration file of a camera. Of several cameras, that with the topic of the images counts."""
    data = read_source(location, limits.CALIBRATION_BYTES.most + 1)
    if topic:
        data = next((one.lens for one in parse_kalibr_cameras(data, location) if one.fits(topic)), data)
    lens, stated = parse_stated_camera(data, location), parse_lens_accuracy(data, location)
    camera = lens.image_camera()
    found = CameraCalibration.calibrated(camera, f"calibration file {location.rpartition('/')[2]}")
    least = found.sigmas
    # A sigma of 0 comes from a flight without a rolling shutter. Other modes of the camera may have one.
    if "readout_s" in stated and stated.get("sigma_readout_s") != 0.0:
        found = replace(found, camera=replace(camera, readout_s=stated["readout_s"]), states_readout=True)
        least = replace(least, readout_s=_SIGMA_READOUT_S)
    # A lens changes a little between flights, however well one of them has determined it.
    sigmas = {name: max(sigma, stated.get(f"sigma_{name}", 0.0)) for name, sigma in asdict(least).items()}
    return replace(found, sigmas=LensSigmas(**sigmas), stated=lens)

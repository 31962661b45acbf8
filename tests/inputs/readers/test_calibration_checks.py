"""A camera matrix of another image size is repaired or named, whatever states it; a sound one passes in silence."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.ingest.georeferencing.stream_extraction import find_calibration
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    CameraCalibration,
    camera_from_tags,
    read_calibration,
    zoom_camera,
)
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp
from tests.support.files.bag_files import BEGAN_NS, camera_info, write_mcap

Size = tuple[int, int]
Matrix = tuple[float, float, float, float]  # fx, fy, cx, cy

# One lens in the modes of its sensor, worked out by hand: a binned pixel has its centre amid its block.
SENSOR, WHOLE = (2048, 1536), (1600.0, 1600.0, 1043.5, 751.5)
BINNED_4, BINNED_2 = (400.0, 400.0, 260.5, 187.5), (800.0, 800.0, 521.5, 375.5)
ROI = {"x_offset": 600, "y_offset": 100, "width": 1000, "height": 800}
IN_ROI, BINNED_IN_ROI = (1600.0, 1600.0, 443.5, 651.5), (800.0, 800.0, 221.5, 325.5)
CORNER = {"x_offset": 0, "y_offset": 0, "width": 1024, "height": 768}


def binning(across: int, down: int | None = None) -> dict[str, Any]:
    return {"binning_x": across, "binning_y": down or across}


def calibration(source: str, folder: Path, size: Size, matrix: Matrix, more: dict[str, Any]) -> CameraCalibration:
    fx, fy, cx, cy = matrix
    k = [fx, 0.0, cx, 0.0, fy, cy, 0.0, 0.0, 1.0]
    if source == "file":
        path = folder / "camera.json"
        path.write_text(json.dumps({"width": size[0], "height": size[1], "K": k, **more}))
        return read_calibration(str(path))
    message = camera_info(BEGAN_NS, width=size[0], height=size[1], k=np.array(k), **more)
    bag = write_mcap(folder / "bag.mcap", [("/camera_info", BEGAN_NS, message)])
    found = find_calibration(read_log(str(bag)), "")
    assert found is not None
    return found


def of_images(given: CameraCalibration, size: Size) -> CameraCalibration:
    return camera_from_tags(Exif(), Xmp(), *size, given)


def matrix_of(found: CameraCalibration) -> Matrix:
    return found.camera.fx, found.camera.fy, found.camera.cx, found.camera.cy


@pytest.mark.parametrize("source", ["file", "bag"])
@pytest.mark.parametrize(
    ("size", "matrix", "more", "images", "expected", "words"),
    [
        (SENSOR, BINNED_4, binning(4), (512, 384), BINNED_4, "binned images"),
        (SENSOR, (800.0, 1600.0, 521.5, 751.5), binning(2, 1), (1024, 1536), (800.0, 1600.0, 521.5, 751.5), "binned"),
        (SENSOR, IN_ROI, {"roi": ROI}, (1000, 800), IN_ROI, "of the region of interest"),
        (SENSOR, BINNED_IN_ROI, {"roi": ROI, **binning(2)}, (500, 400), BINNED_IN_ROI, "binned region"),
        (SENSOR, BINNED_4, {}, (512, 384), BINNED_4, "the images, which have 512 x 384"),
        ((1920, 1080), BINNED_4, {}, (512, 384), BINNED_4, "the images, which have 512 x 384"),
        (SENSOR, BINNED_2, {}, SENSOR, WHOLE, "about 1024 x 768"),
        ((512, 384), WHOLE, {}, (512, 384), BINNED_4, "about 2048 x 1536"),
    ],
)
def test_a_matrix_of_another_size_is_repaired(
    tmp_path: Path, source: str, size: Size, matrix: Matrix, more: dict[str, Any], images: Size, expected: Matrix,
    words: str,
) -> None:  # fmt: skip
    found = of_images(calibration(source, tmp_path, size, matrix, more), images)
    assert matrix_of(found) == pytest.approx(expected)
    assert words in found.note
    # Only a size that nothing states makes the focal length less certain.
    assert found.sigmas.focal == (0.04 if "about" in words else 0.002)


@pytest.mark.parametrize("source", ["file", "bag"])
@pytest.mark.parametrize("centre", [(1023.5, 400.0), (400.0, 300.0), (512.0, 1100.0)])
def test_without_clear_evidence_it_is_only_named(tmp_path: Path, source: str, centre: tuple[float, float]) -> None:
    matrix = (1600.0, 1600.0, *centre)
    found = of_images(calibration(source, tmp_path, SENSOR, matrix, {}), SENSOR)
    assert matrix_of(found) == matrix
    assert "check that the calibration belongs to this image size" in found.note


def test_two_possible_repairs_are_none(tmp_path: Path) -> None:
    """The matrix may be that of the binned sensor, or of the region without binning."""
    roi = {"x_offset": 512, "y_offset": 384, "width": 1024, "height": 768}
    found = of_images(calibration("bag", tmp_path, SENSOR, BINNED_2, {"roi": roi, **binning(2)}), (512, 384))
    assert "check that" in found.note


@pytest.mark.parametrize("source", ["file", "bag"])
@pytest.mark.parametrize(
    ("size", "matrix", "more", "images", "expected"),
    [
        # The published lenses of KITTI's sequence 04, EuRoC and AOS.
        ((1226, 370), (707.0912, 707.0912, 601.8873, 183.1104), {}, (1226, 370), None),
        ((752, 480), (458.654, 457.296, 367.215, 248.375), {}, (752, 480), None),
        ((640, 480), (417.8933, 526.2962, 344.4168, 206.0617), {}, (640, 480), None),
        (SENSOR, WHOLE, {}, (512, 384), BINNED_4),
        (SENSOR, WHOLE, binning(4), (512, 384), BINNED_4),
        (SENSOR, WHOLE, {"roi": ROI}, (1000, 800), IN_ROI),
        (SENSOR, WHOLE, {"roi": ROI, **binning(2)}, (500, 400), BINNED_IN_ROI),
        (SENSOR, WHOLE, {"roi": CORNER}, (1024, 768), None),
        # The driver states the size of the region.
        ((1024, 768), WHOLE, {"roi": CORNER | {"x_offset": 512, "y_offset": 384}}, (1024, 768),
         (1600.0, 1600.0, 531.5, 367.5)),
    ],
)  # fmt: skip
def test_a_sound_matrix_gets_no_note(
    tmp_path: Path, source: str, size: Size, matrix: Matrix, more: dict[str, Any], images: Size, expected: Matrix | None
) -> None:
    found = of_images(calibration(source, tmp_path, size, matrix, more), images)
    assert matrix_of(found) == pytest.approx(expected or matrix)
    assert found.note == ""


def test_a_repair_keeps_the_zoom_and_the_readout_time(tmp_path: Path) -> None:
    given = calibration("file", tmp_path, SENSOR, BINNED_4, {**binning(4), "readout_s": 0.03})
    found = of_images(zoom_camera(given, 2.0), (512, 384))
    assert (found.camera.fx, found.camera.readout_s) == pytest.approx((800.0, 0.03))


@pytest.mark.parametrize("more", [binning(4096), {"binning_x": "two"}, {"roi": ROI | {"x_offset": -1}}])
def test_a_file_with_an_impossible_window_is_refused(tmp_path: Path, more: dict[str, Any]) -> None:
    with pytest.raises(InputError, match="E-CAMERA-01"):
        calibration("file", tmp_path, SENSOR, WHOLE, more)


# A Phantom 4 RTK: 8.8 mm, and 5,472 pixels of 2.41 micrometres.
PHANTOM, PHANTOM_FOCAL_PX = Exif(model="FC6310R", focal_mm=8.8, focal_35mm=24.0), 8.8 / 0.00241
DEWARP = {"DewarpData": "3678.87,3671.84,10.10,27.29,-0.27,0.11,0,0,-0.03"}
# 5.4 mm, and pixels of 3.75 micrometres.
SMALL = Exif(focal_plane_px_per_mm=1 / 0.00375)
PIX4D = {"Camera:PerspectiveFocalLength": "5.4", "Camera:PerspectiveFocalLengthUnits": "mm"}
FISHEYE = {
    "Camera:ModelType": "fisheye",
    "Camera:FisheyeAffineMatrix": f"{720 * np.pi},0,0,{720 * np.pi}",
    "Camera:FisheyePolynomial": "0,1,0,0",
}


def optical_centre(x: float, y: float) -> dict[str, str]:
    return {"CalibratedOpticalCenterX": str(x), "CalibratedOpticalCenterY": str(y)}


@pytest.mark.parametrize(
    ("exif", "tags", "size", "focal_px", "words"),
    [
        (PHANTOM, DEWARP, (3420, 2280), PHANTOM_FOCAL_PX * 0.625, "EXIF is used"),
        (PHANTOM, {"CalibratedFocalLength": "3666.67"}, (3420, 2280), PHANTOM_FOCAL_PX * 0.625, "EXIF is used"),
        (PHANTOM, DEWARP | optical_centre(2746.1, 1851.3), (3420, 2280), PHANTOM_FOCAL_PX * 0.625, "is scaled"),
        (PHANTOM, {"DewarpData": "3678,3671,2746,1851,0,0,0,0,0"}, (5472, 3648), PHANTOM_FOCAL_PX, "centre is used"),
        (PHANTOM, {"CalibratedFocalLength": "3666", **optical_centre(2736, 900)}, (5472, 3648), 3666, "centre is used"),
        (SMALL, PIX4D | {"Camera:PrincipalPoint": "2.43,1.77"}, (640, 480), 720.0, "is scaled"),
        (SMALL, PIX4D | {"Camera:PrincipalPoint": "1.2,1.8"}, (1280, 960), 1440.0, "centre is used"),
        (SMALL, FISHEYE | {"Camera:PrincipalPoint": "2.43,1.77"}, (640, 480), 720.0, "is scaled"),
    ],
)
def test_tags_that_do_not_fit_the_photo(
    exif: Exif, tags: dict[str, str], size: Size, focal_px: float, words: str
) -> None:
    found = camera_from_tags(exif, Xmp(tags), *size)
    assert found.camera.fx == pytest.approx(focal_px, rel=0.02)
    assert (found.camera.cx / size[0], found.camera.cy / size[1]) == pytest.approx((0.5, 0.5), abs=0.02)
    assert words in found.note
    assert found.sigmas.focal == 0.04


def test_one_exif_tag_only_casts_doubt() -> None:
    found = camera_from_tags(replace(PHANTOM, model="new"), Xmp(DEWARP), 3420, 2280)
    assert (found.camera.fx, found.sigmas.focal) == (3678.87, 0.2)
    assert "another image size" in found.note


def test_an_eccentric_lens_in_the_tags_is_believed() -> None:
    found = camera_from_tags(SMALL, Xmp(PIX4D | {"Camera:PrincipalPoint": "2.7,1.65"}), 1280, 960)
    assert matrix_of(found) == pytest.approx((1440.0, 1440.0, 719.5, 439.5))
    assert found.note == ""

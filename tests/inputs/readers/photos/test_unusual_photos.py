"""Photos stay usable with wrong size tags, no focal length, a fisheye lens or thermal pixels."""

from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_image
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo, unify_cameras
from tests.support.files.photo_files import DJI, GIMBAL, exif_block, write_photo, xmp_packet

DEWARP = {**GIMBAL, "DewarpData": "3000,3010,40,-30,-0.2,0.1,0.001,0.002,-0.03"}
CANON = {"model": "IXUS", "x920A": 4.3, "xA405": None, "xA20E": 4000 / 6.2 * 25.4}


def photo(
    folder: Path, size: tuple[int, int] = (800, 600), xmp: Any = GIMBAL, make: str = "DJI", **tags: Any
) -> PhotoRecord:
    exif = exif_block(**tags)
    exif[0x010F] = make
    return read_photo(str(write_photo(folder / "a.jpg", xmp=xmp, exif=exif, size=size)))


def lens(record: PhotoRecord) -> CameraCalibration:
    assert not record.image_problem
    assert record.camera is not None
    return record.camera


@pytest.mark.parametrize("tags", [{}, {"xmp": DEWARP}, CANON])
def test_swapped_size_tags_change_nothing(tmp_path: Path, tags: dict[str, Any]) -> None:
    swapped = photo(tmp_path, xA002=3000, xA003=4000, **tags)
    assert lens(swapped) == lens(photo(tmp_path, xA002=4000, xA003=3000, **tags))
    assert "swapped" in swapped.notes[0]


def test_turned_pixels_allow_both_directions(tmp_path: Path) -> None:
    found = lens(photo(tmp_path, (600, 800), DEWARP, xA002=4000, xA003=3000))
    assert (found.camera.fx, found.camera.fy, found.camera.cx, found.camera.cy) == pytest.approx(
        (602, 600, 299.5, 399.5)
    )
    assert found.camera.distortion == (-0.2, 0.1, 0.0, 0.0, -0.03)
    assert 10.0 < found.sigmas.centre_px < 15.0


@pytest.mark.parametrize("size", [(600, 600), (800, 450), (700, 450)])
def test_the_sigmas_cover_a_crop(tmp_path: Path, size: tuple[int, int]) -> None:
    record = photo(tmp_path, size, xA002=800, xA003=600)
    found = lens(record)
    assert found.camera.fx == pytest.approx(8.8 / 8.8 * 600, rel=found.sigmas.focal)
    assert not found.is_guess
    assert "cropped" in record.notes[0]


@pytest.mark.parametrize(
    "tags",
    [
        {"x920A": None, "xA405": None},
        {"x920A": 0.1, "xA405": 1},
        {"x920A": 880.0, "xA405": 2400},
        {"x920A": None, "xA405": None, "xmp": {"CalibratedFocalLength": "8.8"}},
        {**CANON, "xA002": 800, "xA003": 600},
    ],
)
def test_no_or_an_absurd_focal_length_gives_a_guess(tmp_path: Path, tags: dict[str, Any]) -> None:
    # A known model would have its own lens.
    record = photo(tmp_path, **{"model": "FC0", **tags})
    assert (lens(record).camera.fx, lens(record).sigmas.focal) == (640.0, 0.5)
    assert "guess" in lens(record).source
    assert record.notes


def test_one_absurd_tag_leaves_the_other(tmp_path: Path) -> None:
    assert lens(photo(tmp_path, x920A=880.0)).camera.fx == pytest.approx(533.0, rel=0.05)


def test_one_model_name_for_several_sensors(tmp_path: Path) -> None:
    thermal = lens(photo(tmp_path, (640, 512), model="ZH20T", x920A=13.5, xA405=58))
    assert thermal.camera.fx == pytest.approx(13.5 / 0.012)
    tele = lens(photo(tmp_path, model="M3E", x920A=29.9, xA405=162))
    assert tele.camera.fx == pytest.approx(29.9 / 6.4 * 800, rel=0.01)


@pytest.mark.parametrize(
    ("make", "model", "kind"),
    [
        ("GoPro", "HERO9 Black", "fisheye"),
        ("PARROT", "Bebop 2", "fisheye"),
        ("DJI", "FC3305", "fisheye"),
        ("DJI", "FC330", "pinhole"),
        ("Parrot", "Anafi", "pinhole"),
    ],
)
def test_fisheyes_by_model(tmp_path: Path, make: str, model: str, kind: str) -> None:
    assert lens(photo(tmp_path, make=make, model=model, x920A=3.0, xA405=15)).camera.model == kind


def test_a_fisheye_polynomial_projects_alike_in_opencv(tmp_path: Path) -> None:
    tags = {"ModelType": "fisheye", "FisheyePolynomial": "0,1,0.01,-0.14", "FisheyeAffineMatrix": "1670,0,0,1670"}
    packet = xmp_packet(tags).replace(DJI.encode(), b"http://pix4d.com/camera/1.0/")
    camera = lens(photo(tmp_path, (1280, 960), packet, model="Sequoia")).camera
    angles_deg = np.arange(1.0, 44.0)
    plane = np.column_stack([np.tan(np.radians(angles_deg)), 0.0 * angles_deg])
    pixels = cv2.fisheye.distortPoints(plane[None], camera.calibration_matrix, np.array(camera.distortion))[0]
    t = angles_deg / 90.0
    assert pixels[:, 0] - 639.5 == pytest.approx(1670 * (t + 0.01 * t**2 - 0.14 * t**3), abs=0.15)


def test_one_camera_for_tiny_differences_and_lost_tags(tmp_path: Path) -> None:
    records = [photo(tmp_path, x920A=mm, xA405=None) for mm in (8.83, 8.8, 8.8, None, 12.0)]
    records.append(photo(tmp_path, model="FC6510", x920A=8.83))
    unified = unify_cameras(records)
    assert [lens(r).camera.fx * 8.8 / 600 for r in unified] == pytest.approx([8.8, 8.8, 8.8, 8.8, 12.0, 8.83])
    assert unify_cameras(records[::-1]) == unified[::-1]


@pytest.mark.parametrize(
    ("kind", "channels", "zero", "step", "nodata"),
    [
        ("float32", 1, 21.0, 0.01, np.nan),
        ("float32", 1, -5.0, 0.1, -3.4e38),
        ("float32", 3, 0.0, 0.001, np.inf),
        ("float64", 1, 290.0, 0.01, -1.7e308),
        ("int16", 1, -100, 1, -32768),
        ("int32", 1, 290_000, 10, -9999),
        ("uint16", 1, 29_000, 2, 0),
        ("uint16", 3, 29_000, 2, 65535),
    ],
)
def test_thermal_values_keep_their_contrast(
    tmp_path: Path, *, kind: str, channels: int, zero: float, step: float, nodata: float
) -> None:
    scene = np.random.default_rng(0).integers(0, 256, (120, 160))
    values = (zero + step * scene).astype(kind)
    values[:20] = nodata
    values[20, :3] = zero + step * np.array([5000, 6000, 7000])
    file = tmp_path / "a.tif"
    cv2.imwrite(str(file), np.dstack([values] * channels), [cv2.IMWRITE_TIFF_COMPRESSION, 1])
    assert lens(read_photo(str(file))).camera.width == 160
    assert np.abs(decode_image(file.read_bytes(), colour=False) - scene)[21:].max() <= 1
    assert np.abs(decode_image(file.read_bytes(), colour=True) - scene[..., None])[21:].max() <= 1


def test_tags_of_a_float_tiff(tmp_path: Path) -> None:
    exif = Image.Exif()
    exif.load(exif_block(x920A=None, xA405=None).tobytes())
    exif[700], exif[0x920A] = xmp_packet(GIMBAL), 8.8
    Image.fromarray(np.ones((60, 80), np.float32)).save(tmp_path / "a.tif", exif=exif)
    record = read_photo(str(tmp_path / "a.tif"))
    assert not record.problem
    assert lens(record).camera.fx == pytest.approx(8.8 / 8.8 * 60)


@pytest.mark.parametrize(
    "header", ["image_name,lat,lon,gps_height,x", "Filename,GPS Latitude,GPS Longitude,Altitude [m],Time"]
)
def test_usual_column_names_of_positions(tmp_path: Path, header: str) -> None:
    (tmp_path / "a.csv").write_text(f"{header}\nIMG_1,54.5,-2.75,344.17,8:00\nIMG_2,54.6,-2.76,340.21,8:01\n")
    log = read_log(str(tmp_path / "a.csv"))
    (found,) = log.positions
    assert found.image_names == ("IMG_1", "IMG_2")
    assert (found.latitude_deg[1], found.longitude_deg[1], found.amsl_m[1]) == (54.6, -2.76, 340.21)
    assert np.isnan(found.ellipsoidal_m).all()
    assert not log.attitudes

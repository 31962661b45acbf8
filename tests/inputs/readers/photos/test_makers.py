"""Tags of drones and cameras of several makers: attitudes, lenses, sensors, bands and calibration files."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median

import pytest
from hypothesis import given
from hypothesis import strategies as st

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.ingest.georeferencing.photo_sets import select_best_bands
from epitransfer.pipeline.inputs.readers.photos import dji_tags
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.makers import find_band, find_sensor
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, read_xmp
from tests.support.files.photo_files import exif_block, vendor_packet, write_photo
from tests.support.shortcuts import parse_calibration

SKYDIO = {
    "s:VehicleOrientationNED": "<s:Roll>1</s:Roll><s:Pitch>-5</s:Pitch><s:Yaw>99</s:Yaw>",
    "s:CameraOrientationNED": '<rdf:Description s:Roll="0" s:Pitch="-20" s:Yaw="30"/>',
    "s:CalibratedFocalLength": "<s:X>2400</s:X><s:Y>2402</s:Y>",
    "s:CalibratedOpticalCenter": "<s:X>2010.5</s:X><s:Y>1530.25</s:Y>",
    "s:DewarpData": "0.12,-0.23,0.09",
}
PERSPECTIVE = {
    "c:PerspectiveFocalLength": "54/10",
    "c:PrincipalPoint": "2.43,1.77",
    "c:PerspectiveDistortion": "<rdf:Seq>"
    + "".join(f"<rdf:li>{k}</rdf:li>" for k in (-0.1, 0.2, -0.3, 0.004, 0.005))
    + "</rdf:Seq>",
}


def xmp(tags: dict[str, str]) -> Xmp:
    return read_xmp(vendor_packet(tags))


def pix4d(pitch: str) -> dict[str, str]:
    return {"c:Yaw": "3000/100", "c:Pitch": pitch, "c:Roll": "0"}


@pytest.mark.parametrize(
    ("make", "model", "tags", "fixed"),
    [
        ("Camera", "XL715", pix4d("-20"), False),
        ("Autel Robotics", "XL801", pix4d("-20"), False),
        ("Autel Robotics", "XT705", pix4d("70"), False),
        ("Skydio", "2", SKYDIO, False),
        (
            "Parrot",
            "Anafi",
            {"p:CameraYawDegree": "30", "p:CameraPitchDegree": "-20", "p:CameraRollDegree": "0"},
            False,
        ),
        ("Sony", "RX1", pix4d("70"), True),
    ],
)
def test_one_attitude_in_each_dialect(make: str, model: str, tags: dict[str, str], fixed: bool) -> None:
    found = dji_tags.read_attitude(Exif(make, model), xmp(tags))
    assert (found.yaw_deg, found.pitch_deg, found.roll_deg) == pytest.approx((30, -20, 0), abs=1e-9)
    assert found.fixed_to_aircraft == fixed


def test_skydio_lens_is_not_given_to_its_thermal_camera() -> None:
    found = camera_from_tags(Exif(), xmp(SKYDIO), 4056, 3040).camera
    assert found == Camera("brown", 4056, 3040, 2400, 2402, 2010.5, 1530.25, (0.12, -0.23, 0, 0, 0.09))
    assert camera_from_tags(Exif(), xmp(SKYDIO), 1014, 760).camera.fx == pytest.approx(600, rel=0.01)
    assert camera_from_tags(Exif(), xmp(SKYDIO | {"s:CameraSource": "INFRARED"}), 640, 512).is_guess


@pytest.mark.parametrize("focal", ["54/10", "1440"])
def test_perspective_tags(focal: str) -> None:
    """Pixels of 3.75 micrometres."""
    exif = Exif(focal_plane_px_per_mm=1 / 0.00375, pixel_size=(1280, 960))
    tags = xmp(PERSPECTIVE | {"c:PerspectiveFocalLength": focal})
    found = camera_from_tags(exif, tags, 640, 480).camera
    assert (found.fx, found.cx, found.cy) == pytest.approx((720, 323.5, 235.5))
    assert found.distortion == (-0.1, 0.2, 0.004, 0.005, -0.3)
    retagged = camera_from_tags(replace(exif, pixel_size=(640, 480)), tags, 640, 480)
    assert retagged.camera.fx == pytest.approx(720, rel=retagged.sigmas.focal)


@given(
    st.sampled_from([SKYDIO, PERSPECTIVE]),
    st.integers(0, 20),
    st.lists(st.floats().map(str) | st.just("1/0"), max_size=5).map(",".join),
)
def test_any_number_in_a_lens_tag_gives_a_possible_focal_length(tags: dict[str, str], which: int, text: str) -> None:
    good = dict(xmp(tags).tags)
    changed = Xmp(good | {list(good)[which % len(good)]: text})
    assert 250 < camera_from_tags(Exif(focal_plane_px_per_mm=266.0), changed, 1280, 960).camera.fx < 12_800


@pytest.mark.parametrize("size", [(5472, 3648), (4864, 3648), (5472, 3078)])
def test_all_modes_of_a_sensor_have_one_focal_length(size: tuple[int, int]) -> None:
    exif = Exif(model="L1D-20c", focal_mm=10.26, focal_35mm=28, pixel_size=size)
    assert camera_from_tags(exif, Xmp(), *size).camera.fx == pytest.approx(4253, abs=1)


def test_the_tele_lens_does_not_get_the_main_sensor() -> None:
    found = camera_from_tags(Exif(model="M3E", focal_mm=29.85, focal_35mm=162), Xmp(), 4000, 3000)
    assert found.camera.fx == pytest.approx(162 / 43.267 * 5000, rel=1e-4)
    assert not found.is_guess
    assert found.sigmas.readout_s > 0


@pytest.mark.parametrize("tagged", [(5472, 3648), (4500, 3000)])
def test_a_slightly_shrunk_photo(tagged: tuple[int, int]) -> None:
    centre = {"CalibratedOpticalCenterX": "2736", "CalibratedOpticalCenterY": "1824"}
    tags = Xmp(centre | {"DewarpData": "3660,3660,0,0,-0.2,0,0,0,0"})
    assert camera_from_tags(Exif(pixel_size=tagged), tags, 4500, 3000).camera.fx == pytest.approx(3010, abs=0.5)


@pytest.mark.parametrize(
    ("model", "size", "shutter", "readout_ms", "sigma_ms"),
    [
        ("L2D-20c", (5280, 3956), "", 16.6, 5),
        ("FC3582", (8064, 6048), "", 60, 5),
        ("FC3582", (4032, 3024), "", 26, 5),
        ("FC3582", (800, 600), "", 26, 20),
        ("FC8482", (8064, 4536), "", 43, 5),
        ("L1D-20c", (4864, 3648), "", 56, 5),
        ("FC7203", (4000, 2250), "", 19, 5),
        ("M3E", (5280, 3956), "Electronic", 0, 20),
        ("new", (5280, 3956), "Mechanical", 0, 0),
        ("FC6310", (5472, 3648), "", 0, 20),
        ("FC6310", (5472, 3648), "Electronic", 33, 5),
        ("FC6310R", (5472, 3648), "Mechanical", 0, 0),
        ("FC6360", (1600, 1300), "", 0, 0),
    ],
)
def test_readout_by_mode(model: str, size: tuple[int, int], shutter: str, readout_ms: float, sigma_ms: float) -> None:
    found = camera_from_tags(Exif(model=model), Xmp({"ShutterType": shutter}), *size)
    assert (1e3 * found.camera.readout_s, 1e3 * found.sigmas.readout_s) == pytest.approx((readout_ms, sigma_ms))


def plane(across: float, down: float, focal_mm: float = 13.0, size: tuple[int, int] = (640, 512)) -> Exif:
    return Exif(focal_mm=focal_mm, focal_plane_px_per_mm=across, focal_plane_rows_per_mm=down, pixel_size=size)


@pytest.mark.parametrize(
    ("exif", "size", "focal_px", "sigma"),
    [
        # 13 mm and pixels of 17 micrometres; the second has the size of the sensor in place of its resolution.
        (plane(58.82, 58.82), (640, 512), 13 / 0.017, 0.04),
        (plane(10.88, 8.704), (640, 512), 13 / 0.017, 0.04),
        (plane(10.88, 8.704), (320, 256), 6.5 / 0.017, 0.04),
        (plane(5.712, 4.352, 9.0, (336, 256)), (336, 256), 9 / 0.017, 0.04),
        (plane(58.82, 40.0), (640, 512), 13 / 0.017, 0.2),
        (plane(10.88, 10.88), (640, 512), 512, 0.5),
        (plane(14.0, 14.0), (640, 512), 182, 0.2),
        # The table has the colour sensor of this model.
        (Exif(model="FC2204", focal_mm=9.0), (640, 512), 996, 0.2),
        (Exif(model="FC2204", focal_mm=9.0), (4000, 3000), 5835, 0.04),
        (Exif(model="FC2204", focal_mm=9.0), (3000, 3000), 5835, 0.04),
        (Exif(model="FC2204", focal_mm=9.0, focal_35mm=52.0), (640, 512), 996, 0.04),
    ],
)
def test_lens_tags_must_fit_the_shape_of_the_photo(
    exif: Exif, size: tuple[int, int], focal_px: float, sigma: float
) -> None:
    found = camera_from_tags(exif, Xmp({}), *size)
    assert (found.camera.fx, found.sigmas.focal) == pytest.approx((focal_px, sigma), rel=0.001)
    assert bool(found.note) == (sigma > 0.04)


@pytest.mark.parametrize(
    ("model", "size", "equivalent_mm"),
    [
        ("MAVIC2-ENTERPRISE-ADVANCED", (640, 512), 38),
        ("ZH20T", (640, 512), 58),
        ("M3T", (640, 512), 40),
        ("M30T", (1280, 1024), 40),
        ("FC300S", (4000, 3000), 20),
        ("FC330", (4000, 3000), 20),
        ("FC3170", (4000, 2250), 24),
        ("FC3411", (5472, 3648), 22),
        ("FC3582", (4032, 3024), 24),
        ("FC6310", (5472, 3648), 24),
        ("L1D-20c", (5472, 3648), 28),
        ("L2D-20c", (5280, 3956), 24),
    ],
)
def test_a_known_model_has_the_focal_length_of_its_data_sheet(
    model: str, size: tuple[int, int], equivalent_mm: float
) -> None:
    expected = camera_from_tags(Exif(focal_35mm=equivalent_mm), Xmp({}), *size).camera.fx
    for exif, xmp in (
        (Exif(model=model), {}),
        (Exif(model=model, focal_mm=9000.0), {}),
        (Exif(), {"DroneModel": model}),
    ):
        found = camera_from_tags(exif, Xmp(xmp), *size)
        assert found.camera.fx == pytest.approx(expected, rel=0.06)
        assert not found.is_guess


@pytest.mark.parametrize("model", ["XT2", "FC2204", "M3E"])
def test_a_model_with_several_lenses_has_none(model: str) -> None:
    assert camera_from_tags(Exif(model=model), Xmp({}), 640, 512).is_guess


# Sensor widths in mm by AliceVision's cameraSensors.db, OpenSfM's sensor_data.json and Theta's DroneModels.
PUBLISHED_WIDTHS_MM = {
    "FC300C": (6.17, 6.31, 6.317),
    "FC300S": (6.16, 6.16, 6.317),
    "FC300X": (6.16, 6.2, 6.317),
    "FC300XW": (6.17, 6.317),
    "FC330": (6.17, 6.25, 6.28),
    "FC6310": (13.2, 13.2, 12.833),
    "FC6310S": (13.2, 12.833),
    "FC6310R": (13.2,),
    "FC6360": (4.903,),
    "FC220": (6.17, 6.17, 6.327),
    "FC2103": (6.17, 6.07, 6.085),
    "FC3170": (6.624,),
    "FC3411": (13.13, 13.192),
    "FC7203": (6.16, 6.578),
    "FC7303": (6.16, 6.17),
    "FC3582": (9.7, 9.63),
    "FC8482": (8.974,),
    "L1D-20c": (12.825,),
    "FC2204": (6.317,),
    "L2D-20c": (16.726,),
    "M3E": (17.456,),
    "M3T": (6.4, 6.431),
    "FC350": (6.17, 6.17),
    "FC6510": (13.2, 12.809),
    "FC550": (17.3, 17.5),
    "FC6520": (17.3, 17.886),
    "FC6540": (23.5, 23.5, 23.322),
    "ZenmuseP1": (35.9, 34.825),
    "XT705": (12.75,),
    "XL705": (12.75,),
}


@pytest.mark.parametrize(("model", "widths_mm"), PUBLISHED_WIDTHS_MM.items())
def test_sensor_widths_agree_with_public_databases(model: str, widths_mm: tuple[float, ...]) -> None:
    # Within the sigma of a nominal focal length.
    assert find_sensor(Exif(model=model), 4000, 3000).width_mm == pytest.approx(median(widths_mm), rel=0.04)


@pytest.mark.parametrize("model", ["FLIR", "XT2", "XT S"])
@pytest.mark.parametrize(
    ("size", "focal_mm", "focal_px"),
    [
        # The calibration of github.com/TreAgron/ThermalMultiviewExample.
        ((640, 512), 13.0, 741.15),
        ((1280, 1024), 13.0, 2 * 741.15),
        # Pixels of 17 micrometres.
        ((640, 512), 19.0, 19.0 / 0.017),
        ((336, 256), 6.8, 6.8 / 0.017),
    ],
)
def test_zenmuse_xt(model: str, size: tuple[int, int], focal_mm: float, focal_px: float) -> None:
    exif = Exif(make="DJI", model=model, focal_mm=focal_mm)
    found = camera_from_tags(exif, Xmp(), *size)
    assert found.camera.fx == pytest.approx(focal_px, rel=0.04)
    assert (found.sigmas.focal, found.note) == (0.04, "")
    assert find_band(exif, Xmp(), *size).name == "thermal"


def test_the_colour_camera_of_the_zenmuse_xt2() -> None:
    exif = Exif(make="DJI", model="XT2", focal_mm=8.0)
    # Pixels of 1.85 micrometres.
    assert camera_from_tags(exif, Xmp(), 4000, 3000).camera.fx == pytest.approx(8.0 / 0.00185, rel=0.01)
    assert find_band(exif, Xmp(), 4000, 3000).name == "colour"


def test_tags_name_the_variant_of_a_sensor() -> None:
    enlarged = replace(plane(5.44, 4.352), model="XT2")
    assert camera_from_tags(enlarged, Xmp(), 640, 512).camera.fx == pytest.approx(2 * 13.0 / 0.017)


@pytest.mark.parametrize("lead_s", [0, 18])
def test_utc_at_exposure_may_hold_gps_time(lead_s: int) -> None:
    true = datetime(2024, 6, 1, 15, 1, 12, 340_000, tzinfo=UTC)
    tags = Xmp({"UTCAtExposure": (true + timedelta(seconds=lead_s)).isoformat()})
    assert dji_tags.exposure_time(Exif(capture_time=datetime.fromisoformat("2024-06-01 20:31:11")), tags)[0] == true


@pytest.mark.parametrize(
    "files",
    [
        {"DJI_20240601081203_0001_D": "", "DJI_20240601081203_0001_MS_G": "Green", "DJI_0001_MS_NIR": ""},
        {"DJI_20240601081203_0001_W": "", "DJI_20240601081204_0001_T": "", "DJI_20240601081203_0001_Z_mast": ""},
        {"IMG_0001_2": "Green", "IMG_0001_1": "Blue", "IMG_0001_7": "LWIR"},
        {"IMG_0001_6": "Panchro", "IMG_0001_2": "Green"},
        {"MAX_0001": "", "IRX_0001": ""},
    ],
)
def test_the_best_band_of_an_exposure_is_used(tmp_path: Path, files: dict[str, str]) -> None:
    records = []
    for k, (name, band) in enumerate(files.items()):
        tags, exif = vendor_packet({"c:BandName": band}), exif_block(taken=f"2024:06:01 08:12:0{3 + k % 2}")
        records.append(read_photo(str(write_photo(tmp_path / f"{name}.JPG", xmp=tags, exif=exif))))
    later = replace(records[1], location="later", time=datetime(2024, 6, 1, 9, tzinfo=UTC))
    kept, text = select_best_bands([*reversed(records), later])
    assert kept == [records[0], later]
    assert "leaves out 1" in text
    assert select_best_bands(records[1:2]) == (records[1:2], "")


K, D = [310.5, 0, 201.25, 0, 311.5, 148.75, 0, 0, 1], [-0.1, 0.02, 0.001, -0.002, 0.003]
CLEAN = f"image_width: 400\nimage_height: 300\ncamera_matrix: {K}\ndistortion_coefficients: {D}\n"
ECHO = f"header: {{seq: N}}\nheight: 300\nwidth: 400\nD: {D}\nK: {K}\nroi: {{height: 0, width: 0}}\n---\n"


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode("utf-16"),
        (CLEAN.replace(": ", ":\t").replace("\n", "\r\n") + "# f\xfcr").encode("cp1252"),
        CLEAN.replace("distortion_coefficients", "Dist-Coeffs").encode(),
        (ECHO.replace("N", "1") + ECHO.replace("N", "2")).encode(),
        json.dumps({"image_size": [400, 300], "mtx": [K[:3], K[3:6], K[6:]], "dist": [D]}, indent="\t").encode(),
        f"cam0:\n intrinsics: [310.5,311.5,201.25,148.75]\n distortion_coeffs: {D}\n resolution: [400, 300]".encode(),
        b"{w: 400, h: 300, fx: 310.5, fy: 311.5, cx: 201.25, cy: 148.75, k1: -0.1, k2: 0.02, k3: 3e-3, p1: 1e-3, p2: -2e-3}",  # noqa: E501
    ],
)
def test_calibrations_as_people_save_them(data: bytes) -> None:
    assert parse_calibration(data) == Camera("brown", 400, 300, 310.5, 311.5, 201.25, 148.75, tuple(D))


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("310.5, 0, 201.25, 0, 311.5", "4.5, 0, 201.25, 0, 4.5", "focal length"),
        ("201.25", "1.25", "principal point"),
        (str(K), str(K[::3] + K[1::3] + K[2::3]), "transposed"),
        ("distortion_coefficients", "lens", "unknown key lens"),
        (str(D), "[-0,1, 0,02, 0,001, -0,002]", "decimal comma in line 4"),
        (str(D), "[-0,1, 0.02, 0.001, -0.002]", "decimal comma in line 4"),
        ("image_width", "image_width: 800\nimage_width", "twice"),
        ("image_width", "cam1: {K: [1, 1, 2, 2]}\nimage_width", "a second camera_matrix"),
        pytest.param("400", "[" * 100_000, "levels of nesting", id="deep"),
        pytest.param("400", " " * (1 << 20), "bytes in a calibration", id="large"),
    ],
)
def test_a_doubtful_calibration_names_the_cause(old: str, new: str, cause: str) -> None:
    with pytest.raises(InputError) as raised:
        parse_calibration(CLEAN.replace(old, new).encode())
    assert cause in f"{raised.value.message} {raised.value.found}"

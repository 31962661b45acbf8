"""Lays out public flights in a cache, from pinned commits of their repositories.

Each flight gets NAME/photos, and its other inputs in the formats that EpiTransfer reads. Only files below 4 MiB are
taken. A flight that is already there is kept.
"""

from __future__ import annotations

import argparse
import csv
import io
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePosixPath

import numpy as np
import yaml
from PIL import Image
from scipy.spatial.transform import Rotation

from benchmarks.flights import ddad_scans, euroc_scan, free_flights, panda_scans
from benchmarks.flights.kitti_scans import write_kitti_reference
from benchmarks.flights.leipzig_terrain import write_leipzig_reference
from benchmarks.flights.true_verticals import write_kitchen_reference

PROJECT = Path(__file__).resolve().parents[2]
CACHE = PROJECT / "flights"
SIZE_LIMIT_BYTES = 4 << 20
_SERVER = "https://github.com"
_KITTI = "KITTI_SAMPLE/ODOMETRY"
_ART = "Input_Images/Art/Art"
_NGI = "tests/data/io/ngi"
_AOS = "AOS for Own Projects/data/open_field"
# Height of the take-off in the terrain model.
_AOS_TAKE_OFF_M = 281.99


class FlightDataError(Exception):
    """A flight cannot be laid out."""


@dataclass(frozen=True, slots=True)
class PublicFlight:
    """Where a flight comes from."""

    repository: str  # OWNER/NAME
    commit: str
    folder: str  # Of the photos, in the repository
    photos: int
    # Writes the other inputs. It gets a reader of the repository's text files, and the flight's folder.
    convert: Callable[[Callable[[str], str], Path], None] | None = None
    # Writes NAME/reference, for `score`. It gets a reader of the repository's files, the photos and that folder.
    reference: Callable[[Callable[[str], bytes], Path, Path], None] | None = None
    pattern: str = "*"  # Of the names of the photos, if the folder has other images too
    name_suffix: str = ""  # Is removed from the stem of each photo's name
    # Repository and commit that `convert` and `reference` read, if not those of the photos.
    other_files: tuple[str, str] | None = None
    subfolders: tuple[str, ...] = ()  # Of `folder`, if the photos lie in several; these may be TIFFs
    names: tuple[str, ...] = ()  # Of the photos, if only some of the folder are taken


# Its three marks meet within a pixel, on the mapped ground. Its coordinates lie 5 m above that ground and 2 m aside.
# A far-off checkpoint counts, so the list lacks it.
_MISSURVEYED_TARGET = "StkdT_12379"


def convert_swindale(read: Callable[[str], str], out: Path) -> None:
    """Copies ImageGeolocation.csv, and writes gcp_list.txt for the photos that are present."""

    def rows(path: str) -> list[dict[str, str]]:
        return list(csv.DictReader(read(path).splitlines()))

    names = {photo.stem: photo.name for photo in (out / "photos").iterdir()}
    (out / "ImageGeolocation.csv").write_bytes(read("2_ImageGeolocations/ImageGeolocation.csv").encode())
    targets = {row["Label"]: row for row in rows("3_TargetCoordinates/TargetCoordinates_wAccuracy.csv")}
    marks: dict[str, list[str]] = {}
    for row in rows("3_TargetCoordinates/ImageTargets.csv"):
        if row["img_name"] in names and row["target_name"] in targets:
            mark = f"{row['image_x']} {row['image_y']} {names[row['img_name']]}"
            marks.setdefault(row["target_name"], []).append(mark)
    checkpoints = [name for name in marks if len(marks[name]) >= 3][1::2]
    marks.pop(_MISSURVEYED_TARGET, None)
    # The source names the grid only. Its usual heights (ODN) are assumed.
    lines = ["EPSG:27700+5701", "x y z column row image name sigma_horizontal_m sigma_vertical_m"]
    for name, seen in marks.items():
        position = " ".join(targets[name][axis] for axis in ("Easting", "Northing", "Height"))
        sigmas = f"{targets[name]['Accuracy_Horizontal']} {targets[name]['Accuracy_Vertical']}"
        lines += [f"{position} {mark} {'CHK-' if name in checkpoints else ''}{name} {sigmas}" for mark in seen]
    (out / "gcp_list.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")


def convert_kitti(read: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml and poses.csv of camera 2; x is right, y forward and z up at the first pose of camera 0."""
    photos = sorted((out / "photos").iterdir())
    calibration = dict(line.split(":") for line in read(f"{_KITTI}/sequences/04/calib.txt").strip().splitlines())
    projection = np.array(calibration["P2"].split(), float).reshape(3, 4)
    with Image.open(photos[0]) as image:
        width, height = image.size
    write_camera(out, width, height, projection[:, :3].ravel().tolist())
    # P2 = K [I | t]: camera 2 has the axes of camera 0, and its centre is at -t.
    centre_in_cam0 = np.append(-np.linalg.solve(projection[:, :3], projection[:, 3]), 1.0)
    world_from_start = np.array([[1.0, 0.0, 0.0], [0.0, 0.0, 1.0], [0.0, -1.0, 0.0]])
    start_from_cam0 = np.loadtxt(io.StringIO(read(f"{_KITTI}/poses/04.txt"))).reshape(-1, 3, 4)
    rows = []
    for photo in photos:
        world_from_cam0 = world_from_start @ start_from_cam0[int(photo.stem)]
        pose = (*(world_from_cam0 @ centre_in_cam0), *Rotation.from_matrix(world_from_cam0[:, :3]).as_quat())
        rows.append((photo.name, *(f"{value:.9f}" for value in pose)))
    _write_csv(out / "poses.csv", ("image", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw"), rows)


def convert_village(read: Callable[[str], str], out: Path) -> None:
    """Copies trajectory.txt, and writes camera.yaml with the lens in config.cfg."""
    (out / "trajectory.txt").write_bytes(read("trajectory.txt").encode())
    lens = read("config.cfg").partition("Camera.Paraments=[")[2].partition("]")[0]
    width, height, fx, fy, cx, cy = map(float, lens.split(","))
    write_camera(out, int(width), int(height), [fx, 0.0, cx, 0.0, fy, cy, 0.0, 0.0, 1.0])


def convert_euroc(read: Callable[[str], str], out: Path) -> None:
    """Writes trajectory.txt, the camera's poses without the repeated lines, and camera.yaml."""
    lines = dict.fromkeys(read(euroc_scan.TRAJECTORY).splitlines())
    (out / "trajectory.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
    write_camera(out, *euroc_scan.SIZE_PX, euroc_scan.MATRIX.ravel().tolist(), euroc_scan.DISTORTION)


def convert_ddad(camera: str, read: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml and poses.csv of one camera."""
    write_camera(out, *ddad_scans.SIZE_PX, ddad_scans.read_camera_matrix(read, camera).ravel().tolist())
    rows = []
    for one in ddad_scans.list_exposures(read, camera):
        pose = (*one.camera_pose.centre, *Rotation.from_matrix(one.camera_pose.rotation).as_quat())
        rows.append((one.photo, *(f"{value:.9f}" for value in pose)))
    _write_csv(out / "poses.csv", ("image", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw"), rows)


def _describe_ddad(camera: str) -> PublicFlight:
    return PublicFlight(
        "TRI-ML/dgp",
        "1e06dc9349ab63c3c73c498e1528d9522d3f4f95",
        f"{ddad_scans.SCENE}/rgb/{camera}",
        3,
        partial(convert_ddad, camera),
        partial(ddad_scans.write_ddad_reference, camera),
    )


def _convert_panda(camera: str, read: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml and poses.csv of one camera."""
    write_camera(out, *panda_scans.SIZE_PX, panda_scans.read_camera_matrix(read, camera).ravel().tolist())
    poses = panda_scans.read_poses(read, camera)
    times_s = panda_scans.read_times(read, camera)
    rows = []
    for photo in sorted((out / "photos").iterdir()):
        number = int(photo.stem)
        values = (times_s[number], *poses[number].centre, *Rotation.from_matrix(poses[number].rotation).as_quat())
        rows.append((photo.name, *(f"{value:.7f}" for value in values)))
    _write_csv(out / "poses.csv", ("image", "time", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw"), rows)


def _describe_panda(camera: str, numbers: Sequence[int]) -> PublicFlight:
    return PublicFlight(
        "scaleapi/pandaset-devkit",
        "9102b4dbe55d395163b902388cb5d0d4805c49bc",
        f"{panda_scans.DRIVE}/camera/{camera}",
        len(numbers),
        partial(_convert_panda, camera),
        partial(panda_scans.write_panda_reference, camera),
        names=tuple(f"{number}.jpg" for number in numbers),
    )


def convert_aos(read: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml, positions.csv, and attitudes.csv: the same with the heading and a camera that looks down."""
    lines = [line.split() for line in read(f"{_AOS}/log/GPSLog.log").splitlines()]
    # After the date, the time and the level of logging. Other lines are headings and waypoints.
    fixes = [line[3:] for line in lines if len(line) == 7 and "." in line[3]]
    rows = []
    for number, (latitude, longitude, height, heading) in enumerate(fixes, 1):
        # The heading is logged in steps of 2 deg; see DRONE/Renderer_Detector.py.
        angles = f"{2.0 * float(heading):.1f}", "-90", "0"
        rows.append((f"{number}.png", latitude, longitude, f"{float(height) + _AOS_TAKE_OFF_M:.3f}", *angles))
    header = ("image", "latitude", "longitude", "altitude", "yaw_deg", "pitch_deg", "roll_deg")
    _write_csv(out / "positions.csv", header[:4], (row[:4] for row in rows))
    _write_csv(out / "attitudes.csv", header, rows)
    # The authors' calibration, in CAM/Undistort.py.
    matrix = [417.8933, 0.0, 344.4168, 0.0, 526.2962, 206.0617, 0.0, 0.0, 1.0]
    write_camera(out, 640, 480, matrix, (-0.2536, 0.0649, 0.0, 0.0, 0.0))


def write_aos_reference(read: Callable[[str], bytes], _photos: Path, out: Path) -> None:
    """Copies Upper Austria's terrain model as terrain.tif: cells of 0.5 m in EPSG:31255."""
    out.mkdir()
    (out / "terrain.tif").write_bytes(read(f"{_AOS}/DEM/dem.tif"))


def convert_copr(read: Callable[[str], str], out: Path) -> None:
    """Copies gcp_list.txt, with its one wrong mark."""
    (out / "gcp_list.txt").write_bytes(read("gcp_list.txt").encode())


def convert_wheat(read: Callable[[str], str], out: Path) -> None:
    """Copies the surveyed targets, in EPSG:2056, as targets.txt."""
    (out / "targets.txt").write_bytes(read("ThermalGCP/ThermalGCP_20210701.txt").encode())


def convert_ngi(read: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml, and poses.csv with omega, phi and kappa in the source's Transverse Mercator grid."""
    (lens,) = yaml.safe_load(read(f"{_NGI}_int_param.yaml")).values()
    width, height = lens["im_size"]
    focal_px = lens["focal_len"] * width / lens["sensor_size"][0]
    write_camera(out, width, height, [focal_px, 0.0, (width - 1) / 2, 0.0, focal_px, (height - 1) / 2, 0.0, 0.0, 1.0])
    crs = "+proj=tmerc +lat_0=0 +lon_0=25 +k=1 +x_0=0 +y_0=0 +datum=WGS84 +units=m"
    (out / "poses.csv").write_text(f"# {crs}\n" + read(f"{_NGI}_xyz_opk.csv"), encoding="utf-8")


def convert_solar(_: Callable[[str], str], out: Path) -> None:
    """Writes camera.yaml with the lens of the data sheet: 13 mm over pixels of 17 micrometres."""
    write_camera(out, 640, 512, [765.0, 0.0, 319.5, 0.0, 765.0, 255.5, 0.0, 0.0, 1.0])


def write_art_reference(read: Callable[[str], bytes], photos: Path, out: Path) -> None:
    """Crops the seven views to one principal point; writes their lens and poses, and depths in 0.1 mm for two."""
    focal_px, step_m = 3740.0, 0.04
    offset_px = int(read(f"{_ART}/dmin.txt"))  # of the disparities, which span four steps

    def crop(name: str, view: int) -> Image.Image:
        image = Image.open(io.BytesIO(read(f"{_ART}/{name}{view}.png")))
        return image.crop((view * offset_px // 4, 0, image.width - (6 - view) * offset_px // 4, image.height))

    for view in range(7):
        crop("view", view).save(photos / f"view{view}.png")
    (out / "depth").mkdir(parents=True)
    for view in (1, 5):
        disparity = np.asarray(crop("disp", view), float)
        depth_m = np.where(disparity > 0.0, 4.0 * step_m * focal_px / (disparity + offset_px), 0.0)
        Image.fromarray(np.rint(1e4 * depth_m).astype(np.uint16)).save(out / "depth" / f"view{view}.png")
    height, width = depth_m.shape
    matrix = [focal_px, 0.0, (width - 1) / 2, 0.0, focal_px, (height - 1) / 2, 0.0, 0.0, 1.0]
    write_camera(out.parent, width, height, matrix)
    rows = [f"view{view}.png {view * step_m:.2f} 0 1.5 -0.70710678 0 0 0.70710678".split() for view in range(7)]
    _write_csv(out.parent / "poses.csv", ("image", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw"), rows)


def write_camera(
    out: Path, width: int, height: int, matrix: list[float], distortion: Sequence[float] = (0.0,) * 5
) -> None:
    """Writes camera.yaml as ROS does."""
    camera = {
        "image_width": width,
        "image_height": height,
        "camera_matrix": {"rows": 3, "cols": 3, "data": matrix},
        "distortion_model": "plumb_bob",
        "distortion_coefficients": {"rows": 1, "cols": 5, "data": [*distortion]},
    }
    (out / "camera.yaml").write_text(yaml.safe_dump(camera, default_flow_style=None), encoding="utf-8")


def _write_csv(path: Path, header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    with path.open("w", encoding="utf-8", newline="") as stream:
        csv.writer(stream, lineterminator="\n").writerows([header, *rows])


FLIGHTS = {
    "weedon": PublicFlight("pierotofy/drone_dataset_weedon", "8019bf0fb843d50aeb928a415c130913dfb477fd", "", 20),
    "h20t": PublicFlight(
        "tejakattenborn/dji_h20t_rpeg_to_tif", "31c434d36766b9734f10b691420a80d3a08f5145", "sample_data", 64
    ),
    "leipzig": PublicFlight(
        "tejakattenborn/dji_h20t_rpeg_to_tif",
        "31c434d36766b9734f10b691420a80d3a08f5145",
        "sample_data",
        64,
        reference=write_leipzig_reference,
        other_files=("nkemnitz/leipzig-eclipse-2026", "70251f639b745893afa9becf5b3c4bef0702c053"),
    ),
    "chia": PublicFlight(
        "angoca/Aqua-Residencial-La-Primavera-Chia-Cundinamarca",
        "ddc949eb48009bd65c02eccb17a56d180ced39aa",
        "Drone/Fotos",
        69,
    ),
    "lewis": PublicFlight("OpenDroneMap/odm_data_lewis", "e3ffe160708611575dcb171a1537ef2b6e8ca68b", "images", 55),
    "sheffield": PublicFlight("testerarm/images", "9ac990e66c617795eb944de8e696def333d747e6", "", 172),
    "seneca": PublicFlight("OpenDroneMap/odm_data_seneca", "9220acfdca75cc5e2dd6d27fe48550c5ae0877f2", "images", 167),
    "swindale": PublicFlight(
        "vesnikos/Swindale-UAV-Images", "a5e0e765417f309ec2575fbd651686f1eaf9f8af", "1_Photos", 123, convert_swindale
    ),
    "kitti": PublicFlight(
        "BenjaminG101/coloredPoints",
        "e5d627b86860cf47c8b453b50d76faeb7608da76",
        f"{_KITTI}/sequences/04/image_2",
        51,
        convert_kitti,
        write_kitti_reference,
    ),
    "brighton": PublicFlight(
        "pierotofy/drone_dataset_brighton_beach", "9506a9bf09c9678b7d0b80b014af5b606c8a7255", "images", 18
    ),
    "river": PublicFlight(
        "Xiation/orthomosaic_generation",
        "f63e7aabeaaa72a82dc3d5f5f56c9c9008ba30f8",
        "dataset/test_orthomosaics_42imgs",
        42,
    ),
    "deer": PublicFlight(
        "fhammers/DeerVision", "90eff68fec96ee02b8ca7f5f462d5a3625c96a57", "images", 88, pattern="DJI_*"
    ),
    "village": PublicFlight(
        "zdzhaoyong/phantom3-village-kfs", "74c060f4fd02007b487ff2e829ff95d4c8e4f1fc", "rgb", 406, convert_village
    ),
    "euroc": PublicFlight(
        "pablopalafox/photometricBA",
        "8cbd86b3b1c801d3612c656c74400505fc156621",
        "data/euroc_V1",
        100,
        convert_euroc,
        euroc_scan.write_euroc_reference,
        pattern="*_0.jpg",
        name_suffix="_0",
        other_files=("HyHuang1995/gmmloc", "08eb28140b100bd9f6c796b9d365f9a45fa560c2"),
    ),
    "aos": PublicFlight(
        "JKU-ICG/AOS",
        "34719a3093a4eddd7d01a6665aa13e1dc81de030",
        f"{_AOS}/images",
        90,
        convert_aos,
        write_aos_reference,
    ),
    "caliterra": PublicFlight(
        "OpenDroneMap/odm_data_caliterra", "bec3dc7296e90aacb3930eb9df8061849fbfe0d0", "images", 75
    ),
    "copr": PublicFlight(
        "OpenDroneMap/odm_data_copr", "97cd18478ca1885f5713a11bf98d4bf96308b399", "images", 41, convert_copr
    ),
    "wheat": PublicFlight(
        "TreAgron/ThermalMultiviewExample",
        "2092a455cb2853864bfae3544a0c2f4467597201",
        "ThermalData/2",
        239,
        convert_wheat,
    ),
    "ngi": PublicFlight(
        "leftfield-geospatial/orthority",
        "7bccda36c62be5d47f92e56e186d63507878dbd3",
        "tests/data/ngi",
        4,
        convert_ngi,
        pattern="*_RGB.tif",
    ),
    "garfield": PublicFlight(
        "OpenDroneMap/odm_data_garfield_msp",
        "b526478fbd39adc1d0e14229db39b9b224c8cf68",
        "",
        140,
        subfolders=("msp", "rgb"),
    ),
    "ddad": _describe_ddad("CAMERA_01"),
    "ddad_side": _describe_ddad("CAMERA_05"),
    # The scans 56 and 58 are above the limit of size.
    "panda_front": _describe_panda("front_camera", [*range(40, 56, 2), *range(60, 80, 2)]),
    "panda_oblique": _describe_panda("front_right_camera", range(60, 80, 2)),
    "berlin": PublicFlight("mapillary/OpenSfM", "238744cdf3b5d50149c50d136a87f7fea25ad5cd", "data/berlin/images", 3),
    "lund": PublicFlight("mapillary/OpenSfM", "238744cdf3b5d50149c50d136a87f7fea25ad5cd", "data/lund/images", 29),
    "monstree": PublicFlight("alicevision/dataset_monstree", "c697b936be47d6b78ce58d7eb4188e6908503ee2", "full", 23),
    "tower": PublicFlight("naver/mast3r", "f5209afc300cec36239a7ac992263f36847bbba0", "assets/NLE_tower", 7),
    "halt": PublicFlight(
        "larssbr/odm_data_haltbrekken_run1",
        "95864b08fa3995d573e0ef1921d44b9123e20f34",
        "Left",
        20,
        names=tuple(f"LeftCameraRun1_{number}.png" for number in range(1, 21)),
    ),
    "kitchen": PublicFlight(
        "andyzeng/tsdf-fusion-python",
        "3f22a940d90f684145b1f29b1feaa92e09eb1db6",
        "data",
        30,
        reference=write_kitchen_reference,
        name_suffix=".color",
        names=tuple(f"frame-{number:06d}.color.jpg" for number in range(0, 300, 10)),
    ),
    "orbit": PublicFlight(
        "jpilartescongo/cosc6326_cv", "e69122036c9ef6b1d964684cde1dedc1a6a01de7", "", 49, pattern="*DJI_*"
    ),
    "art": PublicFlight(
        "omkarbhoite25/3D-Sensing-Sensor-Fusion",
        "3e8594838eb99fe5537bff579b0860f9c2433908",
        _ART,
        7,
        reference=write_art_reference,
        pattern="view*",
    ),
    "solar": PublicFlight(
        "artusiep/PhotoVoltaicPanelsDetection",
        "c9197f62c2de375c677ef3435363c64749cfacfb",
        "data/thermal",
        12,
        convert_solar,
        names=tuple(f"TEMP_DJI_5_R ({number}).JPG" for number in range(517, 540, 2)),
    ),
    "campus": PublicFlight(
        "adirofir123/Visual-Navigation-for-Drones",
        "a7f111580c5b5a7db690575bb2935822e8935b51",
        f"{free_flights.CAMPUS}/frames",
        118,
        partial(free_flights.convert_frames, free_flights.CAMPUS),
    ),
    "climb": PublicFlight(
        "adirofir123/Visual-Navigation-for-Drones",
        "a7f111580c5b5a7db690575bb2935822e8935b51",
        f"{free_flights.CLIMB}/frames",
        len(free_flights.CLIMB_FRAMES),
        partial(free_flights.convert_frames, free_flights.CLIMB),
        names=tuple(f"frame_{number:06d}.jpg" for number in free_flights.CLIMB_FRAMES),
    ),
    "campus_video": PublicFlight(
        "adirofir123/Visual-Navigation-for-Drones",
        "a7f111580c5b5a7db690575bb2935822e8935b51",
        f"{free_flights.CAMPUS}/frames",
        118,
        free_flights.convert_campus_video,
        other_files=("mishaask/Visual-Navigation-for-Drones", "ca160414a35a14a05a4df3666108c1d39b6b1662"),
    ),
    "fields": PublicFlight(
        "rungstroem/DronePerceptionProject2",
        "cecfe63b6fed974989a85e63a0c4d3eb0f80f0d3",
        "E91",
        len(free_flights.FIELDS_FRAMES),
        free_flights.convert_fields,
        other_files=("Kamik18/Large-scale_Drone_Perception", "835af0a77f6f60a911124bb612c123a67b79ce7f"),
        names=tuple(f"frame{number}.jpg" for number in free_flights.FIELDS_FRAMES),
    ),
    "substation": PublicFlight(
        "thiagosantws/UAV_Thermal_Scout",
        "57f5063489a9eaa279f7583c55d3b0b21dd0919f",
        "images",
        60,
        names=tuple(f"DJI_{number:04d}_T.JPG" for number in range(1, 61)),
    ),
}

# Laser scans with the classes of their publishers, IGN France and the Dutch AHN: repository, commit and files.
TILES = (
    (
        "IGNF/ign-pdal-tools",
        "ccb4819f4c4a8070f0a93fb1e0c43023d261ed3c",
        [f"test/data/test_data_770{x}_6277{y}_LA93_IGN69.laz" for x in (50, 55, 60) for y in (55, 60)],
    ),
    (
        "IGNF/lidar-prod",
        "2cb12d9ef5ac9f3a3ed08e8776453e167cd4f251",
        ["tests/files/870000_6618000.subset.postCompletion.laz"],
    ),
    (
        "tudelft3d/3dfier",
        "238782d14e4cac442275fc72256e01c4f3f9a623",
        [f"example_data/ahn3/ahn3_cropped_{number}.laz" for number in (1, 2)],
    ),
)
# The tiles that tiles_table flies over.
_SITES = (
    TILES[0],
    TILES[2],
    (
        "PDAL/PDAL",
        "ccf0ab7046072f68cab78734e90d0d3149f3af10",
        ["test/data/laz/autzen_trim.laz", "test/data/las/4_6_crop.las"],
    ),
)


# Pairs with measured depths, by Middlebury College and ETH Zurich, for research: the folders with the files of each.
PAIRS_SOURCE = PublicFlight("lliu00/RAFT-Stereo", "242dc2750fd9b2ac758852c9a4a7b094ec70c457", "datasets", 0)
_MIDDLEBURY = ("Adirondack", "ArtL", "Jadeplant", "Motorcycle", "MotorcycleE", "Pipes", "Playroom", "Teddy")
_ETH3D = [f"{scene}_{k}{size}" for scene in ("delivery_area", "electro", "playground") for k in "123" for size in "ls"]
PAIRS = {name: (f"Middlebury/MiddEval3/trainingQ/{name}",) * 2 for name in _MIDDLEBURY} | {
    name: (f"ETH3D/two_view_training/{name}", f"ETH3D/two_view_training_gt/{name}")
    for name in (*_ETH3D, "forest_1s", "forest_2s")
}


def flight_name(text: str) -> str:
    """Checks the name of a flight on the command line."""
    if text not in FLIGHTS:
        raise argparse.ArgumentTypeError(f"unknown flight {text}; choose from {', '.join(FLIGHTS)}")
    return text


def _flight_or_collection(text: str) -> str:
    return text if text in ("pairs", "tiles", "sites") else flight_name(text)


def _git(clone: Path, *arguments: str) -> bytes:
    command = ["git", "-C", str(clone), *arguments]
    done = subprocess.run(command, capture_output=True, check=False)
    if done.returncode:
        raise FlightDataError(f"`{' '.join(command)}` failed: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def _find_clone(repository: str, clones: Path) -> Path:
    owner, name = repository.split("/")
    places = (f"{owner}/{name}", f"{owner}+{name}", f"{owner}+{name}/repo", name)
    for place in places:
        if (clones / place / ".git").exists() or (clones / place / "HEAD").is_file():
            return clones / place
    raise FlightDataError(f"no clone of {repository} in {clones}; expected one of {', '.join(places)}")


def _clone(repository: str, commit: str, clones: Path | None, server: str, scratch: str) -> Path:
    """The clone in `clones` if that folder is given, or else a download into `scratch`."""
    if clones:
        return _find_clone(repository, clones)
    clone = Path(tempfile.mkdtemp(dir=scratch))
    _git(clone, "init", "--bare")
    _git(clone, "remote", "add", "origin", f"{server}/{repository}")
    _git(clone, "fetch", "--depth=1", f"--filter=blob:limit={SIZE_LIMIT_BYTES}", "origin", commit)
    return clone


def _small_photos(flight: PublicFlight, clone: Path) -> dict[str, str]:
    """The blob of each photo by its name."""
    # `ls-tree --long` would download the large files to tell their sizes.
    present = _git(clone, "cat-file", "--batch-all-objects", "--batch-check").decode().splitlines()
    small = {blob for blob, kind, size in map(str.split, present) if kind == "blob" and int(size) < SIZE_LIMIT_BYTES}
    photos = {}
    suffixes, within = (
        (".jpg", ".png", ".tif")[: 3 if flight.subfolders or flight.pattern.endswith(".tif") else 2],
        [f"{one}/" for one in flight.subfolders],
    )
    for entry in _git(clone, "ls-tree", "-z", f"{flight.commit}:{flight.folder}", *within).decode().split("\0")[:-1]:
        _, _, blob, name = entry.split(maxsplit=3)
        path = PurePosixPath(name)
        if flight.names and name not in flight.names:
            continue
        if blob in small and path.suffix.lower() in suffixes and path.match(flight.pattern):
            photos[path.stem.removesuffix(flight.name_suffix) + path.suffix] = blob
    return photos


def lay_out(flight: PublicFlight, out: Path, clones: Path | None = None, server: str = _SERVER) -> bool:
    """Writes a flight completely or not at all; returns False if it is already there."""
    source = f"{flight.repository} {flight.commit} {flight.folder}".strip() + "\n"
    if out.exists():
        stamp = out / "source.txt"
        complete = len(list(out.glob("photos/*"))) == flight.photos
        complete &= not flight.reference or (out / "reference").is_dir()
        complete &= flight.convert is not convert_swindale or (out / "ImageGeolocation.csv").is_file()
        if complete and stamp.is_file() and stamp.read_text(encoding="utf-8") == source:
            return False
        raise FlightDataError(f"{out} is incomplete or from another source; delete it")
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=out.parent, prefix=".") as scratch:
        clone = _clone(flight.repository, flight.commit, clones, server, scratch)
        photos = _small_photos(flight, clone)
        if len(photos) != flight.photos:
            raise FlightDataError(f"{clone} has {len(photos)} photos below 4 MiB; expected {flight.photos}")
        new = Path(scratch, "flight")
        (new / "photos").mkdir(parents=True)
        for name, blob in photos.items():
            (new / "photos" / name).write_bytes(_git(clone, "cat-file", "blob", blob))
        commit = flight.commit
        if flight.other_files:
            clone, commit = _clone(*flight.other_files, clones, server, scratch), flight.other_files[1]
        if flight.convert:
            flight.convert(lambda path: _git(clone, "show", f"{commit}:{path}").decode("utf-8-sig"), new)
        if flight.reference:
            flight.reference(lambda path: _git(clone, "show", f"{commit}:{path}"), new / "photos", new / "reference")
        (new / "source.txt").write_text(source, encoding="utf-8")
        new.rename(out)
    return True


def lay_out_pairs(out: Path, clones: Path | None = None, server: str = _SERVER) -> bool:
    """Writes a folder for each of the PAIRS, all or none; returns False if they are already there."""
    if out.exists():
        return False
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=out.parent, prefix=".") as scratch:
        source, new = PAIRS_SOURCE, Path(scratch, "pairs")
        clone = _clone(source.repository, source.commit, clones, server, scratch)
        for name, (photos, truth) in PAIRS.items():
            (new / name).mkdir(parents=True)
            for folder, files in ((photos, "im0.png im1.png calib.txt"), (truth, "disp0GT.pfm mask0nocc.png")):
                for file in files.split():
                    place = f"{source.commit}:{source.folder}/{folder}/{file}"
                    (new / name / file).write_bytes(_git(clone, "show", place))
        new.rename(out)
    return True


def lay_out_tiles(out: Path, clones: Path | None = None, server: str = _SERVER) -> bool:
    """Writes the TILES, or those of `sites`, into one folder, all or none; returns False if they are already there."""
    if out.exists():
        return False
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=out.parent, prefix=".") as scratch:
        new = Path(scratch, "tiles")
        new.mkdir()
        for repository, commit, files in _SITES if out.name == "sites" else TILES:
            clone = _clone(repository, commit, clones, server, scratch)
            for file in files:
                (new / PurePosixPath(file).name).write_bytes(_git(clone, "show", f"{commit}:{file}"))
        new.rename(out)
    return True


def main() -> int:
    """Lays out the chosen flights; one that fails does not stop the others."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "flights", nargs="*", type=_flight_or_collection, help="default: all flights; also `pairs`, `tiles`, `sites`"
    )
    parser.add_argument("--cache", type=Path, default=CACHE, help="default: flights/, where the workflows look")
    parser.add_argument("--clones", type=Path, help="folder with clones named OWNER/NAME or NAME; replaces downloads")
    options = parser.parse_args()
    if not shutil.which("git"):
        parser.error("git is not installed")
    failed = False
    for name in options.flights or FLIGHTS:
        try:
            if name == "pairs":
                if lay_out_pairs(options.cache / name, options.clones):
                    print(f"{name}: {len(PAIRS)} pairs in {options.cache / name}", flush=True)
            elif name in ("tiles", "sites"):
                if lay_out_tiles(options.cache / name, options.clones):
                    print(f"{name}: laser scans in {options.cache / name}", flush=True)
            elif lay_out(FLIGHTS[name], options.cache / name, options.clones):
                print(f"{name}: {FLIGHTS[name].photos} photos in {options.cache / name}", flush=True)
        except FlightDataError as error:
            print(f"{name}: {error}", file=sys.stderr)
            failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

"""A web map in feet with photos and overlays, of the nadir survey; and the truth of what it shows."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np
import shapely
from PIL import Image, ImageOps
from PIL.ExifTags import Base

from epitransfer.pipeline.core.geodesy.crs import CrsTransform, parse_crs
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.example.flight import frame_id
from epitransfer.pipeline.example.site import ORIGIN, UNDULATION_M, Site
from epitransfer.pipeline.example.survey import gcp_list, project_control_points
from tests.support.files.drawing_files import write_dxf_lines, write_geojson, write_kml
from tests.support.flights import SMALL, epitransfer
from tests.support.scenes.survey_photos import SEED, survey_poses

FOOT_M, MAP_CRS = 1200 / 3937, "EPSG:2284"
MARKUP = "</script><img src=x onerror=\"document.title='1'\"> Łódź 測量"
SITE = Site.from_seed(SEED)
_TO_MAP = CrsTransform(parse_crs(f"{MAP_CRS}+6360", "the test"), ORIGIN, geoid=UNDULATION_M)
TARGETS = _TO_MAP.crs_from_enu(SITE.control_in_enu_m)
CENTRE = TARGETS[1, :2].round()
LINES = {
    MARKUP: shapely.LineString(CENTRE + np.array([(-150.0, -30.0), (0.0, -30.0), (150.0, -10.0)])),
    "far fence": shapely.LineString(CENTRE + np.array([(-130.0, 50.0), (-130.0, 120.0)])),
}


def write_desk_run(photos: Path, folder: Path) -> None:
    """Writes `run`, tied to the targets, and its web map `site`. Photo n has the orientation tag n."""
    (folder / "photos").mkdir(parents=True)
    for orientation, file in enumerate(sorted(photos.iterdir()), 1):
        with Image.open(file) as image:
            exif = image.getexif()
            exif[Base.Orientation] = orientation
            image.save(folder / "photos" / file.name, quality="keep", exif=exif, xmp=image.info["xmp"])
    (folder / "gcp_list.txt").write_text(gcp_list(SITE, project_control_points(SITE, SMALL, survey_poses())))
    (plans := folder / "plans").mkdir()
    write_dxf_lines(plans / "road.dxf", LINES, "0 TEXT 8 notes 10 5 20 5 40 1 1 Gravel")
    write_kml(plans / "well.kml", {"well": shapely.Point(CENTRE + 40.0)}, MAP_CRS)
    write_geojson(plans / "plot.geojson", {"plot": shapely.Point(CENTRE).buffer(70.0, 2)}, MAP_CRS)
    settings = {
        "ingest.height_datum": "navd88", "ingest.geoid": UNDULATION_M, "ingest.crs": f"{MAP_CRS}+6360",
        "refine.control_points": folder / "gcp_list.txt", "refine.control_height_datum": "navd88",
        "report.overlays": plans, "dense.max_image_px": 320,
    }  # fmt: skip
    words = [f"--set={key}={value}" for key, value in settings.items()]
    for command in (
        ("run", "--photos", folder / "photos", "--dense", "--out", folder / "run", *words),
        ("export", folder / "run", "--product", "webmap", "--with-photos", "--cell", 0.19, "--to", folder / "site"),
    ):
        done = epitransfer(*command, "--jobs", 1)
        assert done.returncode == 0, done.stderr
        (folder / f"{command[0]}.log").write_text(done.stdout + done.stderr, encoding="utf-8")


def list_stored_pixels(orientation: int, size: tuple[int, int] = (SMALL.width, SMALL.height)) -> AnyArray:
    """(height, width, 2) the stored column and row of each pixel of a photo, as Pillow turns it upright."""
    numbers = Image.fromarray(np.arange(size[0] * size[1], dtype=np.int32).reshape(size[::-1]))
    numbers.getexif()[Base.Orientation] = orientation
    rows, columns = np.divmod(np.asarray(ImageOps.exif_transpose(numbers)), size[0])
    return np.dstack([columns, rows])


def turn_pixel(pixel: Floats, orientation: int, size: tuple[int, int] = (SMALL.width, SMALL.height)) -> Floats:
    """A stored pixel (2,) in the upright photo, counted from its upper left corner."""
    stored = list_stored_pixels(orientation, size)
    steps = np.column_stack([stored[0, 1] - stored[0, 0], stored[1, 0] - stored[0, 0]])
    return np.linalg.solve(steps, pixel - stored[0, 0]) + 0.5


def find_targets(number: int) -> dict[str, Floats]:
    """Where the upright photos that show a target have it, by their names."""
    seen = [one for one in project_control_points(SITE, SMALL, survey_poses()) if one.point == number]
    return {f"{frame_id(one.frame)}.JPG": turn_pixel(np.array([one.u, one.v]), one.frame + 1) for one in seen}


def place_on_map(in_enu_m: Floats) -> Floats:
    """Places (n, 3) of the site in the CRS."""
    return _TO_MAP.crs_from_enu(in_enu_m)


def look_at(in_enu_m: Floats) -> tuple[Bools, Bools]:
    """(photos, n) whether places (n, 3) lie in the frame of each photo, and whether nothing stands before them."""
    poses = survey_poses()
    both = zip(poses.centre_in_enu_m, poses.rotation_enu_from_cam, strict=True)
    in_frame = [SMALL.contains(SMALL.project((in_enu_m - eye) @ rotation)) for eye, rotation in both]
    return np.array(in_frame), np.array([SITE.is_visible(eye, in_enu_m) for eye in poses.centre_in_enu_m])


def cast_pixels(frame: int, pixels: AnyArray) -> Floats:
    """(n, 3) the places in the CRS that stored pixels (n, 2) of a photo truly show."""
    poses = survey_poses()
    plane = cv2.undistortPoints(pixels[:, None].astype(float), SMALL.calibration_matrix, np.array(SMALL.distortion))
    rays = np.column_stack([plane[:, 0], np.ones(len(pixels))]) @ poses.rotation_enu_from_cam[frame].T
    eye = poses.centre_in_enu_m[frame]
    return _TO_MAP.crs_from_enu(eye + SITE.cast(eye, rays).distance[:, None] * rays)

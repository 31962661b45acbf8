"""The photos of the web map with wide lenses, with masks, with a missing file, and cut to an area."""

import hashlib
import json
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest
import shapely
from PIL import Image
from PIL.ExifTags import Base
from scipy.ndimage import maximum_filter, minimum_filter

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.fixed_pattern import add_obstacles
from epitransfer.pipeline.products.rasters.area_masks import SurfaceBounds, mask_area
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report import web_pages
from epitransfer.pipeline.products.report.web_layers import WebLayers
from epitransfer.pipeline.products.report.web_photos import write_photos
from tests.support.browser import chromium, opened
from tests.support.scenes.terrain_scenes import hillside
from tests.support.web_page import in_browser, read_script

LENSES = {
    "brown": Camera("brown", 3000, 2000, 1700.0, 1705.0, 1510.0, 985.0, (-0.22, 0.07, 1e-3, -2e-3, -0.008)),
    "fisheye": Camera("fisheye", 3000, 2000, 1250.0, 1250.0, 1490.0, 1010.0, (0.04, -0.01, 0.003, 0.0)),
}
DOWN = np.diag([1.0, -1.0, -1.0])


@pytest.fixture(scope="module")
def surface(tmp_path_factory):
    work = Work()
    return Surface.build(hillside(tmp_path_factory.mktemp("hill") / "points", 0.1), work), work


def write_photo(path, camera, orientation=1):
    exif = Image.Exif()
    exif[Base.Orientation] = orientation
    Image.new("RGB", (camera.width, camera.height), "red").save(path, exif=exif)
    image = ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest())
    return PlacedPhoto(image, camera, np.array([0.0, 0.0, 9000.0]), DOWN)


def export(folder, photos, surface, area=None):
    (folder / "files").mkdir()
    found = write_photos(photos, surface[0], WebLayers(folder / "files", surface[0].grid, area))
    return found, found and json.loads(read_script(folder, found["name"]))


@pytest.mark.slow
@in_browser
def test_the_page_projects_as_opencv_does(tmp_path, surface):
    photos = [write_photo(tmp_path / f"{name}.jpg", one, 6) for name, one in LENSES.items()]
    found, entries = export(tmp_path, photos, surface)
    assert [one["size"] for one in entries] == [[1333, 2000]] * 2
    rays = np.column_stack([np.random.default_rng(1).uniform(-1.3, 1.3, (400, 2)) ** 3, np.ones(400)])
    places = photos[0].centre + 50.0 * rays @ DOWN
    site = {"photos": found | {"highest": 0.0}, "heights": {"cell": 1.0, "tiles": []}}
    scripts = "".join(
        f'<script src="{(Path(web_pages.__file__).parent / name).as_uri()}"></script>'
        for name in ("web_data.js", "web_geometry.js", "web_photos.js")
    )
    (page := tmp_path / "index.html").write_text(f"<script>const site = {json.dumps(site)}</script>{scripts}")
    with opened(chromium()) as tab:
        tab.ask("Page.navigate", url=page.as_uri())
        tab.wait_for("typeof Photos === 'object'")
        find = (
            "async ([x, y, z]) => Object.fromEntries((await Photos.find([x, y], z)).map(a => [a.photo.name, a.pixel]))"
        )
        marks = tab.value(f"Promise.all({json.dumps(places.tolist())}.map({find}))")
    for name, camera in LENSES.items():
        project = cv2.fisheye.projectPoints if name == "fisheye" else cv2.projectPoints
        lens = camera.calibration_matrix, np.array(camera.distortion)
        pixels = project(rays[:, None], np.zeros(3), np.zeros(3), *lens)[0][:, 0]
        # Far outside the frame, the polynomial of the distortion folds back into it.
        is_inside = camera.contains(pixels) & ((np.hypot(*rays.T[:2]) < 1.7) | (name == "fisheye"))
        assert np.mean([f"{name}.jpg" in one for one in marks] == is_inside) > 0.99
        shares = np.column_stack([1.0 - (pixels[:, 1] + 0.5) / 2000, (pixels[:, 0] + 0.5) / 3000])
        both = zip(marks, shares * (1333, 2000), strict=True)
        errors_px = [np.linalg.norm(one[f"{name}.jpg"] - pixel) for one, pixel in both if f"{name}.jpg" in one]
        assert len(errors_px) > 200
        assert max(errors_px) < 0.5


def test_masks_are_grey_and_a_missing_photo_is_named(tmp_path, surface, capsys):
    camera = LENSES["brown"].resize(300, 200)
    masked, missing = (write_photo(tmp_path / name, camera) for name in ("masked.jpg", "missing.jpg"))
    (tmp_path / "missing.jpg").unlink()
    pattern = add_obstacles("", [np.indices((200, 300))[1] < 100], (300, 200)).save(tmp_path)
    masked = replace(masked, image=replace(masked.image, pattern=str(tmp_path / pattern)))
    _, (entry,) = export(tmp_path, [masked, missing], surface)
    picture = np.asarray(Image.open(tmp_path / "files" / entry["file"]), int)
    assert np.abs(picture[:, :90] - 96).max() < 5
    assert picture[:, 130:, 0].min() > 240
    assert entry["shown"].startswith("0" * 8)
    assert "lacks 1 photo, such as missing.jpg: cannot read the image" in capsys.readouterr().err


def test_a_map_whose_area_no_photo_shows_has_no_photos(tmp_path, surface, capsys):
    photo = write_photo(tmp_path / "a.jpg", LENSES["brown"].resize(300, 200))
    assert export(tmp_path, [photo], surface, shapely.box(*surface[0].grid.box)) == (None, None)
    assert not list((tmp_path / "files").iterdir())
    assert "has no photos" in capsys.readouterr().err


@pytest.mark.costly
@pytest.mark.parametrize("eye", [(-22.0, 3.0, 40.0), (-30.0, 9.0, 15.0)], ids=["above", "lower than the tower"])
def test_a_tower_before_the_area_is_masked_and_a_wall_in_it_is_not(eye):
    grid = Grid(-50.0, 50.0, 0.25, 400, 400)
    x, y = np.meshgrid(*grid.centres())
    boxes = {"outside": (-16.0, -3.0, -12.0, 3.0, 20.0), "inside": (2.0, 4.0, 7.0, 8.0, 8.0)}
    height = sum(top * ((x > w) & (x < e) & (y > s) & (y < n)) for w, s, e, n, top in boxes.values()).astype("f4")
    area, eye = shapely.box(-10.0, -10.0, 10.0, 10.0), np.array(eye)
    forward = -eye / np.linalg.norm(eye)
    right = np.cross(forward, (0.0, 0.0, 1.0)) / np.hypot(*forward[:2])
    axes = np.array([right, np.cross(forward, right), forward])
    photo = PlacedPhoto(ImageFile("", ""), Camera("pinhole", 1600, 1200, 1600.0, 1600.0, 799.5, 599.5), eye, axes)
    bounds = SurfaceBounds(grid, minimum_filter(height, 3) - 0.05, maximum_filter(height, 3) + 0.05)
    shown = mask_area(photo, (800, 600), bounds, area)

    u, v = np.meshgrid(np.arange(800) - 399.5, np.arange(600) - 299.5)
    rays = np.dstack([u, v, np.full(u.shape, 800.0)]) @ axes
    lengths = [np.where(rays[..., 2] < 0.0, -eye[2] / rays[..., 2], 1e9)]
    for west, south, east, north, top in boxes.values():
        ends = (np.array([(west, south, 0.0), (east, north, top)]) - eye)[:, None, None] / rays
        enters, leaves = ends.min(axis=0).max(axis=2), ends.max(axis=0).min(axis=2)
        lengths.append(np.where(enters < leaves, enters, np.inf))
    places = eye + np.min(lengths, axis=0)[..., None] * rays
    is_inside = shapely.contains_xy(area, places[..., 0], places[..., 1])
    assert not (shown & ~is_inside).any()
    assert shown[is_inside].mean() > 0.5
    assert shown[np.argmin(lengths, axis=0) == 2].mean() > 0.5
    assert (np.argmin(lengths, axis=0) == 1).sum() > 10_000

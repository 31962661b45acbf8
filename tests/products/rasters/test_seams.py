"""Where the seamlines of an orthophoto lie, and how the user moves them."""

from __future__ import annotations

import json
import shutil

import cv2
import geopandas
import numpy as np
import pyarrow.parquet as pq
import pytest
import rasterio
import shapely

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.seamlines import write_seamlines_dxf
from epitransfer.pipeline.products.rasters.ortho import orthophoto
from epitransfer.pipeline.products.rasters.ortho.mending import PatchOutline
from epitransfer.pipeline.products.rasters.ortho.sources import MosaicSources
from epitransfer.stages.engine.patch_inputs import read_patches
from tests.support.flights import copied, epitransfer, outputs
from tests.support.scenes.town_photos import CAMERA, FLYING_M, LOCAL, ROTATION, build_town, read, store_photo

pytestmark = pytest.mark.slow

# Half way between the first photos along x, where their view scores are equal.
CAR = np.array([10.0, 4.0])


def look_down(centre):
    """The places (height, width, 2) of level ground that a photo shows."""
    rays = CAMERA.rays(np.mgrid[: CAMERA.width, : CAMERA.height].T.astype(float)) @ ROTATION.T
    return centre - rays[..., :2] * FLYING_M / rays[..., 2:]


def draw_field(folder, paint):
    """`paint` changes the picture of a photo, from its number and the places that it shows."""

    def photograph(number):
        xy = look_down(20.0 * np.array(divmod(number, 2)))
        picture = paint(number, xy, np.dstack([120.0 + 5.0 * np.sin(xy[..., 0])] * 3))
        return store_photo(folder / f"{number}.png", picture.clip(0, 255).astype(np.uint8))

    town = build_town(folder, LOCAL, photograph, tower_m=0.0)
    files = folder / "o.tif", None, None, Work(), folder
    orthophoto.draw_orthophoto(town.flight, town.points, LOCAL, *files, sources_path=folder / "s.npz", lossless=True)
    xy, found = read(folder / "o.tif")
    return xy, found[:, :3], dict(MosaicSources.load(folder / "s.npz").trace())


@pytest.mark.parametrize("photo", [0, 2])
def test_a_car_that_only_one_photo_shows_is_whole_or_gone(tmp_path, photo):
    def paint(number, xy, picture):
        return np.where(
            (number == photo) & (np.abs(xy - CAR) < (2.0, 1.0)).all(axis=2)[..., None], (250, 20, 20), picture
        )

    xy, found, parts = draw_field(tmp_path, paint)
    is_red = found[(np.abs(xy - CAR) < (1.8, 0.8)).all(axis=1), 0] > 190.0
    assert is_red.all() or not is_red.any()
    assert sum(part.contains(shapely.box(8.0, 3.0, 12.0, 5.0)) for part in parts.values()) == 1


def test_a_tinted_and_shaded_photo_leaves_no_step(tmp_path):
    def paint(number, xy, picture):
        return picture * (1.5, 1.1, 1.3) * (1.0 + 0.02 * (xy[..., 1:] - 5.0)) if number == 2 else picture

    xy, found, _ = draw_field(tmp_path, paint)
    picture = found.reshape(len(np.unique(xy[:, 1])), -1, 3) / (120.0 + 5.0 * np.sin(np.unique(xy[:, 0])))[:, None]
    assert cv2.morphologyEx(picture, cv2.MORPH_GRADIENT, np.ones((5, 5))).max() < 0.04


def test_a_flat_patch_hides_a_wrong_bump_of_the_surface(tmp_path):
    """The photos show level ground, and the points have towers."""
    picture = np.dstack([120.0 + 40.0 * np.sin(look_down(0.0)[..., 0] * np.pi / 2.0)] * 3).astype(np.uint8)
    town = build_town(tmp_path, LOCAL, lambda k: store_photo(tmp_path / f"{k}.png", picture), tower_m=4.0)
    outline = PatchOutline("bump", shapely.box(0.5, 0.5, 9.5, 9.5), None, True, tmp_path)
    files = tmp_path / "o.tif", None, None, Work(), tmp_path
    orthophoto.draw_orthophoto(town.flight, town.points, LOCAL, *files, patches=[outline], lossless=True)
    xy, found = read(tmp_path / "o.tif")
    errors = np.abs(found[:, 1] - 120.0 - 40.0 * np.sin(xy[:, 0] * np.pi / 2.0))
    mended, left = (errors[(np.abs(xy - (east, 5.0)) < 2.0).all(axis=1)].mean() for east in (5.0, 25.0))
    assert mended < 2.0
    assert left > 10.0


def write_patches(run, path, middle, *properties):
    features = [
        {"type": "Feature", "properties": one, "geometry": shapely.box(*middle - 2.0, *middle + 2.0).__geo_interface__}
        for one in properties
    ]
    path.write_text(json.dumps({"type": "FeatureCollection", "features": features}))
    return epitransfer("orthophoto", run, "--jobs", 1, "--set", f"orthophoto.patches={path}")


def export_seamlines(run, path):
    epitransfer("export", run, "--product", "seamlines", "--to", path, "--overwrite", "--jobs", 1).check_returncode()
    return geopandas.read_file(path)


def test_the_seamlines_cover_the_orthophoto_once(small_run, tmp_path):
    parts = export_seamlines(small_run, tmp_path / "a.gpkg").set_index("photo")
    with rasterio.open(small_run / "products/orthophoto/orthophoto.tif") as file:
        area_m2 = np.count_nonzero(file.dataset_mask()) * file.res[0] ** 2
    assert parts.area_m2.sum() == pytest.approx(area_m2, rel=0.01)
    assert parts.union_all().area == pytest.approx(parts.area.sum())
    assert {*parts.index} <= {*pq.read_table(small_run / "frames.parquet")["frame_id"].to_pylist()}
    with_holes = {f"{photo}_HOLE" for photo, one in parts.explode().geometry.items() if one.interiors}
    assert {*export_seamlines(small_run, tmp_path / "a.dxf").Layer} == {*parts.index, *with_holes}
    patches = read_patches(tmp_path / "a.dxf", PointDataset(small_run / "points"), [*parts.index])
    for photo, part in parts.geometry.items():
        again = shapely.union_all([one.polygon for one in patches if one.frame_id == photo])
        assert again.symmetric_difference(part).area < 1e-3


def test_a_patch_names_the_photo_and_costs_only_its_tiles(small_run, tmp_path, monkeypatch):
    monkeypatch.setattr(orthophoto, "_TILE_PX", dict.fromkeys(orthophoto._TILE_PX, 768))
    run, planned, plan = copied(small_run, tmp_path / "run"), [], orthophoto.plan_mosaic
    monkeypatch.setattr(orthophoto, "plan_mosaic", lambda *given: planned.append(1) or plan(*given))
    epitransfer("orthophoto", run, "--jobs", 1, "--set", "orthophoto.cell_m=0.04").check_returncode()
    tiles, before = len(planned), export_seamlines(run, tmp_path / "a.gpkg")
    first, second = before.sort_values("area_m2").iloc[-2:].itertuples()
    middle = np.array(shapely.shortest_line(first.geometry.buffer(-3.0), second.geometry).coords[0])
    write_patches(run, tmp_path / "p.geojson", middle, {"Photo": f"{second.photo.lower()}.jpg"}).check_returncode()
    assert 0 < len(planned) - tiles < 0.6 * tiles
    after = export_seamlines(run, tmp_path / "a.gpkg").set_index("photo")
    assert after.geometry[second.photo].contains(shapely.Point(middle).buffer(1.0))  # cells have 0.64 m
    mended = outputs(run, products=True)
    for folder in ("products/orthophoto", ".epitransfer/cache/orthophoto"):
        shutil.rmtree(run / folder)
    epitransfer("orthophoto", run, "--jobs", 1).check_returncode()
    assert outputs(run, products=True) == mended


def test_the_layers_of_the_seamlines_name_photos_in_folders(small_run, tmp_path):
    points, names = PointDataset(small_run / "points"), ["100MEDIA/DJI_0002", "101MEDIA/DJI_0002", "a,b"]
    x, y, _ = points.middle
    parts = {name: shapely.MultiPolygon([shapely.box(x + k, y, x + k + 1, y + 1)]) for k, name in enumerate(names)}
    write_seamlines_dxf(parts, points.crs, tmp_path / "a.dxf")
    assert [one.frame_id for one in read_patches(tmp_path / "a.dxf", points, names)] == names
    with pytest.raises(InputError, match="names no photo"):
        read_patches(tmp_path / "a.dxf", points, [*names, "a;b"])


def test_a_wrong_patch_is_refused(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    middle = np.array(export_seamlines(run, tmp_path / "a.gpkg").union_all().centroid.coords[0])
    for properties in ({"photo": "nothing.jpg"}, {"flat": "perhaps"}, {"colour": "red"}):
        done = write_patches(run, tmp_path / "p.geojson", middle, properties)
        assert (done.returncode, "E-ORTHO-04" in done.stderr) == (3, True)
    assert (
        "mended in 2 outlines"
        in write_patches(run, tmp_path / "p.geojson", middle, {"flat": 1}, {"name": "Flat"}).stdout
    )

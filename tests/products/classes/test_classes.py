"""Classes, heights above ground and footprints of a village whose truth is known."""

import numpy as np
import pyarrow as pa
import pyogrio
import pytest
import rasterio
import shapely
import shapely.affinity
from pyproj import CRS

from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes import class_map, footprints
from epitransfer.pipeline.products.classes.class_map import ClassMap, build_classes
from epitransfer.pipeline.products.classes.footprints import load_footprints, save_footprints
from epitransfer.pipeline.products.classes.rasters import write_classes, write_heights
from epitransfer.pipeline.products.exports.buildings import write_buildings_dxf, write_buildings_gpkg
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.surface import Surface
from tests.support.scenes import village_points as village
from tests.support.scenes.village_points import CORNER, HOUSES, PLANTS, compare_classes

FOOT_M = 1200.0 / 3937.0


@pytest.fixture(scope="module")
def site(build_once):
    def build(folder):
        points = village.write_village(folder / "points", *village.make_village())
        save_footprints(village.classify_points(points, folder), Work())

    folder = build_once("village", build)
    points = PointDataset(folder / "points", village.SPACING_M)
    return points, ClassMap(folder / "classes", folder / "terrain", points.crs)


def placed(plan):
    return shapely.affinity.translate(plan, *CORNER)


def find_row(table, plan):
    (row,) = (one for one in table.to_pylist() if shapely.from_wkb(one["geometry"]).contains(plan.point_on_surface()))
    return row


@pytest.mark.costly
@pytest.mark.parametrize("code", [1, 2, 4, 5, 6, 7, 18])
def test_each_class_is_found_and_holds_little_else(site, code):
    true, found = compare_classes(*site)
    assert np.mean(found[true == code] == code) > 0.9
    assert np.mean(true[found == code] == code) > 0.9


def test_the_terrain_and_the_classes_agree_on_the_ground(site):
    points, classes = site
    table = pa.concat_tables(points.tables())
    quality = pa.array(1 + np.arange(len(table)) % 4, pa.uint8())
    table = table.set_column(table.schema.get_field_index("quality"), "quality", quality)
    assert np.array_equal(classes.classify(table)[0] == 2, classes.open_terrain().is_ground(table))


def test_points_have_their_heights_above_ground(site):
    points, classes = site
    table = pa.concat_tables(points.tables())
    xy = np.column_stack([table["x"], table["y"]]) - CORNER
    error_m = classes.classify(table)[1] - (table["z"].to_numpy() - village.ground(xy))
    assert np.quantile(np.abs(error_m), 0.99) < 0.1


def test_each_house_has_one_footprint_with_its_corners_area_and_height(site):
    table = load_footprints(site[1].folder, site[1].crs)
    assert len(table) == len(HOUSES)
    for plan, height_m, _ in HOUSES.values():
        row = find_row(table, placed(plan))
        outline = shapely.from_wkb(row["geometry"])
        assert outline.hausdorff_distance(placed(plan)) < 0.6
        assert len(outline.simplify(0.01).exterior.coords) == len(plan.simplify(0.01).exterior.coords)
        assert row["area_m2"] == pytest.approx(plan.area, rel=0.08)
        assert row["height_m"] == pytest.approx(height_m, abs=0.15)
        assert row["ground_z"] == pytest.approx(village.ground(np.array(plan.centroid.coords))[0], abs=0.15)
        assert not row["is_cut"]


def test_an_area_cuts_the_footprints(site):
    area = placed(shapely.box(0, 40, 25, 60))
    table = load_footprints(site[1].folder, site[1].crs, area)
    assert all(area.covers(shapely.from_wkb(table["geometry"].to_numpy())))
    assert table["is_cut"].to_pylist() == [False, True]
    assert table["area_m2"].to_pylist() == pytest.approx([144.0, 70.0], rel=0.08)


@pytest.mark.parametrize("rows", [0, len(HOUSES)])
def test_gdal_reads_the_footprints_also_if_there_are_none(site, tmp_path, rows):
    table, crs = load_footprints(site[1].folder, site[1].crs)[:rows], site[1].crs
    write_buildings_gpkg(table, crs, tmp_path / "a.gpkg")
    write_buildings_dxf(table, crs, tmp_path / "a.dxf")
    about, read = pyogrio.read_arrow(tmp_path / "a.gpkg")
    assert (about["crs"], read["height_m"].to_pylist()) == ("EPSG:32617", table["height_m"].to_pylist())
    lines = shapely.from_wkb(pyogrio.raw.read(tmp_path / "a.dxf")[2])
    assert [one.coords[0][2] for one in lines] == table["ground_z"].to_pylist()
    assert all(shapely.is_closed(lines))


@pytest.mark.costly
def test_the_rasters_have_the_heights_and_the_classes_of_the_things(site, tmp_path):
    points, classes = site
    surface = Surface.build(points, work := Work())
    write_heights(surface, classes.terrain_folder, tmp_path / "heights.tif", surface.grid, work)
    write_classes(classes, tmp_path / "classes.tif", Grid.covering(points.box, 0.05))
    places = CORNER + np.array([(12, 50), (33, 10), (29, 29), (40, 22), PLANTS["tree"][0]])
    with rasterio.open(tmp_path / "heights.tif") as file:
        height, sigma, _ = np.array(list(file.sample(places))).T
    assert height[:4] == pytest.approx([15.0, 4.0, 2.4, 0.0], abs=0.1)
    assert np.all((sigma[:4] > 0.01) & (sigma[:4] < 0.2))
    with rasterio.open(tmp_path / "classes.tif") as file:
        assert [one for (one,) in file.sample(places)] == [6, 6, 1, 2, 5]
    with rasterio.open(tmp_path / "classes.tif", overview_level=1) as file:
        assert set(file.read(1, masked=True).compressed()) <= set(classes.read(classes.grid).ravel())


@pytest.mark.costly
def test_the_edges_of_tiles_change_nothing(site, tmp_path, monkeypatch):
    points, whole = site
    monkeypatch.setattr(class_map, "_TILE_CELLS", 130)
    monkeypatch.setattr(footprints, "TILE_CELLS", 50)
    tiled = build_classes(Surface.build(points, work := Work()), whole.terrain_folder, tmp_path, work)
    save_footprints(tiled, work)
    assert np.array_equal(tiled.read(tiled.grid), whole.read(whole.grid))
    areas = (sorted(load_footprints(one.folder, one.crs)["area_m2"].to_pylist()) for one in (tiled, whole))
    assert next(areas) == next(areas)


@pytest.mark.slow
def test_a_map_in_feet_has_the_same_classes_and_areas(tmp_path):
    crs = CRS("+proj=utm +zone=17 +datum=WGS84 +units=us-ft +vunits=us-ft").to_3d()
    points = village.write_village(tmp_path / "points", *village.make_village(), crs, FOOT_M)
    classes = village.classify_points(points, tmp_path)
    assert np.mean(np.equal(*compare_classes(points, classes))) > 0.98
    save_footprints(classes, Work())
    table = load_footprints(classes.folder, crs)
    assert sorted(table["area_m2"].to_pylist()) == pytest.approx(
        sorted(one[0].area for one in HOUSES.values()), rel=0.1
    )
    assert max(table["height_m"].to_pylist()) == pytest.approx(15.0, abs=0.15)


@pytest.mark.slow
def test_grey_photos_still_tell_trees_from_houses(tmp_path):
    xyz, colours, true = village.make_village()
    points = village.write_village(tmp_path / "points", xyz, np.full_like(colours, 100), true)
    true, found = compare_classes(points, village.classify_points(points, tmp_path))
    assert min(np.mean(found[true == code] == code) for code in (2, 5, 6)) > 0.9


@pytest.mark.costly
def test_only_evidence_makes_a_plant(tmp_path):
    """A rough white roof, turf on a terrace and a façade stand where the village has open ground."""
    xyz, colours, true = village.make_village()
    rng = np.random.default_rng(5)
    for plan, colour, scatter_m in (((22, 18, 27, 25), 240, 0.08), ((34, 18, 42, 24), (70, 120, 50), 0.08)):
        inside = shapely.contains_xy(shapely.box(*plan), *xyz[:, :2].T)
        xyz[inside, 2] += rng.normal(3.5, scatter_m, inside.sum())
        colours[inside], true[inside] = colour, 64
    # Half a metre before the southern edge of the tower's roof.
    wall = rng.uniform((6.5, 43.4, 103.0), (17.5, 43.6, 114.0), (600, 3))
    xyz, colours, true = (
        np.vstack([xyz, wall]),
        np.vstack([colours, np.full((600, 3), 150)]),
        np.append(true, [65] * 600),
    )
    points = village.write_village(tmp_path / "points", xyz, colours, true)
    true, found = compare_classes(points, village.classify_points(points, tmp_path))
    assert np.mean(np.isin(found[true == 64], (3, 4, 5))) < 0.02
    assert np.mean(found[true == 65] == 6) > 0.95
    assert np.mean(found[true == 5] == 5) > 0.9

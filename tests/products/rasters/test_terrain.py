"""Terrain, ground classes and contours of a hillside whose ground is known."""

from pathlib import Path

import geopandas
import laspy
import numpy as np
import pytest
import rasterio
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.export_settings import ContourInterval, ExportFile
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports import las
from epitransfer.pipeline.products.exports.formats import find_format
from epitransfer.pipeline.products.rasters import contours as contours_module
from epitransfer.pipeline.products.rasters import terrain as terrain_module
from epitransfer.pipeline.products.rasters.contours import trace_contours
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.surface import write_surface
from epitransfer.pipeline.products.rasters.terrain import TerrainModel, build_terrain
from epitransfer.stages.commands.export import export_product
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.terrain_scenes import CORNER, PILE, ground, hillside, houses, trees, write_heights


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("hillside")
    hillside(folder / "points")
    return folder


@pytest.fixture(scope="module")
def terrain(run: Path) -> TerrainModel:
    return build_terrain(PointDataset(run / "points"), Work())


@pytest.mark.slow
def test_houses_and_trees_go_and_a_pile_stays(run: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    export_product(run, ExportFile(to=str(tmp_path / "t.tif"), product="terrain", cell=0.8))
    assert capfd.readouterr().out == ""
    with rasterio.open(tmp_path / "t.tif") as file:
        assert (file.descriptions, file.res) == (("height", "sigma_height", "filled"), (0.8, 0.8))
        known = np.nonzero(file.read_masks(1))
        height, sigma, filled = file.read()[:, *known]
        xy = np.column_stack(file.xy(*known)) - CORNER
    error, covered = np.abs(height - ground(xy)), houses(xy) + trees(xy) > 0.0
    assert len(xy) * 0.8**2 == pytest.approx(150.0**2, rel=0.03)
    assert np.median(error[~covered]) < 0.025
    assert np.median(error[np.linalg.norm(xy - PILE, axis=1) < 8.0]) < 0.1
    assert error[covered].max() < 0.8
    assert filled[covered].mean() > 0.95
    assert filled[~covered].mean() < 0.25
    assert np.mean(error[covered] < 2.0 * sigma[covered]) > 0.9
    middle, edge = (sigma[np.linalg.norm(xy - place, axis=1).argmin()] for place in ((40, 110), (40, 94)))
    # On this site, the hall could hide a pile of 7 m.
    assert 3.0 * edge < middle < 3.5


@pytest.mark.slow
def test_tiles_leave_no_seams(run: Path, terrain: TerrainModel, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(terrain_module, "_GROUND_TILE_CELLS", 80)
    tiled = build_terrain(PointDataset(run / "points"), Work())
    assert np.quantile(np.abs(tiled.height - terrain.height), 0.999) < 0.1


@pytest.mark.slow
def test_a_map_beyond_the_overview_keeps_its_cells(
    run: Path, terrain: TerrainModel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(terrain_module, "_OVERVIEW_CELLS", terrain.height.size // 8)
    monkeypatch.setattr(terrain_module, "TILE_CELLS", 64)
    large = build_terrain(PointDataset(run / "points"), Work())
    assert large.grid == terrain.grid
    error = np.abs(large.height - ground(np.stack(np.meshgrid(*large.grid.centres()), axis=-1) - CORNER))
    filled = large.mapped & ~large.measured
    assert np.median(error[large.measured]) < 0.025
    assert np.quantile(error[filled], 0.9) < 0.5
    assert np.mean(error[filled] < 2.0 * large.sigma_m[filled]) > 0.9


@pytest.mark.slow
def test_rounded_cars_go_and_a_dike_stays(tmp_path: Path) -> None:
    x, y = (xy := np.random.default_rng(0).uniform(0.0, 60.0, (40_000, 2))).T
    cars = 0.7 * np.exp(-((((x % 12.0) - 6.0) / 2.2) ** 2) - ((y - 20.0) / 1.3) ** 2)
    dike = 0.4 * np.exp(-(((y - 45.0) / 1.5) ** 2))
    model = build_terrain(write_heights(tmp_path / "points", xy, cars + dike), Work())
    assert model.sample(model.height, CORNER + xy[cars > 0.5]).max() < 0.1
    assert np.median(model.sample(model.height, CORNER + xy[dike > 0.38])) > 0.25


@pytest.mark.slow
def test_reflections_make_no_pit_in_a_river(tmp_path: Path) -> None:
    x, y = (xy := np.mgrid[0.3:120:0.6, 0.3:120:0.6].reshape(2, -1).T).T
    mirrored = (np.abs(x - 60.0) < 15.0) & (y > 50.0) & (y < 58.0)
    z = np.where(mirrored, -2.0 * (y - 50.0) - np.sin(x), 0.1 * np.maximum(np.abs(y - 60.0) - 10.0, 0.0))
    seen = mirrored | (np.abs(y - 60.0) > 10.0)
    points = write_heights(tmp_path / "points", xy[seen], z[seen], 1.0)
    assert -1.1 < build_terrain(points, Work()).height.min() < 0.1
    write_surface(points, tmp_path / "s.tif")
    with rasterio.open(tmp_path / "s.tif") as file:
        assert -1.1 < np.nanmin(file.read(1)) < 0.1


def test_contours_cross_tiles_and_skip_loops_of_noise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contours_module, "TILE_CELLS", 64)
    grid, everywhere = Grid(0.0, 100.0, 0.5, 200, 200), np.ones((200, 200), bool)
    x, y = np.meshgrid(*grid.centres())
    # A cone, and hummocks that just reach the lowest level.
    cone = 3.4 - 0.2 * np.hypot(x - 32.0, y - 68.0)
    height = np.maximum(
        cone, 0.8 + 0.35 * np.sin(x / 2.0) * np.sin(y / 2.0) * (y < 38.0) * (y > 6.3) * (np.abs(x - 50.3) < 44.0)
    )
    model = TerrainModel(grid, CRS(32617), height, 0.05 * everywhere, 0.05 * everywhere, everywhere, everywhere)
    lines = shapely.from_wkb(trace_contours(model, ContourInterval(1.0), None, Work()).lines.column("geometry"))
    assert shapely.is_closed(lines).all()
    np.testing.assert_allclose(shapely.length(lines)[:2], 2.0 * np.pi * np.array([12.0, 7.0]), rtol=0.02)
    assert len(lines) <= 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["p.las", "p.copc.laz"])
def test_ground_has_class_2(run: Path, tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(las, "_BRANCH_POINTS", 3000)
    export_product(run, ExportFile(to=str(tmp_path / name), max_quality=1))
    read = laspy.read(tmp_path / name)
    xy, classes = read.xyz[:, :2] - CORNER, np.asarray(read.classification)
    assert (len(xy), {*read.quality}) == (PointDataset(run / "points").rows // 2, {1})
    on_ground = np.abs(read.xyz[:, 2] - ground(xy)) < 0.5
    assert np.mean(classes[on_ground] == 2) > 0.96
    assert np.mean(classes[~on_ground] != 2) > 0.995
    if "copc" in name:
        with laspy.CopcReader.open(tmp_path / name) as reader:
            found = reader.query(laspy.copc.Bounds(mins=CORNER, maxs=CORNER + 50.0))
        assert len(found) == np.all(xy <= 50.0, axis=1).sum()


@pytest.mark.parametrize("count", [1500, 20_000])
def test_bare_hills_are_ground(tmp_path: Path, count: int) -> None:
    xy = np.random.default_rng(0).uniform(0.0, 120.0, (count, 2))
    points = write_heights(tmp_path / "points", xy, 3.0 * np.sin(xy / 14.0).prod(axis=1))
    is_ground = build_terrain(points, Work()).is_ground
    assert sum(is_ground(table).sum() for table in points.tables()) > 0.9 * count


def test_a_few_points_are_exported_but_give_no_terrain(tmp_path: Path) -> None:
    write_heights(tmp_path / "points", np.arange(8.0).reshape(4, 2), np.zeros(4))
    export_product(tmp_path, ExportFile(to=str(tmp_path / "p.las")))
    assert list(laspy.read(tmp_path / "p.las").classification) == [1] * 4
    with pytest.raises(EmptyResultError, match="E-EXPORT-10"):
        export_product(tmp_path, ExportFile(to=str(tmp_path / "t.tif"), product="terrain"))


@pytest.mark.parametrize(("name", "interval", "step_m"), [("c.gpkg", 1, 1.0), ("c.dxf", "2ft", 0.6096)])
def test_contours_lie_on_the_ground(terrain: TerrainModel, tmp_path: Path, name: str, interval, step_m: float) -> None:
    contours = trace_contours(terrain, ContourInterval.parse(interval), None, Work())
    find_format(tmp_path / name, "contours").write(contours, tmp_path / name)
    lines = geopandas.read_file(tmp_path / name)
    xyz = shapely.get_coordinates(lines.geometry, include_z=True)
    assert np.median(np.abs(xyz[:, 2] - ground(xyz[:, :2] - CORNER))) < 0.03
    levels = np.unique(xyz[:, 2]) / step_m
    np.testing.assert_allclose(levels, round(levels[0]) + np.arange(len(levels)), atol=1e-6)
    assert np.ptp(xyz[:, 2]) > 17.0
    if name == "c.dxf":
        assert {*lines.Layer} == {"CONTOUR", "CONTOUR_INDEX"}
        # 6 is metres. Before pyogrio 0.12, GDAL calls the unit of every drawing inches.
        words = (tmp_path / name).read_text().split()
        assert words[words.index("$INSUNITS") + 2] == "6"
    else:
        assert lines.crs == terrain.crs
        assert {*lines.label[lines.is_index]} >= {"105 m", "110 m"}


@pytest.mark.costly
def test_intervals_that_do_not_suit(terrain: TerrainModel, capsys: pytest.CaptureFixture[str]) -> None:
    for interval, warns in ((None, False), (ContourInterval(0.1), True)):
        trace_contours(terrain, interval, None, Work())
        assert ("finer than the heights allow" in capsys.readouterr().err) == warns
    for size, error in ((0.001, UsageError), (500.0, EmptyResultError)):
        with pytest.raises(error, match="--interval"):
            trace_contours(terrain, ContourInterval(size), None, Work())


def test_options_are_metres_in_a_crs_in_feet(tmp_path: Path) -> None:
    x, y = np.random.default_rng(0).uniform(0.0, 200.0, (2, 4000))
    columns = synthetic_columns(4000) | {"x": x + 1.1e7, "y": y + 3.7e6, "z": 300.0 + 0.1 * x}
    write_points(tmp_path / "points", columns, CRS("EPSG:2284+6360"))
    export_product(tmp_path, ExportFile(to=str(tmp_path / "t.tif"), product="terrain", cell=1.0))
    with rasterio.open(tmp_path / "t.tif") as file:
        assert file.res[0] == pytest.approx(3937 / 1200)
    export_product(tmp_path, ExportFile(to=str(tmp_path / "c.dxf"), interval="5ft"))
    xyz = shapely.get_coordinates(geopandas.read_file(tmp_path / "c.dxf").geometry, include_z=True)
    assert {*xyz[:, 2]} == {305.0, 310.0, 315.0}
    words = (tmp_path / "c.dxf").read_text().split()
    assert words[words.index("$INSUNITS") + 2] == "21"  # US survey feet
    assert CRS((tmp_path / "c.prj").read_text()) == CRS("EPSG:2284+6360")
    np.testing.assert_allclose(xyz[:, 0] - 1.1e7, 10.0 * (xyz[:, 2] - 300.0), atol=0.5)


def test_contours_are_marked_where_the_ground_was_not_seen():
    grid, everywhere = Grid(0.0, 100.0, 0.5, 200, 200), np.ones((200, 200), bool)
    x, y = np.meshgrid(*grid.centres())
    # A roof, and the single empty cells between sparse points.
    measured = ~((np.abs(x - 55.0) < 30.0) & (np.abs(y - 40.0) < 6.0)) & (
        np.random.default_rng(0).random(x.shape) > 0.2
    )
    model = TerrainModel(grid, CRS(32617), 0.1 * x, 0.05 * everywhere, 0.05 * everywhere, measured, everywhere)
    whole = trace_contours(model, ContourInterval(4.0), None, Work())
    lines = contours_module.mark_unseen_ground(whole, model).lines
    shapes, is_filled = shapely.from_wkb(lines.column("geometry")), lines.column("is_filled").to_numpy()
    np.testing.assert_allclose(shapely.bounds(shapes[is_filled]), [(40, 34, 40, 46), (80, 34, 80, 46)], atol=1.0)
    assert shapely.length(shapes).sum() == pytest.approx(
        shapely.length(shapely.from_wkb(whole.lines["geometry"])).sum()
    )
    assert trace_contours(model, None, None, Work(), in_feet=True).interval == "1 ft"

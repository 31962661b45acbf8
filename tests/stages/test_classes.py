"""The stage `classes` in a run: its command, the exports that read it, and `score`."""

import json
import sqlite3
from contextlib import closing

import duckdb
import laspy
import numpy as np
import pyarrow.csv
import pyogrio
import pytest
import rasterio
import shapely
import shapely.affinity

import epitransfer as api
from tests.support.flights import copied, epitransfer
from tests.support.web_page import write_outline


def export(run, to, *options):
    done = epitransfer("export", run, "--to", to, "--jobs", 1, *options)
    assert done.returncode == 0, done.stderr
    return to


def read_classes(path):
    """Classes and heights (2, n), each format by another library."""
    names = "classification", "height_above_ground_m"
    if path.suffix in (".las", ".laz"):
        points = laspy.read(path)
        return np.array([points.classification, points.HeightAboveGround])
    if path.suffix == ".parquet":
        return np.array(duckdb.read_parquet(str(path)).select(*names).fetchall(), float).T
    if path.suffix == ".gpkg":
        with closing(sqlite3.connect(path)) as database:
            rows = database.execute("SELECT classification, height_above_ground_m FROM points").fetchall()
        return np.array(rows, float).T
    if path.suffix == ".csv":
        return np.array([pyarrow.csv.read_csv(path)[name] for name in names])
    header, _, body = path.read_bytes().partition(b"end_header\n")
    kinds = {"double": "<f8", "float": "<f4", "uchar": "u1", "int": "<i4"}
    fields = [line.split()[1:] for line in header.decode().splitlines() if line.startswith("property")]
    vertices = np.frombuffer(body, [(name, kinds[kind]) for kind, name in fields])
    return np.array([vertices[name] for name in names])


@pytest.fixture(scope="module")
def expected(small_run, tmp_path_factory):
    return read_classes(export(small_run, tmp_path_factory.mktemp("classes") / "all.las"))


@pytest.mark.costly
@pytest.mark.parametrize(
    "suffix", [".laz", pytest.param(".copc.laz", marks=pytest.mark.slow), ".parquet", ".gpkg", ".csv", ".ply"]
)
def test_every_format_has_the_same_classes_and_heights(small_run, expected, tmp_path, suffix):
    found = read_classes(export(small_run, tmp_path / f"a{suffix}"))
    assert {2, 6} <= set(found[0])
    np.testing.assert_allclose(found[:, np.lexsort(found)], expected[:, np.lexsort(expected)], atol=1e-4)


@pytest.mark.costly
def test_classes_select_points_and_stay_the_same_in_another_crs(small_run, expected, tmp_path):
    found = read_classes(export(small_run, tmp_path / "a.parquet", "--classes", "6, 2", "--crs", "EPSG:2284+6360"))
    np.testing.assert_allclose(found, expected[:, np.isin(expected[0], (2, 6))], atol=1e-3)


@pytest.mark.costly
def test_the_points_of_the_terrain_are_those_of_class_2(small_run, tmp_path):
    ground = export(small_run, tmp_path / "a.laz", "--product", "terrain")
    assert ground.read_bytes() == export(small_run, tmp_path / "b.laz", "--classes", 2).read_bytes()


@pytest.mark.slow
def test_python_and_workflows_select_classes(small_run, expected, tmp_path):
    run = copied(small_run, tmp_path / "run")
    done = epitransfer("run", "--out", run, "--set", 'export.files=[{to="a.laz", classes=[6]}]')
    assert done.returncode == 0, done.stderr
    file = api.open_run(run).export(tmp_path / "b.laz", classes=[6], jobs=1)
    assert file.read_bytes() == (run / "exports/a.laz").read_bytes()
    assert read_classes(file).shape[1] == np.sum(expected[0] == 6)


@pytest.mark.parametrize(
    ("name", "classes", "code", "text"),
    [
        ("a.laz", "2,roof", 2, "6 building"),
        ("a.laz", "", 2, "invalid --classes"),
        ("a.tif", "2", 2, "only with --product points or dense"),
        ("a.colmap", "2", 2, "in a format of points"),
        ("a.laz", "9", 5, "no point has one of these classes"),
    ],
)
def test_classes_that_cannot_be_selected(small_run, tmp_path, name, classes, code, text):
    done = epitransfer("export", small_run, "--to", tmp_path / name, "--classes", classes)
    assert (done.returncode, text in done.stderr, (tmp_path / name).exists()) == (code, True, False)


@pytest.mark.costly
def test_the_heights_are_the_surface_minus_the_terrain_and_the_footprints_stand_on_roofs(small_run, tmp_path):
    layers = {}
    fields = pyogrio.read_dataframe(export(small_run, tmp_path / "a.gpkg", "--product", "buildings"))
    places = fields.representative_point().get_coordinates().to_numpy()
    for name in ("surface", "terrain", "heights", "classes"):
        with rasterio.open(export(small_run, tmp_path / f"{name}.tif", "--product", name)) as file:
            layers[name] = np.array([one[0] for one in file.sample(places)])
        assert (tmp_path / f"{name}.qml").exists()
    assert set(layers["classes"]) == {6}
    assert layers["heights"] == pytest.approx(layers["surface"] - layers["terrain"], abs=0.1)
    assert np.all((layers["heights"] > 2.0) & (layers["heights"] < fields["top_m"] + 0.5))


@pytest.mark.costly
def test_ground_within_the_outlines_of_water_is_water(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    dry = laspy.read(export(run, tmp_path / "dry.las"))
    lake = shapely.Point(np.median(dry.x), np.median(dry.y)).buffer(15.0)
    done = epitransfer("classes", run, "--set", f"classes.water={write_outline(tmp_path / 'lake.geojson', lake)}")
    assert done.returncode == 0, done.stderr
    is_water = laspy.read(export(run, tmp_path / "wet.las")).classification == 9
    may_be = (dry.classification == 2) & shapely.contains_xy(lake.buffer(2.0), dry.x, dry.y)
    assert not np.any(is_water & ~may_be)
    assert is_water.sum() > 0.7 * may_be.sum() > 10
    write_outline(tmp_path / "lake.geojson", shapely.affinity.translate(lake, 5000.0))
    assert "E-CLASSES-01" in epitransfer("export", run, "--to", tmp_path / "none.las").stderr


@pytest.mark.costly
def test_score_gives_errors_by_class_and_with_the_section_a_confusion_matrix(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    before = json.loads((run / "scores/metrics.json").read_text())["by_class"]
    assert min(before["ground"]["n"], before["buildings"]["n"]) > 30
    assert (before["confusion"], before["vegetation"]["n"]) == (None, 0)
    assert epitransfer("classes", run).returncode == 0
    assert json.loads(epitransfer("status", run, "--json").stdout)["stages"]["score"]["status"] == "stale"
    assert "of the classes agree" in epitransfer("score", run).stdout
    after = json.loads((run / "scores/metrics.json").read_text())["by_class"]
    assert after["ground"] == before["ground"]
    roofs = after["confusion"]["classes"].index(6)
    assert after["confusion"]["counts"][roofs][roofs] > 0.7 * after["buildings"]["n"]
    assert np.sum(after["confusion"]["counts"]) == after["all"]["n"]

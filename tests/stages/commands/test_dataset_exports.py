"""A mapping team cuts files out of a dataset, and opens it with its own programs."""

import json
import re
import shutil
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import unquote

import duckdb
import geopandas
import laspy
import numpy as np
import pandas as pd
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pyogrio
import pytest
import shapely
from pyproj import Transformer

from epitransfer import open_run
from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.ingest.georeferencing.sorties import find_common_level
from epitransfer.pipeline.products.exports.cut_verdicts import have_one_takeoff
from epitransfer.stages.commands.export_dataset import _refuse_several_zeros
from tests.support.flights import copied, epitransfer
from tests.support.renamed_runs import copy_as_flight
from tests.support.season_cards import list_control_rows, write_flight
from tests.support.web_page import write_outline

pytestmark = pytest.mark.costly
IDS = ("007", "_a=b c")


@pytest.fixture(scope="module")
def datasets(small_run, build_once):
    def build(folder):
        runs = [copy_as_flight(small_run, folder / str(number), name) for number, name in enumerate(IDS)]
        for name, options in (("usual", ()), ("plain", ("--plain",))):
            # The second command keeps the layout.
            assert epitransfer("collect", runs[0], "--to", folder / name, *options).returncode == 0
            assert epitransfer("collect", runs[1], "--to", folder / name).returncode == 0

    return build_once("datasets of both layouts", build)


@pytest.fixture(scope="module")
def points(datasets):
    return pd.read_parquet(datasets / "0/points")


def export(dataset, to, *more):
    done = epitransfer("export", dataset, "--to", to, *more)
    assert done.returncode == 0, done.stderr
    return to


def test_a_plain_dataset_opens_as_gdal_and_dask_open_it(datasets, points):
    folder, expected = datasets / "plain/points", dict.fromkeys(IDS, len(points))
    assert [file.is_file() for file in folder.iterdir()] == [True, True]
    tables = (
        ds.dataset(folder, partitioning="hive").to_table().to_pandas(),
        pd.read_parquet(folder),
        duckdb.read_parquet(f"{folder}/*.parquet").select("flight_id").df(),
    )
    assert all(table.flight_id.value_counts().to_dict() == expected for table in tables)
    for item in (datasets / "plain/items").iterdir():
        (asset,) = json.loads(item.read_text())["assets"].values()
        assert (item.parent / unquote(asset["href"])).is_file()


def test_the_usual_dataset_opens_with_partitions_switched_on(datasets, points):
    table = ds.dataset(datasets / "usual/points", partitioning="hive").to_table().to_pandas()
    assert table.flight_id.value_counts().to_dict() == dict.fromkeys(IDS, len(points))


@pytest.mark.parametrize("name", ["a.las", "a.laz", "a.copc.laz"])
def test_the_point_source_id_is_the_number_of_a_listed_flight(datasets, points, tmp_path, name):
    cut = laspy.read(export(datasets / "usual", tmp_path / name))
    records = [one for one in [*cut.vlrs, *(cut.evlrs or ())] if one.user_id == "EpiTransferCut"]
    assert {one.record_id: json.loads(one.record_data)["flight_id"] for one in records} == dict(enumerate(IDS, 1))
    assert np.bincount(cut.point_source_id).tolist() == [0, len(points), len(points)]
    assert set(laspy.read(export(datasets / "0", tmp_path / f"own-{name}", "--jobs", 1)).point_source_id) == {1}


@pytest.mark.parametrize(("source", "copies"), [("0", 1), ("usual", 2)])
def test_each_filter_says_how_many_points_it_kept(datasets, points, tmp_path, source, copies):
    limit = round(float(points.sigma_z_m.median()), 4)
    good = points[points.quality <= 2]
    sure = good[good.sigma_z_m <= limit]
    assert 0 < len(sure) < len(good) < len(points)
    words = "export", datasets / source, "--to", tmp_path / "a.parquet", "--jobs", 1, "--overwrite"
    said = epitransfer(*words, "--max-quality", 2, "--max-sigma", limit).stderr
    assert f"--max-quality kept {copies * len(good)} of {copies * len(points)} points" in said
    assert f"--max-sigma kept {copies * len(sure)} of {copies * len(good)} points" in said
    assert len(pd.read_parquet(tmp_path / "a.parquet")) == copies * len(sure)
    hint = re.search(r"hint +(--max-sigma \S+)", epitransfer(*words, "--max-sigma", 1e-6).stderr)[1]
    assert epitransfer(*words, *hint.split()).returncode == 0


def test_the_points_of_a_run_are_a_geodataframe(datasets, points):
    limit = float(points.sigma_z_m.median())
    found = geopandas.GeoDataFrame.from_arrow(open_run(datasets / "0").points(max_sigma=limit))
    assert found.crs == geopandas.read_parquet(datasets / "0/points").crs
    assert found.geometry.z.tolist() == points[points.sigma_z_m <= limit].z.tolist()


def test_a_footprint_holds_the_points_and_little_else(datasets, points):
    flights = geopandas.read_parquet(datasets / "usual/flights.parquet")
    assert flights.crs == geopandas.read_parquet(datasets / "0/points").crs
    footprint = flights.geometry[0]
    assert footprint.is_valid
    assert shapely.intersects_xy(footprint.buffer(1e-6), points.x, points.y).all()
    assert footprint.area < shapely.multipoints(points[["x", "y"]]).convex_hull.area


@pytest.mark.parametrize("layout", ["usual", "plain"])
def test_a_cut_has_the_points_of_its_area_flights_and_quality(datasets, points, tmp_path, layout):
    circle = shapely.Point(points[["x", "y"]].median()).buffer(12.0)
    area = write_outline(tmp_path / "site.geojson", circle)
    inside = points[shapely.intersects_xy(circle, points.x, points.y) & (points.quality <= 2)]
    options = "--area", area, "--max-quality", 2

    cloud = laspy.read(export(datasets / layout, tmp_path / "both.laz", *options))
    assert np.sort(cloud.z) == pytest.approx(np.sort([*inside.z, *inside.z]), abs=0.001)
    table = pd.read_csv(export(datasets / layout, tmp_path / "one.csv", *options, "--flight", IDS[1]))
    assert table.flight_id.value_counts().to_dict() == {IDS[1]: len(inside)}
    export(datasets / layout, tmp_path / "all.gpkg", *options, "--crs", "EPSG:32618")
    layer = pyogrio.read_dataframe(tmp_path / "all.gpkg", layer="points")
    expected = Transformer.from_crs(32617, 32618, always_xy=True).transform(inside.x, inside.y)[0]
    assert np.sort(layer[layer.flight_id == IDS[0]].x) == pytest.approx(np.sort(expected), abs=0.001)


def test_a_cut_opens_no_file_of_another_flight(datasets, tmp_path):
    dataset = shutil.copytree(datasets / "plain", tmp_path / "dataset")
    other = dataset / "points/007.parquet"
    other.write_bytes(bytes(other.stat().st_size))
    export(dataset, tmp_path / "one.laz", "--flight", IDS[1])
    assert epitransfer("export", dataset, "--to", tmp_path / "all.laz").returncode == 3


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--to", "a.laz", "--flight", "8"), "007"),
        (("--to", "a.tif"), "only points"),
        (("--to", "a.laz", "--classes", "2"), "without classes"),
    ],
)
def test_what_a_dataset_lacks_is_named(datasets, tmp_path, words, said):
    done = epitransfer("export", datasets / "usual", *words, cwd=tmp_path)
    assert (done.returncode, said in done.stderr, list(tmp_path.iterdir())) == (2, True, [])


def test_a_cut_names_its_version_and_each_flight_with_its_verdict(datasets, tmp_path):
    flights = pd.read_parquet(datasets / "usual/flights.parquet")
    export(datasets / "usual", tmp_path / "a.csv")
    stated = json.loads((tmp_path / "a.verdict.json").read_text())
    assert stated["epitransfer_version"] == epitransfer("--version").stdout.split()[-1]
    assert [(one["flight_id"], one["verdict"]) for one in stated["flights"]] == [
        *zip(IDS, flights.verdict, strict=True)
    ]
    for name in ("a.laz", "a.copc.laz", "a.ply", "a.gpkg", "a.parquet"):
        content = export(datasets / "usual", tmp_path / name).read_bytes()
        assert all(f'"flight_id": "{flight_id}"'.encode() in content.replace(b"&quot;", b'"') for flight_id in IDS)
        assert stated["epitransfer_version"].encode() in content


@pytest.mark.parametrize("name", ["site.laz", "site.copc.laz"])
def test_a_cut_is_no_reference_for_its_flights(datasets, tmp_path, name):
    cut = export(datasets / "usual", tmp_path / name)
    done = epitransfer("score", copied(datasets / "1", tmp_path / "run"), "--set", f"score.lidar={cut}")
    assert (done.returncode, "E-LIDAR-14" in done.stderr) == (3, True)


@pytest.mark.slow
def test_a_cut_never_joins_two_zeros_of_heights(small_flight, tmp_path):
    def map_both(dataset, *settings):
        for month in (5, 6):
            words = "--photos", f"photos{month}", "--out", f"run{month}", "--to", "fuse"
            assert epitransfer("run", *words, *settings, cwd=tmp_path).returncode == 0
        assert epitransfer("collect", "run5", "run6", "--to", dataset, cwd=tmp_path).returncode == 0

    for month in (5, 6):
        write_flight(tmp_path / f"photos{month}", small_flight / "photos", month=month, count=5)
    map_both("dataset", "--set", "ingest.height_datum=takeoff")
    done = epitransfer("export", tmp_path / "dataset", "--to", tmp_path / "a.laz", "--no-strict")
    assert (done.returncode, (tmp_path / "a.laz").exists()) == (4, False)
    export(tmp_path / "dataset", tmp_path / "a.laz", *re.search(r"(--flight) (\S+);", done.stderr).groups())

    (tmp_path / "list.txt").write_text("\n".join(["EPSG:32617+5703", *list_control_rows(small_flight), ""]))
    map_both("new", "--set", "refine.control_points=list.txt")
    assert pd.read_parquet(export(tmp_path / "new", tmp_path / "both.parquet")).flight_id.nunique() == 2


@pytest.mark.parametrize("datum", ["takeoff", "local", "unknown", "control"])
def test_flights_far_apart_have_two_zeros_too(datum):
    rows = [{"flight_id": name, "name": None, "takeoff_altitude_m": None, "first_time": 0} for name in IDS]
    _refuse_several_zeros(rows[:1], datum, "")
    with pytest.raises(MissingInformationError, match="own zero"):
        _refuse_several_zeros(rows, datum, "")


@pytest.mark.parametrize(
    ("altitude_m", "later_h", "is_one"), [(120.4, 1, True), (132.0, 1, False), (120.0, 48, False), (None, 1, False)]
)
def test_only_equal_altitudes_on_one_day_show_one_takeoff(altitude_m, later_h, is_one):
    second = {"takeoff_altitude_m": altitude_m, "first_time": later_h * 3600 * 10**9}
    assert have_one_takeoff([{"takeoff_altitude_m": 120.0, "first_time": 0}, second]) == is_one


@pytest.mark.parametrize(("levels_m", "found_m"), [((80.0, 80.2), 80.1), ((80.0, 92.0), None), ((0.0, 0.0), None)])
def test_the_tags_give_the_altitude_of_one_takeoff(levels_m, found_m):
    photos = [SimpleNamespace(absolute_m=level_m + 40.0, relative_m=40.0, problem="") for level_m in levels_m]
    assert find_common_level(photos) == found_m


@pytest.mark.slow
def test_no_file_of_a_dataset_or_of_a_cut_names_a_folder(small_flight, tmp_path):
    """The paths of all settings are absolute, and the flight is out of date and not accepted."""
    home = shutil.copytree(small_flight, tmp_path / "Anna")
    shutil.copy(Path(__file__).parents[2] / "data/grids/us_noaa_g2018u0.tif", home / "geoid.tif")
    write_outline(
        home / "site.geojson",
        shapely.Point(pd.read_csv(home / "gcp_list.txt", sep=r"\s+", skiprows=1).iloc[0, :2]).buffer(500.0),
    )
    paths = {
        "ingest.camera": "camera.yaml",
        "ingest.geoid": "geoid.tif",
        "refine.control_points": "gcp_list.txt",
        "export.area": "site.geojson",
    }
    settings = [f"--set={key}={home / name}" for key, name in paths.items()]
    (card := tmp_path / "media/card").mkdir(parents=True)
    shutil.move(home / "photos/DJI_0006.JPG", card)
    sources = ["--photos", card, *(word for name in ("photos", "logs", "lidar") for word in (f"--{name}", home / name))]
    done = epitransfer("run", *sources, *settings, "--set=accept.coverage=0.99", "--out", home / "run", "--no-strict")
    assert done.returncode == 0, done.stderr
    (home / "camera.yaml").write_text(f"{(home / 'camera.yaml').read_text()}\n# edited")

    out = home / "out"
    assert epitransfer("collect", home / "run", "--to", out / "dataset", "--no-strict").returncode == 0
    for suffix in ("csv", "laz", "copc.laz", "ply", "gpkg", "parquet"):
        export(out / "dataset", out / f"cut.{suffix}", "--no-strict", "--area", home / "site.geojson")
    texts = {file: file.read_bytes().decode("latin-1") for file in out.rglob("*") if file.is_file()}
    texts |= {file: texts[file] + str(pq.read_table(file).to_pydict()) for file in out.rglob("*.parquet")}
    assert all(words in texts[out / "dataset/flights.parquet"] for words in ("camera.yaml", "Not accepted", "of date"))
    assert [file for file, text in texts.items() if "Anna/" in text or tmp_path.name in text] == []
    assert {"card/DJI_0006.JPG", "photos/DJI_0001.JPG"} <= {*pd.read_parquet(out / "dataset/photos.parquet").image}

"""Points name their flight, and many flights become one dataset that other programs read."""

import hashlib
import json
import shutil
from importlib.metadata import version
from itertools import count
from pathlib import Path

import cv2
import duckdb
import geopandas
import laspy
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pystac
import pytest
import rasterio
from pystac.validation import JsonSchemaSTACValidator
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.files.output_folder import OutputFolder
from tests.support.flights import change_manifest, copied, epitransfer, tree
from tests.support.renamed_runs import copy_as_flight

ODD = "../it's 50% ü"


@pytest.fixture(scope="module")
def runs(small_run, build_once):
    """The same points as two more flights; the second in the next UTM zone, with other heights."""

    def build(folder):
        copy_as_flight(small_run, folder / "a", "007")
        copy_as_flight(small_run, folder / "b", ODD, "ingest.crs=EPSG:32618+6360")

    folder = build_once("flights to collect", build)
    return small_run, folder / "a", folder / "b"


def collect(to, *words):
    done = epitransfer("collect", *words, "--to", to)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.costly
def test_points_and_exports_say_where_they_come_from(small_run, small_flight, tmp_path):
    text = pq.read_schema(next((small_run / "points").iterdir())).metadata[b"epitransfer"].decode()
    label = json.loads(text)
    assert (label["version"], label["settings"]["match.matcher"]) == (version("epitransfer"), "track")
    assert label["flight_id"].startswith("20240601-")
    assert "/" not in text
    photos, *others = label["inputs"]
    assert photos["name"] == "photos"
    for one in others:
        assert hashlib.sha256((small_flight / one["name"]).read_bytes()).hexdigest() == one["sha256"]
    assert json.loads((small_run / "points.stac.json").read_text())["id"] == label["flight_id"]
    for name in ("a.parquet", "a.laz", "a.tif", "a.ply", "a.yaml", "a.glb"):
        assert epitransfer("export", small_run, "--to", tmp_path / "new" / name, "--jobs", 1).returncode == 0
        assert label["flight_id"].encode() in (tmp_path / "new" / name).read_bytes()
    assert set(pd.read_parquet(tmp_path / "new/a.parquet").flight_id) == {label["flight_id"]}
    assert json.loads(laspy.read(tmp_path / "new/a.laz").vlrs.get_by_id("EpiTransferRun", [1])[0].record_data) == label
    with rasterio.open(tmp_path / "new/a.tif") as raster:
        assert raster.tags()["epitransfer_version"] == label["version"]
        assert raster.tags()["within_source"] in {"prediction", "reference"}


@pytest.mark.costly
def test_flights_get_one_crs_and_a_valid_catalogue(runs, tmp_path):
    assert "may be one flight" in collect(tmp_path, *runs).stderr
    points, own = geopandas.read_parquet(tmp_path / "points"), geopandas.read_parquet(runs[0] / "points")
    assert points.crs == own.crs
    converted = points[points.flight_id == ODD].merge(own, on=["frame_id", "u", "v"], suffixes=("", "_own"))
    assert len(converted) > 0.9 * len(own)
    assert max((converted[axis] - converted[f"{axis}_own"]).abs().median() for axis in "xyz") < 0.002
    counts = dict(
        duckdb.execute(
            "SELECT flight_id, count(*) FROM read_parquet(?) GROUP BY 1", [f"{tmp_path}/points/*/*"]
        ).fetchall()
    )
    assert counts == pd.read_parquet(tmp_path / "flights.parquet").set_index("flight_id").points.to_dict()
    collection = pystac.Collection.from_file(tmp_path / "collection.json")
    assert {item.id for item in collection.get_items()} == counts.keys()
    for one in (collection, *collection.get_items()):
        JsonSchemaSTACValidator().validate_core(one.to_dict(include_self_link=False), one.STAC_OBJECT_TYPE, "1.1.0")


@pytest.mark.costly
@pytest.mark.parametrize("crs", ["EPSG:32617", "EPSG:2284+6360"])
def test_one_join_leads_from_a_point_to_its_file_and_pixel(runs, small_flight, tmp_path, crs):
    collect(tmp_path, *runs, "--crs", crs)
    photos, points = (geopandas.read_parquet(tmp_path / name) for name in ("photos.parquet", "points"))
    assert photos.crs == points.crs
    assert np.array_equal(photos.geometry.z, photos.z)
    joined = points.sample(100, random_state=0).merge(photos, on=["flight_id", "frame_id"], suffixes=("", "_photo"))
    assert (len(joined), joined.flight_id.nunique()) == (100, 3)
    (lens,) = pd.read_parquet(runs[0] / "refined_cameras.parquet").itertuples()
    matrix = np.array([[lens.fx, 0.0, lens.cx], [0.0, lens.fy, lens.cy], [0.0, 0.0, 1.0]])
    for row in joined.itertuples():
        assert hashlib.sha256((small_flight / "photos" / row.image).read_bytes()).hexdigest() == row.sha256
        offset = np.array([row.x - row.x_photo, row.y - row.y_photo, row.z - row.z_photo])
        seen = row.camera_from_crs.reshape(3, 3) @ offset
        pixel = cv2.projectPoints(seen, np.zeros(3), np.zeros(3), matrix, lens.distortion)[0].ravel()
        assert np.hypot(*(pixel - [row.u, row.v])) < max(3.0 * lens.fx * row.sigma_local_m / row.depth_m, 1.0)
        turned = Rotation.from_quat([row.qx, row.qy, row.qz, row.qw]).inv().apply(offset)
        assert turned / np.linalg.norm(turned) == pytest.approx(seen / np.linalg.norm(seen), abs=1e-3)


@pytest.mark.costly
def test_a_flight_without_its_photos_gets_them_when_it_is_collected_again(runs, tmp_path):
    collect(tmp_path, *runs[:2])
    whole = pd.read_parquet(tmp_path / "photos.parquet")
    (tmp_path / "photos.parquet").unlink()
    collect(tmp_path, runs[1])
    assert set(pd.read_parquet(tmp_path / "photos.parquet").flight_id) == {"007"}
    assert "007: up to date" in collect(tmp_path, *runs[:2]).stdout
    pd.testing.assert_frame_equal(pd.read_parquet(tmp_path / "photos.parquet"), whole)


@pytest.mark.costly
@pytest.mark.parametrize("writes", range(1, 6))
def test_a_stop_at_any_write_loses_no_flight(runs, tmp_path, monkeypatch, writes):
    collect(tmp_path, runs[0])
    put, done = OutputFolder.put, count(1)

    def put_until_stopped(*arguments):
        if next(done) == writes:
            raise KeyboardInterrupt
        put(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(OutputFolder, "put", put_until_stopped)
        assert epitransfer("collect", runs[1], "--to", tmp_path).returncode == 130
    tables = "points", "flights.parquet", "photos.parquet"
    (first,) = set(pd.read_parquet(runs[0] / "points").flight_id)
    assert all(first in set(pd.read_parquet(tmp_path / name).flight_id) for name in tables)
    collect(tmp_path, runs[1])
    assert all(set(pd.read_parquet(tmp_path / name).flight_id) == {first, "007"} for name in tables)


@pytest.mark.costly
@pytest.mark.parametrize("number", [0, 1])
def test_an_id_stays_text(runs, tmp_path, number):
    collect(tmp_path, runs[number])
    (expected,) = set(pd.read_parquet(runs[number] / "points").flight_id)
    assert set(pd.read_parquet(tmp_path / "points").flight_id) == {expected}
    assert duckdb.read_parquet(f"{tmp_path}/points/*/*").select("flight_id").distinct().fetchall() == [(expected,)]


@pytest.mark.costly
def test_adding_replacing_and_removing_leave_the_others_alone(runs, tmp_path):
    collect(dataset := tmp_path / "dataset", runs[0])
    (first,) = dataset.glob("points/*/*")
    written_ns = first.stat().st_mtime_ns
    assert "007: added" in collect(dataset, *runs[:2]).stdout
    thinner = copy_as_flight(runs[1], tmp_path / "thin", "007", "fuse.voxel_m=5")
    assert "007: replaced" in collect(dataset, thinner).stdout
    assert len(pd.read_parquet(dataset / "points")) == sum(
        len(pd.read_parquet(one / "points")) for one in (runs[0], thinner)
    )
    shutil.rmtree(dataset / "points/007")
    collect(dataset, runs[0])
    assert len(pd.read_parquet(dataset / "flights.parquet")) == 1
    assert "007" not in set(pd.read_parquet(dataset / "photos.parquet").flight_id)
    assert first.stat().st_mtime_ns == written_ns
    assert "E-COLLECT-02" in epitransfer("collect", runs[0], "--to", dataset, "--crs", "EPSG:32618").stderr
    assert "E-COLLECT-03" in epitransfer("collect", runs[1], thinner, "--to", dataset).stderr


@pytest.mark.parametrize("name", ["flights.parquet", "collection.json", "photos.parquet", "points/007/points.parquet"])
def test_a_file_of_the_user_stays(runs, tmp_path, name):
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    pd.DataFrame({"mine": [1]}).to_parquet(tmp_path / name)
    before = tree(tmp_path)
    assert "E-COLLECT-01" in epitransfer("collect", runs[1], "--to", tmp_path).stderr
    assert {name: data for name, data in tree(tmp_path).items() if name[0] != "."} == before


@pytest.mark.slow
def test_a_flight_without_a_height_datum_is_named(runs, tmp_path):
    loose = copy_as_flight(runs[0], tmp_path / "run", "loose", "ingest.height_datum=takeoff", "ingest.crs=auto")
    done = epitransfer("collect", loose, runs[1], "--to", tmp_path / "dataset")
    assert (done.returncode, "loose (" in done.stderr) == (4, True)
    assert list(pd.read_parquet(tmp_path / "dataset/flights.parquet").flight_id) == ["007"]


@pytest.mark.parametrize(
    "line",
    ["run --photos p --out s3://a/b", "status s3://a/b", "compare run run --out s3://a/b", "example s3://a/b",
     "export run --to ftp://a/b.laz", "collect run --to file:///b"],
)  # fmt: skip
def test_other_urls_are_refused(tmp_path, line):
    done = epitransfer(*line.split(), cwd=tmp_path)
    assert (done.returncode, "E-FILE-08" in done.stderr, tree(tmp_path)) == (2, True, {})


def test_status_names_other_libraries(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["match"]["versions"].update(numpy="1.0.0"))
    done = epitransfer("status", run, "--check")
    assert (done.returncode, f"numpy 1.0.0 (here {version('numpy')})" in done.stderr) == (0, True)
    assert "numpy==1.0.0" in epitransfer("status", run, "--libraries").stdout.splitlines()


@pytest.mark.costly
def test_a_flight_far_from_the_zone_is_refused(runs, tmp_path):
    """A CRS without an EPSG code has no area of use."""
    far = "+proj=tmerc +lon_0=-100 +datum=WGS84 +type=crs"
    done = epitransfer("collect", runs[0], "--to", tmp_path / "far", "--crs", far)
    assert (done.returncode, "stretches lengths by" in done.stderr) == (4, True)
    assert "without --crs" in done.stderr
    collect(tmp_path / "near", runs[0])


@pytest.fixture
def above_takeoff(small_run, build_once):
    def build(folder):
        copy_as_flight(small_run, folder / "run", "new", "ingest.height_datum=takeoff", "ingest.crs=auto")

    return build_once("flight above take-off", build) / "run"


@pytest.mark.costly
@pytest.mark.parametrize("files_before_kill", [0, 1, 2, 3])
def test_a_dataset_of_0_4_takes_a_flight_and_survives_a_kill(above_takeoff, tmp_path, monkeypatch, files_before_kill):
    shutil.unpack_archive(Path(__file__).parents[2] / "data" / "dataset_0_4.tar.gz", tmp_path, filter="data")
    (earlier,) = (dataset := tmp_path / "7f5ad56-dataset").glob("points/*/*")
    before, put, calls = pq.ParquetFile(earlier).read(), OutputFolder.put, count()

    def put_or_die(*arguments):
        if next(calls) == files_before_kill:
            raise KeyboardInterrupt
        put(*arguments)

    monkeypatch.setattr(OutputFolder, "put", put_or_die)
    assert epitransfer("collect", above_takeoff, "--to", dataset).returncode == 130
    assert pq.ParquetFile(earlier).read().select(before.column_names).equals(before)
    collect(dataset, above_takeoff)
    after, new = (pq.ParquetFile(one).read() for one in sorted(dataset.glob("points/*/*"), key=earlier.__ne__))
    assert after.schema.equals(new.schema)
    assert after.drop_columns("sigma_shape_m").equals(before)
    assert after.schema.metadata == before.schema.metadata | {b"epitransfer:version": b"4"}
    counts = duckdb.read_parquet(f"{dataset}/points/*/*").aggregate("count(*), count(sigma_shape_m)").fetchone()
    assert counts == (len(before) + len(new), len(new))
    flights = pd.read_parquet(dataset / "flights.parquet")
    assert flights.bytes.tolist() == [(dataset / name).stat().st_size for name in flights.file]
    assert flights.shape_error_m.count() == 1


def test_a_run_without_points_is_named_after_the_others_are_written(small_run, tmp_path):
    unfinished = copied(small_run, tmp_path / "unfinished")
    shutil.rmtree(unfinished / "points")
    done = epitransfer("collect", unfinished, small_run, "--to", tmp_path / "all")
    assert done.returncode == 4
    assert str(unfinished) in done.stderr
    assert len(pd.read_parquet(tmp_path / "all/points")) == len(pd.read_parquet(small_run / "points"))

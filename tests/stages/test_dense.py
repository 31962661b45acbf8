"""The stage dense on the small example flight."""

import json
import shutil
from functools import partial

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
import rasterio
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.inputs.images import cache
from epitransfer.pipeline.inputs.readers.files import find_images
from epitransfer.pipeline.products.stereo import dense_photos, dense_tiles
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.stages.commands.api import open_run
from epitransfer.stages.products import dense as dense_stage
from tests.support.flights import SMALL, change_manifest, copied, epitransfer, outputs, run_flight

# A depth map has no place on a map.
pytestmark = pytest.mark.filterwarnings("ignore::rasterio.errors.NotGeoreferencedWarning")
SIZE = ("--set", "dense.max_image_px=320")


def run_dense(run, *more):
    done = epitransfer("dense", run, *SIZE, *more)
    assert done.returncode == 0, done.stderr
    return run


@pytest.fixture(scope="module")
def dense_run(small_run, build_once):
    return build_once("dense_stage", lambda folder: run_dense(copied(small_run, folder)))


@pytest.mark.costly
def test_every_photo_has_a_map_that_fits_the_truth(dense_run, small_flight):
    for photo in (small_flight / "photos").iterdir():
        with rasterio.open(dense_run / "dense" / "depth" / f"{photo.stem}.tif") as file:
            assert (file.descriptions, file.dtypes) == (("depth_m", "sigma_depth_m"), ("float32", "float32"))
            depth, sigma = file.read()
        truth = cv2.resize(np.load(small_flight / "truth" / "depth" / f"{photo.stem}.npz")["depth_m"], (320, 240))
        known = np.isfinite(depth)
        assert np.array_equal(known, sigma > 0.0)
        # Neither the sky has a depth, nor the line of pixels below it.
        assert not known[cv2.dilate((~np.isfinite(truth)).astype(np.uint8), None) > 0].any()
        assert known[truth < 80.0].mean() > 0.6
        # The error of a depth grows with its square, and the maps reach 1 km. Beyond 80 m, so does the limit.
        ratio = (depth / truth)[known]
        assert np.median(np.abs(ratio / np.median(ratio) - 1.0) / np.maximum(truth[known] / 80.0, 1.0)) < 0.005
        assert np.mean((np.abs(depth - truth) < 3.0 * sigma)[known]) > 0.9


@pytest.mark.slow
def test_few_photos_all_need_their_maps(dense_run, small_run, tmp_path):
    run = run_dense(copied(small_run, tmp_path / "run"), "--set", "dense.maps=all")
    # The files of the points also name the settings.
    ours, theirs = ({k: v for k, v in outputs(one).items() if "dense/points" not in k} for one in (run, dense_run))
    assert ours == theirs
    assert pq.read_table(run / "dense" / "points").equals(pq.read_table(dense_run / "dense" / "points"))


@pytest.mark.slow
def test_a_whole_run_decodes_no_photo_for_its_maps_and_removes_the_copies(small_flight, tmp_path, monkeypatch):
    decoded, read = [], cache.read_reduced
    for module in (cache, dense_photos):
        monkeypatch.setattr(module, "read_reduced", lambda *given: decoded.append(given) or read(*given))
    monkeypatch.setattr(cache, "_SPARE_BYTES", 0)
    run_flight(small_flight, tmp_path, "--dense", *SIZE, "--to", "dense")
    assert not decoded
    assert [path.parent.name for path in tmp_path.rglob("*.jpg")][:1] == ["previews"]
    assert not list(tmp_path.rglob("*.npy"))


@pytest.mark.costly
def test_a_run_gives_the_map_of_a_photo(dense_run):
    run = open_run(dense_run)
    with rasterio.open(dense_run / "dense" / "depth" / "DJI_0002.tif") as file:
        np.testing.assert_array_equal(run.depth_map("DJI_0002"), file.read())
    with pytest.raises(InputError, match="DJI_0099 has no depth map"):
        run.depth_map("DJI_0099")


@pytest.mark.slow
def test_the_stage_follows_its_options(dense_run, small_run, tmp_path, monkeypatch):
    options = DenseOptions(infinity_px=0.0, stray_points=3000)
    monkeypatch.setattr(dense_stage, "run", partial(dense_stage.run, options=options))
    runs = dense_run, run_dense(copied(small_run, tmp_path / "run"))
    usual_m, farther_m = (np.nanmax(open_run(run).depth_map("DJI_0005")[0]) for run in runs)
    assert farther_m > 1.5 * usual_m
    usual, fewer = (pq.read_table(run / "dense" / "points").num_rows for run in runs)
    assert fewer < 0.9 * usual


@pytest.mark.costly
def test_dense_points_have_the_places_colours_and_shared_errors_of_sparse_ones(dense_run):
    sparse, dense = (pq.read_table(dense_run / name) for name in ("points", "dense/points"))
    assert PointDataset(dense_run / "dense" / "points").crs == PointDataset(dense_run / "points").crs
    distance, nearest = cKDTree(coordinates(dense)).query(coordinates(sparse))
    assert np.median(distance) < 0.5
    names = ("z", "red", "blue", "sigma_x_m", "sigma_z_m")
    ours, theirs = numpy_columns(dense, names)[nearest], numpy_columns(sparse, names)
    assert np.all(np.median(np.abs(ours - theirs), axis=0)[:3] < (0.15, 15, 15))
    assert np.median(ours[:, 3:] / theirs[:, 3:], axis=0) == pytest.approx(1.0, abs=0.1)


@pytest.mark.costly
def test_each_place_comes_from_one_photo(dense_run):
    points = pq.read_table(dense_run / "dense" / "points")
    xyz, pixel_m = coordinates(points), points["depth_m"].to_numpy() / SMALL.resize(320, 240).focal_px
    # The points of one photo are two pixels apart.
    assert np.mean(cKDTree(xyz).query(xyz, 2)[0][:, 1] < pixel_m) < 0.02


def test_a_run_beside_the_photos_adds_no_photos(dense_run, small_flight, tmp_path):
    folder = shutil.copytree(small_flight / "photos", tmp_path / "flight")
    photos = find_images(str(folder))
    assert list(copied(dense_run, folder / "runs" / "mine").rglob("*.tif"))
    assert find_images(str(folder)) == photos


@pytest.mark.costly
def test_the_report_of_a_dense_run_names_the_sparse_points(dense_run, tmp_path):
    run = copied(dense_run, tmp_path / "run")
    assert epitransfer("report", run).returncode == 0
    page = (run / "report" / "index.html").read_text(encoding="utf-8")
    assert "sparse points<" in page
    assert " dense points, and the cameras" in page
    assert f"{pq.read_table(run / 'dense' / 'points').num_rows:,}, " in page
    assert "of the sparse points are uncertain" in epitransfer("status", run, "--verbose").stdout


@pytest.mark.slow
def test_dense_alone_says_how_to_update_the_report(dense_run, tmp_path):
    run = copied(dense_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["workflow"].pop("score"))
    assert f"update it: epitransfer run --out {run}" in epitransfer("dense", run).stderr
    assert epitransfer("run", "--out", run).returncode == 0
    assert "update it" not in epitransfer("dense", run).stderr


@pytest.mark.slow
def test_status_shows_dense_points_that_a_later_workflow_left_out(dense_run, small_flight, tmp_path):
    run = copied(dense_run, tmp_path / "run")
    for settings, expected in (((), "fresh"), (("--set", "fuse.tile_m=77"), "stale")):
        assert epitransfer("configure", run, "--workflow", small_flight / "workflow.toml", *settings).returncode == 0
        assert json.loads(epitransfer("status", run, "--json").stdout)["stages"]["dense"]["status"] == expected


def test_an_export_before_the_run_says_how_to_make_it(tmp_path):
    done = epitransfer("export", tmp_path / "new", "--product", "orthophoto", "--to", tmp_path / "ortho.tif")
    assert done.returncode == 3
    assert f"epitransfer run --photos DIR --out {tmp_path / 'new'}" in done.stderr


@pytest.mark.slow
def test_two_processes_write_the_same_bytes(dense_run, small_run, tmp_path):
    assert outputs(run_dense(copied(small_run, tmp_path / "run"), "--jobs", 2)) == outputs(dense_run)


@pytest.mark.slow
def test_a_cluster_writes_the_same_bytes_and_exports(dense_run, small_run, tmp_path):
    distributed, run = pytest.importorskip("distributed"), copied(small_run, tmp_path / "run")
    options = {"n_workers": 2, "threads_per_worker": 1, "host": "127.0.0.1", "dashboard_address": None}
    with distributed.LocalCluster(**options) as cluster:
        remote = "--scheduler", cluster.scheduler_address
        assert outputs(run_dense(run, *remote)) == outputs(dense_run)
        for name, where in (("there.tif", remote), ("here.tif", ("--jobs", 1))):
            done = epitransfer("export", run, "--product", "orthophoto", "--to", tmp_path / name, *where)
            assert done.returncode == 0, done.stderr
    assert (tmp_path / "there.tif").read_bytes() == (tmp_path / "here.tif").read_bytes()


@pytest.mark.slow
def test_an_interrupted_stage_repeats_no_search(dense_run, small_run, tmp_path, monkeypatch):
    run, calls, search = copied(small_run, tmp_path / "run"), [], dense_photos.search_depths

    def interrupt_once(*arguments):
        calls.append(1)
        if len(calls) == 4:
            raise KeyboardInterrupt
        return search(*arguments)

    monkeypatch.setattr(dense_photos, "search_depths", interrupt_once)
    assert epitransfer("dense", run, *SIZE).returncode == 130
    assert not (run / "dense").exists()
    assert outputs(run_dense(run)) == outputs(dense_run)
    assert len(calls) == 6 + 1


@pytest.mark.slow
def test_a_tile_in_many_pieces_has_the_same_points_in_the_same_order(dense_run, small_run, tmp_path, monkeypatch):
    parts, find_duplicates = [], dense_tiles.find_duplicates
    monkeypatch.setattr(dense_tiles, "_PIECE_ROWS", 2000)
    monkeypatch.setattr(dense_tiles, "find_duplicates", lambda piece: parts.append(piece) or find_duplicates(piece))
    runs = dense_run, run_dense(copied(small_run, tmp_path / "run"))
    whole, pieces = (coordinates(pq.read_table(run / "dense" / "points")) for run in runs)
    # Duplicates are sought within a piece. So a point may differ only if its cube reaches into another piece.
    on_border = set()
    for part in parts:
        others = cKDTree(np.vstack([other["xyz"] for other in parts if other is not part]))
        edge_m = 2.0 ** np.round(np.log2(part["spacing_m"]))
        on_border.update(map(tuple, part["xyz"][others.query(part["xyz"], p=np.inf)[0] < edge_m]))
    assert 0 < len(on_border) < 0.2 * len(whole)
    inner = [[point for point in map(tuple, points) if point not in on_border] for points in (whole, pieces)]
    assert inner[0] == inner[1]
    assert len(pieces) < 1.005 * len(whole)


@pytest.mark.costly
def test_score_adds_maps_and_dense_points(dense_run, small_run, tmp_path):
    run = copied(dense_run, tmp_path / "run")
    assert "depth maps: AbsRel" in epitransfer("score", run).stdout
    before, after = (json.loads((one / "scores" / "metrics.json").read_text()) for one in (small_run, run))
    dense = after.pop("dense")
    assert after == before
    assert dense["methods"]["dense"]["all"]["abs_rel"] < 2.0 * before["methods"]["epitransfer"]["all"]["abs_rel"]
    assert dense["cloud"]["n_points"] > 2 * before["cloud"]["n_points"]

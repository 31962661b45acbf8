"""The depth maps of the small example, read with OpenCV alone, against its true depths."""

import json

import cv2
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.products.exports.sparse_depths import _choose_units
from epitransfer.stages.commands.api import open_run
from tests.support.flights import epitransfer
from tests.support.truth.flight_truth import FlightTruth


def export(run, folder, *more):
    done = epitransfer("export", run, "--product", "depths", "--to", folder, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "cameras.json").read_text())


def read(folder, kind, frame):
    image = cv2.imread(str(folder / kind / f"{frame}.png"), cv2.IMREAD_UNCHANGED)
    assert image.dtype == np.uint16
    return image / json.loads((folder / "cameras.json").read_text())["units_per_m"]


def test_each_photo_has_its_true_depths_within_their_sigmas(small_flight, small_run, tmp_path):
    described, truth = export(small_run, tmp_path), FlightTruth.of(small_flight)
    assert described["frames"].keys() == truth.poses.keys()
    for frame in described["frames"]:
        depth_m, sigma_m = read(tmp_path, "depth", frame), read(tmp_path, "sigma", frame)
        assert depth_m.shape == cv2.imread(str(small_flight / "photos" / described["frames"][frame]["image"]), 0).shape
        assert np.array_equal(depth_m > 0, sigma_m > 0)
        rows, columns = np.nonzero(depth_m)
        assert len(rows) > 0.98 * len(open_run(small_run).sparse_depths(frame).pixels) > 100
        error_m = np.abs(depth_m[rows, columns] - truth.depths(frame, np.column_stack([columns, rows]).astype(float)))
        assert np.nanmedian(error_m / depth_m[rows, columns]) < 0.02
        assert 0.1 < np.nanmedian(error_m / sigma_m[rows, columns]) < 1.5


def test_cameras_and_depths_lead_back_to_the_points(small_run, tmp_path):
    described = export(small_run, tmp_path, "--max-quality", 1)
    frame, photo = next(iter(described["frames"].items()))
    depth_m, lens = read(tmp_path, "depth", frame), photo["camera"]
    rows, columns = np.nonzero(depth_m)
    matrix = np.array([[lens["fx"], 0, lens["cx"]], [0, lens["fy"], lens["cy"]], [0, 0, 1]])
    xy = cv2.undistortPoints(np.column_stack([columns, rows]).astype(float), matrix, np.array(lens["distortion"]))
    z = depth_m[rows, columns]
    in_camera = np.column_stack([xy.reshape(-1, 2) * z[:, None], z, np.ones(len(z))])
    xyz = in_camera @ np.transpose(photo["model_from_cam"]) @ np.transpose(described["georeference"]["crs_from_model"])
    best = pd.read_parquet(small_run / "points").query("quality == 1")[["x", "y", "z"]].to_numpy()
    apart_m = np.linalg.norm(xyz[:, None, :3] - best, axis=2).min(axis=1)
    assert np.quantile(apart_m * lens["fx"] / z, 0.95) < 2.0


def test_a_file_of_the_user_stays(small_run, tmp_path):
    (tmp_path / "cameras.json").write_text("mine")
    assert epitransfer("export", small_run, "--product", "depths", "--to", tmp_path).returncode == 2
    assert [file.read_text() for file in tmp_path.iterdir()] == ["mine"]


def test_an_unknown_photo_is_an_error(small_run):
    with pytest.raises(InputError, match="nowhere has no depths"):
        open_run(small_run).sparse_depths("nowhere")


@pytest.mark.parametrize(("deepest_m", "units"), [(0.0, 256), (255.99, 256), (256.0, 128), (3000.0, 16)])
def test_the_largest_depth_fits_into_16_bits(deepest_m, units):
    assert _choose_units(deepest_m) == units


def test_farther_depths_are_left_out_and_counted(small_run, tmp_path):
    depths_m = pq.read_table(small_run / "observations")["depth_m"].to_numpy()
    limit_m = round(float(np.median(depths_m)), 1)
    done = epitransfer("export", small_run, "--product", "depths", "--to", tmp_path / "a", "--max-depth", limit_m)
    assert f"left out {np.sum(depths_m.astype(float) > limit_m)} of {len(depths_m)} depths" in done.stderr
    deepest_m = max(read(tmp_path / "a", "depth", file.stem).max() for file in (tmp_path / "a/depth").iterdir())
    assert deepest_m == pytest.approx(limit_m, abs=0.05)
    assert epitransfer("export", small_run, "--to", tmp_path / "a.laz", "--max-depth", 9).returncode == 2

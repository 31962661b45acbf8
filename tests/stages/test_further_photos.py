"""The small example with and without further photos, and by the paper's protocol."""

import shutil

import numpy as np
import pandas as pd
import pytest
import rasterio

from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.products.report.paper_figures import find_epipole
from epitransfer.pipeline.products.report.run_data import RunData
from tests.support.flights import copied, epitransfer, run_flight
from tests.support.real_data import PROJECT
from tests.support.truth.flight_truth import facts


def test_rasters_end_before_the_far_points_which_get_no_class(small_run, tmp_path):
    for name in ("surface.tif", "points.parquet"):
        assert epitransfer("export", small_run, "--to", tmp_path / name, "--jobs", 1).returncode == 0
    points = pd.read_parquet(tmp_path / "points.parquet")
    with rasterio.open(tmp_path / "surface.tif") as surface:
        west, south, east, north = surface.bounds
    beyond_m = np.max([west - points.x, points.x - east, south - points.y, points.y - north], axis=0)
    assert beyond_m[points.depth_m < facts(small_run, "pair")["distances"]["farthest_m"]].max() <= 0.0
    assert set(points.classification[beyond_m > 10.0]) == {1}


@pytest.mark.costly
def test_a_given_range_stays_and_is_named(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    done = epitransfer("run", "--out", run, "--to", "depth", "--set", "depth.max_range_m=70", "--jobs", 1)
    depths = pd.read_parquet(run / "depths").query("method == 'epitransfer'")
    assert f"{depths.reason.str.contains('max_range_m').sum()} too far (depth.max_range_m)" in done.stderr
    assert 60.0 < pd.concat([depths, pd.read_parquet(run / "further_depths")]).query("kept").depth_m.max() < 70.0


@pytest.mark.slow
def test_without_its_photos_a_run_says_what_it_lacks_and_the_hint_mends_it(small_flight, tmp_path):
    flight = shutil.copytree(small_flight, tmp_path / "flight")
    run = run_flight(flight, tmp_path / "run", "--to", "fuse")
    with_photos = pd.read_parquet(run / "points")
    (flight / "photos").rename(flight / "away")
    done = epitransfer("run", "--out", run, "--from", "depth", "--to", "fuse", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    assert "6 photos gone or changed" in done.stderr
    assert (with_photos.n_frames == 2).mean() < 0.7 * (pd.read_parquet(run / "points").n_frames == 2).mean()
    (flight / "away").rename(flight / "photos")
    epitransfer("run", "--out", run, "--from", "depth", "--to", "fuse", "--jobs", 1)
    assert pd.read_parquet(run / "points").equals(with_photos)


@pytest.mark.slow
def test_the_papers_protocol_gives_its_table_and_figures(small_flight, tmp_path):
    from docs.paper import list_example_settings, write_results  # noqa: PLC0415 - only slow tests have Matplotlib

    workflow = (PROJECT / "workflows" / "paper.toml").read_text("utf-8")
    (tmp_path / "workflow.toml").write_text(workflow.replace("../example", small_flight.as_posix()), "utf-8")
    run = run_flight(tmp_path, tmp_path / "run", "--to", "sensitivity", *list_example_settings(small_flight))
    pairs = pd.read_parquet(run / "pairs.parquet").query("selected")
    assert list(pairs.src_frame_id[1:]) == list(pairs.ref_frame_id[:-1])
    assert pd.read_parquet(run / "further_depths").empty
    write_results(run)
    assert "EpiTransfer, lateral view" in (run / "paper" / "table.md").read_text("utf-8")
    assert {file.stem for file in (run / "paper").glob("*.png")} == {"depths", "masked_band", "sensitivity"}

    # The epipole is the image of the other camera.
    data = RunData({name: run / f"{name}.parquet" for name in ("frames", "refined_cameras", "poses", "pairs")}, {})
    poses, drawn = camera_poses_from_table(data.poses), []
    for pair in pairs.itertuples():
        ref, src = poses[pair.ref_frame_id], poses[pair.src_frame_id]
        towards = ref.rotation.T @ (src.centre - ref.centre)
        if (pixel := find_epipole(data, pair.ref_frame_id, pair.pair_id)) is not None:
            drawn.append(pixel - data.flight.cameras[pair.ref_frame_id].project(towards / towards[2]))
    assert drawn
    assert abs(np.array(drawn)).max() < 1.0

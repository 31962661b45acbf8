"""Photos from the hand in a rendered street with equal windows; the truth is where they were rendered."""

import cv2
import numpy as np
import pandas as pd
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.ingest.orientation import model
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.ingest.orientation.zoom import label_zooms
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer
from tests.support.scenes.street_photos import FOCAL_PX, walk_along, write_street

STEP_M = 1.3


def orient(photos, truth):
    """The numbers of the oriented photos, the RMS error of their centres after a similarity in m, and their tilt."""
    run = photos.with_name("run")
    done = epitransfer("run", "--photos", photos, "--out", run, "--to", "ingest", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    poses = pd.read_parquet(run / "first_poses.parquet")
    numbers = poses.frame_id.astype(int).to_numpy()
    centres = poses[["east_m", "north_m", "up_m"]].to_numpy(), truth.centre[numbers]
    ours, true = ((some - some.mean(axis=0)) / np.linalg.norm(some.std(axis=0)) for some in centres)
    _, miss = Rotation.align_vectors(true, ours)
    # The optical axes do not depend on how the pixels are stored.
    axes = Rotation.from_quat(poses[["qx", "qy", "qz", "qw"]].to_numpy()).as_matrix()[:, :, 2]
    turn, _ = Rotation.align_vectors(np.vstack([true, truth.rotation[numbers, :, 2]]), np.vstack([ours, axes]))
    off_m = miss / np.sqrt(len(numbers)) * np.linalg.norm(centres[1].std(axis=0))
    return numbers.tolist(), off_m, np.degrees(np.arccos(turn.as_matrix()[2, 2]))


@pytest.mark.costly
@pytest.mark.parametrize("tag", [6, pytest.param(3, marks=pytest.mark.slow), pytest.param(8, marks=pytest.mark.slow)])
def test_tags_and_vertical_edges_stand_a_camera_up_that_is_held_askew(tag, tmp_path):
    truth = walk_along(STEP_M * np.arange(5), roll_deg=15.0)
    numbers, off_m, tilt_deg = orient(write_street(tmp_path / "photos", truth, tag=tag), truth)
    assert (len(numbers), off_m < 0.05) == (5, True)
    assert tilt_deg < min(3.0, 2.5 * RunFolder(tmp_path / "run").facts.ingest.placement.tilt_sigma_deg)


@pytest.mark.slow
def test_equal_windows_do_not_join_two_ends_of_a_street(tmp_path):
    places_m = STEP_M * np.array([*range(8), *range(5)]) + np.repeat([0.0, 40.0], (8, 5))
    truth = walk_along(places_m, yaw_deg=80.0)
    numbers, off_m, _ = orient(write_street(tmp_path / "photos", truth, stains=6.0), truth)
    assert (numbers, off_m < 0.05) == ([*range(8)], True)


@pytest.mark.slow
@pytest.mark.parametrize("counts", [(6, 6), (3, 3)])
def test_a_zoom_among_photos_without_tags_is_another_lens(counts, tmp_path):
    focals_px = FOCAL_PX * np.repeat([1.0, 1.5], counts)
    truth = walk_along(STEP_M * np.arange(len(focals_px)), yaw_deg=15.0)
    numbers, off_m, _ = orient(write_street(tmp_path / "photos", truth, focals_px), truth)
    assert (len(numbers), off_m < 0.1) == (len(focals_px), True)
    lenses = pd.read_parquet(tmp_path / "run/first_cameras.parquet").set_index("camera_id")
    frames = pd.read_parquet(tmp_path / "run/frames.parquet").sort_values("frame_id")
    assert lenses.fx[frames.camera_id].to_numpy() == pytest.approx(focals_px, rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("barrel", [0.1, 0.3])
def test_a_distorted_lens_without_tags_is_no_zoom(barrel, tmp_path):
    truth = walk_along(STEP_M * np.arange(6), yaw_deg=15.0)
    photos = write_street(tmp_path / "photos", truth, np.full(6, FOCAL_PX))
    for file in photos.iterdir():
        picture = cv2.imread(str(file))
        middle = (np.array(picture.shape[:2]) - 1.0) / 2.0
        offsets = np.indices(picture.shape[:2]) - middle[:, None, None]
        stretch = 1.0 + barrel * np.sum(offsets**2, axis=0) / FOCAL_PX**2
        rows, columns = (offsets * stretch / stretch.max() + middle[:, None, None]).astype(np.float32)
        cv2.imwrite(str(file), cv2.remap(picture, columns, rows, cv2.INTER_CUBIC))
    numbers, off_m, _ = orient(photos, truth)
    assert (len(numbers), off_m < 0.1) == (6, True)
    assert len(pd.read_parquet(tmp_path / "run/first_cameras.parquet")) == 1


@pytest.mark.parametrize(
    ("focals", "sigma", "zooms"),
    [
        pytest.param([1.0, 1.03, 0.98, 1.0], 0.01, [0, 0, 0, 0], id="noise"),
        pytest.param([1.0, 1.3, 0.9, 1.0], 0.2, [0, 0, 0, 0], id="weak photos"),
        pytest.param([1.0, 1.0, 1.5, 1.52, 1.01], 0.02, [0, 0, 1, 1, 0], id="in and out"),
        pytest.param([1.0, 1.06, 1.12, 1.19, 1.26, 1.34], 0.01, [0, 0, 0, 1, 1, 1], id="slowly"),
    ],
)
def test_only_clear_changes_of_the_focal_length_are_zooms(focals, sigma, zooms):
    assert label_zooms(np.log(focals), np.full(len(focals), sigma), np.log(1.15)).tolist() == zooms


@pytest.mark.slow
def test_a_photo_that_hangs_on_one_pair_gets_a_wide_prior(tmp_path, monkeypatch):
    list_links = ViewGraph.list_links

    def list_with_one_joint(graph):
        return [link for link in list_links(graph) if link.ref < 5 or link.src == 4]

    monkeypatch.setattr(ViewGraph, "list_links", list_with_one_joint)
    monkeypatch.setattr(model, "match_predicted", lambda *_: [])
    truth = walk_along(STEP_M * np.array([0, 1, 2, 3, 4, 7]))
    orient(write_street(tmp_path / "photos", truth), truth)
    sigmas = pd.read_parquet(tmp_path / "run/frames.parquet").sort_values("frame_id").own_sigma_east_m.to_numpy()
    assert sigmas[5] > 3.0 * sigmas[:5].max()

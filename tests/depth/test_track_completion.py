"""Further photos of a textured wall, whose true depths are known. Only the first two photos are a pair."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.flight import Flight, FramePair, ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches, SeenLens
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseCovariances, PoseSigmas, relative_pose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.completion import search
from epitransfer.pipeline.depth.completion.options import COMPLETION_OPTIONS
from epitransfer.pipeline.depth.completion.views import choose_views, label_places
from epitransfer.pipeline.depth.estimation import FAR_UNCONFIRMED, DepthLimits
from epitransfer.pipeline.depth.photo_depths import DepthInputs
from epitransfer.pipeline.depth.tables import estimate_frames
from epitransfer.pipeline.match.pair_matching import matches_table

CAMERA = Camera("pinhole", 400, 300, 400.0, 400.0, 199.5, 149.5)
WALL_M = 20.0
BOARD_M = 10.0
BOARD = slice(120, 180), slice(160, 240)  # in ref
CENTRES = {"ref": (0.0, 0.0), "src": (1.0, 0.0), "third": (0.0, 2.0)}
PIXELS = np.mgrid[45:360:10, 25:280:10].reshape(2, -1).T.astype(float)
U, V = PIXELS.T
IN_THIRD = V > 60


def texture(seed):
    noise = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(300, 400)), (0, 0), 1.8)
    return (128.0 + 40.0 * noise / noise.std()).clip(1, 255).astype(np.uint8)


def seen_from(name, picture, depth_m):
    return np.roll(picture, [round(-CAMERA.fx * one / depth_m) for one in CENTRES[name]], axis=(1, 0))


def fly(centres, pairs, sigma_m=1e-3):
    sigmas = PoseSigmas(np.full(3, sigma_m), np.full(3, 1e-5))
    poses = {name: MeasuredPose(np.eye(3), np.array([*at, 0.0]), sigmas, sigmas) for name, at in centres.items()}
    errors = PoseCovariances.from_measured_poses(poses, np.column_stack(np.triu_indices(len(poses), 1)))
    named = {f"{ref}~{src}": FramePair(f"{ref}~{src}", ref, src) for ref, src in pairs}
    images = {name: ImageFile(name, name) for name in poses}
    return Flight(dict.fromkeys(poses), dict.fromkeys(poses, CAMERA), poses, poses, errors, named, images)


@pytest.fixture
def photos(monkeypatch):
    pictures = {name: seen_from(name, texture(0), WALL_M) for name in CENTRES}
    monkeypatch.setattr(search, "read_working_copy", lambda image, _: pictures[image.location])
    return pictures


@pytest.fixture
def complete(photos, tmp_path):
    def run(matched_m=WALL_M, sigma_m=1e-3, **changes):
        flight = fly(CENTRES, [("ref", "src")], sigma_m)
        src_px = np.column_stack([U - CAMERA.fx / matched_m, V])
        matches = Matches.isotropic(PIXELS, src_px, np.full(len(U), 0.01), np.ones(len(U)))
        write_table(tmp_path / "part.parquet", matches_table("ref~src", matches, "track"))
        places = {name: number for number, name in enumerate(photos)}
        plan = search.SearchPlan({"ref": ["src", "third"]}, places, {}, 400, None, near_m=100.0)
        lenses = dict.fromkeys(photos, SeenLens(CAMERA, np.zeros((10, 6)), np.zeros(3)))
        pose = relative_pose(flight.logged_poses["ref"], flight.logged_poses["src"])
        inputs = DepthInputs(
            ["epitransfer"], VirtualView.ADAPTIVE, "auto", DepthLimits(0.25, 400.0, 4.0), flight, lenses,
            {"ref~src": pose}, {"ref~src": 0.1}, cross_checked=True, search=replace(plan, **changes),
        )  # fmt: skip
        return [table.to_pandas() for table in estimate_frames([tmp_path / "part.parquet"], inputs)]

    return run


def test_a_third_photo_measures_what_it_sees_by_itself(complete):
    depths, further = complete(matched_m=1.01 * WALL_M)
    assert set(further.src_frame_id) == {"third"}
    assert further.kept.sum() > 0.98 * IN_THIRD.sum()
    assert np.abs(further.depth_m / WALL_M - 1.0).max() < 0.002
    assert not depths.n_objections.any()


@pytest.mark.parametrize("factor", [0.85, 0.95, 1.06, 1.15])
def test_wrong_matches_along_their_lines_are_refuted(complete, factor):
    is_wrong = IN_THIRD & (np.arange(len(U)) % 17 == 0)
    depths, _ = complete(np.where(is_wrong, factor, 1.0) * WALL_M)
    assert depths.n_objections[is_wrong].mean() > 0.9
    assert not depths.n_objections[~is_wrong].any()


def test_a_pair_whose_scene_has_moved_is_in_doubt_where_no_photo_looks(complete):
    has_moved = U < 150
    depths, _ = complete(np.where(has_moved, 0.95, 1.0) * WALL_M)
    assert depths.n_objections[has_moved].all()
    assert depths.n_objections[IN_THIRD & ~has_moved].mean() < 0.02


def test_a_hidden_corner_is_not_refuted(complete, photos):
    board = np.zeros((300, 400), np.uint8)
    board[BOARD] = texture(1)[BOARD]
    for name, picture in photos.items():
        shown = seen_from(name, board, BOARD_M)
        picture[shown > 0] = shown[shown > 0]
    is_behind = (U > 160) & (U < 240) & (V > 80) & (V < 110)
    true_m = np.where(board[V.astype(int), U.astype(int)] > 0, BOARD_M, WALL_M)
    assert not complete(true_m)[0].n_objections[is_behind].any()
    blind = replace(COMPLETION_OPTIONS, hiding_px=np.inf)
    assert complete(true_m, options=blind)[0].n_objections[is_behind].mean() > 0.9


def test_a_photo_that_shows_nothing_refutes_nothing(complete, photos):
    photos["third"] = texture(2)
    depths, further = complete()
    assert depths.n_objections.mean() < 0.01
    assert len(further) < 0.01 * len(U)


def test_a_photo_of_another_part_refutes_nothing(complete, photos):
    photos["third"][:, :200] = np.roll(photos["third"], 2, axis=0)[:, :200]
    assert complete()[0].n_objections[U < 180].all()
    assert not complete(sigma_m=0.1)[0].n_objections.any()


def test_a_far_depth_needs_a_third_photo_and_a_small_sigma(complete):
    depths, _ = complete(near_m=15.0)
    assert depths.kept[IN_THIRD].mean() > 0.98
    assert set(depths.reason[V < 50]) == {FAR_UNCONFIRMED}
    assert set(complete(near_m=15.0, sigma_m=0.1)[0].reason) == {FAR_UNCONFIRMED}
    assert complete(sigma_m=0.1)[0].kept.all()


def test_no_search_for_tracked_corners_or_from_the_same_place(complete):
    assert complete(tracked={"ref": PIXELS[U < 200]})[1].u.min() > 200
    assert complete(places={"ref": 0, "src": 1, "third": 1})[1].empty


def test_a_hover_is_one_place():
    centres = {"a": (0.0, 0.0), "b": (0.1, 0.0), "c": (0.0, 0.2), "d": (5.0, 0.0), "e": (10.0, 0.0)}
    places = label_places(fly(centres, ["da", "db", "dc", "ed"]))
    assert places["a"] == places["b"] == places["c"]
    assert len(set(places.values())) == 3


def test_another_direction_comes_first():
    along, across, too_near, far_aside = (-2, 0, 0), (0, 3, 0), (0, 0.1, 0), (0, 30, 0)
    cameras = np.array([along, across, too_near, far_aside], float)
    given = np.array([[0.0, 0.0, 20.0]]), np.array([[2.0, 0.0, 0.0]]), cameras, np.ones((4, 1), bool)
    assert choose_views(*given, replace(COMPLETION_OPTIONS, tries=1)).ravel().tolist() == [False, True, False, False]
    assert choose_views(*given, replace(COMPLETION_OPTIONS, tries=2)).ravel().tolist() == [True, True, False, False]
    assert choose_views(*given, replace(COMPLETION_OPTIONS, tries=4)).ravel().tolist() == [True, True, False, True]

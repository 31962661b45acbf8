"""Turns and hovers over a plane, with right positions and an unknown lens. The features are projections of points."""

from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import FirstPose, Flight, ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_changes import apply_lens_changes
from epitransfer.pipeline.ingest.orientation.links import LinkFeatures
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log
from epitransfer.pipeline.ingest.orientation.model import orient_photos
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.revision import check_baseline
from epitransfer.pipeline.ingest.orientation.starts import _keeps_positions
from epitransfer.pipeline.ingest.orientation.zoom import find_zooms
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from tests.support.scenes.feature_scenes import features
from tests.support.scenes.survey_orientation import COMMON, OWN, attitude

GUESS = Camera("pinhole", 1920, 1080, 1536.0, 1536.0, 959.5, 539.5)
UNKNOWN = LensSigmas(0.5, 0.0002, 38.0, 150.0, 0.0)
HEIGHT_M = 100.0
WITHOUT_PIXELS = replace(ALL_RULES, vertical_edges=False, second_pass=False)


def fly(turns_deg, steps_m=20.0):
    """Nose first, with the camera 35 degrees down."""
    headings = np.radians(np.cumsum(turns_deg))
    steps = np.column_stack([np.sin(headings), np.cos(headings), 0.0 * headings]) * np.reshape(steps_m, (-1, 1))
    centres = np.cumsum(steps, axis=0) + np.array([0.0, 0.0, HEIGHT_M])
    return {f"f{k:02d}": CameraPose(attitude(np.degrees(headings[k]), -35.0), centres[k]) for k in range(len(steps))}


@pytest.fixture
def orient_flight(monkeypatch):
    def run(truth, focal_px, seed=0, wrong_m=None):
        rng = np.random.default_rng(seed)
        points = rng.uniform((-500.0, -500.0, 0.0), (600.0, 600.0, 0.1), (7000, 3))
        descriptors = rng.integers(0, 256, (len(points), 72), np.uint8)
        seen = []
        logged = {}
        for (name, pose), own_px in zip(truth.items(), np.broadcast_to(focal_px, len(truth)), strict=True):
            local = (points - pose.centre) @ pose.rotation
            pixels = own_px * local[:, :2] / local[:, 2:] + rng.normal((GUESS.cx, GUESS.cy), 0.7, (len(points), 2))
            is_seen = GUESS.contains(pixels) & (local[:, 2] > 0.0) & (local[:, 2] < 3.0 * HEIGHT_M)
            seen.append(features(pixels[is_seen], descriptors[is_seen]))
            centre = rng.normal(pose.centre, 0.1) + (wrong_m or {}).get(name, 0.0)
            logged[name] = MeasuredPose(np.full((3, 3), np.nan), centre, OWN, COMMON)
        monkeypatch.setattr(LinkFeatures, "read", lambda _, photo, __: seen[photo.index])
        log = Flight(
            dict.fromkeys(truth),
            dict.fromkeys(truth, GUESS),
            logged,
            images={name: ImageFile(name, name) for name in truth},
            lens_sigmas=dict.fromkeys(truth, UNKNOWN),
        )
        return orient_photos(Work(), log, WITHOUT_PIXELS).result

    return run


def largest_turn_deg(found, truth):
    turns = [found.flight.first_poses[name].rotation @ pose.rotation.T for name, pose in truth.items()]
    return np.degrees(Rotation.from_matrix(turns).magnitude().max())


def list_replaced(found):
    return [name for name, verdict in judge_log(found).items() if verdict.position]


def count_lenses(found):
    frames = [Frame(name, "lens") for name in found.flight.logged_poses]
    log = LoggedFlight(frames, {"lens": CameraCalibration(GUESS, "a guess", UNKNOWN)})
    return len(apply_lens_changes(log, find_zooms(Work(), log, found, ALL_RULES)).lenses)


@pytest.mark.parametrize(
    ("seed", "focal_px"),
    [
        pytest.param(0, 1300.0, marks=pytest.mark.costly),
        *(pytest.param(*case, marks=pytest.mark.slow) for case in ((1, 800.0), (2, 1050.0), (3, 2200.0))),
    ],
)
def test_turns_over_a_plane_keep_their_log_and_one_lens(orient_flight, seed, focal_px):
    turns_deg = np.random.default_rng(seed).normal([0, 0, 20, 25, 25, 20, 0, -15, -20, 0], 3.0)
    truth = fly(turns_deg)
    found = orient_flight(truth, focal_px, seed)
    assert largest_turn_deg(found, truth) < 2.0
    assert found.flight.first_poses["f00"].camera.fx == pytest.approx(focal_px, rel=0.03)
    assert not list_replaced(found)
    assert count_lenses(found) == 1


@pytest.mark.slow
def test_a_wrong_position_in_a_turn_is_still_found(orient_flight):
    truth = fly([0, 0, 20, 25, 25, 20, 0, -15, -20, 0])
    found = orient_flight(truth, 1300.0, wrong_m={"f04": np.array([50.0, 30.0, 0.0])})
    assert list_replaced(found) == ["f04"]
    assert found.flight.first_poses["f04"].centre == pytest.approx(truth["f04"].centre, abs=2.0)


@pytest.mark.parametrize(("parts", "is_kept"), [([[0, 1], range(2, 16)], True), ([range(16)], False)])
def test_two_photos_far_from_their_positions_overrule_them_only_in_a_placed_part(parts, is_kept):
    truth = fly([0] * 16)
    logged = {name: MeasuredPose(pose.rotation, pose.centre, OWN, COMMON) for name, pose in truth.items()}
    poses = {
        k: FirstPose(pose.rotation, pose.centre + 50.0 * (k < 2), GUESS, HEIGHT_M, (True,) * 3)
        for k, pose in enumerate(truth.values())
    }
    links = [SimpleNamespace(ref=ref, src=src, pair=(ref, src)) for part in parts for src, ref in pairwise(part)]
    log = Flight(dict.fromkeys(truth), dict.fromkeys(truth, GUESS), logged)
    model = Reconstruction(log, poses, links, noise_m=dict.fromkeys(range(2, 16), 0.5))
    assert _keeps_positions(model, overruled_share=0.0, unplaced_share=0.15) == is_kept
    assert not _keeps_positions(model, overruled_share=0.0, unplaced_share=0.1)


@pytest.mark.slow
def test_a_zoom_in_a_turn_is_still_found(orient_flight):
    assert count_lenses(orient_flight(fly([0, 15, 15, 15, 15, 0] * 2), np.repeat([1300.0, 1800.0], 6))) == 2


@pytest.mark.slow
def test_two_photos_after_a_long_hover_give_the_scale(orient_flight):
    truth = fly([0, 10, 10, 10, 10, 10, 0, 0, 0, 0], [0.1] * 8 + [15.0, 20.0])
    found = orient_flight(truth, 1400.0)
    assert not list_replaced(found)
    assert largest_turn_deg(found, truth) < 3.0


@pytest.mark.parametrize("turn_deg", [0.0, pytest.param(20.0, marks=pytest.mark.slow)])
def test_a_hover_is_refused_for_its_baseline(orient_flight, turn_deg):
    truth = fly([turn_deg] * 4, 0.1)
    frames = [Frame(name, above_takeoff_m=HEIGHT_M) for name in truth]
    with pytest.raises(EmptyResultError, match="no baseline"):
        check_baseline(frames, orient_flight(truth, 1300.0))

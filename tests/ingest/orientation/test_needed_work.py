"""A rare path starts only on evidence that it can help. The features are projections of points."""

from dataclasses import replace
from unittest import mock

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation import model_adjustment
from epitransfer.pipeline.ingest.orientation.lens_checks import KnownScale
from epitransfer.pipeline.ingest.orientation.links import LinkFeatures
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.revision import reconstruct, revise_lenses
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from tests.support.scenes.feature_scenes import features
from tests.support.scenes.survey_orientation import attitude

LENS = Camera("pinhole", 1920, 1080, 1300.0, 1300.0, 959.5, 539.5)
STATED = CameraCalibration(LENS, "tags", LensSigmas(0.04, 0.0002, 19.0, 50.0, 0.0))
GUESS = CameraCalibration(replace(LENS, fx=1536.0, fy=1536.0), "a guess", LensSigmas(0.5, 0.0002, 38.0, 150.0, 0.0))
WITHOUT_PIXELS = replace(ALL_RULES, vertical_edges=False, second_pass=False)


@pytest.fixture
def fly(monkeypatch):
    def log_flight(poses, lens):
        rng = np.random.default_rng(0)
        points = rng.uniform((-400.0, -300.0, 0.0), (500.0, 700.0, 15.0), (20_000, 3))
        descriptors = rng.integers(0, 256, (len(points), 72), np.uint8)
        seen = {}
        frames = []
        for number, pose in enumerate(poses):
            local = (points - pose.centre) @ pose.rotation
            pixels = rng.normal(LENS.project(local), 0.5)
            rows = np.flatnonzero(LENS.contains(pixels) & (local[:, 2] < 300.0))[:500]
            name = f"f{number:02d}"
            seen[name] = features(pixels[rows], descriptors[rows])
            sigmas = np.array([1.0, 1.0, 1.0, 2.0, 1.0, 1.0])
            frames.append(
                Frame(name, "cam", centre_m=rng.normal(pose.centre, 0.1), sigmas=sigmas, own_sigmas=0.1 * sigmas)
            )
        monkeypatch.setattr(LinkFeatures, "read", lambda _, photo, __: seen[photo.file.location])
        return LoggedFlight(frames, {"cam": lens}, {name: ImageFile(name, name) for name in seen})

    return log_flight


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_two_flying_heights_are_no_reason_to_try_similar_photos(fly, is_shuffled):
    heights_m = np.repeat([90.0, 200.0], 10)
    poses = [CameraPose(attitude(0.0, -90.0), np.array([0.0, 15.0 * k, up_m])) for k, up_m in enumerate(heights_m)]
    log = fly(poses, STATED)
    if is_shuffled:
        centres_m = np.random.default_rng(1).permutation([frame.centre_m for frame in log.frames])
        log = replace(log, frames=[replace(one, centre_m=at) for one, at in zip(log.frames, centres_m, strict=True)])
    graph = ViewGraph.of(Work(), log.to_flight())
    graph.link_in_sequence()
    with mock.patch.object(ViewGraph, "_link_similar", return_value=[]) as link_similar:
        graph.link_neighbours()
    assert link_similar.called == is_shuffled


@pytest.mark.slow
def test_a_lens_that_the_pilot_has_found_is_not_learnt_again(fly):
    headings_deg = 8.0 * np.arange(18)
    steps_m = 20.0 * np.column_stack([np.sin(np.radians(headings_deg)), np.cos(np.radians(headings_deg)), [0.0] * 18])
    centres_m = np.cumsum(steps_m, axis=0) + np.array([0.0, 0.0, 100.0])
    poses = [CameraPose(attitude(heading, -45.0), at) for heading, at in zip(headings_deg, centres_m, strict=True)]
    with mock.patch.object(model_adjustment, "adjust_poses", wraps=model_adjustment.adjust_poses) as adjust:
        model = reconstruct(Work(), fly(poses, GUESS), WITHOUT_PIXELS)
        pilot, first, *later = (call.args[1].first_poses for call in adjust.call_args_list)
        model = revise_lenses(model, KnownScale())
    assert (len(pilot), len(first)) == (8, 18)
    assert first["f17"].camera.fx == pytest.approx(LENS.fx, rel=0.05), "the guess is 18 % off"
    assert adjust.call_count == 2 + len(later)
    assert model.log.lenses["cam"].camera.fx == pytest.approx(LENS.fx, rel=0.01)

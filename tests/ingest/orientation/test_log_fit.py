"""Two photos whose matches are projections of known points: a log that fits stays, and a wrong one does not."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.links import fit_link
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log, warn_of_accurate_poses
from epitransfer.pipeline.ingest.orientation.log_fit import find_explained_links
from epitransfer.pipeline.ingest.orientation.model import orient_photos
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from tests.support import fuzzing
from tests.support.scenes.survey_orientation import LENS, LENS_SIGMAS

EXACT = PoseSigmas(np.full(3, 1e-5), np.radians(np.full(3, 0.001)))


def orient_pair(seed, monkeypatch, wrong_deg=0.0):
    """The cameras look and move in any direction. Even seeds show a plane, and odd ones a deep scene."""
    rng = np.random.default_rng(seed)
    first = MeasuredPose(Rotation.random(random_state=rng).as_matrix(), np.zeros(3), EXACT, EXACT)
    baseline_m = Rotation.random(random_state=rng).apply([rng.uniform(0.4, 2.5), 0.0, 0.0])
    turn = Rotation.from_rotvec(rng.normal(0.0, 3.0, 3), degrees=True).as_matrix()
    second = replace(first, rotation=first.rotation @ turn, centre=baseline_m)
    in_first = rng.uniform((0, 0), (LENS.width, LENS.height), (400, 2))
    rays = LENS.rays(in_first)
    depth_m = 10.0 / (rays @ (*rng.uniform(-0.5, 0.5, 2), 1.0)) * np.exp(seed % 2 * 0.6 * np.sin(8.0 * rays[:, 0]))
    in_second = LENS.project(((rays * depth_m[:, None]) @ first.rotation.T - baseline_m) @ second.rotation)
    matches = rng.normal(np.array([in_second, in_first])[:, LENS.contains(in_second)], 0.4)

    def link(graph):
        graph.links[1, 0] = fit_link(*graph.photos[::-1], *matches)

    monkeypatch.setattr(ViewGraph, "link_in_sequence", link)
    wrong = Rotation.from_euler("z", wrong_deg, degrees=True).as_matrix()
    poses = {"a": first, "b": replace(second, rotation=second.rotation @ wrong)}
    log = Flight(
        dict.fromkeys(poses),
        dict.fromkeys(poses, LENS),
        poses,
        lens_sigmas=dict.fromkeys(poses, LENS_SIGMAS),
        images=dict.fromkeys(poses, ImageFile("", "")),
    )
    return orient_photos(Work(), log).result


@pytest.mark.costly
@pytest.mark.fuzz
def test_exact_poses_stay_whichever_way_the_cameras_look(monkeypatch):
    seeds = range(min(fuzzing.mutations_wanted(8), 200))
    assert [seed for seed in seeds if orient_pair(seed, monkeypatch).flight.first_poses] == []


@pytest.mark.costly
def test_a_pose_that_only_claims_to_be_exact_is_replaced_with_the_evidence(monkeypatch):
    found = orient_pair(1, monkeypatch, wrong_deg=30.0)
    (warning,) = warn_of_accurate_poses(found, judge_log(found))
    assert "stated as accurate" in warning
    assert float(warning.partition("each other by ")[2].split()[0]) > 3.0


@pytest.mark.parametrize(("n_matches", "is_kept"), [(25, True), (120, False)])
def test_only_a_strong_pair_contradicts_a_log_by_its_rotation(n_matches, is_kept):
    """The rays meet under the logged poses, but the pair has found the other pose that fits them."""
    rng = np.random.default_rng(0)
    stated = PoseSigmas(np.full(3, 0.01), np.radians(np.full(3, 1.0)))
    first = MeasuredPose(np.eye(3), np.zeros(3), stated, stated)
    poses = {"a": first, "b": replace(first, centre=np.array([1.0, 0.0, 0.0]))}
    files = dict.fromkeys(poses, ImageFile("", ""))
    sigmas = dict.fromkeys(poses, LENS_SIGMAS)
    log = Flight(dict.fromkeys(poses), dict.fromkeys(poses, LENS), poses, lens_sigmas=sigmas, images=files)
    points = rng.uniform((-2.0, -2.0, 8.0), (3.0, 2.0, 12.0), (n_matches, 3))
    seen = (LENS.project(points - poses[name].centre) for name in "ba")
    link = fit_link(*ViewGraph.of(Work(), log).photos[::-1], *seen)
    # A tilt about the baseline, which the log is uncertain of, makes the rays miss by a few pixels.
    tilted = replace(poses["b"], rotation=Rotation.from_euler("x", 0.8, degrees=True).as_matrix())
    other_pose = replace(link, ref_from_src=Rotation.from_euler("z", 23.0, degrees=True).as_matrix())
    assert bool(find_explained_links([other_pose], replace(log, logged_poses=poses | {"b": tilted}))) == is_kept

"""Coarse poses from generated links and a faulty log, against the true poses."""

from dataclasses import replace
from itertools import combinations

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.pose_graph import fit_coarse_poses
from epitransfer.pipeline.ingest.orientation.rotation_averaging import chain_rotations
from tests.support.scenes.survey_orientation import HEIGHT_M, true_poses, with_turned_pixels

SIGMA_M, PHOTO = 0.5, 8


def stacked(poses):
    return CameraPose(np.array([pose.rotation for pose in poses]), np.array([pose.centre for pose in poses]))


POSES = list(true_poses().values())
TRUTH = stacked(POSES)
LOG = replace(TRUTH, centre=np.random.default_rng(4).normal(TRUTH.centre, 0.2))


def links_of(truth, noise_deg=0.3):
    """Links between all photos within 22 m."""
    rng, links, pixels = np.random.default_rng(5), [], np.empty((0, 2), np.float32)
    for src, ref in combinations(range(len(truth.centre)), 2):
        baseline = truth.rotation[ref].T @ (truth.centre[src] - truth.centre[ref])
        if (length_m := np.linalg.norm(baseline)) < 22.0:
            turn, swerve = Rotation.from_rotvec(rng.normal(0.0, noise_deg, (2, 3)), degrees=True).as_matrix()
            ref_from_src, direction = turn @ truth.rotation[ref].T @ truth.rotation[src], swerve @ baseline / length_m
            links.append(Link(ref, src, pixels, pixels, 100, ref_from_src, direction, length_m / HEIGHT_M))
    return links


def angles_deg(rotations, others):
    return np.degrees(Rotation.from_matrix(rotations @ others.swapaxes(1, 2)).magnitude())


def assert_true(poses, truth=TRUTH):
    assert angles_deg(poses.rotation, truth.rotation).max() < 1.0
    assert np.linalg.norm(poses.centre - truth.centre, axis=1).max() < 0.6


def test_exact_links_give_the_true_rotations_between_all_photos():
    links = links_of(TRUTH, 0.0)
    found = chain_rotations(np.array([(link.ref, link.src) for link in links]), links)
    assert angles_deg(found[0].T @ found, TRUTH.rotation[0].T @ TRUTH.rotation).max() < 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_wrong_links_turn_no_photo_even_if_they_are_the_strongest(seed):
    links, rng = links_of(TRUTH, 0.0), np.random.default_rng(seed)
    for row in rng.choice(len(links), len(links) // 12, replace=False):
        turn = Rotation.from_rotvec(rng.normal(0.0, 0.6, 3)).as_matrix()
        links[row] = replace(links[row], ref_from_src=turn @ links[row].ref_from_src, n_matches=500)
    assert_true(fit_coarse_poses(links, LOG, SIGMA_M).poses)


@pytest.mark.slow
@pytest.mark.parametrize(
    "logged",
    [
        pytest.param(TRUTH.rotation, id="right"),
        pytest.param(np.full_like(TRUTH.rotation, np.nan), id="missing"),
        pytest.param(Rotation.from_euler("z", 70.0, degrees=True).as_matrix() @ TRUTH.rotation, id="wrong yaw"),
        pytest.param(TRUTH.rotation @ Rotation.from_euler("x", 40.0, degrees=True).as_matrix(), id="wrong mount"),
    ],
)
def test_links_and_positions_give_the_poses_whatever_attitudes_are_logged(logged):
    found = fit_coarse_poses(links_of(TRUTH), replace(LOG, rotation=logged), SIGMA_M)
    assert_true(found.poses)
    assert found.fitting.all()
    assert not found.misplaced.any()
    assert found.n_contradicting == 0


@pytest.mark.slow
@pytest.mark.parametrize("quarters", [1, 2])
def test_a_turned_photo_gets_the_attitude_of_its_pixels(quarters):
    truth = stacked([with_turned_pixels(pose, quarters * (k == PHOTO)) for k, pose in enumerate(POSES)])
    assert_true(fit_coarse_poses(links_of(truth), LOG, SIGMA_M).poses, truth)


def test_links_improve_noisy_positions():
    noisy = replace(TRUTH, centre=np.random.default_rng(6).normal(TRUTH.centre, 1.0))
    found = fit_coarse_poses(links_of(TRUTH), noisy, 1.0)
    assert np.std(found.poses.centre - TRUTH.centre) < 0.5 * np.std(noisy.centre - TRUTH.centre)


@pytest.mark.slow
@pytest.mark.parametrize("off_m", [(60.0, -40.0, 0.0), (0.0, 0.0, 45.0), (3000.0, 0.0, 0.0)])
def test_a_misplaced_photo_is_named_and_put_back(off_m):
    centres = LOG.centre.copy()
    centres[PHOTO] += off_m
    links = links_of(TRUTH)
    found = fit_coarse_poses(links, replace(LOG, centre=centres), SIGMA_M)
    assert np.flatnonzero(found.misplaced).tolist() == [PHOTO]
    assert_true(found.poses)
    assert found.fitting.all()
    assert 0 < found.n_contradicting <= sum(PHOTO in (link.ref, link.src) for link in links)


def test_a_false_link_is_named_and_does_no_harm():
    links = links_of(TRUTH)
    turn = Rotation.from_euler("z", 60.0, degrees=True).as_matrix()
    links[20] = replace(links[20], ref_from_src=turn @ links[20].ref_from_src)
    found = fit_coarse_poses(links, LOG, SIGMA_M)
    assert np.flatnonzero(~found.fitting).tolist() == [20]
    assert_true(found.poses)


@pytest.mark.slow
def test_positions_of_other_photos_contradict_most_links():
    links, shuffled = links_of(TRUTH), np.random.default_rng(7).permutation(LOG.centre)
    assert fit_coarse_poses(links, replace(LOG, centre=shuffled), SIGMA_M).n_contradicting > len(links) / 2

"""Datum and shape of small networks, against a dense S-transformation and against repeated adjustments."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import pose_covariances_from_table
from epitransfer.pipeline.core.geometry.datum import DatumCovariance
from epitransfer.pipeline.core.geometry.poses import LogOffsets
from epitransfer.pipeline.refine.flight import datum_fit
from epitransfer.pipeline.refine.flight.bundle_adjustment import logged_flight
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.flight.refined_flight import covisible_pairs
from epitransfer.pipeline.refine.refined_poses import covariances_table
from tests.support.truth.error_parts import list_moves
from tests.support.truth.networks import Network


def split_densely(ground, errors):
    """The covariance (7, 7) of the datum, and the sigmas (m,) of the heights without it."""
    count = len(ground.true_m)
    jacobian = np.zeros((count, 3, len(errors.index), 6))
    for k in range(3):
        jacobian[np.arange(count), :, ground.sources[:, k]] = ground.jacobian[:, :, 6 * k : 6 * k + 6]
    jacobian = jacobian.reshape(3 * count, -1)
    whole = errors.of_frames(list(errors.index))
    moves = list_moves(ground.true_m + ground.off_m - errors.datum.centre).reshape(-1, 7)
    of_datum = np.linalg.pinv(moves) @ jacobian
    of_shape = (jacobian - moves @ of_datum)[2::3]
    return of_datum @ whole @ of_datum.T, np.sqrt(np.sum(of_shape @ whole * of_shape, axis=1))


@pytest.mark.costly
@pytest.mark.parametrize("is_adjusted", [True, False])
def test_the_parts_are_those_of_the_dense_covariance(monkeypatch, is_adjusted):
    monkeypatch.setattr(datum_fit, "_LOOSE", 1e3)
    monkeypatch.setattr(datum_fit, "_LOGGED_PAIRS", 1000)
    network = Network.draw(0, has_exact_lens=False)
    if is_adjusted:
        flight = network.adjust(scale_sigma=0.02, tilt_sigma_rad=0.05)
    else:
        flight = logged_flight(network.log, covisible_pairs(network.log))
        flight = replace(flight, errors=datum_fit.with_logged_datum(network.log, network.tracks, flight.errors)[0])
    flight = replace(flight, errors=pose_covariances_from_table(covariances_table(flight.errors)))
    ground = network.map_ground(flight)
    covariance, shape_m = split_densely(ground, flight.errors)
    scale = np.sqrt(np.outer(np.diag(covariance), np.diag(covariance)))
    np.testing.assert_allclose(flight.errors.datum.covariance / scale, covariance / scale, atol=0.03)
    np.testing.assert_allclose(ground.shape_m, shape_m, rtol=0.03)


@pytest.mark.slow
def test_the_parts_scatter_as_predicted():
    options = replace(DEFAULT_OPTIONS, other_match_weight=False, other_height_drift_m=0.0)
    # The drawn gimbal neither drifts nor leans.
    options = replace(options, tilt_drift_deg=0.0, horizon_deg=0.0, tilt_per_noise=0.0)
    of_datum, of_shape = [], []
    for seed in range(30):
        network = Network.draw(seed, photos=3, site=0)
        # Unless a log says otherwise, a part of its sigma counts as a delay. These draws have none.
        exact = LogOffsets(np.zeros(3), 0.0, 0.0, 0.0)
        poses = {name: replace(pose, offsets=exact) for name, pose in network.log.logged_poses.items()}
        flight = network.adjust(replace(network.log, logged_poses=poses), options=options)
        ground, datum = network.map_ground(flight), flight.errors.datum
        true_m, found_m = (some - datum.centre for some in (ground.true_m, ground.true_m + ground.off_m))
        linear = np.linalg.lstsq(list_moves(found_m).reshape(-1, 7), ground.off_m.ravel())[0]
        of_datum.append(linear / np.sqrt(np.diag(datum.covariance)))
        true_m, found_m = (some - some.mean(axis=0) for some in (true_m, found_m))
        turned_m = Rotation.align_vectors(found_m, true_m)[0].apply(true_m) * found_m.std() / true_m.std()
        of_shape.append((found_m - turned_m)[:, 2] / ground.shape_m)
    assert np.sqrt(np.mean(np.square(of_datum), axis=0)) == pytest.approx(np.ones(7), abs=0.45)
    assert 0.6 < np.mean(np.abs(of_datum) < 1.0) < 0.8
    assert np.sqrt(np.mean(np.square(np.concatenate(of_shape)))) == pytest.approx(1.0, abs=0.15)


@pytest.mark.parametrize("mirror", [1.0, -1.0])
def test_a_datum_moves_a_place_alike_on_other_axes(mirror):
    rng = np.random.default_rng(0)
    factor, arm_m = rng.normal(size=(7, 7)), rng.normal(size=(1, 3))
    jacobian = 1.3 * Rotation.from_rotvec([0.0, 0.0, 0.7]).as_matrix() * (mirror, 1.0, 1.0)
    datum = DatumCovariance(np.zeros(3), factor @ factor.T)
    before, after = jacobian @ list_moves(arm_m)[0], list_moves(arm_m @ jacobian.T)[0]
    converted = datum.convert(np.zeros(3), jacobian).covariance
    np.testing.assert_allclose(after @ converted @ after.T, before @ datum.covariance @ before.T)

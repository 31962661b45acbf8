"""A flight checks its own lens model and sigmas."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.lens_residual import residual_terms
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.control_path import weigh_control
from epitransfer.pipeline.refine.flight.refined_flight import covisible_pairs
from epitransfer.pipeline.refine.flight.survey_checks import checkpoint_errors, warn_of_checkpoints
from tests.support.shortcuts import refine_flight
from tests.support.truth.flight_errors import TRUE, redraw, relief, seen_by

CENTRE = np.array([799.5, 599.5])
PIXELS = np.random.default_rng(0).uniform(0.0, 2.0 * CENTRE, (20_000, 2))


@pytest.fixture(scope="module")
def drawn():
    return redraw(1, frames=8, per_pair=100)


def refined(drawn, move=lambda _, pixels: pixels, **options):
    matches = [
        replace(one, ref_px=move(one.pair.ref, one.ref_px), src_px=move(one.pair.src, one.src_px))
        for one in drawn.matches
    ]
    tracks = [TrackShard.of(tracks_by_ref(matches, drawn.log.logged_poses))]
    return refine_flight(drawn.log, tracks, covisible_pairs(drawn.log), **options)


def control_points(drawn, error_m):
    rng, points, velocities = np.random.default_rng(3), [], drawn.log.velocities()
    for number, place in enumerate(rng.uniform((0.0, 0.0), (22.0, 35.0), (8, 1, 2))):
        true = np.column_stack([place, relief(place)])
        seen = {name: seen_by(pose, velocities[name], true)[0] for name, pose in drawn.truth.items()}
        seen = {name: pixel + rng.normal(size=2) for name, pixel in seen.items() if TRUE.contains(pixel)}
        surveyed = true[0] + error_m * rng.normal(size=3)
        points.append(GroundControlPoint(str(number), surveyed, 0.02, tuple(seen), np.array([*seen.values()])))
    return points


def test_residual_terms_hold_nothing_that_the_lens_model_can_describe():
    plain = replace(TRUE, distortion=(), cx=CENTRE[0], cy=CENTRE[1])
    x, y, _ = plain.rays(PIXELS).T
    r2, zero, one = x * x + y * y, np.zeros_like(x), np.ones_like(x)
    # The derivatives of Brown's model by fx, fy, cx, cy, k1, k2, k3, p1 and p2.
    radial = [(x * r2**power, y * r2**power) for power in (1, 2, 3)]
    tangential = [(2.0 * x * y, r2 + 2.0 * y * y), (r2 + 2.0 * x * x, 2.0 * x * y)]
    usual = np.array([(x, zero), (zero, y), (one, zero), (zero, one), *radial, *tangential]).T.reshape(-1, 9)
    terms = residual_terms(PIXELS, 1600, 1200).reshape(-1, 16)
    explained = usual @ np.linalg.lstsq(usual, terms, rcond=None)[0]
    assert np.all(np.sum(explained**2, axis=0) < 0.02 * np.sum(terms**2, axis=0))


def test_residual_distortion_has_an_inverse_and_survives_resizing():
    camera = replace(TRUE, residual_distortion=(1e-4,) * 16)
    rays = camera.rays(PIXELS)
    assert np.sqrt(np.mean(np.sum((TRUE.project(rays) - PIXELS) ** 2, axis=1))) == pytest.approx(0.4, rel=0.1)
    np.testing.assert_allclose(camera.project(rays), PIXELS, atol=0.02)
    np.testing.assert_allclose(camera.resize(800, 600).rays((PIXELS + 0.5) / 2.0 - 0.5), rays, atol=1e-8)


@pytest.mark.slow
def test_residual_terms_describe_a_lens_that_needs_them(drawn):
    def bent(_, pixels):
        x, y = ((pixels - CENTRE) / 1000.0).T
        return pixels + 4.0 * np.column_stack([(x * x + y * y) ** 2, x * x])

    assert np.abs(refined(drawn).cameras["f00"].residual_distortion).max() < 2e-4
    flight, one = refined(drawn, bent), drawn.matches[-1]
    one = replace(one, ref_px=bent("", one.ref_px), src_px=bent("", one.src_px))
    without = {name: replace(camera, residual_distortion=()) for name, camera in flight.cameras.items()}
    assert (
        flight.pair(drawn.log, one).after.rms_px
        < 0.8 * replace(flight, cameras=without).pair(drawn.log, one).after.rms_px
    )


@pytest.mark.slow
def test_a_control_point_left_out_shows_its_own_error(drawn):
    points = control_points(drawn, 0.0)
    points[2] = replace(points[2], surveyed_m=points[2].surveyed_m + np.array([0.0, 0.0, 0.25]), sigma_vertical_m=0.2)
    flight = refined(drawn, control=points)
    assert flight.left_out[2].error_m == pytest.approx((0.0, 0.0, -0.25), abs=0.08)
    assert flight.left_out[2].sigma_m == pytest.approx((0.03, 0.03, 0.2), abs=0.015)
    assert flight.check.sigmas**2 <= 1.0 + 3.0 / np.sqrt(flight.check.count)


@pytest.mark.slow
def test_a_survey_that_is_worse_than_stated_makes_the_sigmas_grow(drawn):
    def adjust(log, **options):
        return refined(replace(drawn, log=log), **options)

    surveys = (control_points(drawn, error_m) for error_m in (0.02, 0.1))
    weighted = [weigh_control(adjust, drawn.log, points, None, SAME_DATUMS) for points in surveys]
    assert weighted[0].noise_m is None
    good, bad = (adjust(one.log, control=one.used) for one in weighted)
    assert bad.check.size == pytest.approx(0.1, rel=0.5)
    growth = np.diag(bad.errors.datum.covariance) / np.diag(good.errors.datum.covariance)
    # Heights and tilt owe much of their error to the marks.
    assert np.all(growth > (10.0, 10.0, 2.0, 2.0, 2.0, 10.0, 10.0))
    names = list(bad.errors.index)
    blocks, known = bad.errors.covariance_blocks(*np.indices((len(names),) * 2))
    assert known.all()
    assert np.linalg.eigvalsh(blocks.swapaxes(1, 2).reshape(6 * len(names), -1))[0] > 0.0


@pytest.mark.slow
def test_the_scale_of_a_trajectory_is_in_the_sigma_of_each_baseline(drawn):
    flight = refined(drawn, scale_sigma=0.1)
    baseline = drawn.truth["f03"].centre - drawn.truth["f02"].centre
    along = np.concatenate([np.zeros(3), -baseline, np.zeros(3), baseline]) / (baseline @ baseline)
    assert np.sqrt(along @ flight.errors.joint("f02", "f03") @ along) == pytest.approx(0.1, rel=0.05)


@pytest.mark.slow
def test_a_far_checkpoint_is_measured_and_named(drawn):
    points = control_points(drawn, 0.0)
    flight = refined(drawn, control=points[:4])
    assert warn_of_checkpoints(points[4:], drawn.log, flight) == []
    points[5] = replace(points[5], name="CHK-gate", surveyed_m=points[5].surveyed_m + 2.0)
    (error,) = checkpoint_errors(points[5:6], drawn.log, flight)
    assert error.error_m == pytest.approx([-2.0] * 3, abs=0.15)
    assert "count: CHK-gate (3." in warn_of_checkpoints(points[4:], drawn.log, flight)[0]

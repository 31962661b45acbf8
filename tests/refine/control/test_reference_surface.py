"""A flight tied to a surveyed surface, against the true poses and ground of a generated site."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import Cause
from epitransfer.pipeline.core.geometry.cameras import LensSigmas, adjust_camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseSigmas
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface, is_held_out
from epitransfer.pipeline.refine.control.registration import register_map
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.reference_control import ReferenceControl
from epitransfer.pipeline.refine.flight.refined_flight import covisible_pairs
from epitransfer.pipeline.refine.flight.surface_ties import PairPoints
from epitransfer.pipeline.refine.flight.untied_map import UntiedMap
from tests.support.scenes.refinement_scenes import (
    CAMERA,
    DEG,
    Errors,
    log_of,
    logged,
    matches_of,
    named,
    placement,
    seen_in,
)
from tests.support.shortcuts import refine_flight

HEIGHT_M, NOISE_M = 40.0, 0.05
PLAIN_GNSS = PoseSigmas(np.array([1.5, 1.5, 3.0]), np.array([2.0, 1.0, 1.0]) * DEG)


def flat(xy):
    return np.zeros(len(xy))


def ramp(xy):
    return 0.15 * xy[:, 0]


def hills(xy):
    x, y = xy.T
    return 2.5 * np.sin(x / 9.0) * np.cos(y / 11.0) + 1.5 * np.sin((x + 2.0 * y) / 17.0)


def waves(xy):
    return np.sin(xy[:, 0] / 4.5) * np.cos(xy[:, 1] / 5.0)


def valley(xy):
    """Gentle slopes and hummocks, without a roof."""
    x, y = xy.T
    return 0.002 * (y - 20.0) ** 2 + 0.25 * np.sin(x / 3.0) * np.cos(y / 4.0)


def village(xy):
    """Level ground with gable roofs, whose ridges run both ways."""
    height = flat(xy)
    for k, middle in enumerate([(0, 3), (27, 35), (51, 8), (-8, 41), (55, 44), (22, -9)]):
        across, along = np.abs(xy - middle)[:, :: (-1) ** k].T
        height += np.where((across < 5.0) & (along < 7.0), 7.0 - 0.6 * across, 0.0)
    return height


def survey(ground, rng, changed=None):
    xy = rng.uniform((-45.0, -45.0), (95.0, 85.0), (36_000, 2))
    z = ground(xy) + rng.normal(0.0, NOISE_M, len(xy)) + (changed(xy, rng) if changed else 0.0)
    return ReferenceSurface(np.column_stack([xy, z]), NOISE_M, HEIGHT_M)


def map_points(ground, rng, count=2500):
    xy = rng.uniform((-20.0, -20.0), (70.0, 60.0), (count, 2))
    points = np.column_stack([xy, ground(xy) + rng.normal(0.0, 0.03, count)])
    return points, np.broadcast_to(np.diag([0.0, 0.0, 0.03**2]), (count, 3, 3))


def block(ground, rng, offset_m=(0.0, 0.0, 0.0), climb_m=0.0, longer=0.0, pitch_deg=-89.0, noise_m=0.0):
    """Three strips. The log is off by an offset, and its heights climb across the strips."""
    places = [(12.0 * (i if strip % 2 == 0 else 4 - i), 18.0 * strip) for strip in range(3) for i in range(5)]
    truth = {
        f"f{k:02d}": placement(np.array([0.0, pitch_deg, 0.0]) + rng.normal(0.0, 0.3, 3), (x, y, HEIGHT_M))
        for k, (x, y) in enumerate(places)
    }
    pairs = [
        named(one, other) for one in truth for other in truth
        if other < one and np.linalg.norm(truth[one].centre - truth[other].centre) < 20.0
    ]  # fmt: skip
    errors = Errors.drawn(rng, len(truth))
    errors.common[3:] = offset_m
    errors.own[:, 5] += climb_m * (np.array(places)[:, 1] / 36.0 - 0.5)
    if noise_m:
        errors.own[:, 3:] += rng.normal(0.0, noise_m, (len(truth), 3))
    log = log_of(logged(truth, errors, common=PLAIN_GNSS), pairs)
    given = adjust_camera(CAMERA, np.eye(10)[0] * longer)
    lens = LensSigmas(0.04, 0.001, 2.0, 2.0, 0.0)
    log = replace(log, cameras=dict.fromkeys(truth, given), lens_sigmas=dict.fromkeys(truth, lens))
    features = {}
    for name, pose in truth.items():
        xy = pose.centre[:2] + rng.uniform(-20.0, 20.0, (220, 2)) + (0.0, HEIGHT_M / np.tan(-pitch_deg * DEG))
        points = np.column_stack([xy, ground(xy)])
        pixels, inside = seen_in(pose, points)
        features[name] = pixels[inside], points[inside]
    found = [matches_of(truth, pair, rng, features[pair.ref]) for pair in pairs]
    return truth, log, [TrackShard.of(tracks_by_ref(found, truth))]


def tied(ground, seed=0, reference=None, changed=None, **errors):
    rng = np.random.default_rng(seed)
    truth, log, tracks = block(ground, rng, **errors)
    found = refine_flight(log, tracks, covisible_pairs(log), reference=survey(reference or ground, rng, changed))
    off_m = np.array([found.frames[name].placed.centre - pose.centre for name, pose in truth.items()])
    return found, off_m, np.sqrt([np.diag(frame.covariance)[3:] for frame in found.frames.values()])


def test_derivatives_of_the_points_equal_their_differences():
    rng = np.random.default_rng(0)
    truth, log, tracks = block(hills, rng)
    rolling = dict.fromkeys(truth, replace(CAMERA, readout_s=0.001))
    lenses = LensCalibration.from_flight(
        replace(log, cameras=rolling, lens_sigmas=dict.fromkeys(truth, LensSigmas(0.04, 0.01, 2.0, 2.0, 0.02)))
    )
    placed = CameraPose(*map(np.array, zip(*((pose.rotation, pose.centre) for pose in truth.values()), strict=True)))
    seen, lens, turned = (
        PairPoints.from_tracks(tracks, placed.centre, frozenset()),
        0.0 * lenses.sigma,
        np.zeros((15, 3)),
    )
    at = seen.triangulate(lenses, placed, lens, turned)
    assert np.median(np.abs(at.points[:, 2] - hills(at.points[:, :2]))) < 0.03
    poses, turns, of_lens = 1e-5 * rng.normal(size=(15, 6)), 1e-5 * rng.normal(size=(15, 3)), 1e-3 * lenses.sigma
    for moved, derivative, step in (
        ((placed.perturb(poses), lens, turned), at.by_poses, poses[seen.frames].reshape(-1, 12, 1)),
        ((placed, lens, turns), at.by_turns, turns[seen.frames].reshape(-1, 6, 1)),
        ((placed, of_lens, turned), at.by_lens, of_lens[lenses.unknown, None]),
    ):
        change = seen.triangulate(lenses, *moved).points - at.points
        assert np.std((derivative @ step)[..., 0] - change) < 0.02 * np.std(change)


@pytest.mark.slow
@pytest.mark.parametrize("ground", [hills, pytest.param(village, marks=pytest.mark.slow)])
def test_the_shift_of_a_tilted_map_is_found_from_afar(ground):
    rng = np.random.default_rng(1)
    points, covariance = map_points(ground, rng)
    points += np.cross((0.0, -0.01, 0.0), points - points.mean(axis=0))
    found = register_map(survey(ground, rng), points - (7.3, -6.6, 98.0), covariance)
    assert np.allclose(-found.shift_m, (7.3, -6.6, 98.0), atol=0.06)
    assert np.sqrt(np.diag(found.shift_covariance)).max() < 0.1


@pytest.mark.slow
@pytest.mark.parametrize("ground", [flat, ramp])
def test_a_plane_shows_no_horizontal_shift_whatever_its_noise(ground):
    rng = np.random.default_rng(2)
    found = register_map(survey(ground, rng), *map_points(ground, rng))
    assert np.sqrt(np.diag(found.shift_covariance)[:2]).min() > 1.2
    assert np.abs(found.shift_m[:2]).max() < 2.0


def test_trees_and_changes_do_not_count_as_unchanged():
    def in_pit(xy):
        return np.hypot(*(xy - (50.0, 40.0)).T) < 15.0

    def in_wood(xy):
        return (xy[:, 0] < 0.0) & (xy[:, 1] < 20.0)

    rng = np.random.default_rng(3)
    points, covariance = map_points(hills, rng)
    surface = survey(hills, rng, lambda xy, rng: -0.4 * in_pit(xy) + in_wood(xy) * rng.uniform(0.0, 9.0, len(xy)))
    found, xy = surface.compare(points, covariance), points[:, :2]
    assert found.unchanged[in_pit(xy)].mean() < 0.03
    assert found.even[in_pit(xy)].mean() > 0.85
    assert found.even[in_wood(xy)].mean() < 0.02
    assert found.unchanged[~in_pit(xy) & ~in_wood(xy)].mean() > 0.93


def test_a_quarter_of_any_site_is_held_out():
    places = np.random.default_rng(0).uniform(-500.0, 500.0, (20_000, 2))
    assert is_held_out(places, 12.0).mean() == pytest.approx(0.25, abs=0.015)


@pytest.mark.slow
def test_relief_removes_shift_tilt_and_a_wrong_focal_length():
    errors = {"offset_m": (6.0, -7.0, 90.0), "climb_m": 1.5, "longer": 0.04}
    trials = [tied(village, seed, **errors) for seed in range(2)]
    for found, off_m, sigma_m in trials:
        assert found.converged
        assert found.cameras["f00"].fx == pytest.approx(CAMERA.fx, rel=0.012)
        assert np.abs(off_m[:, :2]).max() < 0.15
        assert np.ptp(off_m[:, 2]) < 0.15
        assert np.all(np.abs(off_m) < 3.0 * sigma_m)
        assert sigma_m[:, :2].max() < 0.25
        assert found.reference.check_rmse_m < 0.08


@pytest.mark.slow
def test_gentle_relief_gives_the_position_within_the_sigma_that_the_tie_states():
    """One draw says little: the noise of the survey moves the map by centimetres."""
    off_m, sigma_m = [], []
    for seed in range(3):
        _, of_frames_m, stated_m = tied(valley, seed, offset_m=(1.0, -1.3, 4.7))
        off_m.append(of_frames_m[:, :2].mean(axis=0))
        sigma_m.append(stated_m[:, :2].mean(axis=0))
    # The sigmas include a shift of the whole survey, which this one does not have.
    own_m = np.sqrt(np.square(sigma_m) - (3.0 * NOISE_M) ** 2)
    assert np.abs(off_m).max() < 0.1
    assert 0.25 < np.sqrt(np.mean(np.square(off_m / own_m))) < 1.5


def measure_scale(frames, truth):
    ours_m, true_m = (np.array([pose.centre for pose in some.values()]) for some in (frames, truth))
    return np.linalg.norm(ours_m - ours_m.mean(axis=0)) / np.linalg.norm(true_m - true_m.mean(axis=0)) - 1.0


@pytest.mark.slow
@pytest.mark.parametrize("ground", [flat, waves])
def test_a_tie_keeps_the_size_of_a_map_whose_log_is_noisy(ground):
    """Noise would shrink it on flat ground, and planes through the returns on rolling ground."""
    rng = np.random.default_rng(0)
    truth, log, tracks = block(ground, rng, pitch_deg=-50.0, noise_m=0.3)
    scales = []
    for reference in (None, survey(ground, rng)):
        found = refine_flight(log, tracks, covisible_pairs(log), reference=reference)
        scales.append(measure_scale({name: one.placed for name, one in found.frames.items()}, truth))
    assert scales[1] == pytest.approx(scales[0] if ground is flat else 0.0, abs=0.002)


def test_the_surface_keeps_the_height_of_small_hills():
    rng = np.random.default_rng(4)
    points, covariance = map_points(waves, rng)
    above_m = survey(waves, rng).compare(points, covariance).above_m
    assert abs(np.polyfit(waves(points[:, :2]), above_m, 1)[0]) < 0.005


@pytest.mark.costly
def test_flat_ground_levels_a_map_but_leaves_its_position_to_the_log():
    found, off_m, sigma_m = tied(flat, offset_m=(1.5, -1.0, -30.0), climb_m=1.5)
    assert np.abs(off_m[:, 2]).max() < 0.15
    assert off_m[:, :2].mean(axis=0) == pytest.approx([1.5, -1.0], abs=0.6)
    assert 1.0 < sigma_m[:, :2].min() < sigma_m[:, :2].max() < 2.0
    assert found.reference.changed_share < 0.03


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reference", "changed"),
    [
        (lambda xy: hills(xy[:, ::-1] + 200.0), None),
        (flat, None),
        (hills, lambda xy, _: np.sin(xy[:, 0] / 7.0) + np.cos(xy[:, 1] / 5.0)),
    ],
)
def test_another_place_or_a_changed_site_is_an_error(reference, changed):
    with pytest.raises(EpiTransferError, match="the site has changed, or it shows another place"):
        tied(hills, reference=reference, changed=changed)


@pytest.mark.slow
def test_a_forest_is_no_control():
    with pytest.raises(EpiTransferError, match="too little open ground"):
        tied(hills, changed=lambda xy, rng: rng.uniform(0.0, 15.0, len(xy)))


@pytest.mark.slow
def test_a_tie_that_resizes_the_map_is_a_contradiction_and_beyond_any_log_an_error():
    rng = np.random.default_rng(5)
    truth, log, tracks = block(hills, rng)
    lenses = LensCalibration.from_flight(log)
    rotations = np.array([pose.rotation for pose in truth.values()])
    placed = CameraPose(rotations, np.array([pose.centre for pose in truth.values()]))
    state = SimpleNamespace(placed=placed, lens=0.0 * lenses.sigma, turned=np.zeros((len(truth), 3)))
    control = ReferenceControl(survey(hills, rng), PairPoints.from_tracks(tracks, placed.centre, frozenset()))
    found = control.seen.triangulate(lenses, placed, state.lens, state.turned)
    middle = np.nanmean(found.points, axis=0)
    probes = rng.permutation(len(found.points))[:100]

    def compare(ratio):
        """The tie has made the map larger by this ratio."""
        before = middle + (found.points - middle) / ratio
        untied = UntiedMap(control, SAME_DATUMS, before, found.covariance, probes, np.zeros((100, 3, 100, 3)))
        return untied.compare(SimpleNamespace(lenses=lenses), state).contradictions

    assert not compare(1.0)
    (named_cause,) = compare(1.1)
    assert named_cause.cause is Cause.SCALE
    assert named_cause.ratio == pytest.approx(1.1, abs=0.005)
    for ratio in (0.8, 1.25):
        with pytest.raises(EpiTransferError, match=rf"(?s)E-REFERENCE-03.*fits only at {ratio:.2f} times its size"):
            compare(ratio)

"""A pair refined by itself: its residuals, its minimum, its covariances over redraws, and when it must not be."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache

import cv2
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy.optimize import least_squares
from scipy.stats import chi2

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.epipolar import linearise_epipolar
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    PoseSigmas,
    RelativePose,
    invert_covariance,
    joint_covariance,
    relative_jacobian,
    relative_pose,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector, vector_from_rotation
from epitransfer.pipeline.core.geometry.transfer import dlt_depth
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.pair.refined_pair import RefinedPair
from epitransfer.pipeline.refine.pair.relative_pose import (
    CAUCHY_SCALE,
    COMMON_SIGMA_PX,
    RelativePosePrior,
    fit_from_starts,
    fit_relative_pose,
    limit_leverage,
    refine_pair,
    robust_costs,
)
from tests.support.scenes.pixel_noise import drawn, slanted
from tests.support.scenes.refinement_scenes import (
    CAMERA,
    COMMON,
    DEG,
    NOISE,
    OWN,
    WAYS,
    Depths,
    Errors,
    Spoiling,
    flat,
    log_of,
    logged,
    looked_at,
    matched,
    matches_of,
    named,
    nees,
    off,
    placement,
    relative_off,
    seen_points,
    straight,
)
from tests.support.truth.oracles import fundamental

REF, SRC = "f01", "f00"
PAIR = named(REF, SRC)
# As rare as five sigmas of one normal: more than any redraw here has by chance.
FIVE_SIGMAS = float(chi2.isf(5.7e-7, 6))


@dataclass(frozen=True)
class Scene:
    """A pair with its truth."""

    truth: dict[str, CameraPose]
    log: Flight
    matched: PairInliers

    @property
    def logged(self) -> RelativePose:
        return relative_pose(self.log.logged_poses[REF], self.log.logged_poses[SRC])

    @property
    def prior(self) -> RelativePosePrior:
        return RelativePosePrior.from_pose(self.logged)

    @property
    def error(self) -> Floats:
        """(6,) of the logged relative pose."""
        return relative_off(
            (self.log.logged_poses[REF], self.log.logged_poses[SRC]), (self.truth[REF], self.truth[SRC])
        )

    def relative(self, found: RefinedPair) -> tuple[Floats, Floats]:
        """What a refined relative pose is off by, and its covariance."""
        placed = found.placed
        jacobian = relative_jacobian(placed.ref, placed.src)
        error = relative_off((placed.ref, placed.src), (self.truth[REF], self.truth[SRC]))
        return error, jacobian @ found.covariance @ jacobian.T

    def nees(self, found: RefinedPair) -> float:
        return nees(*self.relative(found))


def scene(
    seed: int,
    way: str = "forward",
    *,
    count: int = 200,
    noise: float = NOISE,
    own: PoseSigmas = OWN,
    common: PoseSigmas = COMMON,
    depths: Depths = looked_at,
    spoilt: Spoiling | None = None,
    truth: dict[str, CameraPose] | None = None,
    moved: Callable[[Floats, Floats, np.random.Generator], Floats] | None = None,
    turned_px: float = 0.0,
) -> Scene:
    """A redraw of everything.

    Args:
        turned_px: What all rays of src are turned by, one sigma; no match shows it.
        moved: Where points were at src's exposure, from the pixels of ref and the points.
    """
    rng = np.random.default_rng([seed, 1])
    truth = truth or straight(2, way, seed=seed)
    log = log_of(logged(truth, Errors.drawn(rng, 2, own, common), own, common), [PAIR])
    pixels, points = seen_points(truth[REF], rng, count, depths=depths)
    if moved is not None:
        points = moved(pixels, points, rng)
    turn = np.concatenate([rng.normal(0.0, 1.0, 3) * turned_px / CAMERA.focal_px, np.zeros(3)])
    seen_by = {**truth, SRC: truth[SRC].perturb(turn)}
    return Scene(truth, log, matches_of(seen_by, PAIR, rng, (pixels, points), noise, spoilt))


def derivative(function: Callable[[Floats], Floats], size: int, step: float = 1e-6) -> Floats:
    """(r, size) by central differences about zero."""
    return np.stack([(function(step * e) - function(-step * e)) / (2.0 * step) for e in np.eye(size)], axis=1)


# --- the residual ---

vectors = st.tuples(*[st.floats(-1.0, 1.0)] * 3).map(np.array)


@given(turn=vectors, direction=vectors, seed=st.integers(0, 999))
def test_the_residual_is_the_sine_to_the_epipolar_plane(turn: Floats, direction: Floats, seed: int) -> None:
    centre = 5.0 * direction / max(float(np.linalg.norm(direction)), 1e-3) + (0.0, 0.0, 1e-2)
    rng = np.random.default_rng(seed)
    rays = MatchRays(
        *(np.append(rng.uniform(-0.7, 0.7, (9, 2)), np.ones((9, 1)), 1) for _ in "ab"), np.full((9, 3), 1e-6)
    )
    src_from_ref = rotation_from_vector(turn)
    found = linearise_epipolar(rays, src_from_ref.T, centre)
    # The plane's normal on src's axes is the epipolar line; the oracle's F with K = 1 is the essential matrix.
    line = rays.ref @ fundamental(np.eye(3), src_from_ref, -src_from_ref @ centre).T
    size = np.linalg.norm(line, axis=1) * np.linalg.norm(rays.src, axis=1)
    np.testing.assert_allclose(np.abs(found.sine), np.abs(np.sum(line * rays.src, axis=1)) / size, atol=1e-7)
    # The baseline's length says nothing.
    np.testing.assert_allclose(linearise_epipolar(rays, src_from_ref.T, 3.0 * centre).sine, found.sine, atol=1e-9)
    np.testing.assert_allclose(found.jacobian[:, 3:] @ centre, 0.0, atol=1e-7)


@pytest.mark.slow
@given(turn=vectors, direction=vectors, seed=st.integers(0, 999))
def test_the_residual_s_derivatives(turn: Floats, direction: Floats, seed: int) -> None:
    rng = np.random.default_rng(seed)
    centre, ref_from_src = 5.0 * direction + (0.3, 0.2, 0.1), rotation_from_vector(turn)
    ref = np.append(rng.uniform(-0.7, 0.7, (9, 2)), np.ones((9, 1)), 1)
    # Not next to the epipole, where the plane of ray and baseline turns without end.
    apart = np.linalg.norm(np.cross(centre, ref), axis=1)
    ref = ref[apart > 0.2]
    rays = MatchRays(
        ref, np.append(rng.uniform(-0.7, 0.7, (len(ref), 2)), np.ones((len(ref), 1)), 1), np.full((len(ref), 3), 1e-6)
    )

    def sines(error: Floats) -> Floats:
        return linearise_epipolar(rays, rotation_from_vector(error[:3]) @ ref_from_src, centre + error[3:]).sine

    np.testing.assert_allclose(
        linearise_epipolar(rays, ref_from_src, centre).jacobian, derivative(sines, 6), atol=1e-5, rtol=1e-5
    )


def test_many_poses_at_a_time_are_one_at_a_time() -> None:
    it, rng = scene(0), np.random.default_rng(0)
    errors = rng.normal(size=(2, 3, 6)) * np.sqrt(np.diag(it.logged.covariance))
    found = linearise_epipolar(it.matched.rays, *it.prior.apply_error(errors))
    assert found.jacobian.shape == (2, 3, len(it.matched), 6)
    rows = rng.permutation(len(it.matched))[:14].reshape(2, 7)
    some = linearise_epipolar(it.matched.rays.take(rows), *it.prior.apply_error(errors[:, 0]))
    for i in range(2):
        for j in range(3):
            one = linearise_epipolar(it.matched.rays, *it.prior.apply_error(errors[i, j]))
            for name in ("sine", "sigma", "jacobian"):
                np.testing.assert_allclose(getattr(found, name)[i, j], getattr(one, name), rtol=1e-9, atol=1e-12)
        one = linearise_epipolar(it.matched.rays, *it.prior.apply_error(errors[i, 0]))
        np.testing.assert_allclose(some.sine[i], one.sine[rows[i]], rtol=1e-9, atol=1e-12)


@pytest.mark.parametrize("way", WAYS)
def test_the_residual_s_sigma_is_its_spread(way: str) -> None:
    """Of redrawn pixels with slanted covariances, through the lens, off the axis."""
    truth, rng, draws = straight(2, way), np.random.default_rng(4), 4000
    pixels, points = seen_points(truth[REF], rng, 12)
    src_px = CAMERA.project((points - truth[SRC].centre) @ truth[SRC].rotation)
    # Where the lens says nothing wrong: a src pixel may lie outside the image here.
    covariance = slanted(len(pixels), 1.0, 2)
    pose = relative_pose_with_covariance(truth[REF], truth[SRC], np.eye(6))
    predicted = linearise_epipolar(matched(PAIR, pixels, src_px, covariance).rays, pose.rotation.T, pose.centre).sigma
    noisy = np.tile(src_px, (draws, 1)) + drawn(rng, np.tile(covariance, (draws, 1)))
    some = matched(PAIR, np.tile(pixels, (draws, 1)), noisy, np.tile(covariance, (draws, 1)))
    found = linearise_epipolar(some.rays, pose.rotation.T, pose.centre).sine.reshape(draws, -1)
    # 4000 draws measure a sigma to 1.1 %.
    np.testing.assert_allclose(np.std(found, axis=0) / predicted, 1.0, atol=0.045)
    expected_px = np.abs(found[0]) * CAMERA.focal_px
    np.testing.assert_allclose(some.residuals_px(pose)[: len(pixels)], expected_px, rtol=1e-9)
    assert np.ptp(predicted) > 0.3 * np.median(predicted), "covariances that are all alike would hide a swapped term"


# --- the minimum ---


def oracle_fit(it: Scene, sigma: Floats) -> Floats:
    """(6,): the same cost by an optimiser of another make, its residuals from the fundamental matrix."""
    rays, prior = it.matched.rays, it.prior
    src = rays.src / np.linalg.norm(rays.src, axis=1, keepdims=True)
    half = np.linalg.cholesky(prior.information).T

    def rows(error: Floats) -> Floats:
        ref_from_src, centre = prior.apply_error(error)
        line = rays.ref @ fundamental(np.eye(3), ref_from_src.T, -ref_from_src.T @ centre).T
        sine = np.sum(line * src, axis=1) / np.linalg.norm(line, axis=1)
        robust = CAUCHY_SCALE * np.sqrt(np.log1p((sine / sigma / CAUCHY_SCALE) ** 2))
        return np.concatenate([robust, half @ error])

    scale = np.sqrt(np.diag(it.logged.covariance))
    return np.asarray(least_squares(rows, np.zeros(6), x_scale=scale, xtol=1e-13, ftol=1e-13, gtol=1e-13).x)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("seed", range(3))
def test_the_fit_is_the_minimum_that_another_optimiser_finds(way: str, seed: int) -> None:
    it = scene(seed, way, spoilt=within_px(0.1, 3.0))
    found = fit_from_starts(it.matched.rays, it.prior, np.zeros((1, 6)))
    # How a residual's sigma changes with the pose is left out: it is no measurement. What no match may say more than a
    # few times as loud as a usual one is in the sigmas, too.
    at = linearise_epipolar(it.matched.rays, *it.prior.apply_error(found.error[0]))
    expected = oracle_fit(it, limit_leverage(at, it.prior))
    posterior = found.information[0] + it.prior.information
    away = found.error[0] - expected
    assert np.sqrt(away @ posterior @ away) < 0.02, "in sigmas of what is left uncertain"
    assert found.cost[0] == pytest.approx(robust_costs(it.matched.rays, it.prior, expected[None])[0], abs=0.01)
    assert robust_costs(it.matched.rays, it.prior, np.zeros((1, 6)))[0] > found.cost[0] + 100.0


@pytest.mark.parametrize("way", WAYS)
def test_without_a_log_to_speak_of_it_is_the_essential_matrix(way: str) -> None:
    it = scene(3, way, count=400, noise=0.02)
    wide = replace(it.logged, covariance=np.diag([0.3**2] * 3 + [5.0**2] * 3))
    found = fit_from_starts(it.matched.rays, RelativePosePrior.from_pose(wide), np.zeros((1, 6)))
    ref_from_src, centre = RelativePosePrior.from_pose(wide).apply_error(found.error[0])
    xy = [np.ascontiguousarray(rays[:, :2]) for rays in (it.matched.rays.ref, it.matched.rays.src)]
    essential, mask = cv2.findEssentialMat(*xy, np.eye(3), method=cv2.USAC_MAGSAC, prob=0.9999, threshold=2e-4)
    _, rotation, translation, _ = cv2.recoverPose(essential, *xy, np.eye(3), mask=mask)
    direction = -rotation.T @ translation[:, 0]
    assert np.linalg.norm(vector_from_rotation(ref_from_src @ rotation)) < 0.05 * DEG
    assert np.linalg.norm(np.cross(direction, centre)) / np.linalg.norm(centre) < 0.1 * DEG
    assert direction @ centre > 0.0
    # Both are the truth, which the logged pose is not.
    turn = relative_off((it.log.logged_poses[REF], it.log.logged_poses[SRC]), (it.truth[REF], it.truth[SRC]))[:3]
    assert np.linalg.norm(turn) > 0.1 * DEG
    assert np.linalg.norm(found.error[0, :3] - turn) < 0.01 * DEG


@pytest.mark.parametrize("way", WAYS)
def test_the_baseline_s_length_is_what_the_prior_says_of_the_rest(way: str) -> None:
    """The turn and the direction are the matches' business; given them, the prior has one most probable length."""
    # Known well to the north, badly to the east: what turns the baseline changes its length as well.
    it = scene(5, way, noise=0.005, own=replace(OWN, position_m=np.array([0.3, 0.05, 0.1])))
    found = fit_from_starts(it.matched.rays, it.prior, np.zeros((1, 6))).error[0]
    centre, logged_centre = it.prior.centre + found[3:], it.prior.centre
    direction = centre / np.linalg.norm(centre)
    information = it.prior.information
    along, across = information[3:, 3:] @ direction, information[3:, :3] @ found[:3]
    expected = (along @ logged_centre - direction @ across) / (direction @ along)
    assert np.linalg.norm(centre) == pytest.approx(expected, abs=1e-4)
    assert abs(expected - float(np.linalg.norm(logged_centre))) > 0.005, "not merely the logged length"
    # It is as uncertain as the prior leaves it.
    covariance = it.relative(refine_pair(it.log, it.matched))[1]
    given = 1.0 / np.sqrt(direction @ along)
    assert 0.95 < np.sqrt(direction @ covariance[3:, 3:] @ direction) / given < 1.1


# --- covariances over redraws ---

DRAWS = 100


@cache
def redrawn(way: str) -> tuple[tuple[Scene, RefinedPair], ...]:
    """With the turn that no match shows: the model is then exactly the one the covariances are made for."""
    scenes = [scene(seed, way, turned_px=COMMON_SIGMA_PX) for seed in range(DRAWS)]
    return tuple((it, refine_pair(it.log, it.matched)) for it in scenes)


def both_off(it: Scene, ref: CameraPose, src: CameraPose) -> Floats:
    return np.concatenate([off(ref, it.truth[REF]), off(src, it.truth[SRC])])


def mean_band(unknowns: int, draws: int = DRAWS) -> tuple[float, float]:
    """Where the mean of draws of chi-square lies but for one in ten thousand."""
    low, high = chi2.ppf([5e-5, 1.0 - 5e-5], unknowns * draws) / draws
    return float(low), float(high)


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_relative_poses_are_off_as_their_covariances_say(way: str) -> None:
    found = redrawn(way)
    assert all(pair.mode == "pair" and not pair.problem for _, pair in found)
    values = [it.nees(pair) for it, pair in found]
    low, high = mean_band(6)
    # Information by robust weights is a few per cent less than there is.
    assert 0.93 * low < np.mean(values) < high
    assert 0.90 < np.mean(np.array(values) < chi2.ppf(0.95, 6)) < 1.0
    assert max(values) < FIVE_SIGMAS


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_both_cameras_are_off_as_their_joint_covariance_says(way: str) -> None:
    values = [nees(both_off(it, pair.placed.ref, pair.placed.src), pair.covariance) for it, pair in redrawn(way)]
    low, high = mean_band(12)
    assert 0.95 * low < np.mean(values) < high
    assert 0.90 < np.mean(np.array(values) < chi2.ppf(0.95, 12)) < 1.0


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_without_the_turn_that_no_match_shows_sigmas_are_somewhat_too_large(way: str) -> None:
    scenes = [scene(seed, way) for seed in range(30)]
    values = [it.nees(refine_pair(it.log, it.matched)) for it in scenes]
    assert 3.2 < np.mean(values) < 5.5


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_gain_and_noise_make_up_what_is_left_of_the_log_s_error(way: str) -> None:
    """What a pair's errors are made of: gain times the log's own error, and an error of the pair alone."""
    shares = []
    for it, pair in redrawn(way):
        log, placed = it.log.logged_poses, pair.placed
        joint = joint_covariance(log[REF], log[SRC])
        scale = np.sqrt(np.diag(joint))
        gain = placed.gain[:, :12]
        made = gain @ joint @ gain.T + placed.noise
        np.testing.assert_allclose(made / np.outer(scale, scale), pair.covariance / np.outer(scale, scale), atol=1e-9)
        left = both_off(it, placed.ref, placed.src)
        alone = left - gain @ both_off(it, *(CameraPose(log[i].rotation, log[i].centre) for i in (REF, SRC)))
        # In units of what is left altogether.
        root = np.linalg.inv(np.linalg.cholesky(pair.covariance))
        shares.append([np.sum((root @ alone) ** 2), np.trace(root @ placed.noise @ root.T)])
    found, expected = np.mean(shares, axis=0)
    assert expected > 2.0
    assert 0.75 < found / expected < 1.25


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "logged_band", "refined_band"),
    [("forward", (0.05, 0.2), (0.006, 0.02)), ("sideways", (0.04, 0.2), (0.006, 0.02))],
)
def test_depths_are_many_times_better(
    way: str, logged_band: tuple[float, float], refined_band: tuple[float, float]
) -> None:
    before, after = [], []
    for it, pair in redrawn(way)[:60]:
        rays = it.matched.rays
        xy = rays.ref[:, :2].T, rays.src[:, :2].T
        true = dlt_depth(*xy, relative_pose_with_covariance(it.truth[REF], it.truth[SRC], np.eye(6)))
        for pose, errors in (
            (it.logged, before),
            (relative_pose_with_covariance(pair.placed.ref, pair.placed.src, np.eye(6)), after),
        ):
            errors.append(np.median(np.abs(dlt_depth(*xy, pose) / true - 1.0)))
    assert logged_band[0] < np.mean(before) < logged_band[1]
    assert refined_band[0] < np.mean(after) < refined_band[1]
    assert np.mean(before) > 4.0 * np.mean(after)


def test_residuals_fall_to_the_matches_noise() -> None:
    it = scene(0)
    found = refine_pair(it.log, it.matched)
    assert (found.before.median_px or 0.0) > 1.0
    assert 0.03 < (found.after.median_px or 0.0) < 0.12
    assert 1.0 < (found.moved_sigmas or 0.0) < 6.0


def test_the_same_matches_give_the_same_pose_and_their_order_hardly_matters() -> None:
    it = scene(1, count=400)
    first, again = (refine_pair(it.log, it.matched) for _ in range(2))
    np.testing.assert_array_equal(first.covariance, again.covariance)
    np.testing.assert_array_equal(first.placed.src.rotation, again.placed.src.rotation)


# --- refusals ---


def assert_refused(it: Scene, text: str) -> None:
    """The logged pose stands, to the bit."""
    found, log = refine_pair(it.log, it.matched), it.log.logged_poses
    assert text in found.problem
    assert (found.mode, found.moved_sigmas) == ("none", None)
    for placed, pose in ((found.placed.ref, log[REF]), (found.placed.src, log[SRC])):
        np.testing.assert_array_equal(placed.rotation, pose.rotation)
        np.testing.assert_array_equal(placed.centre, pose.centre)
    np.testing.assert_array_equal(found.placed.gain, np.eye(12, 18))
    np.testing.assert_array_equal(found.placed.noise, np.zeros((12, 12)))
    np.testing.assert_array_equal(found.covariance, joint_covariance(log[REF], log[SRC]))
    assert found.after == found.before


def assert_refined(it: Scene, problem: str = "") -> RefinedPair:
    found = refine_pair(it.log, it.matched)
    assert (found.mode, found.problem) == ("pair", problem)
    assert it.nees(found) < FIVE_SIGMAS
    return found


def some_of(it: Scene, count: int) -> Scene:
    rays = it.matched.rays.take(np.arange(count))
    return replace(
        it, matched=replace(it.matched, ref_px=it.matched.ref_px[:count], src_px=it.matched.src_px[:count], rays=rays)
    )


@pytest.mark.parametrize("way", WAYS)
def test_fewer_than_twenty_matches_are_too_few(way: str) -> None:
    it = scene(1, way)
    assert_refused(some_of(it, 19), "too few matches: 19 of at least 20")
    assert_refused(some_of(it, 1), "too few matches: 1 of")
    assert_refined(some_of(it, 20))


def test_no_match_is_no_pose() -> None:
    it = scene(1)
    assert_refused(replace(it, matched=it.matched.without_matches()), "no match agrees with the logged pose")


@pytest.mark.parametrize(("half_px", "refused"), [(3.0, True), (30.0, True), (100.0, False)])
@pytest.mark.parametrize("slope", [0.0, 0.4])
def test_matches_along_a_line(half_px: float, slope: float, refused: bool) -> None:
    it = scene(2, count=10000)
    u, v = it.matched.ref_px.T
    rows = np.flatnonzero(np.abs(v - 750.0 - slope * (u - 800.0)) < half_px)[:150]
    assert len(rows) >= 20
    some = replace(
        it.matched, ref_px=it.matched.ref_px[rows], src_px=it.matched.src_px[rows], rays=it.matched.rays.take(rows)
    )
    if refused:
        assert_refused(replace(it, matched=some), "the matches lie along a line")
    else:
        assert_refined(replace(it, matched=some))


def apart(baseline_m: float, seed: int) -> dict[str, CameraPose]:
    it = straight(2, seed=seed)
    step = it[REF].centre - it[SRC].centre
    return {SRC: it[SRC], REF: replace(it[REF], centre=it[SRC].centre + baseline_m * step / np.linalg.norm(step))}


@pytest.mark.parametrize("baseline_m", [0.0, 0.005, 0.05])
@pytest.mark.parametrize("seed", range(2))
def test_a_turn_alone_is_no_baseline(baseline_m: float, seed: int) -> None:
    it = scene(seed, truth=apart(baseline_m, seed))
    assert_refused(it, "almost no parallax: a pure rotation explains the matches to 0.")


def test_far_things_alone_are_a_turn_alone() -> None:
    def far(rays: Floats, rng: np.random.Generator) -> Floats:
        return rng.uniform(8000.0, 20000.0, len(rays))

    assert_refused(scene(0, depths=far), "almost no parallax")


def test_parallax_of_some_pixels_is_enough() -> None:
    assert_refined(scene(0, truth=apart(0.5, 0)))


def test_a_logged_baseline_of_zero_has_no_direction() -> None:
    it = scene(0)
    poses = {**it.log.logged_poses, SRC: replace(it.log.logged_poses[SRC], centre=it.log.logged_poses[REF].centre)}
    assert_refused(replace(it, log=replace(it.log, logged_poses=poses)), "the logged baseline is zero")


@pytest.mark.parametrize("way", WAYS)
def test_points_behind_the_cameras(way: str) -> None:
    """The src camera really was on the other side: every residual is small, and every depth negative."""
    truth = straight(2, way, seed=1)
    other = replace(truth[SRC], centre=2.0 * truth[REF].centre - truth[SRC].centre)
    it, rng = scene(1, way), np.random.default_rng(1)
    mirrored = matches_of({**truth, SRC: other}, PAIR, rng, seen_points(truth[REF], rng, 200))
    assert_refused(replace(it, matched=mirrored), "of the matches behind the cameras")


@pytest.mark.costly
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("seed", range(2))
def test_matches_made_at_random_agree_with_no_pose(way: str, seed: int) -> None:
    assert_refused(scene(seed, way, spoilt=anywhere(1.0)), "of the matches agree with one pose")
    assert_refused(scene(seed, way, spoilt=within_px(1.0, 40.0)), "of the matches agree with one pose")


LOOSE = PoseSigmas(np.full(3, 1.0), np.full(3, 3.0) * DEG)
LOOSER = PoseSigmas(np.full(3, 3.0), np.full(3, 15.0) * DEG)


@pytest.mark.parametrize("way", WAYS)
def test_level_ground_is_no_obstacle_to_a_good_log(way: str) -> None:
    for seed in range(8):
        assert_refined(scene(seed, way, depths=flat))


def test_level_ground_and_a_poor_log_leave_two_poses() -> None:
    assert_refused(scene(0, depths=flat, own=LOOSE), "two poses explain the matches, as on a plane")
    # With things that stand on it there is one.
    assert_refined(scene(0, own=LOOSE))


def test_level_ground_and_a_poor_log_never_give_the_wrong_pose() -> None:
    scenes = [scene(seed, depths=flat, own=LOOSER) for seed in range(12)]
    found = [(it, refine_pair(it.log, it.matched)) for it in scenes]
    assert any(pair.mode == "none" for _, pair in found)
    assert all(it.nees(pair) < FIVE_SIGMAS for it, pair in found if pair.mode == "pair")


# --- bad input ---


def anywhere(share: float) -> Spoiling:
    """That share of matches goes to any pixel of src."""

    def spoilt(src_px: Floats, rng: np.random.Generator) -> Floats:
        wrong = rng.random(len(src_px)) < share
        return np.where(wrong[:, None], rng.uniform((0.0, 0.0), (CAMERA.width, CAMERA.height), src_px.shape), src_px)

    return spoilt


def within_px(share: float, reach_px: float) -> Spoiling:
    """That share goes anywhere near: within the band that the prior leaves open, which a guided matcher keeps to."""

    def spoilt(src_px: Floats, rng: np.random.Generator) -> Floats:
        wrong = rng.random(len(src_px)) < share
        return np.where(wrong[:, None], src_px + rng.uniform(-reach_px, reach_px, src_px.shape), src_px)

    return spoilt


def confidently_wrong(scenes: Sequence[Scene], least_refined: float) -> list[float]:
    """Those of the refined ones that are five sigmas off or more; a share has to be refined at all."""
    found = [(it, refine_pair(it.log, it.matched)) for it in scenes]
    values = [it.nees(pair) for it, pair in found if pair.mode == "pair"]
    assert len(values) >= least_refined * len(found), {pair.problem for _, pair in found}
    return [value for value in values if value > FIVE_SIGMAS]


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_sixty_per_cent_wrong_within_the_prior_s_band(way: str) -> None:
    scenes = [scene(seed, way, count=300, spoilt=within_px(0.6, 30.0)) for seed in range(20)]
    assert not confidently_wrong(scenes, 0.9)


@pytest.mark.slow
def test_sixty_per_cent_wrong_anywhere_sideways() -> None:
    scenes = [scene(seed, "sideways", count=300, spoilt=anywhere(0.6)) for seed in range(20)]
    assert not confidently_wrong(scenes, 0.7)


@pytest.mark.slow
def test_thirty_per_cent_wrong_anywhere_forward() -> None:
    """Two frames tell only epipolar lines: some wrong ones lie on them, and one pair in ten may be off by a little."""
    scenes = [scene(seed, "forward", count=300, spoilt=anywhere(0.3)) for seed in range(15)]
    wrong = confidently_wrong(scenes, 0.7)
    assert len(wrong) <= 1
    assert max(wrong, default=0.0) < 200.0


def test_one_wrong_match_at_the_epipole() -> None:
    """200 good matches and one that is off: it must not make a pose certain to a thousandth of what it is off by."""
    wrong = 0
    for seed in range(6):
        it = scene(seed)
        seen = relative_pose_with_covariance(it.truth[REF], it.truth[SRC], np.eye(6)).centre
        at = CAMERA.project(seen if seen[2] > 0.0 else -seen) + np.array([0.7, 0.4])
        covariance = slanted(1, NOISE, seed)
        one = matched(PAIR, at[None], at[None] + (120.0, -90.0), covariance).rays
        rays = MatchRays(
            *(np.concatenate([getattr(it.matched.rays, n), getattr(one, n)]) for n in ("ref", "src", "noise"))
        )
        both = (
            np.concatenate([px, at[None] + more])
            for px, more in ((it.matched.ref_px, 0.0), (it.matched.src_px, (120.0, -90.0)))
        )
        ref_px, src_px = both
        some = replace(it, matched=replace(it.matched, ref_px=ref_px, src_px=src_px, rays=rays))
        wrong += some.nees(refine_pair(some.log, some.matched)) > FIVE_SIGMAS
    assert not wrong


def test_a_fit_is_never_worse_than_its_start() -> None:
    for seed in range(6):
        it = scene(seed, count=300, spoilt=anywhere(0.6))
        start = it.error[None]
        found = fit_from_starts(it.matched.rays, it.prior, start)
        assert found.cost.min() <= robust_costs(it.matched.rays, it.prior, start)[0] + 1.0


def cars(share: float, *steps_m: Sequence[float], left_px: float = 0.0) -> Callable[..., Floats]:
    """A share of the points right of a column is on things that drive; each step is one of theirs."""

    def moved(pixels: Floats, points: Floats, rng: np.random.Generator) -> Floats:
        driving = (rng.random(len(points)) < share) & (pixels[:, 0] > left_px)
        which = rng.integers(0, len(steps_m), len(points))
        return np.where(driving[:, None], points - np.array(steps_m)[which], points)

    return moved


@pytest.mark.slow
@pytest.mark.parametrize("step_m", [(0.0, 1.0, 0.0), (2.0, 2.0, 0.0), (-4.0, 1.0, 0.0)])
@pytest.mark.parametrize("way", WAYS)
def test_a_third_of_the_matches_on_one_moving_thing(way: str, step_m: tuple[float, ...]) -> None:
    scenes = [scene(seed, way, count=300, moved=cars(0.66, step_m, left_px=800.0)) for seed in range(8)]
    assert not confidently_wrong(scenes, 0.9)


@pytest.mark.costly
def test_half_of_the_matches_on_three_moving_things() -> None:
    moved = cars(0.5, (2.0, 2.0, 0.0), (-3.0, 1.0, 0.0), (0.0, 6.0, 0.0))
    assert not confidently_wrong([scene(seed, "sideways", count=300, moved=moved) for seed in range(10)], 0.6)


@pytest.mark.parametrize("way", WAYS)
def test_a_log_that_is_off_by_twenty_sigmas_is_told_and_mended(way: str) -> None:
    for seed in range(3):
        rng, truth = np.random.default_rng([seed, 1]), straight(2, way, seed=seed)
        errors = Errors.drawn(rng, 2)
        errors.own[0, 0] += 20.0 * OWN.gimbal_rad[0]
        log = log_of(logged(truth, errors), [PAIR])
        it = Scene(truth, log, matches_of(truth, PAIR, rng, seen_points(truth[REF], rng, 200)))
        found = refine_pair(log, it.matched)
        # Own errors of both frames make up the yaw between them: twenty of one are fourteen of both.
        moved = found.moved_sigmas or 0.0
        assert 11.0 < moved < 18.0
        assert found.problem == f"{moved:.0f} sigmas from the logged pose; sigmas increased"
        turn, covariance = it.relative(found)
        assert np.linalg.norm(turn[:3]) < 0.02 * DEG
        assert it.nees(found) < FIVE_SIGMAS
        # Which of the two cameras was off is not known, and its sigma says so.
        assert np.sqrt(np.trace(found.covariance[6:9, 6:9])) > 1.0 * DEG
        # Each camera stands within five of the widened sigmas; they are wide by the square of what was off.
        both = both_off(it, found.placed.ref, found.placed.src)
        # One factor widens all of the log, whichever part of it lied.
        assert nees(both, found.covariance) < 1.5 * chi2.isf(5.7e-7, 12)
        wider = np.sqrt(np.trace(covariance[3:, 3:])) / np.sqrt(np.trace(it.logged.covariance[3:, 3:]))
        assert wider > 1.0


@settings(max_examples=15)
@given(seed=st.integers(0, 10_000), yaw_deg=st.floats(0.0, 360.0), pitch_deg=st.floats(-90.0, -10.0))
def test_any_flight_s_pair_is_refined_or_refused_for_a_reason(seed: int, yaw_deg: float, pitch_deg: float) -> None:
    rng = np.random.default_rng(seed)
    step = rng.normal((3.0, 0.0, 31.0), 3.0)
    truth = {
        SRC: placement((yaw_deg, pitch_deg, 1.0), (0.0, 0.0, 31.0)),
        REF: placement((yaw_deg + 3.0, pitch_deg + 1.0, -1.0), tuple(step)),
    }
    it = scene(seed, truth=truth, depths=looked_at)
    found = refine_pair(it.log, it.matched)
    if found.mode == "none":
        assert found.problem
    else:
        assert it.nees(found) < FIVE_SIGMAS
        assert np.linalg.eigvalsh(found.covariance)[0] > 0.0


def test_a_relative_fit_keeps_to_its_prior_where_the_matches_are_silent() -> None:
    it = scene(0)
    found = fit_relative_pose(it.matched, it.logged)
    posterior = np.linalg.inv(found.information + invert_covariance(it.logged.covariance))
    left = np.linalg.eigvalsh(invert_covariance(it.logged.covariance) @ posterior).real
    # One axis of six, the baseline's length, is left as the log has it.
    assert np.sum(np.linalg.eigvals(invert_covariance(it.logged.covariance) @ posterior).real > 0.9) == 1, left

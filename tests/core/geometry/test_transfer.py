"""Epipolar transfer against the textbook construction, the best plane against its definition, DLT against OpenCV."""

from __future__ import annotations

import warnings
from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas, RelativePose, relative_pose
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, rotation_from_vector
from epitransfer.pipeline.core.geometry.transfer import (
    BLOCK,
    Depths,
    VirtualView,
    dlt_depth,
    parallax,
    transfer_angle,
    transfer_depths,
    transfer_depths_with_sigma,
)
from tests.support.truth.oracles import (
    LATERAL,
    VERTICAL,
    best_plane,
    displacement_covariance,
    midpoint_depth,
    plane_ray_depth,
    rays_in_ref,
    transferred_depth,
)

DEG = np.pi / 180.0
OWN = PoseSigmas(np.full(3, 0.053), np.array([0.25, 0.08, 0.08]) * DEG)
COMMON = PoseSigmas(np.zeros(3), np.array([0.25, 0.0, 0.0]) * DEG)
NOISE = np.array([1.0, 0.0, 1.0]) * (0.5 / 1120.0) ** 2
FIXED = [(VirtualView.LATERAL, LATERAL), (VirtualView.VERTICAL, VERTICAL)]
VIEWS = list(VirtualView)


def with_sigma(
    ref: Floats, src: Floats, pose: RelativePose, view: VirtualView, noise: Floats = NOISE, **options: Any
) -> Depths:
    """The depths of matches with the same noise."""
    return transfer_depths_with_sigma(ref, src, pose, view, np.repeat(noise[:, None], ref.shape[1], 1), **options)


@dataclass(frozen=True)
class Scene:
    pose: RelativePose
    ref: Floats
    src: Floats
    depth: Floats

    def only(self, rows: Bools) -> Scene:
        return Scene(self.pose, self.ref[:, rows], self.src[:, rows], self.depth[rows])


def seen(pose: RelativePose, n: int, seed: int, noise: float = 0.0) -> Scene:
    """Points 8 to 100 m away that both cameras of a pair see, with noise on the image plane."""
    rng = np.random.default_rng(seed)
    ref, depth = rng.uniform(-0.6, 0.6, (2, 4 * n)), rng.uniform(8.0, 100.0, 4 * n)
    points = pose.rotation @ (np.concatenate([ref, np.ones((1, 4 * n))]) * depth) + pose.translation[:, None]
    both = np.flatnonzero(points[2] > 1.0)[:n]
    src = points[:2, both] / points[2, both]
    return Scene(
        pose,
        ref[:, both] + noise * rng.normal(size=(2, len(both))),
        src + noise * rng.normal(size=src.shape),
        depth[both],
    )


def flown(heading_deg: float, turn_deg: float = 2.0, climb_m: float = 0.3) -> RelativePose:
    """Two frames 5 m apart in a direction against the heading; the camera looks 20 deg down."""
    angles, later = np.array([40.0, -20.0, 0.5]) * DEG, np.array([40.0 + turn_deg, -20.0 - turn_deg / 2, -0.5]) * DEG
    way = (40.0 + heading_deg) * DEG
    moved = np.array([5.0 * np.sin(way), 5.0 * np.cos(way), climb_m])
    return relative_pose(
        MeasuredPose(enu_from_cam(*angles), np.zeros(3), OWN, COMMON),
        MeasuredPose(enu_from_cam(*later), moved, OWN, COMMON),
    )


FORWARD, SIDEWAYS, DIAGONAL = flown(0.0), flown(90.0), flown(50.0)


@st.composite
def scenes(draw: st.DrawFn, noise: float = 3e-4) -> Scene:
    turn = np.array(draw(st.tuples(*[st.floats(-0.3, 0.3)] * 3)))
    direction = np.array(draw(st.tuples(*[st.floats(-1.0, 1.0)] * 3)))
    assume(np.linalg.norm(direction) > 0.1)
    centre = direction / np.linalg.norm(direction) * draw(st.floats(0.5, 8.0))
    rotation = rotation_from_vector(turn)
    half = (
        np.random.default_rng(draw(st.integers(0, 2**32 - 1))).normal(size=(6, 6))
        * np.repeat([0.004, 0.08], 3)[:, None]
    )
    scene = seen(RelativePose(rotation, -rotation @ centre, half @ half.T), 25, draw(st.integers(0, 999)), noise)
    scene = scene.only(parallax(scene.ref, scene.src, scene.pose) > 2e-3)
    assume(scene.depth.size > 0)
    return scene


def apart(scene: Scene, baseline_m: Floats) -> Bools:
    """Where the two epipolar lines in the virtual view are not nearly parallel, and neither lies at infinity."""
    if np.linalg.norm(baseline_m - scene.pose.centre) < 1e-3:
        return np.zeros(scene.depth.size, np.bool_)
    ref, src = rays_in_ref(scene.ref, scene.src, scene.pose)
    virtual, source = np.cross(baseline_m, ref), np.cross(baseline_m - scene.pose.centre, src)
    sine = np.linalg.norm(np.cross(virtual, source), axis=1)
    with np.errstate(invalid="ignore", divide="ignore"):
        well = sine / np.linalg.norm(virtual, axis=1) / np.linalg.norm(source, axis=1) > 1e-2
        slope = np.abs(np.sum(source * ref, axis=1)) / np.linalg.norm(source, axis=1)
        cut = np.abs(source @ scene.pose.centre) / np.linalg.norm(source, axis=1)
        steep: Bools = well & (slope > 1e-3) & (cut > 1e-2)
    return steep


@pytest.mark.slow
@pytest.mark.parametrize(("view", "direction"), FIXED)
@given(scene=scenes(), baseline=st.floats(0.1, 30.0))
def test_transfer_is_the_textbook_construction(
    view: VirtualView, direction: Floats, scene: Scene, baseline: float
) -> None:
    scene = scene.only(apart(scene, baseline * direction))
    found = transfer_depths(scene.ref, scene.src, scene.pose, view, virtual_baseline_m=baseline)
    expected = transferred_depth(scene.ref, scene.src, scene.pose, baseline * direction)
    np.testing.assert_allclose(found, expected, rtol=1e-9)
    np.testing.assert_allclose(
        found, plane_ray_depth(scene.ref, scene.src, scene.pose, baseline * direction), rtol=1e-9
    )


@pytest.mark.slow
@given(scene=scenes())
def test_adaptive_without_covariance_is_the_midpoint_s_depth(scene: Scene) -> None:
    found = transfer_depths(scene.ref, scene.src, scene.pose, VirtualView.ADAPTIVE)
    np.testing.assert_allclose(found, midpoint_depth(scene.ref, scene.src, scene.pose), rtol=1e-9)


@pytest.mark.slow
@given(scene=scenes())
def test_adaptive_is_the_best_plane_of_the_full_covariance(scene: Scene) -> None:
    found = with_sigma(scene.ref, scene.src, scene.pose, VirtualView.ADAPTIVE)
    length = float(np.linalg.norm(scene.pose.centre))
    start = midpoint_depth(scene.ref, scene.src, scene.pose)

    def held(depth: float) -> float:
        return min(max(depth, 0.5 * length), 1000.0 * length) if depth > 0.0 else 1000.0 * length

    for i in range(scene.depth.size):
        x_ref, x_src = scene.ref[:, i], scene.src[:, i]
        # The first covariance at the midpoint, the second where the first plane cuts the ray.
        covariance = displacement_covariance(x_ref, x_src, scene.pose, NOISE, held(start[i]))
        first = best_plane(x_ref, x_src, scene.pose, covariance)[0]
        covariance = displacement_covariance(x_ref, x_src, scene.pose, NOISE, held(first))
        depth, variance, normal = best_plane(x_ref, x_src, scene.pose, covariance)
        np.testing.assert_allclose(found.depth_m[i], depth, rtol=1e-7)
        np.testing.assert_allclose(found.variance_m2[i], variance, rtol=1e-7)
        np.testing.assert_allclose(found.normal[i], normal, rtol=1e-7, atol=1e-7 * float(np.linalg.norm(normal)))


@pytest.mark.slow
@pytest.mark.parametrize(("view", "direction"), FIXED)
@given(scene=scenes(), baseline=st.floats(0.1, 30.0))
def test_a_fixed_view_s_variance_is_that_of_its_plane(
    view: VirtualView, direction: Floats, scene: Scene, baseline: float
) -> None:
    scene = scene.only(apart(scene, baseline * direction))
    found = with_sigma(scene.ref, scene.src, scene.pose, view, virtual_baseline_m=baseline)
    ref, src = rays_in_ref(scene.ref, scene.src, scene.pose)
    length = float(np.linalg.norm(scene.pose.centre))
    for i in np.flatnonzero((found.depth_m > 0.5 * length) & (found.depth_m < 1000.0 * length)):
        normal = np.cross(baseline * direction - scene.pose.centre, src[i])
        normal /= normal @ ref[i]
        covariance = displacement_covariance(
            scene.ref[:, i], scene.src[:, i], scene.pose, NOISE, float(found.depth_m[i])
        )
        np.testing.assert_allclose(found.normal[i], normal, rtol=1e-7, atol=1e-7 * float(np.linalg.norm(normal)))
        np.testing.assert_allclose(found.variance_m2[i], normal @ covariance @ normal, rtol=1e-7)


@pytest.mark.parametrize("pose", [FORWARD, SIDEWAYS, DIAGONAL], ids=["forward", "sideways", "diagonal"])
@pytest.mark.parametrize("view", VIEWS)
def test_noise_free_matches_give_the_true_depth(pose: RelativePose, view: VirtualView) -> None:
    scene = seen(pose, 500, 1)
    found = with_sigma(scene.ref, scene.src, pose, view)
    angle = transfer_angle(scene.src, pose, found.normal)
    good = (angle > 1e-4) & (parallax(scene.ref, scene.src, pose) > 1e-4)
    assert np.mean(good) > 0.95
    np.testing.assert_allclose(found.depth_m[good], scene.depth[good], rtol=1e-7)
    plain = transfer_depths(scene.ref, scene.src, pose, view)
    np.testing.assert_allclose(plain[good], scene.depth[good], rtol=1e-7)


@pytest.mark.slow
@given(scene=scenes(noise=1e-3))
def test_dlt_is_opencv_s(scene: Scene) -> None:
    src = np.concatenate([scene.pose.rotation, scene.pose.translation[:, None]], axis=1)
    points = cv2.triangulatePoints(np.eye(3, 4), src, scene.ref, scene.src)
    depth = points[2] / points[3]
    near = (depth > 0.0) & (depth < 1000.0)
    np.testing.assert_allclose(dlt_depth(scene.ref, scene.src, scene.pose)[near], depth[near], rtol=1e-8)


def test_a_lateral_view_says_that_it_fails_in_lateral_flight() -> None:
    exact = RelativePose(np.eye(3), np.array([-5.0, 0.0, 0.0]), SIDEWAYS.covariance)
    scene = seen(exact, 400, 4, 0.5 / 1120.0)
    lateral = with_sigma(scene.ref, scene.src, exact, VirtualView.LATERAL)
    sigma = np.sqrt(lateral.variance_m2)
    assert not np.any(sigma <= 0.25 * lateral.depth_m)
    adaptive = with_sigma(scene.ref, scene.src, exact, VirtualView.ADAPTIVE)
    assert np.all(np.sqrt(adaptive.variance_m2) <= 0.25 * adaptive.depth_m)


@pytest.mark.parametrize("view", [VirtualView.LATERAL, VirtualView.VERTICAL])
@pytest.mark.parametrize("pose", [FORWARD, DIAGONAL], ids=["forward", "diagonal"])
def test_noise_is_inflated_by_the_inverse_sine_of_the_transfer_angle(pose: RelativePose, view: VirtualView) -> None:
    """Noise equal in all directions across the src ray: a shift of the src camera, the same along all axes."""
    shift = RelativePose(pose.rotation, pose.translation, np.diag([0.0, 0.0, 0.0, 1e-4, 1e-4, 1e-4]))
    scene = seen(pose, 300, 6)
    scene = scene.only(parallax(scene.ref, scene.src, pose) > 1e-3)
    fixed = with_sigma(scene.ref, scene.src, shift, view, noise=np.zeros(3))
    best = with_sigma(scene.ref, scene.src, shift, VirtualView.ADAPTIVE, noise=np.zeros(3))
    np.testing.assert_allclose(transfer_angle(scene.src, shift, best.normal), np.pi / 2.0, atol=1e-6)
    inflation = np.sqrt(fixed.variance_m2 / best.variance_m2)
    np.testing.assert_allclose(inflation, 1.0 / np.sin(transfer_angle(scene.src, shift, fixed.normal)), rtol=1e-7)


@pytest.mark.parametrize("n", [0, 1, BLOCK - 1, BLOCK, BLOCK + 1])
def test_blocks_do_not_matter(n: int) -> None:
    scene = seen(DIAGONAL, BLOCK + 1, 10, 2e-4).only(np.arange(BLOCK + 1) < n)
    assert scene.depth.size == n
    some = np.unique(np.clip([0, 1, n // 2, BLOCK - 1, BLOCK, n - 1], 0, max(n - 1, 0)))[:n]
    picked = scene.only(np.isin(np.arange(n), some))
    for view in VIEWS:
        np.testing.assert_array_equal(
            transfer_depths(scene.ref, scene.src, DIAGONAL, view)[some],
            transfer_depths(picked.ref, picked.src, DIAGONAL, view),
        )
        whole = with_sigma(scene.ref, scene.src, DIAGONAL, view)
        part = with_sigma(picked.ref, picked.src, DIAGONAL, view)
        assert (whole.depth_m.shape, whole.variance_m2.shape, whole.normal.shape) == ((n,), (n,), (n, 3))
        np.testing.assert_allclose(whole.depth_m[some], part.depth_m, rtol=1e-12)
        np.testing.assert_allclose(whole.variance_m2[some], part.variance_m2, rtol=1e-10)
        np.testing.assert_allclose(whole.normal[some], part.normal, rtol=1e-10, atol=1e-12)
    whole, part = (
        with_sigma(of.ref, of.src, DIAGONAL, VirtualView.ADAPTIVE, depth_m=of.depth) for of in (scene, picked)
    )
    np.testing.assert_allclose(whole.variance_m2[some], part.variance_m2, rtol=1e-10)
    assert dlt_depth(picked.ref, picked.src, DIAGONAL).shape == (len(some),)


@pytest.mark.parametrize("view", VIEWS)
def test_a_row_without_numbers_stays_alone_and_silent(view: VirtualView) -> None:
    scene = seen(FORWARD, 6, 12, 2e-4)
    ref, src = scene.ref.copy(), scene.src.copy()
    ref[0, 1], src[1, 3], ref[:, 4] = np.nan, np.nan, np.nan
    bad = np.array([False, True, False, True, True, False])
    clean = with_sigma(scene.ref, scene.src, FORWARD, view)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        found = with_sigma(ref, src, FORWARD, view)
        plain = transfer_depths(ref, src, FORWARD, view)
        dlt = dlt_depth(ref, src, FORWARD)
        variance = with_sigma(ref, src, FORWARD, view, depth_m=dlt).variance_m2
    for values in (plain, dlt, variance, found.variance_m2):
        assert not np.any(np.isfinite(values[bad]))
        assert np.all(np.isfinite(values[~bad]))
    assert not np.any(np.isfinite(found.depth_m[bad]))
    np.testing.assert_allclose(found.depth_m[~bad], clean.depth_m[~bad], rtol=1e-12)
    np.testing.assert_allclose(found.variance_m2[~bad], clean.variance_m2[~bad], rtol=1e-12)


@pytest.mark.parametrize("view", VIEWS)
def test_a_pixel_at_infinity_has_no_depth(view: VirtualView) -> None:
    scene = seen(FORWARD, 6, 12, 2e-4)
    ref, src = scene.ref.copy(), scene.src.copy()
    ref[:, 1], src[:, 3] = np.inf, np.inf
    found = with_sigma(ref, src, FORWARD, view)
    dlt = dlt_depth(ref, src, FORWARD)
    for depth in (found.depth_m, dlt):
        np.testing.assert_array_equal(np.isfinite(depth) & (depth > 0.0), [True, False, True, False, True, True])


def test_two_frames_from_one_spot_give_no_depth_and_no_error() -> None:
    still = RelativePose(np.eye(3), np.zeros(3), FORWARD.covariance)
    xy = np.random.default_rng(1).uniform(-0.5, 0.5, (2, 20))
    for view in VIEWS:
        found = with_sigma(xy, xy, still, view)
        assert not np.any((found.depth_m > 0.0) & (np.sqrt(found.variance_m2) <= 0.25 * found.depth_m))

"""Least-squares matching where the correspondences are known: exact functions, warped photos, a rendered flight."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.inputs.images.reading import read_grey
from epitransfer.pipeline.match.subpixel import CORNER_FIT, PatchFits, PhotoLevel, level_sizes, refine_subpixel
from epitransfer.pipeline.match.warps import predict_affines
from tests.support.flights import SMALL
from tests.support.truth.flight_truth import FlightTruth, reprojection_errors

WIDTH, HEIGHT = 320, 240
PLAIN = WIDTH
IDENTITY = np.eye(2)


@dataclass(frozen=True)
class Texture:
    """A sum of waves: known exactly at any place, so that no resampling has a part in the truth."""

    waves: Floats
    phases: Floats

    @classmethod
    def seeded(cls, seed: int, longest_px: float = 40.0, shortest_px: float = 6.0) -> Texture:
        rng = np.random.default_rng(seed)
        angle, length = rng.uniform(0.0, 2.0 * np.pi, 60), np.exp(rng.uniform(*np.log((shortest_px, longest_px)), 60))
        waves = 2.0 * np.pi * np.stack([np.cos(angle), np.sin(angle)], axis=1) / length[:, None]
        return cls(waves, rng.uniform(0.0, 2.0 * np.pi, 60))

    def at(self, px: Floats) -> Floats:
        """Grey values about 128, some 40 up and down."""
        out: Floats = 128.0 + 40.0 * np.sqrt(2.0 / 60.0) * np.cos(px @ self.waves.T + self.phases).sum(axis=-1)
        return out

    def image(self, place: Callable[[Floats], Floats] = lambda px: px, noise: float = 0.0, seed: int = 0) -> Floats:
        """What an image shows whose pixels see the texture at given places."""
        grid = np.stack(np.meshgrid(np.arange(WIDTH), np.arange(HEIGHT)), axis=-1).astype(np.float64)
        values = self.at(place(grid.reshape(-1, 2))).reshape(HEIGHT, WIDTH)
        return values + np.random.default_rng(seed).normal(0.0, noise, values.shape) if noise else values


def as_bytes(values: Floats) -> Bytes:
    return np.clip(np.rint(values), 0, 255).astype(np.uint8)


def points(n: int = 300, margin: int = 30, seed: int = 3) -> Floats:
    return np.random.default_rng(seed).uniform(margin, (WIDTH - margin, HEIGHT - margin), (n, 2))


def same(n: int, warp: Floats = IDENTITY) -> Floats:
    return np.tile(warp, (n, 1, 1))


def refined(ref: Bytes, src: Bytes, ref_px: Floats, src_px: Floats, affines: list[Floats], setting: int) -> Matches:
    """Refines matches with a sigma of 3 px."""
    n = len(ref_px)
    return refine_subpixel(ref, src, Matches.isotropic(ref_px, src_px, np.full(n, 9.0), np.ones(n)), affines, setting)


def errors(found: Matches, true: Floats) -> Floats:
    """Distances of the refined ones."""
    out: Floats = np.linalg.norm(found.src_px - true, axis=1)[found.inlier]
    return out


def normalised(found: Matches, true: Floats) -> Floats:
    """e^T C^-1 e of the refined ones, whose mean is 2 where the covariance is right."""
    e, (uu, uv, vv) = (found.src_px - true)[found.inlier], found.covariance_px2[found.inlier].T
    covariance = np.stack([np.stack([uu, uv], axis=1), np.stack([uv, vv], axis=1)], axis=1)
    return np.einsum("ni,nij,nj->n", e, np.linalg.inv(covariance), e)


# --- the position


def test_identical_images_do_not_move_a_match() -> None:
    image = as_bytes(Texture.seeded(1).image(noise=4.0))
    at = np.rint(points())
    found = refined(image, image, at, at, [same(len(at))], PLAIN)
    assert found.inlier.all()
    np.testing.assert_allclose(found.src_px, at, atol=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("shift", [(0.5, 0.0), (0.25, -0.4), (1.2, 0.8)])
def test_a_known_shift_is_found_through_gain_and_offset(shift: tuple[float, float]) -> None:
    texture, at = Texture.seeded(2), points()
    ref, src = texture.image(), 0.6 * texture.image(lambda px: px - shift) + 40.0
    found = refined(as_bytes(ref), as_bytes(src), at, at, [same(len(at))], PLAIN)
    assert found.inlier.mean() > 0.98
    # The rounding of the grey values is left, and the interpolation's bias.
    assert 0.001 < np.median(errors(found, at + shift)) < 0.02
    assert np.linalg.norm(np.median((found.src_px - at - shift)[found.inlier], axis=0)) < 0.02


@pytest.mark.slow
@pytest.mark.parametrize(("turn_deg", "scale"), [(0.0, 1.0), (15.0, 1.0), (-15.0, 1.15), (10.0, 0.85)])
@pytest.mark.parametrize("predicted", [True, False])
def test_rounded_positions_are_refined_under_turn_and_scale(turn_deg: float, scale: float, predicted: bool) -> None:
    texture, at, middle = Texture.seeded(3), points(margin=60), np.array([WIDTH, HEIGHT]) / 2.0
    angle = np.radians(turn_deg)
    warp = scale * np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    true = (at - middle) @ warp.T + middle
    src = texture.image(lambda px: (px - middle) @ np.linalg.inv(warp).T + middle, noise=2.0, seed=1)
    affine = same(len(at), warp if predicted else IDENTITY)
    # Off by up to a pixel of an image of half the size.
    start = 2.0 * np.rint(true / 2.0)
    found = refined(as_bytes(texture.image(noise=2.0)), as_bytes(src), at, start, [affine], 160)
    assert found.inlier.mean() > 0.95
    assert np.median(np.linalg.norm(start - true, axis=1)) > 0.6
    assert 0.005 < np.median(errors(found, true)) < 0.05
    assert np.quantile(errors(found, true), 0.95) < 0.15


def test_the_coarse_level_brings_large_errors_within_reach() -> None:
    texture, at = Texture.seeded(4, 60.0, 8.0), points(margin=60)
    rng = np.random.default_rng(5)
    angle = rng.uniform(0.0, 2.0 * np.pi, len(at))
    start = at + 2.8 * np.stack([np.cos(angle), np.sin(angle)], axis=1)
    images = [as_bytes(texture.image(noise=2.0, seed=seed)) for seed in (1, 2)]
    found = refined(*images, at, start, [same(len(at))], (128))
    assert found.inlier.mean() > 0.95
    assert np.median(errors(found, at)) < 0.03
    # Alone, the fine level does not go so far.
    assert not refined(*images, at, start, [same(len(at))], PLAIN).inlier.any()


def test_an_image_of_any_shape_and_scale_is_refined() -> None:
    """OpenCV refuses images of 32767 pixels, and patches of as many."""
    rng = np.random.default_rng(15)
    wide = cv2.GaussianBlur(rng.integers(0, 256, (120, 33000)).astype(np.float32), (0, 0), 2.0).astype(np.uint8)
    at = np.column_stack([rng.uniform(60, 32900, 60).round(), rng.uniform(40, 80, 60).round()])
    found = refined(wide, wide, at, at, [same(60)], (33000))
    assert found.inlier.mean() > 0.9
    np.testing.assert_allclose(found.src_px, at, atol=0.01)


def test_of_the_candidates_the_one_that_correlates_is_taken() -> None:
    texture, at, middle = Texture.seeded(5), points(margin=70), np.array([WIDTH, HEIGHT]) / 2.0
    warp = np.array([[0.0, -1.0], [1.0, 0.0]])
    true = (at - middle) @ warp.T + middle
    inside = np.all((true > 30.0) & (true < (WIDTH - 30.0, HEIGHT - 30.0)), axis=1)
    at, true = at[inside], true[inside]
    src = as_bytes(texture.image(lambda px: (px - middle) @ warp + middle, noise=2.0))
    ref, n = as_bytes(texture.image(noise=2.0, seed=9)), len(at)
    right, wrong = same(n, warp), same(n)
    for candidates in ([wrong, right], [right, wrong], [np.full((n, 2, 2), np.nan), right]):
        found = refined(ref, src, at, true + 0.4, candidates, PLAIN)
        assert found.inlier.mean() > 0.98
        assert np.median(errors(found, true)) < 0.05
    assert refined(ref, src, at, true + 0.4, [wrong], PLAIN).inlier.mean() < 0.05


def test_images_of_different_sizes_are_brought_to_the_size_matched_at() -> None:
    texture, at = Texture.seeded(6), points(margin=60)
    ref = as_bytes(texture.image(noise=1.0))
    src = cv2.resize(as_bytes(texture.image(noise=1.0, seed=4)), (160, 120), interpolation=cv2.INTER_AREA)
    true = (at + 0.5) / 2.0 - 0.5
    found = refined(ref, src, at, np.rint(true), [same(len(at), 0.5 * IDENTITY)], (160))
    assert found.inlier.mean() > 0.9
    assert np.median(errors(found, true)) < 0.06


# --- the covariance


@pytest.mark.slow
@pytest.mark.parametrize("noise", [2.0, 5.0, 10.0])
@pytest.mark.parametrize("setting", [PLAIN])
def test_the_covariance_tells_the_errors_that_noise_makes(noise: float, setting: int) -> None:
    texture, at = Texture.seeded(7), points(600)
    images = [as_bytes(texture.image(noise=noise, seed=seed)) for seed in (1, 2)]
    found = refined(*images, at, at + 0.3, [same(len(at))], setting)
    assert found.inlier.mean() > 0.98
    square = normalised(found, at)
    # The constants are those of photos, not of white noise.
    assert 0.8 < square.mean() < 2.9
    assert np.mean(square > 9.21) < 0.06
    sigma = np.sqrt(found.covariance_px2[found.inlier][:, [0, 2]].mean())
    assert 0.8 < sigma / np.sqrt(np.mean((found.src_px - at)[found.inlier] ** 2)) < 1.8


@pytest.mark.slow
def test_more_noise_means_a_larger_covariance() -> None:
    texture, at = Texture.seeded(8), points()
    sigmas = []
    for noise in (3.0, 6.0):
        images = [as_bytes(texture.image(noise=noise, seed=seed)) for seed in (1, 2)]
        found = refined(*images, at, at, [same(len(at))], PLAIN)
        sigmas.append(np.sqrt(np.median(found.covariance_px2[found.inlier, 0])))
    assert 1.5 < sigmas[1] / sigmas[0] < 2.3


def test_the_covariance_is_longer_along_stripes_and_turns_with_the_warp() -> None:
    # Strong upright stripes with a little texture.
    grid = np.arange(WIDTH)[None]
    weak = (Texture.seeded(9).image() - 128.0) * 0.15
    values = 128.0 + 60.0 * np.sin(2.0 * np.pi * grid / 23.0) + weak
    rng = np.random.default_rng(1)
    ref, src = (as_bytes(values + rng.normal(0.0, 2.0, values.shape)) for _ in range(2))
    at = points(margin=40)
    found = refined(ref, src, at, at, [same(len(at))], PLAIN)
    uu, _, vv = found.covariance_px2[found.inlier].T
    assert found.inlier.mean() > 0.8
    assert np.median(vv / uu) > 4.0
    assert 0.4 < normalised(found, at).mean() < 3.0
    # A src image turned by a quarter has them the other way round.
    turned = np.ascontiguousarray(np.rot90(src, -1))
    to = np.stack([HEIGHT - 1.0 - at[:, 1], at[:, 0]], axis=1)
    quarter = np.array([[0.0, -1.0], [1.0, 0.0]])
    other = refined(ref, turned, at, to, [same(len(at), quarter)], PLAIN)
    both = found.inlier & other.inlier
    np.testing.assert_allclose(other.covariance_px2[both][:, [2, 0]], found.covariance_px2[both][:, [0, 2]], rtol=0.05)


# --- what is not refined


def left_alone(found: Matches, start: Floats) -> None:
    np.testing.assert_array_equal(found.src_px, start)
    assert not found.inlier.any()
    assert (found.covariance_px2 == (9.0, 0.0, 9.0)).all()


def noisy(seed: int, noise: float = 3.0) -> Bytes:
    return as_bytes(np.full((HEIGHT, WIDTH), 90.0) + np.random.default_rng(seed).normal(0.0, noise, (HEIGHT, WIDTH)))


@pytest.mark.parametrize(
    "images",
    [
        (np.zeros((HEIGHT, WIDTH), np.uint8), np.zeros((HEIGHT, WIDTH), np.uint8)),
        (np.full((HEIGHT, WIDTH), 255, np.uint8), as_bytes(Texture.seeded(1).image())),
        (as_bytes(Texture.seeded(1).image()), np.full((HEIGHT, WIDTH), 77, np.uint8)),
        (noisy(1), noisy(2)),
    ],
    ids=["black", "flat ref", "flat src", "noise"],
)
def test_patches_that_tell_nothing_are_left_alone(images: tuple[Bytes, Bytes]) -> None:
    at = points(100)
    left_alone(refined(*images, at, at + 0.3, [same(len(at))], PLAIN), at + 0.3)


def test_false_matches_are_hardly_ever_refined() -> None:
    at = points(500)
    images = [as_bytes(Texture.seeded(seed).image()) for seed in (1, 2)]
    assert refined(*images, at, at, [same(len(at))], PLAIN).inlier.mean() < 0.05
    assert refined(*images, at, at, [same(len(at))], PLAIN).inlier.mean() < 0.01


def test_stripes_are_not_refined() -> None:
    values = np.tile(128.0 + 60.0 * np.sin(np.arange(WIDTH) / 4.0), (HEIGHT, 1))
    rng = np.random.default_rng(1)
    ref, src = (as_bytes(values + rng.normal(0.0, 2.0, values.shape)) for _ in range(2))
    at = points(100)
    found = refined(ref, src, at, at, [same(len(at))], PLAIN)
    assert found.inlier.mean() < 0.15


def test_patches_that_leave_an_image_are_left_alone() -> None:
    image = as_bytes(Texture.seeded(1).image())
    inside, edge = np.array([160.3, 120.4]), 10
    outside = np.array([[edge - 1.0, 100.0], [100.0, HEIGHT - edge], [WIDTH + 50.0, 100.0], [-1e9, 3.0], [np.nan, 5.0]])
    many = np.tile(inside, (len(outside), 1))
    for ref_px, src_px in ((outside, many), (many, outside)):
        left_alone(refined(image, image, ref_px, src_px, [same(len(many))], PLAIN), src_px)
    # A pixel farther in, they are refined.
    at = np.array([[edge + 2.0, 100.0], [100.0, HEIGHT - edge - 3.0]])
    assert refined(image, image, at, at, [same(2)], PLAIN).inlier.all()


def test_nothing_to_refine_and_images_smaller_than_a_patch() -> None:
    image = as_bytes(Texture.seeded(1).image())
    none = np.empty((0, 2))
    assert refined(image, image, none, none, [np.empty((0, 2, 2))], PLAIN).src_px.shape == (0, 2)
    tiny = image[:7, :9]
    at = np.array([[4.0, 3.0]])
    left_alone(refined(tiny, tiny, at, at, [same(1)], PLAIN), at)
    left_alone(refined(image, image, points(1), points(1), [np.full((1, 2, 2), np.nan)], PLAIN), points(1))
    left_alone(refined(image, image, points(1), points(1), [np.zeros((1, 2, 2))], PLAIN), points(1))


@pytest.mark.slow
@settings(max_examples=15)
@given(
    st.lists(st.tuples(*[st.floats(-30.0, 350.0)] * 4), min_size=1, max_size=8),
    st.lists(st.floats(-3.0, 3.0), min_size=4, max_size=4),
)
def test_positions_are_numbers_and_moves_stay_within_reach(
    rows: list[tuple[float, ...]], elements: list[float]
) -> None:
    image, other = as_bytes(Texture.seeded(1).image()), as_bytes(Texture.seeded(2).image())
    at = np.array(rows)
    warp = same(len(at), np.array(elements).reshape(2, 2))
    for src in (image, other):
        found = refined(image, src, at[:, :2], at[:, 2:], [warp, same(len(at))], PLAIN)
        assert np.isfinite(found.src_px).all()
        assert np.linalg.norm(found.src_px - at[:, 2:], axis=1).max() <= 2.0 + 1e-9
        assert np.isfinite(found.covariance_px2[found.inlier]).all()
        assert (found.covariance_px2[~found.inlier] == (9.0, 0.0, 9.0)).all()
        np.testing.assert_array_equal(found.src_px[~found.inlier], at[~found.inlier][:, 2:])


def test_a_patch_in_the_last_corner_of_both_images_is_fitted() -> None:
    """Its last rows are too short for whole lanes."""
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(40, 40)), (0, 0), 1.5)
    image = np.clip(128.0 + 40.0 * noise / noise.std(), 0, 255).astype(np.uint8)
    level = PhotoLevel(image[:-1, :-1].copy(), np.ones(2)), PhotoLevel(image, np.ones(2))
    corner = np.array([[31.0, 31.0]])
    fits = PatchFits.start(corner, corner - 0.4, np.eye(2)[None]).refit(*level, (6, 0.8), CORNER_FIT)
    np.testing.assert_allclose(fits.src_px, corner, atol=0.02)
    assert fits.correlation[0] > 0.99


def test_a_match_does_not_depend_on_those_beside_it() -> None:
    texture, at = Texture.seeded(10), points(700)
    images = [as_bytes(texture.image(noise=3.0, seed=seed)) for seed in (1, 2)]
    whole = refined(*images, at, at + 0.4, [same(len(at))], PLAIN)
    again = refined(*images, at, at + 0.4, [same(len(at))], PLAIN)
    np.testing.assert_array_equal(whole.src_px, again.src_px)
    np.testing.assert_array_equal(whole.covariance_px2, again.covariance_px2)
    some = np.arange(5, 700, 7)
    part = refined(*images, at[some], at[some] + 0.4, [same(len(some))], PLAIN)
    np.testing.assert_allclose(part.src_px, whole.src_px[some], atol=1e-4)


# --- parts


def test_levels_go_from_the_size_matched_at_to_the_full_one() -> None:
    assert level_sizes(1600, 1200, 1600) == [(1600, 1200)]
    assert level_sizes(640, 480, 1600) == [(640, 480)]
    assert level_sizes(4000, 3000, 1600) == [(1600, 1200), (4000, 3000)]
    assert level_sizes(4000, 3000, 640) == [(640, 480), (1600, 1200), (4000, 3000)]


# --- photos


def warped_photo(photo: Bytes, seed: int) -> tuple[Bytes, Bytes, Floats]:
    """A photo and itself under a homography (turn to 15 deg, scale to 15 %, perspective), with noise and JPEG.

    Both are shrunk by two after the warp, so both are resampled.

    Returns:
        Ref, src, and the homography of their pixels.
    """
    rng = np.random.default_rng(seed)
    height, width = photo.shape
    angle, scale = np.radians(rng.uniform(-15.0, 15.0)), rng.uniform(0.85, 1.15)
    middle = np.array([[1.0, 0.0, (width - 1) / 2], [0.0, 1.0, (height - 1) / 2], [0.0, 0.0, 1.0]])
    inner = np.eye(3)
    inner[:2, :2] = scale * np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    inner[2, :2] = rng.uniform(-0.2, 0.2, 2) / (width, height)
    large = middle @ inner @ np.linalg.inv(middle)
    seen = cv2.warpPerspective(photo, large, (width, height), flags=cv2.INTER_LANCZOS4, borderMode=cv2.BORDER_REFLECT)
    shrunk = []
    for image in (photo, seen):
        small = cv2.resize(image, (width // 2, height // 2), interpolation=cv2.INTER_AREA).astype(np.float64)
        grainy = as_bytes(small + rng.normal(0.0, 2.0, small.shape))
        coded = cv2.imencode(".jpg", grainy, [cv2.IMWRITE_JPEG_QUALITY, 90])[1]
        shrunk.append(np.asarray(cv2.imdecode(coded, cv2.IMREAD_GRAYSCALE), np.uint8))
    half = np.array([[0.5, 0.0, -0.25], [0.0, 0.5, -0.25], [0.0, 0.0, 1.0]])
    return shrunk[0], shrunk[1], half @ large @ np.linalg.inv(half)


@pytest.mark.real
@pytest.mark.parametrize(
    ("name", "median_px"),
    [
        ("photos/mirafiori_p4m_rtk/DJI_0060.JPG", 0.03),
        ("photos/sheffield_cross/images/DJI_0065.JPG", 0.07),
        ("truth/fountain_p11/images/0005.jpg", 0.06),
    ],
)
def test_photos_under_known_homographies(shared: Path, name: str, median_px: float) -> None:
    ref, src, homography = warped_photo(read_grey(shared / "data" / name), 1)
    at = cv2.goodFeaturesToTrack(ref, 800, 0.002, 8)[:, 0].astype(np.float64)
    true = cv2.perspectiveTransform(at[:, None], homography)[:, 0]
    inside = np.all((true > 24.0) & (true < np.array(src.shape[::-1]) - 24.0), axis=1)
    inside &= np.all((at > 24.0) & (at < np.array(ref.shape[::-1]) - 24.0), axis=1)
    at, true = at[inside], true[inside]
    start = 2.0 * np.rint(true / 2.0)
    for affine in (IDENTITY, homography[:2, :2] / homography[2, 2]):
        found = refined(ref, src, at, start, [same(len(at), affine)], (max(ref.shape) // 2))
        assert found.inlier.mean() > 0.95
        assert 0.25 * median_px < np.median(errors(found, true)) < median_px
        assert 0.6 < normalised(found, true).mean() < 2.6


@pytest.mark.slow
def test_matches_of_a_rendered_flight(exact_flight: Path) -> None:
    truth = FlightTruth.of(exact_flight)
    camera = SMALL
    squares, before, after = [], [], []
    names = list(truth.poses)
    for ref, src in pairwise(names):
        if not truth.neighbours(ref, src):
            continue
        images = [read_grey(exact_flight / "photos" / f"{name}.JPG") for name in (ref, src)]
        at = cv2.goodFeaturesToTrack(images[0], 400, 0.005, 6)[:, 0].astype(np.float64)
        poses = truth.poses[ref], truth.poses[src]
        depth = truth.depths(ref, at)
        true = -reprojection_errors(at, np.zeros_like(at), depth, camera, ref=poses[0], src=poses[1])
        seen = np.isfinite(true).all(axis=1)
        at, true = at[seen], true[seen]
        turn = poses[1].rotation.T @ poses[0].rotation
        move = RelativePose(turn, poses[1].rotation.T @ (poses[0].centre - poses[1].centre), np.zeros((6, 6)))
        up = poses[0].rotation.T @ [0.0, 0.0, 1.0]
        start = np.rint(true)
        affines = predict_affines(at, start, camera, camera, move, up_in_ref=up)
        found = refined(*images, at, start, affines, (camera.width))
        before.append(np.linalg.norm(start - true, axis=1)[found.inlier])
        after.append(errors(found, true))
        squares.append(normalised(found, true))
    square, error = np.concatenate(squares), np.concatenate(after)
    assert len(error) > 300
    assert np.median(error) < 0.3 * np.median(np.concatenate(before))
    # Outlines of trees and roofs, where a patch shows two depths, are the tail.
    assert 1.2 < square[square < 25.0].mean() < 3.6
    assert np.mean(square > 25.0) < 0.06

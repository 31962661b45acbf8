"""What every matcher has to keep, as a suite that each inherits: two photos of a plane, under poses with an error."""

from __future__ import annotations

import pickle
from dataclasses import replace
from functools import cache
from types import SimpleNamespace
from typing import ClassVar

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.arrays import Bytes
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import RelativePose, relative_pose
from epitransfer.pipeline.match.features import Features, extract_features
from epitransfer.pipeline.match.matcher import Matcher, PairImage, SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.match.pair_matching import match_pair
from tests.support.real_data import optional
from tests.support.scenes.feature_scenes import BAND
from tests.support.scenes.plane_photos import PLANE_CAMERA, PlanePhotos, plane_photos

LARGER = Camera("pinhole", 1000, 760, 900.0, 902.0, 498.0, 381.0)


@cache
def photos(*, unequal: bool = False) -> tuple[PlanePhotos, RelativePose]:
    """The photos, and their relative pose as it is logged: with an error."""
    rng = np.random.default_rng(20)
    of = plane_photos(rng, (PLANE_CAMERA, LARGER if unequal else PLANE_CAMERA))
    wrong = (replace(p, centre=p.centre + rng.normal(0.0, p.own.position_m)) for p in of.poses)
    return of, relative_pose(*wrong)


def views(matcher: Matcher, images: tuple[Bytes, Bytes], cameras: tuple[Camera, Camera]) -> tuple[PairImage, PairImage]:
    features = extract_features(matcher.extractor, images) if matcher.extractor else [Features.empty()] * 2
    shown = [np.repeat(image[:, :, None], 3, axis=2) if matcher.uses_colour else image for image in images]
    ref, src = (PairImage(*parts) for parts in zip(cameras, shown, features, strict=True))
    return ref, src


def limits(setting: MatcherOptions) -> SearchLimits:
    return SearchLimits(BAND, 1.5, setting.max_image_px)


def halved(setting: MatcherOptions) -> MatcherOptions:
    """For checks that do not depend on the size."""
    return replace(setting, max_image_px=setting.max_image_px // 2)


def matched(setting: MatcherOptions, *, unequal: bool = False) -> Matches:
    of, logged = photos(unequal=unequal)
    matcher = setting.build([])
    ref, src = views(matcher, of.images, of.cameras)
    return match_pair(matcher, ref, src, logged, limits(setting), up_in_ref=of.poses[0].rotation[2])


@cache
def candidates(setting: MatcherOptions) -> Matches:
    """A network takes its time, and several tests look at one result."""
    (of, logged), matcher = photos(), setting.build([])
    return matcher.find_matches(*views(matcher, of.images, of.cameras), logged, limits(setting))


@cache
def found_by(setting: MatcherOptions, *, subpixel: bool = True) -> Matches:
    """As `matched`, from the candidates that are known."""
    of, logged = photos()
    known = SimpleNamespace(find_matches=lambda *_: candidates(setting))
    ref, src = (PairImage(*parts) for parts in zip(of.cameras, of.images, strict=True))
    return match_pair(known, ref, src, logged, limits(setting), up_in_ref=of.poses[0].rotation[2], subpixel=subpixel)


class MatcherSuite:
    """The suite.

    Args:
        name: The matcher.
        fewest: Inliers it has to find on the plane.
        coarse_px: The error its own positions have there, from and to.
        bias_px: Most of it that all share: half a pixel lost between sizes would show.
        weights: Whether it needs any.
        max_image_px: Longest side it is run at.
    """

    name: ClassVar[str]
    fewest: ClassVar[int]
    coarse_px: ClassVar[tuple[float, float]]
    weights: ClassVar[bool] = True
    bias_px: ClassVar[float] = 0.25
    max_image_px: ClassVar[int] = 800

    @property
    def pixel(self) -> float:
        """A pixel of the size matched at, in those of the photo."""
        return PLANE_CAMERA.width / self.max_image_px

    @pytest.fixture
    def setting(self, request: pytest.FixtureRequest) -> MatcherOptions:
        folder = str(optional(request.getfixturevalue("shared") / "weights")) if self.weights else None
        return MatcherOptions(self.name, self.max_image_px, 2000, weights=find_matcher_weights(self.name, folder))

    @pytest.mark.costly
    def test_matches_are_many_and_right(self, setting: MatcherOptions) -> None:
        found, (of, _) = found_by(setting), photos()
        error = np.linalg.norm(of.errors(found.ref_px, found.src_px), axis=1)[found.inlier]
        assert len(error) > self.fewest
        assert np.mean(error < self.pixel) > 0.97
        assert np.median(error) < 0.1

    def test_its_own_positions_are_as_near_as_they_are_known_to_be(self, setting: MatcherOptions) -> None:
        found, (of, _) = found_by(setting, subpixel=False), photos()
        error = of.errors(found.ref_px, found.src_px)[found.inlier]
        low, high = self.coarse_px
        assert low < np.median(np.linalg.norm(error, axis=1)) < high
        np.testing.assert_allclose(np.median(error, axis=0), 0.0, atol=self.bias_px)

    @pytest.mark.slow
    def test_none_is_made_out_of_reach(self, setting: MatcherOptions) -> None:
        (of, logged), matcher = photos(), setting.build([])
        ref, src = views(matcher, of.images, of.cameras)
        made = candidates(setting)
        each = np.arange(len(made.score))
        reach = limits(setting).epipolar_band(made.ref_px, ref.camera, made.src_px, src.camera, logged)
        assert reach.allows(each, each).all()
        # Under a pose that is wrong beyond its sigma next to nothing is left that could be made.
        turned = replace(logged, translation=logged.rotation @ np.cross(logged.centre, [0.0, 0.0, 1.0]))
        elsewhere = matcher.find_matches(ref, src, turned, limits(setting))
        error = np.linalg.norm(of.errors(elsewhere.ref_px, elsewhere.src_px), axis=1)
        assert np.sum(error < 2.0) < 0.25 * len(made.score)

    def test_scores_and_covariances_are_such(self, setting: MatcherOptions) -> None:
        found = found_by(setting)
        assert np.all((found.score >= 0.0) & (found.score <= 1.0))
        assert np.ptp(found.score) > 0.05
        uu, uv, vv = found.covariance_px2.T
        assert np.isfinite(found.covariance_px2).all()
        assert np.all((uu > 0.0) & (vv > 0.0) & (uu * vv > uv**2))

    def test_no_pixel_is_used_twice(self, setting: MatcherOptions) -> None:
        shrink = limits(setting).downscale_factor(PLANE_CAMERA)
        made, found = found_by(setting, subpixel=False), found_by(setting)
        for pixels in (made.ref_px, made.src_px):
            assert len(np.unique(np.round(pixels / shrink), axis=0)) == len(pixels)
        for pixels in (found.ref_px[found.inlier], found.src_px[found.inlier]):
            assert len(np.unique(np.round(pixels), axis=0)) == len(pixels)

    @pytest.mark.slow
    def test_the_same_twice_and_after_a_journey_to_another_process(self, setting: MatcherOptions) -> None:
        first, again = found_by(setting), matched(pickle.loads(pickle.dumps(setting)))  # noqa: S301
        for name in ("ref_px", "src_px", "score", "covariance_px2", "inlier"):
            assert getattr(first, name).tobytes() == getattr(again, name).tobytes()

    @pytest.mark.slow
    def test_images_of_unequal_size(self, setting: MatcherOptions) -> None:
        found, (of, _) = matched(setting, unequal=True), photos(unequal=True)
        error = np.linalg.norm(of.errors(found.ref_px, found.src_px), axis=1)[found.inlier]
        assert len(error) > 0.5 * self.fewest
        assert np.mean(error < self.pixel) > 0.95

    @pytest.mark.slow
    @pytest.mark.parametrize("black", [(True, True), (True, False), (False, True)])
    def test_a_black_image_matches_nothing(self, setting: MatcherOptions, black: tuple[bool, bool]) -> None:
        setting = halved(setting)
        (of, logged), matcher = photos(), setting.build([])
        images = [np.zeros_like(image) if dark else image for image, dark in zip(of.images, black, strict=True)]
        ref, src = views(matcher, (images[0], images[1]), of.cameras)
        found = match_pair(matcher, ref, src, logged, limits(setting))
        assert found.inlier.sum() == 0
        assert found.ref_px.shape == found.src_px.shape

    @pytest.mark.slow
    def test_the_same_image_twice_has_no_parallax_to_speak_of(self, setting: MatcherOptions) -> None:
        """A duplicate of a photo under a pose of its own: points at infinity or none, never an error."""
        setting = halved(setting)
        (of, logged), matcher = photos(), setting.build([])
        still = replace(logged, rotation=np.eye(3), translation=np.array([-3.0, 0.0, 0.0]))
        ref, src = views(matcher, (of.images[0], of.images[0]), of.cameras)
        found = match_pair(matcher, ref, src, still, limits(setting))
        moved = np.linalg.norm(found.src_px - found.ref_px, axis=1)[found.inlier]
        assert np.all(moved < self.pixel)


class TestSift(MatcherSuite):
    name, fewest, coarse_px, weights = "sift", 400, (0.02, 0.3), False


class TestDis(MatcherSuite):
    name, fewest, coarse_px, weights = "dis", 800, (0.005, 0.2), False


@pytest.mark.real
class TestXFeat(MatcherSuite):
    name, fewest, coarse_px = "xfeat", 300, (0.4, 1.2)


@pytest.mark.real
@pytest.mark.slow
class TestRaft(MatcherSuite):
    name, fewest, coarse_px = "raft", 800, (0.03, 0.5)
    max_image_px = 320


def test_every_matcher_of_the_configuration_has_its_suite() -> None:
    """The tracker is no `Matcher`; test_tracker.py has its tests."""
    from epitransfer.pipeline.match.settings import BuiltInMatcher  # noqa: PLC0415

    named = {suite.name for suite in MatcherSuite.__subclasses__()}
    assert named | {"track"} == set(BuiltInMatcher.__args__)

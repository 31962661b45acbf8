"""The whole method on two images in memory: matches, refined relative pose, epipolar transfer."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import astuple, dataclass, replace

import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.errors import EmptyResultError, invalid_argument
from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, LensSigmas
from epitransfer.pipeline.core.geometry.epipolar import EpipolarTolerance
from epitransfer.pipeline.core.geometry.matches import Matches, MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PoseSigmas,
    RelativePose,
    relative_jacobian,
    relative_pose,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import (
    RAYS_MISS,
    TOO_UNCERTAIN,
    DepthLimits,
    VirtualBaseline,
    estimate_depths,
)
from epitransfer.pipeline.depth.own_side import measure_off_side
from epitransfer.pipeline.depth.pair_arguments import (
    CameraLike,
    PoseLike,
    check_camera,
    check_image,
    check_matches,
    check_pose,
)
from epitransfer.pipeline.match.features import SiftExtractor, extract_features, mutual_matches, root_sift
from epitransfer.pipeline.match.matcher import PairImage, SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions
from epitransfer.pipeline.match.pair_matching import match_pair
from epitransfer.pipeline.match.tracker import Tracker
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.pair.refined_pair import PAIR
from epitransfer.pipeline.refine.pair.relative_pose import refine_pair

# The defaults of the stages match and depth.
_MATCHING_PX, _BAND_SIGMAS, _SIGMA_PX, _CONSENSUS_PX, _MAX_RELATIVE_SIGMA = 1600, 4.0, 0.5, 1.5, 0.25
# Image size and number of features for the tie points, and for a pair that the tracker loses.
_FEW_FEATURES, _MANY_FEATURES = SiftExtractor(640, 1500), SiftExtractor(_MATCHING_PX, 8192)
_FEWEST_DEPTHS = 15
# Smallest range of a point, and the first guess for the scene, in baselines.
_NEAREST, _USUAL = 0.25, 6.0
# With depths for a larger share of the corners, the guess was good enough.
_ENOUGH_SHARE = 0.1
# A confirmed depth is at most this share from a plane through most of its neighbours.
_OFF_SIDE = 0.03
# Any other has its distance from that plane in its sigma, up to this share.
_LARGEST_DOUBT = 0.5
# Exact poses get this sigma, m or rad, so that covariances can be inverted.
_LEAST_SIGMA = 1e-5
_EXACT_LENS = LensSigmas(0.0, 0.0, 0.0, 0.0, 0.0)
_METHODS = ("epitransfer", "dlt")
_VIEWS = tuple(view.value for view in VirtualView)
_REFUSED_MATCH = "the match fits neither its patch nor the other matches"
# The stage's own texts name its settings.
_REASONS = {
    TOO_UNCERTAIN: f"the sigma is above {100 * _MAX_RELATIVE_SIGMA:.0f} % of the depth",
    RAYS_MISS: f"the rays miss each other by more than {_BAND_SIGMAS:.0f} sigmas",
}
_NO_RAY = "a pixel is NaN or masked, outside its image, or beyond the reach of the lens model"


@dataclass(frozen=True, slots=True)
class PairDepths:
    """The depths of n pixels of the ref image, from m matches. It unpacks into pixels, depths and sigmas."""

    pixels: Floats  # (n, 2) column and row in the image as given
    depth_m: Floats  # (n,) along the optical axis
    sigma_m: Floats  # (n,) from the errors of the matches, of both poses and of the lens; larger if unconfirmed
    index: Ints  # (n,) the row of each depth among the matches
    reasons: AnyArray  # (m,) why a match has given no depth; empty text if it has

    def __iter__(self) -> Iterator[Floats]:
        return iter((self.pixels, self.depth_m, self.sigma_m))

    def __getitem__(self, position: int) -> Floats:
        return tuple(self)[position]

    @property
    def is_confirmed(self) -> Bools:
        """(n,) whether a depth forms a plane with most of its neighbours. Most wrong ones do not, nor do some poles."""
        return _measure_off_plane(self) < _OFF_SIDE


def _measure_off_plane(depths: PairDepths) -> Floats:
    count = len(depths.depth_m)
    return measure_off_side(depths.pixels, depths.depth_m, np.zeros(count), np.full(count, np.inf))


def _widen_unconfirmed(depths: PairDepths) -> PairDepths:
    off_plane = _measure_off_plane(depths)
    doubt = np.minimum(off_plane, _LARGEST_DOUBT) * (off_plane >= _OFF_SIDE)
    return replace(depths, sigma_m=np.hypot(depths.sigma_m, doubt * depths.depth_m))


def depth_from_pair(
    ref_image: ArrayLike | None,
    src_image: ArrayLike | None,
    camera: CameraLike,
    ref_pose: PoseLike,
    src_pose: PoseLike,
    *,
    sigma_m: float = 0.05,
    sigma_deg: float = 1.0,
    spacing_px: float = 20.0,
    sigma_focal: float = 0.0,
    sigma_centre_px: float = 0.0,
    sigma_distortion_px: float = 0.0,
    method: str = "epitransfer",
    virtual_view: str = "adaptive",
    virtual_baseline_m: VirtualBaseline = "auto",
    matches: tuple[ArrayLike, ArrayLike] | None = None,
    sigma_px: float = _SIGMA_PX,
) -> PairDepths:
    """Metric depths at the corners of one image, from a second image of the same camera and both poses.

    Args:
        ref_image: (height, width) grey or (height, width, 3) RGB, of any number type. It gets the depths.
        src_image: The same scene from another place. With `matches`, both images may be None.
        camera: A `Camera`, the matrix K (3, 3) of a lens without distortion, or a frame of cameras.json.
        ref_pose: A `CameraPose`, the matrix world_from_cam (4, 4) in metres, or a frame of cameras.json.
            The camera's axes are right, down, forward.
        src_pose: The same for the second image.
        sigma_m: One sigma of each position per axis, without the error that both share.
        sigma_deg: One sigma of each attitude per axis.
        spacing_px: Distance between the corners, in an image of 1600 px.
        sigma_focal: One sigma of the focal length, as a share of it.
        sigma_centre_px: One sigma of the principal point per axis.
        sigma_distortion_px: One sigma of the distortion, at the corner of the image.
        method: "epitransfer", or "dlt" for linear triangulation.
        virtual_view: Of "epitransfer": "adaptive", or fixed as in the paper, "lateral" or "vertical".
        virtual_baseline_m: Distance of a fixed view from ref; "auto" is ten times the baseline.
        matches: Your own: their pixels (m, 2) in ref, and those in src. See `index` and `reasons` of the result.
        sigma_px: One sigma of each of your matches per axis.

    Raises:
        UsageError: An argument is invalid.
        EmptyResultError: The images do not overlap, do not fit the poses, or are from almost the same place.
    """
    lens = LensSigmas(sigma_focal, 0.0, sigma_centre_px, sigma_distortion_px, 0.0)
    if not all(0.0 <= sigma < np.inf for sigma in astuple(lens)):
        raise invalid_argument(
            "sigma of the lens", f"{sigma_focal=}, {sigma_centre_px=}, {sigma_distortion_px=}", "at least 0"
        )
    if method not in _METHODS:
        raise invalid_argument("method", repr(method), ", ".join(_METHODS))
    if virtual_view not in _VIEWS:
        raise invalid_argument("virtual_view", repr(virtual_view), ", ".join(_VIEWS))
    is_length = isinstance(virtual_baseline_m, int | float | np.number) and 0.0 < virtual_baseline_m < np.inf
    if not (is_length or str(virtual_baseline_m) == "auto"):
        raise invalid_argument("virtual_baseline_m", repr(virtual_baseline_m), '"auto", or a length above 0')
    own = None if matches is None else check_matches(matches, sigma_px)
    choices = _PairChoices(lens, method, VirtualView(virtual_view), virtual_baseline_m, own)
    pair = orient_pair(ref_image, src_image, camera, ref_pose, src_pose, sigma_m, sigma_deg, spacing_px, choices)
    return _widen_unconfirmed(pair.depths)


@dataclass(frozen=True, slots=True)
class _PairChoices:
    lens: LensSigmas = _EXACT_LENS
    method: str = "epitransfer"
    view: VirtualView = VirtualView.ADAPTIVE
    virtual_baseline_m: VirtualBaseline = "auto"
    matches: Matches | None = None


@dataclass(frozen=True, slots=True)
class OrientedPair:
    """Two images with their refined poses."""

    images: tuple[Bytes, ...]  # Grey; without both of them, the user has given the matches
    camera: Camera
    poses: tuple[CameraPose, CameraPose]
    relative: RelativePose
    depths: PairDepths
    is_confirmed: bool = True  # Whether the matches determine a pose, and it is the given one within its sigmas


def orient_pair(
    ref_image: ArrayLike | None,
    src_image: ArrayLike | None,
    camera: CameraLike,
    ref_pose: PoseLike,
    src_pose: PoseLike,
    sigma_m: float,
    sigma_deg: float,
    spacing_px: float = 20.0,
    choices: _PairChoices | None = None,
) -> OrientedPair:
    """Checks the arguments of `depth_from_pair`, and does its work."""
    if not (0.0 <= sigma_m < np.inf and 0.0 <= sigma_deg < np.inf and 4.0 <= spacing_px < np.inf):
        raise invalid_argument("sigma or spacing", f"{sigma_m=}, {sigma_deg=}, {spacing_px=}", "at least 0, 0 and 4")
    sigmas = PoseSigmas(*(np.full(3, max(sigma, _LEAST_SIGMA)) for sigma in (sigma_m, np.radians(sigma_deg))))
    choices = choices or _PairChoices()
    given = {"ref_image": ref_image, "src_image": src_image}
    needed = [name for name, image in given.items() if image is not None or choices.matches is None]
    images = tuple(check_image(given[name], name) for name in needed)
    poses = check_pose(ref_pose, sigmas, "ref_pose"), check_pose(src_pose, sigmas, "src_pose")
    pair = _ImagePair(images, check_camera(camera, images, choices.matches), poses, choices)
    if choices.matches is not None:
        _check_pixels(choices.matches, pair.camera)
    found = pair.find_depths(spacing_px) if pair.baseline_m > 0.0 else None
    if pair.baseline_m > 0.0 and not (found and found.is_confirmed):
        _check_conventions(pair)
    if found is None and pair.baseline_m > 0.0:
        if choices.view is not VirtualView.ADAPTIVE:
            _check_virtual_view(pair, spacing_px)
        if choices.matches is not None:
            _check_pose_sigmas(pair, choices.matches)
    if found is None:
        raise EmptyResultError(
            "E-DEPTH-01", "the two images give no depths",
            found=f"cameras {pair.baseline_m:.3g} m apart, with sigmas of {sigma_m:g} m and {sigma_deg:g} deg",
            expected="overlapping images with texture that fit their poses, at least six times sigma_m apart",
            hint="check that the poses are world_from_cam, with camera axes right, down, forward, and their sigmas",
        )  # fmt: skip
    return found


def _check_pixels(matches: Matches, camera: Camera) -> None:
    """A few matches may have left the image. If most have, they are no pixels of this camera."""
    pixels = np.array([matches.ref_px, matches.src_px])
    n_given = np.count_nonzero(np.isfinite(pixels).all(axis=(0, 2)))
    n_inside = np.count_nonzero(camera.contains(pixels).all(axis=0))
    if 2 * n_inside <= n_given:
        raise invalid_argument("matches", f"{n_inside} of {len(matches)} inside the images", "column and row, from 0")


@dataclass(frozen=True, slots=True)
class _ImagePair:
    images: tuple[Bytes, ...]
    camera: Camera
    poses: tuple[MeasuredPose, MeasuredPose]
    choices: _PairChoices

    @property
    def baseline_m(self) -> float:
        return float(np.linalg.norm(self.poses[0].centre - self.poses[1].centre))

    def match_features(self, extractor: SiftExtractor) -> Matches:
        """Matches by SIFT, which needs no distance of the scene."""
        features = extract_features(extractor, self.images)
        ref, src = (PairImage(self.camera, *one) for one in zip(self.images, features, strict=True))
        band = EpipolarTolerance(_BAND_SIGMAS, _SIGMA_PX, _NEAREST * self.baseline_m)
        limits = SearchLimits(band, _CONSENSUS_PX, extractor.max_image_px)
        matcher = MatcherOptions("sift", extractor.max_image_px).build([])
        return match_pair(matcher, ref, src, relative_pose(*self.poses), limits)

    def match_freely(self) -> Matches:
        """Matches that owe nothing to the poses."""
        if self.choices.matches is not None:
            return self.choices.matches
        ref, src = extract_features(_FEW_FEATURES, self.images)
        if min(len(ref.pixels), len(src.pixels)) < _FEWEST_DEPTHS:
            return Matches.isotropic(np.zeros((0, 2)), np.zeros((0, 2)), np.zeros(0), np.zeros(0))
        ref_rows, src_rows = mutual_matches(root_sift(ref.descriptors), root_sift(src.descriptors))
        variance_px2 = (_SIGMA_PX * ref.scale[ref_rows].astype(np.float64)) ** 2
        return Matches.isotropic(ref.pixels[ref_rows], src.pixels[src_rows], variance_px2, np.ones(len(ref_rows)))

    def describe_lens(self, flight: Flight) -> tuple[SeenLens, SeenLens] | None:
        """The main errors of the lens, for ref and src; None if it is exact."""
        if self.choices.lens == _EXACT_LENS:
            return None
        lens = LensCalibration.from_flight(
            replace(flight, lens_sigmas=dict.fromkeys(flight.cameras, self.choices.lens))
        )
        errors, _ = lens.main_errors(np.diag(lens.sigma[lens.unknown] ** 2))
        seen = SeenLens(self.camera, errors[: len(LENS_PARAMETERS)], np.zeros(3))
        return seen, seen

    def find_depths(self, spacing_px: float) -> OrientedPair | None:
        """Tries the cheapest way first: the tracker alone, then with tie points from SIFT, then SIFT alone."""
        if self.choices.matches is not None:
            return self.depths(self.choices.matches)
        tracker = Tracker(_MATCHING_PX, spacing_px, True, _BAND_SIGMAS, _USUAL * self.baseline_m, None)
        ref = tracker.prepare(self.images[0], self.camera, self.poses[0])
        src = tracker.prepare(self.images[1], self.camera, self.poses[1], is_ref=False)
        found = self.depths(tracker.match(ref, src))
        if found and len(found.depths.pixels) > _ENOUGH_SHARE * len(ref.corners):
            return found
        if first := self.depths(self.match_features(_FEW_FEATURES)):
            ties = first.depths
            matches = tracker.match(replace(ref, tie_points=np.column_stack([ties.pixels, ties.depth_m])), src)
            if not tracker.is_lost(ref, matches):
                return self.depths(matches)
        return self.depths(self.match_features(_MANY_FEATURES))

    def depths(self, matches: Matches) -> OrientedPair | None:
        """Refines the relative pose with the matches, and transfers them. A few depths may be chance, and give none."""
        camera = self.camera
        names = "ref", "src"
        pixels = np.array([matches.ref_px, matches.src_px])
        has_rays = camera.contains(pixels).all(axis=0) & np.isfinite(camera.rays(pixels)).all(axis=(0, 2))
        rows = np.flatnonzero(matches.inlier & has_rays)
        # Of a handful of matches that the user has picked, half must fit.
        is_own = self.choices.matches is not None
        fewest = np.clip(len(rows) / 2, 1, _FEWEST_DEPTHS) if is_own else _FEWEST_DEPTHS
        if len(rows) < fewest:
            return None
        kept = matches.take(rows)
        rays = MatchRays.from_pixels(kept.ref_px, kept.src_px, camera, camera, kept.covariance_px2)
        flight = Flight(dict.fromkeys(names), dict.fromkeys(names, camera), dict(zip(names, self.poses, strict=True)))
        inliers = PairInliers(
            FramePair("", *names), len(matches), kept.ref_px, kept.src_px, rays, camera.focal_px, kept.covariance_px2
        )
        lenses = self.describe_lens(flight)
        refined = refine_pair(flight, inliers, lenses)
        # If the matches do not determine a pose, the given one must fit them as it is.
        if refined.mode != PAIR and (refined.after.median_px or 0.0) > _CONSENSUS_PX:
            return None
        ref, src = refined.placed.ref, refined.placed.src
        jacobian = relative_jacobian(ref, src)
        pose = relative_pose_with_covariance(ref, src, jacobian @ refined.covariance @ jacobian.T)
        if lenses:
            rays = replace(rays, lens=lens_effects(*lenses, kept.ref_px, kept.src_px, ref.rotation.T))
            pose = replace(pose, by_lens=None if refined.by_lens is None else jacobian @ refined.by_lens)
        usual_rad = (refined.after.median_px or 0.0) / camera.focal_px
        limits = DepthLimits(_MAX_RELATIVE_SIGMA, np.inf, _BAND_SIGMAS, usual_rad)
        choices = self.choices
        found = estimate_depths(choices.method, choices.view, choices.virtual_baseline_m, rays, pose, limits)
        good = found.kept
        if good.sum() < fewest:
            return None
        reasons = np.where(has_rays, _REFUSED_MATCH, _NO_RAY).astype(object)
        reasons[rows] = [_REASONS.get(reason, reason) for reason in found.reason]
        sigma_m = np.sqrt(found.depths.variance_m2[good])
        depths = PairDepths(kept.ref_px[good], found.depths.depth_m[good], sigma_m, rows[good], reasons)
        return OrientedPair(self.images, camera, (ref, src), pose, depths, refined.mode == PAIR and not refined.problem)


def _invert(pose: MeasuredPose) -> MeasuredPose:
    return replace(pose, rotation=pose.rotation.T, centre=-pose.rotation.T @ pose.centre)


def _turn_axes(pose: MeasuredPose) -> MeasuredPose:
    return replace(pose, rotation=pose.rotation * (1.0, -1.0, -1.0))


# The usual other conventions: the way from each to ours, its name, and the remedy.
_CONVENTIONS = (
    (_invert, "cam_from_world, as in OpenCV and COLMAP", "invert both matrices"),
    (_turn_axes, "with camera axes right, up, back, as in OpenGL", "negate their second and third columns"),
)


def _check_conventions(pair: _ImagePair) -> None:
    """Raises an error if the images confirm the poses in another convention, and not as they are."""
    matches = pair.match_freely()

    def fits(poses: tuple[MeasuredPose, MeasuredPose]) -> bool:
        trial = replace(pair, poses=poses, choices=replace(pair.choices, view=VirtualView.ADAPTIVE))
        found = trial.depths(matches) if trial.baseline_m > 0.0 else None
        return bool(found and found.is_confirmed)

    if fits(pair.poses):
        return
    for convert, name, remedy in _CONVENTIONS:
        if fits((convert(pair.poses[0]), convert(pair.poses[1]))):
            raise EmptyResultError(
                "E-DEPTH-01", "the poses do not fit the images", found=f"they fit if they are {name}",
                expected="world_from_cam, with camera axes right, down, forward", hint=remedy,
            )  # fmt: skip


def _check_pose_sigmas(pair: _ImagePair, matches: Matches) -> None:
    """Raises an error if only the sigmas of the poses keep the matches from giving depths."""
    exact = PoseSigmas(*np.full((2, 3), _LEAST_SIGMA))
    ref, src = (replace(pose, own=exact) for pose in pair.poses)
    if replace(pair, poses=(ref, src)).depths(matches):
        raise EmptyResultError(
            "E-DEPTH-01", "the poses are too uncertain for any depth",
            found="the matches fit the poses, but do not make them more accurate",
            expected=f"depths with a sigma under {100.0 * _MAX_RELATIVE_SIGMA:.0f} %",
            hint="give a smaller sigma_deg, sigma_m or sigma_px if that is true; or cameras that are farther apart",
        )  # fmt: skip


def _check_virtual_view(pair: _ImagePair, spacing_px: float) -> None:
    """Raises an error if only the fixed view keeps the pair from giving depths."""
    if replace(pair, choices=replace(pair.choices, view=VirtualView.ADAPTIVE)).find_depths(spacing_px):
        raise EmptyResultError(
            "E-DEPTH-01", f"the {pair.choices.view.value} virtual view gives no depths",
            found="the images fit their poses, but this view lies in their epipolar planes",
            expected="a virtual view across the motion", hint='virtual_view="adaptive"',
        )  # fmt: skip

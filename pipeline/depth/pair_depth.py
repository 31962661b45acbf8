"""The whole method on two images in memory: matches, refined relative pose, epipolar transfer."""

from __future__ import annotations

from dataclasses import astuple, dataclass, replace
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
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
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths
from epitransfer.pipeline.depth.own_side import measure_off_side
from epitransfer.pipeline.inputs.images.reading import stretch_contrast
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
_FEWEST_DEPTHS, _SMALLEST_SIDE_PX = 15, 64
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


class PairDepths(NamedTuple):
    """The depths of n pixels of the ref image."""

    pixels: Floats  # (n, 2) column and row in the image as given
    depth_m: Floats  # (n,) along the optical axis
    sigma_m: Floats  # (n,) from the errors of the matches, of both poses and of the lens; larger if unconfirmed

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
    return depths._replace(sigma_m=np.hypot(depths.sigma_m, doubt * depths.depth_m))


def depth_from_pair(
    ref_image: ArrayLike,
    src_image: ArrayLike,
    camera: Camera | ArrayLike,
    ref_pose: CameraPose | ArrayLike,
    src_pose: CameraPose | ArrayLike,
    *,
    sigma_m: float = 0.05,
    sigma_deg: float = 1.0,
    spacing_px: float = 20.0,
    sigma_focal: float = 0.0,
    sigma_centre_px: float = 0.0,
    sigma_distortion_px: float = 0.0,
    method: str = "epitransfer",
    virtual_view: str = "adaptive",
    matches: tuple[ArrayLike, ArrayLike] | None = None,
    sigma_px: float = _SIGMA_PX,
) -> PairDepths:
    """Metric depths at the corners of one image, from a second image of the same camera and both poses.

    Args:
        ref_image: (height, width) grey or (height, width, 3) RGB, of any number type. It gets the depths.
        src_image: The same scene from another place.
        camera: A `Camera`, or the matrix K (3, 3) of a lens without distortion.
        ref_pose: A `CameraPose`, or the matrix world_from_cam (4, 4), in metres. Camera axes: right, down, forward.
        src_pose: The same for the second image.
        sigma_m: One sigma of each position per axis, without the error that both share.
        sigma_deg: One sigma of each attitude per axis.
        spacing_px: Distance between the corners, in an image of 1600 px.
        sigma_focal: One sigma of the focal length, as a share of it.
        sigma_centre_px: One sigma of the principal point per axis.
        sigma_distortion_px: One sigma of the distortion, at the corner of the image.
        method: "epitransfer", or "dlt" for linear triangulation.
        virtual_view: Of "epitransfer": "adaptive", or fixed as in the paper, "lateral" or "vertical".
        matches: Your own: their pixels (n, 2) in ref, and those in src. Masked ones are not in the result.
        sigma_px: One sigma of each of your matches per axis.

    Raises:
        UsageError: An argument is invalid.
        EmptyResultError: The images do not overlap, do not fit the poses, or are from almost the same place.
    """
    lens = LensSigmas(sigma_focal, 0.0, sigma_centre_px, sigma_distortion_px, 0.0)
    if not all(0.0 <= sigma < np.inf for sigma in astuple(lens)):
        raise _invalid("sigma of the lens", f"{sigma_focal=}, {sigma_centre_px=}, {sigma_distortion_px=}", "at least 0")
    if method not in _METHODS:
        raise _invalid("method", repr(method), ", ".join(_METHODS))
    if virtual_view not in _VIEWS:
        raise _invalid("virtual_view", repr(virtual_view), ", ".join(_VIEWS))
    own = None if matches is None else _matches(matches, sigma_px)
    choices = _PairChoices(lens, method, VirtualView(virtual_view), own)
    pair = orient_pair(ref_image, src_image, camera, ref_pose, src_pose, sigma_m, sigma_deg, spacing_px, choices)
    return _widen_unconfirmed(pair.depths)


@dataclass(frozen=True, slots=True)
class _PairChoices:
    lens: LensSigmas = _EXACT_LENS
    method: str = "epitransfer"
    view: VirtualView = VirtualView.ADAPTIVE
    matches: Matches | None = None


@dataclass(frozen=True, slots=True)
class OrientedPair:
    """Two images with their refined poses."""

    images: tuple[Bytes, Bytes]  # Grey
    camera: Camera
    poses: tuple[CameraPose, CameraPose]
    relative: RelativePose
    depths: PairDepths
    is_confirmed: bool = True  # Whether the matches determine a pose, and it is the given one within its sigmas


def orient_pair(
    ref_image: ArrayLike,
    src_image: ArrayLike,
    camera: Camera | ArrayLike,
    ref_pose: CameraPose | ArrayLike,
    src_pose: CameraPose | ArrayLike,
    sigma_m: float,
    sigma_deg: float,
    spacing_px: float = 20.0,
    choices: _PairChoices | None = None,
) -> OrientedPair:
    """Checks the arguments of `depth_from_pair`, and does its work."""
    if not (0.0 <= sigma_m < np.inf and 0.0 <= sigma_deg < np.inf and 4.0 <= spacing_px < np.inf):
        raise _invalid("sigma or spacing", f"{sigma_m=}, {sigma_deg=}, {spacing_px=}", "at least 0, 0 and 4")
    sigmas = PoseSigmas(*(np.full(3, max(sigma, _LEAST_SIGMA)) for sigma in (sigma_m, np.radians(sigma_deg))))
    images = _grey(ref_image, "ref_image"), _grey(src_image, "src_image")
    poses = _pose(ref_pose, sigmas, "ref_pose"), _pose(src_pose, sigmas, "src_pose")
    pair = _ImagePair(images, _camera(camera, images), poses, choices or _PairChoices())
    found = pair.find_depths(spacing_px) if pair.baseline_m > 0.0 else None
    if pair.baseline_m > 0.0 and not (found and found.is_confirmed):
        _check_conventions(pair)
    if found is None and pair.choices.view is not VirtualView.ADAPTIVE and pair.baseline_m > 0.0:
        _check_virtual_view(pair, spacing_px)
    if found is None:
        raise EmptyResultError(
            "E-DEPTH-01", "the two images give no depths",
            found=f"cameras {pair.baseline_m:.3g} m apart, with sigmas of {sigma_m:g} m and {sigma_deg:g} deg",
            expected="overlapping images with texture that fit their poses, at least six times sigma_m apart",
            hint="check that the poses are world_from_cam, with camera axes right, down, forward, and their sigmas",
        )  # fmt: skip
    return found


@dataclass(frozen=True, slots=True)
class _ImagePair:
    images: tuple[Bytes, Bytes]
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
            return self.check_own_matches(self.choices.matches)
        ref, src = extract_features(_FEW_FEATURES, self.images)
        if min(len(ref.pixels), len(src.pixels)) < _FEWEST_DEPTHS:
            return Matches.isotropic(np.zeros((0, 2)), np.zeros((0, 2)), np.zeros(0), np.zeros(0))
        ref_rows, src_rows = mutual_matches(root_sift(ref.descriptors), root_sift(src.descriptors))
        variance_px2 = (_SIGMA_PX * ref.scale[ref_rows].astype(np.float64)) ** 2
        matches = Matches.isotropic(ref.pixels[ref_rows], src.pixels[src_rows], variance_px2, np.ones(len(ref_rows)))
        return self.check_own_matches(matches)

    def check_own_matches(self, matches: Matches) -> Matches:
        """The user's matches, without those that have no rays. The fit of the pose finds the wrong ones."""
        pixels = np.array([matches.ref_px, matches.src_px])
        if not self.camera.contains(pixels).all():
            raise _invalid("matches", "pixels outside the images", "column and row, from 0")
        return matches.take(np.flatnonzero(np.isfinite(self.camera.rays(pixels)).all(axis=(0, 2))))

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
            return self.depths(self.check_own_matches(self.choices.matches))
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
        kept, camera, names = matches.take(matches.inlier), self.camera, ("ref", "src")
        if len(kept) < _FEWEST_DEPTHS:
            return None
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
        found = estimate_depths(self.choices.method, self.choices.view, "auto", rays, pose, limits)
        good = found.kept
        if good.sum() < _FEWEST_DEPTHS:
            return None
        depths = PairDepths(kept.ref_px[good], found.depths.depth_m[good], np.sqrt(found.depths.variance_m2[good]))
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


def _check_virtual_view(pair: _ImagePair, spacing_px: float) -> None:
    """Raises an error if only the fixed view keeps the pair from giving depths."""
    if replace(pair, choices=replace(pair.choices, view=VirtualView.ADAPTIVE)).find_depths(spacing_px):
        raise EmptyResultError(
            "E-DEPTH-01", f"the {pair.choices.view.value} virtual view gives no depths",
            found="the images fit their poses, but this view lies in their epipolar planes",
            expected="a virtual view across the motion", hint='virtual_view="adaptive"',
        )  # fmt: skip


def _invalid(name: str, found: str, expected: str) -> UsageError:
    return UsageError("E-API-01", f"invalid {name}", found=found, expected=expected)


def _grey(image: ArrayLike, name: str) -> Bytes:
    values = np.asarray(image)
    is_image = values.ndim >= 2 and values.shape[2:] in {(), (1,), (3,), (4,)} and values.dtype.kind in "uif"
    if not (is_image and min(values.shape[:2]) >= _SMALLEST_SIDE_PX and np.isfinite(values).all()):
        expected = f"finite numbers (height, width) or (height, width, 3), at least {_SMALLEST_SIDE_PX} px a side"
        raise _invalid(name, f"{values.dtype} {values.shape}", expected)
    values = np.atleast_3d(values)[..., :3]
    if values.dtype != np.uint8:
        low, high = np.percentile(values[::4, ::4], (0.1, 99.9))
        values = np.rint(np.interp(values, (low, high), (0.0, 255.0))).astype(np.uint8)
    grey = values[..., 0] if values.shape[2] == 1 else cv2.cvtColor(values, cv2.COLOR_RGB2GRAY)
    return stretch_contrast(np.array(grey, np.uint8, order="C"))


def _matrix(value: object) -> Floats:
    """The numbers of an argument; none if it has anything but finite numbers."""
    try:
        return np.asarray_chkfinite(value, np.float64)
    except (TypeError, ValueError):
        return np.empty(0)


def _matches(given: object, sigma_px: float) -> Matches:
    pixels = _matrix(given)
    if pixels.ndim != 3 or pixels.shape[::2] != (2, 2) or pixels.shape[1] < _FEWEST_DEPTHS:
        expected = f"two arrays (n, 2) of finite pixels, with n of at least {_FEWEST_DEPTHS}"
        raise _invalid("matches", f"numbers of the shape {pixels.shape}", expected)
    if not 0.0 < sigma_px < np.inf:
        raise _invalid("sigma_px", repr(sigma_px), "above 0")
    ref_px, src_px = pixels
    return Matches.isotropic(ref_px, src_px, np.full(len(ref_px), sigma_px**2), np.ones(len(ref_px)))


def _camera(camera: Camera | ArrayLike, images: tuple[Bytes, Bytes]) -> Camera:
    if not isinstance(camera, Camera):
        matrix, (height, width) = _matrix(camera), images[0].shape
        if matrix.shape != (3, 3) or not np.allclose(matrix.flat[[1, 3, 6, 7, 8]], (0, 0, 0, 0, 1)):
            raise _invalid("camera", repr(camera), "a Camera, or [[fx, 0, cx], [0, fy, cy], [0, 0, 1]]")
        (fx, _, cx), (_, fy, cy), _ = matrix.tolist()
        camera = Camera("pinhole", width, height, fx, fy, cx, cy)
    if camera.model not in {"pinhole", "brown", "fisheye"} or not (camera.fx > 0.0 and camera.fy > 0.0):
        raise _invalid("camera", repr(camera), "the model pinhole, brown or fisheye, and positive focal lengths")
    if any(image.shape != (camera.height, camera.width) for image in images):
        sizes = " and ".join(f"{image.shape[1]} x {image.shape[0]}" for image in images)
        raise _invalid("image size", sizes, f"that of the camera, {camera.width} x {camera.height}")
    return camera


def _pose(pose: CameraPose | ArrayLike, sigmas: PoseSigmas, name: str) -> MeasuredPose:
    if isinstance(pose, MeasuredPose):
        return pose
    rotation = centre = _matrix(())
    if isinstance(pose, CameraPose):
        rotation, centre = _matrix(pose.rotation), _matrix(pose.centre)
    elif (matrix := _matrix(pose)).shape in {(3, 4), (4, 4)} and np.allclose(matrix[3:], (0, 0, 0, 1)):
        rotation, centre = matrix[:3, :3], matrix[:3, 3]
    is_rotation = rotation.shape == (3, 3) and np.allclose(rotation @ rotation.T, np.eye(3), atol=1e-3)
    if not (is_rotation and np.linalg.det(rotation) > 0.0 and centre.shape == (3,)):
        raise _invalid(name, repr(pose), "CameraPose(rotation (3, 3), centre (3,)), or world_from_cam (4, 4)")
    # Rotations from text files are rounded.
    left, _, right = np.linalg.svd(rotation)
    return MeasuredPose(left @ right, centre, sigmas, PoseSigmas(np.zeros(3), np.zeros(3)))

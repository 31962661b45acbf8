"""Matches a pair without descriptors: searches for ref's corners along their epipolar lines, and fits their patches.

A few corners, the seeds, are matched first. They correct the pose and narrow the depths for all others. Where
these show relief, further corners are matched with smaller patches.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from operator import itemgetter
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import intersect_rays, linearise_epipolar
from epitransfer.pipeline.core.geometry.matches import Matches, MatchRays
from epitransfer.pipeline.core.geometry.nearest_places import find_neighbours
from epitransfer.pipeline.core.geometry.pair_fit import PairFit, fit_pair
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas, RelativePose, relative_pose
from epitransfer.pipeline.core.geometry.tracks import SAME_POINT_PX, nearest_pixels
from epitransfer.pipeline.inputs.images.cache import read_working_copy
from epitransfer.pipeline.inputs.images.reading import check_photo
from epitransfer.pipeline.match.coarse_flow import CoarsePlaces, share_of_twins, surface_at_nodes
from epitransfer.pipeline.match.pair_matching import PosedImage
from epitransfer.pipeline.match.patch_kernels import (
    is_compilation_needed,
    measure_strength,
    predict_patches,
    strongest_corners,
)
from epitransfer.pipeline.match.patch_options import FitOptions
from epitransfer.pipeline.match.point_search import DepthIntervals, LinePieces
from epitransfer.pipeline.match.relief import RELIEF_OPTIONS, PatchLimits, ReliefOptions, find_relief
from epitransfer.pipeline.match.subpixel import CORNER_PATCH, GUIDED_FIT, LEAST_PATCH_CORRELATION, PatchFits, PhotoLevel
from epitransfer.pipeline.match.warps import inverse_2x2

# Longest side of the small images, in which the seeds are found; about.
_SMALL_PX = 400
# Of a corner at half size, in the units of cv2.cornerMinEigenVal: weaker ones have no position.
_LEAST_STRENGTH = 8e-5
# Corners that are tried as seeds: at least `_SEEDS`, and one in `_SEED_EVERY`.
_SEEDS, _SEED_EVERY = 250, 7
# A relative pose needs `_FEWEST_MATCHES`. With `_ENOUGH_SEEDS`, no second way to find seeds is tried.
_FEWEST_MATCHES, _ENOUGH_SEEDS = 12, 20
# Pairs with fewer matches, or a lower share of matched corners, are lost.
_LOST_MATCHES, _LOST_SHARE = 30, 0.01
# Planes across the view that are tried where few matches lie on the ground, in distances of the scene.
_WALLS = (1.0, 2.0)
# Smallest height above ground, in typical heights.
_LEAST_HEIGHT = 0.1
# The flow is in doubt if it matches a lower share of the corners.
_FEW = 0.1
# Largest share of corners with twins, and of matches if they are few. Real photos of fields have up to 0.5.
_MANY_TWINS, _SOME_TWINS = 0.75, 0.5
# A twin misleads the flow only within twice the error of the prediction, which is at most two sigmas.
_TWIN_SIGMAS = 4.0
# Sigma of a predicted depth, as a share.
_DEPTH_SHARE = 0.05
# A search is repeated, at most `_REPEATS` times, if a tenth of its matches lie `_OFF_LINE_PX` off its lines.
_REPEATS, _OFF_LINE_PX = 2, 0.6
# Largest ratio of 1 - correlation between the best place on a line and the next, after adding that of noise to both.
_UNIQUE, _UNIQUE_AMONG_TWINS, _NOISE = 0.7, 0.5, 0.02
# Patches at half size that correlate less are other places.
_LEAST_COARSE_CORRELATION = 0.6
# The sigma in the worst direction and the change of the predicted warp may reach `_MEDIANS` of their pair, within the
# ranges of `PatchLimits`. In a wood all patches fit loosely; among better ones, a loose one lies on an outline.
_MEDIANS = 2.0
_ON_GRID = PatchLimits(CORNER_PATCH, LEAST_PATCH_CORRELATION, sigma_px=(0.18, 0.4), bend=(0.2, 0.35))
# Predicted warps that change a patch's area by more are not tried.
_AREA_CHANGES = (0.15, 7.0)
# The fit at half the matching size: half the patch's side, sigma of its weights in half sides, and its limits.
_COARSE = 4, 0.8
_COARSE_FIT = FitOptions(affine=False, steps=6, reach_px=6.0, still_px=0.2, prior=0.0)
_NO_MATCHES = Matches.isotropic(np.empty((0, 2)), np.empty((0, 2)), np.empty(0), np.empty(0))


@dataclass(frozen=True, slots=True)
class _FineCorners:
    """The corners of a finer grid."""

    pixels: Floats  # (m, 2) of the photo
    nearest: Ints  # (m,) row in `TrackedPhoto.corners`
    spacing_px: float  # of those, in the photo


@dataclass(frozen=True, slots=True)
class TrackedPhoto:
    """What the tracker needs of a photo."""

    camera: Camera  # of the photo as given
    pose: MeasuredPose  # as logged, or the first pose
    small: PhotoLevel
    half: PhotoLevel  # at half the matching size
    fine: tuple[PhotoLevel, ...]  # at matching size, then larger ones
    corners: Floats  # (n, 2) px of the photo, one of each cell of a grid
    twins: float  # share of corners with a similar place nearby
    tie_points: Floats | None = None  # (m, 3) column, row and depth
    fine_corners: _FineCorners | None = None


@dataclass(frozen=True, slots=True)
class Tracker:
    """Matches pairs without descriptors; small, because every worker gets a copy."""

    max_image_px: int  # photos are halved until their longest side is nearest to this: the matching size
    spacing_px: float  # distance between corners at that size; photos of half the size have half as many corners
    full_size: bool  # whether to refine the matches in the larger images
    band_sigmas: float  # largest distance from the logged epipolar line, in sigmas
    scene_m: float  # height above the ground, or distance of a scene without level ground
    ground_m: float | None  # height of the ground, on the axes of the poses; None if there is no level ground
    relief: ReliefOptions | None = RELIEF_OPTIONS  # None matches only the even grid
    halvings: int = 0  # further ones, for photos that have no detail at the matching size
    trusts_prediction: bool = True  # Whether a close prediction may choose among places that look alike

    def load(self, source: PosedImage, cache: Path | None = None, *, is_ref: bool = True) -> TrackedPhoto:
        """Reads and prepares the working copy of a photo."""
        # A changed photo stops the run, whether its copy is still there or not.
        check_photo(source.file)
        grey = read_working_copy(source.file, cache, self.max_image_px)
        return self.prepare(grey, source.camera, source.pose, is_ref=is_ref, tie_points=source.tie_points)

    def prepare(
        self, grey: Bytes, camera: Camera, pose: MeasuredPose, *, is_ref: bool = True, tie_points: Floats | None = None
    ) -> TrackedPhoto:
        """Shrinks a photo (height, width), which may be smaller than its camera; only a ref gets corners."""
        whole = PhotoLevel.of_camera(grey, camera)
        matched = whole.count_halvings(self.max_image_px) + self.halvings
        small = max(whole.count_halvings(_SMALL_PX), matched)
        levels = whole.build_pyramid(max(matched + 1, small))
        with_detail = levels[matched::-1] if self.full_size and not self.halvings else [levels[matched]]
        fine = tuple(level.blur() for level in with_detail)
        photo = TrackedPhoto(camera, pose, levels[small], levels[matched + 1], fine, np.empty((0, 2)), 0.0, tie_points)
        return self.add_corners(photo) if is_ref else photo

    def add_corners(self, photo: TrackedPhoto) -> TrackedPhoto:
        """The photo as a ref."""
        corners, further = self._find_corners(photo.fine[0], photo.half)
        twins = share_of_twins(photo.half, corners, _MANY_TWINS)
        return replace(photo, corners=corners, twins=twins, fine_corners=further)

    def _find_corners(self, matched: PhotoLevel, half: PhotoLevel) -> tuple[Floats, _FineCorners | None]:
        strength = measure_strength(half.image)
        side_px = max(matched.image.shape)
        # A photo of half the size has half as many corners.
        spacing = (
            self.spacing_px
            * side_px
            / math.sqrt(self.max_image_px * min(self.max_image_px, side_px / matched.scale[0]) / 2**self.halvings)
        )

        def in_photo(found: Ints) -> Floats:
            # Whole pixels at matching size: their patches need no interpolation.
            return matched.full_pixels(np.rint(matched.pixels(half.full_pixels(found.astype(np.float64)))))

        found = strongest_corners(strength, 0.5 * spacing, _COARSE[0] + 1, _LEAST_STRENGTH)
        if not (self.relief and len(found)):
            return in_photo(found), None
        # Only a peak is the same place in the next photo.
        peaks = strength * (strength == cv2.dilate(strength, np.ones((3, 3), np.uint8)))
        fine = strongest_corners(peaks, 0.5 * spacing / self.relief.finer, _COARSE[0] + 1, self.relief.strength)
        nearest = find_neighbours(found, fine, 1)[1][:, 0]
        return in_photo(found), _FineCorners(in_photo(fine), nearest, spacing / matched.scale[0])

    def match(self, ref: TrackedPhoto, src: TrackedPhoto) -> Matches:
        """Matches ref's corners to src; the score is the correlation of the patches."""
        pair = _Pair(ref, src, relative_pose(ref.pose, src.pose), self.band_sigmas)
        if len(pair.rows) < _FEWEST_MATCHES:
            return _NO_MATCHES
        tries = []
        for seeds in self._find_seeds(pair):
            tries.append(seeds)
            if len(seeds) >= _ENOUGH_SEEDS:
                break
        if not tries:
            return _NO_MATCHES
        found = max(tries, key=len)
        for _ in range(1 + _REPEATS):
            guide = found
            if len(guide) < _FEWEST_MATCHES:
                break
            found = max(pair.search(pair.rows, guide.known_points(), guide.fit.pose), guide, key=len)
            if found.miss_rad(guide.fit.pose) * src.camera.focal_px * src.half.scale[0] < _OFF_LINE_PX:
                break
        fits, inlier = found.fits, found.fit.inlier
        if self.relief and ref.fine_corners and len(found) >= _count_needed(ref):
            further = pair.search_relief(found, ref.fine_corners, self.relief)
            fits = fits.join(further)
            inlier = np.append(inlier, np.ones(len(further.ref_px), np.bool_))
        return Matches(fits.ref_px, fits.src_px, fits.covariance, fits.correlation, inlier)

    def is_lost(self, ref: TrackedPhoto, found: Matches) -> bool:
        """Whether another matcher should try the pair."""
        return bool(found.inlier.sum() < _count_needed(ref))

    def _find_seeds(self, pair: _Pair) -> Iterator[_Consensus]:
        """Sets of seeds, the cheapest first: along the lines of a first pose, then by optical flow."""
        ref, src = pair.ref, pair.src
        few = pair.rows[:: np.clip(len(pair.rows) // _SEEDS, 1, _SEED_EVERY)]
        planes = [np.array([0.0, 0.0, 1.0 / (factor * self.scene_m)]) for factor in _WALLS]
        if ref.tie_points is not None:
            known = np.column_stack([ref.camera.rays(ref.tie_points[:, :2])[:, :2], 1.0 / ref.tie_points[:, 2]])
            yield pair.search(few, known, pair.prior, coarse=True)
            yield pair.search(pair.rows, known, pair.prior, coarse=True)
            planes = [surface_at_nodes(ref.tie_points, ref.camera, ref.small)]
        elif self.ground_m is not None:
            height_m = max(float(ref.pose.centre[2]) - self.ground_m, _LEAST_HEIGHT * self.scene_m)
            planes.insert(0, -ref.pose.rotation[2] / height_m)
        # The flow may be wrong by one panel or row everywhere.
        reach_px = pair.measure_reach(self.scene_m) if self.trusts_prediction else math.inf
        is_repeated = ref.twins > _MANY_TWINS
        if is_repeated and share_of_twins(ref.half, ref.corners, _MANY_TWINS, reach_px) > _MANY_TWINS:
            return
        predict = partial(
            CoarsePlaces.on_plane, (ref.small.image, src.small.image), (ref.camera, src.camera), pair.prior
        )
        yield pair.follow_flow(few, predict(planes[0]), reach_px)
        yield pair.follow_flow(pair.rows, predict(planes[0]), reach_px)
        if is_repeated:
            return
        # The attitude or the scene is not as logged.
        yield pair.follow_flow(pair.rows, max((predict(plane).align() for plane in planes), key=itemgetter(0))[1])


def _measure_bend(predicted: Floats, fitted: Floats) -> Floats:
    """(n,) by how much warps (n, 2, 2) differ: the largest entry of predicted^-1 fitted - I."""
    a, b, c, d = predicted.reshape(-1, 4).T
    p, q, r, s = (fitted - predicted).reshape(-1, 4).T
    return np.abs([d * p - b * r, d * q - b * s, a * r - c * p, a * s - c * q]).max(axis=0) / np.abs(a * d - b * c)


def _count_needed(ref: TrackedPhoto) -> float:
    return max(_LOST_MATCHES, _LOST_SHARE * len(ref.corners))


@dataclass(frozen=True, slots=True)
class _Consensus:
    """Fitted patches and the pose that they agree on; its length is the number of inliers."""

    fits: PatchFits
    rays: MatchRays
    fit: PairFit

    def __len__(self) -> int:
        return int(np.count_nonzero(self.fit.inlier))

    def known_points(self) -> Floats:
        """(n, 3) x and y of the inliers' rays in ref, and their inverse depths."""
        rays, pose = self.rays.take(np.flatnonzero(self.fit.inlier)), self.fit.pose
        inverse_ranges, _ = intersect_rays(rays.ref, rays.src @ pose.rotation, pose.centre)
        return np.column_stack([rays.ref[:, :2], inverse_ranges * np.linalg.norm(rays.ref, axis=1)])

    def miss_rad(self, pose: RelativePose) -> float:
        """The angle from the epipolar lines of another pose that a tenth of the inliers exceed."""
        some = self.rays.take(np.flatnonzero(self.fit.inlier)[:: 1 + len(self) // _SEEDS])
        angles = np.sort(np.abs(linearise_epipolar(some, pose.rotation.T, pose.centre).sine))
        return float(angles[9 * len(angles) // 10])


class _Pair:
    """The ways to match corners of ref to src."""

    def __init__(self, ref: TrackedPhoto, src: TrackedPhoto, prior: RelativePose, band_sigmas: float) -> None:
        self.ref, self.src, self.prior, self.band_sigmas = ref, src, prior, band_sigmas
        self.rays = ref.camera.rays(ref.corners)
        self.by_pixel = inverse_2x2(ref.camera.pixel_jacobian(self.rays))
        self.rows = np.flatnonzero(np.isfinite(self.rays[:, 0]))

    def search(self, rows: Ints, known: Floats, pose: RelativePose, *, coarse: bool = False) -> _Consensus:
        """Searches for some corners near the depths of known points; small images bear a larger error of the pose."""
        ref, src = (photo.small if coarse else photo.half for photo in (self.ref, self.src))
        rays = self.rays.take(rows, 0)
        depths = DepthIntervals.around(rays[:, :2], known)
        lines = LinePieces.of(rays, self.by_pixel.take(rows, 0), depths, pose, self.src.camera)
        corners = self.ref.corners.take(rows, 0)
        return self.judge(self._fit_patches(self._scan(ref, src, corners, lines), coarse=coarse))

    def search_relief(self, first: _Consensus, fine: _FineCorners, options: ReliefOptions) -> PatchFits:
        """The further matches where the first ones show relief. They do not change the pose."""
        ref, src, pose = self.ref, self.src, first.fit.pose
        corners, depths = self._choose_further_corners(first, fine, options)
        rays = ref.camera.rays(corners)
        lines = LinePieces.of(rays, inverse_2x2(ref.camera.pixel_jacobian(rays)), depths, pose, src.camera)
        found = self._fit_patches(self._scan(ref.half, src.half, corners, lines), coarse=False, limits=options.fit)
        matched = MatchRays.from_pixels(found.ref_px, found.src_px, ref.camera, src.camera, found.covariance)
        return found.take(first.fit.accepts(matched))

    def _choose_further_corners(
        self, first: _Consensus, fine: _FineCorners, options: ReliefOptions
    ) -> tuple[Floats, DepthIntervals]:
        pose, known = first.fit.pose, np.nan_to_num(first.known_points())
        rays = self.rays[self.rows]
        inverse_depth = np.maximum(fit_heights(known[None]).height_at(rays[:, :2]), 0.0)
        in_src = rays @ pose.rotation.T + inverse_depth[:, None] * pose.translation
        rows = self.rows[self.src.camera.contains(self.src.camera.project(in_src))]
        xy, focal_px = self.rays[rows, :2], self.ref.camera.focal_px
        parallax_px = np.hypot(*(pose.centre[:2] - pose.centre[2] * xy).T) * focal_px * self.ref.fine[0].scale[0]
        is_rough, is_hole, depths = find_relief(xy, known, fine.spacing_px / focal_px, parallax_px, options)
        place = np.full(len(self.rays), -1)
        place[rows[is_rough]] = np.flatnonzero(is_rough)
        finer = np.flatnonzero(place[fine.nearest] >= 0)
        finer = finer[nearest_pixels(first.fits.ref_px, fine.pixels[finer], SAME_POINT_PX)[0] < 0]
        # Most holes are water or foliage, where a finer grid would only cost time.
        again = np.flatnonzero(is_hole & ~is_rough)
        corners = np.vstack([fine.pixels[finer], self.ref.corners[rows[again]]])
        return corners, depths.take(np.append(place[fine.nearest[finer]], again))

    def _scan(self, ref: PhotoLevel, src: PhotoLevel, corners: Floats, lines: LinePieces) -> PatchFits:
        """The corners that have one clear place on their lines."""
        places, best, second = lines.search(ref, src, corners)
        good, ratio = best > _LEAST_COARSE_CORRELATION, (1.0 + _NOISE - best) / (1.0 + _NOISE - second)
        if self.ref.twins > _MANY_TWINS:
            # A twin wins by chance, or because the place itself lies outside the photo.
            good &= (ratio < _UNIQUE_AMONG_TWINS) & self.src.camera.contains(lines.place + lines.to_near)
        good &= ratio < _UNIQUE
        rows = np.flatnonzero(good)
        return PatchFits.start(corners.take(rows, 0), places.take(rows, 0), lines.warp.take(rows, 0))

    def measure_reach(self, scene_m: float) -> float:
        """Up to which distance a twin may be nearer to the predicted place than the match is; px at half size."""
        ties = self.ref.tie_points
        distance_m = scene_m if ties is None else float(np.median(ties[:, 2]))
        variances = np.diag(self.prior.covariance)
        shift_m2 = variances[3:].max() + np.sum((_DEPTH_SHARE * self.prior.centre) ** 2)
        sigma_rad = math.sqrt(variances[:3].max() + shift_m2 / distance_m**2)
        return _TWIN_SIGMAS * sigma_rad * self.src.camera.focal_px * float(self.src.half.scale[0])

    def follow_flow(self, rows: Ints, start: CoarsePlaces, reach_px: float = math.inf) -> _Consensus:
        """Matches some corners where the optical flow puts them; see `measure_reach`."""
        ref, src, corners = self.ref.small, self.src.small, self.ref.corners[rows]
        places, slopes = predict_patches(start.add_flow(), ref.pixels(corners), 4.0)
        warp = slopes.astype(np.float64) * (ref.scale / src.scale[:, None])
        fits = self._fit_patches(PatchFits.start(corners, src.full_pixels(places), warp), coarse=True)
        is_few = len(fits.ref_px) < _FEW * len(rows)
        if is_few and share_of_twins(self.ref.half, fits.ref_px, within_px=reach_px) > _SOME_TWINS:
            fits = fits.take(np.zeros(len(fits.ref_px), np.bool_))
        return self.judge(fits)

    def judge(self, fits: PatchFits) -> _Consensus:
        """Finds the matches that agree with the prior within its error, and with each other."""
        rays = MatchRays.from_pixels(fits.ref_px, fits.src_px, self.ref.camera, self.src.camera, fits.covariance)
        focal_px = self.src.camera.focal_px * float(self.src.fine[0].scale[0])
        return _Consensus(fits, rays, fit_pair(rays, self.prior, self.band_sigmas, focal_px, _FEWEST_MATCHES))

    def _fit_patches(self, start: PatchFits, *, coarse: bool, limits: PatchLimits = _ON_GRID) -> PatchFits:
        ref, src, warp = self.ref, self.src, start.warp
        area = warp[:, 0, 0] * warp[:, 1, 1] - warp[:, 0, 1] * warp[:, 1, 0]
        area *= np.prod(src.half.scale / ref.half.scale)
        found = start.take(src.camera.contains(start.src_px) & (area > _AREA_CHANGES[0]) & (area < _AREA_CHANGES[1]))
        if coarse and ref.small is not ref.half:
            found = found.refit(ref.half, src.half, _COARSE, _COARSE_FIT)
            found = found.take(found.correlation > _LEAST_COARSE_CORRELATION)
        predicted = found.warp
        found = found.refit(ref.fine[0], src.fine[0], limits.patch, GUIDED_FIT)
        bend = _measure_bend(predicted, found.warp)
        is_alike = found.correlation > limits.correlation
        good = is_alike.copy()
        if good.any():
            sigma_px = found.largest_sigma() * src.fine[0].scale[0]
            for values, within in ((sigma_px, limits.sigma_px), (bend, limits.bend)):
                good &= values < np.clip(_MEDIANS * np.median(values[is_alike]), *within)
        return found.take(good).refine(ref.fine, src.fine, limits.patch)


def compile_kernels(announce: Callable[[str], None] = print) -> None:
    """Compiles the loops for this machine, unless that is done; `announce` gets a message if it takes time."""
    if is_compilation_needed():
        announce("compiling the matching code for this machine; this takes some seconds, and only once")
    grey = cv2.GaussianBlur(np.random.default_rng(0).integers(0, 256, (120, 160), np.uint8), (0, 0), 2.0)
    sigmas = PoseSigmas(np.ones(3), np.ones(3))
    poses = (MeasuredPose(np.eye(3), centre, sigmas, sigmas) for centre in np.eye(3)[:2])
    tracker = Tracker(640, 20.0, True, 4.0, 1.0, None)
    ref, src = (
        tracker.prepare(np.asarray(grey, np.uint8), Camera("pinhole", 160, 120, 150.0, 150.0, 80.0, 60.0), pose)
        for pose in poses
    )
    tracker.match(replace(ref, tie_points=np.ones((1, 3))), src)
    rays, pose = MatchRays(*np.ones((3, 1, 3))), relative_pose(ref.pose, src.pose)
    _Consensus(PatchFits.start(*np.zeros((3, 0))), rays, fit_pair(rays, pose, 1.0, 1.0, 1)).known_points()

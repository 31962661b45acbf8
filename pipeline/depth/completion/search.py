"""Guided matching: fits the patch of a corner where its depth puts it in a further photo."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.flight import Flight, select
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import may_be_in_view
from epitransfer.pipeline.core.geometry.epipolar import epipolar_residuals
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import (
    LENS,
    RelativePose,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.depth.completion.corners import Corners, fit_slopes
from epitransfer.pipeline.depth.completion.options import COMPLETION_OPTIONS, CompletionOptions
from epitransfer.pipeline.depth.completion.views import choose_views
from epitransfer.pipeline.inputs.images.cache import read_working_copy
from epitransfer.pipeline.inputs.images.fixed_pattern import shows_scene
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.pipeline.match.point_search import DepthIntervals, LinePieces
from epitransfer.pipeline.match.subpixel import GUIDED_FIT, PatchFits, PhotoLevel
from epitransfer.pipeline.match.warps import inverse_2x2

_QUADRANTS = 4

# An interval of this share of the inverse depth gives only the direction of a line.
_NO_LENGTH = 1e-6
_BEST_SHARE = 0.1
_SAMPLED_RAYS = 30


@dataclass(frozen=True, slots=True)
class SearchPlan:
    """Where the corners of each ref frame may be sought."""

    candidates: Mapping[str, Sequence[str]]  # By ref frame; none if its photo is gone
    places: Mapping[str, int]  # By frame, from `label_places`
    tracked: Mapping[str, Floats]  # By ref frame, from `list_tracked_corners`
    matching_px: float  # Photos are halved until their longest side is nearest to this
    cache: Path | None
    near_m: float  # Beyond this range, a depth needs a third photo
    options: CompletionOptions = COMPLETION_OPTIONS
    range_factors: Mapping[str, float] = field(default_factory=dict)  # By frame: of its own `near_m`, unless it is 1

    def find_near_m(self, ref: str) -> float:
        """That of one frame."""
        return self.near_m * self.range_factors.get(ref, 1.0)

    def subset(self, refs: Sequence[str]) -> SearchPlan:
        """The plan for some ref frames."""
        return replace(self, candidates=select(self.candidates, refs), tracked=select(self.tracked, refs))

    def find_places(self, frames: Sequence[str]) -> Ints:
        """(k,) the places of some frames."""
        return np.array([self.places[name] for name in frames])


@dataclass(frozen=True, slots=True)
class Sighting:
    """What a further photo shows of the corners that were sought in it."""

    src: str
    pose: RelativePose
    fits: PatchFits  # Of those that it shows
    in_place: Ints  # Their rows
    displaced: Ints  # Rows of those that it shows clearly, but elsewhere
    absent: Ints  # Rows of those that it should show, and does not


class _SearchedPhoto(NamedTuple):
    fine: PhotoLevel  # At matching size
    half: PhotoLevel


class _Surface(NamedTuple):
    """The m corners of a ref frame, each on a small plane."""

    ref: str
    pixels: Floats  # (m, 2)
    rays: Floats  # (m, 3)
    by_pixel: Floats  # (m, 2, 2) their derivatives
    depths: DepthIntervals  # Only the sought ones have a slope
    points_m: Floats  # (m, 3) ENU


class CornerSearch:
    """Seeks corners in further photos. It keeps the last `photos`, since the next ref needs most of them."""

    def __init__(
        self, plan: SearchPlan, flight: Flight, lenses: Mapping[str, SeenLens], photos: RecentPhotos[Any] | None = None
    ) -> None:
        self.plan = plan
        self._options = plan.options
        self._flight = flight
        self._lenses = lenses
        self._photos: RecentPhotos[_SearchedPhoto] = photos or RecentPhotos(plan.options.candidates + 1)

    def _photo(self, frame: str) -> _SearchedPhoto:
        return self._photos.get(frame, partial(_read_photo, self.plan, self._flight, frame))

    def seek(self, ref: str, paired: Sequence[str], corners: Corners) -> Iterator[Sighting]:
        """Seeks the weakly held corners, whose depths come from the src frames `paired`."""
        candidates = self.plan.candidates.get(ref)
        paired_places = self.plan.find_places(paired)
        rows = self._find_weakly_held(ref, corners, paired_places)
        if not candidates or not len(rows) or len(corners) <= self._options.neighbours:
            return
        surface = self._describe_surface(ref, corners, rows)
        points_m = surface.points_m[rows]
        is_open = np.array([self._has_in_view(name, points_m) for name in candidates])
        is_open &= ~corners.are_seen_from(self.plan.find_places(candidates), paired_places)[:, rows]
        origin_m = self._flight.refined_poses[ref].centre
        paired_m = self._centres(paired)[corners.weights[:, rows].argmax(axis=0)]
        further_m = self._centres(candidates)
        chosen = choose_views(points_m - origin_m, paired_m - origin_m, further_m - origin_m, is_open, self._options)
        for src, is_chosen in zip(candidates, chosen, strict=True):
            if is_chosen.any():
                yield self._seek_in(src, surface, rows[is_chosen])

    def _find_weakly_held(self, ref: str, corners: Corners, paired_places: Ints) -> Ints:
        """The rows of the corners that neither their own pairs hold, nor a track. Far ones need their own proof."""
        is_tracked = nearest_pixels(self.plan.tracked.get(ref, np.zeros((0, 2))), corners.pixels, 0.0)[0] >= 0
        range_m = np.linalg.norm(self._flight.cameras[ref].rays(corners.pixels), axis=1) / corners.inverse_depth
        is_held = is_tracked & (range_m < self.plan.find_near_m(ref))
        return np.flatnonzero(~is_held & (corners.count_places(paired_places) < self._options.well_held))

    def _centres(self, frames: Sequence[str]) -> Floats:
        return np.array([self._flight.refined_poses[name].centre for name in frames])

    def _describe_surface(self, ref: str, corners: Corners, rows: Ints) -> _Surface:
        camera = self._flight.cameras[ref]
        rays = camera.rays(corners.pixels)
        expected = corners.inverse_depth
        slope = np.zeros((len(corners), 2))
        slope[rows] = fit_slopes(rays[:, :2], expected, rows, self._options.neighbours)
        slack = _NO_LENGTH * expected
        depths = DepthIntervals(expected, expected - slack, expected + slack, slope)
        sights_m = rays @ self._flight.refined_poses[ref].rotation.T / expected[:, None]
        points_m = self._centres_of_rows(ref, corners.pixels) + sights_m
        return _Surface(ref, corners.pixels, rays, inverse_2x2(camera.pixel_jacobian(rays)), depths, points_m)

    def _centres_of_rows(self, frame: str, pixels: Floats) -> Floats:
        """(n, 3) where the camera was when it read these pixels."""
        lens = self._lenses[frame]
        return self._flight.refined_poses[frame].centre + np.outer(lens.camera.row_times(pixels), lens.velocity_m_s)

    def _project(self, frame: str, points_m: Floats) -> Floats:
        camera = self._flight.cameras[frame]
        pose = self._flight.refined_poses[frame]
        pixels = camera.project((points_m - pose.centre) @ pose.rotation)
        if not camera.readout_s:
            return pixels
        return camera.project((points_m - self._centres_of_rows(frame, pixels)) @ pose.rotation)

    def _has_in_view(self, frame: str, points_m: Floats) -> Bools:
        camera = self._flight.cameras[frame]
        size = camera.width, camera.height
        pose = self._flight.refined_poses[frame]
        in_cam = pose.rotation.T @ points_m.T - (pose.centre @ pose.rotation)[:, None]
        inside = may_be_in_view(camera, in_cam)
        pixels = camera.project(in_cam.compress(inside, axis=1).T)
        border_px = self._options.border_px * max(1.0, max(size) / self.plan.matching_px)
        is_clear = camera.contains(pixels - border_px) & camera.contains(pixels + border_px)
        is_clear[is_clear] = shows_scene(self._flight.images[frame], pixels.compress(is_clear, axis=0), size)
        inside[inside] = is_clear
        return inside

    def _seek_in(self, src: str, surface: _Surface, rows: Ints) -> Sighting:
        photos = self._photo(surface.ref), self._photo(src)
        pose = _relate_frames(self._flight, surface.ref, src)
        depths = surface.depths.take(rows)
        lines = LinePieces.of(surface.rays[rows], surface.by_pixel[rows], depths, pose, self._flight.cameras[src])
        start = PatchFits.start(surface.pixels[rows], self._project(src, surface.points_m[rows]), lines.warp)
        fits, is_match = self._fit(photos, start)
        # A fit also fails for a plain or a skewed patch. A coarser look tells these from a patch that is not there.
        failed = start.take(~is_match)
        along = lines.to_near[~is_match]
        short_lines = LinePieces(failed.src_px, along, along, failed.warp)
        coarse_px, likeness, _ = short_lines.search(photos[0].half, photos[1].half, failed.ref_px)
        found_px = fits.src_px.copy()
        found_px[~is_match] = np.where(likeness[:, None] > self._options.unlike, coarse_px, np.inf)
        shift_px = np.linalg.norm(found_px - start.src_px, axis=1) * photos[1].fine.scale[0]
        is_in_place = shift_px < self._limit_shift_px(shift_px[is_match])

        is_confirmed = is_match & is_in_place
        if not self._is_tied(src, pose, surface.rays[rows], start.src_px):
            return Sighting(src, pose, fits.take(is_confirmed), rows[is_confirmed], rows[:0], rows[:0])
        is_displaced = is_match & ~is_in_place
        is_clear = is_match.mean() >= self._options.clear_share
        is_absent = ~is_match & ~is_in_place & is_clear
        is_absent[is_absent] = ~self._may_be_hidden(src, surface, rows[is_absent], lines.to_near[is_absent])
        return Sighting(src, pose, fits.take(is_confirmed), rows[is_confirmed], rows[is_displaced], rows[is_absent])

    def _is_tied(self, src: str, pose: RelativePose, ref_rays: Floats, src_px: Floats) -> bool:
        """Whether the poses are accurate enough to say where src must show the corners. Between parts, they are not."""
        camera = self._flight.cameras[src]
        some = slice(None, None, 1 + len(ref_rays) // _SAMPLED_RAYS)
        src_rays = camera.rays(src_px[some]) @ pose.rotation
        if pose.by_lens is not None:
            # An error of the lens and the change of the pose that goes with it cancel in the photo.
            pose = replace(pose, covariance=pose.covariance - pose.by_lens @ pose.by_lens.T)
        with np.errstate(invalid="ignore"):
            sigma_rad = epipolar_residuals(ref_rays[some], src_rays, pose, np.zeros((3, len(src_rays)))).sigma_rad
        sigma_px = np.median(np.nan_to_num(sigma_rad)) * camera.focal_px * self._photo(src).fine.scale[0]
        return bool(sigma_px < self._options.tied_px)

    def _limit_shift_px(self, shifts_px: Floats) -> float:
        """Errors of the poses shift all matches of a photo. The best ones show by how much, even among many wrong."""
        usual_px = float(np.quantile(shifts_px, _BEST_SHARE)) if len(shifts_px) else 0.0
        return max(self._options.shift_px, self._options.usual_shifts * usual_px)

    def _fit(self, photos: tuple[_SearchedPhoto, _SearchedPhoto], start: PatchFits) -> tuple[PatchFits, Bools]:
        """The fitted patches, and which of them are matches."""
        ref, src = photos
        fits = start.refit(ref.fine, src.fine, self._options.patch, GUIDED_FIT)
        is_sharp = fits.largest_sigma() * src.fine.scale[0] < self._options.sigma_px
        added_px2 = (self._options.unadjusted_px / src.fine.scale[0]) ** 2
        fits = replace(fits, covariance=fits.covariance + added_px2 * np.array([1.0, 0.0, 1.0]))
        return fits, is_sharp & (fits.correlation > self._options.correlation)

    def _may_be_hidden(self, src: str, surface: _Surface, rows: Ints, to_near: Floats) -> Bools:
        """`to_near` (n, 2) are the pieces of their lines."""
        if not len(rows):
            return np.zeros(0, np.bool_)
        depths = surface.depths
        parallax_px = (
            np.linalg.norm(to_near * self._photo(src).fine.scale, axis=1) / (depths.near - depths.expected)[rows]
        )
        planes = _CornerSurface(surface.rays[:, :2], depths.expected, depths.slope)
        return planes.find_hidden(rows, self._project(src, surface.points_m), parallax_px, self._options)


def count_objections(corners: Corners, sightings: Sequence[Sighting], options: CompletionOptions) -> Ints:
    """(m,) how many further photos speak against the depth of each corner.

    If they show many corners of a pair elsewhere, the scene has moved between its two photos, as shadows do. That
    speaks against all its corners that nothing confirms, also where no third photo looks.
    """
    objections = np.zeros(len(corners), np.int64)
    is_confirmed, is_displaced = np.zeros((2, len(corners)), np.bool_)
    for sighting in sightings:
        objections[sighting.displaced] += 1
        objections[sighting.absent] += 1
        is_confirmed[sighting.in_place] = True
        is_displaced[sighting.displaced] = True
    in_pair = corners.weights > 0.0
    judged = np.sum(in_pair & (is_confirmed | is_displaced), axis=1)
    wrong = np.sum(in_pair & is_displaced & ~is_confirmed, axis=1)
    has_moved = (wrong >= options.fewest_moved) & (wrong > options.moved_share * judged)
    is_in_doubt = ~is_confirmed & ~in_pair[~has_moved].any(axis=0)
    return np.maximum(objections, is_in_doubt)


def _read_photo(plan: SearchPlan, flight: Flight, frame: str) -> _SearchedPhoto:
    whole = PhotoLevel.of_camera(read_working_copy(flight.images[frame], plan.cache), flight.cameras[frame])
    *_, matched, half = whole.build_pyramid(whole.count_halvings(plan.matching_px) + 1)
    return _SearchedPhoto(matched.blur(), half)


def _relate_frames(flight: Flight, ref: str, src: str) -> RelativePose:
    """The relative pose of two adjusted frames, with its covariance."""
    poses = flight.refined_poses[ref], flight.refined_poses[src]
    jacobian = relative_jacobian(*poses)
    covariance = flight.pose_covariances.of_frames((ref, src, LENS))
    pose = relative_pose_with_covariance(*poses, jacobian @ covariance[:12, :12] @ jacobian.T)
    return replace(pose, by_lens=jacobian @ covariance[:12, 12:])


@dataclass(frozen=True, slots=True)
class _CornerSurface:
    """The m corners of a ref frame, each on a small plane."""

    xy: Floats  # (m, 2) of their rays
    inverse_depth: Floats  # (m,)
    slope: Floats  # (m, 2) of the inverse depth

    def find_hidden(self, rows: Ints, src_px: Floats, parallax_px: Floats, options: CompletionOptions) -> Bools:
        """(n,) whether some corners lie, in src, among others that stand in front of their planes.

        `src_px` (m, 2) are the places of all corners. `parallax_px` (n,) is the shift there per unit of inverse depth.
        """
        least = options.hiding_px / parallax_px[:, None]
        in_src = _find_nearest(np.nan_to_num(src_px, nan=1e9), rows, options.neighbours)
        is_covered = np.any(self._measure_relief(rows, in_src) > least, axis=1)
        # The ground would hide every wrong point below it. So a corner at the bottom of a pit has no excuse.
        in_ref = _find_nearest(self.xy, rows, options.pit_neighbours)
        quadrant = (self.xy[in_ref] > self.xy[rows, None]) @ (1, 2)
        is_rim = self._measure_relief(rows, in_ref) > least
        is_in_pit = np.all([np.any(is_rim & (quadrant == one), axis=1) for one in range(_QUADRANTS)], axis=0)
        return np.asarray(is_covered & ~is_in_pit)

    def _measure_relief(self, rows: Ints, others: Ints) -> Floats:
        """(n, k) how far some corners (n, k) stand in front of the planes of `rows` (n,), as an inverse depth."""
        steps = self.xy[others] - self.xy[rows, None]
        of_plane = self.inverse_depth[rows, None] + np.einsum("nki,ni->nk", steps, self.slope[rows])
        return np.asarray(self.inverse_depth[others] - of_plane)


def _find_nearest(places: Floats, rows: Ints, count: int) -> Ints:
    tree = cKDTree(places, balanced_tree=False, compact_nodes=False)
    return np.asarray(tree.query(places[rows], min(count + 1, len(places)))[1])

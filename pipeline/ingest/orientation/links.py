"""Small features of each photo, and the links between two photos: their matches and relative pose."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np
import poselib

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import intersect_rays
from epitransfer.pipeline.core.geometry.nearest_places import find_neighbours
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import find_median, fit_most, geman_mcclure
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.inputs.images.cache import read_working_copy, write_cache_file
from epitransfer.pipeline.inputs.images.fixed_pattern import shows_scene
from epitransfer.pipeline.inputs.images.reading import resize_quickly, to_full_pixels
from epitransfer.pipeline.match.features import Features, keep_features, mutual_matches, root_sift
from epitransfer.pipeline.refine.pair.relative_pose import IDEAL_CAMERA, poses_of_plane

FEWEST_MATCHES = 15
# The same under poses that are known. Fewer points also tell nothing of a link or a photo.
FEWEST_POINTS = 8
# Links and photos in a shard of the quick steps, which then takes about ten milliseconds.
LINK_SHARD = 60
PHOTO_SHARD = LINK_SHARD // 4
# More do not improve a first pose.
_MOST_MATCHES = 150
# But at a joint, few of them are seen by a third photo too.
_MOST_AT_JOINT = 600
_RATIO = 0.82
# This many of the strongest features are compared first, which is quick.
_STRONGEST = 600
# Longer side of the small image, to which limits refer.
_SMALL_PX = 640
# Largest epipolar error, in pixels of the small image. It includes the error of a lens without calibration.
LARGEST_ERROR_PX = 2.0
# Features hardly match if the optical axes differ by more.
LARGEST_TURN_RAD = np.radians(45.0)
# Usual epipolar error, as a share of the largest.
_USUAL_ERROR = 0.2
# A pose explains n matches as well as the best if its mean cost is higher by at most `_BY_LENS + _BY_CHANCE / sqrt(n)`.
_BY_LENS, _BY_CHANCE = 0.05, 0.8
# Two poses differ if the cosine between their baselines is lower.
_OTHER_DIRECTION = 0.9
# A second look needs `_FEWEST_SEEDS` matches that fit an affine map, which shrinks areas to at least `_LEAST_AREA`.
_FEWEST_SEEDS, _LEAST_AREA = 5, 0.08
# A scene is flat if half of its points are this near to a plane, as a share of their distance.
_FLAT_SHARE = 0.06
_Described = tuple[Floats, Singles]
"""Pixels (n, 2) and RootSIFT descriptors of features."""


@dataclass(frozen=True, slots=True)
class LinkFeatures:
    """A kind of features for links."""

    image_area_px: int  # Of the image in which they are found; small photos are enlarged, at most to twice their size
    most: int

    def detect(self, grey: Bytes) -> Features:
        """The features of an image. A local stretch of the contrast gives a field beside a village some too."""
        from epitransfer.pipeline.ingest.orientation.quick_sift import detect_features  # noqa: PLC0415 - numba is slow to import

        return detect_features(np.asarray(cv2.createCLAHE(4.0, (6, 6)).apply(grey), np.uint8), self.most)

    def extract(self, grey: Bytes, camera: Camera) -> Features:
        """The features of an image of any size, in the pixels of its camera."""
        return _extract_features(self, grey, (camera.width, camera.height))

    def read(self, photo: LinkedPhoto, cache: Path) -> Features:
        """The features of a photo, from the cache if possible."""
        return _read_features(self, photo.file, (photo.camera.width, photo.camera.height), cache)


def _extract_features(extractor: LinkFeatures, grey: Bytes, full: tuple[int, int]) -> Features:
    scale = min(2.0, math.sqrt(extractor.image_area_px / math.prod(full)))
    size = math.ceil(scale * full[0]), math.ceil(scale * full[1])
    found = extractor.detect(resize_quickly(grey, size))
    return replace(found, pixels=to_full_pixels(found.pixels, size, full))


# Each photo is in about ten pairs. Its small features take about 150 kB.
@lru_cache(maxsize=128)
def _read_features(extractor: LinkFeatures, file: ImageFile, size: tuple[int, int], cache: Path) -> Features:
    """Those that are clear of the photo's obstacles."""

    def extract() -> Features:
        return _on_scene(_extract_features(extractor, read_working_copy(file, cache), size), file, size)

    return keep_features(file, f"quick-1 {cv2.__version__} {extractor}", cache, extract)


# Every photo gets the small features; only those that they do not connect get the large ones.
SMALL_FEATURES, LARGE_FEATURES = LinkFeatures(350_000, 1500), LinkFeatures(1_000_000, 6000)


@dataclass(frozen=True, slots=True)
class LinkedPhoto:
    """What a link needs of a photo."""

    index: int  # Place in the flight, in order of time
    file: ImageFile
    camera: Camera
    logged: CameraPose  # NaN where the log has no rotation or no position


@dataclass(frozen=True, slots=True)
class Link:
    """Two photos that overlap."""

    ref: int  # Index of the later photo
    src: int
    ref_px: Singles  # (n, 2) matches that agree with the pose
    src_px: Singles  # (n, 2)
    n_matches: int  # Among all features; estimated if only the strongest were compared
    ref_from_src: Floats  # (3, 3)
    direction: Floats  # (3,) unit vector from ref to src, on the axes of ref
    spread: float  # Baseline over the median distance of the scene
    # (n, 2) baseline over the depth of each match, in ref and in src
    nearness: Singles = field(default_factory=lambda: np.zeros((0, 2), np.float32))
    # (3,) unit normal of the scene on the axes of ref, towards the camera; zero unless the scene is about flat
    normal: Floats = field(default_factory=lambda: np.zeros(3))
    twin: Link | None = None  # The same matches with another pose that fits them too, as on flat ground
    # (3,) unit ray to the middle of the matches, on the axes of ref
    middle: Floats = field(default_factory=lambda: np.zeros(3))

    @property
    def pair(self) -> tuple[int, int]:
        """Ref and src."""
        return self.ref, self.src

    def partner(self, photo: int) -> int:
        """The other one of its two photos."""
        return self.src if photo == self.ref else self.ref

    def seen_from(self, *, is_ref: bool) -> tuple[Singles, Singles]:
        """The pixels (n, 2) and the `nearness` (n,) of the matches in one of the photos."""
        return (self.ref_px if is_ref else self.src_px)[: len(self.nearness)], self.nearness[:, int(not is_ref)]

    def rays(self, ref: Camera, src: Camera) -> tuple[Floats, Floats]:
        """The rays (n, 3) of the matches, of length 1, on the axes of each camera."""
        return trace_rays(ref, self.ref_px), trace_rays(src, self.src_px)


def trace_rays(camera: Camera, pixels: Singles) -> Floats:
    """The rays (n, 3) of some pixels (n, 2), of length 1."""
    return unit_vectors(camera.rays(pixels.astype(np.float64)))


def pixel_size(camera: Camera) -> float:
    """Pixels of a photo per pixel of its small image."""
    return max(1.0, max(camera.width, camera.height) / _SMALL_PX)


def cache_features(cache: Path, extractor: LinkFeatures, photos: Sequence[LinkedPhoto]) -> dict[int, str]:
    """Finds the features of photos; returns why some cannot be decoded, by index."""
    problems = {}
    for photo in photos:
        try:
            extractor.read(photo, cache)
        except InputError as error:
            problems[photo.index] = f"{error.message}: {error.found}"
        count_item()
    return problems


def link_photos(
    cache: Path,
    extractor: LinkFeatures,
    couples: Sequence[Sequence[LinkedPhoto]],
    *,
    rectify: bool = False,
    kept: Path | None = None,
    options: OrientationOptions = ALL_RULES,
) -> list[Link]:
    """The links of those pairs of ref and src that overlap; with `rectify`, a few matches get a second look.

    The folder `kept` keeps the matches. They do not depend on the lenses, so a call with other lenses only fits them.
    """
    matcher = _PairMatcher(cache, extractor, kept)
    links = []
    for ref, src in couples:
        links.append(_link_rectified(matcher, ref, src, options) if rectify else _link(matcher, ref, src, options))
        count_item()
    return [link for link in links if link is not None]


@dataclass(slots=True)
class _PairMatcher:
    """Matches the features of photos; it keeps their descriptors for the next pairs."""

    cache: Path
    extractor: LinkFeatures
    kept: Path | None  # The folder of the matches
    _described: dict[ImageFile, _Described] = field(default_factory=dict)

    def describe(self, photo: LinkedPhoto) -> _Described:
        if photo.file not in self._described:
            try:
                features = self.extractor.read(photo, self.cache)
            except InputError:
                # `cache_features` reports it.
                features = Features.empty()
            self._described[photo.file] = _describe(features)
        return self._described[photo.file]

    def match(self, ref: LinkedPhoto, src: LinkedPhoto, most: int) -> tuple[Floats, Floats]:
        """The matches among the strongest features of each photo."""
        file = name_matches(self.kept, self.extractor, ref.file, src.file, most) if self.kept else None
        if file and file.exists():
            return read_matches(file)
        matches = _match(*((pixels[:most], values[:most]) for pixels, values in map(self.describe, (ref, src))))
        if file:
            write_cache_file(file, np.array(matches, np.float64).tobytes())
        return matches


def _link(matcher: _PairMatcher, ref: LinkedPhoto, src: LinkedPhoto, options: OrientationOptions) -> Link | None:
    """All features are only compared if the strongest leave the result open."""
    n_features = min(len(matcher.describe(photo)[0]) for photo in (ref, src))
    plenty = options.plenty_matches
    if n_features > max(_STRONGEST, plenty):
        ref_px, src_px = matcher.match(ref, src, _STRONGEST)
        if len(ref_px) < options.hopeless_matches and _is_dispensable(ref, src):
            return None
        link = fit_link(ref, src, ref_px, src_px, options) if len(ref_px) >= plenty else None
        if link and link.n_matches >= 0.7 * plenty:
            return replace(link, n_matches=round(link.n_matches * n_features / _STRONGEST))
    return fit_link(ref, src, *matcher.match(ref, src, matcher.extractor.most), options, _MOST_MATCHES)


def _is_dispensable(ref: LinkedPhoto, src: LinkedPhoto) -> bool:
    """Without positions, weak links keep a model straight. Between successive photos, they may be all that joins it."""
    return ref.index - src.index > 1 and bool(np.isfinite(ref.logged.centre + src.logged.centre).all())


def _link_rectified(
    matcher: _PairMatcher, ref: LinkedPhoto, src: LinkedPhoto, options: OrientationOptions
) -> Link | None:
    ref_px, src_px = matcher.match(ref, src, matcher.extractor.most)
    if link := fit_link(ref, src, ref_px, src_px, options, _MOST_AT_JOINT):
        return link
    seeds = move_like_neighbours(ref_px, src_px, options.shared_neighbours)
    return fit_link(ref, src, *_match_rectified(matcher.cache, ref, src, ref_px[seeds], src_px[seeds]), options)


def link_row(frames: Iterable[tuple[LinkedPhoto, Bytes]], options: OrientationOptions) -> list[Link]:
    """Links each of some grey images in memory to the one before it."""
    described = ((photo, _describe(SMALL_FEATURES.extract(grey, photo.camera))) for photo, grey in frames)
    links = (
        fit_link(ref, src, *_match(of_ref, of_src), options) for (src, of_src), (ref, of_ref) in pairwise(described)
    )
    return [link for link in links if link is not None]


def name_matches(kept: Path, extractor: LinkFeatures, ref: ImageFile, src: ImageFile, most: int) -> Path:
    """The file of the matches among the `most` strongest features of two photos."""
    return kept / f"{ref.sha256[:24]}-{src.sha256[:24]}-{extractor.image_area_px}-{most}"


def read_matches(file: Path) -> tuple[Floats, Floats]:
    """The pixels (n, 2) of ref and src."""
    ref_px, src_px = np.fromfile(file).reshape(2, -1, 2)
    return ref_px, src_px


def merge_matches(link: Link, earlier: Link) -> Link:
    """The link with the matches of an earlier one of its pair too; it must be fitted again.

    Large features are seldom the small ones. Without these, the pair would share no points with its neighbours.
    """
    own = slice(_MOST_AT_JOINT - min(len(earlier.ref_px), _MOST_MATCHES))
    ref_px, src_px = np.vstack([link.ref_px[own], earlier.ref_px]), np.vstack([link.src_px[own], earlier.src_px])
    return replace(link, ref_px=ref_px, src_px=src_px, nearness=link.nearness[own])


def refit_links(
    jobs: Sequence[tuple[LinkedPhoto, LinkedPhoto, Link]], options: OrientationOptions = ALL_RULES
) -> list[Link]:
    """Fits the poses of links again, with other lenses of ref and src."""
    found = (
        fit_link(ref, src, link.ref_px.astype(float), link.src_px.astype(float), options, _MOST_AT_JOINT)
        for ref, src, link in jobs
    )
    return [replace(new or link, n_matches=link.n_matches) for new, (_, _, link) in zip(found, jobs, strict=True)]


def _on_scene(found: Features, file: ImageFile, size: tuple[int, int]) -> Features:
    """The features that are clear of the photo's obstacles."""
    return found.take(np.flatnonzero(shows_scene(file, found.pixels, size)))


def _describe(features: Features) -> _Described:
    return features.pixels, root_sift(features.descriptors)


def _match(ref: _Described, src: _Described) -> tuple[Floats, Floats]:
    """Matched pixels (n, 2) of ref and src."""
    if min(len(ref[0]), len(src[0])) < FEWEST_MATCHES:
        return np.empty((0, 2)), np.empty((0, 2))
    in_ref, in_src = mutual_matches(ref[1], src[1], _RATIO)
    # A feature with two orientations matches twice.
    once = np.sort(np.unique(ref[0][in_ref] @ (1.0, 1.0j), return_index=True)[1])
    return ref[0][in_ref[once]], src[0][in_src[once]]


def _match_rectified(
    cache: Path, ref: LinkedPhoto, src: LinkedPhoto, ref_px: Floats, src_px: Floats
) -> tuple[Floats, Floats]:
    """Matches the surroundings of a few matches (n, 2) again, with src warped to ref; this bridges wide baselines."""
    if len(ref_px) < _FEWEST_SEEDS:
        return ref_px, src_px
    affine, agree = cv2.estimateAffine2D(
        ref_px, src_px, ransacReprojThreshold=2.0 * LARGEST_ERROR_PX * pixel_size(src.camera)
    )
    if np.count_nonzero(agree) < _FEWEST_SEEDS or not _LEAST_AREA < np.linalg.det(affine[:, :2]) < 1.0 / _LEAST_AREA:
        return ref_px, src_px
    side, step = _SMALL_PX, 0.5 * pixel_size(ref.camera)
    corner = np.median(ref_px[agree.ravel() > 0], axis=0) - 0.5 * side * step
    ref_from_window = np.vstack([np.column_stack([step * np.eye(2), corner]), (0.0, 0.0, 1.0)])
    described = []
    for photo, warp in ((ref, ref_from_window[:2]), (src, affine @ ref_from_window)):
        grey = read_working_copy(photo.file, cache)
        scale = grey.shape[1] / photo.camera.width
        in_grey = scale * warp + (0.0, 0.0, 0.5 * (scale - 1.0))
        smooth = cv2.GaussianBlur(grey, (0, 0), 0.4 * np.sqrt(np.linalg.det(in_grey[:, :2])))
        flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
        window = cv2.warpAffine(smooth, in_grey, (side, side), flags=flags, borderMode=cv2.BORDER_REPLICATE)
        found = LARGE_FEATURES.detect(np.asarray(window, np.uint8))
        found = replace(found, pixels=found.pixels @ warp[:, :2].T + warp[:, 2])
        inside = found.take(np.flatnonzero(photo.camera.contains(found.pixels)))
        described.append(_describe(_on_scene(inside, photo.file, (photo.camera.width, photo.camera.height))))
    return _match(*described)


def fit_link(
    ref: LinkedPhoto,
    src: LinkedPhoto,
    ref_px: Floats,
    src_px: Floats,
    options: OrientationOptions = ALL_RULES,
    most: int = _MOST_MATCHES,
) -> Link | None:
    """The link from the first `most` good matches (n, 2); None if too few agree with one pose."""
    rows = np.flatnonzero(move_like_neighbours(ref_px, src_px, options.shared_neighbours))
    some = rows[:most]
    one, other = ref.camera.rays(ref_px[some]), src.camera.rays(src_px[some])
    known = np.isfinite(one + other).all(axis=1)
    some, one, other = some[known], one[known], other[known]
    if len(some) < FEWEST_MATCHES:
        return None
    limit = LARGEST_ERROR_PX * pixel_size(ref.camera) / ref.camera.focal_px
    poses = _relative_poses(one, other, ref.logged, src.logged, limit)
    fits = [intersect_rays(one, other @ pose.rotation.T, pose.centre) for pose in poses]
    counts = np.array([np.count_nonzero(error < limit) for _, error in fits])
    costs = np.array([np.log1p((np.fmin(error / limit, 1.0) / _USUAL_ERROR) ** 2).mean() for _, error in fits])
    as_good = _BY_LENS + _BY_CHANCE / math.sqrt(len(some)) if options.plausible_pose else 0.0
    best = int(np.argmax(costs <= costs.min() + as_good))
    if counts[best] < FEWEST_MATCHES:
        return None
    good = np.flatnonzero(fits[best][1] < limit)
    if (plane := _fit_plane(unit_vectors(one[good]), fits[best][0][good])).any():
        good = good[fits[best][0][good] >= unit_vectors(one[good]) @ plane / options.behind_plane]
    total = round(len(good) * len(rows) / len(some))

    def build(k: int, known_plane: Floats | None = None) -> Link:
        link = _build_link(ref, src, ref_px[some[good]], src_px[some[good]], poses[k], fits[k][0][good], known_plane)
        return replace(link, n_matches=total)

    link = build(best, plane)
    rivals = np.where([pose.centre @ link.direction < _OTHER_DIRECTION for pose in poses], costs, np.inf)
    if rivals[k := int(np.argmin(rivals))] < costs[best] + options.twin_cost:
        return replace(link, twin=build(k))
    return link


def link_by_poses(ref: LinkedPhoto, src: LinkedPhoto, ref_px: Floats, src_px: Floats) -> Link | None:
    """The link from those matches (n, 2) that fit the `logged` poses; None if too few do."""
    baseline = (src.logged.centre - ref.logged.centre) @ ref.logged.rotation
    pose = CameraPose(ref.logged.rotation.T @ src.logged.rotation, unit_vectors(baseline))
    one, other = ref.camera.rays(ref_px), src.camera.rays(src_px)
    inverse_range, error = intersect_rays(one, other @ pose.rotation.T, pose.centre)
    limit = LARGEST_ERROR_PX * pixel_size(ref.camera) / ref.camera.focal_px
    good = np.flatnonzero((error < limit) & (inverse_range > 0.0))[:_MOST_AT_JOINT]
    if len(good) < FEWEST_POINTS:
        return None
    return _build_link(ref, src, ref_px[good], src_px[good], pose, inverse_range[good])


def _build_link(
    ref: LinkedPhoto,
    src: LinkedPhoto,
    ref_px: Floats,
    src_px: Floats,
    pose: CameraPose,
    inverse_range: Floats,
    plane: Floats | None = None,
) -> Link:
    """From inliers (n, 2), the pose of src on the axes of ref, and the baseline over the distance (n,) of each."""
    rays = unit_vectors(ref.camera.rays(ref_px))
    depths = np.column_stack([rays[:, 2], (rays - inverse_range[:, None] * pose.centre) @ pose.rotation[:, 2]])
    nearness = (inverse_range[:, None] / np.maximum(depths, 1e-9)).astype(np.float32)
    spread = find_median(inverse_range)
    normal = -unit_vectors(_fit_plane(rays, inverse_range) if plane is None else plane)
    pixels = ref_px.astype(np.float32), src_px.astype(np.float32)
    relative = pose.rotation, pose.centre
    middle = unit_vectors(rays.sum(axis=0))
    return Link(ref.index, src.index, *pixels, len(rays), *relative, spread, nearness, normal, middle=middle)


def _fit_plane(rays: Floats, inverse_range: Floats) -> Floats:
    """(3,) whose product with unit rays (n, 3) is their inverse range (n,); zero unless the scene is about flat."""
    plane = fit_most(rays, inverse_range, geman_mcclure, 5)
    return plane * (find_median(np.abs(rays @ plane - inverse_range)) < _FLAT_SHARE * find_median(inverse_range))


def move_like_neighbours(ref_px: Floats, src_px: Floats, fewest: int) -> Bools:
    """(n,) matches that share at least `fewest` of their six nearest neighbours in both photos."""
    if len(ref_px) < FEWEST_MATCHES:
        return np.zeros(len(ref_px), np.bool_)
    one, other = (find_neighbours(pixels, pixels, 7)[1].T[1:].copy() for pixels in (ref_px, src_px))
    return np.sum(one[:, None] == other[None], axis=(0, 1)) >= fewest


def _relative_poses(one: Floats, other: Floats, ref: CameraPose, src: CameraPose, limit: float) -> list[CameraPose]:
    """Poses of src on the axes of ref that fit rays (n, 3), with a baseline of 1; the more plausible ones first.

    Two poses explain flat ground. The one near the log, or else near parallel optical axes, is the right one.
    """
    options = {"max_epipolar_error": limit, "min_iterations": 30, "max_iterations": 500}
    polish = {"loss_scale": _USUAL_ERROR * limit, "max_iterations": 25}
    cameras = IDEAL_CAMERA, IDEAL_CAMERA
    best, report = poselib.estimate_relative_pose(other[:, :2], one[:, :2], *cameras, options, polish)
    good = np.flatnonzero(report["inliers"])
    found = []
    if len(good) >= FEWEST_MATCHES:
        a, b = (rays[good, 0] + 1j * rays[good, 1] for rays in (one, other))
        turn = np.angle(np.vdot(b - b.mean(), a - a.mean()))
        shift = a.mean() - np.exp(1j * turn) * b.mean()
        parallel = rotation_from_vector(np.array([0.0, 0.0, turn])), np.array([shift.real, shift.imag, 0.0])
        logged = ref.rotation.T @ src.rotation, (src.centre - ref.centre) @ ref.rotation
        for rotation, centre in (logged, parallel, *poses_of_plane(one[good], other[good], limit)):
            if np.isfinite(rotation + centre).all() and centre.any():
                start = poselib.CameraPose()
                start.R, start.t = rotation, unit_vectors(centre)
                found.append(poselib.refine_relative_pose(other[good, :2], one[good, :2], start, *cameras, polish)[0])
    return [CameraPose(np.array(pose.R), unit_vectors(np.array(pose.t))) for pose in (*found, best)]


def unit_vectors(vectors: Floats) -> Floats:
    """Vectors (..., 3) at length 1; zero stays zero."""
    return vectors / np.maximum(np.linalg.norm(vectors, axis=-1, keepdims=True), 1e-12)

"""Matches a pair: finds candidates, refines them to sub-pixel positions and removes wrong ones."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import cv2
import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches, MatchRays
from epitransfer.pipeline.core.geometry.pair_fit import fit_pair
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, RelativePose
from epitransfer.pipeline.inputs.images.fixed_pattern import remove_pattern, shows_scene
from epitransfer.pipeline.inputs.images.reading import read_colour, read_grey
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.pipeline.match.features import Features, cached_features, prefetch
from epitransfer.pipeline.match.matcher import Matcher, PairImage, SearchLimits
from epitransfer.pipeline.match.subpixel import refine_subpixel
from epitransfer.pipeline.match.warps import predict_affines
from epitransfer.schemas import MATCHES

Item = TypeVar("Item")

_FEWEST_MATCHES, _CLEAR_MAJORITY = 5, 0.8
_RANSAC_CONFIDENCE = 0.9999
_RANSAC_ITERATIONS = 10_000


def unique_match_mask(
    ref_px: Floats, src_px: Floats, score: Floats, cell_px: tuple[float, float] = (1.0, 1.0)
) -> Bools:
    """Keeps only the best match of each pixel, in both images; a feature may have two orientations.

    `cell_px` is the size of a pixel in ref and in src.
    """
    order = np.argsort(-score, kind="stable")
    for pixels, cell in zip((ref_px, src_px), cell_px, strict=True):
        # A match that was removed for its ref pixel does not compete for its src pixel.
        _, first = np.unique(np.round(pixels[order] / cell).astype(np.int64), axis=0, return_index=True)
        order = order[np.sort(first)]
    keep = np.zeros(len(score), np.bool_)
    keep[order] = True
    return keep


def essential_matrix_inliers(ref_xy: Floats, src_xy: Floats, threshold: float) -> Bools:
    """Matches (n,) that agree with one essential matrix (MAGSAC++), in ideal image-plane coordinates (n, 2)."""
    if len(ref_xy) < _FEWEST_MATCHES:
        return np.zeros(len(ref_xy), np.bool_)
    # A fundamental matrix would be undetermined on flat ground.
    _, mask = cv2.findEssentialMat(
        np.ascontiguousarray(ref_xy),
        np.ascontiguousarray(src_xy),
        np.eye(3),
        cv2.USAC_MAGSAC,
        _RANSAC_CONFIDENCE,
        threshold,
        _RANSAC_ITERATIONS,
    )
    # OpenCV returns None if it finds no model; its type stubs do not say so.
    found = np.zeros(0, np.bool_) if mask is None else np.asarray(mask, np.bool_).reshape(-1)
    return found if found.size == len(ref_xy) else np.zeros(len(ref_xy), np.bool_)


def match_pair(
    matcher: Matcher,
    ref: PairImage,
    src: PairImage,
    pose: RelativePose,
    limits: SearchLimits,
    *,
    up_in_ref: Floats | None = None,
    subpixel: bool = True,
) -> Matches:
    """Matches two images; `up_in_ref` (3,) is the vertical on the ref camera's axes, if the ground may be level.

    With `subpixel`, positions are refined, and matches whose patches differ are rejected.
    """
    made = matcher.find_matches(ref, src, pose, limits)
    cells = limits.downscale_factor(ref.camera), limits.downscale_factor(src.camera)
    matches = made.take(unique_match_mask(made.ref_px, made.src_px, made.score, cells))
    if subpixel:
        warps = predict_affines(matches.ref_px, matches.src_px, ref.camera, src.camera, pose, up_in_ref=up_in_ref)
        matches = refine_subpixel(ref.grey, src.grey, matches, warps, limits.max_image_px)
    good = matches.inlier.copy()
    if subpixel:
        # Neighbouring cells of a semi-dense matcher may find the same place.
        fitted = matches.take(good)
        good[good] = unique_match_mask(fitted.ref_px, fitted.src_px, fitted.score)
    good[good] = _epipolar_inliers(matches.take(good), ref.camera, src.camera, pose, limits)
    return replace(matches, inlier=good)


def _epipolar_inliers(matches: Matches, ref: Camera, src: Camera, pose: RelativePose, limits: SearchLimits) -> Bools:
    """Matches that agree with the pose within its error, and with each other."""
    rays = MatchRays.from_pixels(matches.ref_px, matches.src_px, ref, src, matches.covariance_px2)
    residual_px = fit_pair(rays, pose, limits.band.sigmas, 1.0 / limits.pixel_rad(ref), _FEWEST_MATCHES).residual_px
    inlier: Bools = residual_px <= limits.consensus_px
    rows = np.flatnonzero(np.isfinite(residual_px))
    if inlier.sum() < _CLEAR_MAJORITY * len(rows):
        # The fit starts from all matches. With so many wrong ones, only samples find the right ones.
        limit = limits.consensus_px * limits.pixel_rad(ref)
        inlier[rows] = essential_matrix_inliers(rays.ref[rows, :2], rays.src[rows, :2], limit)
    return inlier


def matches_table(pair_id: str, found: Matches, matcher: str) -> pa.Table:
    """The rows of `matches` of one pair."""
    return MATCHES.from_columns(
        {
            "pair_id": pa.repeat(pair_id, len(found)),
            "ref_u": found.ref_px[:, 0],
            "ref_v": found.ref_px[:, 1],
            "src_u": found.src_px[:, 0],
            "src_v": found.src_px[:, 1],
            "matcher": pa.repeat(matcher, len(found)),
            "score": found.score.astype("float32"),
            **{
                name: found.covariance_px2[:, i].astype("float32")
                for i, name in enumerate(("cov_uu", "cov_uv", "cov_vv"))
            },
            "inlier": found.inlier,
        }
    )


@dataclass(frozen=True, slots=True)
class PosedImage:
    """An image file with its camera and the pose that matching starts from."""

    file: ImageFile
    camera: Camera
    pose: MeasuredPose  # on the axes of the flight
    place: EnuFrame | None  # the camera centre; None in a local frame
    rotation_at_place: Floats  # (3, 3) from the camera to east, north and up there
    tie_points: Floats | None = None  # (n, 3) column, row and depth; None if the ground counts as level
    name: str = ""  # the frame's id

    def pose_near(self, ref: PosedImage) -> MeasuredPose:
        """The pose on the axes at ref's place, with heights as logged.

        It depends on the two photos only. On the axes of the flight, it would change with every photo that is added.
        """
        if self.place is None or ref.place is None:
            return self.pose
        turn = ref.place.rotation_ecef_from_enu.T @ self.place.rotation_ecef_from_enu
        centre = ref.place.enu_from_ecef(self.place.origin_in_ecef_m) + np.array([0.0, 0.0, ref.place.height_m])
        return replace(self.pose, rotation=turn @ self.rotation_at_place, centre=centre)

    def digest(self) -> str:
        """A digest of all that matching uses of the photo."""
        sigmas = [values for part in (self.pose.own, self.pose.common) for values in (part.position_m, part.gimbal_rad)]
        points = () if self.tie_points is None else self.tie_points
        centre = self.pose.centre if self.place is None else ()
        numbers = np.concatenate([centre, self.rotation_at_place, *sigmas, [self.pose.time_s], points], axis=None)
        return digest_bytes(f"{self.file.pixel_key} {self.camera} {self.place}".encode() + numbers.tobytes())


def drop_hidden_matches(found: Matches, ref: PosedImage, src: PosedImage) -> Matches:
    """The matches that are clear of the obstacles in both photos."""
    in_ref, in_src = (
        shows_scene(image.file, pixels, (image.camera.width, image.camera.height))
        for image, pixels in ((ref, found.ref_px), (src, found.src_px))
    )
    return found.take(in_ref & in_src)


def load_pairs(
    pairs: Sequence[tuple[PosedImage, PosedImage]], load: Callable[[PosedImage], Item], most: int
) -> Iterator[tuple[Item, Item]]:
    """Loads both images of each pair in order, and the next pair in the background; keeps the last `most` images."""
    kept = RecentPhotos[Item](most)

    def image(source: PosedImage) -> Item:
        return kept.get(source.file, partial(load, source))

    return prefetch(lambda pair: (image(pair[0]), image(pair[1])), pairs)


_MAX_DECODED_IMAGES = 4


def load_pair_images(
    pairs: Sequence[tuple[PosedImage, PosedImage]], matcher: Matcher, cache: Path
) -> Iterator[tuple[PairImage, PairImage]]:
    """Loads the images and features of pairs; see `load_pairs`."""

    def load(source: PosedImage) -> PairImage:
        extractor = matcher.extractor
        features = cached_features(source.file, extractor, cache) if extractor is not None else Features.empty()
        pixels = (
            remove_pattern(source.file, read_colour(source.file)) if matcher.uses_colour else read_grey(source.file)
        )
        return PairImage(source.camera, pixels, features, source.name, source.file)

    return load_pairs(pairs, load, _MAX_DECODED_IMAGES)

"""The common interface of all matchers, and the matcher that compares descriptors."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import EpipolarBand, EpipolarTolerance, rays_in_ref
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.inputs.images.reading import resize_image, shrunk_size
from epitransfer.pipeline.match.features import Extractor, Features


@dataclass(frozen=True, slots=True)
class PairImage:
    """One image of a pair."""

    camera: Camera
    image: Bytes  # (height, width) grey or (height, width, 3) RGB
    features: Features = field(default_factory=Features.empty)  # of the image at full size; empty for a dense matcher
    name: str = ""  # the frame's id, and its photo; only the user's matcher needs them
    file: ImageFile | None = None

    @property
    def grey(self) -> Bytes:
        """Luminance (height, width)."""
        if self.image.ndim == 2:
            return self.image
        return np.asarray(cv2.cvtColor(self.image, cv2.COLOR_RGB2GRAY), np.uint8)

    def downscale(self, longest_px: int) -> PairImage:
        """Limits the longest side of the image; a smaller one has no features."""
        camera = self.camera
        size = shrunk_size(camera.width, camera.height, longest_px)
        if size == (camera.width, camera.height):
            return self
        return PairImage(camera.resize(*size), resize_image(self.image, size))


@dataclass(frozen=True, slots=True)
class SearchLimits:
    """Limits of the search."""

    band: EpipolarTolerance  # width of the epipolar search
    consensus_px: float  # largest residual from the pair's own epipolar geometry
    max_image_px: int  # longest side of the images for matching; pixel limits refer to that size

    def downscale_factor(self, camera: Camera) -> float:
        """Pixels of the full image per pixel at matching size."""
        return max(1.0, max(camera.width, camera.height) / self.max_image_px)

    def pixel_rad(self, camera: Camera) -> float:
        """Angle of a pixel at matching size."""
        return self.downscale_factor(camera) / camera.focal_px

    def epipolar_band(
        self, ref_px: Floats, ref_camera: Camera, src_px: Floats, src_camera: Camera, pose: RelativePose
    ) -> EpipolarBand:
        """Which of the ref pixels (n, 2) may match which of the src pixels (m, 2)."""
        return EpipolarBand.from_rays(
            rays_in_ref(ref_px, ref_camera, np.eye(3)),
            rays_in_ref(src_px, src_camera, pose.rotation.T),
            pose,
            self.band,
            (self.pixel_rad(ref_camera), self.pixel_rad(src_camera)),
        )

    def position_variance_px2(self, ref: Camera, src: Camera) -> float:
        """Variance per axis of a matched src position; includes the errors in both images."""
        in_ref, in_src = (self.band.sigma_px * self.downscale_factor(camera) for camera in (ref, src))
        return float(in_src**2 + (in_ref * src.focal_px / ref.focal_px) ** 2)


class Matcher(Protocol):
    """Finds matches between two images with a known relative pose."""

    @property
    def extractor(self) -> Extractor | None:
        """Finds the features; None for a dense matcher."""

    @property
    def uses_colour(self) -> bool:
        """Whether it needs colour images."""

    def find_matches(self, ref: PairImage, src: PairImage, pose: RelativePose, limits: SearchLimits) -> Matches:
        """Finds matches inside the epipolar band; ref is the image that gets the depth."""


@dataclass(frozen=True, slots=True)
class NearestNeighbourMatcher:
    """Matches each feature to the one with the most similar descriptor."""

    extractor: Extractor
    normalise: Callable[[AnyArray], Singles]  # converts descriptors (n, d) to float32 of unit length
    ratio: float  # largest ratio of best to second-best distance
    uses_colour: bool = False  # see `Matcher.uses_colour`

    def find_matches(self, ref: PairImage, src: PairImage, pose: RelativePose, limits: SearchLimits) -> Matches:
        """See `Matcher.find_matches`; the score is 1 - ratio."""
        reach = limits.epipolar_band(ref.features.pixels, ref.camera, src.features.pixels, src.camera, pose)
        in_ref, in_src = (self.normalise(image.features.descriptors) for image in (ref, src))
        ref_rows, src_rows, score = match_guided(in_ref, in_src, reach, ratio=self.ratio)
        variance = np.full(len(score), limits.position_variance_px2(ref.camera, src.camera))
        ref_px, src_px = ref.features.pixels[ref_rows], src.features.pixels[src_rows]
        return Matches.isotropic(ref_px, src_px, variance, score)


_REF_BLOCK = 128


def match_guided(
    ref_descriptors: Singles, src_descriptors: Singles, reach: EpipolarBand, *, ratio: float
) -> tuple[Ints, Ints, Floats]:
    """Mutual nearest neighbours within the epipolar band that pass the ratio test there.

    Descriptors (n, d) and (m, d) have unit length. Returns the rows of ref and src features, and the score: 1 - ratio.
    """
    n_ref, n_src = len(ref_descriptors), len(src_descriptors)
    if not (n_ref and n_src):
        return np.empty(0, np.int64), np.empty(0, np.int64), np.empty(0)
    # Similarity and row in src of each ref feature's two best matches, and in ref of each src feature's best one.
    first, second = np.full((2, n_ref), -1.0, np.float32)
    first_row, second_row = np.full((2, n_ref), -1)
    back, back_row = np.full(n_src, -1.0, np.float32), np.full(n_src, -1)
    usable = np.flatnonzero(np.isfinite(reach.ref.azimuth))
    ref_order = usable[np.argsort(reach.ref.azimuth[usable], kind="stable")]
    for start in range(0, len(ref_order), _REF_BLOCK):
        rows = ref_order[start : start + _REF_BLOCK]
        columns = reach.overlapping_src(rows)
        if not columns.size:
            continue
        allowed = reach.allows(rows[:, None], columns[None])
        similarity = np.where(allowed, ref_descriptors[rows] @ src_descriptors[columns].T, -1.0)
        pick, line = np.argmax(similarity, axis=1), np.arange(len(rows))
        first[rows], first_row[rows] = similarity[line, pick], columns[pick]
        back_pick = np.argmax(similarity, axis=0)
        value = similarity[back_pick, np.arange(len(columns))]
        better = value > back[columns]
        back[columns[better]], back_row[columns[better]] = value[better], rows[back_pick[better]]
        similarity[line, pick] = -1.0
        pick = np.argmax(similarity, axis=1)
        second[rows], second_row[rows] = similarity[line, pick], columns[pick]
    rows = np.flatnonzero(first > 0.0)
    rows = rows[back_row[first_row[rows]] == rows]
    # Recomputed, because the last digits of a matrix product depend on block size and threads.
    near, far = (
        np.sqrt(np.sum((ref_descriptors[rows].astype(np.float64) - src_descriptors[columns]) ** 2, axis=1))
        for columns in (first_row[rows], second_row[rows])
    )
    far[second[rows] <= 0.0] = 2.0
    score = 1.0 - near / np.maximum(far, 1e-12)
    good = score >= 1.0 - ratio
    return rows[good], first_row[rows[good]], score[good]

"""Moves matches to where the patches of both images fit best, with a covariance for each match."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.inputs.images.reading import resize_image, shrunk_size
from epitransfer.pipeline.match.patch_options import FitOptions, FitWindow

# Largest size ratio of neighbouring levels, so that a pixel of the coarser is in the capture range of the finer.
_LEVEL_RATIO = 2.6
# Patches at matching size: half their side, and sigma of their weights in half sides. Features often lie on outlines,
# where a smaller patch shows less of the other depth.
Patch = tuple[int, float]
CORNER_PATCH, _FEATURE_PATCH = (10, 0.8), (8, 0.7)
# Avoids a bias by interpolation.
_BLUR_PX = 0.55
CORNER_FIT = FitOptions(affine=True, steps=8, reach_px=3.0, still_px=0.05, prior=1.0)
# For corners whose place is known to a pixel. A kerb or a painted line correlates well anywhere along itself; only its
# details show the place. Against a laser, half of the matches below this limit were wrong.
GUIDED_FIT = CORNER_FIT._replace(steps=6, still_px=0.07, least_detail=0.5)
# Features may lie on edges and be farther away than the tracker's corners.
_FEATURE_FIT = CORNER_FIT._replace(steps=12, noise_gradient=0.5)
_FULL_SIZE_FIT = CORNER_FIT._replace(reach_px=2.0)
# Weights of the covariance's parts: normal equations, scatter of the patch's parts, and the smallest sigma (px).
# They were fitted by likelihood on photos warped by known homographies (noise of 2 grey values, JPEG 90) and on the
# example flight's exact depths, and scaled to a compromise with real photos of a wall and a fountain.
_COVARIANCE_PARTS = 0.65, 2.5, 0.012
# Limits of a refined match.
LEAST_PATCH_CORRELATION, _LARGEST_SIGMA_PX, _LONGEST_SHIFT_PX = 0.7, 0.5, 2.0


@dataclass(frozen=True)
class PhotoLevel:
    """An image at one size; `scale` (2,) is its size over that of the photo as given."""

    image: Bytes
    scale: Floats

    @classmethod
    def shrink(cls, image: Bytes, size: tuple[int, int], full: tuple[int, int]) -> PhotoLevel:
        """Resizes an image of any level; sizes are width and height."""
        return cls(resize_image(image, size), np.array(size) / np.array(full))

    @classmethod
    def of_camera(cls, grey: Bytes, camera: Camera) -> PhotoLevel:
        """A photo (height, width), which may be smaller than its camera."""
        return cls(np.ascontiguousarray(grey), np.array(grey.shape[::-1]) / (camera.width, camera.height))

    @cached_property
    def pairs(self) -> AnyArray:
        """The image as `search_lines` needs it."""
        from epitransfer.pipeline.match.sampling import pair_rows  # noqa: PLC0415 - numba is slow to import

        return pair_rows(self.image)

    def count_halvings(self, longest_px: float) -> int:
        """How often to halve it, so that its longest side is nearest to this."""
        return max(0, round(math.log2(max(self.image.shape) / longest_px)))

    def build_pyramid(self, halvings: int) -> list[PhotoLevel]:
        """This level, and so many more, each at half the size."""
        levels = [self]
        for _ in range(halvings):
            levels.append(levels[-1].halve())
        return levels

    def halve(self) -> PhotoLevel:
        """The level at half the size; an odd last row or column is left out."""
        height, width = (max(1, side // 2) for side in self.image.shape)
        return PhotoLevel(resize_image(self.image[: 2 * height, : 2 * width], (width, height)), 0.5 * self.scale)

    def blur(self) -> PhotoLevel:
        """The level as `PatchFits.refit` needs it."""
        return PhotoLevel(np.asarray(cv2.GaussianBlur(self.image, (3, 3), _BLUR_PX), np.uint8), self.scale)

    def pixels(self, full_px: Floats) -> Floats:
        """Converts pixels (n, 2) of the photo."""
        return (full_px + 0.5) * _simplify(self.scale) - 0.5

    def full_pixels(self, pixels: Floats) -> Floats:
        """Converts pixels (n, 2) to those of the photo."""
        return (pixels + 0.5) / _simplify(self.scale) - 0.5

    def steps(self, full_px: Floats) -> Floats:
        """Converts differences (n, 2) of the photo's pixels."""
        return full_px * _simplify(self.scale)

    def scale_warps(self, ref: PhotoLevel) -> Floats | float:
        """The factors (2, 2) from warps between two photos to those from a level of ref to this one."""
        return _simplify(self.scale[:, None] / ref.scale)


def _simplify(factors: Floats) -> Floats | float:
    """One number, if all are the same. NumPy multiplies by it several times faster than by short rows."""
    first, *others = factors.ravel().tolist()
    return first if all(other == first for other in others) else factors


def _transform(warps: AnyArray, steps: Floats) -> Floats:
    """Products (n, 2) of matrices (n, 2, 2) and vectors (n, 2)."""
    x, y = steps.T
    return np.column_stack([warps[:, axis, 0] * x + warps[:, axis, 1] * y for axis in range(2)])


def level_sizes(width: int, height: int, matched_px: int) -> list[tuple[int, int]]:
    """Width and height of each level, from the matching size to the photo as given."""
    full = max(width, height)
    coarse = min(matched_px, full)
    steps = math.ceil(math.log(full / coarse) / math.log(_LEVEL_RATIO) - 1e-9)
    longest = [round(coarse * (full / coarse) ** (i / steps)) for i in range(steps)]
    return [shrunk_size(width, height, px) for px in (*longest, full)]


@dataclass(frozen=True, slots=True)
class PatchFits:
    """Fitted patches of n matches, in pixels of the photos as given."""

    ref_px: Floats  # (n, 2)
    src_px: Floats  # (n, 2)
    warp: Floats  # (n, 2, 2) d src / d ref
    correlation: Floats  # (n,) -1 if the fit failed
    covariance: Floats  # (n, 3) px^2 of src: uu, uv, vv

    @classmethod
    def start(cls, ref_px: Floats, src_px: Floats, warp: Floats) -> PatchFits:
        """Predicted patches, before any fit."""
        return cls(ref_px, src_px, warp, np.zeros(len(ref_px)), np.zeros((len(ref_px), 3)))

    def take(self, rows: Bools) -> PatchFits:
        """Some of the fits."""
        # Indexing by a mask is several times slower.
        kept = np.arange(len(self.ref_px))[rows]
        return PatchFits(*(getattr(self, name).take(kept, 0) for name in self.__slots__))

    def join(self, other: PatchFits) -> PatchFits:
        """These fits, and those of further matches."""
        return PatchFits(*(np.concatenate([getattr(self, name), getattr(other, name)]) for name in self.__slots__))

    def update(self, other: PatchFits, rows: Bools) -> PatchFits:
        """Takes some rows (n,) from another fit of the same matches."""
        return PatchFits(
            self.ref_px,
            np.where(rows[:, None], other.src_px, self.src_px),
            np.where(rows[:, None, None], other.warp, self.warp),
            np.where(rows, other.correlation, self.correlation),
            np.where(rows[:, None], other.covariance, self.covariance),
        )

    def refit(self, ref: PhotoLevel, src: PhotoLevel, patch: Patch, options: FitOptions) -> PatchFits:
        """Fits the patches again, in images of another size."""
        from epitransfer.pipeline.match.patch_kernels import fit_patches  # noqa: PLC0415 - numba is slow to import

        there = ref.pixels(self.ref_px)
        whole = np.rint(there)
        offset = there - whole
        change = src.scale_warps(ref)
        warp = change * self.warp
        end, fitted, correlation, covariance = fit_patches(
            ref.image,
            src.image,
            # Another memory layout would compile the loops again.
            np.ascontiguousarray(whole, np.int32),
            np.ascontiguousarray(src.pixels(self.src_px) - _transform(warp, offset)),
            np.ascontiguousarray(warp, np.float32),
            FitWindow.from_half_size(*patch),
            options,
            _COVARIANCE_PARTS,
        )
        src_px = src.full_pixels(end + _transform(fitted, offset))
        covariance = covariance / _simplify(src.scale[[0, 0, 1]] * src.scale[[0, 1, 1]])
        return PatchFits(
            self.ref_px, src_px, fitted.astype(np.float64) / change, correlation.astype(np.float64), covariance
        )

    def refine(self, ref: Sequence[PhotoLevel], src: Sequence[PhotoLevel], patch: Patch) -> PatchFits:
        """Fits the patches again at every level after the first; a fit that fails there keeps its earlier result."""
        found = self
        for level in range(1, max(len(ref), len(src))):
            # A photo with fewer levels keeps its finest one.
            one, other = (levels[min(level, len(levels) - 1)] for levels in (ref, src))
            size = math.sqrt(max(one.image.shape) / max(ref[0].image.shape))
            again = found.refit(one, other, (round(patch[0] * size), patch[1]), _FULL_SIZE_FIT)
            found = found.update(again, again.correlation > LEAST_PATCH_CORRELATION)
        return found

    def largest_sigma(self) -> Floats:
        """(n,) sigma in the worst direction, px."""
        uu, uv, vv = np.where(np.isfinite(self.covariance[:, 0]), self.covariance.T.copy(), 1e9)
        return np.sqrt(0.5 * (uu + vv) + np.sqrt(0.25 * (uu - vv) ** 2 + uv**2))


def refine_subpixel(
    ref_image: Bytes, src_image: Bytes, matches: Matches, warps: Sequence[Floats], matched_px: int
) -> Matches:
    """Moves each src pixel to where the patch around its ref pixel fits best; these matches are the inliers.

    The others stay as they are: a patch leaves its image, has no texture, moves too far or differs too much. Of the
    candidate warps, each (n, 2, 2) d src / d ref, the one that fits best is used.
    """
    ref, src = (_blurred_levels(image, matched_px) for image in (ref_image, src_image))
    # A pixel far outside fails like one at the edge.
    known = np.isfinite(matches.ref_px) & (np.abs(matches.ref_px) < 1e6)
    ref_px = np.where(known, matches.ref_px, -1e3)
    found, *others = (
        PatchFits(ref_px, matches.src_px, warp, matches.score, matches.covariance_px2).refit(
            ref[0], src[0], _FEATURE_PATCH, _FEATURE_FIT
        )
        for warp in warps
    )
    for other in others:
        found = found.update(other, other.correlation > found.correlation)
    scale = src[0].scale[0]
    good = (found.correlation > LEAST_PATCH_CORRELATION) & (found.largest_sigma() * scale < _LARGEST_SIGMA_PX)
    good &= np.linalg.norm(found.src_px - matches.src_px, axis=1) * scale < _LONGEST_SHIFT_PX
    found = found.refine(ref, src, _FEATURE_PATCH)
    return replace(
        matches,
        src_px=np.where(good[:, None], found.src_px, matches.src_px),
        covariance_px2=np.where(good[:, None], found.covariance, matches.covariance_px2),
        inlier=good,
    )


def _blurred_levels(image: Bytes, matched_px: int) -> list[PhotoLevel]:
    height, width = image.shape
    sizes = level_sizes(width, height, matched_px)
    return [PhotoLevel.shrink(image, size, (width, height)).blur() for size in sizes]

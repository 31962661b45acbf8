"""Compiled loops of the tracker: corners of a grid, predicted patches, and least-squares fits of patches."""

from __future__ import annotations

import math

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Singles, plain
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined, is_on_disk
from epitransfer.pipeline.match.patch_fit import improve_fits
from epitransfer.pipeline.match.patch_options import FitOptions, FitWindow

# OpenCV divides the gradients by the weight of their kernel, the side of the block and the range of grey.
_STRENGTH_UNIT = np.float32(0.5 / (4 * 3 * 255) ** 2)


def measure_strength(image: Bytes) -> Singles:
    """As `cv2.cornerMinEigenVal` with a block of 3, in a third of its time; 0 within two pixels of the border."""
    strength = np.zeros(image.shape, np.float32)
    _fill_strength(plain(image, np.uint8), np.zeros((3, 3, image.shape[1]), np.float32), strength)
    return strength


@in_place
def _fill_strength(image: Bytes, products: Singles, strength: Singles) -> None:
    """`products` (3, 3, width) holds xx, xy and yy of Sobel's gradients in the last three rows."""
    height, width = image.shape
    for row in range(1, height - 1):
        above, here, below = image[row - 1], image[row], image[row + 1]
        xx, xy, yy = products[0, row % 3], products[1, row % 3], products[2, row % 3]
        for k in range(width - 2):
            falling = np.float32(below[k + 2]) - np.float32(above[k])
            rising = np.float32(above[k + 2]) - np.float32(below[k])
            by_x = falling + rising + np.float32(2.0) * (np.float32(here[k + 2]) - np.float32(here[k]))
            by_y = falling - rising + np.float32(2.0) * (np.float32(below[k + 1]) - np.float32(above[k + 1]))
            xx[k], xy[k], yy[k] = by_x * by_x, by_x * by_y, by_y * by_y
        line = strength[row - 1, 2:]
        for k in range(width - 4 if row > 2 else 0):
            a, b, c = _sum_block(products, 0, k), _sum_block(products, 1, k), _sum_block(products, 2, k)
            line[k] = _STRENGTH_UNIT * (a + c - np.sqrt((a - c) * (a - c) + np.float32(4.0) * b * b))


@inlined
def _sum_block(products: Singles, kind: int, first: int) -> np.float32:
    total = np.float32(0.0)
    for row in range(3):
        total += products[kind, row, first] + products[kind, row, first + 1] + products[kind, row, first + 2]
    return total


def strongest_corners(strength: Singles, spacing: float, margin: int, least: float) -> AnyArray:
    """Column and row (n, 2) of the strongest pixel of each square cell, if it is stronger than `least`."""
    down, across = (math.ceil(size / spacing) for size in strength.shape)
    out = np.empty((down * across, 2), np.int32)
    best, row_of = (np.empty(strength.shape[1], kind) for kind in (np.float32, np.int32))
    return out[: _fill_corners(strength, spacing, margin, least, down, across, best, row_of, out)]


@in_place
def _fill_corners(
    strength: Singles, spacing: float, margin: int, least: float, down: int, across: int, best: AnyArray,
    row_of: AnyArray, out: AnyArray,
) -> int:  # fmt: skip
    (height, width), count = strength.shape, 0
    for i in range(down):
        top, bottom = max(margin, int(i * spacing)), min(height - margin, int((i + 1) * spacing))
        if top >= bottom:
            continue
        # The best row of each column first: this loop runs along the rows, as the pixels lie in memory.
        for column in range(width):
            best[column] = -np.inf
        for row in range(top, bottom):
            line = strength[row]
            for column in range(width):
                more = line[column] > best[column]
                best[column] = line[column] if more else best[column]
                row_of[column] = np.int32(row) if more else row_of[column]
        for j in range(across):
            chosen, value = -1, least
            for column in range(max(margin, int(j * spacing)), min(width - margin, int((j + 1) * spacing))):
                if best[column] > value:
                    chosen, value = column, best[column]
            if chosen >= 0:
                out[count, 0], out[count, 1] = chosen, row_of[chosen]
                count += 1
    return count


def predict_patches(places: Singles, pixels: Floats, reach: float) -> tuple[Floats, Singles]:
    """Places in src and warps (n, 2, 2) of ref pixels (n, 2): a coarse map (h, w, 2) and its slope over `reach` px."""
    out, warps = np.empty((len(pixels), 2)), np.empty((len(pixels), 2, 2), np.float32)
    _fill_predictions(places, pixels, reach, np.empty((5, 2)), out, warps)
    return out, warps


@in_place
def _fill_predictions(
    places: Singles, pixels: Floats, reach: float, around: Floats, out: Floats, warps: Singles
) -> None:
    height, width, _ = places.shape
    for i in range(len(pixels)):
        for k in range(5):
            x = pixels[i, 0] + (reach if k == 1 else 0.0) - (reach if k == 2 else 0.0)
            y = pixels[i, 1] + (reach if k == 3 else 0.0) - (reach if k == 4 else 0.0)
            x, y = min(max(x, 0.0), width - 1.001), min(max(y, 0.0), height - 1.001)
            column, row = int(x), int(y)
            fx, fy = x - column, y - row
            for c in range(2):
                above = (1.0 - fx) * places[row, column, c] + fx * places[row, column + 1, c]
                below = (1.0 - fx) * places[row + 1, column, c] + fx * places[row + 1, column + 1, c]
                around[k, c] = (1.0 - fy) * above + fy * below
        for c in range(2):
            out[i, c] = around[0, c]
            warps[i, c, 0] = (around[1, c] - around[2, c]) / (2.0 * reach)
            warps[i, c, 1] = (around[3, c] - around[4, c]) / (2.0 * reach)


def fit_patches(
    ref: Bytes,
    src: Bytes,
    ref_px: AnyArray,
    start_px: Floats,
    start_warp: Singles,
    window: FitWindow,
    options: FitOptions,
    parts: tuple[float, float, float],
) -> tuple[Floats, Singles, Singles, Floats]:
    """Fits the patches around ref pixels (n, 2) to src: shift, gain and offset, and the affine warp if wanted.

    `parts` are the weights of the two estimates in the covariance, and the smallest sigma in px. Returns src pixels (n,
    2), warps (n, 2, 2), correlations (n,), which are -1 for a failed fit, and covariances (n, 3) uu, uv, vv.

    Source: inverse compositional least squares, Baker and Matthews, IJCV 56 (3), 2004.
    """
    n = len(ref_px)
    found = start_px.copy(), start_warp.copy(), np.full(n, -1.0, np.float32), np.full((n, 3), np.inf)
    improve_fits(ref, src, ref_px, window, options, parts, *found)
    return found


def compile_kernels() -> None:
    """Compiles the fit of patches for this machine, or reads it from disk."""
    image, window = np.zeros((1, 1), np.uint8), FitWindow.from_half_size(1, 1.0)
    patches = np.zeros((0, 2), np.int32), np.zeros((0, 2)), np.zeros((0, 2, 2), np.float32)
    fit_patches(image, image, *patches, window, FitOptions(True, 1, 1.0, 1.0, 1.0), (1.0, 1.0, 1.0))


def is_compilation_needed() -> bool:
    """Whether the next calls compile, because nothing on disk fits this machine and this version."""
    return not is_on_disk(compile_kernels)

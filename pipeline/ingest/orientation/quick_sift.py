"""SIFT (Lowe, IJCV 60 (2), 2004), cut down to what the orientation of a flight needs.

OpenCV's SIFT always doubles the image first, and reads every pixel around a feature; that alone would take a fifth of
a run. This one starts at the given size, samples a fixed grid, and has one orientation and 3 x 3 cells per feature.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import cache
from itertools import pairwise

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.match.features import Features

# Blur of an image as given, and of the layers of each octave, px.
_GIVEN_SIGMA, _LAYERS = 0.5, 3
_SIGMAS = 1.15 * 2.0 ** (np.arange(_LAYERS + 3) / _LAYERS)
_SMALLEST_OCTAVE_PX, _BORDER_PX = 40, 5
# Of a difference of Gaussians, in grey levels; and of its squared trace over its determinant, which is large on edges.
_LEAST_CONTRAST, _LARGEST_EDGE_RATIO = 1.5, 12.1
# Cells of a descriptor per side, directions per cell, gradients per side, and their distance in sigmas of the feature.
_CELLS, _DIRECTIONS, _SAMPLES, _SAMPLE_SIGMAS = 3, 8, 14, 1.1
# The same for the orientation.
_TURN_BINS, _TURN_SAMPLES, _TURN_SAMPLE_SIGMAS = 36, 10, 1.0
# Concentration of the von Mises kernel that smooths its histogram.
_TURN_FOCUS = 6.0
# Features that are described at once; their gradients then stay in the processor's cache.
_BLOCK = 128


def detect_features(grey: Bytes, most: int) -> Features:
    """The strongest features of an image (height, width), the strongest first; descriptors are as SIFT's."""
    layers = list(_find_blobs(grey))
    strengths = np.sort(np.concatenate([np.empty(0), *(blobs[:, 3] for _, _, blobs in layers)]))[-most:]
    if not len(strengths):
        return Features.empty()
    parts = []
    for image, step, blobs in layers:
        if len(kept := blobs[blobs[:, 3] >= strengths[0]][:most]):
            described = [_describe(image, kept[first : first + _BLOCK]) for first in range(0, len(kept), _BLOCK)]
            parts.append((step * kept[:, :2].astype(np.float64), np.concatenate(described), kept[:, 3]))
    pixels, descriptors, strength = map(np.concatenate, zip(*parts, strict=True))
    found = Features(pixels, descriptors, strength, np.ones(len(pixels), np.float32))
    return found.take(np.argsort(-strength, kind="stable")[:most])


def _blur(image: Singles, from_sigma: float, to_sigma: float) -> Singles:
    sigma = math.sqrt(to_sigma**2 - from_sigma**2)
    side = 2 * round(3.0 * sigma) + 1
    return np.asarray(cv2.GaussianBlur(image, (side, side), sigma), np.float32)


def _find_blobs(grey: Bytes) -> Iterator[tuple[Singles, int, Singles]]:
    """Each layer of the scale space, the size of its pixels, and its blobs (n, 4): column, row, sigma and strength."""
    base, step = _blur(grey.astype(np.float32), _GIVEN_SIGMA, _SIGMAS[0]), 1
    while min(base.shape) >= _SMALLEST_OCTAVE_PX:
        layers = [base]
        for sigmas in pairwise(_SIGMAS):
            layers.append(_blur(layers[-1], *sigmas))
        differences = [coarser - finer for finer, coarser in pairwise(layers)]
        is_peak, room = np.empty(base.shape[1], np.bool_), np.empty((base.size // 2, 4), np.float32)
        for k in range(1, _LAYERS + 1):
            count = _fill_extrema(differences[k - 1], differences[k], differences[k + 1], _SIGMAS[k], is_peak, room)
            blobs = room[:count].copy()
            # Large blobs are found again more often.
            blobs[:, 3] *= np.sqrt(step * blobs[:, 2])
            yield layers[k], step, blobs
        base, step = np.ascontiguousarray(layers[_LAYERS][::2, ::2]), 2 * step


@in_place
def _fill_extrema(finer: Singles, here: Singles, coarser: Singles, sigma: float, is_peak: Bools, out: Singles) -> int:
    """Returns the number of blobs; `is_peak` is room for one row."""
    (height, width), count = here.shape, 0
    for y in range(_BORDER_PX, height - _BORDER_PX):
        # Six neighbours first, in a loop without branches.
        left, middle, right = here[y], here[y, 1:], here[y, 2:]
        above, below, small, large = here[y - 1, 1:], here[y + 1, 1:], finer[y, 1:], coarser[y, 1:]
        for k in range(width - 2):
            v, a, b, c, d, e, f = middle[k], left[k], right[k], above[k], below[k], small[k], large[k]
            high = (v > np.float32(_LEAST_CONTRAST)) & (v > a) & (v >= b) & (v > c) & (v >= d) & (v > e) & (v > f)
            low = (v < np.float32(-_LEAST_CONTRAST)) & (v < a) & (v <= b) & (v < c) & (v <= d) & (v < e) & (v < f)
            is_peak[k] = high | low
        for x in range(_BORDER_PX, width - _BORDER_PX):
            if not is_peak[x - 1]:
                continue
            v, best = here[y, x], True
            for j in range(y - 1, y + 2):
                for i in range(x - 1, x + 2):
                    best &= max(v * finer[j, i], v * here[j, i], v * coarser[j, i]) <= v * v
            xx, yy = here[y, x + 1] + here[y, x - 1] - 2.0 * v, here[y + 1, x] + here[y - 1, x] - 2.0 * v
            xy = 0.25 * (here[y + 1, x + 1] - here[y + 1, x - 1] - here[y - 1, x + 1] + here[y - 1, x - 1])
            determinant = xx * yy - xy * xy
            if best and (xx + yy) ** 2 < _LARGEST_EDGE_RATIO * determinant:
                by_x, by_y = 0.5 * (here[y, x + 1] - here[y, x - 1]), 0.5 * (here[y + 1, x] - here[y - 1, x])
                layer = 0.5 * (finer[y, x] - coarser[y, x]) / (finer[y, x] + coarser[y, x] - 2.0 * v)
                out[count, 0] = x - (yy * by_x - xy * by_y) / determinant
                out[count, 1] = y - (xx * by_y - xy * by_x) / determinant
                out[count, 2], out[count, 3] = sigma * 2.0 ** (layer / _LAYERS), abs(v)
                count += 1
    return count


@cache
def _make_grid(side: int, spacing: float) -> Singles:
    """(3, (side + 1)^2) homogeneous coordinates of the samples around a feature."""
    offsets = spacing * (np.arange(side + 1) - 0.5 * side)
    return np.stack([*np.meshgrid(offsets, offsets), np.ones((side + 1, side + 1))], dtype=np.float32).reshape(3, -1)


def _gradients(image: Singles, blobs: Singles, turn: Singles, side: int, spacing: float) -> tuple[Singles, Singles]:
    """Lengths and angles (n, side^2) of the gradients on a grid around each blob, which is turned by `turn` (n,)."""
    grid = _make_grid(side, spacing)
    cosine, sine = blobs[:, 2] * np.cos(turn), blobs[:, 2] * np.sin(turn)
    u, v = np.column_stack([cosine, -sine, blobs[:, 0]]) @ grid, np.column_stack([sine, cosine, blobs[:, 1]]) @ grid
    patch = cv2.remap(image, u, v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    by_x, by_y = np.empty((2, len(blobs), side * side), np.float32)
    _fill_differences(np.asarray(patch, np.float32), side, by_x, by_y)
    length, angle = cv2.cartToPolar(by_x, by_y)
    return np.asarray(length, np.float32), np.asarray(angle, np.float32)


@in_place
def _fill_differences(patches: Singles, side: int, by_x: Singles, by_y: Singles) -> None:
    """Gradients along x and y (n, side^2) in the middle of each four samples (n, (side + 1)^2)."""
    for i in range(len(patches)):
        for row in range(side):
            for k in range(row * side, (row + 1) * side):
                falling = patches[i, np.uint64(k + row + side + 2)] - patches[i, np.uint64(k + row)]
                rising = patches[i, np.uint64(k + row + 1)] - patches[i, np.uint64(k + row + side + 1)]
                by_x[i, np.uint64(k)], by_y[i, np.uint64(k)] = falling + rising, falling - rising


def _window(side: int, sigma: float) -> Singles:
    along = np.exp(-0.5 * ((np.arange(side) - 0.5 * (side - 1)) / sigma) ** 2)
    return np.outer(along, along).astype(np.float32).ravel()


def _cell_weights() -> Singles:
    """(cells, gradients) share of each gradient in each cell."""
    place = (np.arange(_SAMPLES) + 0.5) * (_CELLS + 0.6) / _SAMPLES - 0.8
    along = np.maximum(1.0 - np.abs(place - np.arange(_CELLS)[:, None]), 0.0)
    return np.kron(along, along).astype(np.float32) * _window(_SAMPLES, 0.5 * _SAMPLES)


_CELL_WEIGHTS, _TURN_WEIGHTS = _cell_weights(), _window(_TURN_SAMPLES, 0.22 * _TURN_SAMPLES)
_TURNS_RAD = np.arange(_TURN_BINS, dtype=np.float32) * (2.0 * np.pi / _TURN_BINS)
_TURN_KERNEL = np.exp(_TURN_FOCUS * np.cos(_TURNS_RAD - _TURNS_RAD[:, None]))


def _histograms(length: Singles, angle: Singles, bins: int) -> Singles:
    """(n, bins) lengths of each row of gradients (n, k) by direction."""
    out = np.zeros((len(length), bins), np.float32)
    _add_directions(length, angle, bins, out)
    return out


@in_place
def _add_directions(length: Singles, angle: Singles, bins: int, out: Singles) -> None:
    for i in range(len(length)):
        for k in range(length.shape[1]):
            place = angle[i, k] * bins / (2.0 * np.pi)
            first = min(int(place), bins - 1)
            following = first + 1 if first + 1 < bins else 0
            out[i, np.uint64(first)] += length[i, k] * (first + 1 - place)
            out[i, np.uint64(following)] += length[i, k] * (place - first)


def _orientations(image: Singles, blobs: Singles) -> Singles:
    """(n,) most frequent direction of the gradients around each blob, rad."""
    length, angle = _gradients(image, blobs, np.zeros(len(blobs), np.float32), _TURN_SAMPLES, _TURN_SAMPLE_SIGMAS)
    smooth = _histograms(length * _TURN_WEIGHTS, angle, _TURN_BINS) @ _TURN_KERNEL
    peak = np.argmax(smooth, axis=1)
    before, at, after = (smooth[np.arange(len(peak)), (peak + k) % _TURN_BINS] for k in (-1, 0, 1))
    return _TURNS_RAD[peak] + _TURNS_RAD[1] * 0.5 * (after - before) / np.maximum(2.0 * at - before - after, 1e-6)


@in_place
def _split_by_direction(length: Singles, angle: Singles, out: Singles) -> None:
    """Shares each of the gradients (n,) between the two directions (d, n) next to its angle."""
    half_turn = np.float32(0.5 * _DIRECTIONS)
    for direction in range(_DIRECTIONS):
        for k in range(len(length)):
            apart = abs(angle[k] * np.float32(_DIRECTIONS / (2.0 * np.pi)) - np.float32(direction))
            share = np.float32(1.0) - (half_turn - abs(apart - half_turn))
            out[direction, k] = length[k] * share if share > 0.0 else np.float32(0.0)


def _describe(image: Singles, blobs: Singles) -> Bytes:
    length, angle = _gradients(image, blobs, _orientations(image, blobs), _SAMPLES, _SAMPLE_SIGMAS)
    by_direction = np.empty((_DIRECTIONS, *length.shape), np.float32)
    _split_by_direction(length.ravel(), angle.ravel(), by_direction.reshape(_DIRECTIONS, -1))
    in_cells = by_direction.reshape(-1, _SAMPLES**2) @ _CELL_WEIGHTS.T
    cells = in_cells.reshape(_DIRECTIONS, len(blobs), -1).transpose(1, 2, 0).reshape(len(blobs), -1)
    # Values above a quarter of the length are cut off, so that one bright edge does not decide.
    cells *= 4.0 * 255.0 / np.maximum(np.linalg.norm(cells, axis=1, keepdims=True), 1e-6)
    return np.rint(np.clip(cells, 0.0, 255.0)).astype(np.uint8)


def compile_kernels() -> None:
    """Compiles the loops for this machine, or reads them from disk."""
    detect_features(np.random.default_rng(0).integers(0, 256, (64, 64), np.uint8), 10)

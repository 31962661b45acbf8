"""The depth map of one view: a search along the epipolar lines in several other views at once, from coarse to fine.

A candidate is a whole surface of inverse depths. The other views are warped by it, so that windows follow slopes. The
coarsest level tries all depths around those of the sparse points. Finer levels try only the surroundings of the last
result, and the surfaces on both sides of its edges.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from pipeline.geometry.arrays import AnyArray, Bytes, Floats, Singles
from pipeline.stereo import sweep_kernels as kernels
from pipeline.stereo.views import PinholeView, PixelMapping, grid_pixels

# The first search goes beyond the sparse points by these factors of the inverse depth: trees often have none.
_FARTHER, _NEARER = 0.1, 0.4
_FEWEST_SURFACES, _MOST_SURFACES = 12, 80
# Costs of a change by one pixel of parallax and of an edge, in units of the support by one view.
_SLOPE_COST, _JUMP_COST = 0.25, 3.0
# An edge costs half where the grey values change by this.
_EDGE_GREY = 30.0
# Sigma of a surface that no pair measures, in pixels of parallax.
_UNMEASURED_PX = 0.7
# A plain surface may show texture only at half the size. This share of its support there counts.
_INHERITED = 0.5
_NODES = 25


@dataclass(frozen=True, slots=True)
class GreyView:
    """A view with its grey values, which are 0 outside the photo."""

    view: PinholeView
    grey: AnyArray

    def halve(self) -> GreyView:
        """The next coarser level."""
        grey = cv2.resize(self.grey, None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA)
        darkest = cv2.erode(self.grey, np.ones((2, 2), np.uint8))[1::2, 1::2]
        return GreyView(self.view.halve(1), grey * (darkest > 0))


@dataclass(frozen=True, slots=True)
class _Source:
    corners: AnyArray
    mapping: PixelMapping
    box: tuple[int, ...]  # Left, top, right and bottom of the part of ref that it may show


def search_depths(ref: GreyView, sources: Sequence[GreyView], seeds: Floats, levels: int) -> Singles:
    """(3, height, width): inverse depth (1/m), its sigma, and the support by the sources, of which each gives up to 1.

    `seeds` (n, 3) are sparse points that ref sees, ENU. The inverse depth is 0 where it is unknown.
    """
    pyramid = [[ref, *sources]]
    for _ in range(levels):
        pyramid.append([one.halve() for one in pyramid[-1]])
    coarse, *others = pyramid.pop()
    plane, lowest, highest = _fit_plane(coarse.view, seeds)
    step = _parallax_step(coarse.view, [one.view for one in others], seeds)
    count = int(np.clip((highest - lowest) / step + 5, _FEWEST_SURFACES, _MOST_SURFACES))
    offsets = np.linspace(lowest - 2.0 * step, highest + 2.0 * step, count, dtype=np.float32)
    level = _Level(coarse, others, plane, step, [plane + offset for offset in offsets[:: count // 4]])
    found = level.refine(level.choose(offsets[:, None, None] + np.zeros_like(plane), reach=1))
    while pyramid:
        fine, *others = pyramid.pop()
        plane, inverse, support = (cv2.resize(one, None, fx=2, fy=2) for one in (plane, found[0], found[2]))
        step /= 2.0
        level = _Level(fine, others, plane, step, [inverse])
        candidates = _surroundings(inverse - plane, step, wide=bool(pyramid))
        found = level.refine(level.choose(candidates, reach=len(candidates)))
    np.maximum(found[2], _INHERITED * support, out=found[2])
    found[0] *= (ref.grey > 0) & (found[0] > 0.0)
    return found


def _fit_plane(view: PinholeView, seeds: Floats) -> tuple[AnyArray, float, float]:
    """The inverse depths (height, width) of the main plane, and the range to search around them."""
    pixels, depth_m = view.project(seeds)
    camera, middle, inverse = view.pinhole, pixels.mean(axis=0), 1.0 / depth_m
    terms, usual = np.column_stack([(pixels - middle) / camera.width, np.ones(len(seeds))]), np.median(inverse)
    weights = np.ones(len(seeds))
    for _ in range(8):
        # Least absolute errors. The damping keeps the plane from tilting about points in a row.
        weighted = terms.T * (weights / weights.sum())
        factors = np.linalg.solve(weighted @ terms + np.diag([1e-4, 1e-4, 0.0]), weighted @ inverse)
        rest = inverse - terms @ factors
        weights = 1.0 / np.maximum(np.abs(rest), 0.01 * usual)
    rows, columns = np.ogrid[: camera.height, : camera.width]
    plane = ((columns - middle[0]) * factors[0] + (rows - middle[1]) * factors[1]) / camera.width + factors[2]
    rest = inverse - np.maximum(terms @ factors, 0.0)
    lowest, highest = np.quantile(rest - _FARTHER * inverse, 0.003), np.quantile(rest + _NEARER * inverse, 0.997)
    return np.maximum(plane, 0.0).astype(np.float32), float(lowest), float(highest)


def _parallax_step(ref: PinholeView, sources: Sequence[PinholeView], seeds: Floats) -> float:
    """The change of the inverse depth that usually moves a match by one pixel."""
    rays = (seeds - ref.pose.centre) @ ref.pose.rotation
    centres = np.array([src.pose.centre - ref.pose.centre for src in sources]) @ ref.pose.rotation
    across_m = np.linalg.norm(centres[:, None, :2] - centres[:, None, 2:] * rays[:, :2] / rays[:, 2:], axis=2)
    return 1.0 / (ref.pinhole.fx * float(np.mean(across_m)))


def _surroundings(relief: AnyArray, step: float, *, wide: bool) -> Singles:
    """Candidates around a surface: shifted, and with its edges moved in and out."""
    found = [relief, *(relief + shift * step for shift in ((-2.0, -1.0, 1.0, 2.0) if wide else ()))]
    for size in (7, 17) if wide else (7,):
        window = np.ones((size, size), np.uint8)
        found += [cv2.erode(relief, window), cv2.dilate(relief, window)]
    return np.stack(found)


class _Level:
    """The views at one size. A relief is a surface of inverse depths minus the main plane."""

    def __init__(
        self, ref: GreyView, sources: Sequence[GreyView], plane: AnyArray, step: float, expected: Sequence[AnyArray]
    ) -> None:
        self._plane, self._step, self._windows = plane, step, _describe_windows(ref.grey)
        contrast = cv2.morphologyEx(ref.grey, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)).astype(np.float32)
        self._jump = _JUMP_COST * _EDGE_GREY / (_EDGE_GREY + contrast)
        nodes = grid_pixels(ref.view.pinhole, _NODES).astype(np.int64)
        inverse = np.concatenate([surface[nodes[:, 1], nodes[:, 0]] for surface in expected])
        nodes = np.tile(nodes, (len(expected), 1))
        points, size = ref.view.points(nodes, 1.0 / np.maximum(inverse, 1e-6)), np.array(plane.shape[::-1])
        self._sources = []
        for src in sources:
            if len(seen := nodes[src.view.pinhole.contains(src.view.project(points)[0])]):
                margin = size // _NODES + kernels.WINDOW
                box = np.clip([seen.min(axis=0) - margin, seen.max(axis=0) + margin], 0, size).ravel().tolist()
                self._sources.append(_Source(kernels.pack_corners(src.grey), ref.view.mapping_to(src.view), tuple(box)))

    def choose(self, reliefs: Singles, reach: int) -> AnyArray:
        """The relief that takes each pixel from the best of several (k, height, width)."""
        support = np.zeros_like(reliefs)
        for relief, out in zip(reliefs, support, strict=True):
            inverse = np.maximum(relief + self._plane, 0.0)
            for src in self._sources:
                kernels.add_support(self._windows, src.corners, src.mapping, src.box, inverse, out)
        slope, turned = _SLOPE_COST / self._step, _transpose(support)
        total = np.zeros_like(turned)
        kernels.add_vertical_paths(turned, _transpose(reliefs), _transpose(self._jump[None])[0], slope, reach, total)
        total = _transpose(total)
        kernels.add_vertical_paths(support, reliefs, self._jump, slope, reach, total)
        return cv2.medianBlur(kernels.pick_cheapest(total, reliefs), 3)

    def refine(self, relief: AnyArray) -> Singles:
        """As `search_depths`: the weighted mean of the pairs that find their best match next to this relief."""
        # A window measures only its mean offset, so it would keep the ripples of the relief.
        ripple = relief - _average(relief, 5)
        inverse = relief - ripple * (np.abs(ripple) < 0.6 * self._step) + self._plane
        probes, support, sums = (np.zeros((count, *relief.shape), np.float32) for count in (2, 3, 3))
        for src in self._sources:
            kernels.place_probes(src.mapping, src.box, inverse, probes)
            support.fill(0.0)
            for surface, out in zip((probes[0], inverse, probes[1]), support, strict=True):
                kernels.add_support(self._windows, src.corners, src.mapping, src.box, surface, out)
            kernels.add_peaks(support, src.box, probes, sums)
        weight = _average(sums[0], 3) + (_UNMEASURED_PX * self._step) ** -2
        sums[0] = inverse + _average(sums[1], 3) / weight
        sums[1] = 1.0 / np.sqrt(weight)
        # The wide mean evens out chance matches; the narrow one keeps an outline from supporting the sky beside it.
        sums[2] = np.minimum(_average(sums[2], 7), 3.0 * _average(sums[2], 3))
        return sums


def _describe_windows(grey: Bytes) -> Singles:
    """The `ref` of `add_support`; windows that leave the photo correlate with nothing."""
    size, out = (kernels.WINDOW, kernels.WINDOW), np.empty((3, *grey.shape), np.float32)
    np.subtract(grey, np.float32(kernels.MID_GREY), out=out[0])
    cv2.blur(out[0], size, out[1])
    variance = cv2.blur(out[0] ** 2, size) - out[1] ** 2 + kernels.NOISE_VARIANCE
    np.divide(cv2.erode(grey, np.ones(size, np.uint8)) > 0, kernels.WINDOW * np.sqrt(variance), out=out[2])
    return out


def _average(values: AnyArray, size: int) -> AnyArray:
    """The mean of each window. The running sums of `cv2.blur` would carry the rounding of a huge value along."""
    weights = np.full(size, 1.0 / size, np.float32)
    return cv2.sepFilter2D(values, -1, weights, weights)


def _transpose(planes: Singles) -> Singles:
    out = np.empty((len(planes), *planes.shape[:0:-1]), np.float32)
    for plane, turned in zip(planes, out, strict=True):
        cv2.transpose(plane, turned)
    return out

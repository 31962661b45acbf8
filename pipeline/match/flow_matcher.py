"""Matches points of a regular grid by dense optical flow between two images with a known pose."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Protocol

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Ints, Singles, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.inputs.images.reading import resize_image, shrunk_size, to_full_pixels
from epitransfer.pipeline.match.features import ImageTile, split_into_tiles
from epitransfer.pipeline.match.matcher import PairImage, SearchLimits

ImagePair = tuple[Bytes, Bytes]
# DIS rejects smaller images.
_LEAST_DIS_PX = 16


class FlowEstimator(Protocol):
    """Estimates the motion of every pixel between two images."""

    @property
    def tile_px(self) -> int:
        """Longest side of an image tile."""

    @property
    def uses_colour(self) -> bool:
        """Whether it needs RGB images (h, w, 3) instead of grey ones (h, w)."""

    def flows(self, pairs: Sequence[ImagePair]) -> list[Singles]:
        """Estimates the flow (h, w, 2) of each pair of images of equal size: src pixel minus ref pixel, u then v."""


@dataclass(frozen=True, slots=True)
class DisFlow:
    """Dense inverse search, without a network.

    Source: Kroeger et al., "Fast Optical Flow using Dense Inverse Search", ECCV 2016; OpenCV's medium preset.
    """

    # Number of times the image is halved for the finest search. 0 takes five times as long as 1, with half the error
    # where the motion is not a pure shift.
    finest_scale: int = 0
    tile_px: int = 1024  # longest side of an image tile
    uses_colour: bool = False  # see `FlowEstimator.uses_colour`

    def flows(self, pairs: Sequence[ImagePair]) -> list[Singles]:
        """See `FlowEstimator.flows`."""
        search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
        search.setFinestScale(self.finest_scale)
        return [_dis(search, *pair) for pair in pairs]


def _dis(search: cv2.DISOpticalFlow, ref: Bytes, src: Bytes) -> Singles:
    height, width = ref.shape
    short = (0, max(0, _LEAST_DIS_PX - height), 0, max(0, _LEAST_DIS_PX - width))
    if any(short):
        ref, src = (np.asarray(cv2.copyMakeBorder(i, *short, cv2.BORDER_REPLICATE), np.uint8) for i in (ref, src))
    # An empty array means no initial flow, which works better than zeros.
    nothing = np.empty(0, np.float32)
    found = search.calc(np.ascontiguousarray(ref), np.ascontiguousarray(src), nothing)
    return np.ascontiguousarray(found[:height, :width], np.float32)


# Sweep over inverse depths: image size, parallax between two steps, largest number of steps, and correlation window.
# On such small images the search covers a step and a pose error of some degrees.
_SWEEP_PX, _SWEEP_STEP_PX, _MOST_STEPS, _WINDOW_PX = 160, 6.0, 24, 9
_SWEEP = DisFlow(finest_scale=1)
# Windows with less variance of grey values have no texture.
_FLAT = 4.0
# The second pass starts from the first one's flow, and finds larger motions.
_PASSES = 2
# Points with a larger forward-backward error are hidden in src, or the flow is wrong.
_CONSISTENT_PX = 1.0


@dataclass(frozen=True, slots=True)
class InitialFlow:
    """Approximate projection from ref to src, from the pose, one common depth and the flow of the whole image."""

    camera: Camera  # ref's, at the size of the flow
    pose: RelativePose
    inverse_m: float
    flow: Singles  # (h, w, 2) px

    def project_to_src(self, pixels: Floats, src: Camera) -> Floats:
        """Projects ref pixels (..., 2) at the size of the flow to src; NaN if src does not see them."""
        moved = pixels + sample_bilinear(self.flow, pixels)
        return project_at_inverse_depth(self.camera.rays(moved), self.pose, self.inverse_m, src)


def project_at_inverse_depth(rays: Floats, pose: RelativePose, inverse_m: float, src: Camera) -> Floats:
    """Projects ref rays (..., 3) with z = 1 to src pixels (..., 2) at one inverse depth; 0 is infinity."""
    return src.project(rays @ pose.rotation.T + inverse_m * pose.translation)


def sample_bilinear(field: Singles | Floats, pixels: Floats) -> Floats:
    """Samples a field (h, w, k) at pixels (..., 2); constant beyond the edge, NaN for NaN pixels."""
    from epitransfer.pipeline.match.flow_kernels import interpolate  # noqa: PLC0415 - numba is slow to import

    # OpenCV's remap rounds positions to 1/32 px.
    return interpolate(plain(field), plain(pixels.reshape(-1, 2))).reshape(*pixels.shape[:-1], field.shape[2])


def pixel_grid(width: int, height: int) -> Floats:
    """(h, w, 2) u and v of every pixel."""
    v, u = np.mgrid[:height, :width]
    return np.stack([u, v], axis=-1).astype(np.float64)


def warp_src_to_ref(src: Bytes, places: Floats, inside: Bools, ref: Bytes) -> Bytes:
    """Resamples src to ref's pixels, which lie at `places` (h, w, 2); copies ref where src does not see them."""
    if not inside.any():
        return ref.copy()
    # Along the first of two axes, numpy is many times slower.
    ends = np.array([(values.min(), values.max()) for values in (places[..., 0][inside], places[..., 1][inside])])
    low, high = np.maximum(np.floor(ends[:, 0]).astype(int) - 2, 0), np.ceil(ends[:, 1]).astype(int) + 3
    piece = np.ascontiguousarray(src[low[1] : high[1], low[0] : high[0]])
    seen = _remap(piece, np.where(inside[..., None], places - low, 0.0))
    # An empty area would disturb the flow near it and the statistics that networks normalise by.
    return np.where(inside[..., None] if ref.ndim == 3 else inside, seen, ref).astype(np.uint8)


def _remap(image: Bytes, places: Floats) -> Bytes:
    # Use two arrays: with one array and an empty one, OpenCV 5 samples other positions.
    u, v = (np.ascontiguousarray(places[..., i], np.float32) for i in (0, 1))
    return np.asarray(cv2.remap(image, u, v, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE), np.uint8)


def estimate_initial_flow(
    ref: PairImage, src: PairImage, pose: RelativePose, estimator: FlowEstimator, nearest_m: float, longest_px: int
) -> InitialFlow:
    """Estimates the flow of the whole image at low resolution."""
    ref, src = (view.downscale(longest_px) for view in (ref, src))
    camera = ref.camera
    start = InitialFlow(
        camera, pose, sweep_inverse_depth(ref, src, pose, nearest_m), np.zeros((camera.height, camera.width, 2), "f4")
    )
    pixels = pixel_grid(camera.width, camera.height)
    for _ in range(_PASSES):
        places = start.project_to_src(pixels, src.camera)
        inside = src.camera.contains(places)
        seen = warp_src_to_ref(src.image, places, inside, ref.image)
        there, apart = _forward_backward_flow(estimator, ref.image, seen)
        sure = inside & (apart < _CONSISTENT_PX)
        step = _smoothed(there, sure)
        flow = step + sample_bilinear(start.flow, pixels + step)
        start = InitialFlow(camera, pose, start.inverse_m, flow.astype(np.float32))
    return start


def _forward_backward_flow(estimator: FlowEstimator, ref: Bytes, seen: Bytes) -> tuple[Singles, Floats]:
    """The flow (h, w, 2) from ref to src, and its forward-backward error (h, w)."""
    there, back = estimator.flows([(ref, seen), (seen, ref)])
    landing = pixel_grid(there.shape[1], there.shape[0]) + there
    apart: Floats = np.linalg.norm(there + sample_bilinear(back, landing), axis=-1)
    return there, apart


def _smoothed(flow: Singles, sure: Bools) -> Floats:
    """A flow without noise, extrapolated from reliable pixels to the others; 0 if none is reliable."""
    weight = sure.astype(np.float32)
    median = np.stack([cv2.medianBlur(np.ascontiguousarray(flow[..., i]), 5) for i in (0, 1)], axis=-1)
    weighted = np.concatenate([median * weight[..., None], weight[..., None]], axis=-1)
    far = max(flow.shape[:2]) / 16.0
    # Pixels far away only matter where no reliable one is near.
    near, wide = (np.asarray(cv2.GaussianBlur(weighted, (0, 0), sigma), np.float64) for sigma in (2.0, far))
    total = near + 1e-3 * wide
    return total[..., :2] / (total[..., 2:] + 1e-6)


def sweep_inverse_depth(ref: PairImage, src: PairImage, pose: RelativePose, nearest_m: float) -> float:
    """The inverse depth in 1/m at which the flow explains most of the two images."""
    ref, src = (view.downscale(_SWEEP_PX) for view in (ref, src))
    baseline = float(np.linalg.norm(pose.translation))
    largest = 1.0 / max(nearest_m, baseline)
    parallax_px = ref.camera.focal_px * baseline * largest
    count = min(_MOST_STEPS, round(parallax_px / _SWEEP_STEP_PX)) + 1
    rays = ref.camera.rays(pixel_grid(ref.camera.width, ref.camera.height))
    candidates = np.linspace(0.0, largest, count)
    scores = [
        _photo_consistency(ref.grey, src, project_at_inverse_depth(rays, pose, inverse, src.camera))
        for inverse in candidates
    ]
    return float(candidates[int(np.argmax(scores))])


def _photo_consistency(ref: Bytes, src: PairImage, places: Floats) -> float:
    """Sum of correlations over the ref pixels that are found in src."""
    inside = src.camera.contains(places)
    if not inside.any():
        return 0.0
    seen = warp_src_to_ref(src.grey, places, inside, ref)
    there, apart = _forward_backward_flow(_SWEEP, ref, seen)
    landing = pixel_grid(ref.shape[1], ref.shape[0]) + there
    sure = (
        inside
        & (apart < _CONSISTENT_PX)
        & (sample_bilinear(inside[..., None].astype(np.float32), landing)[..., 0] > 0.99)
    )
    return float(_correlation(ref, _remap(seen, landing))[sure].sum(dtype=np.float64))


def _correlation(a: Bytes, b: Bytes) -> Singles:
    """(h, w) correlation of two images in a window around each pixel."""
    one, two = a.astype(np.float32), b.astype(np.float32)
    products = (one, two, one * one, two * two, one * two)
    mean_a, mean_b, aa, bb, ab = (np.asarray(cv2.blur(i, (_WINDOW_PX, _WINDOW_PX)), np.float32) for i in products)
    spread = ((aa - mean_a**2).clip(0.0) + _FLAT) * ((bb - mean_b**2).clip(0.0) + _FLAT)
    return np.asarray((ab - mean_a * mean_b) / np.sqrt(spread), np.float32)


# Distance of the nodes at which pixels are projected to src; positions between them are interpolated.
_NODE_PX = 8
# Tiles per call of the estimator, for devices that process several at once.
_TILES_PER_BATCH = 4
# Overlap of the tiles: the largest remaining motion, and context at the edge.
_MARGIN_PX = 48
# Longest side for the initial flow of the whole image.
_COARSE_PX = 512


@dataclass(frozen=True, slots=True)
class FlowField:
    """The flow from ref to src, computed where it is needed; see `compute_flow_field`."""

    ref: PairImage
    src: PairImage
    ref_size: tuple[int, int]  # width and height of the full ref image
    src_size: tuple[int, int]  # width and height of the full src image
    start: InitialFlow  # initial flow of the whole image
    estimator: FlowEstimator

    def sample(self, ref_px: Floats) -> tuple[Floats, Floats]:
        """Finds ref pixels (n, 2) in src; all values are NaN for a pixel behind src or outside its image.

        Returns pixels (n, 2) of the full src image, and forward-backward errors (n,) in px at matching size.
        """
        camera = self.ref.camera
        pixels = to_full_pixels(np.asarray(ref_px, np.float64), self.ref_size, (camera.width, camera.height))
        src_px = np.full((len(pixels), 2), np.nan)
        discrepancy = np.full(len(pixels), np.nan)
        pieces = self._asked(pixels)
        while asked := list(islice(pieces, _TILES_PER_BATCH)):
            cuts = [_FlowTile.of(tile, self) for tile, _ in asked]
            flows = iter(self.estimator.flows([pair for cut in cuts for pair in cut.pairs]))
            for cut, (_, rows) in zip(cuts, asked, strict=True):
                if cut.pairs:
                    src_px[rows], discrepancy[rows] = cut.matches(pixels[rows], next(flows), next(flows))
        small = (self.src.camera.width, self.src.camera.height)
        src_px[~self.src.camera.contains(src_px)] = np.nan
        valid = np.isfinite(src_px).all(axis=1) & np.isfinite(discrepancy)
        src_px[~valid], discrepancy[~valid] = np.nan, np.nan
        return to_full_pixels(src_px, small, self.src_size), discrepancy

    def _asked(self, pixels: Floats) -> Iterator[tuple[ImageTile, Ints]]:
        """The tiles that contain pixels, with the rows of these pixels."""
        camera, longest = self.ref.camera, self.estimator.tile_px
        if max(camera.width, camera.height) > longest:
            longest -= 2 * _MARGIN_PX
        for tile in split_into_tiles(camera.width, camera.height, longest, _MARGIN_PX):
            rows = np.flatnonzero(tile.owns(pixels))
            if rows.size:
                yield tile, rows


@dataclass(frozen=True, slots=True)
class _FlowTile:
    """A tile of ref with src resampled into it."""

    tile: ImageTile
    nodes: Floats  # (k, l, 2) px of src, every `_NODE_PX` px, starting before the tile's first pixel
    known: Floats  # (k, l, 1) 1 if the node is valid, else 0
    pairs: tuple[tuple[Bytes, Bytes], ...]  # images for both directions; empty if the tile does not see src

    @classmethod
    def of(cls, tile: ImageTile, field: FlowField) -> _FlowTile:
        width, height = tile.right - tile.left, tile.bottom - tile.top
        # From before the first pixel to after the last: pixels extend half a pixel beyond their centres.
        columns, rows = (np.arange(-(-size // _NODE_PX) + 2) * _NODE_PX - _NODE_PX for size in (width, height))
        at = np.stack(np.meshgrid(columns + tile.left, rows + tile.top), axis=-1).astype(np.float64)
        small, camera = field.start.camera, field.ref.camera
        coarse = to_full_pixels(at, (camera.width, camera.height), (small.width, small.height))
        nodes = field.start.project_to_src(coarse, field.src.camera)
        known = np.isfinite(nodes[..., :1] + nodes[..., 1:]).astype(np.float64)
        nodes = np.where(known > 0.0, nodes, 0.0)
        weights = _between(height, len(rows)), _between(width, len(columns))
        places = _spread(nodes, *weights)
        inside = field.src.camera.contains(places) & (_spread(known, *weights)[..., 0] > 1.0 - 1e-9)
        if not inside.any():
            return cls(tile, nodes, known, ())
        ref = tile.crop(field.ref.image)
        src = warp_src_to_ref(field.src.image, places, inside, ref)
        return cls(tile, nodes, known, ((ref, src), (src, ref)))

    def matches(self, pixels: Floats, there: Singles, back: Singles) -> tuple[Floats, Floats]:
        """Positions in src, and forward-backward errors."""
        own = pixels - (self.tile.left, self.tile.top)
        step = sample_bilinear(there, own)
        landing = own + step
        size = (there.shape[1] - 0.5, there.shape[0] - 0.5)
        lost = ~np.all((landing >= -0.5) & (landing <= size), axis=1)
        at = landing / _NODE_PX + 1.0
        lost |= sample_bilinear(self.known, at)[:, 0] < 1.0 - 1e-9
        places = sample_bilinear(self.nodes, at)
        places[lost] = np.nan
        return places, np.linalg.norm(step + sample_bilinear(back, landing), axis=1)


def _between(size: int, nodes: int) -> Floats:
    """(size, nodes) interpolation weights of nodes at every pixel."""
    apart = np.abs(np.arange(size)[:, None] / _NODE_PX + 1.0 - np.arange(nodes)[None])
    return np.maximum(0.0, 1.0 - apart)


def _spread(nodes: Floats, rows: Floats, columns: Floats) -> Floats:
    """(h, w, k) values at nodes, interpolated to every pixel."""
    return np.stack([rows @ nodes[..., i] @ columns.T for i in range(nodes.shape[2])], axis=-1)


def compute_flow_field(
    ref: PairImage, src: PairImage, pose: RelativePose, estimator: FlowEstimator, longest_px: int, nearest_m: float
) -> FlowField:
    """Prepares the flow from ref to src; both images are at full size, and may differ in size and lens.

    `longest_px` limits the images for matching, `nearest_m` is the range of the nearest point.
    """
    small_ref = ref.downscale(longest_px)
    # A higher resolution than ref's does not help, since src is resampled to ref's pixels.
    detail = small_ref.camera.focal_px / src.camera.focal_px
    useful_px = np.ceil(detail * max(src.camera.width, src.camera.height))
    small_src = src.downscale(max(1, int(min(longest_px, useful_px))))
    start = estimate_initial_flow(small_ref, small_src, pose, estimator, nearest_m, min(_COARSE_PX, estimator.tile_px))
    ref_size, src_size = ((view.camera.width, view.camera.height) for view in (ref, src))
    return FlowField(small_ref, small_src, ref_size, src_size, start, estimator)


_BLOCK_PX = 5
# With a noise of 2 grey levels in both images, the error of a 5x5 px block along the direction of its
# weaker gradient g is sqrt(2) * 2 / (5 g) px: 0.5 px requires 1.13 grey levels per px.
_LEAST_GRADIENT = 1.13
# OpenCV's eigenvalue of an 8-bit image with gradient g is (2 g / 255)^2 for any block size.
_MIN_EIGENVALUE = (2.0 * _LEAST_GRADIENT / 255.0) ** 2


def grid_points(image: Bytes, count: int, longest_px: int) -> Floats:
    """Pixels (n, 2) with the best texture of each cell of a regular grid, for at most `count` cells.

    The best pixel has the largest smaller eigenvalue of the structure tensor, so it is neither on a straight edge nor
    in a flat area. Cells without enough texture for an accuracy of half a pixel are skipped.
    """
    height, width = image.shape[:2]
    size = shrunk_size(width, height, longest_px)
    small = resize_image(image, size)
    grey = small if image.ndim == 2 else np.asarray(cv2.cvtColor(small, cv2.COLOR_RGB2GRAY), np.uint8)
    across = int(np.clip(np.sqrt(count * size[0] / size[1]), 1, size[0]))
    down = int(np.clip(count // across, 1, size[1]))
    columns, rows = (np.linspace(0, n, k + 1).round().astype(np.int64) for n, k in ((size[0], across), (size[1], down)))
    # Use cells of equal width: narrower ones repeat their last column.
    offsets = np.arange(int(np.diff(columns).max()))
    index = np.minimum(columns[:-1, None] + offsets, columns[1:, None] - 1)
    found = []
    for top, bottom in zip(rows[:-1].tolist(), rows[1:].tolist(), strict=True):
        cells = _texture(grey, top, bottom)[:, index].transpose(1, 0, 2).reshape(across, -1)
        best = np.argmax(cells, axis=1)
        good = np.flatnonzero(cells[np.arange(across), best] >= _MIN_EIGENVALUE)
        row, offset = np.divmod(best[good], len(offsets))
        found.append(np.stack([index[good, offset], top + row], axis=1))
    return to_full_pixels(np.concatenate(found).astype(np.float64), size, (width, height))


def _texture(grey: Bytes, top: int, bottom: int) -> Singles:
    """The smaller eigenvalue at some rows, equal to that of the whole image."""
    reach = _BLOCK_PX // 2 + 1
    first, last = max(0, top - reach), min(len(grey), bottom + reach)
    rows = np.ascontiguousarray(grey[first:last])
    return np.asarray(cv2.cornerMinEigenVal(rows, _BLOCK_PX), np.float32)[top - first : bottom - first]


@dataclass(frozen=True, slots=True)
class DenseMatcher:
    """Matches grid points by dense flow, and keeps those with a consistent flow back."""

    estimator: FlowEstimator
    max_points: int  # approximate number of points per image
    query_px: Floats | None = None  # (n, 2) ref pixels to match instead of grid points
    extractor: None = None  # None, since this matcher has no features

    @property
    def uses_colour(self) -> bool:
        """See `Matcher.uses_colour`."""
        return self.estimator.uses_colour

    def find_matches(self, ref: PairImage, src: PairImage, pose: RelativePose, limits: SearchLimits) -> Matches:
        """See `Matcher.find_matches`; the score is 1 / (1 + forward-backward error in px)."""
        nearest_m = limits.band.min_range_m(pose)
        field = compute_flow_field(ref, src, pose, self.estimator, limits.max_image_px, nearest_m)
        asked = self.query_px
        if asked is None:
            asked = grid_points(ref.image, self.max_points, limits.max_image_px)
        src_px, missed = field.sample(asked)
        rows = np.flatnonzero(missed <= _CONSISTENT_PX)
        ref_px, src_px, missed = asked[rows], src_px[rows], missed[rows]
        each = np.arange(len(rows))
        near = limits.epipolar_band(ref_px, ref.camera, src_px, src.camera, pose).allows(each, each)
        ref_px, src_px, missed = ref_px[near], src_px[near], missed[near]
        prior = limits.position_variance_px2(ref.camera, src.camera)
        # Both directions contribute to the forward-backward error, so half of its square is the forward flow's.
        seen_in_src = limits.downscale_factor(ref.camera) * src.camera.focal_px / ref.camera.focal_px
        variance = prior + 0.5 * (missed * seen_in_src) ** 2
        return Matches.isotropic(ref_px, src_px, variance, 1.0 / (1.0 + missed))

"""Extracts local features of images and caches them."""

from __future__ import annotations

import hashlib
import io
import math
import zipfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, fields, replace
from itertools import islice
from pathlib import Path
from typing import Protocol, TypeVar

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.inputs.images.cache import write_cache_file
from epitransfer.pipeline.inputs.images.reading import read_grey, resize_image, shrunk_size, to_full_pixels


@dataclass(frozen=True, slots=True)
class ImageTile:
    """A tile of an image; `right` and `bottom` are exclusive."""

    left: int
    top: int
    right: int
    bottom: int
    core: tuple[int, int, int, int]  # left, top, right and bottom of the tile without its overlap

    def crop(self, image: Bytes) -> Bytes:
        """The tile's part of an image (height, width[, 3])."""
        return image[self.top : self.bottom, self.left : self.right]

    def owns(self, pixels: Floats) -> Bools:
        """Whether pixels (n, 2) of the whole image are in the tile's core."""
        left, top, right, bottom = self.core
        columns, rows = pixels[:, 0], pixels[:, 1]
        return (columns >= left - 0.5) & (columns < right - 0.5) & (rows >= top - 0.5) & (rows < bottom - 0.5)


def split_into_tiles(width: int, height: int, longest: int, margin: int) -> list[ImageTile]:
    """Overlapping tiles of about equal size, row by row, each at most `longest` px long without its margin (px)."""
    columns, rows = math.ceil(width / longest), math.ceil(height / longest)
    xs, ys = (np.linspace(0, size, count + 1).round().astype(int) for size, count in ((width, columns), (height, rows)))
    return [
        ImageTile(
            max(0, left - margin),
            max(0, top - margin),
            min(width, right + margin),
            min(height, bottom + margin),
            (left, top, right, bottom),
        )
        for top, bottom in zip(ys[:-1].tolist(), ys[1:].tolist(), strict=True)
        for left, right in zip(xs[:-1].tolist(), xs[1:].tolist(), strict=True)
    ]


Item = TypeVar("Item")
Result = TypeVar("Result")

# Tiles of large images; the overlap is wider than the area that a feature describes.
TILE_PX, TILE_MARGIN_PX = 2048, 128
# Change this when decoding changes, so that old cached features are not used.
_DECODER_VERSION = "pixels-3"


@dataclass(frozen=True, slots=True)
class Features:
    """Features of an image."""

    pixels: Floats  # (n, 2)
    descriptors: AnyArray  # (n, d); the type depends on the extractor
    strength: Singles  # (n,) detector response
    scale: Singles  # (n,) image pixels per pixel of the extractor's input

    @classmethod
    def empty(cls) -> Features:
        """No features."""
        return cls(np.empty((0, 2)), np.empty((0, 0), np.float32), np.empty(0, np.float32), np.empty(0, np.float32))

    def take(self, rows: Ints) -> Features:
        """Some of the features, in the order of `rows`."""
        return Features(self.pixels[rows], self.descriptors[rows], self.strength[rows], self.scale[rows])


_COLUMNS = tuple(field.name for field in fields(Features))


class Extractor(Protocol):
    """Finds features in images."""

    @property
    def cache_key(self) -> str:
        """Everything except the image that changes the result, as text."""

    @property
    def max_image_px(self) -> int:
        """Longest side of the images for matching."""

    @property
    def max_features(self) -> int:
        """Largest number of features per image."""

    @property
    def batch(self) -> int:
        """Best number of images per call of `detect`."""

    def detect(self, pieces: Sequence[Bytes]) -> list[Features]:
        """Finds up to `max_features` in each of several grey images (height, width) of the same size."""


@dataclass(frozen=True, slots=True)
class SiftExtractor:
    """OpenCV's SIFT."""

    max_image_px: int  # longest side of the images for matching
    max_features: int = 8192  # per image; the strongest are kept
    contrast: float = 0.02
    batch: int = 1  # images per call of `detect`

    @property
    def cache_key(self) -> str:
        """See `Extractor.cache_key`."""
        return f"sift-5 {cv2.__version__} {self.max_image_px} {self.max_features} {self.contrast}"

    def detect(self, pieces: Sequence[Bytes]) -> list[Features]:
        """See `Extractor.detect`."""
        return [self._detect_one(piece) for piece in pieces]

    def _detect_one(self, grey: Bytes) -> Features:
        # Without the precise upscale, keypoints are shifted by a quarter of a pixel.
        detector = cv2.SIFT.create(
            nfeatures=self.max_features, contrastThreshold=self.contrast, enable_precise_upscale=True
        )
        keypoints, descriptors = detector.detectAndCompute(np.ascontiguousarray(grey), None)
        if descriptors is None or not keypoints:
            return Features.empty()
        pixels = np.array([point.pt for point in keypoints], np.float64)
        strength = np.array([point.response for point in keypoints], np.float32)
        return Features(pixels, descriptors.astype(np.uint8), strength, np.ones(len(pixels), np.float32))


def root_sift(descriptors: AnyArray) -> Singles:
    """RootSIFT descriptors (n, d) of unit length, from SIFT's (Arandjelovic and Zisserman, CVPR 2012)."""
    values = descriptors.astype(np.float32)
    total = np.maximum(values.sum(axis=1, keepdims=True), np.float32(1e-12))
    return np.sqrt(values / total)


# Largest ratio of best to second-best distance, for matches without a pose.
_RATIO = 0.75


def mutual_matches(ref: Singles, src: Singles, ratio: float = _RATIO) -> tuple[Ints, Ints]:
    """Rows of two sets of RootSIFT descriptors that are each other's best match and pass the ratio test."""
    from epitransfer.pipeline.match.two_nearest import find_two_nearest  # noqa: PLC0415 - numba is slow to import

    best, nearest, second, back = find_two_nearest(ref, src)
    good = (back[best] == nearest) & (1.0 - nearest < ratio**2 * (1.0 - second))
    return np.flatnonzero(good), best[good]


def extract_features(extractor: Extractor, images: Sequence[Bytes]) -> list[Features]:
    """Finds the strongest features of grey images (height, width), in pixels of the images as given."""
    sizes = [shrunk_size(image.shape[1], image.shape[0], extractor.max_image_px) for image in images]
    # The extractor takes images of one size at a time.
    by_shape: dict[tuple[int, ...], list[tuple[int, ImageTile, Bytes]]] = {}
    for index, (image, size) in enumerate(zip(images, sizes, strict=True)):
        small = resize_image(image, size)
        for tile in split_into_tiles(*size, TILE_PX, TILE_MARGIN_PX):
            piece = tile.crop(small)
            by_shape.setdefault(piece.shape, []).append((index, tile, piece))
    found: list[list[Features]] = [[] for _ in images]
    for pieces in by_shape.values():
        detected = extractor.detect([piece for _, _, piece in pieces])
        for (index, tile, _), features in zip(pieces, detected, strict=True):
            pixels = features.pixels + np.array([tile.left, tile.top])
            found[index].append(replace(features, pixels=pixels).take(np.flatnonzero(tile.owns(pixels))))
    return [
        _join_tiles(parts, extractor.max_features, size, (image.shape[1], image.shape[0]))
        for parts, size, image in zip(found, sizes, images, strict=True)
    ]


def _join_tiles(parts: Sequence[Features], most: int, shrunk: tuple[int, int], full: tuple[int, int]) -> Features:
    """The strongest features of all tiles, in pixels of the full image."""
    parts = [part for part in parts if len(part.pixels)]
    if not parts:
        return Features.empty()
    joined = Features(*(np.concatenate([getattr(part, name) for part in parts]) for name in _COLUMNS))
    joined = joined.take(np.argsort(-joined.strength, kind="stable")[:most])
    pixels = to_full_pixels(joined.pixels, shrunk, full)
    return replace(joined, pixels=pixels, scale=joined.scale * np.float32(full[0] / shrunk[0]))


def prefetch(make: Callable[[Item], Result], items: Sequence[Item]) -> Iterator[Result]:
    """Yields results in order; a second thread prepares the next ones."""
    with ThreadPoolExecutor(1) as pool:
        source = iter(items)
        waiting = [pool.submit(make, item) for item in islice(source, 2)]
        while waiting:
            result = waiting.pop(0).result()
            waiting += [pool.submit(make, item) for item in islice(source, 1)]
            yield result


def store_features(images: Sequence[ImageFile], extractor: Extractor, cache: Path) -> None:
    """Extracts and caches the features that are not in the cache yet."""
    missing = [image for image in images if _read_cached(_cache_file(image, extractor.cache_key, cache)) is None]
    decoded = prefetch(read_grey, missing)
    for start in range(0, len(missing), extractor.batch):
        part = missing[start : start + extractor.batch]
        pixels = list(islice(decoded, len(part)))
        for image, features in zip(part, extract_features(extractor, pixels), strict=True):
            _write_cached(features, _cache_file(image, extractor.cache_key, cache))
            count_item()


def cached_features(image: ImageFile, extractor: Extractor, cache: Path) -> Features:
    """The features of an image, from the cache if possible."""
    return keep_features(image, extractor.cache_key, cache, lambda: extract_features(extractor, [read_grey(image)])[0])


def keep_features(image: ImageFile, key: str, cache: Path, extract: Callable[[], Features]) -> Features:
    """The cached features of an image with the `Extractor.cache_key`; calls `extract` if there are none."""
    file = _cache_file(image, key, cache)
    features = _read_cached(file)
    if features is None:
        features = extract()
        _write_cached(features, file)
    return features


def _cache_file(image: ImageFile, key: str, cache: Path) -> Path:
    name = hashlib.sha256(f"{_DECODER_VERSION} {image.pixel_key} {key}".encode()).hexdigest()
    return cache / "features" / name[:2] / f"{name}.npz"


def _read_cached(file: Path) -> Features | None:
    try:
        with np.load(file, allow_pickle=False) as stored:
            return Features(*(stored[name] for name in _COLUMNS))
    except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile):
        # Missing, or truncated by a full disk or a killed process.
        return None


def _write_cached(features: Features, file: Path) -> None:
    stream = io.BytesIO()
    np.savez(stream, **{name: getattr(features, name) for name in _COLUMNS})
    write_cache_file(file, stream.getvalue())

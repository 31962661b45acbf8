"""Guided matching: each feature is sought only near the place that poses and depths predict for it.

It links photos whose features are too weak, or too much alike, for a search in the whole image.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.coarse_depth import interpolate_inverse_depths
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.ingest.orientation.links import (
    FEWEST_MATCHES,
    SMALL_FEATURES,
    Link,
    LinkedPhoto,
    fit_link,
    pixel_size,
)
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.match.features import Features, root_sift

# A feature is sought this far from its predicted place, in pixels of the small image.
_WINDOW_PX = 24.0
# Largest ratio of the best to the second-best distance of descriptors in that window.
_RATIO = 0.85
# A match must leave its prediction as two of its six neighbours do, within this many pixels of the small image.
_NEIGHBOURS, _FEWEST_ALIKE, _ALIKE_PX = 6, 2, 3.0


@dataclass(frozen=True, slots=True)
class PredictedPair:
    """Two photos whose `logged` poses are the predicted ones."""

    ref: LinkedPhoto
    src: LinkedPhoto
    tie_points: Floats  # (n, 3) column, row and depth in ref

    def predict(self, ref_px: Floats) -> Floats:
        """Where src sees pixels (n, 2) of ref; NaN if they are behind it."""
        ref, src = self.ref, self.src
        inverse = interpolate_inverse_depths(self.tie_points, ref.camera, ref_px)
        rays = ref.camera.rays(ref_px) @ ref.logged.rotation.T
        scaled = rays + inverse[:, None] * (ref.logged.centre - src.logged.centre)
        return src.camera.project(scaled @ src.logged.rotation)


def link_guided(cache: Path, options: OrientationOptions, pairs: Sequence[PredictedPair]) -> list[Link]:
    """The links of those pairs that have enough matches near their predictions."""
    links = []
    for pair in pairs:
        ref, src = (SMALL_FEATURES.read(photo, cache) for photo in (pair.ref, pair.src))
        in_ref, in_src, _ = match_guided(pair, ref, src)
        ref_px, src_px = ref.pixels[in_ref], src.pixels[in_src]
        # The matches are known to move like their neighbours.
        links.append(fit_link(pair.ref, pair.src, ref_px, src_px, replace(options, shared_neighbours=0)))
        count_item()
    return [link for link in links if link]


def match_guided(pair: PredictedPair, ref: Features, src: Features) -> tuple[Ints, Ints, Floats]:
    """The matched features (n,) of ref and src, the strongest first; and the cosines between their descriptors."""
    predicted, step = pair.predict(ref.pixels), pixel_size(pair.src.camera)
    inside = np.flatnonzero(pair.src.camera.contains(predicted))
    if min(len(inside), len(src.pixels)) < FEWEST_MATCHES:
        return inside[:0], inside[:0], np.zeros(0)
    near = cKDTree(predicted[inside]).sparse_distance_matrix(
        cKDTree(src.pixels), _WINDOW_PX * step, output_type="ndarray"
    )
    in_ref, in_src = inside[near["i"]], near["j"].astype(np.int64)
    similarity = np.einsum("ij,ij->i", root_sift(ref.descriptors)[in_ref], root_sift(src.descriptors)[in_src])
    is_best = _find_clear_best(in_ref, similarity, _RATIO) & _find_clear_best(in_src, similarity, 1.0)
    rows = np.flatnonzero(is_best)[np.argsort(in_ref[is_best])]
    rows = rows[_leave_alike(ref.pixels[in_ref[rows]], (src.pixels[in_src[rows]] - predicted[in_ref[rows]]) / step)]
    return in_ref[rows], in_src[rows], similarity[rows]


def _find_clear_best(feature: Ints, similarity: Floats, ratio: float) -> Bools:
    """(n,) the candidates that are the best of their feature, and pass the ratio test if it has others."""
    order = np.lexsort((-similarity, feature))
    feature, distance2 = feature[order], 1.0 - similarity[order]
    is_first = np.diff(feature, prepend=-1) != 0
    is_alone = np.diff(feature, append=-1) != 0
    is_clear = np.zeros(len(order), np.bool_)
    is_clear[order] = is_first & (is_alone | (distance2 <= ratio**2 * np.roll(distance2, -1)))
    return is_clear


def _leave_alike(pixels: Floats, offsets: Floats) -> Bools:
    """(n,) the matches whose offsets (n, 2) from their predictions are like those of their neighbours.

    Any feature has a best match in its window, but chance matches scatter all over it.
    """
    if len(pixels) < FEWEST_MATCHES:
        return np.zeros(len(pixels), np.bool_)
    neighbours = np.asarray(cKDTree(pixels).query(pixels, _NEIGHBOURS + 1)[1])[:, 1:]
    is_alike = np.linalg.norm(offsets[neighbours] - offsets[:, None], axis=2) < _ALIKE_PX
    return np.asarray(np.count_nonzero(is_alike, axis=1) >= _FEWEST_ALIKE)

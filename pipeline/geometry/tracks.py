"""Joins the matches of all pairs to tracks, across pairs and strips.

A feature is a pixel of a ref frame; its matches in all pairs of that frame show exactly the same point. A match that
ends beside a feature of its src frame, or beside the end of another frame's match, links the two features. A track is
all that links connect.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints, plain
from pipeline.geometry.compiled import compiled
from pipeline.geometry.groups import argmin_by_group, label_components, number_groups, rows_by_group

MAX_LINK_PX = 1.5
"""Largest distance between a matched pixel and the feature of the same point."""
# Pixels are found through a grid whose rows and columns repeat.
_CELL_PX = 4.0
_FARTHEST_PX = 1e9


class FeatureLinks(NamedTuple):
    """Matches that continue in the features of other frames."""

    match: Ints  # (m,) rows of the matches
    feature: Ints  # (m,)
    distance_px: Floats  # (m,) in the match's src frame

    def take(self, rows: Ints | Bools) -> FeatureLinks:
        """Some of the links."""
        return FeatureLinks(self.match[rows], self.feature[rows], self.distance_px[rows])


def nearest_pixels(known: Floats, wanted: Floats, reach_px: float, rank: Ints | None = None) -> tuple[Ints, Floats]:
    """For pixels (m, 2), the row of the nearest known one (n, 2) within a few pixels, or -1; and its distance.

    Of equal ones it is the first. With `rank` (n,), both are the same pixels, and only those of lower rank count.
    """
    side = 1 << (len(known).bit_length() + 2) // 2
    row, square = np.full(len(wanted), -1), np.full(len(wanted), reach_px**2 + 1e-300)
    ranks = plain([] if rank is None else rank, np.int64)
    first, following = np.full((side, side), -1, np.int32), np.empty(len(known), np.int32)
    _find_nearest(plain(known), plain(wanted), float(reach_px), ranks, first, following, row, square)
    return row, np.sqrt(square)


@compiled
def _find_nearest(
    known: Floats, wanted: Floats, reach: float, rank: Ints, first: AnyArray, following: AnyArray, row: Ints,
    square: Floats,
) -> None:  # fmt: skip
    wrap = len(first) - 1
    for k in range(len(known) - 1, -1, -1):
        if abs(known[k, 0]) + abs(known[k, 1]) < _FARTHEST_PX:
            x, y = int(known[k, 0] / _CELL_PX) & wrap, int(known[k, 1] / _CELL_PX) & wrap
            following[k], first[y, x] = first[y, x], k
    for i in range(len(wanted)):
        u, v = wanted[i, 0], wanted[i, 1]
        if not abs(u) + abs(v) < _FARTHEST_PX:
            continue
        for y in range(int((v - reach) / _CELL_PX), int((v + reach) / _CELL_PX) + 1):
            for x in range(int((u - reach) / _CELL_PX), int((u + reach) / _CELL_PX) + 1):
                k = first[y & wrap, x & wrap]
                while k >= 0:
                    across, down = known[k, 0] - u, known[k, 1] - v
                    if across * across + down * down < square[i] and (not len(rank) or rank[k] < rank[i]):
                        row[i], square[i] = k, across * across + down * down
                    k = following[k]


def distinct_pixels(pixels: Floats) -> tuple[Ints, Ints]:
    """The first rows (m,) of the different pixels (n, 2) of a photo, and the number (n,) of each among them."""
    same = nearest_pixels(pixels, pixels, 0.0)[0]
    return np.flatnonzero(same == np.arange(len(same))), number_groups(same)


def number_features(ref: Ints, ref_px: Floats) -> Ints:
    """(n,) the feature 0 .. m - 1 of each match, from the index of its ref frame (n,) and its pixel there (n, 2)."""
    feature, count = np.empty(len(ref), np.int64), 0
    for rows in rows_by_group(ref).values():
        first, number = distinct_pixels(ref_px.take(rows, 0))
        feature[rows] = count + number
        count += len(first)
    return feature


def continue_tracks(features_px: Floats, ends_px: Floats) -> tuple[Ints, Floats]:
    """For matches that end at (m, 2) of a photo, which of its features (n, 2) goes on, or -1; and its offset."""
    return nearest_pixels(features_px, ends_px, MAX_LINK_PX)


def link_features(frames: Ints, ref_px: Floats, src_px: Floats, feature: Ints) -> FeatureLinks:
    """The links of matches, at most one each; `frames` (n, 2) are the indices of ref and src."""
    ref, src = frames.T
    linked, distance = np.full(len(feature), -1), np.zeros(len(feature))
    begins = np.empty(feature.max(initial=-1) + 1, np.int64)
    begins[feature] = np.arange(len(feature))
    features_of = rows_by_group(ref[begins])
    for frame, ends in rows_by_group(src).items():
        own = features_of.get(frame, ends[:0])
        near, distance[ends] = continue_tracks(ref_px.take(begins[own], 0), src_px.take(ends, 0))
        linked[ends] = np.append(own, -1)[near]
        free = ends[near < 0]
        pixels = src_px.take(free, 0)
        near, distance[free] = nearest_pixels(pixels, pixels, MAX_LINK_PX, ref[free])
        linked[free] = np.append(feature[free], -1)[near]
    return FeatureLinks(np.arange(len(feature)), linked, distance).take(linked >= 0)


def join_tracks(ref: Ints, feature: Ints, links: FeatureLinks) -> Ints:
    """(n,) the track 0 .. m - 1 of each match, from its ref frame (n,) and its feature (n,)."""
    count = int(feature.max(initial=-1)) + 1
    # Features of one frame are different points, so only the nearest of them links to the same feature.
    links = links.take(argmin_by_group(links.distance_px, ref[links.match] * count + links.feature))
    return label_components(np.column_stack([feature[links.match], links.feature]), count)[feature]

"""Joins the matches of all pairs to tracks, across pairs and strips.

A feature is a pixel of a ref frame; its matches in all pairs of that frame show exactly the same point. A match that
ends beside a feature of its src frame, or beside the end of another frame's match, connects the two features. A track
is all that is connected.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.groups import argmin_by_group, label_components, number_groups, rows_by_group

SAME_POINT_PX = 1.5
"""Largest distance between a matched pixel and the feature of the same point."""
# Pixels are found through a grid whose rows and columns repeat.
_CELL_PX = 4.0
_FARTHEST_PX = 1e9
# Features at once; a large flight has hundreds of megabytes of them.
_BLOCK = 1 << 20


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


@in_place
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


def connect_features(
    frames: Ints, ref_px: Floats, src_px: Floats, feature: Ints, photos: Container[int] | None = None
) -> Ints:
    """(m, 2) features that meet in a photo, from matches with the indices (n, 2) of ref and src.

    With `photos`, only those that meet in one of these; that needs all matches that begin or end there. The same pixel
    may have several numbers.
    """
    ref, src = frames.T
    begin, end, connections = rows_by_group(ref), rows_by_group(src), [np.zeros((0, 2), np.int64)]
    for photo in (photo for photo in {*begin, *end} if photos is None or photo in photos):
        own, ends = begin.get(photo, ref[:0]), end.get(photo, ref[:0])
        own = own[np.unique(feature[own], return_index=True)[1]]
        own_px = ref_px.take(own, 0)
        connections.append(np.column_stack([feature[own], feature[own[nearest_pixels(own_px, own_px, 0.0)[0]]]]))
        near, distance = nearest_pixels(own_px, src_px.take(ends, 0), SAME_POINT_PX)
        met, free = np.append(feature[own], -1)[near], np.flatnonzero(near < 0)
        free_px = src_px.take(ends[free], 0)
        near, distance[free] = nearest_pixels(free_px, free_px, SAME_POINT_PX, ref[ends[free]])
        met[free] = np.append(feature[ends[free]], -1)[near]
        rows = np.flatnonzero(met >= 0)
        # Features of one frame are different points, so only the nearest of them connects to the same feature.
        rows = rows[argmin_by_group(distance[rows], ref[ends[rows]] << 40 | met[rows])]
        connections.append(np.column_stack([feature[ends[rows]], met[rows]]))
    found = np.concatenate(connections)
    return found[found[:, 0] != found[:, 1]]


def join_tracks(n_features: int, links: Iterable[Ints]) -> Ints:
    """(n,) the track of each feature: the first feature that `links` (m, 2) connect it with, in any pieces."""
    first = np.arange(n_features)

    def follow(features: Ints) -> Ints:
        while np.any((earlier := first[features]) != features):
            features = earlier
        return features

    for some in links:
        tracks, ends = np.unique(follow(some), return_inverse=True)
        joined = label_components(ends, len(tracks))
        first[tracks] = tracks[np.unique(joined, return_index=True)[1]][joined]
    for start in range(0, n_features, _BLOCK):
        first[start : start + _BLOCK] = follow(first[start : start + _BLOCK])
    return first


def find_tracks(frames: Ints, ref_px: Floats, src_px: Floats) -> Ints:
    """(n,) the tracks of matches that fit into memory; `frames` (n, 2) are the indices of ref and src."""
    feature = number_features(frames[:, 0], ref_px)
    return join_tracks(len(feature), [connect_features(frames, ref_px, src_px, feature)])[feature]

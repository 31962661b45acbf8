"""Whether the neighbours of a depth in its photo confirm it: those on its own side of an edge."""

from __future__ import annotations

import math

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.lanes import LANES, fill, load, store, where
from epitransfer.pipeline.core.geometry.nearest_places import find_neighbours
from epitransfer.pipeline.core.geometry.tracks import distinct_pixels
from epitransfer.pipeline.depth.checks import JUMP

_NEIGHBOURS = 10
# So many of them must form a plane with the point; the others may lie beyond an edge.
_ON_SIDE = 6
# Of its match, by which a point may miss that plane anyway.
_SIGMAS = 2.0
# Within this share of its depth, a point lies on one plane with all neighbours.
_SMOOTH = 0.003
# Oncoming traffic seems nearer than it is. A point is in doubt if its background is this many times as far.
_BACKGROUND = 4.0
# The neighbours that show the background.
_SURROUNDINGS = 25


def measure_off_side(pixels: Floats, depth_m: Floats, sigma_m: Floats, off_surface: Floats) -> Floats:
    """(n,) how far the depths of a photo are from the best plane with most of their neighbours, beyond their noise.

    The arguments are those of `fit_surface`, and its `distance`. Infinite where neighbours cannot confirm a depth.
    """
    first, which = distinct_pixels(pixels)
    if len(first) <= _NEIGHBOURS:
        return np.full(len(pixels), JUMP)
    weight = (depth_m**2 / np.maximum(sigma_m, 1e-12)) ** 2
    inverse = np.bincount(which, weight / depth_m) / np.bincount(which, weight)
    places = np.column_stack([pixels[first], inverse])
    off = np.zeros(len(first))
    rough = np.flatnonzero(off_surface[first] > _SMOOTH)
    near = find_neighbours(places[:, :2], places[rough, :2], min(_SURROUNDINGS, len(first)))[1]
    around = places.take(near[:, 1 : _NEIGHBOURS + 1], 0) - places[rough, None]
    is_far_ahead = inverse[rough] > _BACKGROUND * inverse[near].min(axis=1)
    off[rough] = np.where(is_far_ahead, np.inf, _fit_own_side(around) / inverse[rough])
    return off[which] - _SIGMAS * sigma_m / depth_m


def _fit_own_side(around: Floats) -> Singles:
    """(n,) least quantile of the residuals of points (n, k, 3), among the planes through the origin and two of them."""
    count = len(around)
    # With the groups along the last axis, each lane takes one.
    points = np.zeros((3, around.shape[1], count + -count % LANES), np.float32)
    points[:, :, :count] = around.T
    best = np.full(points.shape[2], np.inf, np.float32)
    _fill_own_side(points[0], points[1], points[2], np.empty((_ON_SIDE, LANES), np.float32), best)
    return best[:count]


@in_place
def _fill_own_side(x: Singles, y: Singles, z: Singles, smallest: Singles, best: Singles) -> None:
    """The coordinates are (k, n). `smallest` is room for the sorted residuals up to the quantile."""
    for first in range(0, len(best), LANES):
        for a in range(len(x)):
            xa, ya, za = load(x[a], first), load(y[a], first), load(z[a], first)
            for b in range(a):
                xb, yb, zb = load(x[b], first), load(y[b], first), load(z[b], first)
                p, q, r = ya * zb - za * yb, za * xb - xa * zb, xa * yb - ya * xb
                for rank in range(len(smallest)):
                    store(smallest[rank], 0, fill(math.inf))
                for k in range(len(x)):
                    residual = abs(p * load(x[k], first) + q * load(y[k], first) + r * load(z[k], first))
                    for rank in range(len(smallest)):
                        kept = load(smallest[rank], 0)
                        store(smallest[rank], 0, where(residual < kept, residual, kept))
                        residual = where(residual < kept, kept, residual)
                quantile = load(smallest[-1], 0) / abs(r)
                # Pixels on one line give no plane.
                is_better = (abs(r) > 1.0) & (quantile < load(best, first))
                store(best, first, where(is_better, quantile, load(best, first)))

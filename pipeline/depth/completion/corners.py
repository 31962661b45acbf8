"""What the pairs of a ref frame know of its corners."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.files.tables import read_columns, read_table, row_runs
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.nearest_places import find_neighbours
from epitransfer.pipeline.core.geometry.tracks import distinct_pixels, nearest_pixels
from epitransfer.pipeline.depth.estimation import MethodDepths

# A neighbour that misses a corner's plane by this share of the depth has half of the weight.
_OFF_PLANE = 0.005
_SLOPE_ROUNDS = 3
# Keeps a plane level across neighbours that lie on one line, as a share of their moments.
_DAMPING = 0.003


@dataclass(frozen=True, slots=True)
class Corners:
    """The m pixels of a ref frame that have a kept depth in one of k pairs."""

    pixels: Floats  # (m, 2)
    inverse_depth: Floats  # (m,) their weighted mean, 1/m
    weights: Floats  # (k, m) of each pair; 0 without a depth

    @classmethod
    def of(cls, pixels: Sequence[Floats], found: Sequence[MethodDepths]) -> Corners:
        """From the ref pixels (n, 2) and the depths of each pair."""
        kept_px = np.vstack([some[one.kept] for some, one in zip(pixels, found, strict=True)])
        depth_m = np.hstack([one.depths.depth_m[one.kept] for one in found])
        sigma_m = np.hstack([one.pixel_sigma_m[one.kept] for one in found])
        pair = np.repeat(np.arange(len(found)), [one.kept.sum() for one in found])
        first, corner = distinct_pixels(kept_px)
        weight = (depth_m**2 / np.maximum(sigma_m, 1e-12)) ** 2
        weights = np.zeros((len(found), len(first)))
        weights[pair, corner] = weight
        inverse_depth = np.bincount(corner, weight / depth_m) / np.bincount(corner, weight)
        return cls(kept_px[first], inverse_depth, weights)

    def __len__(self) -> int:
        return len(self.pixels)

    def look_up(self, counts: Ints, pixels: Floats) -> Ints:
        """(n,) the counts (m,) of the corners at pixels (n, 2); 0 where there is none."""
        rows, _ = nearest_pixels(self.pixels, pixels, 0.0)
        return np.append(counts, 0)[rows]

    def are_seen_from(self, wanted: Ints, places: Ints) -> Bools:
        """(w, m) whether each of some places (w,) gives a depth; `places` (k,) are those of the pairs' src frames."""
        return np.asarray(np.equal.outer(wanted, places) @ (self.weights > 0.0))

    def count_places(self, places: Ints) -> Ints:
        """(m,) the other places that give each corner a depth."""
        return np.asarray(self.are_seen_from(np.unique(places), places).sum(axis=0))


def list_tracked_corners(features: Sequence[Path]) -> dict[str, Floats]:
    """By frame, the pixels (n, 2) in the files of `features` whose tracks go on in other frames."""
    tracks = [numpy_column(read_columns(file, ["track"]), "track") for file in features]
    is_joined = np.bincount(np.concatenate([np.zeros(0, np.int64), *tracks])) > 1
    tracked: dict[str, Floats] = {}
    for file, track in zip(features, tracks, strict=True):
        joined = read_table(file, "features").filter(is_joined[track])
        pixels = numpy_columns(joined, ("u", "v"))
        tracked |= {frame: pixels[rows] for frame, rows in row_runs(joined, "frame_id")}
    return tracked


def fit_slopes(xy: Floats, inverse_depth: Floats, rows: Ints, neighbours: int) -> Floats:
    """(n, 2) derivatives of the inverse depth at some of the rays (m, 2), from the neighbours on their own surface."""
    near = find_neighbours(xy, xy[rows], neighbours + 1)[1].T[1:].copy()
    x, y, z = (values[near] - values[rows] for values in (*xy.T, inverse_depth))
    products = np.array([x * x, x * y, y * y, x * z, y * z])
    damping = _DAMPING * np.mean(x * x + y * y, axis=0)
    weight = np.ones_like(z)
    for _ in range(_SLOPE_ROUNDS):
        xx, mixed, yy, xz, yz = np.einsum("pkn,kn->pn", products, weight)
        xx += damping
        yy += damping
        slope = np.array([yy * xz - mixed * yz, xx * yz - mixed * xz]) / (xx * yy - mixed**2)
        residual = (z - slope[0] * x - slope[1] * y) / inverse_depth[rows]
        weight = 1.0 / (1.0 + (residual / _OFF_PLANE) ** 2)
    return np.asarray(slope.T)

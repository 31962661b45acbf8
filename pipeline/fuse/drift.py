"""Finds surfaces that drift, such as foam on a river.

A drift along the line of flight looks like parallax. It lifts the surface for one direction of flight and lowers it for
the other, so the surface becomes two thin layers, one above the other. Trees, walls and eaves also have two heights at
one place, but there the height does not follow from the direction.

The direction of a point is the mean of its baselines, each from the earlier photo to the later. A patch of 24
neighbours is parted if each of two directions forms one thin layer over the same ground. The gap must exceed 1 % of
the depth and three sigmas. Each layer is a ghost, until another direction gives the same height.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import sum_by_group


@dataclass(frozen=True, slots=True)
class DriftOptions:
    """The limits of the search for two layers."""

    patch_points: int = 24  # Neighbours in plan that are compared; each point is in about three patches
    layer_points: int = 5  # Fewest points of each layer in a patch; fewer may be wrong matches
    in_layers: float = 0.9  # Smallest share of a patch in its two layers; the rest may be wrong matches
    thickness: float = 0.2  # Largest distance of a point from its layer, as a share of the gap between both
    gap_share: float = 0.01  # Smallest gap, as a share of the depth; a drift of 5 cm/s gives it at 10 m/s
    gap_sigmas: float = 3.0  # Smallest gap in its sigmas; errors of the poses also part two strips
    offset: float = 0.8  # Largest distance between the middles of the layers, in RMS radii; a step has 1.2
    same_cosine: float = 0.8  # Directions within 37 deg are one; those beyond 90 deg are two
    proof_points: int = 48  # Nearest points in space that must show each layer of a patch to have one direction
    proof_others: float = 0.05  # Largest share of them from another direction
    neighbours: int = 12  # A layer continues through so many nearest points
    reach: float = 0.5  # How far it continues, as a share of the depth; the outer strip alone sees half a photo


DRIFT_OPTIONS = DriftOptions()


def flight_directions(flight: Flight, frames: Ints, track: Ints) -> Floats:
    """(m, 3) for each track, the mean unit vector from the earlier to the later photo of its pairs `frames` (n, 2).

    It is short if the pairs have different directions.
    """
    names = list(flight.pose_covariances.index)
    centres, time_ns = np.zeros((len(names), 3)), np.zeros(len(names), np.int64)
    for frame in np.flatnonzero(np.bincount(frames.ravel())):
        centres[frame] = flight.refined_poses[names[frame]].centre
        time_ns[frame] = flight.time_ns.get(names[frame]) or 0
    # Photos with the same time, or with none, count in their order.
    rank, (ref, src) = np.argsort(np.argsort(time_ns, kind="stable")), frames.T
    step = centres.take(src, 0) - centres.take(ref, 0)
    scale = np.sign(rank[src] - rank[ref]) / np.maximum(np.sqrt(np.einsum("ni,ni->n", step, step)), 1e-9)
    return sum_by_group(step * scale[:, None], track) / np.bincount(track)[:, None]


def find_drifting_points(
    xyz: Floats, direction: Floats, depth_m: Floats, gap_sigmas_m: Callable[[Ints, Ints], Floats], options: DriftOptions
) -> Bools:
    """Finds points (m,) of surfaces that two directions of flight put at different heights.

    `direction` is from `flight_directions`. `gap_sigmas_m` gives the sigmas of height differences between points.
    """
    found = np.zeros(len(xyz), bool)
    if len(xyz) < options.patch_points:
        return found
    medians, gap_m = _find_layers(xyz, direction, depth_m, gap_sigmas_m, options)
    if not len(gap_m):
        return found
    tree, start, gap_m = cKDTree(xyz, balanced_tree=False), medians.ravel(), np.tile(gap_m, 2)

    def look_around(rows: Ints, layer: Ints, count: int) -> tuple[Ints, Bools, Ints]:
        """The nearest points, which of them are in the layer, and how many of those another direction gave."""
        near = np.asarray(tree.query(xyz[rows], k=min(count, len(xyz)))[1])
        level = np.abs(xyz[near, 2] - xyz[start[layer], 2:]) <= options.thickness * gap_m[layer, None]
        other = np.einsum("nki,ni->nk", direction[near], direction[rows]) < options.same_cosine
        return near, level, np.sum(level & other, axis=1)

    # Among thousands of patches, some are parted by chance.
    _, level, others = look_around(start, np.arange(len(start)), options.proof_points)
    proven = others <= options.proof_others * level.sum(axis=1)
    layer = np.flatnonzero(np.tile(proven.reshape(2, -1).all(axis=0), 2))
    rows, tried = start[layer], found.copy()
    # Follow each layer, also to where only one direction sees it, but not onto ground that another one confirms.
    while len(rows):
        rows, first = np.unique(rows, return_index=True)
        layer, tried[rows] = layer[first], True
        near, level, others = look_around(rows, layer, options.neighbours + 1)
        found[rows[others == 0]] = True
        away_m = np.linalg.norm(xyz[near] - xyz[start[layer], None], axis=2)
        onward = (others == 0)[:, None] & level & ~tried[near] & (away_m <= options.reach * depth_m[near])
        rows, layer = near[onward], layer[np.nonzero(onward)[0]]
    return found


def _find_layers(
    xyz: Floats, direction: Floats, depth_m: Floats, gap_sigmas_m: Callable[[Ints, Ints], Floats], options: DriftOptions
) -> tuple[Ints, Floats]:
    """Finds patches with one layer for each direction: a point of each layer (2, n), and their gaps (n,)."""
    tree = cKDTree(xyz[:, :2], balanced_tree=False)
    # The tree has its points in order of place, so these are spread evenly.
    middle = tree.indices[:: options.patch_points // 3]
    patch = np.asarray(tree.query(xyz[middle, :2], k=options.patch_points)[1])
    cosine = np.einsum("nki,ni->nk", direction[patch], direction[middle])
    sides = np.stack([cosine >= options.same_cosine, cosine < 0.0])
    sizes = sides.sum(axis=2)
    mixed = sizes.min(axis=0) >= options.layer_points
    patch, sides, sizes = patch[mixed], sides[:, mixed], sizes[:, mixed]
    # The point with the median height stands for its side.
    height_m = xyz[patch, 2]
    order = np.argsort(np.where(sides, height_m, np.inf), axis=2, kind="stable")
    median = patch[np.arange(len(patch)), np.take_along_axis(order, sizes[..., None] // 2, axis=2)[..., 0]]
    level_m = xyz[median, 2]
    gap_m = np.abs(level_m[0] - level_m[1])
    layers = sides & (np.abs(height_m - level_m[..., None]) <= options.thickness * gap_m[:, None])
    sizes = layers.sum(axis=2)
    plan_m = xyz[patch, :2] - xyz[patch, :2].mean(axis=1, keepdims=True)
    offset_m = np.einsum("nk,nki->ni", layers[0] / sizes[0, :, None] - layers[1] / sizes[1, :, None], plan_m)
    parted = (
        (sizes.min(axis=0) >= options.layer_points)
        & (sizes.sum(axis=0) >= options.in_layers * options.patch_points)
        & (gap_m > options.gap_share * depth_m[median].mean(axis=0))
        & (np.sum(offset_m**2, axis=1) < options.offset**2 * np.sum(plan_m**2, axis=2).mean(axis=1))
    )
    if parted.any():
        parted[parted] = gap_m[parted] > options.gap_sigmas * gap_sigmas_m(*median[:, parted])
    return median[:, parted], gap_m[parted]

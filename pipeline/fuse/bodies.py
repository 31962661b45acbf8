"""Joins near points to bodies, covers them with triangles, and tests rays against these."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.fuse.triangle_grid import TriangleGrid

NEIGHBOURS = 8
GAP = 0.02
"""A point lies behind or below something if it does so by this share of its depth."""
UPRIGHT = np.array([1.0, 1.0, 3.5])
"""In the distance between points, a height counts several times. So a roof parts from the ground."""
# Points are linked within so many spacings.
_LINK_SPACINGS = 2.5
# Shares of the depth: the largest scatter of ground about its plane, and the largest RMS radius of a small body.
_SMOOTH, _SMALL_RADIUS = 0.002, 0.2
_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class SeenPoints:
    """m points and their n observations in k photos, in east, north and up."""

    xyz: Floats  # (m, 3)
    is_good: Bools  # (m,) whether nothing doubts it so far
    is_on_pole: Bools  # (m,)
    ref: Ints  # (m,) its best photo
    point: Ints  # (n,)
    photo: Ints  # (n,)
    centres: Floats  # (k, 3)
    rotations: Floats  # (k, 3, 3) enu_from_cam


@dataclass(frozen=True, slots=True)
class Bodies:
    """The b connected parts of m points."""

    range_m: Floats  # (m,) from the best photo
    spacing_m: float  # the usual one
    near: Ints  # (m, NEIGHBOURS + 1) each point and its neighbours
    links: Ints  # (l, 2)
    triangles: TriangleGrid
    is_smooth: Bools  # (m,) whether its neighbours form a plane that is no wall
    body: Ints  # (m,)
    size: Ints  # (b,) points
    is_small: Bools  # (b,)
    width_m: Floats  # (b,) of the shorter side, in plan

    def mean(self, values: Floats | Bools) -> Floats:
        """(b,) of values (m,)."""
        return np.asarray(np.bincount(self.body, values) / self.size)

    @property
    def is_in_large(self) -> Bools:
        """(m,) whether a point belongs to a body that may be the ground."""
        return ~self.is_small[self.body]


def join_bodies(seen: SeenPoints) -> Bodies:
    """Needs more than NEIGHBOURS points."""
    range_m = np.linalg.norm(seen.xyz - seen.centres[seen.ref], axis=1)
    stretched = seen.xyz * UPRIGHT
    apart_m, near = map(np.asarray, cKDTree(stretched, balanced_tree=False).query(stretched, NEIGHBOURS + 1))
    spacing_m = np.median(apart_m[:, NEIGHBOURS // 2] / range_m) * range_m
    is_linked = apart_m[:, 1:] < _LINK_SPACINGS * spacing_m[:, None]
    links = np.column_stack([np.nonzero(is_linked)[0], near[:, 1:][is_linked]])
    body = label_components(links, len(near))
    size = np.bincount(body)

    x, y, z = (axis - (np.bincount(body, axis) / size)[body] for axis in seen.xyz.T)
    xx, xy, yy, zz, body_range_m = (np.bincount(body, one) / size for one in (x * x, x * y, y * y, z * z, range_m))
    steps_m = seen.xyz[near[:, 1:]] - seen.xyz[:, None]
    return Bodies(
        range_m=range_m,
        spacing_m=float(np.median(spacing_m)),
        near=near,
        links=links,
        triangles=TriangleGrid.of(seen.xyz, _make_fans(near[:, 1:], steps_m, is_linked)),
        is_smooth=_measure_roughness(steps_m) < _SMOOTH * range_m,
        body=body,
        size=size,
        is_small=np.sqrt(xx + yy + zz) < _SMALL_RADIUS * body_range_m,
        # Of an evenly filled rectangle.
        width_m=np.sqrt(6.0 * np.maximum(xx + yy - np.hypot(xx - yy, 2.0 * xy), 0.0)),
    )


def _measure_roughness(steps_m: Floats) -> Floats:
    """(m,) the RMS height of some points (m, k, 3) above their plane."""
    centred = steps_m - steps_m.mean(axis=1, keepdims=True)
    xx, xy, xz, _, yy, yz, _, _, zz = (centred.swapaxes(1, 2) @ centred).reshape(-1, 9).T
    explained = (yy * xz**2 - 2.0 * xy * xz * yz + xx * yz**2) / np.maximum(xx * yy - xy**2, 1e-12)
    return np.asarray(np.sqrt(np.maximum(zz - explained, 0.0) / (NEIGHBOURS - 3)))


def _make_fans(neighbours: Ints, steps_m: Floats, is_linked: Bools) -> Ints:
    """(t, 3) triangles between each point and its linked neighbours (m, k), in order of their azimuths."""
    azimuth = np.where(is_linked, np.arctan2(steps_m[..., 1], steps_m[..., 0]), np.inf)
    count = np.maximum(is_linked.sum(axis=1, keepdims=True), 1)
    one = np.take_along_axis(neighbours, np.argsort(azimuth, axis=1), 1)
    following = np.take_along_axis(one, np.arange(1, NEIGHBOURS + 1) % count, 1)
    is_triangle = (np.arange(NEIGHBOURS) < count) & (count > 1)
    # Most triangles are in three fans.
    is_triangle &= np.arange(len(one))[:, None] < np.maximum(one, following)
    return np.column_stack([np.nonzero(is_triangle)[0], one[is_triangle], following[is_triangle]])


def find_roofs(seen: SeenPoints, bodies: Bodies, points: Ints | None = None, is_ignored: Bools | None = None) -> Floats:
    """(n,) the height of the highest triangle straight above all or some points (n,), by more than the GAP; or NaN."""
    rows = slice(None) if points is None else points
    starts_m = seen.xyz[rows] + np.outer(GAP * bodies.range_m[rows], _UP)
    rise_m = np.ptp(seen.xyz[:, 2])
    ways_m = np.broadcast_to(rise_m * _UP, starts_m.shape)
    return starts_m[:, 2] + rise_m * bodies.triangles.pierce(starts_m, ways_m, is_ignored)


def find_hidden(seen: SeenPoints, bodies: Bodies, points: Ints, photo: int, is_ignored: Bools | None = None) -> Bools:
    """(n,) whether a triangle lies before some points (n,) in a photo, by more than the GAP."""
    ways_m = (seen.centres[photo] - seen.xyz[points]) / (1.0 + GAP)
    return np.isfinite(bodies.triangles.pierce(seen.xyz[points] + GAP * ways_m, ways_m, is_ignored))

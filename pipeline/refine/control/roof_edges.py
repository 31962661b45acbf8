"""The edges of roofs in a survey from above. The walls under them are in the photos, but seldom in the survey."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats

_LEAST_SIDE = 0.2  # share of the returns around an edge that lie on each of its sides
_ON_WALL = 0.5  # returns within this share of their spacing from the edge may be from the wall
_STEPS = 8  # of Newton's method, for the line that parts both sides
_SHARPNESS = 10.0  # sigma of the logit of that line, one spacing of the returns away from it


class RoofEdges(NamedTuple):
    """The straight edge near each of n points."""

    is_found: Bools  # (n,)
    outward: Floats  # (n, 3) its level normal, away from the roof
    before_m: Floats  # (n,) distance of the point outside it


def find_roof_edges(points: Floats, near: Floats, spacing_m: float, rough_m: float) -> RoofEdges:
    """Edges between the returns (n, k, 3) around points (n, 3) that are higher than these, and the lower ones.

    A roof is a plane whose returns scatter by less than `rough_m`.
    """
    around = near - points[:, None]
    is_high = around[:, :, 2] > 0.0
    terms = np.dstack([around[:, :, :2] / spacing_m, np.ones(is_high.shape)])
    # The returns above a point on a slope, or on the ground before a wall, lie on one side of it too.
    foot_m = np.sum(around[:, :, 2], axis=1, where=~is_high) / np.maximum(np.sum(~is_high, axis=1), 1)
    # The fit is slow, and most points fail without it.
    may_be = (np.abs(is_high.mean(axis=1) - 0.5) < 0.5 - _LEAST_SIDE) & (-foot_m > spacing_m)
    line = np.zeros((len(points), 3))
    line[may_be] = _fit_boundary(terms[may_be], is_high[may_be])
    line /= np.maximum(np.linalg.norm(line[:, :2], axis=1, keepdims=True), 1e-9)
    inside = np.einsum("nki,ni->nk", terms, line)
    outward = -line[:, :2]
    # At a corner or a tree, some returns lie on the wrong side.
    is_straight = np.all(np.where(is_high, -inside, inside) < _ON_WALL, axis=1)
    out_m = np.einsum("nki,ni->nk", around[:, :, :2], outward)
    # The ground beside a wall may lie in the shadow of the scanner, so only the roof gives the place of the edge.
    edge_m = np.max(out_m, axis=1, where=is_high, initial=-1e3)
    on_roof = is_high & (out_m < edge_m[:, None] - _ON_WALL * spacing_m)
    sides = np.minimum(on_roof.mean(axis=1), 1.0 - is_high.mean(axis=1))
    scatter_m, height_m = _fit_roofs(terms, around[:, :, 2], on_roof)
    is_on_wall = np.minimum(height_m, -foot_m) > spacing_m
    is_found = (scatter_m < rough_m) & is_on_wall & (sides > _LEAST_SIDE) & is_straight
    return RoofEdges(is_found, np.column_stack([outward, np.zeros(len(points))]), -edge_m)


def _fit_boundary(terms: Floats, is_high: Bools) -> Floats:
    """(n, 3) factors of the terms (n, k, 3) whose sum is positive for high returns (logistic regression)."""
    line = np.zeros((len(terms), 3))
    prior = np.eye(3) / _SHARPNESS**2
    for _ in range(_STEPS):
        share = 0.5 + 0.5 * np.tanh((terms @ line[:, :, None])[:, :, 0] / 2.0)
        normal = terms.swapaxes(1, 2) @ (terms * (share * (1.0 - share))[:, :, None]) + prior
        gradient = ((is_high - share)[:, None] @ terms)[:, 0] - line @ prior
        line += np.linalg.solve(normal, gradient[:, :, None])[:, :, 0]
    return line


def _fit_roofs(terms: Floats, height_m: Floats, on_roof: Bools) -> tuple[Floats, Floats]:
    """The scatter (n,) of some of the heights (n, k) about their plane, and its height (n,) at the points."""
    design = terms * on_roof[:, :, None]
    normal = design.swapaxes(1, 2) @ design + 1e-9 * np.eye(3)
    plane = np.linalg.solve(normal, design.swapaxes(1, 2) @ height_m[:, :, None]).astype(np.float64)
    off_m = on_roof * (height_m - (terms @ plane)[:, :, 0])
    return np.sqrt(np.sum(off_m**2, axis=1) / np.maximum(on_roof.sum(axis=1) - 3, 1)), plane[:, 2, 0]

"""Chooses further corners of a pair where its first matches show relief: they form no plane, or leave a hole."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.nearest_places import find_neighbours
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.match.point_search import DepthIntervals
from epitransfer.pipeline.match.subpixel import Patch


class PatchLimits(NamedTuple):
    """Which fits of a patch are matches."""

    patch: Patch
    correlation: float  # the least one
    sigma_px: tuple[float, float]  # range of the limit for the sigma in the worst direction
    bend: tuple[float, float]  # the same for the change of the predicted warp


_SMALL_PATCH = PatchLimits((6, 0.8), 0.8, sigma_px=(0.18, 0.25), bend=(0.6, 0.6))


@dataclass(frozen=True, slots=True)
class ReliefOptions:
    """Limits of the second search. A spacing is the distance between the corners of the first one."""

    finer: float = 2.0  # further corners along one spacing
    strength: float = 2e-5  # the least one of theirs, by cv2.cornerMinEigenVal; roofs are plainer than lawns
    neighbours: int = 6  # first matches that describe a place
    rough_spacings: float = 0.2  # a larger distance of one from their plane is relief: a ridge, but no kerb
    rough_px: float = 0.4  # the same as a parallax; less is noise
    hole_spacings: float = 1.5  # a corner lies in a hole if no match is nearer
    slack: float = 0.2  # what stands up may be nearer than all neighbours, by this share of their inverse depth
    # A small patch shows one side of an edge, but is alike by chance more often. Its slope is not known.
    fit: PatchLimits = _SMALL_PATCH


RELIEF_OPTIONS = ReliefOptions()


def find_relief(
    xy: Floats, known: Floats, spacing: float, parallax_px: Floats, options: ReliefOptions
) -> tuple[Bools, Bools, DepthIntervals]:
    """Which rays (n, 2) meet a rough surface, which lie in a hole, and the depths of all sides there.

    `known` (m, 3) are as in `DepthIntervals.around`, and `spacing` has the unit of the rays. `parallax_px` (n,) is the
    shift in src for a unit of the inverse depth.
    """
    apart, rows = find_neighbours(known[:, :2], xy, options.neighbours)
    planes = fit_heights(known.T.take(rows.T, 1).T)
    expected, off_plane = np.maximum(planes.middle[:, 2], 0.0), np.abs(planes.above).max(axis=0)
    is_rough = (off_plane > options.rough_spacings * spacing * expected) & (off_plane * parallax_px > options.rough_px)
    is_hole = apart[:, 0] > options.hole_spacings * spacing
    slack = options.slack * expected
    inverse_depths = known[:, 2].take(rows.T)
    far = np.maximum(inverse_depths.min(axis=0) - 0.5 * slack, 0.0)
    return is_rough, is_hole, DepthIntervals(expected, far, inverse_depths.max(axis=0) + slack, np.zeros_like(xy))

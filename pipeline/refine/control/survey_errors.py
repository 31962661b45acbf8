"""The error of a survey's height at each place of a map: its noise, and what its resolution does to the relief.

The registration, the tie, and the tests of shape and depths all take their weights from it.
"""

from __future__ import annotations

from dataclasses import dataclass, fields

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.planes import HeightPlanes, fit_heights
from epitransfer.pipeline.refine.control.limits import LOW_PLANTS_M

INDEPENDENT = 4.0
"""The mean of a dozen neighbouring returns is as accurate as that of four independent ones."""
# The highest of the returns in a cell lies so many of their sigmas above their mean.
_HIGHEST_SIGMAS = 2.0
_NEIGHBOURS = 12
# A map shows nothing finer than a survey, unless it has so many points in a square of half the survey's spacing.
_FINER = 1.5
# A wider spacing blends things: in metres, or as a share of the distance of the scene.
_COARSE_M, _COARSE_SHARE = 3.0, 0.03


def is_coarse(spacing_m: float, distance_m: float) -> bool:
    """Whether returns lie too far apart to show a house, a tree or a ditch."""
    return spacing_m > max(_COARSE_M, _COARSE_SHARE * distance_m)


@dataclass(frozen=True, slots=True)
class SurveyErrors:
    """At n places; all are (n,) m."""

    noise_m: Floats  # sigma by the scatter of its returns. Plants and edges are in it
    rounding_m: Floats  # by how much a survey that is somewhat coarser would lie lower: positive on a crest
    hidden_m: Floats  # sigma of the relief that the map shows between its returns
    top_m: Floats  # by how much noise and plants lift the highest return of a cell; 0 unless it is a raster's surface

    @classmethod
    def of(
        cls, points: Floats, planes: HeightPlanes, curved_m: Floats, spacing_m: float, *, has_cell_tops: bool
    ) -> SurveyErrors:
        """For the points (n, 3) of a map, from planes through the nearest returns, and a quadratic's height (n,)."""
        hidden_m = _measure_hidden_relief(points, spacing_m)
        top_m = np.hypot(_HIGHEST_SIGMAS * planes.scatter, LOW_PLANTS_M)
        rounding_m = curved_m - planes.height_at(points[:, :2])
        return cls(planes.scatter / np.sqrt(INDEPENDENT), rounding_m, hidden_m, top_m * has_cell_tops)

    @classmethod
    def nowhere(cls) -> SurveyErrors:
        """At no place."""
        return cls(*np.zeros((len(fields(cls)), 0)))

    @property
    def sigma_m(self) -> Floats:
        """Of a height, without what a whole kind of places may share."""
        return np.hypot(self.noise_m, self.hidden_m)

    def take(self, rows: AnyArray) -> SurveyErrors:
        """At some of the places."""
        return SurveyErrors(*(getattr(self, one.name)[rows] for one in fields(self)))


def measure_rise_m(slope: Floats, spacing_m: float) -> Floats:
    """(n,) by how much the highest corner of a cell with a slope (n, 2) lies above its middle."""
    return np.abs(slope).sum(axis=1) * spacing_m / 2.0


def _measure_hidden_relief(points: Floats, spacing_m: float) -> Floats:
    """(n,) by how much more a map scatters about a plane as wide as a cell of the survey than about a small one."""
    xy = points[:, :2]
    cells = ((xy - xy.min(axis=0)) / (spacing_m / 2.0)).astype(np.int64)
    thinned = points[np.unique(cells[:, 0] * (cells[:, 1].max() + 1) + cells[:, 1], return_index=True)[1]]
    if len(points) < _FINER * len(thinned) or len(points) < _NEIGHBOURS:
        return np.zeros(len(points))
    # A few cells may cover the whole map.
    count = min(_NEIGHBOURS, len(thinned))
    if count <= _NEIGHBOURS // 2:
        return np.full(len(points), fit_heights(points[None]).scatter)
    wide_m, small_m = (
        fit_heights(some[cKDTree(some[:, :2], balanced_tree=False).query(xy, k)[1]]).scatter
        for some, k in ((thinned, count), (points, _NEIGHBOURS))
    )
    return np.sqrt(np.maximum(wide_m**2 - small_m**2, 0.0))

"""The surfaces that volumes are measured from. Most come from the ground around an outline.

A base gets a warning if 15 % of the ground around the outline is off its plane, if a height is over 10 m from the
surface everywhere, or if a raster misses the map along over half of the outline by three sigmas and 10 cm.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import shapely
from scipy.interpolate import LinearNDInterpolator
from scipy.spatial import KDTree

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, huber
from epitransfer.pipeline.core.progress import format_length
from epitransfer.pipeline.quality.causes import describe_contradictions
from epitransfer.pipeline.refine.control.agreement import Comparison, Datums, find_contradictions
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS

UNEVEN_M = 0.1
"""Ground that is off its plane by less than this is even."""

_SECTORS, _PLANE_ROUNDS = 8, 10
# The main plane is the one through three points that comes closest to this share of the ground.
_MAIN_SHARE, _TRIALS, _TRIAL_POINTS = 0.4, 200, 500
# What is `_FAR` times as far from it is something else: about four sigmas of noise. Less than `_NEAR_M` never is.
_FAR, _NEAR_M = 8.0, 0.05
# It is beyond a step if this share of it, the nearest, rises more steeply than that.
_EDGE_SHARE, _STEP_SLOPE = 0.15, 0.7
# The ground is uneven by as much as `_UNEVEN_SHARE` of it is, in `_PATCHES` patches. A car or a bush covers less.
_UNEVEN_SHARE, _PATCHES = 0.15, 16
# Points that give the height at a place of the outline, and the places that are tried for the lowest.
_NEIGHBOURS, _PLACES = 10, 48
# A given base must meet the map along this share of an outline; along less, if the rest is a pile against walls.
_RIM_SHARE, _OPEN_SHARE = 0.5, 0.15


@dataclass(frozen=True, slots=True)
class BaseSurface:
    """The base under the cells of an area, m."""

    heights: Floats  # (cells,)
    variants: Sequence[Floats] = ()  # the same with one group of the ground left out at a time
    sigma_m: float = 0.0  # what all cells share, and the variants do not show


@dataclass(frozen=True, slots=True)
class Ground:
    """The points around an outline, m, and the plane that most of them lie on."""

    xyz: Floats  # (n, 3)
    bearing: Floats  # (n,) from the middle of the outline, in turns
    is_main: Bools  # (n,) on that plane: not on a wall, a bush or another level
    plane: Floats  # (3,) height at the origin, and slopes
    inner: Floats  # (m, 3) the points in the outline

    @classmethod
    def around(cls, inner: Floats, xyz: Floats) -> Ground:
        """Finds the plane by the least quantile of the residuals (Rousseeuw), which a step does not tilt."""
        rng, design = np.random.default_rng(0), _design(xyz)
        triples, sample = rng.integers(len(xyz), size=(_TRIALS, 3)), rng.permutation(len(xyz))[:_TRIAL_POINTS]
        trials = (np.linalg.pinv(design[triples]) @ xyz[triples, 2:])[..., 0]
        # The three points of a trial fit it exactly, and say nothing.
        share = _MAIN_SHARE + (1.0 - _MAIN_SHARE) * 3.0 / len(sample)
        misfit = np.quantile(np.abs(xyz[sample, 2] - trials @ design[sample].T), share, axis=1)
        off_m = xyz[:, 2] - design @ trials[misfit.argmin()]
        is_main = np.abs(off_m) <= max(_FAR * misfit.min(), _NEAR_M)
        is_main |= not _has_step(np.column_stack([xyz[:, :2], off_m]), is_main)
        bearing = (np.arctan2(*(xyz - inner.mean(axis=0))[:, :2].T) / (2.0 * np.pi)) % 1.0
        return cls(xyz, bearing, is_main, _fit_plane(xyz[is_main]), inner)

    @property
    def off_m(self) -> Floats:
        """(n,) heights above the plane."""
        return self.xyz[:, 2] - self.plane_at(self.xyz)

    @property
    def sector(self) -> Ints:
        """(n,) the side of the outline."""
        return (self.bearing * _SECTORS).astype(np.int64) % _SECTORS

    def plane_at(self, places: Floats) -> Floats:
        """(...,) heights of the plane at places (..., 2+)."""
        return _design(places) @ self.plane

    def relief_m(self) -> tuple[float, float]:
        """How far a good part of the ground lies below the plane, and above it; noise is left out."""
        patches = np.array_split(self.off_m[self.bearing.argsort()], min(_PATCHES, len(self.xyz) // 3))
        levels = np.array([np.median(one) for one in patches])
        noise_m = np.median([np.std(one, ddof=1) / np.sqrt(len(one)) for one in patches])
        low, high = np.quantile(levels, (_UNEVEN_SHARE, 1.0 - _UNEVEN_SHARE))
        return float(max(-low - 3.0 * noise_m, 0.0)), float(max(high - 3.0 * noise_m, 0.0))

    def plane_base(self, cells: Floats) -> BaseSurface:
        """The plane. Whole sectors are left out, which also shows the relief of the ground."""
        design, sector = _design(cells), self.sector
        planes = [_fit_plane(self.xyz[self.is_main & (sector != number)]) for number in range(_SECTORS)]
        # A pile does not stand on the wall beside it, but it may well stand on the lower ground.
        low_m = self.relief_m()[0]
        return BaseSurface(design @ self.plane, [design @ plane for plane in planes], low_m * (low_m > UNEVEN_M))

    def outline_base(self, cells: Floats, outline: shapely.Polygon) -> BaseSurface:
        """Triangles between the corners of the outline."""
        corners = np.unique(shapely.get_coordinates(outline), axis=0)
        heights, sigmas_m = self._heights_at(corners)
        # Corners that are close share their points, so the errors add up within a sector.
        sector = np.argsort(np.argsort(np.arctan2(*(corners - cells.mean(axis=0)).T))) * _SECTORS // len(corners)
        layers = np.column_stack([heights, sigmas_m[:, None] * (sector[:, None] == np.arange(_SECTORS))])
        found = LinearNDInterpolator(corners, layers)(cells)
        return BaseSurface(found[:, 0], (), float(np.linalg.norm(np.nanmean(found[:, 1:], axis=0))))

    def lowest_base(self, cells: Floats, outline: shapely.Polygon, tilt: float) -> BaseSurface:
        """Level with the lowest place of the outline; `tilt` is one sigma of the slope of the whole map."""
        places = shapely.get_coordinates(outline.exterior.segmentize(outline.exterior.length / _PLACES))[1:]
        heights, sigmas_m = self._heights_at(places)
        # The very lowest is low by its noise too, so all places count that may be as low.
        weights = (heights <= np.min(heights + 2.0 * sigmas_m)) / sigmas_m**2
        level, sigma_m, *place = np.average([heights, sigmas_m, *places.T], axis=1, weights=weights)
        # Any of them may be the lowest.
        sigma_m = np.sqrt(sigma_m**2 + np.average((heights - level) ** 2, weights=weights))
        lever_m = np.linalg.norm(place - cells.mean(axis=0))
        return BaseSurface(np.full(len(cells), level), (), float(np.hypot(sigma_m, tilt * lever_m)))

    def _heights_at(self, places: Floats) -> tuple[Floats, Floats]:
        """Heights (n,) of the ground at places (n, 2), from a plane through the nearest points; and their sigmas."""

        def nearest(rows: Ints) -> Ints:
            return rows[KDTree(self.xyz[rows, :2]).query(places, count)[1]]

        count = min(_NEIGHBOURS, int(self.is_main.sum()))
        near = nearest(np.arange(len(self.xyz)))
        # At a wall, the outline belongs to the level that goes on inside it.
        within = self.inner[KDTree(self.inner[:, :2]).query(places, min(_NEIGHBOURS, len(self.inner)))[1]]
        within_m = np.median(within[..., 2] - self.plane_at(within), axis=1)
        at_main = np.abs(within_m) < np.abs(within_m - self.off_m[near].mean(axis=1))
        near = np.where(at_main[:, None], nearest(np.flatnonzero(self.is_main)), near)
        off_m, design = self.off_m[near], _design(self.xyz[near, :2] - places[:, None])
        solver = np.linalg.pinv(design)
        planes = solver @ off_m[..., None]
        variances = np.sum((off_m - (design @ planes)[..., 0]) ** 2, axis=1) / max(count - 3, 1)
        # What is more than the usual noise is a bend or a step, which no number of points averages out.
        noise = max(float(np.quantile(variances, 0.25)), 1e-12)
        bends = np.maximum(variances - 2.0 * noise, 0.0)
        variances = np.maximum(variances, noise) * np.sum(solver[:, 0] ** 2, axis=1) + bends
        # A plane across a step would overshoot.
        limited = np.clip(planes[:, 0, 0], off_m.min(axis=1), off_m.max(axis=1))
        heights = np.where(bends > UNEVEN_M**2, limited, planes[:, 0, 0])
        return heights + self.plane_at(places), np.sqrt(variances)


def rim_places(outline: shapely.Polygon) -> Floats:
    """(n, 2) places along an outline, evenly spaced."""
    return shapely.get_coordinates(outline.exterior.interpolate(np.arange(_PLACES) / _PLACES, normalized=True))


def doubt_rim(rim: Floats, base_m: Floats, shared_m: float, tilt: float) -> str:
    """How a base (n,) contradicts the map (n, 3) along an outline, where both should be the ground; empty if not.

    `shared_m` is one sigma of the height of the whole map, and `tilt` one of its slope.
    """
    known = np.isfinite(rim[:, 2] + base_m)
    if known.sum() < _NEIGHBOURS:
        return "the base cannot be checked: it or the map ends at the outline"
    rim, base_m = rim[known], base_m[known]
    off_m, tilted_m = base_m - rim[:, 2], tilt * (rim[:, :2] - rim[:, :2].mean(axis=0))
    noise_m = max(SIGMA_PER_MAD * np.median(np.abs(np.diff(off_m, 2))) / np.sqrt(6.0), UNEVEN_M / OUTLIER_SIGMAS)
    limit_m = OUTLIER_SIGMAS * np.hypot(noise_m, np.linalg.norm(tilted_m, axis=1))
    # One row for each height that the whole map may have.
    left_m = off_m - np.clip(off_m, -OUTLIER_SIGMAS * shared_m, OUTLIER_SIGMAS * shared_m)[:, None]
    shares, is_below = np.mean(np.abs(left_m) <= limit_m, axis=1), np.all(left_m <= limit_m, axis=1)
    if np.any(shares >= np.where(is_below, _OPEN_SHARE, _RIM_SHARE)):
        return ""
    covariance = noise_m**2 * np.eye(rim.size)
    covariance[2::3, 2::3] += shared_m**2 + tilted_m @ tilted_m.T
    compared = Comparison(rim, np.column_stack([rim[:, :2], base_m]), covariance)
    causes = describe_contradictions(find_contradictions(compared, Datums(origin_height_m=0.0)))
    if not base_m.any():
        causes = "all heights are 0 (probably a fill value)"
    return (
        f"along the outline, the base is typically {format_length(float(np.median(np.abs(off_m))))} from the map: "
        f"{causes or 'it has another shape (probably other ground)'}. "
        "Unless it is a design that differs so, check its place, and the unit and datum of its heights"
    )


def jackknife_variance(values: Floats | Sequence[Floats]) -> Floats:
    """Variance of results from their values (groups, ...) with one group left out at a time (Quenouille, Tukey)."""
    return np.asarray(np.var(values, axis=0) * (len(values) - 1))


def _has_step(xyz: Floats, is_main: Bools) -> bool:
    """Whether the other points begin with a jump in height. If not, the ground only bends."""
    main, other = xyz[is_main], xyz[~is_main]
    gaps = other - main[KDTree(main[:, :2]).query(other[:, :2])[1]]
    away_m = np.hypot(gaps[:, 0], gaps[:, 1])
    edge = away_m.argsort()[: math.ceil(_EDGE_SHARE * len(other))]
    return bool(np.count_nonzero(np.abs(gaps[edge, 2]) > _STEP_SLOPE * away_m[edge]) >= 0.5 * len(edge))


def _design(places: Floats) -> Floats:
    """(..., 3) one, x and y."""
    return np.insert(places[..., :2], 0, 1.0, axis=-1)


def _fit_plane(xyz: Floats) -> Floats:
    return fit_most(_design(xyz), xyz[:, 2], huber, _PLANE_ROUNDS)

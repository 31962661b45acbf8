"""Compares the fused points with LiDAR returns: accuracy, completeness, and distances with uncertainty (M3C2-EP)."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path
from typing import Any, Self

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.files.tables import open_dataset, table_errors
from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.geodesy.crs import FrameTransform, MetricTransform
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import starts_group
from epitransfer.pipeline.core.geometry.planes import fit_normals
from epitransfer.pipeline.core.points.class_codes import CLASS_COLUMNS, Classifier, leave_unclassified
from epitransfer.pipeline.core.points.colours import LEAF_GREENNESS, measure_greenness
from epitransfer.pipeline.core.points.geoparquet import COVARIANCE, PointDataset, coordinates, covariances
from epitransfer.pipeline.inputs.readers.lidar.decoding import run_decoder, sample_covariances
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.reference_surface import is_held_out
from epitransfer.pipeline.refine.control.registration import USUAL_LIDAR_M
from epitransfer.pipeline.score.lidar_depth import LEAST_ROUNDNESS
from epitransfer.pipeline.score.lidar_store import LidarSurvey, box_in_crs
from epitransfer.pipeline.score.reference import FrameReturns, FrameView, NearbyReturns, build_tree, measure_roughness

NEIGHBOURS = 16
"""Returns that a plane is fitted to: enough to see that it is no plane, and on which side of an edge they lie."""

# Largest distance of a return from the foot of the point, in spacings between returns.
_REACH_SPACINGS = 3.5
# The returns surround the foot if their mean is within this share of their spread. Typical values are 0.25 on a surface
# and 0.75 at an edge.
_OFF_CENTRE = 0.5
# Largest residual of a plane: this share of the smaller extent, but at least what the noise explains.
_LARGEST_SPREAD = 0.15
# A point away from the plane may have its nearest return further along the plane, by 4 sigmas of noise.
_FAR_NOISES = 4.0
# Number of points per block; 20 MB.
_SURFACE_BLOCK = 16_384


@dataclass(frozen=True, slots=True)
class LocalSurface:
    """The reference surface near points."""

    nearest_m: Floats  # (n,) distance to the nearest return
    signed_m: Floats  # (n,) height of the point above the local plane, along its normal
    normal: Floats  # (n, 3) normal of the plane, ENU, pointing up
    is_surface: Bools  # (n,) whether the returns form a plane around the foot of the point
    nearest: Ints  # (n,) row of the nearest return

    def select(self, rows: AnyArray) -> LocalSurface:
        """The surface near some of the points."""
        return LocalSurface(*(getattr(self, field.name)[rows] for field in fields(self)))

    @property
    def distance_m(self) -> Floats:
        """(n,) distance to the surface; without a surface that to the nearest return, which is an upper limit."""
        return np.where(self.is_surface, np.abs(self.signed_m), self.nearest_m)


def fit_surfaces(
    points_in_enu_m: Floats, returns_in_enu_m: Floats, tree: cKDTree, spacing_m: float, rough_m: float | None = None
) -> LocalSurface:
    """Fits a plane to the returns (m, 3) near each point (n, 3), ENU m; `tree` and `rough_m` are of the returns."""
    rough_m = measure_roughness(tree) if rough_m is None else rough_m
    blocks = [
        _fit_block(points_in_enu_m[first : first + _SURFACE_BLOCK], returns_in_enu_m, tree, spacing_m, rough_m)
        for first in range(0, max(len(points_in_enu_m), 1), _SURFACE_BLOCK)
    ]
    return LocalSurface(*(np.concatenate(parts) for parts in zip(*blocks, strict=True)))


def fit_nearby_surfaces(points_in_enu_m: Floats, near: NearbyReturns) -> LocalSurface | None:
    """As `fit_surfaces`, with the indexes of the returns; None if these are too few."""
    if len(near.returns) < NEIGHBOURS or not np.isfinite(near.spacing_m):
        return None
    return fit_surfaces(points_in_enu_m, near.returns, near.tree, near.spacing_m, near.rough_m)


def _fit_block(
    points: Floats, returns: Floats, tree: cKDTree, spacing_m: float, rough_m: float
) -> tuple[Floats, Floats, Floats, Bools, Ints]:
    distance, rows = (np.asarray(found) for found in tree.query(points, k=NEIGHBOURS))
    near = returns.take(rows, axis=0)
    centre, normal, value = fit_normals(near)
    offset = points - centre
    signed = np.einsum("ni,ni->n", offset, normal)
    aside = offset - signed[:, None] * normal
    foot = centre + aside
    extent = value[:, 1] + value[:, 2]
    spread = np.sqrt(value[:, 0] * NEIGHBOURS / (NEIGHBOURS - 3))
    reach = np.sqrt((_REACH_SPACINGS * spacing_m) ** 2 + 2.0 * np.abs(signed) * _FAR_NOISES * spread)
    sound: Bools = is_planar(spread, np.sqrt(value[:, 1]), rough_m)
    sound &= value[:, 1] * value[:, 2] > (LEAST_ROUNDNESS * extent) ** 2
    sound &= np.einsum("ni,ni->n", aside, aside) <= _OFF_CENTRE**2 * extent
    from_foot = near - foot[:, None, :]
    sound &= np.sqrt(np.einsum("nki,nki->nk", from_foot, from_foot).max(axis=1)) <= reach
    return distance[:, 0], signed, normal, sound, rows[:, 0]


def is_planar(spread_m: Floats, extent_m: Floats, rough_m: float = USUAL_LIDAR_M) -> Bools:
    """(n,) whether returns form a plane, from their RMS distance from it and their shortest RMS extent along it."""
    return spread_m <= np.maximum(_LARGEST_SPREAD * extent_m, rough_m)


MOST_KEPT = 1 << 18
"""A share estimated from so many is good to 0.1 %; less than 10 MB."""

_WEYL, _MIX_1, _MIX_2 = np.uint64(0x9E3779B97F4A7C15), np.uint64(0xBF58476D1CE4E5B9), np.uint64(0x94D049BB133111EB)


@dataclass(frozen=True, slots=True)
class RandomSample:
    """A random sample."""

    key: AnyArray  # (n,) uint64, distinct, in ascending order
    tie: AnyArray  # (n,) uint64, decides between items with the same key
    values: Singles  # (n, c) values of each item

    @classmethod
    def draw(cls, key: AnyArray, tie: AnyArray, values: AnyArray, most: int = MOST_KEPT) -> Self:
        """The values (n, c) with the smallest keys from `hash_rows`; of equal keys, the one with the smallest `tie`."""
        kept = _choose_rows(key, tie, most, np.transpose(values))
        return cls(key[kept], tie[kept], np.asarray(values[kept], np.float32))

    @classmethod
    def merge(cls, parts: Iterable[Self], width: int, most: int = MOST_KEPT) -> Self:
        """The sample of several samples with `width` values per item, read one by one to save memory."""
        held = [cls(np.zeros(0, np.uint64), np.zeros(0, np.uint64), np.zeros((0, width), np.float32))]
        for part in parts:
            held.append(part)
            if sum(len(some.key) for some in held) > 4 * most:
                held = [cls._joined(held, most)]
        return cls._joined(held, most)

    @classmethod
    def _joined(cls, parts: list[Self], most: int) -> Self:
        key, tie, values = (
            np.concatenate([getattr(part, name) for part in parts]) for name in ("key", "tie", "values")
        )
        return cls.draw(key, tie, values, most)


def _choose_rows(key: AnyArray, tie: AnyArray, most: int, further: Iterable[AnyArray] = ()) -> Ints:
    """For each of the smallest keys (n,), the row with the smallest `tie`; then the `further` columns (n,) decide."""
    order = np.argsort(key)
    is_first = starts_group(key[order, None])
    # To sort by several columns is slow, and only rows that share their key need it.
    is_shared = ~(is_first & np.roll(is_first, -1))
    rows = order[is_shared]
    order[is_shared] = rows[np.lexsort([column[rows] for column in (*further, tie, key)])]
    return order[is_first][:most]


def hash_rows(numbers: Ints) -> AnyArray:
    """(n,) uint64 hash of each row of integers (n, c)."""
    key = np.zeros(len(numbers), np.uint64)
    for column in np.transpose(numbers).astype(np.uint64):
        key = (key ^ column) + _WEYL
        key = (key ^ (key >> np.uint64(30))) * _MIX_1
        key = (key ^ (key >> np.uint64(27))) * _MIX_2
        key ^= key >> np.uint64(31)
    return key


def voxel_indices(p_in_enu_m: Floats, edge_m: float) -> Ints:
    """(n, 3) the grid cube of each point (n, 3), m."""
    return np.floor(p_in_enu_m / edge_m).astype(np.int64)


CORE_SPACING_M = 1.0
"""Edge of the cubes that have a core point each."""

CYLINDER_HALF_LENGTH_M = 2.0
"""Half the cylinder's length: what is further apart is not the same surface."""

QUANTILE_95 = 1.959963984540054
"""Of the normal distribution, two-sided."""

# Cylinder radius in spacings, which gives about a dozen returns.
_RADIUS_SPACINGS = 2.0
# Smallest number of reference returns per cylinder.
_LEAST_RETURNS = 4
# Number of core points per block.
_BLOCK = 2_000


@dataclass(frozen=True, slots=True)
class PointCloud:
    """Points with their covariances."""

    p_in_enu_m: Floats  # (n, 3)
    covariance: Floats  # (n, 3, 3) m^2, ENU
    correlated: bool  # whether neighbouring points share errors, for example from poses
    frame_id: AnyArray | None = None  # (n,) frame with the best view of each fused point; None for LiDAR returns
    labels: AnyArray | None = None  # (n, 2) the class of each fused point, and 1 if it is green
    sigma_local_m: Floats | None = None  # (n,) of the height of each fused point, without what neighbours share
    sigma_shape_m: Floats | None = None  # (n,) the same without only the datum; NaN for earlier versions

    def select(self, rows: AnyArray) -> PointCloud:
        """Some of the points."""
        frame_id = None if self.frame_id is None else self.frame_id[rows]
        labels = None if self.labels is None else self.labels[rows]
        local_m = None if self.sigma_local_m is None else self.sigma_local_m[rows]
        shape_m = None if self.sigma_shape_m is None else self.sigma_shape_m[rows]
        return PointCloud(
            self.p_in_enu_m[rows], self.covariance[rows], self.correlated, frame_id, labels, local_m, shape_m
        )


def m3c2_metrics(parts: Sequence[RandomSample]) -> dict[str, Any] | None:
    """The entry `m3c2_ep` of metrics.json, from `m3c2_distances` of several shards; None without core points."""
    d, lod = RandomSample.merge(parts, 2).values.astype(np.float64).T
    if not len(d):
        return None
    return {
        "n": len(d),
        "median_m": float(np.median(d)),
        "mean_m": math.fsum(d) / len(d),
        "rms_m": math.sqrt(math.fsum(d**2) / len(d)),
        "lod95_median_m": float(np.median(lod)),
        "within_lod_share": 1.0 - float(np.mean(np.abs(d) > lod)),
    }


def m3c2_distances(
    points: PointCloud,
    own: Bools,
    reference: PointCloud,
    spacing_m: float,
    translation_covariance: Floats | None = None,
    tree: cKDTree | None = None,
) -> RandomSample:
    """Distance and level of detection, m, at the core points among the `own` (n,) fused points of a shard of frames."""
    radius = max(_RADIUS_SPACINGS * spacing_m, CORE_SPACING_M / 4.0)
    if len(reference.p_in_enu_m) < NEIGHBOURS or not len(points.p_in_enu_m) or not np.isfinite(spacing_m):
        nothing = np.zeros(0, np.uint64)
        return RandomSample.draw(nothing, nothing, np.zeros((0, 2)))
    tree = tree or build_tree(reference.p_in_enu_m)
    surface = fit_surfaces(points.p_in_enu_m, reference.p_in_enu_m, tree, spacing_m)
    # Skip walls without returns; they would be averaged with the ground below.
    points, own, normal = points.select(surface.is_surface), own[surface.is_surface], surface.normal[surface.is_surface]
    p = points.p_in_enu_m
    core = core_points(p)
    core = core[own[core]]
    normal = normal[core]
    ours = cylinder_statistics(points, cKDTree(p), p[core], normal, radius)
    theirs = cylinder_statistics(reference, tree, p[core], normal, radius)
    # The RMS extent of a disc along a diameter is half its radius.
    one_surface = is_planar(theirs.spread_m, np.full(len(core), radius / 2.0), measure_roughness(tree))
    found = np.flatnonzero((ours.count >= 1) & (theirs.count >= _LEAST_RETURNS) & one_surface)
    variance = ours.variance + theirs.variance
    if translation_covariance is not None:
        variance = variance + np.einsum("ni,ij,nj->n", normal, translation_covariance, normal)
    values = np.column_stack([ours.mean_m - theirs.mean_m, QUANTILE_95 * np.sqrt(variance)])[found]
    key = hash_rows(voxel_indices(p[core[found]], CORE_SPACING_M))
    return RandomSample.draw(key, np.zeros_like(key), values)


def core_points(points_in_enu_m: Floats) -> Ints:
    """Rows of the points nearest to the centre of each cube of `CORE_SPACING_M`, in ascending order."""
    cube = voxel_indices(points_in_enu_m, CORE_SPACING_M)
    off = np.sum((points_in_enu_m - (cube + 0.5) * CORE_SPACING_M) ** 2, axis=1)
    order = np.lexsort((*points_in_enu_m.T, off, *cube.T))
    return np.sort(order[starts_group(cube[order])])


@dataclass(frozen=True, slots=True)
class CylinderStatistics:
    """Statistics of the points in each cylinder."""

    count: Ints  # (c,) number of points
    mean_m: Floats  # (c,) mean position along the normal, relative to the core point; 0 without points
    variance: Floats  # (c,) variance of the mean, m^2
    spread_m: Floats  # (c,) standard deviation of the positions


def cylinder_statistics(
    cloud: PointCloud, tree: cKDTree, core_in_enu_m: Floats, normal: Floats, radius_m: float
) -> CylinderStatistics:
    """Statistics of the points in cylinders with centres (c, 3), ENU m, and axes `normal` (c, 3)."""
    count = np.zeros(len(core_in_enu_m), np.int64)
    mean, square, variance = (np.zeros(len(core_in_enu_m)) for _ in range(3))
    for cylinder, point, along in _points_in_cylinders(cloud.p_in_enu_m, tree, core_in_enu_m, normal, radius_m):
        axis = normal[cylinder]
        own = np.einsum("ni,nij,nj->n", axis, cloud.covariance[point], axis)
        count += np.bincount(cylinder, minlength=len(count))
        mean += np.bincount(cylinder, along, minlength=len(count))
        square += np.bincount(cylinder, along**2, minlength=len(count))
        variance += np.bincount(cylinder, own, minlength=len(count))
    some = np.maximum(count, 1)
    mean = mean / some
    spread = np.sqrt(np.maximum(square / some - mean**2, 0.0))
    return CylinderStatistics(count, mean, variance / (some if cloud.correlated else some**2), spread)


def _points_in_cylinders(
    points: Floats, tree: cKDTree, core: Floats, normal: Floats, radius: float
) -> Iterator[tuple[AnyArray, AnyArray, Floats]]:
    """The points in the cylinders, slab by slab: cylinder index, point index, and position along the axis."""
    slabs = max(math.ceil(CYLINDER_HALF_LENGTH_M / radius), 1)
    half = CYLINDER_HALF_LENGTH_M / slabs
    for first in range(0, len(core), _BLOCK):
        some = slice(first, first + _BLOCK)
        for slab in range(slabs):
            middle = (2 * slab - slabs + 1) * half
            found: AnyArray = np.asarray(
                tree.query_ball_point(core[some] + middle * normal[some], math.hypot(radius, half)), object
            )
            lengths = np.array([len(rows) for rows in found], np.int64)
            cylinder = first + np.repeat(np.arange(len(lengths)), lengths)
            point = np.fromiter((row for rows in found for row in rows), np.int64, int(lengths.sum()))
            offset = points[point] - core[cylinder]
            along = np.einsum("ni,ni->n", offset, normal[cylinder])
            across = np.sum(offset**2, axis=1) - along**2
            # A point on the border of two slabs belongs to only one.
            inside = (across <= radius**2) & (np.floor((along + CYLINDER_HALF_LENGTH_M) / (2.0 * half)) == slab)
            yield cylinder[inside], point[inside], along[inside]


TOLERANCES_M = (0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0)

VOXEL_M = 0.2
"""Edge of the cubes: about a return each."""

# A point on a surface has a return within this many spacings.
_CLOSE_SPACINGS = 1.5
# Number of returns that define the height range of a column.
_IN_COLUMN = 8
# Returns closer than this are the same return, seen from two frames.
_SAME_RETURN_M = 1e-3


@dataclass(frozen=True, slots=True)
class CloudSums:
    """Sums for accuracy and completeness; sums of shards can be added."""

    n_points: int
    n_unobserved: int  # number of points skipped because the reference does not cover them
    weight: float  # sum of the weights; a point in a cube with k points has weight 1 / k
    within: Floats  # (t,) sum of the weights of points within each tolerance
    seen: RandomSample  # one visible return per cube, with the number of tolerances that are too small for it

    @staticmethod
    def total(parts: Iterable[CloudSums]) -> CloudSums | None:
        """The sums of several shards; None without shards."""
        listed = list(parts)
        if not listed:
            return None
        return CloudSums(
            sum(part.n_points for part in listed),
            sum(part.n_unobserved for part in listed),
            math.fsum(part.weight for part in listed),
            np.array([math.fsum(column) for column in zip(*(part.within for part in listed), strict=True)]),
            RandomSample.merge((part.seen for part in listed), 1),
        )

    def metrics(self) -> dict[str, Any]:
        """The entry `cloud` of metrics.json; shares without data are None."""
        accuracy = [float(x) / self.weight if self.weight else None for x in self.within]
        missed = self.seen.values[:, 0]
        covered = [float(np.mean(missed <= i)) if len(missed) else None for i in range(len(TOLERANCES_M))]
        return {
            "tolerances_m": list(TOLERANCES_M),
            "accuracy": accuracy,
            "completeness": covered,
            "f1": [
                None if a is None or c is None else 2.0 * a * c / (a + c or 1.0)
                for a, c in zip(accuracy, covered, strict=True)
            ],
            "n_points": self.n_points,
            "n_reference": len(missed),
            "n_unobserved": self.n_unobserved,
        }


def _compare(
    points_in_enu_m: Floats,
    own: Bools,
    surface: LocalSurface | None,
    near: NearbyReturns,
    seen_in_enu_m: Floats,
    *,
    from_above: bool,
    is_judged: Bools | None = None,
) -> CloudSums:
    voxels = hash_rows(voxel_indices(points_in_enu_m, VOXEL_M))
    _, cube, size = np.unique(voxels, return_inverse=True, return_counts=True)
    weight = 1.0 / size[cube.reshape(-1)][own]
    distance, observed = _distance_to_reference(points_in_enu_m[own], surface, near, from_above)
    is_scored = observed if is_judged is None else observed & is_judged
    weight, distance = weight[is_scored], distance[is_scored]
    return CloudSums(
        int(is_scored.sum()),
        int((~observed).sum()),
        math.fsum(weight),
        np.array([math.fsum(weight[distance <= tolerance]) for tolerance in TOLERANCES_M]),
        _completeness_sample(seen_in_enu_m, points_in_enu_m),
    )


def _distance_to_reference(
    points: Floats, surface: LocalSurface | None, near: NearbyReturns, from_above: bool
) -> tuple[Floats, Bools]:
    """Distance of each point to the reference, and whether the reference covers the point."""
    if surface is None:
        return np.full(len(points), np.nan), np.zeros(len(points), np.bool_)
    distance_m = surface.distance_m
    is_covered = is_near_return(surface, near.spacing_m)
    if not from_above:
        is_over_plane = surface.is_surface & (np.abs(surface.signed_m) <= TOLERANCES_M[-1])
        return distance_m, is_covered | is_over_plane
    far = np.flatnonzero(~is_covered)
    # The plan alone decides, so that the errors of a point do not.
    away_m, rows = map(np.asarray, near.plan_tree.query(points[far, :2], _IN_COLUMN))
    is_covered[far] = away_m[:, 0] <= _REACH_SPACINGS * near.spacing_m
    # A wall without returns stands halfway between the nearest higher return and the nearest lower one.
    is_higher = near.returns[rows, 2] > points[far, 2:]
    higher_m, lower_m = (away_m.min(axis=1, where=side, initial=np.inf) for side in (is_higher, ~is_higher))
    to_wall_m = np.abs(higher_m - lower_m) / 2.0
    distance_m[far] = np.minimum(distance_m[far], to_wall_m)
    return distance_m, is_covered


def is_near_return(surface: LocalSurface, spacing_m: float) -> Bools:
    """(n,) whether points are as near to a return as any point on a scanned surface."""
    return surface.nearest_m <= _CLOSE_SPACINGS * spacing_m


def is_outside_column(points: Floats, returns: Floats, spacing_m: float, plan_tree: cKDTree | None = None) -> Bools:
    """(n,) whether points lie above or below all returns at their place. An aerial survey knows this space too."""
    found = (plan_tree or build_tree(returns[:, :2])).query(points[:, :2], k=_IN_COLUMN)
    distance, rows = (np.asarray(part) for part in found)
    up, own_up = returns[rows, 2], points[:, 2]
    is_outside = (own_up > up.max(axis=1)) | (own_up < up.min(axis=1))
    return np.asarray((distance[:, 0] <= _CLOSE_SPACINGS * spacing_m) & is_outside)


def _completeness_sample(seen: Floats, points: Floats) -> RandomSample:
    """One random return per cube, with the number of tolerances at which it has no fused point nearby."""
    key = hash_rows(voxel_indices(seen, VOXEL_M))
    tie = hash_rows(np.rint(seen / _SAME_RETURN_M).astype(np.int64))
    # Only the returns that the sample keeps are measured. In their stored order, they are found faster.
    rows = np.sort(_choose_rows(key, tie, MOST_KEPT))
    seen = seen[rows]
    distance = np.full(len(seen), np.inf)
    if len(points) and len(seen):
        distance = np.asarray(
            build_tree(points).query(seen, distance_upper_bound=math.nextafter(TOLERANCES_M[-1], 9e9))[0]
        )
    missed = np.searchsorted(np.array(TOLERANCES_M), distance, side="left")
    return RandomSample.draw(key[rows], tie[rows], missed[:, None])


@dataclass(frozen=True, slots=True)
class FusedPointIndex:
    """A points dataset and its CRS; it is sent to other processes."""

    files: tuple[Path, ...]
    bounds: Floats  # (f, 6) xmin, ymin, zmin, xmax, ymax, zmax of each file, in the dataset's CRS
    crs_wkt: str
    survey: LidarSurvey  # without tiles; tells the local frame
    step: int = 1  # one point in `step` is used
    classify: Classifier = leave_unclassified

    @staticmethod
    def from_folder(folder: Path, survey: LidarSurvey) -> FusedPointIndex:
        """The points of a run."""
        points = PointDataset(folder)
        return FusedPointIndex(
            tuple(points.files), points.boxes, points.crs.to_wkt(), replace(survey, tiles=(), keeps_heights=False)
        )

    def thin(self, most_per_tile: int) -> FusedPointIndex:
        """Only so many of the points, evenly spread, that no tile has more than this."""
        return replace(self, step=1 + max(pq.read_metadata(path).num_rows for path in self.files) // most_per_tile)

    def near_cameras(self, centres_in_enu_m: Floats, reach_m: float) -> PointCloud:
        """The points within a horizontal distance of any of the cameras (c, 3), ENU m."""
        transform = self.survey.transform(self.crs_wkt)
        lower, upper = box_in_crs(transform, centres_in_enu_m, reach_m)
        meets = np.all((self.bounds[:, :2] <= upper[:2]) & (self.bounds[:, 3:5] >= lower[:2]), axis=1)
        x, y = pc.field("x"), pc.field("y")
        inside = (x >= lower[0]) & (x <= upper[0]) & (y >= lower[1]) & (y <= upper[1])
        points = []
        for i in np.flatnonzero(meets):
            # Row groups outside the box are not read.
            with table_errors(self.files[i], "points"):
                dataset = open_dataset(self.files[i])
                # Earlier versions lack some of them.
                wanted = ("quality", "sigma_shape_m", *CLASS_COLUMNS)
                described = [name for name in wanted if name in dataset.schema.names]
                scan = dataset.scanner(["x", "y", "z", *COVARIANCE, "frame_id", *described], filter=inside)
                batches = [batch.take(np.arange(0, len(batch), self.step)) for batch in scan.to_batches()]
                table = pa.Table.from_batches(batches, scan.projected_schema)
            if table.num_rows:
                is_green = measure_greenness(table) > LEAF_GREENNESS
                labels = np.column_stack([self.classify(table)[0], is_green])
                local_m = numpy_column(table, "sigma_local_m" if "sigma_local_m" in described else "sigma_z_m")
                shape_m = numpy_column(table, "sigma_shape_m") if "sigma_shape_m" in described else np.nan * local_m
                points.append((*_in_enu(table, transform), labels, local_m, shape_m))
        if not points:
            return PointCloud(np.zeros((0, 3)), np.zeros((0, 3, 3)), True, np.zeros(0, object))
        p, covariance, names, labels, local_m, shape_m = (np.concatenate(part) for part in zip(*points, strict=True))
        close = np.asarray(cKDTree(centres_in_enu_m[:, :2]).query(p[:, :2])[0]) <= reach_m
        return PointCloud(p, covariance, True, names, labels, local_m, shape_m).select(close)


def _in_enu(table: pa.Table, transform: FrameTransform) -> tuple[Floats, Floats, AnyArray]:
    """Positions (n, 3), covariances (n, 3, 3) and frames (n,) of points."""
    p = transform.enu_from_crs(coordinates(table))
    covariance = covariances(table)
    # One rotation for all points: it changes by only 1e-4 per kilometre.
    enu_from_crs = np.linalg.inv(MetricTransform(transform).jacobian(p.mean(axis=0)))
    # Points share the texts of their frames.
    frames = pc.dictionary_encode(table["frame_id"].combine_chunks(), null_encoding="encode")
    names = np.array(frames.dictionary.to_pylist(), object)[frames.indices.to_numpy()]
    return p, enu_from_crs @ covariance @ enu_from_crs.T, names


_SAMPLED_RETURNS = 100_000


@dataclass(frozen=True, slots=True)
class CloudScoring:
    """Compares the fused points near some frames with the returns; sent to other processes."""

    points: FusedPointIndex
    max_range_m: float  # largest distance from the camera that is scored
    survey_covariance: Floats | None  # (3, 3) covariance of a return, m^2, ENU; None if unknown

    @property
    def has_classes(self) -> bool:
        """Whether the points have classes."""
        return self.points.classify is not leave_unclassified

    def near_frames(self, frames: Sequence[FrameView]) -> PointCloud:
        """The fused points near some frames."""
        centres = np.array([frame.pose.centre for frame in frames])
        # Include points that are within the largest tolerance of a return in range.
        return self.points.near_cameras(centres, self.max_range_m + TOLERANCES_M[-1])

    def find_own(self, points: PointCloud, seen: Sequence[FrameReturns], held_out_block_m: float | None) -> Bools:
        """(n,) the points that are scored with some frames: one of these has their best view."""
        number_of: dict[str | None, int] = {one.frame.frame_id: number for number, one in enumerate(seen)}
        names = [None] * len(points.p_in_enu_m) if points.frame_id is None else points.frame_id.tolist()
        numbers = np.array([number_of.get(name, -1) for name in names], np.int64)
        own = numbers >= 0
        centres = np.reshape([one.frame.pose.centre for one in seen], (-1, 3))[numbers[own]]
        own[own] = np.linalg.norm(points.p_in_enu_m[own] - centres, axis=1) <= self.max_range_m
        return own & is_held_out(points.p_in_enu_m, held_out_block_m) if held_out_block_m else own

    def score(
        self,
        points: PointCloud,
        own: Bools,
        surface: LocalSurface | None,
        near: NearbyReturns,
        seen: Sequence[FrameReturns],
        held_out_block_m: float | None = None,
        ground: OpenGround | None = None,
    ) -> tuple[CloudSums, RandomSample | None]:
        """Compares the `own` (n,) points of some frames with the `surface` at these points.

        `seen` has the returns that each frame sees. There are no distances if the covariance of the returns is unknown.
        With `ground`, only that counts.
        """
        is_visible = np.zeros(len(near.returns), np.bool_)
        for one in seen:
            is_visible[one.visible.index] = True
        visible = near.returns[np.flatnonzero(is_visible)]
        if held_out_block_m:
            visible = visible[is_held_out(visible, held_out_block_m)]
        is_judged = None
        if ground:
            is_judged = ground.contains(points.p_in_enu_m[own])
            visible = visible[ground.covers(visible)]
        from_above = near.field is not None
        sums = _compare(points.p_in_enu_m, own, surface, near, visible, from_above=from_above, is_judged=is_judged)
        if self.survey_covariance is None:
            return sums, None
        if ground:
            is_ground = ground.contains(points.p_in_enu_m)
            points, own = points.select(is_ground), own[is_ground]
        covariance = np.broadcast_to(self.survey_covariance, (len(near.returns), 3, 3))
        reference = PointCloud(near.returns, covariance, correlated=False)
        return sums, m3c2_distances(points, own, reference, near.spacing_m, tree=near.tree)


def return_covariance(tiles: Sequence[LidarTile], stated_sigma_m: float | None) -> Floats | None:
    """The (3, 3) covariance of a return, m^2, as stated or from the first returns of each tile; None if unknown."""
    if stated_sigma_m is not None:
        return stated_sigma_m**2 * np.eye(3)
    sample = partial(sample_covariances, count=_SAMPLED_RETURNS)
    found = []
    for tile in tiles:
        if (of_tile := run_decoder(sample, tile, tile.path)) is None:
            return None
        found.append(of_tile)
    return np.mean(np.concatenate(found), axis=0) if found else None

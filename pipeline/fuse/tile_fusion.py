"""Fuses the observations of a tile to points, and removes wrong ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import astuple, dataclass, replace
from pathlib import Path

import numpy as np
import pyarrow as pa
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera, may_be_in_view
from epitransfer.pipeline.core.geometry.groups import (
    argmin_by_group,
    number_groups,
    rows_by_group,
    sort_by_group,
    starts_group,
    sum_by_group,
)
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.core.points.geoparquet import coordinates, covariances, tile_table
from epitransfer.pipeline.core.points.tiling import hilbert_order, parse_tile_name, tile_corners
from epitransfer.pipeline.fuse.covariances import (
    difference_covariances,
    error_factors,
    error_sources,
    group_covariances,
    mean_covariances,
    observation_covariances,
)
from epitransfer.pipeline.fuse.depth_observations import DepthObservations, compact_rows
from epitransfer.pipeline.fuse.drift import DRIFT_OPTIONS, DriftOptions, find_drifting_points, flight_directions
from epitransfer.pipeline.fuse.evidence import weigh_evidence
from epitransfer.pipeline.fuse.ghosts import IS_DRIFTING, IS_ON_POLE
from epitransfer.pipeline.fuse.observations import FusionInputs, split_into_strips
from epitransfer.pipeline.fuse.point_tracks import assign_tracks, best_of_each_pair, check_tracks
from epitransfer.pipeline.fuse.poles import find_poles
from epitransfer.schemas.observations import OBSERVATIONS

# Even the height of a level ray is off by this share of the ground that a pixel covers. The scatter of the neighbours
# shows all larger errors of a patch.
_UNEVEN_PX = 0.02
_TINY_M2 = 1e-30
# The tracks of a tile share few poses, so their scatter may be this many times the predicted one by chance.
_EXPLAINED_SIGMAS = 2.0
_SAMPLE_TRACKS = 500


@dataclass(frozen=True, slots=True)
class FusedTracks:
    """One row per track."""

    xyz: Floats  # (m, 3) in the dataset's CRS
    covariance: Floats  # (m, 3, 3) m^2
    sigma_local_m: Floats  # (m,) of the height, without errors that other points share
    n_pairs: Ints  # (m,) pairs that observe it
    n_frames: Ints  # (m,) frames of these pairs
    best: Ints  # (m,) row of the observation with the smallest sigma
    # (m,) the part of the squared `sigma_local_m` that only the neighbours show
    patch_m2: Floats | float = 0.0
    sigma_shape_m: Floats | float = np.nan  # (m,) of the height, without the datum of the map


def fuse_tracks(observed: DepthObservations, track: Ints, own: Floats | None, errors: PoseCovariances) -> FusedTracks:
    """Computes the weighted mean of each track.

    Weights are scalars: with inverse covariance matrices, the mean of two long, nearly parallel ellipsoids may lie
    outside both.
    """
    weight = _weights(observed, track)
    covariance, alone = mean_covariances(observed, weight, track, own, errors)
    best = argmin_by_group(observed.sigma_m, track)
    # More pairs do not reduce the error of the patch.
    of_patch = observed.sight[best] * (observed.patch_sigma[best] * observed.depth_m[best])[:, None]
    of_pairs_m2 = pair_disagreement(observed, track) ** 2 * alone[:, 2, 2]
    patch_m2 = np.maximum(alone[:, 2, 2] + of_patch[:, 2] ** 2 - of_pairs_m2, 0.0)
    uneven_m2 = (_UNEVEN_PX * observed.footprint_m[best]) ** 2
    local_m2 = of_pairs_m2 + patch_m2 + uneven_m2
    of_datum_m2 = np.bincount(track, weight * observed.of_datum_m2)
    # What the local error has more than the predicted shape: either this is too much, or the prediction lacks it.
    predicted_m2 = np.maximum(covariance[:, 2, 2] - np.fmax(of_datum_m2, 0.0), alone[:, 2, 2])
    excess_m2 = np.maximum(of_pairs_m2 - of_patch[:, 2] ** 2 - predicted_m2, 0.0)
    if excess_m2.any() and _poses_explain(observed, track, weight, covariance[:, 2, 2], errors):
        local_m2 -= excess_m2
    else:
        covariance += (excess_m2 / np.maximum(alone[:, 2, 2], _TINY_M2))[:, None, None] * alone
    covariance += of_patch[:, :, None] * of_patch[:, None]
    covariance[:, 2, 2] += uneven_m2
    shape_m2 = covariance[:, 2, 2] - of_datum_m2
    return FusedTracks(
        sum_by_group(observed.xyz * weight[:, None], track),
        covariance,
        np.sqrt(local_m2),
        _distinct(track, observed.pair),
        _distinct(np.repeat(track, 2), observed.frames.reshape(-1)),
        best,
        patch_m2,
        np.sqrt(np.clip(shape_m2, local_m2, covariance[:, 2, 2])),
    )


def _poses_explain(
    observed: DepthObservations, track: Ints, weight: Floats, of_mean_m2: Floats, errors: PoseCovariances
) -> bool:
    """Whether the heights of a typical track scatter no more than the predicted errors of its poses allow."""
    several = np.flatnonzero(np.bincount(track) > 1)
    sample = several[:: 1 + len(several) // _SAMPLE_TRACKS]
    rows = np.flatnonzero(np.isin(track, sample))
    off_m = observed.xyz[rows, 2] - np.bincount(track, weight * observed.xyz[:, 2])[track[rows]]
    own_m2 = observation_covariances(observed.take(rows), errors)[:, 2, 2]
    found_m2, whole_m2 = (np.bincount(track[rows], weight[rows] * some)[sample] for some in (off_m**2, own_m2))
    return bool(np.mean(found_m2 < _EXPLAINED_SIGMAS**2 * (whole_m2 - of_mean_m2[sample])) > 0.5)


def pair_disagreement(observed: DepthObservations, track: Ints) -> float:
    """How much more the pairs of a point differ in height than their matches explain, as a factor of at least 1.

    Errors of the poses that only some pairs have show in it: on a fixed wing it reaches 10.
    """
    variance = observed.independent[:, 2, 2]
    mean = np.bincount(track, observed.xyz[:, 2] / variance) / np.bincount(track, 1.0 / variance)
    square = np.bincount(track, (observed.xyz[:, 2] - mean[track]) ** 2 / variance)
    free = np.bincount(track) - 1
    several = free > 0
    if not several.any():
        return 1.0
    # The median of a chi-square distribution (Wilson and Hilferty).
    usual = free[several] * (1.0 - 2.0 / (9.0 * free[several])) ** 3
    return float(np.sqrt(max(np.median(square[several] / usual), 1.0)))


def _weights(observed: DepthObservations, track: Ints) -> Floats:
    """Weights of the observations; their sum in each track is 1.

    The sigma of a depth grows with its square, so a depth that is too small by chance also gets a small sigma. To avoid
    this bias, sigmas are compared at the same depth D: (D / d)^2 sigma. The error of the inverse depth is symmetric, so
    the mean is that of inverse depths: sum (w / d) d / sum (w / d). Together the weight is (d / D)^3 / sigma^2.
    """
    plain = observed.sigma_m**-2.0
    middle = sum_by_group(observed.xyz * plain[:, None], track) / np.bincount(track, plain)[:, None]
    away, sight = middle.take(track, 0) - observed.xyz, observed.sight
    farther = np.einsum("ni,ni->n", away, sight) / np.einsum("ni,ni->n", sight, sight)
    weight = np.clip(observed.depth_m / np.maximum(observed.depth_m + farther, 1e-9), 0.25, 4.0) ** 3 * plain
    return weight / np.bincount(track, weight)[track]


def _distinct(group: Ints, values: Ints) -> Ints:
    """Number of different values in each group."""
    size = np.max(values, initial=0) + 1
    keys = np.sort(group * size + values)
    return np.bincount(keys[np.diff(keys, prepend=-1) != 0] // size)


# Largest distance to the other point's pixel.
_REACH_PX = 1.5
# The point's position in the image must be more accurate than this. Otherwise the frame may see the ground beside
# a thin pole.
_PLACED_PX = 0.75
_SIGMAS = 3.0
# Both points may lie on one slanted surface, such as level ground seen at 2 degrees below the horizon.
_SHARE = 0.05


@dataclass(frozen=True, slots=True)
class _Occlusions:
    """Points that would hide others which a frame did see."""

    point: Ints  # Rows of the points
    seen: Ints  # Rows of the points behind them
    to_point: Floats  # (n, 3) m from the frame, ENU
    to_seen: Floats  # (n, 3) m from the frame, ENU


def free_space_violations(observed: DepthObservations, track: Ints, merged: FusedTracks, scene: FusionInputs) -> Bools:
    """Finds points (m,) that more frames look through than observe."""
    p_in_enu = scene.transform.enu_from_crs(merged.xyz).T.copy()
    # Each observation shows its track in ref and in src.
    pixel, of_track = np.concatenate([observed.ref_px, observed.src_px]), np.tile(track, 2)
    names, claims = list(scene.flight.pose_covariances.index), {}
    for number, sights in rows_by_group(observed.frames.T.reshape(-1)).items():
        placed, camera = scene.flight.refined_poses[names[number]], scene.flight.cameras[names[number]]
        claims[names[number]] = _find_occlusions(p_in_enu, placed, camera, pixel.take(sights, 0), of_track[sights])
    needed = merged.n_frames + 1
    possible, against = np.zeros((2, len(merged.xyz)), np.int64)
    for some in claims.values():
        possible[some.point] += 1
    for name, some in claims.items():
        if np.any(possible[some.point] >= needed[some.point]):
            against[some.point[_significant_occlusions(some, observed, merged, scene, name)]] += 1
    return against >= needed


def _find_occlusions(p_in_enu: Floats, placed: CameraPose, camera: Camera, pixel: Floats, seen: Ints) -> _Occlusions:
    """Finds points (3, m) that project next to a pixel where the frame saw a point farther away."""
    in_cam = placed.rotation.T @ p_in_enu - (placed.centre @ placed.rotation)[:, None]
    depth = in_cam[2]
    maybe = (depth > 0.0) & (depth < (1.0 - _SHARE) * np.max(depth[seen])) & may_be_in_view(camera, in_cam)
    maybe[seen] = False
    rows = np.flatnonzero(maybe)
    nearest, _ = nearest_pixels(pixel, camera.project(in_cam.take(rows, 1).T), _REACH_PX)
    nearer = (nearest >= 0) & (depth[rows] < (1.0 - _SHARE) * depth[seen[nearest]])
    point, other = rows[nearer], seen[nearest[nearer]]
    return _Occlusions(point, other, p_in_enu.T[point] - placed.centre, p_in_enu.T[other] - placed.centre)


def _significant_occlusions(
    claims: _Occlusions, observed: DepthObservations, merged: FusedTracks, scene: FusionInputs, name: str
) -> Bools:
    """Whether the gap exceeds both errors, and the point's position in the image is accurate."""
    frame = scene.flight.pose_covariances.index[name]
    to_crs = scene.transform.jacobian(scene.flight.refined_poses[name].centre)
    of_point, known = _relative_covariances(
        merged.best[claims.point], claims.to_point, observed, scene.flight.pose_covariances, frame, to_crs
    )
    of_seen, known_too = _relative_covariances(
        merged.best[claims.seen], claims.to_seen, observed, scene.flight.pose_covariances, frame, to_crs
    )
    range_m = np.linalg.norm(claims.to_point, axis=1)
    sight = claims.to_point @ to_crs.T / range_m[:, None]
    gap = np.sum((merged.xyz[claims.seen] - merged.xyz[claims.point]) * sight, axis=1)
    variance_m2 = np.einsum("ni,nij,nj->n", sight, of_point + of_seen, sight)
    # Covariances that are not `known` have any value.
    apart = gap > _SIGMAS * np.sqrt(np.where(known & known_too, variance_m2, np.inf))
    across = np.eye(3) - sight[:, :, None] * sight[:, None, :]
    # Rounding can leave a tiny negative variance.
    beside_m = np.sqrt(np.maximum(np.trace(across @ of_point @ across, axis1=1, axis2=2), 0.0) / 2.0)
    placed = beside_m * scene.flight.cameras[name].focal_px <= _PLACED_PX * range_m
    return apart & placed & known & known_too


def _relative_covariances(
    best: Ints, offset: Floats, observed: DepthObservations, errors: PoseCovariances, frame: int, to_crs: Floats
) -> tuple[Floats, Bools]:
    """Covariances (n, 3, 3) of points relative to a frame, and (n,) whether they are known.

    They come from the best observations of the points. Errors that both share cancel. `offset` (n, 3) leads from the
    frame to the points, ENU.
    """
    of_best = error_factors(observed.jacobian[best])
    by_frame = to_crs @ np.concatenate([-skew(offset), np.broadcast_to(np.eye(3), (len(best), 3, 3))], axis=2)
    factors = np.concatenate([of_best, -by_frame[:, None]], axis=1, dtype=of_best.dtype)
    frames = np.concatenate([error_sources(observed.take(best), errors), np.full((len(best), 1), frame)], axis=1)
    found, known = group_covariances(factors, frames, errors)
    return found + observed.independent[best], known


# Enough that two neighbouring wrong points do not confirm each other, and few enough for the foot of a pole.
NEIGHBOURS = 8
# Largest ratio of a point's distance to its neighbours over theirs. It is 2 at the end of a row of points, and 3 to 4
# at the corner of a sparse area next to a dense one.
_RATIO = 5.0
# Points from this many frames are never isolated: three images rarely agree on a wrong point.
_FRAMES = 3


def find_isolated_points(xyz: Floats, sigma_m: Floats, n_frames: Ints) -> Bools:
    """Finds points (n,) far from all others; `sigma_m` is along the longest axis of the error ellipsoid."""
    if len(xyz) <= NEIGHBOURS:
        return np.zeros(len(xyz), bool)
    tree, mean = cKDTree(xyz, balanced_tree=False), np.full(len(xyz), np.nan)

    def measure(rows: Ints) -> Ints:
        distance, near = (np.asarray(found)[:, 1:] for found in tree.query(xyz[rows], k=NEIGHBOURS + 1))
        mean[rows] = distance.mean(axis=1)
        return near

    rows = np.flatnonzero(n_frames < _FRAMES)
    near = measure(rows)
    far = mean[rows] > _SIGMAS * sigma_m[rows]
    rows, near, out = rows[far], near[far], np.zeros(len(xyz), bool)
    measure(np.unique(near[np.isnan(mean[near])]))
    out[rows] = mean[rows] > _RATIO * np.median(mean[near], axis=1)
    return out


@dataclass(frozen=True, slots=True)
class FusionLimits:
    """Options of the fusion."""

    min_observations: int  # Smallest number of pairs per point
    voxel_m: float  # Edge of cubes that keep only their best point, m; 0 keeps all points
    tile_m: int  # Edge of a tile, m
    most_observations: int = 350_000  # In memory at once, at about 1 kB each; a fuller tile is fused in strips
    drift: DriftOptions | None = DRIFT_OPTIONS  # None keeps drifting surfaces


@dataclass(frozen=True, slots=True)
class FusionCounts:
    """Numbers of observations and removed points, each counted in its tile."""

    observations: int = 0  # Kept depths
    disagreeing: int = 0  # Observations that contradict their track
    contradictory: int = 0  # Tracks without a majority that agrees
    isolated: int = 0  # Points far from all others
    looked_through: int = 0  # Points that more frames look through than observe
    seen_too_seldom: int = 0  # Points from too few pairs
    thinned: int = 0  # Points removed by `voxel_m`
    drifting: int = 0  # Points on a surface that drifts
    mirrored: int = 0  # Mirror images
    moving: int = 0  # Points on vehicles
    unproven: int = 0  # Points that stay, although they may be on vehicles

    @classmethod
    def sum(cls, parts: Iterable[FusionCounts]) -> FusionCounts:
        """The sum over several tiles."""
        return cls(*(sum(numbers) for numbers in zip(astuple(cls()), *map(astuple, parts), strict=True)))


def fuse_tile_with_tracks(
    scene: FusionInputs, folder: Path, limits: FusionLimits
) -> tuple[pa.Table, pa.Table, FusionCounts]:
    """Fuses the observations in and around one tile, from the folder with its name by `write_by_tile`.

    Returns the tile's rows of `points` along its Hilbert curve with IS_DRIFTING and IS_ON_POLE, those of
    `observations`, and the counts.
    """
    strips: list[tuple[pa.Table, pa.Table, FusionCounts]] = []
    for west, east, observed in split_into_strips(sorted(folder.glob("*.np[yz]")), limits.most_observations):
        first = sum(points.num_rows for points, _, _ in strips)
        strips.append(_fuse_strip(scene, observed, folder.name, (west, east), limits, first))
        del observed
    points, seen = (pa.concat_tables(strip[k] for strip in strips) for k in (0, 1))
    xyz, rows = coordinates(points), np.arange(points.num_rows)
    if limits.voxel_m > 0.0:
        rows = voxel_downsample(xyz, covariances(points), limits.voxel_m)
    rows = rows[hilbert_order(xyz[rows], parse_tile_name(folder.name), limits.tile_m)]
    # Thinned points get the last number, and are cut off.
    number = np.full(len(xyz), len(rows))
    number[rows] = np.arange(len(rows))
    point = number[seen.column("point").to_numpy()]
    seen = seen.set_column(seen.schema.get_field_index("point"), seen.schema.field("point"), pa.array(point))
    order, ends = sort_by_group(point)
    counts = replace(FusionCounts.sum(strip[2] for strip in strips), thinned=len(xyz) - len(rows))
    return points.take(rows), seen.take(order[: ends[len(rows)]]), counts


def _fuse_strip(
    scene: FusionInputs,
    observed: DepthObservations,
    tile: str,
    strip: tuple[float, float],
    limits: FusionLimits,
    first: int,
) -> tuple[pa.Table, pa.Table, FusionCounts]:
    """The same between two eastings, in any order and not thinned; its points have numbers from `first`."""
    corner = parse_tile_name(tile)

    def here(xyz: Floats) -> Bools:
        east, north = tile_corners(xyz, limits.tile_m).T
        return (east == corner[0]) & (north == corner[1]) & (xyz[:, 0] >= strip[0]) & (xyz[:, 0] < strip[1])

    joined, counts = _build_consistent_tracks(observed, scene, here)
    merged = fuse_tracks(joined.observed, joined.track, None, scene.flight.pose_covariances)
    left = here(merged.xyz)
    own_m = joined.observed.sigma_m[merged.best] * np.linalg.norm(joined.observed.sight[merged.best], axis=1)
    for name, wrong in (
        ("isolated", find_isolated_points(merged.xyz, own_m, merged.n_frames)),
        ("looked_through", free_space_violations(joined.observed, joined.track, merged, scene)),
        ("seen_too_seldom", merged.n_pairs < limits.min_observations),
    ):
        counts[name] = int((left & wrong).sum())
        left &= ~wrong
    rows = np.flatnonzero(left)
    is_on_pole = find_poles(merged.xyz, joined.observed.sight[merged.best])
    evidence = weigh_evidence(joined.observed, joined.track, merged.best, _count_baselines(joined, scene), is_on_pole)
    is_drifting = np.zeros(len(left), np.bool_)
    if limits.drift and len(rows):
        is_drifting = _is_drifting(joined, merged, scene, limits.drift)
    merged = _add_depth_error(merged, joined.observed, evidence.sigma)
    points = _table(scene, joined.observed, merged, rows, evidence.quality[rows], tile)
    points = points.append_column(IS_DRIFTING, pa.array(is_drifting[rows]))
    points = points.append_column(IS_ON_POLE, pa.array(is_on_pole[rows]))
    seen = _observations_table(scene, joined, merged, evidence.sigma, rows, tile, first)
    return points, seen, FusionCounts(**counts)


def _add_depth_error(merged: FusedTracks, observed: DepthObservations, sigma: Floats) -> FusedTracks:
    """Adds a local error along each point's best line of sight; `sigma` (m,) is a share of its depth."""
    error_m = observed.sight[merged.best] * (sigma * observed.depth_m[merged.best])[:, None]
    return replace(
        merged,
        covariance=merged.covariance + error_m[:, :, None] * error_m[:, None],
        sigma_local_m=np.hypot(merged.sigma_local_m, error_m[:, 2]),
        sigma_shape_m=np.hypot(merged.sigma_shape_m, error_m[:, 2]),
    )


@dataclass(frozen=True, slots=True)
class _TrackedObservations:
    """Observations with their tracks, which have consecutive numbers."""

    observed: DepthObservations
    track: Ints

    def some(self, keep: Bools) -> _TrackedObservations:
        """Some of them, in the same memory."""
        return _TrackedObservations(self.observed.compact(keep), number_groups(self.track[compact_rows(keep)]))


def _build_consistent_tracks(
    observed: DepthObservations, scene: FusionInputs, here: Callable[[Floats], Bools]
) -> tuple[_TrackedObservations, dict[str, int]]:
    total = int(here(observed.xyz).sum())
    found = _TrackedObservations(observed, assign_tracks(observed, None, scene.flight.pose_covariances))
    found = found.some(best_of_each_pair(observed, found.track))
    agree, sound = check_tracks(found.observed, found.track, None, scene.flight.pose_covariances)
    inside, kept = here(found.observed.xyz), sound[found.track]
    # A track belongs to the tile of its best observation.
    home = argmin_by_group(found.observed.sigma_m, found.track)
    counts = {
        "observations": total,
        "disagreeing": int((~agree & kept & inside).sum()),
        "contradictory": int((~sound & inside[home]).sum()),
    }
    return found.some(agree & kept), counts


def voxel_downsample(xyz: Floats, covariance: Floats, voxel_m: float) -> Ints:
    """Rows of the point with the smallest variance in each cube with edge `voxel_m`."""
    cubes = np.floor(xyz / voxel_m)
    order = np.lexsort((*xyz.T, np.trace(covariance, axis1=1, axis2=2), *cubes.T))
    return order[starts_group(cubes[order])]


# A point from one pair is doubtful if its sigma_local_m is above 3 pixel widths.
_DOUBTFUL_PX = 3.0


def grade_quality(sigma_local_m: Floats, footprint_m: Floats, n_pairs: Ints, doubtful: Bools | bool = False) -> Ints:
    """(n,) 1 for dense points from three pairs or more, 2 from two, 3 from one; one worse if uncertain; 4 if doubtful.

    `footprint_m` (n,) is the width of a pixel at the point. Uncertain is above half of it; for one pair, above three.
    """
    uncertain = sigma_local_m > np.where(n_pairs > 1, 0.5, _DOUBTFUL_PX) * footprint_m
    return np.where(doubtful, 4, 4 - np.clip(n_pairs, 1, 3) + uncertain)


def _count_baselines(joined: _TrackedObservations, scene: FusionInputs) -> Ints:
    """(m,) the pairs of each point. Those between the same two places count once."""
    index = scene.flight.pose_covariances.index
    place = np.array([scene.places.get(name, frame) for name, frame in index.items()])
    ref, src = place[joined.observed.frames.T]
    return _distinct(joined.track, np.minimum(ref, src) * len(place) + np.maximum(ref, src))


def _is_drifting(
    joined: _TrackedObservations, merged: FusedTracks, scene: FusionInputs, options: DriftOptions
) -> Bools:
    """Whether the points lie on a surface that drifts."""
    observed, best = joined.observed, merged.best

    def gap_sigmas_m(one: Ints, other: Ints) -> Floats:
        of_gaps = difference_covariances(observed, best[one], best[other], None, scene.flight.pose_covariances)
        return np.sqrt(np.maximum(of_gaps[:, 2, 2], 0.0))

    direction = flight_directions(scene.flight, observed.frames, joined.track)
    return find_drifting_points(merged.xyz, direction, observed.depth_m[best], gap_sigmas_m, options)


def _observations_table(
    scene: FusionInputs,
    joined: _TrackedObservations,
    merged: FusedTracks,
    evidence_sigma: Floats,
    rows: Ints,
    tile: str,
    first: int,
) -> pa.Table:
    """The pixel of each frame for the tracks `rows`, from the most accurate observation that has this frame."""
    observed, names = joined.observed, list(scene.flight.pose_covariances.index)
    number = np.full(len(observed), -1)
    number[rows] = np.arange(len(rows))
    point, frame = np.tile(number[joined.track], 2), observed.frames.T.ravel()
    best = argmin_by_group(np.tile(observed.sigma_m, 2), point * len(names) + frame)
    best = best[point[best] >= 0]
    u, v = np.concatenate([observed.ref_px, observed.src_px])[best].astype(np.float32).T
    columns = {"point": first + point[best], "frame_id": pa.array(names).take(frame[best]), "u": u, "v": v}
    track = rows[point[best]]
    depth_m = _measure_depths(
        scene, frame[best], scene.transform.enu_from_crs(merged.xyz)[track], np.column_stack([u, v])
    )
    share = np.hypot(scene.scale_sigma, evidence_sigma[track])
    sigma_m = np.hypot(observed.sigma_m[merged.best[track]], share * depth_m)
    columns |= {"depth_m": depth_m.astype(np.float32), "sigma_depth_m": sigma_m.astype(np.float32)}
    return OBSERVATIONS.from_columns({"tile": pa.repeat(tile, len(best)), **columns})


def _measure_depths(scene: FusionInputs, frames: Ints, enu_m: Floats, pixels: Floats) -> Floats:
    """(n,) the depths of points (n, 3) in the frames (n,) that show them at pixels (n, 2)."""
    names = list(scene.flight.pose_covariances.index)
    depth_m = np.empty(len(frames))
    for frame, rows in rows_by_group(frames).items():
        pose = scene.flight.refined_poses[names[frame]]
        centres_m = pose.centre
        if lens := scene.lenses.get(names[frame]):
            centres_m = pose.centre + np.outer(lens.camera.row_times(pixels[rows]), lens.velocity_m_s)
        depth_m[rows] = (enu_m[rows] - centres_m) @ pose.rotation[:, 2]
    return depth_m


def _table(
    scene: FusionInputs, observed: DepthObservations, merged: FusedTracks, rows: AnyArray, quality: Ints, tile: str
) -> pa.Table:
    best = merged.best[rows]
    covariance = merged.covariance[rows]
    sigma = np.sqrt(np.diagonal(covariance, axis1=1, axis2=2)).astype(np.float32)
    shape_m = np.asarray(merged.sigma_shape_m, np.float32)[rows]
    cov = covariance.astype(np.float32)
    names, frame = list(scene.flight.pose_covariances.index), observed.frames[best, 0]
    return tile_table(
        {
            **{axis: merged.xyz[rows, i] for i, axis in enumerate("xyz")},
            **{f"sigma_{axis}_m": sigma[:, i] for i, axis in enumerate("xyz")},
            "cov_xy": cov[:, 0, 1],
            "cov_xz": cov[:, 0, 2],
            "cov_yz": cov[:, 1, 2],
            "sigma_local_m": merged.sigma_local_m[rows].astype(np.float32),
            "sigma_shape_m": pa.array(shape_m, mask=np.isnan(shape_m)),
            "quality": quality,
            "n_pairs": merged.n_pairs[rows],
            "n_frames": merged.n_frames[rows],
            "frame_id": pa.array(names).take(frame),
            **{name: observed.ref_px[best, i].astype(np.float32) for i, name in enumerate("uv")},
            "depth_m": observed.depth_m[best].astype(np.float32),
            "parallax_deg": observed.parallax_deg[best].astype(np.float32),
            **{name: observed.rgb[best, i] for i, name in enumerate(("red", "green", "blue"))},
            "time": pa.array([scene.flight.time_ns.get(name) for name in names], pa.timestamp("ns", tz="UTC")).take(
                frame
            ),
        },
        tile,
    )

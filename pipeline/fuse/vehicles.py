"""Finds vehicles that move along a line of flight. Their motion looks like parallax, so they float or sink.

Such a body is refuted if it lies under the measured ground, or if photos beside that line do not show it.
Otherwise its photos are exactly those of a narrow roof or a trench. It is then *unproven*, unless it is part of a pole.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.ndimage import minimum_filter
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group, sum_by_group
from epitransfer.pipeline.fuse.bodies import GAP, Bodies, SeenPoints, find_hidden, find_roofs

# A thinner body is a piece of a wall.
_NARROWEST_M, _WIDEST_M = 0.3, 5.0
# The roof of a sunk vehicle is really about so far above the ground.
_VEHICLE_M = 2.0
# The sine of the angle by which its rays go down. Along flatter ones, a wrong depth hardly changes a height.
_LEAST_DESCENT = 0.3
# The places of photos are on one line if their width is below this share of their length, or of the depth.
_STRAIGHT = 0.1
# A body stands still if this share of its points is seen from beside that line.
_PROVEN_SHARE = 0.15
# So many points show the ground around a body.
_AROUND = 48
# With fewer points, a body must have ground on all sides: the mean direction to that must be short.
_FEW_POINTS, _ONE_SIDED = 10, 0.7
# A deep body lies below all ground within this share of the depth. It is buried if this share of it has a roof.
_REACH, _ROOFED_SHARE = 0.3, 0.15
# Rays with a smaller descent may reach below a roof from the side, as they do below a table.
_STEEP_DESCENT = 0.5**0.5
# A sunk body has so many points, and this share of them is seen through the ground.
_FEWEST_SUNK, _SUNK_SHARE = 3, 0.3
# In half the size of the box around the points that a photo shows.
_WITHIN_VIEW = 0.9
# A photo within this share of the depth from its best one should show a body. So many must fail to.
_NEAR_PHOTO, _LEAST_ABSENCES = 0.5, 2.0


@dataclass(frozen=True, slots=True)
class MovingPoints:
    """One row for each of m points."""

    is_refuted: Bools
    off_ground_m: Floats  # The distance of an unproven point from the ground; else 0


def find_moving_points(seen: SeenPoints, bodies: Bodies, roof_m: Floats, is_ground: Bools) -> MovingPoints:
    """`roof_m` (m,) is from `find_roofs`. `is_ground` (m,) are the sound points of large bodies."""
    below_floor_m = _measure_floor(seen, bodies, is_ground) - seen.xyz[:, 2]
    is_deep = bodies.is_small & (bodies.mean(below_floor_m > GAP * bodies.range_m) > 0.5)
    off_ground_m = _measure_unproven(seen, bodies, is_ground, is_deep)
    is_suspect = (off_ground_m > 0.0) & (bodies.width_m > _NARROWEST_M)[bodies.body]
    is_absent = bodies.mean(_count_absences(seen, bodies, np.flatnonzero(is_suspect))) >= _LEAST_ABSENCES
    is_sunk = bodies.mean(_is_seen_through_ground(seen, bodies, is_ground)) >= _SUNK_SHARE
    is_buried = is_deep & (bodies.mean(np.isfinite(roof_m)) >= _ROOFED_SHARE)
    is_buried &= _measure_descent(seen, bodies) > _STEEP_DESCENT
    return MovingPoints((is_absent | is_sunk | is_buried)[bodies.body], off_ground_m)


def _measure_descent(seen: SeenPoints, bodies: Bodies) -> Floats:
    """(b,) the sine of the angle by which the rays to each body go down."""
    return bodies.mean((seen.centres[seen.ref, 2] - seen.xyz[:, 2]) / bodies.range_m)


def _measure_floor(seen: SeenPoints, bodies: Bodies, is_ground: Bools) -> Floats:
    """(m,) the height of the lowest ground within reach of each point; -inf without any."""
    n_cells = 3
    cell_m = _REACH * np.median(bodies.range_m) / n_cells
    cell = ((seen.xyz[:, :2] - seen.xyz[:, :2].min(axis=0)) // cell_m).astype(np.int64)
    floor_m = np.full(cell.max(axis=0) + 1, np.inf)
    np.minimum.at(floor_m, tuple(cell[is_ground].T), seen.xyz[is_ground, 2])
    floor_m = minimum_filter(floor_m, 2 * n_cells + 1)[tuple(cell.T)]
    return np.where(np.isinf(floor_m), -np.inf, floor_m)


def _measure_unproven(seen: SeenPoints, bodies: Bodies, is_ground: Bools, is_deep: Bools) -> Floats:
    """(m,) the distance from the ground of narrow bodies that one line sees, if they are deep or clear of it."""
    is_open = bodies.is_small & (bodies.width_m < _WIDEST_M)
    is_open &= _measure_descent(seen, bodies) > _LEAST_DESCENT
    is_open &= bodies.mean(_is_seen_from_beside(seen, is_open[bodies.body])) < _PROVEN_SHARE
    rows = np.flatnonzero(is_open[bodies.body])
    ground = np.flatnonzero(is_ground)
    rise_m, relief_m, smooth_share, east, north = np.zeros((5, len(seen.xyz)))
    if len(ground) <= _AROUND or not len(rows):
        return rise_m
    near = ground[cKDTree(seen.xyz[ground, :2], balanced_tree=False).query(seen.xyz[rows, :2], _AROUND)[1]]
    steps_m = seen.xyz[near] - seen.xyz[rows, None]
    low_m, middle_m, high_m = np.percentile(steps_m[..., 2], [10, 50, 90], axis=1)
    rise_m[rows] = -middle_m
    relief_m[rows] = high_m - low_m
    smooth_share[rows] = bodies.is_smooth[near].mean(axis=1)
    directions = steps_m[..., :2] / (np.linalg.norm(steps_m[..., :2], axis=2, keepdims=True) + 1e-9)
    east[rows], north[rows] = directions.mean(axis=1).T

    least_rise_m = np.maximum(GAP * bodies.mean(bodies.range_m), 2.0 * bodies.mean(relief_m))
    is_clear = (np.abs(bodies.mean(rise_m)) > least_rise_m) & (bodies.mean(smooth_share) > 0.5)
    is_many = bodies.size >= _FEW_POINTS
    is_surrounded = np.hypot(bodies.mean(east), bodies.mean(north)) < _ONE_SIDED
    is_pole = (bodies.mean(seen.is_on_pole) > 0.5) & (bodies.mean(rise_m) > 0.0)
    is_unproven = (is_clear & ~is_pole & (is_many | is_surrounded)) | (is_deep & is_many)
    return np.asarray(np.where(rise_m < 0.0, _VEHICLE_M - rise_m, rise_m) * is_unproven[bodies.body])


def _is_seen_from_beside(seen: SeenPoints, is_wanted: Bools) -> Bools:
    """(m,) whether the photos of a wanted point are not on one line."""
    found = np.zeros(len(seen.xyz), np.bool_)
    if not len(rows := np.flatnonzero(is_wanted[seen.point])):
        return found
    points, group = np.unique(seen.point[rows], return_inverse=True)
    centres = seen.centres[seen.photo[rows]]
    centred = centres - (sum_by_group(centres, group) / np.bincount(group)[:, None])[group]
    _, across, along = np.linalg.eigvalsh(sum_by_group(centred[:, :, None] * centred[:, None], group)).T
    found[points] = across > _STRAIGHT**2 * along
    return found


def _is_seen_through_ground(seen: SeenPoints, bodies: Bodies, is_ground: Bools) -> Bools:
    """(m,) the points of small bodies whose rays pass smooth ground. Below a bridge, they pass beside it."""
    found = np.zeros(len(seen.xyz), np.bool_)
    rows = np.flatnonzero((bodies.is_small & (bodies.size >= _FEWEST_SUNK))[bodies.body])
    is_uneven = ~(is_ground & bodies.is_smooth)
    is_below = np.isfinite(find_roofs(seen, bodies, rows, is_uneven))
    is_tested = np.isin(bodies.body, bodies.body[rows[is_below]], kind="table")
    for photo, sights in rows_by_group(seen.photo).items():
        shown = seen.point[sights]
        if len(ends := shown[is_tested[shown]]):
            # What a photo measures itself may have holes, as a fence or a crown has.
            is_ignored = is_uneven.copy()
            is_ignored[shown] = True
            found[ends] |= find_hidden(seen, bodies, ends, photo, is_ignored)
    return found


def _count_absences(seen: SeenPoints, bodies: Bodies, suspects: Ints) -> Floats:
    """(m,) the photos beside the line of a suspect that have a free view of it, and show nothing of its body."""
    absences = np.zeros(len(seen.xyz))
    line = _find_lines(seen, suspects)
    for photo, rows in rows_by_group(seen.photo).items():
        shown = seen.point[rows]
        step = (seen.centres[photo] - seen.centres[seen.ref[suspects]]) / bodies.range_m[suspects, None]
        is_due = np.linalg.norm(np.cross(step, line), axis=1) > _STRAIGHT
        is_due &= np.linalg.norm(step, axis=1) < _NEAR_PHOTO
        is_due &= ~np.isin(bodies.body[suspects], bodies.body[shown], kind="table")
        if len(due := suspects[is_due]):
            due = due[_are_within_view(seen, photo, shown, due)]
            absences[due] += ~find_hidden(seen, bodies, due, photo)
    return absences


def _find_lines(seen: SeenPoints, points: Ints) -> Floats:
    """(n, 3) unit vectors from the best photo of some points to another one of theirs."""
    other = seen.ref.copy()
    is_other = seen.photo != seen.ref[seen.point]
    other[seen.point[is_other]] = seen.photo[is_other]
    line = seen.centres[other[points]] - seen.centres[seen.ref[points]]
    return np.asarray(line / (np.linalg.norm(line, axis=1, keepdims=True) + 1e-9))


def _are_within_view(seen: SeenPoints, photo: int, shown: Ints, points: Ints) -> Bools:
    """(n,) whether some points (n,) lie well inside the box of those that a photo shows."""
    rotation = seen.rotations[photo]
    in_cam = rotation.T @ (seen.xyz.take(np.append(points, shown), 0) - seen.centres[photo]).T
    places, of_shown = np.split(in_cam[:2] / np.where(in_cam[2] > 0.0, in_cam[2], 1.0), [len(points)], axis=1)
    low = of_shown.min(axis=1, keepdims=True)
    high = of_shown.max(axis=1, keepdims=True)
    is_inside = np.abs(2.0 * places - low - high) < _WITHIN_VIEW * (high - low)
    return np.asarray(is_inside.all(axis=0) & (in_cam[2, : len(points)] > 0.0))

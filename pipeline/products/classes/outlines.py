"""Straightens the outline of a roof, which is traced in cells.

Douglas and Peucker's method splits it into walls. Each wall is turned to an axis of the building if it then still
fits its cells, and neighbouring walls meet in a corner.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.products.classes.options import ClassOptions

# The axes are searched in steps of half a degree, and a wall votes for those within about four degrees.
_AXES_RAD = np.radians(np.arange(0.0, 90.0, 0.5))
_VOTE_SHARPNESS = 12.0
# The RMS distance of a straight wall from its line, as a share of the tolerance.
_STRAIGHT_SHARE = 0.33
# Walls at a smaller angle do not meet in a corner, but in a step.
_LEAST_CORNER_SINE = 0.25


@dataclass(frozen=True, slots=True)
class _Wall:
    """A stretch of an outline, with the direction of its line."""

    points: Floats  # (n, 2) evenly spaced
    direction: Floats  # (2,) of length 1

    @classmethod
    def fit(cls, points: Floats) -> _Wall:
        centred = points - points.mean(axis=0)
        direction = np.linalg.eigh(centred.T @ centred)[1][:, 1]
        return cls(points, direction if direction @ (points[-1] - points[0]) >= 0.0 else -direction)

    @property
    def normal(self) -> Floats:
        return np.array([-self.direction[1], self.direction[0]])

    @property
    def offset(self) -> float:
        """Of its line along the normal. The median ignores a rounded corner."""
        return float(np.median(self.points @ self.normal))

    @property
    def length(self) -> float:
        return float(np.ptp(self.points @ self.direction))

    @property
    def angle_rad(self) -> float:
        return float(np.arctan2(self.direction[1], self.direction[0]))

    def project(self, point: Floats) -> Floats:
        return point + (self.offset - point @ self.normal) * self.normal


def straighten_outline(traced: shapely.Polygon, cell_m: float, options: ClassOptions) -> shapely.Polygon:
    """An outline in metres, with straight walls. Small holes are closed."""
    tolerance_m = max(options.wall_tolerance_m, 1.5 * cell_m)
    holes = [ring for ring in traced.interiors if shapely.Polygon(ring).area > options.least_building_m2]
    rings = [_split_walls(ring, cell_m, tolerance_m) for ring in (traced.exterior, *holes)]
    axis_rad = _find_axis([wall for walls in rings for wall in walls])
    shell, *yards = (_close_ring(_square_walls(walls, axis_rad, tolerance_m), tolerance_m) for walls in rings)
    parts = shapely.get_parts(shell.difference(shapely.union_all(yards)))
    straight = max(parts, key=shapely.area, default=shapely.Polygon())
    # A ragged outline may have no walls to speak of.
    if straight.symmetric_difference(traced).area > tolerance_m * traced.length or straight.area < 0.5 * traced.area:
        return shapely.Polygon(traced.exterior, holes).simplify(tolerance_m)
    return straight


def _split_walls(ring: shapely.LinearRing, cell_m: float, tolerance_m: float) -> list[_Wall]:
    count = max(round(2.0 * ring.length / cell_m), 8)
    points = shapely.get_coordinates(shapely.line_interpolate_point(ring, np.arange(count) / count, normalized=True))
    single = points.astype(np.float32)
    corners = cv2.approxPolyDP(single, tolerance_m, closed=True)[:, 0]
    starts = np.unique([np.argmin(np.abs(single - corner).sum(axis=1)) for corner in corners])
    ends = np.append(starts[1:], starts[0] + count)
    walls = [_Wall.fit(points[np.arange(start, end + 1) % count]) for start, end in zip(starts, ends, strict=True)]
    # A single dent splits a wall, and its short parts have chance directions.
    return _join_walls(walls, _fit_both, _STRAIGHT_SHARE * tolerance_m)


def _join_walls(walls: list[_Wall], join: Callable[[_Wall, _Wall], tuple[float, _Wall]], most_m: float) -> list[_Wall]:
    """Joins neighbours, the best first. `join` gives their residual, and the wall that replaces them."""
    walls = list(walls)
    joins = [join(walls[number - 1], wall) for number, wall in enumerate(walls)]
    while len(walls) > 4:
        number = int(np.argmin([residual_m for residual_m, _ in joins]))
        if joins[number][0] > most_m:
            break
        walls[number - 1] = joins[number][1]
        del walls[number], joins[number]
        for changed in ((number - 1) % len(walls), number % len(walls)):
            joins[changed] = join(walls[changed - 1], walls[changed])
    return walls


def _fit_both(one: _Wall, other: _Wall) -> tuple[float, _Wall]:
    """The RMS distance of two walls from one line."""
    both = _Wall.fit(np.concatenate([one.points, other.points]))
    return float(np.std(both.points @ both.normal)), both


def _find_axis(walls: list[_Wall]) -> float:
    """The angle to which most of the length of the walls is parallel or square."""
    angles = np.array([wall.angle_rad for wall in walls])
    # The direction of a long wall is much better known.
    weights = np.array([wall.length for wall in walls]) ** 2
    votes = weights * np.exp(_VOTE_SHARPNESS * (np.cos(4.0 * (angles - _AXES_RAD[:, None])) - 1.0))
    best = votes[np.argmax(votes.sum(axis=1))]
    return float(np.angle(best @ np.exp(4j * angles)) / 4.0)


def _square_walls(walls: list[_Wall], axis_rad: float, tolerance_m: float) -> list[_Wall]:
    """Turns the walls to the axes, drops those that only cut a corner, and joins those on one line."""
    squared: list[_Wall] = []
    for wall in walls:
        angle = axis_rad + np.round((wall.angle_rad - axis_rad) / (0.5 * np.pi)) * 0.5 * np.pi
        across_m = wall.length * abs(np.sin(wall.angle_rad - angle))
        if across_m > 3.0 * tolerance_m:
            squared.append(wall)
        elif across_m < 0.5 * wall.length:
            squared.append(_Wall(wall.points, np.array([np.cos(angle), np.sin(angle)])))
    return _join_walls(squared, _close_step, tolerance_m)


def _close_step(one: _Wall, other: _Wall) -> tuple[float, _Wall]:
    """The distance between two walls of the same direction; else infinity."""
    step_m = abs(one.offset - other.offset) if one.direction @ other.direction > 1.0 - 1e-9 else np.inf
    return step_m, _Wall(np.concatenate([one.points, other.points]), one.direction)


def _close_ring(walls: list[_Wall], tolerance_m: float) -> shapely.Geometry:
    """The area within the walls; empty if they enclose none."""
    corners = []
    for before, wall in zip(walls[-1:] + walls[:-1], walls, strict=True):
        joint = 0.5 * (before.points[-1] + wall.points[0])
        normals = np.array([before.normal, wall.normal])
        if abs(np.linalg.det(normals)) > _LEAST_CORNER_SINE:
            corner = np.linalg.solve(normals, [before.offset, wall.offset])
            if np.linalg.norm(corner - joint) < 5.0 * tolerance_m:
                corners.append(corner)
                continue
        corners += [before.project(joint), wall.project(joint)]
    if len(corners) < 3:
        return shapely.Polygon()
    return shapely.Polygon(corners).buffer(0.0)

"""Solid shapes, and where rays hit them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, plain
from epitransfer.pipeline.example.render_kernels import TINY, fill_box_hits
from epitransfer.pipeline.example.surfaces import PLAIN, Material


def dot(a: Floats, b: Floats) -> Floats:
    """(n,) dot products of (n, 3) vectors, or of one (3,) vector with (n, 3) ones."""
    return a[..., 0] * b[..., 0] + a[..., 1] * b[..., 1] + a[..., 2] * b[..., 2]


def length(a: Floats) -> Floats:
    """(n,) lengths of (n, 3) vectors."""
    return np.sqrt(dot(a, a))


def squared_distance_to_line(p: Floats, origin: Floats, direction: Floats) -> Floats:
    """(n,) squared distance of a point to lines, times the squared length of the direction."""
    x, y, z = (p[i] - origin[..., i] for i in range(3))
    dx, dy, dz = direction[..., 0], direction[..., 1], direction[..., 2]
    return (y * dz - z * dy) ** 2 + (z * dx - x * dz) ** 2 + (x * dy - y * dx) ** 2


# Faces of a building: two across its length, two along it, and the roof. Poles have SIDE and TOP.
FRONT, BACK, RIGHT, LEFT, TOP = range(5)
SIDE = FRONT
_CORNERS: Floats = np.array([[x, y, z] for x in (-1, 1) for y in (-1, 1) for z in (-1, 1)], np.float64)


class FacePoints(NamedTuple):
    """Points on a face of a solid, laid flat."""

    u: Floats  # (n,) along the face, m
    v: Floats  # (n,) across it, m; on walls downwards from the top
    normal: Floats  # (3,) or (n, 3), ENU
    half_m: tuple[float, float] = (np.inf, np.inf)  # half the size of the face along u and v, from the origin


@dataclass(frozen=True, slots=True)
class Building:
    """An upright box."""

    east_m: float  # of the centre
    north_m: float  # of the centre
    half_length_m: float  # half the size along the heading
    half_width_m: float  # half the size across the heading
    heading_rad: float  # of the length, clockwise from north
    floor_m: float  # up of the lower face, below the ground
    roof_m: float  # up of the flat roof
    side: Material = PLAIN
    top: Material = PLAIN
    las_class: ClassVar[int] = 6

    @property
    def axes(self) -> Floats:
        """(3, 3) rows in ENU: along the heading, to its right, up."""
        s, c = np.sin(self.heading_rad), np.cos(self.heading_rad)
        return np.array([[s, c, 0.0], [c, -s, 0.0], [0.0, 0.0, 1.0]])

    @property
    def centre_in_enu_m(self) -> Floats:
        """(3,) centre of the box."""
        return np.array([self.east_m, self.north_m, 0.5 * (self.floor_m + self.roof_m)])

    @property
    def half_m(self) -> Floats:
        """(3,) half sizes along `axes`."""
        return np.array([self.half_length_m, self.half_width_m, 0.5 * (self.roof_m - self.floor_m)])

    @property
    def bounding_radius_m(self) -> float:
        """Radius of the ball around the centre that contains the box."""
        return float(np.linalg.norm(self.half_m))

    def corners(self) -> Floats:
        """(8, 3) ENU, m."""
        return self.centre_in_enu_m + (_CORNERS * self.half_m) @ self.axes

    def local_from_enu(self, p_in_enu_m: Floats) -> Floats:
        """(n, 3) points relative to the centre, on the building's axes, m."""
        return (self.axes @ (p_in_enu_m - self.centre_in_enu_m).T).T

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        """Where rays enter the box, or leave it from inside: (n,) multiples of the direction or inf, and (n,) faces."""
        distance, face = np.empty(len(directions)), np.zeros(len(directions), np.int64)
        rays = plain(origins).reshape(-1, 3), plain(directions)
        fill_box_hits(plain(self.centre_in_enu_m), self.axes, plain(self.half_m), *rays, distance, face)
        return distance, face

    def flatten(self, face: int, p_in_enu_m: Floats) -> FacePoints:
        """(n, 3) points on a face, laid flat."""
        local, axis = self.local_from_enu(p_in_enu_m), face // 2
        normal = self.axes[axis] * (1.0 if face % 2 == 0 else -1.0)
        if axis == 2:
            return FacePoints(local[:, 0], local[:, 1], normal, (self.half_length_m, self.half_width_m))
        half = self.half_m
        return FacePoints(local[:, 1 - axis], half[2] - local[:, 2], normal, (float(half[1 - axis]), np.inf))


class Room(Building):
    """A box seen from inside."""

    __slots__ = ()

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        """As `Building.cast`, for rays from inside."""
        o, d = self.local_from_enu(np.atleast_2d(origins)), directions @ self.axes.T
        d = np.where(d == 0.0, TINY, d)
        with np.errstate(over="ignore"):
            x, y, z = ((np.copysign(self.half_m, d) - o) / d).T
        distance = np.minimum(np.minimum(x, y), z)
        face = np.where(distance == x, FRONT + (d[:, 0] < 0.0), RIGHT + (d[:, 1] < 0.0))
        return distance, np.where(distance == z, TOP, face).astype(np.int64)


@dataclass(frozen=True, slots=True)
class Pole:
    """An upright cylinder."""

    east_m: float  # of the axis
    north_m: float  # of the axis
    radius_m: float  # of the cylinder
    floor_m: float  # up of the lower end, below the ground
    top_m: float  # up of the upper end
    side: Material = PLAIN
    top: Material = PLAIN
    las_class: ClassVar[int] = 64

    @property
    def centre_in_enu_m(self) -> Floats:
        """(3,) middle of the axis."""
        return np.array([self.east_m, self.north_m, 0.5 * (self.floor_m + self.top_m)])

    @property
    def bounding_radius_m(self) -> float:
        """Radius of the ball around the centre that contains the cylinder."""
        return float(np.hypot(self.radius_m, 0.5 * (self.top_m - self.floor_m)))

    def corners(self) -> Floats:
        """(8, 3) corners of its upright bounding box, ENU, m."""
        half = np.array([self.radius_m, self.radius_m, 0.5 * (self.top_m - self.floor_m)])
        return self.centre_in_enu_m + _CORNERS * half

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        """As `Building.cast`, for rays from outside; the face is SIDE or TOP."""
        o = np.atleast_2d(origins) - self.centre_in_enu_m
        half = 0.5 * (self.top_m - self.floor_m)
        ox, oy, oz, dx, dy = o[:, 0], o[:, 1], o[:, 2], directions[:, 0], directions[:, 1]
        dz = np.where(directions[:, 2] == 0.0, TINY, directions[:, 2])
        a = np.maximum(dx * dx + dy * dy, TINY)
        b = ox * dx + oy * dy
        # Squared distance of the ray to the axis; b^2 - a c would lose digits.
        room = self.radius_m**2 * a - (ox * dy - oy * dx) ** 2
        side = (-b - np.sqrt(np.maximum(room, 0.0))) / a
        on_side = (room >= 0.0) & (side > 0.0) & (np.abs(oz + side * dz) <= half)
        with np.errstate(over="ignore", invalid="ignore"):
            cap = (half - oz) / dz
            on_cap = (cap > 0.0) & ((ox + cap * dx) ** 2 + (oy + cap * dy) ** 2 <= self.radius_m**2)
        side, cap = np.where(on_side, side, np.inf), np.where(on_cap, cap, np.inf)
        nearest: Floats = np.minimum(side, cap)
        return nearest, np.where(cap < side, TOP, SIDE).astype(np.int64)

    def flatten(self, face: int, p_in_enu_m: Floats) -> FacePoints:
        """As `Building.flatten`."""
        x, y, _ = (p_in_enu_m - self.centre_in_enu_m).T
        if face == TOP:
            return FacePoints(x, y, np.array([0.0, 0.0, 1.0]))
        normal = np.stack([x, y, np.zeros_like(x)], axis=1) / self.radius_m
        return FacePoints(np.arctan2(x, y) * self.radius_m, self.top_m - p_in_enu_m[:, 2], normal)


Solid = Building | Pole

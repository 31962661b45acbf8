"""Describes places to fly over: ground, what stands on it, and light; and the village of the example."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from itertools import product

import numpy as np
from pyproj import Transformer

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, plain
from epitransfer.pipeline.example.render_kernels import BUNDLE, fill_ground_hits, fill_terrain, keep_nearer_hits
from epitransfer.pipeline.example.solids import Building, Pole, Solid, dot, length, squared_distance_to_line
from epitransfer.pipeline.example.surfaces import Cells, Material, Panels, octaves

# Rays longer than this end in the sky.
HORIZON_M = 3000.0
_BISECTION_STEPS = 60


@dataclass(frozen=True, slots=True)
class Hill:
    """A bell-shaped hill, or a hollow."""

    east_m: float  # of the centre
    north_m: float  # of the centre
    height_m: float  # at the centre; negative for a hollow
    width_m: float  # one sigma of the bell


@dataclass(frozen=True, slots=True)
class Terrain:
    """Gentle terrain: a plane at up = 0 with hills."""

    hills: tuple[Hill, ...]

    @property
    def highest_m(self) -> float:
        """Upper bound of |up|."""
        return sum(abs(hill.height_m) for hill in self.hills)

    def height_and_slope(self, east_m: Floats, north_m: Floats) -> tuple[Floats, Floats, Floats]:
        """Up (m) of the ground and its derivatives by east and north, each (...)."""
        found = np.empty((3, np.size(east_m)))
        fill_terrain(self._table(), plain(east_m).ravel(), plain(north_m).ravel(), *found)
        up, slope_x, slope_y = found.reshape(3, *np.shape(east_m))
        return up, slope_x, slope_y

    def _table(self) -> Floats:
        return plain([(hill.east_m, hill.north_m, hill.height_m, hill.width_m) for hill in self.hills]).reshape(-1, 4)

    def height(self, east_m: Floats | float, north_m: Floats | float) -> Floats:
        """Up (m) of the ground, (...), to the last digit."""
        up = np.zeros(np.shape(east_m))
        for hill in self.hills:
            x, y = east_m - hill.east_m, north_m - hill.north_m
            up += hill.height_m * np.exp((x * x + y * y) * (-0.5 / hill.width_m**2))
        return up

    def point(self, forward_right_m: tuple[float, float]) -> tuple[float, float, float]:
        """The point of the ground at a position forward and right of the flight's start, ENU, m."""
        east, north = enu_from_flight_axes(np.array(forward_right_m)).tolist()
        return east, north, float(self.height(east, north))

    def build(
        self,
        at_m: tuple[float, float],
        half_m: tuple[float, float],
        turn_deg: float,
        height_m: float,
        side: Material,
        top: Material,
    ) -> Building:
        """A building on the ground, `at_m` forward and right of the flight's start.

        `turn_deg` is the angle between its length and the flight's heading, `height_m` is above the highest ground at
        its corners.
        """
        east, north, _ = self.point(at_m)
        box = Building(east, north, *half_m, FLIGHT_HEADING_RAD + float(np.radians(turn_deg)), 0.0, 1.0, side, top)
        ground = self.height(*box.corners()[:, :2].T)
        return replace(box, floor_m=float(ground.min()) - FOOTING_M, roof_m=float(ground.max()) + height_m)

    def cast(self, origins: Floats, directions: Floats) -> Floats:
        """Where rays from above hit the ground: (n,) multiples of the direction, inf for the sky.

        The first hit is found for rays steeper than the slopes, as all rays from well above the terrain are.
        """
        out, late = np.empty(len(directions)), np.zeros(len(directions), np.bool_)
        rays = plain(origins).reshape(-1, 3), plain(directions)
        fill_ground_hits(self._table(), float(self.highest_m), HORIZON_M, *rays, np.empty((15, BUNDLE)), out, late)
        if late.any():
            out[late] = self._bisect(np.broadcast_to(origins, directions.shape)[late], directions[late])
        return out

    def _bisect(self, o: Floats, d: Floats) -> Floats:
        """For rays on which Newton's method does not converge."""
        low, high = np.maximum(o[:, 2] - self.highest_m, 0.0) / -d[:, 2], (o[:, 2] + self.highest_m) / -d[:, 2]
        for _ in range(_BISECTION_STEPS):
            middle = 0.5 * (low + high)
            p = o + middle[:, None] * d
            above = p[:, 2] > self.height(p[:, 0], p[:, 1])
            low, high = np.where(above, middle, low), np.where(above, high, middle)
        return 0.5 * (low + high)


# Grid convergence in UTM zone 17 is 1.6 deg. The ground is about 153 m above NAVD 88 and 120 m above the ellipsoid.
ORIGIN = EnuFrame(37.5, -78.3, 120.0)
UNDULATION_M = -33.0
FLIGHT_HEADING_RAD = np.radians(30.0)
FOOTING_M = 2.0
TO_SUN: Floats = np.array([0.45, -0.55, 0.78]) / np.linalg.norm([0.45, -0.55, 0.78])

# What a ray hits. Solids are numbered from 0, buildings first.
SKY, GROUND = -2, -1


@dataclass(frozen=True, slots=True)
class RayHits:
    """The first hits of rays."""

    distance: Floats  # (n,) multiples of the direction, inf for the sky; this is the depth if z = 1 in the camera frame
    object_id: Ints  # (n,) SKY, GROUND, or the number of the solid
    face: Ints  # (n,) face of the solid, else 0

    def keep_nearer(self, at: Ints | Bools | slice, number: int, distance: Floats, face: Ints) -> None:
        """Keeps a solid's hits where they are nearer than the hits so far."""
        rows = at if isinstance(at, np.ndarray) and at.dtype == np.int64 else np.arange(len(self.distance))[at]
        hits = self.distance, self.object_id, self.face
        keep_nearer_hits(plain(rows, np.int64), number, plain(distance), plain(face, np.int64), hits)


@dataclass(frozen=True, slots=True)
class GroundPatch:
    """A rectangle on the ground with another surface, on the axes of the flight."""

    forward_m: tuple[float, float]
    right_m: tuple[float, float]
    surface: Material
    turn_rad: float = 0.0  # angle of its texture
    soft_m: float = 0.0  # width of its edge


@dataclass(frozen=True, slots=True)
class Site:
    """A place to fly over, or a room to fly in."""

    frame: EnuFrame
    terrain: Terrain
    solids: tuple[Solid, ...]
    ground: Material
    areas: tuple[GroundPatch, ...]  # parts of the ground that look different, each above the ones before it
    control_in_enu_m: Floats  # (k, 3) centres of the painted control points
    seed: int  # seed of its shapes and textures
    to_light: Floats = field(default_factory=lambda: TO_SUN)  # (3,) unit vector to the sun or the lamps, ENU
    ambient: float = 0.46  # brightness in the shade; in full light it is 0.7 more
    mist: float = 0.0  # share of the sky's details that mist hides

    @classmethod
    def from_seed(cls, seed: int) -> Site:
        """The example's site: 16 buildings around two roads, and 10 poles."""
        rng = np.random.default_rng([seed, 0])
        middles = np.array(_HILLS_M)[:, :2] + rng.uniform(-12.0, 12.0, (len(_HILLS_M), 2))
        terrain = Terrain(
            tuple(
                Hill(float(east), float(north), height * float(rng.uniform(0.8, 1.2)), width)
                for (east, north), (_, _, height, width) in zip(enu_from_flight_axes(middles), _HILLS_M, strict=True)
            )
        )
        solids: list[Solid] = [
            _building(rng, terrain, (forward, right), number)
            for number, (forward, right) in enumerate(product(_ROWS_M, _COLUMNS_M))
        ]
        for number, at in enumerate(_POLES):
            east, north, ground = terrain.point(at)
            radius, height = float(rng.uniform(0.15, 0.3)), float(rng.uniform(6.0, 10.0))
            side = _STRIPED_POLE if number % 2 else _POLE
            solids.append(Pole(east, north, radius, ground - FOOTING_M, ground + height, side, _POLE))
        control = np.array([terrain.point(at) for at in _CONTROL_POINTS])
        return cls(ORIGIN, terrain, tuple(solids), _MEADOW, _ROADS, control, seed)

    def cast(self, origins: Floats, directions: Floats) -> RayHits:
        """The first hit of each ray from (3,) or (n, 3) origins above the ground and outside the solids, ENU m."""
        hits = self.cast_ground(origins, directions)
        origins = np.broadcast_to(np.asarray(origins, np.float64), directions.shape)
        size = dot(directions, directions)
        for number, solid in enumerate(self.solids):
            beside = squared_distance_to_line(solid.centre_in_enu_m, origins, directions)
            near = np.flatnonzero(beside <= solid.bounding_radius_m**2 * size)
            if len(near):
                hits.keep_nearer(near, number, *solid.cast(origins[near], directions[near]))
        return hits

    def cast_ground(self, origins: Floats, directions: Floats) -> RayHits:
        """Like `cast`, without the solids."""
        distance = self.terrain.cast(origins, directions)
        thing = np.where(np.isfinite(distance), GROUND, SKY)
        return RayHits(distance, thing, np.zeros(len(distance), np.int64))

    def is_visible(self, origins: Floats, p_in_enu_m: Floats, slack_m: float = 0.01) -> Bools:
        """Whether points on surfaces are visible from above the ground, (n,); rays may end `slack_m` early."""
        rays = p_in_enu_m - origins
        return (1.0 - self.cast(origins, rays).distance) * length(rays) < slack_m


def enu_from_flight_axes(forward_right_m: Floats) -> Floats:
    """East and north, (..., 2) m, of positions given forward and right of the flight's start, (..., 2) m."""
    s, c = np.sin(FLIGHT_HEADING_RAD), np.cos(FLIGHT_HEADING_RAD)
    return np.asarray(forward_right_m, np.float64) @ np.array([[s, c], [c, -s]])


# Positions are (forward, right) of the flight's start, m. Roads are at right 3..11 and forward 79..87.
_ROWS_M = (40.0, 66.0, 104.0, 136.0)
_COLUMNS_M = (-54.0, -21.0, 29.0, 61.0)
_POLES = ((30, -36), (52, 14), (55, -4), (76, -8), (77, 15), (90, 14), (90, -38), (91, 45), (120, 1), (120, 14))
# Forward, right, height and width. Heights are at most a sixteenth of the widths, so slopes stay below about 6 %.
_HILLS_M = (
    (30.0, -60.0, 2.6, 45.0),
    (105.0, 35.0, 3.0, 50.0),
    (60.0, 10.0, -1.4, 32.0),
    (150.0, -50.0, -2.4, 48.0),
    (15.0, 55.0, -1.0, 30.0),
)
_CONTROL_POINTS = ((53.0, -37.5), (53.0, 2.0), (60.0, 46.0), (75.0, -37.5), (92.0, 27.0), (95.0, -2.0))

FINE_M = octaves(0.05, 10)
_WALL_M = octaves(0.025, 9)
_MEADOW = Material((156.0, 130.0, 98.0), noise=((FINE_M, 0.10), ((6.0, 13.0, 28.0), 0.05)), spots=(92.0, 112.0, 62.0))
_ASPHALT = Material((112.0, 111.0, 114.0), noise=((FINE_M, 0.06),))
_ANY = (-np.inf, np.inf)
_ROADS = (
    GroundPatch(_ANY, (4.0, 10.0), _ASPHALT),
    GroundPatch((80.0, 86.0), _ANY, _ASPHALT),
    GroundPatch(_ANY, (6.92, 7.08), replace(_ASPHALT, cells=Cells((0.0, 6.0), joint_m=1.0, joint=0.95))),
    GroundPatch((82.92, 83.08), _ANY, replace(_ASPHALT, cells=Cells((6.0, 0.0), joint_m=1.0, joint=0.95))),
)
_WALLS = (
    *((186.0, 160.0, 130.0), (158.0, 96.0, 78.0), (198.0, 190.0, 176.0)),
    *((140.0, 142.0, 146.0), (176.0, 142.0, 96.0), (120.0, 128.0, 112.0)),
)
_ROOFS = ((120.0, 112.0, 106.0), (150.0, 88.0, 70.0), (96.0, 100.0, 108.0), (168.0, 162.0, 150.0))
_WINDOWS = Panels(
    size_m=(2.7, 3.0), smallest_m=(0.5, 0.8), largest_m=(0.8, 0.8), share=0.88, spread=0.3, frame_m=0.1,
    colours=((52.0, 62.0, 78.0), (178.0, 176.0, 171.0)),
)  # fmt: skip
_WALL = Material(
    (0.0, 0.0, 0.0), noise=((_WALL_M, 0.075),), cells=Cells((0.0, 3.0), joint_m=0.12, joint=0.25), panels=_WINDOWS
)
_HATCHES = Panels(
    size_m=(2.2, 2.2), smallest_m=(0.35, 0.35), largest_m=(0.75, 0.75), share=0.28, spread=0.5,
    colours=((110.0, 106.0, 102.0), (168.0, 166.0, 162.0)),
)  # fmt: skip
_ROOF = Material((0.0, 0.0, 0.0), noise=((_WALL_M, 0.08),), panels=_HATCHES, rim_m=0.3)
_POLE = Material((150.0, 140.0, 126.0), noise=((_WALL_M[:7], 0.12),))
_STRIPED_POLE = replace(_POLE, cells=Cells((0.0, 2.0), joint_m=0.5, joint=-0.4))


def _building(rng: np.random.Generator, terrain: Terrain, at_m: tuple[float, float], number: int) -> Building:
    turn = float(rng.uniform(-12.0, 12.0))
    at_m = (at_m[0] + float(rng.uniform(-1.5, 1.5)), at_m[1] + float(rng.uniform(-1.5, 1.5)))
    half_m = float(rng.uniform(4.0, 7.0)), float(rng.uniform(5.0, 9.0))
    height_m = 1.1 + 3.0 * int(rng.integers(1, 4)) + float(rng.uniform(0.0, 0.9))
    side = replace(_WALL, colour=_WALLS[number % len(_WALLS)])
    return terrain.build(at_m, half_m, turn, height_m, side, replace(_ROOF, colour=_ROOFS[number % len(_ROOFS)]))


HORIZONTAL_CRS = "EPSG:32617"
COMPOUND_CRS = "EPSG:32617+5703"


def navd88_height(ellipsoidal_m: Floats) -> Floats:
    """Converts ellipsoidal heights to heights above NAVD 88, with the site's constant undulation."""
    return ellipsoidal_m - UNDULATION_M


def grid_from_enu(frame: EnuFrame, p_in_enu_m: Floats) -> Floats:
    """Converts (n, 3) ENU points to easting, northing and NAVD 88 height, in `COMPOUND_CRS`."""
    latitude, longitude, height = frame.geodetic_from_enu(p_in_enu_m)
    project = Transformer.from_crs("EPSG:4326", HORIZONTAL_CRS, always_xy=True, allow_ballpark=False)
    easting, northing = project.transform(longitude, latitude)
    return np.column_stack([easting, northing, navd88_height(height)])

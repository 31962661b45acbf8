"""A flight over low texture, for the comparison of matchers: a lawn and a wide roof.

From 30 m, a short lawn shows little: its blades are millimetres wide and average out in pixels of 4 to 15 cm. What
remains is tufts, patches of growth and the mower's stripes, each of one to three grey values of 255. In squares of 60
pixels, one sigma is about 3.5 on the lawn and 4 to 5 on the roof, but 10 to 21 on the first flight's ground. Only the
strongest tufts look alike in the next photo, so there are few features, but some.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import ClassVar

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.example import SyntheticFlight
from epitransfer.pipeline.example.flight import ALL_ERRORS, simulate_trajectory
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.example.site import FOOTING_M, GroundPatch, Hill, Site, Terrain, enu_from_flight_axes
from epitransfer.pipeline.example.solids import SIDE, Building, FacePoints, Pole, Solid, dot, squared_distance_to_line
from epitransfer.pipeline.example.surfaces import Cells, Material, Panels

# About 600 m north of the first site, in the same UTM zone and at the same height.
LAWN_ORIGIN = EnuFrame(37.5055, -78.3, 120.0)
# Index of the hall among the solids; the objects on its roof follow.
HALL_INDEX = 0
# The lawn, (forward, right) of the flight's start, with rough meadow around it.
LAWN_M = ((-40.0, 124.0), (-44.0, 66.0))

# Positions along and across the hall, half size and height of the boxes on its roof: skylights and a cooler.
_ROOF_BOXES_M = (
    *(((along, across), (1.5, 0.7), 0.45) for along in (-27.0, 0.0, 27.0) for across in (-12.0, 12.0)),
    ((14.0, 3.0), (1.6, 1.1), 1.5),
)
_VENTS_M = ((-36.0, 4.0), (-12.0, -3.0), (33.0, -4.0))
# Forward, right and radius of the crown.
_TREES_M = (
    *((130.0, -40.0, 4.2), (134.0, -29.0, 3.4), (131.0, -17.0, 4.6), (136.0, -6.0, 3.0), (133.0, 62.0, 4.0)),
    *((118.0, -43.0, 3.6), (88.0, -46.0, 4.4), (56.0, -45.0, 3.2), (70.0, 63.0, 3.8), (104.0, 64.0, 4.4)),
)
_BUSHES_M = ((34.0, -41.0, 1.3), (33.6, -38.4, 1.0), (35.0, 1.6, 1.1))

_TUFTS_M, _PATCHES_M = (0.03, 0.06, 0.12, 0.24, 0.48), (1.9, 4.3, 11.0)
_GRASS = Material((88.0, 118.0, 60.0), noise=((_TUFTS_M, 0.032), (_PATCHES_M, 0.016)))
_ROUGH_GRASS = Material((104.0, 116.0, 68.0), noise=((_TUFTS_M, 0.058), (_PATCHES_M, 0.029)))
_SLABS = Material((150.0, 146.0, 138.0), cells=Cells((0.5, 0.5), joint_m=0.012, joint=-0.2))
# The mower drives at an angle to the flight, so that no stripe is parallel to a baseline.
_STRIPES = replace(_GRASS, cells=Cells((2.1, 0.0), spread=0.04, soft_m=0.3))
_LAWN_AREAS = (
    GroundPatch(*LAWN_M, _STRIPES, turn_rad=float(np.radians(28.0)), soft_m=0.5),
    GroundPatch((-np.inf, np.inf), (-37.4, -35.6), _SLABS),
)
_DIRT = (((0.06, 0.12, 0.24, 0.48), 0.021), ((1.7, 4.1, 9.0), 0.009))
_SHEETS = Material((164.0, 167.0, 170.0), noise=_DIRT, cells=Cells((0.6, 0.0), 0.025, -0.048, spread=0.01), rim_m=0.25)
_GATES = Panels(
    (21.0, 14.0), (2.0, 4.0), (2.0, 4.0), share=1.0, colours=((92.0, 104.0, 120.0), (92.0, 104.0, 120.0)), spread=0.0
)
_CLADDING = Material((150.0, 156.0, 160.0), noise=_DIRT, cells=Cells((0.33, 0.0), 0.04, -0.05), panels=_GATES)
_DOME, _KERB = Material((206.0, 212.0, 216.0), rim_m=0.12), Material((138.0, 140.0, 142.0))
_METAL, _BARK = Material((148.0, 150.0, 152.0)), Material((96.0, 84.0, 70.0))
_LEAVES = Material((78.0, 98.0, 56.0), noise=(((0.1, 0.2, 0.4, 0.8), 0.06),))


def lawn_site(seed: int) -> Site:
    """The second flight's site: nearly flat, without control points, with the hall as first solid."""
    rng = np.random.default_rng([seed, 0])
    # A low hill and a hollow; no slope exceeds 1 %.
    (a, b), (c, d) = enu_from_flight_axes(np.array([[60.0, -25.0], [20.0, 30.0]]) + rng.uniform(-8.0, 8.0, (2, 2)))
    terrain = Terrain((Hill(float(a), float(b), 0.5, 34.0), Hill(float(c), float(d), -0.35, 28.0)))
    hall = terrain.build((80.0, 27.0), (43.0, 23.0), 3.0, 7.4, _CLADDING, _SHEETS)
    solids: list[Solid] = [hall]
    for at, half, height in _ROOF_BOXES_M:
        place = _enu_from_hall(hall, at)
        solids.append(Building(*place, *half, hall.heading_rad, hall.roof_m - 1.0, hall.roof_m + height, _KERB, _DOME))
    solids += [
        Pole(*_enu_from_hall(hall, at), 0.25, hall.roof_m - 1.0, hall.roof_m + 0.9, _METAL, _METAL) for at in _VENTS_M
    ]
    for forward, right, radius in _TREES_M:
        east, north, ground = terrain.point((forward + rng.uniform(-1.0, 1.0), right + rng.uniform(-1.0, 1.0)))
        middle = ground + radius + float(rng.uniform(1.6, 2.6))
        solids.append(Pole(east, north, 0.22, ground - FOOTING_M, middle, _BARK))
        solids.append(Crown.at(east, north, middle, radius))
    for forward, right, radius in _BUSHES_M:
        east, north, ground = terrain.point((forward, right))
        solids.append(Crown.at(east, north, ground + 0.4 * radius, radius))
    return Site(LAWN_ORIGIN, terrain, tuple(solids), _ROUGH_GRASS, _LAWN_AREAS, np.empty((0, 3)), seed, mist=0.85)


def _enu_from_hall(hall: Building, at_m: tuple[float, float]) -> tuple[float, float]:
    """East and north of a position on the hall's axes."""
    east, north, _ = hall.centre_in_enu_m + np.array([*at_m, 0.0]) @ hall.axes
    return float(east), float(north)


class Crown(Pole):
    """A ball: the crown of a tree, or a bush."""

    __slots__ = ()
    las_class: ClassVar[int] = 5

    @classmethod
    def at(cls, east_m: float, north_m: float, up_m: float, radius_m: float) -> Crown:
        """A ball with this centre."""
        return cls(east_m, north_m, radius_m, up_m - radius_m, up_m + radius_m, _LEAVES)

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        """As `Building.cast`; the face is SIDE."""
        o = np.atleast_2d(origins) - self.centre_in_enu_m
        size = dot(directions, directions)
        # Squared distance of the ray to the centre; b^2 - a c would lose digits.
        room = self.radius_m**2 * size - squared_distance_to_line(np.zeros(3), o, directions)
        middle, half = -dot(o, directions) / size, np.sqrt(np.maximum(room, 0.0)) / size
        first = np.where(middle > half, middle - half, middle + half)
        hit = (room >= 0.0) & (first > 0.0)
        return np.where(hit, first, np.inf), np.full(len(first), SIDE, np.int64)

    def flatten(self, face: int, p_in_enu_m: Floats) -> FacePoints:
        """As `Building.flatten`; equal areas, least stretched at the top."""
        del face
        normal = (p_in_enu_m - self.centre_in_enu_m) / self.radius_m
        scale = self.radius_m * np.sqrt(2.0 / np.maximum(1.0 + normal[:, 2], 0.05))
        return FacePoints(scale * normal[:, 0], scale * normal[:, 1], normal)


def write_lawn(folder: Path, seed: int = 7, frames: int = 8, jobs: int = 1, camera: Camera = CAMERA) -> None:
    """Writes photos, LiDAR tiles and truth of a flight over the lawn."""
    site = lawn_site(seed)
    flown = simulate_trajectory(site.terrain, frames, seed)
    flight = SyntheticFlight.simulate(folder, site, camera, flown, ALL_ERRORS)
    flight.write_photos(jobs)
    flight.write_truth()

"""A rendered suburb in which each thing has its class: houses, trees in the wind, hedges, cars and vans.

Some roofs are green or plain, some trees have autumn colours, and some stand close to a house.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import shapely
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import FINE_M, ORIGIN, GroundPatch, Hill, Site, Terrain, enu_from_flight_axes
from epitransfer.pipeline.example.solids import SIDE, TOP, Building, FacePoints, dot
from epitransfer.pipeline.example.surfaces import Cells, Material, octaves
from tests.support.scenes.park import EXACT

CAMERA = Camera("pinhole", 1000, 750, 760.0, 760.0, 499.5, 374.5)
FLYING_M, PLOT_M, HALF_M = 55.0, 20.0, 40.0
_WIND_M = 0.04
_LAWN = Material((104.0, 128.0, 72.0), noise=((FINE_M, 0.10), ((6.0, 13.0), 0.05)), spots=(150.0, 132.0, 98.0))
_ROAD = Material((112.0, 111.0, 114.0), noise=((FINE_M, 0.06),))
_WALL = Material((190.0, 176.0, 156.0), noise=((octaves(0.025, 9), 0.07),))
_ROOFS = ((150.0, 84.0, 66.0), (96.0, 100.0, 108.0), (170.0, 164.0, 154.0), (70.0, 66.0, 64.0), (84.0, 122.0, 92.0))
_LEAVES = ((62.0, 98.0, 44.0), (84.0, 116.0, 52.0), (48.0, 72.0, 50.0), (96.0, 112.0, 60.0), (156.0, 104.0, 48.0))
_PAINTS = ((200.0, 200.0, 204.0), (150.0, 36.0, 32.0), (40.0, 60.0, 120.0), (50.0, 50.0, 52.0))


class Vehicle(Building):
    __slots__ = ()
    las_class = 1


@dataclass(frozen=True)
class House:
    """A box whose roof falls from a ridge along its length."""

    box: Building
    slope: float
    las_class = 6

    def __getattr__(self, name: str) -> object:
        return getattr(self.box, name)

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        start, ray = self.box.local_from_enu(np.atleast_2d(origins)), directions @ self.box.axes.T
        normals = np.array([[1, 0, 0], [-1, 0, 0], [0, 1, 0], [0, -1, 0], [0, self.slope, 1], [0, -self.slope, 1]])
        along = ray @ normals.T
        with np.errstate(all="ignore"):
            reach = (np.repeat(self.box.half_m, 2) - start @ normals.T) / along
        enter, leave = np.where(along < 0.0, reach, -np.inf), np.where(along >= 0.0, reach, np.inf)
        first = enter.max(axis=1)
        return np.where((first > 0.0) & (first < leave.min(axis=1)), first, np.inf), enter.argmax(axis=1).clip(max=TOP)

    def flatten(self, face: int, p_in_enu_m: Floats) -> FacePoints:
        flat = self.box.flatten(face, p_in_enu_m)
        if face != TOP:
            return flat
        normal = self.box.axes[2] + self.slope * np.sign(flat.v)[:, None] * self.box.axes[1]
        return flat._replace(normal=normal / np.hypot(1.0, self.slope))


@dataclass(frozen=True)
class Plant:
    """Boughs, each a ball."""

    centres: Floats  # (n, 3)
    radii: Floats  # (n,)
    side: Material
    las_class = 5

    @property
    def centre_in_enu_m(self) -> Floats:
        return self.centres.mean(axis=0)

    @property
    def bounding_radius_m(self) -> float:
        return float(np.max(np.linalg.norm(self.centres - self.centre_in_enu_m, axis=1) + self.radii))

    def corners(self) -> Floats:
        low, high = (self.centres - self.radii[:, None]).min(axis=0), (self.centres + self.radii[:, None]).max(axis=0)
        return np.array(list(product(*zip(low, high, strict=True))))

    def cast(self, origins: Floats, directions: Floats) -> tuple[Floats, Ints]:
        start, balls = np.atleast_2d(origins) - self.centre_in_enu_m, self.centres - self.centre_in_enu_m
        square = dot(directions, directions)[:, None]
        along = (directions @ balls.T - dot(start, directions)[:, None]) / square
        away = dot(start, start)[:, None] - 2.0 * start @ balls.T + dot(balls, balls) - self.radii**2
        with np.errstate(invalid="ignore"):
            hits = along - np.sqrt(along**2 - away / square)
        return np.where(hits > 0.0, hits, np.inf).min(axis=1), np.full(len(directions), SIDE)

    def flatten(self, _: int, p_in_enu_m: Floats) -> FacePoints:
        out = p_in_enu_m[:, None] - self.centres
        ball = np.argmin(np.abs(np.linalg.norm(out, axis=2) - self.radii), axis=1)
        own = out[np.arange(len(ball)), ball]
        return FacePoints(own[:, 0] + 3.0 * ball, own[:, 1] + own[:, 2], own / self.radii[ball, None])


def build_suburb(seed: int) -> Site:
    """Sixteen plots around a crossing."""
    rng = np.random.default_rng([seed, 7])
    terrain = Terrain(tuple(Hill(*rng.uniform(-40.0, 40.0, 2), rng.uniform(-2.5, 2.5), 40.0) for _ in range(3)))
    solids = []
    for number, plot in enumerate(rng.permutation(list(product((-33.0, -14.0, 14.0, 33.0), repeat=2)))):
        middle = enu_from_flight_axes(plot)
        if number < 10:
            solids += _build_house(rng, terrain, middle)
            solids.append(_grow(rng, terrain, middle + _at_angle(rng, 9.0), rng.uniform(2.0, 3.5), rng.uniform(1, 3)))
        else:
            for _ in range(3):
                place = middle + rng.uniform(-6.0, 6.0, 2)
                solids.append(_grow(rng, terrain, place, rng.uniform(2.5, 5.0), rng.uniform(1.5, 4.0)))
        solids.append(_grow(rng, terrain, middle + _at_angle(rng, 9.5), rng.uniform(0.8, 1.3), -0.7))
    for number, forward in enumerate(np.arange(-36.0, 37.0, 9.0)):
        half_m, height_m = ((3.0, 1.05), 2.5) if number % 4 == 0 else ((2.2, 0.9), 1.4)
        paint = Material(_PAINTS[number % len(_PAINTS)], noise=((FINE_M, 0.04),))
        box = terrain.build((forward, rng.choice([-2.0, 2.0])), half_m, 0.0, height_m, paint, paint)
        solids.append(Vehicle(*(getattr(box, name) for name in Building.__slots__)))
    roads = GroundPatch((-np.inf, np.inf), (-3.5, 3.5), _ROAD), GroundPatch((-3.5, 3.5), (-np.inf, np.inf), _ROAD)
    return Site(ORIGIN, terrain, tuple(solids), _LAWN, roads, np.zeros((0, 3)), seed)


def _at_angle(rng: np.random.Generator, distance_m: float) -> Floats:
    angle = rng.uniform(0.0, 2.0 * np.pi)
    return distance_m * np.array([np.cos(angle), np.sin(angle)])


def _build_house(rng: np.random.Generator, terrain: Terrain, middle: Floats) -> list[House]:
    """Every second one has a lower wing."""
    contrast = rng.choice([0.08, 0.05, 0.015], p=[0.5, 0.35, 0.15])
    tiles = Cells((0.0, 0.9), joint_m=0.05, joint=-2.0 * contrast)
    roof = Material(_ROOFS[rng.integers(len(_ROOFS))], noise=((octaves(0.025, 9), contrast),), cells=tiles)
    half_m, slope = rng.uniform((4.0, 3.0), (7.0, 5.0)), rng.choice([0.0, 0.4, 0.7, 1.0])
    ground_m, eaves_m = float(terrain.height(*middle)), rng.uniform(2.8, 8.0)
    ridge_m = ground_m + eaves_m + slope * half_m[1]
    main = Building(*middle, *half_m, rng.uniform(0.0, np.pi), ground_m - 2.0, ridge_m, _WALL, roof)
    if rng.random() < 0.5:
        return [House(main, slope)]
    east, north = middle + np.array([half_m[0] - 2.5, half_m[1] + 1.5]) @ main.axes[:2, :2]
    wing = replace(main, east_m=east, north_m=north, half_length_m=2.5, half_width_m=2.0, roof_m=ground_m + 2.8)
    return [House(main, slope), House(wing, 0.0)]


def _grow(rng: np.random.Generator, terrain: Terrain, place: Floats, radius_m: float, trunk_m: float) -> Plant:
    outwards = rng.normal(size=(int(12 * radius_m), 3))
    outwards[:, 2] = np.abs(outwards[:, 2]) - 0.4
    outwards *= rng.uniform(0.65, 0.85, (len(outwards), 1)) * radius_m / np.linalg.norm(outwards, axis=1)[:, None]
    middle = np.array([*place, float(terrain.height(*place)) + trunk_m + radius_m])
    radii = np.append(0.65 * radius_m, rng.uniform(0.15, 0.3, len(outwards)) * radius_m)
    leaves = Material(_LEAVES[rng.integers(len(_LEAVES))], noise=((octaves(0.1, 4), 0.16),))
    return Plant(middle + np.vstack([np.zeros(3), outwards]), radii, leaves)


def list_cameras(*, is_thin: bool = False) -> dict[str, Floats]:
    """The centre of each photo, by its name. A thin flight has 60 % of overlap, and the outer houses at its rim."""
    places = (
        product((-27.0, 0.0, 27.0), (-22.0, 0.0, 22.0)) if is_thin else product((-30.0, -10.0, 10.0, 30.0), repeat=2)
    )
    return {str(number): np.array([*at, FLYING_M]) for number, at in enumerate(places)}


def write_suburb(
    site: Site,
    folder: Path,
    *,
    is_thin: bool = False,
    centres: dict[str, Floats] | None = None,
    camera: Camera = CAMERA,
) -> list[object]:
    """Writes photos, poses and camera; returns the arguments of `run` for them."""
    (folder / "photos").mkdir(parents=True)
    rng, rows = np.random.default_rng(site.seed), ["image,x_m,y_m,z_m,qx,qy,qz,qw"]
    shader, rays = Shader.from_site(site), camera_rays(camera)
    for name, centre in (centres or list_cameras(is_thin=is_thin)).items():
        turn = Rotation.from_rotvec(rng.normal(0.0, 0.03, 3)) * Rotation.from_euler("x", np.pi)
        solids = tuple(
            replace(one, centres=one.centres + rng.normal(0.0, _WIND_M, one.centres.shape))
            if isinstance(one, Plant)
            else one
            for one in site.solids
        )
        renderer = Renderer(camera, rays, replace(shader, site=replace(site, solids=solids)))
        picture = add_sensor_noise(renderer.render(turn.as_matrix(), centre)[0], rng)
        cv2.imwrite(str(folder / "photos" / f"{name}.jpg"), picture[..., ::-1])
        rows.append(",".join(map(str, [f"{name}.jpg", *centre, *turn.as_quat()])))
    (folder / "poses.csv").write_text("\n".join(rows))
    lens = {key: getattr(camera, key) for key in ("width", "height", "fx", "fy", "cx", "cy")}
    (folder / "camera.yaml").write_text(json.dumps(lens))
    return name_inputs(folder)


def name_inputs(folder: Path) -> list[object]:
    files = "--photos", folder / "photos", "--logs", folder / "poses.csv", "--camera", folder / "camera.yaml"
    return [*files, *(word for one in EXACT for word in ("--set", one))]


def label_points(site: Site, table: pa.Table) -> Ints:
    """The true class of each point: that of the thing which its pixel shows. Plants below 2 m have class 4."""
    cameras = list_cameras()
    starts = np.array([cameras[name] for name in table["frame_id"].to_pylist()])
    rays = np.column_stack([table[axis].to_numpy() for axis in "xyz"]) - starts
    hits = site.cast(starts, rays)
    classes = np.array([*(one.las_class for one in site.solids), 2])[hits.object_id]
    x, y, z = (starts + hits.distance[:, None] * rays).T
    return np.where((classes == 5) & (z - site.terrain.height(x, y) < 2.0), 4, classes)


def list_plans(site: Site) -> list[shapely.Polygon]:
    """The true footprints."""
    plans = [shapely.MultiPoint(one.corners()[:, :2]).convex_hull for one in site.solids if isinstance(one, House)]
    return list(shapely.get_parts(shapely.union_all(plans)))

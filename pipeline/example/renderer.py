"""Renders photos and exact depth maps of a site."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints, Singles, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.render_kernels import fill_area_cover, fill_sights, put_colours
from epitransfer.pipeline.example.site import GROUND, SKY, RayHits, Site, enu_from_flight_axes
from epitransfer.pipeline.example.solids import TOP, Room, Solid, dot
from epitransfer.pipeline.example.surfaces import (
    NoiseTexture,
    blend,
    blend_into,
    edge_coverage,
    sample_bilinear,
    uniform,
)

# The camera of a small drone at reduced size, with an off-centre principal point and some distortion.
CAMERA = Camera("brown", 1600, 1200, 1121.3, 1119.8, 803.2, 595.1, (-0.03, 0.01, 0.0004, -0.0003, 0.0))
SENSOR_SIGMA = 2.0
# Pixels per step, so that the arrays stay in the processor's cache.
_BLOCK_PIXELS = 38_400
_NEAREST_M = 0.5
# Positions of the samples in a pixel on an outline, px.
_SAMPLES_PX = ((-0.375, -0.125), (0.125, -0.375), (0.375, 0.125), (-0.125, 0.375))

_DIRECT = 0.7
_HAZE_M = 2500.0
_HORIZON, _ZENITH, _FOREST = (214.0, 220.0, 226.0), (126.0, 164.0, 214.0), (112.0, 126.0, 112.0)
# The sine of the elevation over which mist fades.
_MIST_RISE = 0.06
_TARGET_M = 0.6
_SHADOW_CELLS = 850


@dataclass(frozen=True, slots=True)
class Shader:
    """Colours of a site."""

    site: Site
    noise: NoiseTexture
    shadow: Singles  # share of the direct light that reaches the ground, on a grid
    shadow_corner_m: Floats  # east and north of the grid's first cell
    shadow_step_m: float

    @classmethod
    def from_site(cls, site: Site) -> Shader:
        """The shader of a site, with its shadows."""
        corners = np.concatenate([np.zeros((1, 3)), *(solid.corners() for solid in site.solids)])[:, :2]
        low, high = corners.min(axis=0) - 20.0, corners.max(axis=0) + 20.0
        step_m = float(np.max(high - low)) / _SHADOW_CELLS
        x, y = (a.ravel() for a in np.meshgrid(*(low[:, None] + step_m * np.arange(_SHADOW_CELLS))))
        p = np.stack([x, y, site.terrain.height(x, y)], axis=1)
        lit, to_light = np.ones(len(p), np.float32), np.broadcast_to(site.to_light, p.shape)
        across_light = np.linalg.svd(site.to_light[None])[2][1:]
        u, v = across_light @ p.T
        for solid in site.solids:
            outline = solid.corners() @ across_light.T
            (u0, v0), (u1, v1) = outline.min(axis=0), outline.max(axis=0)
            near = np.flatnonzero((u >= u0) & (u <= u1) & (v >= v0) & (v <= v1))
            if len(near) and not isinstance(solid, Room):
                lit[near[np.isfinite(solid.cast(p[near], to_light[near])[0])]] = 0.0
        grid = lit.reshape(_SHADOW_CELLS, _SHADOW_CELLS)
        shadow = np.asarray(cv2.GaussianBlur(grid, (3, 3), 0.0, borderType=cv2.BORDER_REPLICATE), np.float32)
        return cls(site, NoiseTexture.from_seed(site.seed), shadow, low, step_m)

    def colours(self, origins: Floats, directions: Floats, hits: RayHits, pixel_rad: float) -> Singles:
        """Colours, (n, 3) RGB in 0..255, of pixels with (n, 3) rays in ENU and the angle `pixel_rad`."""
        out = np.empty((len(directions), 3), np.float32)
        rays = plain(origins).reshape(-1, 3), plain(directions), hits.distance
        # Small integers are sorted faster.
        surface = (8 * hits.object_id + hits.face).astype(np.int16)
        order = np.argsort(surface, kind="stable")
        surface = surface.take(order)
        for at in np.split(order, np.flatnonzero(surface[1:] != surface[:-1]) + 1):
            thing, face = (int(hits.object_id[at[0]]), int(hits.face[at[0]])) if len(at) else (SKY, 0)
            p, unit, range_m = np.empty((3, len(at))), np.empty((3, len(at))), np.empty(len(at))
            fill_sights(at, *rays, p, unit, range_m)
            if thing == SKY:
                colour = self._sky(unit.T, pixel_rad)
            else:
                seen = p.T, unit.T, (range_m * pixel_rad).astype(np.float32)
                colour = self._ground(*seen) if thing == GROUND else self._solid(thing, face, *seen)
                colour = blend(colour, _HORIZON, 1.0 - np.exp(range_m.astype(np.float32) / np.float32(-_HAZE_M)))
            put_colours(at, plain(colour.T, np.float32), out)
        return out

    def _sky(self, unit: Floats, pixel_rad: float) -> Singles:
        rise = unit[:, 2].astype(np.float32)
        bearing = np.arctan2(unit[:, 0], unit[:, 1])
        clouds = self.noise.sample_bands(
            unit[:, 0] / (rise + 0.12), unit[:, 1] / (rise + 0.12), np.full(len(rise), 0.02, np.float32), (1.0, 0.5), 50
        )
        colour = blend(uniform(_HORIZON, len(rise)), _ZENITH, np.clip(rise * 2.6, 0.0, 1.0))
        colour += (clouds * np.clip(rise * 40.0, 0.0, 5.0))[:, None]
        angle = np.full(len(rise), pixel_rad, np.float32)
        crowns = self.noise.sample_bands(bearing, np.zeros_like(bearing), angle, (0.005, 0.01, 0.04, 0.2), 53)
        leaves = self.noise.sample_bands(bearing, unit[:, 2], angle, (0.003, 0.006, 0.012), 57)
        trees = uniform(_FOREST, len(rise)) * (1.0 + 0.06 * leaves[:, None])
        colour = blend(colour, trees, edge_coverage(0.009 + 0.0022 * crowns - rise, angle))
        mist = self.site.mist * np.exp(np.maximum(rise, 0.0) / -_MIST_RISE)
        return blend(colour, _HORIZON, mist.astype(np.float32))

    def _ground(self, p: Floats, unit: Floats, footprint: Singles) -> Singles:
        x, y = p[:, 0], p[:, 1]
        _, slope_x, slope_y = self.site.terrain.height_and_slope(x, y)
        steep = 1.0 / np.sqrt(1.0 + slope_x**2 + slope_y**2)
        normal = np.stack([-slope_x * steep, -slope_y * steep, steep]).T
        footprint = _on_slope(footprint, -dot(normal, unit))
        colour = self.site.ground.paint(self.noise, (x, y), footprint)
        (forward_x, forward_y), (right_x, right_y) = enu_from_flight_axes(np.eye(2))
        forward, right = forward_x * x + forward_y * y, right_x * x + right_y * y
        rows, found = np.empty(len(x), np.int64), np.empty((3, len(x)))
        for area in self.site.areas:
            bounds = tuple(map(float, (*area.forward_m, *area.right_m)))
            if count := fill_area_cover(forward, right, bounds, float(area.soft_m), footprint, rows, found):
                at, (cover, ahead, aside) = rows[:count], found[:, :count]
                c, s = np.cos(area.turn_rad), np.sin(area.turn_rad)
                places = c * aside - s * ahead, s * aside + c * ahead
                blend_into(colour, at, area.surface.paint(self.noise, places, footprint[at]), cover)
        self._paint_control_points(colour, x, y, footprint)
        column, row = (
            (a - corner) / self.shadow_step_m for a, corner in zip((x, y), self.shadow_corner_m, strict=True)
        )
        sunlit = sample_bilinear(self.shadow, column.astype(np.float32), row.astype(np.float32))
        colour *= self._light(normal, sunlit)[:, None]
        return colour

    def _paint_control_points(self, colour: Singles, x: Floats, y: Floats, footprint: Singles) -> None:
        """Paints control points: two black and two white quarters that meet at the point, in a white ring."""
        reach_m = _TARGET_M + 0.3
        for east_m, north_m, _ in self.site.control_in_enu_m:
            near = np.flatnonzero((x > east_m - reach_m) & (x < east_m + reach_m))
            near = near[np.abs(y[near] - north_m) < reach_m]
            if len(near):
                fp, dx, dy = footprint[near], x[near] - east_m, y[near] - north_m
                radius = np.hypot(dx, dy)
                quarters = (2.0 * edge_coverage(dx, fp) - 1.0) * (2.0 * edge_coverage(dy, fp) - 1.0)
                grey = np.where(radius < 0.8 * _TARGET_M, 130.0 + 105.0 * quarters, 235.0).astype(np.float32)
                colour[near] = blend(colour[near], grey[:, None], edge_coverage(_TARGET_M - radius, fp))

    def _solid(self, number: int, face: int, p: Floats, unit: Floats, footprint: Singles) -> Singles:
        solid = self.site.solids[number]
        flat = solid.flatten(face, p)
        facing = dot(flat.normal, unit)
        # The inside of a room faces the other way.
        normal = -flat.normal if facing[0] > 0.0 else flat.normal
        surface = solid.top if face == TOP else solid.side
        places, salt = (flat.u, flat.v), 8 * number + face
        colour = surface.paint(self.noise, places, _on_slope(footprint, np.abs(facing)), flat.half_m, salt)
        return colour * np.reshape(self._light(normal, np.ones(1, np.float32)), (-1, 1))

    def _light(self, normal: Floats, lit: Singles) -> Singles:
        """Lambert's law with one light and a uniform sky."""
        direct = np.maximum(dot(self.site.to_light, normal), 0.0)
        return np.asarray(self.site.ambient + _DIRECT * direct * lit, np.float32)


def _on_slope(footprint: Singles, facing: Floats) -> Singles:
    """Size of a pixel on a slanted surface."""
    return (footprint / np.sqrt(np.maximum(facing, 0.02))).astype(np.float32)


def file_calibration(camera: Camera) -> Camera:
    """The camera as a manufacturer's calibration describes it: close, but not exact."""
    scale = camera.width / CAMERA.width
    wrong = zip(camera.distortion, (0.006, -0.004, 0.0002, -0.0001, 0.0), strict=True)
    return replace(
        camera, fx=1.004 * camera.fx, fy=1.004 * camera.fy, cx=camera.cx + 6.4 * scale, cy=camera.cy - 4.7 * scale,
        distortion=tuple(round(true + error, 9) for true, error in wrong),
    )  # fmt: skip


def camera_rays(camera: Camera) -> Floats:
    """(height, width, 3) rays of all pixels, RDF with z = 1."""
    columns = np.arange(camera.width, dtype=np.float64)
    out = np.empty((camera.height, camera.width, 3))
    for rows in _row_blocks(camera):
        u, v = np.meshgrid(columns, np.arange(rows.start, rows.stop, dtype=np.float64))
        out[rows] = camera.rays(np.stack([u, v], axis=-1))
    return out


@dataclass(frozen=True, slots=True)
class Renderer:
    """Renders a site with one camera; `rays` comes from `camera_rays`."""

    camera: Camera
    rays: Floats
    shader: Shader

    def render(
        self, rotation_enu_from_cam: Floats, centre_in_enu_m: Floats, row_motion_m: Floats | None = None
    ) -> tuple[Singles, Floats]:
        """Renders a picture without sensor noise, (height, width, 3) RGB in 0..255, and its depth, (height, width).

        The centre is that at the exposure of the middle row; `row_motion_m`, (3,) ENU, is how far the camera moves from
        one row to the next. Depth is z in the camera frame at the pixel centres, from the camera centre of the pixel's
        row, m; inf for the sky.
        """
        height, width = self.camera.height, self.camera.width
        picture, depth = np.empty((height, width, 3), np.float32), np.empty((height, width))
        surface = np.empty((height, width), np.int64)
        centres = np.broadcast_to(centre_in_enu_m, (height, 3))
        if row_motion_m is not None:
            centres = centres + (np.arange(height) - 0.5 * (height - 1))[:, None] * row_motion_m
        ends = centres[[0, -1]]
        windows = [self._bounding_window(solid, rotation_enu_from_cam, ends) for solid in self.shader.site.solids]
        pixel_rad = 1.0 / self.camera.focal_px
        for rows in _row_blocks(self.camera):
            directions = self.rays[rows].reshape(-1, 3) @ rotation_enu_from_cam.T
            origins = centre_in_enu_m if row_motion_m is None else _repeat_rows(centres[rows], width)
            hits = self._cast(rows, directions, origins, windows)
            picture[rows] = self.shader.colours(origins, directions, hits, pixel_rad).reshape(-1, width, 3)
            depth[rows] = hits.distance.reshape(-1, width)
            surface[rows] = (hits.object_id * 8 + hits.face).reshape(-1, width)
        self._antialias_edges(picture, surface, rotation_enu_from_cam, centres, windows)
        return picture, depth

    def _cast(self, rows: slice, directions: Floats, origins: Floats, windows: list[tuple[slice, slice]]) -> RayHits:
        """Like `Site.cast`, but casts each solid only inside its window of the image."""
        hits = self.shader.site.cast_ground(origins, directions)
        numbers = np.arange(len(directions)).reshape(-1, self.camera.width)
        for number, (v, u) in enumerate(windows):
            top, bottom = max(v.start, rows.start) - rows.start, min(v.stop, rows.stop) - rows.start
            at = numbers[max(top, 0) : max(bottom, 0), u].ravel()
            if len(at):
                near = origins if origins.ndim == 1 else origins.take(at, 0)
                hits.keep_nearer(at, number, *self.shader.site.solids[number].cast(near, directions.take(at, 0)))
        return hits

    def _bounding_window(self, solid: Solid, rotation: Floats, centres: Floats) -> tuple[slice, slice]:
        """Rows and columns that can show the solid from any of the (n, 3) camera centres."""
        corners = ((solid.corners() - centres[:, None]) @ rotation).reshape(-1, 3)
        nothing = slice(0, 0), slice(0, 0)
        everything = slice(0, self.camera.height), slice(0, self.camera.width)
        if np.all(corners[:, 2] < _NEAREST_M):
            return nothing
        if np.any(corners[:, 2] < _NEAREST_M):
            return everything
        # The corners' bounds on the undistorted image plane contain the solid; the distorted bounds do too.
        xy = corners[:, :2] / corners[:, 2:]
        low, high = xy.min(axis=0), xy.max(axis=0)
        share = np.linspace(0.0, 1.0, 33)[:, None]
        ring = [np.array([low, high])[[i, j], [0, 1]] for i, j in ((0, 0), (1, 0), (1, 1), (0, 1), (0, 0))]
        outline = np.concatenate([a + share * (b - a) for a, b in pairwise(ring)])
        pixels = self.camera.project(np.column_stack([outline, np.ones(len(outline))]))
        (u0, v0), (u1, v1) = np.floor(pixels.min(axis=0)) - 1.0, np.ceil(pixels.max(axis=0)) + 2.0
        return _clipped_slice(v0, v1, self.camera.height), _clipped_slice(u0, u1, self.camera.width)

    def _antialias_edges(
        self, picture: Singles, surface: Ints, rotation: Floats, centres: Floats, windows: list[tuple[slice, slice]]
    ) -> None:
        """Averages several samples in pixels next to another surface; `centres` are those of the rows."""
        v, u, samples = outline_samples(surface, self.rays)
        origins = centres[v]
        inside = [
            np.flatnonzero((v >= rows.start) & (v < rows.stop) & (u >= columns.start) & (u < columns.stop))
            for rows, columns in windows
        ]
        total = np.zeros((len(u), 3), np.float32)
        for rays in samples:
            directions = rays @ rotation.T
            hits = self.shader.site.cast_ground(origins, directions)
            for number, (solid, near) in enumerate(zip(self.shader.site.solids, inside, strict=True)):
                if len(near):
                    hits.keep_nearer(near, number, *solid.cast(origins.take(near, 0), directions.take(near, 0)))
            total += self.shader.colours(origins, directions, hits, 1.0 / self.camera.focal_px)
        picture[v, u] = total / np.float32(len(samples))


def outline_samples(surface: Ints, rays: Floats) -> tuple[Ints, Ints, list[Floats]]:
    """Rows and columns of the pixels next to another surface, and their rays, (n, 3) per sample."""
    edge = np.zeros(surface.shape, np.bool_)
    for a, b in ((np.s_[:, 1:], np.s_[:, :-1]), (np.s_[1:], np.s_[:-1])):
        differs = surface[a] != surface[b]
        edge[a] |= differs
        edge[b] |= differs
    v, u = np.divmod(np.flatnonzero(edge), surface.shape[1])
    # One-sided differences in the last row and column.
    u1, v1 = np.minimum(u, surface.shape[1] - 2), np.minimum(v, surface.shape[0] - 2)
    along_u, along_v = rays[v, u1 + 1] - rays[v, u1], rays[v1 + 1, u] - rays[v1, u]
    middle = rays[v, u]
    return v, u, [middle + du * along_u + dv * along_v for du, dv in _SAMPLES_PX]


def add_sensor_noise(picture: Singles, rng: np.random.Generator) -> Bytes:
    """Adds sensor noise to a picture, (height, width, 3) in 0..255, and rounds it."""
    # The same noise in all colours, because a sensor's colour interpolation leaves mostly grey noise.
    noise = rng.standard_normal(picture.shape[:2], np.float32) * np.float32(SENSOR_SIGMA)
    read = cv2.add(plain(picture, np.float32), cv2.merge([noise] * 3))
    # This also rounds, and limits to 255.
    return np.asarray(cv2.convertScaleAbs(np.maximum(read, 0.0, out=read)), np.uint8)


def compile_kernels() -> None:
    """Compiles the loops, or reads them from disk, by following one ray to a roof and one to a road."""
    site = Site.from_seed(0)
    noise = NoiseTexture(np.zeros((2, 2), np.float32), np.zeros((1, 2)), np.zeros((4, 1, 1), np.float32))
    shader = Shader(site, noise, np.ones((2, 2), np.float32), np.zeros(2), 1.0)
    above = np.array([site.solids[0].centre_in_enu_m, site.terrain.point((0.0, 7.0))]) + np.array([0.0, 0.0, 50.0])
    down = np.array([[0.0, 0.0, -1.0]] * 2)
    shader.colours(above, down, site.cast(above, down), 1e-3)


def _repeat_rows(rows: Floats, count: int) -> Floats:
    """As `np.repeat`, which is slow for short rows."""
    out = np.empty((len(rows), count, 3))
    for axis in range(3):
        out[:, :, axis] = rows[:, axis, None]
    return out.reshape(-1, 3)


def _row_blocks(camera: Camera) -> Iterator[slice]:
    rows = max(_BLOCK_PIXELS // camera.width, 1)
    return (slice(start, min(start + rows, camera.height)) for start in range(0, camera.height, rows))


def _clipped_slice(low: float, high: float, size: int) -> slice:
    return slice(int(np.clip(low, 0, size)), int(np.clip(high, 0, size)))

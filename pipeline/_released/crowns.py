"""The visual hull of crowns, as cc1d7ba had it. Today `rasters/unseen.py` finds them in the gaps of the depth maps."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields
from math import radians
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.work import Work
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Singles
from pipeline.rasters.grid import Grid, Relief
from pipeline.rasters.unseen import _UNMATCHED_SIGMA, DepthMap, _Depths, fill_crowns, find_eye_height, survey_gaps

LEAVES, PLAIN = -1.0, -2.0
"""What a pixel without a measured depth shows. NaN says nothing."""
LEVELS, BASE_LEVEL = 80, 8
"""The voxels of a column, and the one at the base."""
MARGIN_CELLS = CHECK_MARGIN_CELLS = 0
"""No column depends on another."""


@dataclass(frozen=True, slots=True)
class CrownOptions:
    """Only `passed_share` and `least_photos` have an effect, and only on single tiles."""

    leaf_contrast: float = 0.033
    least_depression_rad: float = radians(25.0)
    farthest_leaves: float = 1.5
    passed_share: float = 0.15
    ball_radii: tuple[int, ...] = (8, 5, 2)
    least_thickness: float = 0.4
    least_correlation: float = 0.15
    sure_correlation: float = 0.25
    overhang_share: float = 0.08
    flank_reach: int = 2
    least_photos: int = 2
    hidden_ground: bool = True


CROWN_OPTIONS = CrownOptions()


def search_gaps(grid: Grid, measured: AnyArray, maps: Sequence[DepthMap], work: Work) -> tuple[Singles, Singles]:
    """The lowest ray above each cell, and the height on which most maps agree, or NaN."""
    lowest_ray, agreed, *_ = survey_gaps(grid, measured, maps, work)
    return lowest_ray, agreed


def estimate_crowns(
    ground: Relief,
    maps: Sequence[DepthMap],
    unit_m: float,
    work: Work,
    options: CrownOptions = CROWN_OPTIONS,  # noqa: ARG001
) -> Singles:
    """Heights and sigmas (2, rows, columns) of the crowns, or NaN; in the unit of x and y, which is `unit_m` long."""
    if not maps:
        return np.full((2, *ground.grid.shape), np.nan, np.float32)
    (lowest_ray, _), failures = np.split(survey_gaps(ground.grid, ground.height, maps, work), [2])
    # The ground counts as measured where a ray ends on it.
    measured = np.where(lowest_ray < ground.height + 2.0 * ground.grid.cell, ground.height, np.nan)
    floor_m, measured_m, ray_m = np.float32(unit_m) * np.array([ground.height, measured, lowest_ray])
    eye_m = unit_m * find_eye_height(maps)
    return fill_crowns(ground.grid.cell * unit_m, eye_m, floor_m, measured_m, ray_m, failures) / np.float32(unit_m)


@dataclass(frozen=True, slots=True)
class Silhouette:
    """A small pinhole view of a photo, in a file. Its first layer has the depth in m, or LEAVES or NaN."""

    file: Path
    centre: Floats  # (3,) on the map
    matrix: Floats  # (3, 3) from the centre to the pixel times the depth; pixels count from the corner
    size: tuple[int, int]
    distance_m: float  # the median of the measured depths, or NaN

    def may_show(self, places: Floats) -> bool:
        """Whether any of some places (n, 3) lies in it."""
        return bool(np.isfinite(self.look_up(places)[1]).any())

    def look_up(self, places: Floats) -> tuple[Floats, Floats]:
        """The first layer (n,) at some places (n, 3), and their depths in m; both NaN outside."""
        u, v, depth = self.matrix @ (places - self.centre).T
        is_inside = (u > 0.0) & (v > 0.0) & (u < self.size[0] * depth) & (v < self.size[1] * depth)
        rows, columns = (np.array([v, u])[:, is_inside] / depth[is_inside]).astype(np.int64)
        kinds = np.full(len(places), np.nan)
        kinds[is_inside] = np.load(self.file, mmap_mode="r")[rows, columns, 0]
        return kinds, np.where(is_inside, depth, np.nan)


def store_silhouette(options: CrownOptions, job: tuple[DepthMap, Path]) -> Silhouette | None:  # noqa: ARG001
    """Writes the file from the depth map alone. Its second layer, the pattern of the leaves, is 0."""
    depth_map, file = job
    photo, depths = depth_map.photo.simplify(), _Depths.read(depth_map.path)
    kinds = np.where(depths.shares > _UNMATCHED_SIGMA, LEAVES, np.where(depths.is_fair, depths.depth_m, np.nan))
    camera = photo.camera.resize(*kinds.shape[::-1])
    calibration = np.array([[camera.fx, 0.0, camera.cx + 0.5], [0.0, camera.fy, camera.cy + 0.5], [0.0, 0.0, 1.0]])
    v, u = np.indices(kinds.shape) + 0.5
    pixels = camera.project(np.dstack([u, v, np.ones_like(u)]) @ np.linalg.inv(calibration).T)
    u, v = cv2.split(np.nan_to_num(pixels, nan=-2.0).astype(np.float32))
    kinds = cv2.remap(kinds.astype(np.float32), u, v, cv2.INTER_NEAREST, borderValue=(np.nan,))
    np.save(file, np.dstack([kinds, np.zeros_like(kinds)]))
    distance_m = float(np.median(kinds[kinds > 0.0])) if (kinds > 0.0).any() else np.nan
    return Silhouette(file, photo.centre, calibration @ photo.cam_from_map, (camera.width, camera.height), distance_m)


@dataclass(frozen=True, slots=True)
class HullColumns:
    """What the photos say of each column (rows, columns), in voxels above the base; NaN without a hull."""

    bottom: Singles
    top: Singles
    is_closed: Singles  # 1 if a photo looks through a voxel above it
    matched: Singles  # NaN, since no patterns are compared
    correlation: Singles  # likewise
    ceiling: Singles  # the voxel above the top

    @classmethod
    def create_layers(cls, shape: tuple[int, int]) -> Singles:
        """The arrays of columns without a hull."""
        return np.full((len(fields(cls)), *shape), np.nan, np.float32)


def carve_tile(
    options: CrownOptions,
    unit_m: float,
    distance_m: float,  # noqa: ARG001
    job: tuple[Grid, Singles, Sequence[Silhouette]],
) -> Singles:
    """The layers of `HullColumns`. The job has the tile, the heights of its base, and the photos that may show it."""
    grid, base, silhouettes = job
    layers = HullColumns.create_layers(grid.shape)
    hull = HullColumns(*layers)
    for level in range(LEVELS - BASE_LEVEL):
        leaves, passed = _count_votes(grid, base + level * grid.cell, silhouettes, unit_m)
        is_empty = passed > options.passed_share * (passed + leaves)
        is_solid = ~is_empty & (leaves >= options.least_photos)
        hull.bottom[is_solid & np.isnan(hull.bottom)] = level
        hull.top[is_solid] = level
        hull.ceiling[is_solid] = level + 1
        hull.is_closed[is_solid] = 0.0
        hull.is_closed[is_empty & np.isfinite(hull.top)] = 1.0
    return layers


def compile_kernels() -> None:
    """The hull has no compiled loop."""


@dataclass(frozen=True, slots=True)
class CrownTile:
    """A window of the voxel grid. Heights (rows, columns) have the unit of x and y."""

    grid: Grid
    floor: Singles  # the surface of the points
    base: Singles  # the ground below
    crown: Singles  # NaN where none stands
    is_matched: Bools
    silhouettes: Sequence[Silhouette]


def check_crowns(options: CrownOptions, unit_m: float, tile: CrownTile) -> Bools:
    """(rows, columns) the cells whose crown enough photos show as leaves."""
    leaves, _ = _count_votes(tile.grid, tile.crown, tile.silhouettes, unit_m)
    return np.asarray(np.isfinite(tile.crown) & (leaves >= options.least_photos))


def _count_votes(grid: Grid, height: AnyArray, silhouettes: Sequence[Silhouette], unit_m: float) -> AnyArray:
    """(2, rows, columns) how many photos show leaves at these heights, and how many look through them."""
    places = np.dstack([*np.meshgrid(*grid.centres()), height]).reshape(-1, 3)
    votes = np.zeros((2, len(places)))
    for photo in silhouettes:
        kinds, depths_m = photo.look_up(places)
        votes += kinds == LEAVES, kinds > depths_m + 2.0 * grid.cell * unit_m
    return votes.reshape(2, *grid.shape)

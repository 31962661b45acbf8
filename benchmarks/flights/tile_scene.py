"""The surface of a real LiDAR tile with a made-up texture, and the cameras that look at it, by ray marching.

The surface has no overhangs, so trees are solid and walls lean. Gaps and the land beyond the tile are filled with
smooth ground. The lens has no distortion and no rolling shutter.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numba
import numpy as np
from scipy import ndimage
from scipy.interpolate import LinearNDInterpolator
from scipy.spatial.transform import Rotation

WIDTH_PX, HEIGHT_PX = 640, 480
FARTHEST_M = 400.0
_CELL_M = 0.2
_MARGIN_M = 20.0
# The grid ends this far before the far margins, where the triangles end.
_CUT_M = 4
_SKY = (190, 210, 240)


@dataclass(frozen=True)
class TileScene:
    """The truth of a flight, in metres east, north and up. Its fields are the keys of `truth.npz`."""

    grid: np.ndarray  # heights, by east and north
    ceiling: np.ndarray  # the greatest of them within 2 m
    corner: np.ndarray  # of the grid
    local: str  # the CRS of east and north
    takeoff: float  # its height
    focal: float  # in pixels
    positions: list[np.ndarray]
    rotations: list[np.ndarray]  # enu_from_cam


def read_scene(flight: Path) -> TileScene:
    """The truth in the folder of a flight."""
    with np.load(flight / "truth.npz") as arrays:
        return TileScene(**{name: array if array.ndim else array.item() for name, array in arrays.items()})


def build_scene(returns: np.ndarray, local: str, focal_px: float) -> TileScene:
    """Triangles through first returns (n, 3), still without cameras. Take-off is on the ground near the origin."""
    corner = returns[:, :2].min(axis=0) - _MARGIN_M
    grid = _grid_heights(returns[:, :2] - corner, returns[:, 2])
    is_near = np.hypot(*returns.T[:2]) < 25
    takeoff_m = float(np.percentile(returns[is_near, 2], 20))
    return TileScene(grid, ndimage.maximum_filter(grid, 23), corner, local, takeoff_m, focal_px, [], [])


def _grid_heights(xy: np.ndarray, z: np.ndarray) -> np.ndarray:
    squares = tuple(xy.astype(int).T)
    extent_m = xy.max(axis=0) + _MARGIN_M
    top = np.full(extent_m.astype(int), -np.inf)
    np.maximum.at(top, squares, z)
    distance_m, nearest = ndimage.distance_transform_edt(np.isinf(top), return_indices=True)
    top = top[tuple(nearest)]
    # A pulse that slips through a crown would make a pit that no photo shows.
    canopy = ndimage.grey_erosion(ndimage.grey_closing(top, 3), 3)
    is_visible = z > canopy[squares] - 1.0
    ground = ndimage.gaussian_filter(ndimage.grey_opening(top, 25), 4)
    gaps = np.argwhere(distance_m[::3, ::3] > 3) * 3
    heights = np.append(z[is_visible], ground[tuple(gaps.T)])
    triangles = LinearNDInterpolator(np.vstack([xy[is_visible], gaps]), heights)
    axes = (np.arange(0, size - _CUT_M, _CELL_M) for size in top.shape)
    return triangles(*np.meshgrid(*axes, indexing="ij")).astype(np.float32)


def look(scene: TileScene, photo: int, u: np.ndarray, v: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The true points (n, 3) and depths of pixels of a photo. The sky has the depth 0."""
    rays_px = np.column_stack([u - (WIDTH_PX - 1) / 2, v - (HEIGHT_PX - 1) / 2, np.full(len(u), scene.focal)])
    rays = rays_px / scene.focal @ scene.rotations[photo].T
    start = scene.positions[photo]
    depths_m = _cast(scene.grid, scene.ceiling, start - np.append(scene.corner, 0.0), rays)
    return start + rays * depths_m[:, None], depths_m


def render(scene: TileScene, photo: int, texture: np.ndarray, height_m: float) -> np.ndarray:
    """The colours of a photo that is taken `height_m` above the ground. `texture` is white noise (64, 64, 64)."""
    v, u = np.indices((HEIGHT_PX, WIDTH_PX)).reshape(2, -1)
    points, depths_m = look(scene, photo, u, v)
    stretch = np.sqrt(np.maximum(depths_m / height_m, 1.0))
    pixel_m = np.where(depths_m > 0, depths_m / scene.focal * stretch, 99.0)
    texture_axes = Rotation.random(random_state=1).as_matrix()
    grey = 125 + 26 * _paint(points @ texture_axes, pixel_m, texture)
    colours = np.outer(grey, (1.0, 0.95, 0.85))
    colours[depths_m == 0] = _SKY
    return ndimage.gaussian_filter(colours.reshape(HEIGHT_PX, WIDTH_PX, 3), (0.5, 0.5, 0))


def is_smooth(scene: TileScene, points: np.ndarray) -> np.ndarray:
    """Whether the surface within 1 m of each point is a plane to 10 cm, and no steeper than 45 degrees."""
    steps_m = np.argwhere(np.ones((5, 5))) / 2.0 - 1.0
    cells = (points[:, None, :2] + steps_m - scene.corner) / _CELL_M
    heights = ndimage.map_coordinates(scene.grid, cells.T, order=1, mode="nearest").astype(float)
    design = np.column_stack([steps_m, np.ones(len(steps_m))])
    planes = np.linalg.pinv(design) @ heights
    roughness_m = (heights - design @ planes).std(axis=0)
    return (roughness_m < 0.1) & (np.hypot(*planes[:2]) < 1.0)


def is_on_tile(scene: TileScene, points: np.ndarray) -> np.ndarray:
    """Whether each point lies within the bounds of the returns, and not on the filled land around them."""
    from_corner_m = points[:, :2] - scene.corner
    size_m = np.array(scene.grid.shape) * _CELL_M + _CUT_M
    return np.all((from_corner_m > _MARGIN_M) & (from_corner_m < size_m - _MARGIN_M), axis=1)


@numba.njit(fastmath=True, cache=True)
def _cast(grid: np.ndarray, ceiling: np.ndarray, start: np.ndarray, rays: np.ndarray) -> np.ndarray:
    """Steps along each ray until it is below the surface, then bisects. `start` counts from the grid's corner."""
    depths = np.zeros(len(rays))
    top = grid.max()
    for n in range(len(rays)):
        dx, dy, dz = rays[n]
        horizontal = max(np.hypot(dx, dy), 1e-6)
        length = np.sqrt(dx * dx + dy * dy + dz * dz)
        least_step = min(_CELL_M / horizontal, 1.0 / length)
        depth = before = max((top - start[2]) / dz, 0.0) if dz < 0 else 0.0
        behind = 0.0
        while depth < FARTHEST_M and (not behind or behind - before > 0.002):
            u = min(max((start[0] + depth * dx) / _CELL_M, 0.0), grid.shape[0] - 1.001)
            v = min(max((start[1] + depth * dy) / _CELL_M, 0.0), grid.shape[1] - 1.001)
            z = start[2] + depth * dz
            i, j = int(u), int(v)
            a, b = u - i, v - j
            west = (1 - b) * grid[i, j] + b * grid[i, j + 1]
            east = (1 - b) * grid[i + 1, j] + b * grid[i + 1, j + 1]
            if z < (1 - a) * west + a * east:
                behind = depth
            elif dz >= 0 and z > top:
                break
            else:
                before = depth
            free_step = min((z - ceiling[i, j]) / max(-dz, 1e-6), 2.0 / horizontal)
            depth = (before + behind) / 2 if behind else depth + max(free_step, least_step)
        depths[n] = depth if behind else 0.0
    return depths


@numba.njit(fastmath=True, cache=True)
def _paint(points: np.ndarray, pixel_m: np.ndarray, texture: np.ndarray) -> np.ndarray:
    """Solid value noise, without the details that are smaller than a pixel."""
    shades = np.zeros(len(points))
    for n in range(len(points)):
        size_m = 7.0
        while size_m > max(pixel_m[n], 0.04):
            x = points[n, 0] / size_m + 1e5
            y = points[n, 1] / size_m + 1e5
            z = points[n, 2] / size_m + 1e5
            i, j, k = int(x), int(y), int(z)
            octave = 0.0
            for a in range(2):
                for b in range(2):
                    for c in range(2):
                        weight = abs((1 - a - x + i) * (1 - b - y + j) * (1 - c - z + k))
                        octave += weight * texture[(i + a) & 63, (j + b) & 63, (k + c) & 63]
            shades[n] += octave * min(size_m / pixel_m[n] - 1.0, 1.0)
            size_m /= 2.13
    return shades

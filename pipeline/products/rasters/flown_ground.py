"""The ground that a flight was meant to map, and how much of it has measured points.

It comes from all given photos, mapped or not, or from an area. So a lost strip lowers the share.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import shapely

from epitransfer.pipeline.core.flight import Flight, numpy_columns
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.core.workers.work import Map, map_items
from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import resample
from epitransfer.pipeline.products.rasters.ortho.views import find_rim_angle
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface

FLOWN_FILE = "flown.npz"
"""In the output of the stage `surface`."""
_VIEWS = 2
_PHOTO_SHARD = 4
# As for the site, flatter views only smear the ground.
_FLATTEST_RAD = math.radians(20.0)
_CELLS_PER_DISTANCE = 25
_LEAST_CELLS, _MOST_CELLS = 10_000, 1_000_000  # in the box of an area
_MOST_ALONG = 200  # from a camera to the end of its view; a wrong height must not fill the memory


@dataclass(frozen=True, slots=True)
class FlownGround:
    """Some square cells in the CRS of the points. A list of cells stays small even if photos lie far apart."""

    cell: float
    centres: Floats  # (n, 2)
    covered: Singles  # (n,) the share of each that lies on or between neighbouring points

    @classmethod
    def load(cls, path: Path) -> FlownGround:
        """What `save` wrote."""
        with np.load(path) as file:
            return cls(float(file["cell"]), file["centres"], file["covered"])

    def save(self, path: Path) -> None:
        """Writes an .npz file."""
        np.savez_compressed(path, cell=self.cell, centres=self.centres, covered=self.covered)


@dataclass(frozen=True, slots=True)
class _Sightings:
    """The cells in the frames of some photos."""

    centres: Floats  # (n, 2)
    framed: AnyArray  # (n,) the number of photos that contain each
    shown: AnyArray  # (n,) the same without those in which it is masked
    steepest_rad: Floats  # (n,) of these views, below the horizon


def pose_all_photos(mapped: Flight, frames: pa.Table) -> Flight:
    """The flight with a pose and a camera for each row of `frames` that has a position.

    A photo that was not adjusted keeps its logged pose, moved as the others were. It takes what it lacks from the
    nearest adjusted photo in the table.
    """
    names = frames.column("frame_id").to_pylist()
    centres = numpy_columns(frames, ("east_m", "north_m", "up_m"))
    quaternions = numpy_columns(frames, ("qw", "qx", "qy", "qz"))
    adjusted = np.flatnonzero([name in mapped.refined_poses for name in names])
    shift_m = np.median([mapped.refined_poses[names[row]].centre - centres[row] for row in adjusted], axis=0)
    poses = dict(mapped.refined_poses)
    cameras = dict(mapped.cameras)
    for row, name in enumerate(names):
        if name in poses or np.isnan(centres[row]).any():
            continue
        neighbour = names[adjusted[np.argmin(np.abs(adjusted - row))]]
        has_attitude = np.isfinite(quaternions[row]).all()
        rotation = rotation_from_quaternion(quaternions[row]) if has_attitude else poses[neighbour].rotation
        poses[name] = CameraPose(rotation, centres[row] + shift_m)
        cameras.setdefault(name, cameras[neighbour])
    return replace(mapped, refined_poses=poses, cameras=cameras)


def find_flown_ground(
    photos: Sequence[PlacedPhoto],
    surface: Surface,
    distance_m: float,
    range_m: float,
    area: shapely.Geometry | None,
    run: Map = map,
) -> FlownGround:
    """The ground that two photos see from above and within a range, or else an area; both without masked ground.

    `distance_m` is the usual distance of the scene.
    """
    unit_m = float(metres_per_unit(surface.points.crs)[0])
    cell = distance_m / unit_m / _CELLS_PER_DISTANCE
    seen = _count_sightings(photos, surface.relief, cell, range_m / unit_m, run)
    if area is None:
        is_seen = seen.shown >= _VIEWS
        rim_rad = find_rim_angle(seen.steepest_rad[is_seen]) if is_seen.any() else 0.0
        centres = seen.centres[is_seen & (seen.steepest_rad > rim_rad)]
    else:
        is_masked = (seen.framed >= _VIEWS) & (seen.shown < _VIEWS)
        masked = _number_cells(seen.centres[is_masked], cell)
        grid = _plan_grid(area, cell)
        centres = _list_centres(grid).reshape(-1, 2)
        centres = centres[shapely.contains_xy(area, centres) & ~np.isin(_number_cells(centres, cell), masked)]
        cell = grid.cell
    return FlownGround(cell, centres, _measure_cover(surface, centres, cell))


def _count_sightings(photos: Sequence[PlacedPhoto], relief: Relief, cell: float, reach: float, run: Map) -> _Sightings:
    views = map_items(run, partial(_look, relief, cell, reach), [(photo.simplify(),) for photo in photos], _PHOTO_SHARD)
    centres, is_shown, angles_rad = map(np.concatenate, zip(*views, strict=True))
    _, first, number = np.unique(_number_cells(centres, cell), return_index=True, return_inverse=True)
    steepest_rad = np.zeros(len(first))
    np.maximum.at(steepest_rad, number, angles_rad * is_shown)
    return _Sightings(centres[first], np.bincount(number), np.bincount(number, is_shown), steepest_rad)


def _look(relief: Relief, cell: float, reach: float, photo: PlacedPhoto) -> tuple[Floats, Bools, Floats]:
    """The cells (n, 2) in the frame of a photo, whether each is free of masks, and its angle below the horizon."""
    east, north, up = photo.centre
    drop = max(up - float(relief.height.min()), 0.0)
    radius = min(reach, drop / math.tan(_FLATTEST_RAD), _MOST_ALONG * cell)
    window = Grid.covering((east - radius, north - radius, east + radius, north + radius), cell)
    places = np.dstack([_list_centres(window), resample(relief.height, relief.grid, window)]).reshape(-1, 3)
    sights = places - photo.centre
    angles_rad = np.arctan2(-sights[:, 2], np.hypot(sights[:, 0], sights[:, 1]))
    rows = np.flatnonzero((angles_rad > _FLATTEST_RAD) & (np.linalg.norm(sights, axis=1) < reach))
    pixels = photo.project(places[rows])
    is_framed = photo.camera.contains(pixels)
    rows = rows[is_framed]
    return places[rows, :2], photo.inset(pixels[is_framed]) > 0.0, angles_rad[rows]


def _plan_grid(area: shapely.Geometry, cell: float) -> Grid:
    box_area = area.envelope.area
    return Grid.covering(area.bounds, float(np.clip(cell, *np.sqrt(box_area / np.array([_MOST_CELLS, _LEAST_CELLS])))))


def _list_centres(grid: Grid) -> Floats:
    return np.dstack(np.meshgrid(*grid.centres()))


def _number_cells(xy: Floats, cell: float) -> AnyArray:
    """(n,) one number for each cell of any grid with this edge."""
    column, row = np.floor(xy / cell).astype(np.int64).T
    return np.asarray((column << 32) + row)


def _measure_cover(surface: Surface, centres: Floats, cell: float) -> Singles:
    covered = np.zeros(len(centres), np.float32)
    width = max(round(cell / surface.grid.cell), 1)
    for tile in surface.list_tiles(surface.grid):
        numbers, is_inside = tile.cell_numbers(centres)
        if len(numbers):
            has_points = (surface.read(tile).sigma_gap_m == 0.0).astype(np.float32)
            covered[is_inside] = cv2.blur(has_points, (width, width)).ravel()[numbers]
    return covered

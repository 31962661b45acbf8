"""The surface of the whole map in coarse cells. It decides what no tile can: the outline, water, gaps and crowns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

import cv2
import numpy as np
import shapely
from scipy.ndimage import distance_transform_edt

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.free_space import Eyes, find_lowest_rays_m
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import (
    Layer,
    PointCells,
    average_cells,
    choose_surface_quality,
    disc,
    fill_gaps,
    fill_surface,
    find_outline,
    resample,
)
from epitransfer.pipeline.products.rasters.unseen import (
    DepthMap,
    fill_crowns,
    find_eye_height,
    find_patches,
    survey_gaps,
)
from epitransfer.pipeline.products.rasters.water import find_water_floor

# Its cells in distances between points, and their largest number.
_SPACINGS, _MOST_CELLS = 2.0, 2_000_000
_TILE_CELLS = 256
# Bays of the map with up to this radius belong to it, in cells.
BAY_CELLS = 8
# Depth maps fill parts of a gap with at least this radius, in cells.
_PATCH_CELLS = 3
# Below any point; infinity cannot be interpolated.
_NO_FLOOR_M = -1e9


@dataclass(frozen=True, slots=True)
class SurfaceOverview:
    """The whole map, without gaps; all arrays are (rows, columns)."""

    grid: Grid
    height_m: Singles  # of the lowest layer of points
    sigma_local_m: Singles
    sigma_common_m: Singles
    floor_m: Singles  # points below it are reflections
    inside: Singles  # 1 within the outline, else 0
    guess_m: Singles  # the height of cells without points, where depth maps agree on it; else NaN
    ray_m: Singles  # of the lowest ray that has passed above a cell; NaN if the photos are unknown
    crown_m: Singles | None = None  # the height of a crown that could not be matched; NaN where none stands
    sigma_crown_m: Singles | None = None

    def read_crowns(self, window: Grid) -> Singles:
        """The heights and sigmas (2, rows, columns) of the crowns on a finer grid, or NaN."""
        if self.crown_m is None or self.sigma_crown_m is None:
            return np.full((2, *window.shape), np.nan, np.float32)
        return np.array([resample(one, self.grid, window) for one in (self.crown_m, self.sigma_crown_m)])

    @staticmethod
    def plan_grid(points: PointDataset, spacing: float) -> Grid:
        """The cells for points with this usual distance."""
        area = np.prod(np.subtract(points.box[2:], points.box[:2]))
        return Grid.covering(points.box, max(_SPACINGS * spacing, float(np.sqrt(area / _MOST_CELLS))))

    def sample_heights(self, area: shapely.Geometry | None) -> Singles:
        """(n,) the heights in an area, m; those within the outline, if there are any."""
        wanted = cells_inside(self.grid, area, touching=True)
        known = wanted & (self.inside > 0.0)
        return self.height_m[known if known.any() else wanted]

    def measure_share(self, coarse: Grid) -> Singles:
        """The share of each cell of a coarser grid that lies within the outline."""
        width = max(round(coarse.cell / self.grid.cell), 1)
        return resample(cv2.blur(np.pad(self.inside, width), (width, width)), self.grid.padded(width), coarse)

    def touches(self, window: Grid) -> bool:
        """Whether a part of a window lies within the outline."""
        part = self.grid.overlap(Grid.covering(window.box, self.grid.cell).padded(1))
        return bool(self.inside[self.grid.slices(part)].any())


def build_overview(points: PointDataset, grid: Grid, maps: Sequence[DepthMap], eyes: Eyes, work: Work) -> Singles:
    """The layers of a `SurfaceOverview`."""
    layers: AnyArray = np.full((4, *grid.shape), np.nan, np.float32)
    tiles = [tile for tile in grid.tiles(_TILE_CELLS) if points.files_within(tile.padded(1).box)]
    found = work.map_each(partial(_lowest_layers, points), tiles, "outline of the surface")
    for tile, values in zip(tiles, found, strict=True):
        layers[:, *grid.slices(tile)] = values
    (lowest_m, *sigmas_m, worst_m), unit_m = layers, float(metres_per_unit(points.crs)[0])
    floor_m = np.maximum(find_water_floor(lowest_m, grid.cell * unit_m, is_dense=points.is_dense), _NO_FLOOR_M)
    measured_m = np.where(lowest_m > floor_m, lowest_m, np.nan)
    ray_m, agreed_m = np.full((2, *grid.shape), np.nan, np.float32)
    failures = np.zeros((3, *grid.shape), np.float32)
    if maps:
        heights, failures = np.split(survey_gaps(grid, measured_m / unit_m, maps, work), [2])
        ray_m, agreed_m = unit_m * heights
        agreed_m = _smooth_patches(np.where(agreed_m > floor_m, agreed_m, np.nan), measured_m)
    # A wood belongs to the map if two photos show it, even where it has no points.
    inside = find_outline(np.isfinite(lowest_m) | find_patches(failures[0] > 1.0, grid.cell * unit_m), BAY_CELLS)
    # The worst points would show as spikes. Beyond the outline, they still tell the orthophoto where the ground is.
    guess_m = np.fmin(agreed_m, np.where(cv2.dilate(inside.view(np.uint8), disc(1)), np.nan, worst_m))
    height_m, added_m = fill_surface(np.fmin(measured_m, guess_m), grid.cell * unit_m)
    eye_m = unit_m * find_eye_height(maps)
    crown_m, sigma_crown_m = fill_crowns(grid.cell * unit_m, eye_m, height_m, measured_m, ray_m, failures)
    local_m, common_m = (fill_gaps(layer)[0] for layer in sigmas_m)
    # A crown is no surer than the points from which it is estimated.
    sigma_crown_m = np.maximum(sigma_crown_m, local_m)
    if (is_crown := np.isfinite(crown_m)).any():
        known_m = np.fmin(measured_m, guess_m)
        is_point = known_m > crown_m - sigma_crown_m
        height_m, added_m = fill_surface(np.where(is_crown & ~is_point, crown_m, known_m), grid.cell * unit_m)
        added_m = np.fmax(added_m, sigma_crown_m)
    if eyes:
        ray_m = find_lowest_rays_m(points, eyes, grid, height_m, work)
    local_m = np.hypot(local_m, added_m)
    return np.array([height_m, local_m, common_m, floor_m, inside, guess_m, ray_m, crown_m, sigma_crown_m], np.float32)


def _smooth_patches(agreed_m: Singles, measured_m: Singles) -> Singles:
    """The heights on which depth maps agree, where they fill most of a part of a gap. Single cells agree by chance."""
    both, is_gap = np.fmin(measured_m, agreed_m), np.isnan(measured_m)
    most = cv2.medianBlur(np.isfinite(agreed_m).view(np.uint8), 5)
    # A narrow patch is the depth of a roof that has spilled over its edge.
    cores = cv2.erode(most, disc(_PATCH_CELLS)) > 0
    if not cores.any():
        return np.full_like(agreed_m, np.nan)
    patches = cv2.connectedComponents(cv2.dilate(most, disc(1)) & np.isfinite(agreed_m) | most)[1]
    is_patch = np.isin(patches, patches[cores])
    nearest = distance_transform_edt(np.isnan(both), return_distances=False, return_indices=True)
    return np.where(is_patch & is_gap, cv2.medianBlur(both[*nearest], 5), np.nan)


def _lowest_layers(points: PointDataset, grid: Grid) -> Floats:
    """The height of the usable points and its two sigmas, and the mean height of all sparse points."""
    units = metres_per_unit(points.crs)
    cells = PointCells.from_points(points, grid, Layer.LOWEST, grid.cell * units[0], choose_surface_quality(points))

    def parts() -> Iterator[tuple[Ints, Floats, Floats]]:
        for xyz in map(coordinates, () if points.is_dense else points.within(grid.box, ())):
            cell, inside = grid.cell_numbers(xyz)
            yield cell, np.ones(len(cell)), xyz[None, inside, 2] * units[2]

    return np.array([cells.height_m, cells.point_sigma_m, cells.sigma_common_m, average_cells(grid, parts(), 1)[2][0]])

"""The classes of a site: a raster of what covers the ground, in which each point looks its class up."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.core.points.class_codes import NO_CLASS, PointClass
from epitransfer.pipeline.core.points.colours import measure_greenness
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.cover import judge_cover
from epitransfer.pipeline.products.classes.features import CellFeatures
from epitransfer.pipeline.products.classes.options import CLASS_OPTIONS, ClassOptions
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import disc
from epitransfer.pipeline.products.rasters.ground import GROUND_M
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import TerrainModel, zeros_on_disk

_TILE_CELLS = 768
# A tile sees enough of a house on its edge to know it, in cells.
_MARGIN_CELLS = 48
_LAYERS = {
    "classes": np.uint8,
    "cover": np.uint8,
    "ceiling_m": np.float16,
    "height_m": np.float16,
    "is_leafy": np.bool_,
    "is_water": np.bool_,
}


@dataclass(frozen=True, slots=True)
class ClassMap:
    """The outputs of the stages `classes` and `terrain`. It holds no arrays, so workers get it at no cost.

    | layer       | holds for each cell                                           |
    |-------------|---------------------------------------------------------------|
    | `classes`   | the class that is seen from above, or `NO_CLASS`              |
    | `cover`     | the class of its points that are not on the ground            |
    | `ceiling_m` | the height above the terrain from which on a point is noise   |
    | `height_m`  | the height of the surface above the terrain                   |
    | `is_leafy`  | whether its green points are plants                           |
    | `is_water`  | whether the user has outlined it as water                     |
    """

    folder: Path
    terrain_folder: Path
    crs: CRS
    options: ClassOptions = CLASS_OPTIONS

    @property
    def grid(self) -> Grid:
        """The cells of all layers."""
        return Grid(*self._open("place").tolist(), *self._open("classes").shape)

    def open_terrain(self) -> TerrainModel:
        """The terrain that the classes stand on."""
        return TerrainModel.load(self.terrain_folder, self.crs)

    def read(self, window: Grid, layer: str = "classes") -> AnyArray:
        """A layer (rows, columns) at the middles of the cells of any grid; 0 outside the map."""
        grid = self.grid
        x, y = window.centres()
        rows = np.floor((grid.north - y) / grid.cell).astype(np.int64)
        columns = np.floor((x - grid.west) / grid.cell).astype(np.int64)
        has_row = (rows >= 0) & (rows < grid.rows)
        has_column = (columns >= 0) & (columns < grid.columns)
        values: AnyArray = np.zeros(window.shape, _LAYERS[layer])
        values[np.ix_(has_row, has_column)] = self._open(layer)[np.ix_(rows[has_row], columns[has_column])]
        return values

    def classify(self, table: pa.Table) -> tuple[AnyArray, Singles]:
        """The classes (n,) of points with x, y, z, quality, sigma_local_m and colours; and their heights in m."""
        options, grid, terrain = self.options, self.grid, self.open_terrain()
        xyz = coordinates(table)
        height_m = (xyz[:, 2] - terrain.sample(terrain.height, xyz)) * metres_per_unit(self.crs)[2]
        rows, columns = grid.locate(xyz)
        cell = rows.clip(0, grid.rows - 1).astype(np.int64), columns.clip(0, grid.columns - 1).astype(np.int64)
        cover = self._open("cover")[cell]
        is_green = measure_greenness(table) > options.least_greenness
        # In the classes of earlier versions, any green point is a plant.
        is_leafy = (
            self._open("is_leafy")[cell] if (self.folder / "is_leafy.npy").exists() else cover == PointClass.OTHER
        )
        cover[is_leafy & is_green] = PointClass.HIGH_VEGETATION
        classes = _grade_vegetation(cover, height_m, options)
        sigma_m = table.column("sigma_local_m").to_numpy()
        classes[height_m < _find_least_height(sigma_m, options)] = PointClass.OTHER
        depth_m = options.buried_sigmas * np.hypot(sigma_m, terrain.sample(terrain.sigma_local_m, xyz))
        classes[height_m < -np.maximum(GROUND_M, depth_m)] = PointClass.LOW_NOISE
        classes[height_m > self._open("ceiling_m")[cell]] = PointClass.HIGH_NOISE
        is_level = terrain.is_ground(table)
        classes[is_level] = PointClass.GROUND
        classes[is_level & self._open("is_water")[cell]] = PointClass.WATER
        # Far points lie beyond the rasters, where no terrain is known.
        is_beyond = ~grid.padded(1).cell_numbers(xyz)[1]
        classes[is_beyond] = PointClass.OTHER
        height_m[is_beyond] = np.nan
        return classes, height_m.astype(np.float32)

    def count_cells(self) -> dict[PointClass, int]:
        """The number of cells of each class."""
        counts = sum(np.bincount(self.read(tile).ravel(), minlength=256) for tile in self.grid.tiles(_TILE_CELLS))
        return {one: int(np.take(counts, one)) for one in PointClass}

    def _open(self, name: str) -> AnyArray:
        return np.asarray(np.load(self.folder / f"{name}.npy", mmap_mode="r"))


def build_classes(
    surface: Surface,
    terrain_folder: Path,
    folder: Path,
    work: Work,
    area: shapely.Geometry | None = None,
    water: shapely.Geometry | None = None,
    options: ClassOptions = CLASS_OPTIONS,
) -> ClassMap:
    """Classifies the cells tile by tile, and writes the layers into a folder.

    Photos do not tell water from other level ground, so only the outlines of `water` have this class.
    """
    classes = ClassMap(folder, terrain_folder, surface.points.crs, options)
    finest = options.finest_cell_m / float(metres_per_unit(classes.crs)[0])
    box = classes.open_terrain().grid.box if area else surface.points.box
    grid = Grid.covering(box, max(surface.spacing, finest))
    layers = {name: zeros_on_disk(grid.shape, kind) for name, kind in _LAYERS.items()}
    surface.prepare(work, area and shapely.box(*box))
    tiles = grid.tiles(_TILE_CELLS)
    found = work.map_each(partial(_classify_tile, surface, classes, water), tiles, "tiles of the classes")
    for tile, values in zip(tiles, found, strict=True):
        for name, layer in layers.items():
            layer[grid.slices(tile)] = values[name]
    np.save(folder / "place.npy", [grid.west, grid.north, grid.cell])
    for name, layer in layers.items():
        np.save(folder / f"{name}.npy", layer)
    return classes


def _classify_tile(surface: Surface, site: ClassMap, water: shapely.Geometry | None, tile: Grid) -> dict[str, AnyArray]:
    # Around a tiny site, the whole margin would be millions of the surface's cells.
    side = math.ceil(max(surface.grid.shape) * surface.grid.cell / tile.cell)
    window = tile.padded(min(_MARGIN_CELLS, side))
    layers = _classify_cells(CellFeatures.measure(surface, site.open_terrain(), window), site.options)
    layers["is_water"] = np.zeros(window.shape, np.bool_) if water is None else cells_inside(window, water)
    is_open = np.isin(layers["classes"], (PointClass.GROUND, NO_CLASS))
    layers["classes"][is_open & layers["is_water"]] = PointClass.WATER
    return {name: layer[window.slices(tile)].astype(_LAYERS[name]) for name, layer in layers.items()}


def _classify_cells(cells: CellFeatures, options: ClassOptions) -> dict[str, AnyArray]:
    cover = judge_cover(cells, options)
    classes = _grade_vegetation(cover.of_cells, cells.height_m, options)
    is_level = cells.height_m < _find_least_height(cells.sigma_height_m, options)
    # A thicket has large sigmas too, but also points or a crown.
    is_level &= (cover.of_cells != PointClass.HIGH_VEGETATION) | (cells.is_gap & ~cells.is_crown)
    classes[is_level | (cells.height_m < GROUND_M)] = PointClass.GROUND
    classes[~cells.is_known] = NO_CLASS
    return {
        "classes": classes,
        "cover": cover.of_points,
        "is_leafy": cover.is_leafy,
        "ceiling_m": _find_ceiling(cells, options),
        "height_m": cells.height_m,
    }


def _grade_vegetation(cover: AnyArray, height_m: AnyArray, options: ClassOptions) -> AnyArray:
    """A copy with low, medium and high vegetation apart."""
    grade = np.digitize(height_m, (options.medium_vegetation_m, options.high_vegetation_m))
    return np.where(cover == PointClass.HIGH_VEGETATION, PointClass.LOW_VEGETATION + grade, cover).astype(np.uint8)


def _find_least_height(sigma_m: AnyArray, options: ClassOptions) -> AnyArray:
    """The height from which on something stands on the ground, and is not its noise."""
    return np.clip(options.noise_sigmas * sigma_m, GROUND_M, options.lowest_roof_m)


def _find_ceiling(cells: CellFeatures, options: ClassOptions) -> AnyArray:
    """A point is alone if it lies far above the surface, and above the points of all other cells around."""
    radius = max(round(options.edge_m / cells.cell_m), 2)
    others = disc(radius)
    others[radius, radius] = 0
    neighbours_m = cv2.dilate(np.nan_to_num(cells.top_m), others)
    return np.maximum(neighbours_m, cells.height_m).clip(min=0.0) + options.lone_point_m

"""The footprints of the buildings: the outlines of their roofs, with areas and heights."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import shapely
import shapely.affinity
from pyproj import CRS
from scipy import ndimage

from epitransfer.pipeline.core.files.tables import open_parquet, table_errors, write_table
from epitransfer.pipeline.core.geodesy.units import GroundScale, metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.core.points.class_codes import NO_CLASS, PointClass
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.classes.options import ClassOptions
from epitransfer.pipeline.products.classes.outlines import straighten_outline
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid
from epitransfer.pipeline.products.rasters.gridding import disc

_FILE = "footprints.parquet"
_SCHEMA = pa.schema(
    {
        "area_m2": pa.float64(),  # on the ground
        "height_m": pa.float64(),  # the median of the roof above the terrain
        "top_m": pa.float64(),  # of its highest part
        "ground_z": pa.float64(),  # the median of the terrain along its walls, in the CRS
        "is_cut": pa.bool_(),  # the map or the area ends at it
        "geometry": pa.binary(),
    }
)
_PER_SHARD = 200
# The top of a roof lies above this share of it: a chimney or a wrong point is higher.
_TOP_SHARE = 0.98


def save_footprints(classes: ClassMap, work: Work) -> int:
    """Traces the buildings, and keeps them beside the classes; returns their number."""
    pieces = chain.from_iterable(_trace_tile(classes, tile) for tile in classes.grid.tiles(TILE_CELLS))
    # The corners of cells are whole numbers, so the pieces of neighbouring tiles fit exactly.
    traced = shapely.get_parts(shapely.union_all(list(pieces))).tolist()
    is_few = len(traced) <= _PER_SHARD
    shards = work.map(partial(_describe_blocks, classes), traced, shard=_PER_SHARD, label="footprints", here=is_few)
    table = pa.Table.from_pylist(list(chain.from_iterable(shards)), _SCHEMA)
    write_table(classes.folder / _FILE, table)
    return int(table.num_rows)


def load_footprints(folder: Path, crs: CRS, area: shapely.Geometry | None = None) -> pa.Table:
    """What `save_footprints` wrote, cut to an area. The heights stay those of the whole buildings."""
    with table_errors(folder / _FILE, "footprints"), open_parquet(folder / _FILE) as stored:
        table = stored.read()
    if area is None:
        return table
    scale = GroundScale(crs)
    rows = []
    for row in table.to_pylist():
        whole = shapely.from_wkb(row["geometry"])
        if area.covers(whole):
            rows.append(row)
            continue
        for part in shapely.get_parts(whole.intersection(area)):
            if part.area:
                area_m2 = _measure_area(part, row["ground_z"], scale)
                rows.append(row | {"area_m2": area_m2, "is_cut": True, "geometry": part.wkb})
    return pa.Table.from_pylist(rows, _SCHEMA)


def _trace_tile(classes: ClassMap, tile: Grid) -> list[shapely.Polygon]:
    """The roofs in a tile, in columns and rows of the whole grid."""
    is_roof = classes.read(tile) == PointClass.BUILDING
    rows, columns = classes.grid.slices(tile)
    return [shapely.affinity.translate(one, columns.start, rows.start) for one, _ in _trace(is_roof.view(np.uint8))]


def _trace(numbers: AnyArray) -> list[tuple[shapely.Polygon, int]]:
    """The outline of each patch of cells, in columns and rows, with its number; 0 has none."""
    import rasterio.features  # noqa: PLC0415 - slow to import

    shapes = rasterio.features.shapes(numbers, numbers > 0)
    return [(shapely.geometry.shape(shape), int(number)) for shape, number in shapes]


def _describe_blocks(classes: ClassMap, blocks: Sequence[shapely.Polygon]) -> list[dict[str, Any]]:
    """The rows of the buildings in some blocks of roofs that touch, given in columns and rows."""
    grid, terrain, options = classes.grid, classes.open_terrain(), classes.options
    scale = GroundScale(classes.crs)
    unit_m = float(metres_per_unit(classes.crs)[0])
    cell_m = grid.cell * unit_m
    rows = []
    for block in blocks:
        left, top, right, bottom = map(int, block.bounds)
        window = grid.window(top, left, bottom - top, right - left).padded(1)
        in_crs = shapely.affinity.affine_transform(block, [grid.cell, 0.0, 0.0, -grid.cell, grid.west, grid.north])
        height_m = classes.read(window, "height_m").astype(np.float32)
        is_rim = cv2.dilate((classes.read(window) == NO_CLASS).view(np.uint8), disc(1)) > 0
        buildings = _split_block(cells_inside(window, in_crs), height_m, cell_m, options)
        crs_from_metres = [1.0 / unit_m, 0.0, 0.0, 1.0 / unit_m, window.west, window.north]
        taken = shapely.Polygon()
        for cells, number in sorted(_trace(buildings), key=lambda found: -found[0].area):
            in_metres = shapely.affinity.scale(cells, cell_m, -cell_m, origin=(0.0, 0.0))
            if in_metres.area < options.least_building_m2:
                continue
            # Neighbours share a wall, which each has straightened in its own way.
            parts = shapely.get_parts(straighten_outline(in_metres, cell_m, options).difference(taken))
            straight = max(parts, key=shapely.area).simplify(0.25 * cell_m)
            if straight.area < options.least_building_m2:
                continue
            taken = taken.union(straight)
            outline = shapely.affinity.affine_transform(straight, crs_from_metres)
            walls = shapely.get_coordinates(outline.exterior.segmentize(terrain.grid.cell))
            ground_z = float(np.median(terrain.sample(terrain.height, walls)))
            is_own = buildings == number
            row = {
                "area_m2": _measure_area(outline, ground_z, scale),
                "height_m": round(float(np.median(height_m[is_own])), 2),
                "top_m": round(float(np.quantile(height_m[is_own], _TOP_SHARE)), 2),
                "ground_z": round(ground_z, 2),
                "is_cut": bool(is_rim[is_own].any()),
                "geometry": shapely.geometry.polygon.orient(outline).wkb,
            }
            rows.append(row)
    return rows


def _split_block(is_roof: Bools, height_m: Singles, cell_m: float, options: ClassOptions) -> AnyArray:
    """The number of the building in each cell, or 0. Buildings meet at a high step, or at a parapet."""
    kernel = disc(max(round(0.5 * options.widest_parapet_m / cell_m), 1))
    base_m = cv2.morphologyEx(height_m, cv2.MORPH_OPEN, kernel)
    # Beside a ridge, the roof goes on falling.
    fall_m = base_m - cv2.erode(np.where(is_roof, base_m, np.inf), kernel, iterations=2)
    is_parapet = height_m - base_m > options.lowest_parapet_m + fall_m
    is_step = cv2.morphologyEx(height_m, cv2.MORPH_GRADIENT, disc(1)) > options.lowest_step_m
    is_wall = cv2.dilate((is_parapet | is_step).view(np.uint8), kernel) > 0
    cores, _ = ndimage.label(is_roof & ~is_wall)
    cores[(np.bincount(cores.ravel()) * cell_m**2 < options.least_part_m2)[cores]] = 0
    if len(np.unique(cores)) <= 2:
        return is_roof.astype(np.int32)
    nearest = ndimage.distance_transform_edt(cores == 0, return_distances=False, return_indices=True)
    buildings = np.where(is_roof, cores[*nearest], 0).astype(np.int32)
    for number in np.unique(cores)[1:]:
        is_own = buildings == number
        around = buildings[ndimage.binary_dilation(is_own) & ~is_own]
        neighbour = np.bincount(around).argmax()
        # A penthouse belongs to the roof around it.
        if neighbour and np.mean(around == neighbour) > 0.5:
            buildings[is_own] = neighbour
    return buildings


def _measure_area(outline: shapely.Polygon, z: float, scale: GroundScale) -> float:
    """In square metres on the ground."""
    east_m, north_m, _ = scale.at(np.append(outline.centroid.coords[0], z))
    return round(float(outline.area * east_m * north_m), 1)

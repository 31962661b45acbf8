"""The released mesh of two GeoTIFFs, which has one height for each place."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from tempfile import TemporaryFile

import numpy as np
from rasterio.windows import Window

from pipeline._released.triangulation import Triangulation
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import pluralize
from pipeline.engine.verdict import Judgement, verdict_fields
from pipeline.engine.work import Work
from pipeline.exports.gltf import Y_UP, Gltf, ModelFrame
from pipeline.exports.pictures import PictureSource, encode_picture
from pipeline.geodesy.crs import FrameTransform
from pipeline.geodesy.units import metres_per_unit
from pipeline.geometry.arrays import Floats, Ints, Singles
from pipeline.meshes.model import _USUAL_TEXELS
from pipeline.meshes.triangles import Mesh, MeshPart
from pipeline.rasters.grid import Grid
from pipeline.rasters.raster_copies import open_raster

# The mesh takes the first of these tolerances that keeps it small. It takes none above the edge of a cell.
_TOLERANCES_M = np.array([0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0])
# What a laptop shows with ease: about twice as many triangles.
_USUAL_VERTICES = 1_000_000
# Edges of a block of the mesh, in cells, and of its texture. They limit the memory of a process.
_BLOCK_CELLS, _TEXTURE_PX = (4, 8, 16, 32, 64, 128, 256), 2048
_NO_COLOUR = (128, 128, 128, 255)


@dataclass(frozen=True, slots=True)
class _Model:
    """What all blocks share."""

    surface: Path
    grid: Grid  # of the surface
    colours: PictureSource
    block: int  # cells along a block; neighbours share one more row or column
    texel: float  # in the unit of the CRS
    origin: Floats  # (3,) in the CRS
    model_from_crs: Floats  # (3, 3), after the origin is subtracted


def write_glb(
    surface: Path, orthophoto: Path, transform: FrameTransform, path: Path, work: Work, verdict: Judgement | None = None
) -> str:
    """Writes the first band of one GeoTIFF as a mesh, with the colours of another; returns a summary.

    Both are in the CRS of `transform`. Vertices are middles of cells, in metres from an origin; y is up.
    """
    colours, units_m = PictureSource.of(orthophoto), metres_per_unit(transform.crs)
    with open_raster(surface) as file:
        cell, (rows, columns) = file.res[0], file.shape
        grid = Grid(file.bounds.left, file.bounds.top, cell, rows, columns)
    frame = ModelFrame.around(transform, np.reshape(grid.box, (2, 2)).mean(axis=0), Y_UP)
    texel = max(colours.cell, cell * math.sqrt(rows * columns / _USUAL_TEXELS))
    block = max((one for one in _BLOCK_CELLS if one * cell <= _TEXTURE_PX * texel), default=_BLOCK_CELLS[0])
    model = _Model(
        surface, grid, colours, block, max(texel, block * cell / _TEXTURE_PX), frame.origin, frame.model_from_crs
    )
    starts = list(product(range(0, max(rows - 1, 1), block), range(0, max(columns - 1, 1), block)))
    vertices = sum(work.map_each(partial(_count_vertices, model), starts, "blocks of the surface"))
    cell_m = cell * float(units_m[0])
    is_enough = (vertices <= _USUAL_VERTICES) | (np.append(_TOLERANCES_M[1:], np.inf) > cell_m)
    tolerance_m = float(_TOLERANCES_M[is_enough][0])
    triangles, error_m = 0, 0.0
    with TemporaryFile(dir=work.scratch) as stream:
        gltf, blocks = Gltf(stream, cell_m), work.map_each(partial(_mesh_block, model, tolerance_m), starts, "blocks")
        for part, own_m in filter(None, blocks):
            gltf.add(part)
            triangles, error_m = triangles + len(part.mesh.triangles), max(error_m, own_m)
        if not triangles:
            raise EmptyResultError(
                "E-EXPORT-72", "the mesh would be empty",
                found=f"no three neighbouring cells of {cell_m:.3g} m with heights",
                expected="cells that are larger than the distance between the points, and much smaller than the site",
                hint="leave out --cell, or choose another",
            )  # fmt: skip
        # The margin is for the rounding of the vertices.
        error_m = math.ceil(1000.0 * error_m + 0.5) / 1000.0
        facts = {"max_error_m": error_m, "cell_m": round(cell_m, 6), "texel_m": round(model.texel * units_m[0], 6)}
        gltf.write(path, frame.describe() | facts | verdict_fields(verdict))
    return f"{pluralize(triangles, 'triangle')}, at most {error_m:g} m above or below the surface"


def _read_block(model: _Model, start: tuple[int, int]) -> Singles:
    """The heights of a block in metres, with NaN beyond the surface."""
    heights = np.full((model.block + 1, model.block + 1), np.nan, np.float32)
    with open_raster(model.surface) as file:
        window = Window(start[1], start[0], *heights.shape).crop(file.height, file.width)
        found = file.read(1, window=window, masked=True).filled(np.nan)
        heights[: found.shape[0], : found.shape[1]] = found * model.model_from_crs[1, 2]
    return heights


def _count_vertices(model: _Model, start: tuple[int, int]) -> Ints:
    heights = _read_block(model, start)
    if np.isnan(heights).all():
        return np.zeros(len(_TOLERANCES_M), np.int64)
    return Triangulation(heights).count_vertices(_TOLERANCES_M)


def _mesh_block(model: _Model, tolerance_m: float, start: tuple[int, int]) -> tuple[MeshPart, float] | None:
    heights = _read_block(model, start)
    if np.isnan(heights).all():
        return None
    corners, error_m = Triangulation(heights).select(tolerance_m)
    if not len(corners):
        return None
    cells, triangles = np.unique(corners.ravel(), return_inverse=True)
    row, column = np.divmod(cells, len(heights))
    all_x, all_y = model.grid.centres()
    x, y = all_x[start[1] + column], all_y[start[0] + row]
    positions = (np.column_stack([x, y]) - model.origin[:2]) @ model.model_from_crs[:, :2].T
    positions[:, 1] = heights[row, column]
    (west, east), (south, north) = (x.min(), x.max()), (y.min(), y.max())
    width, height = (max(round(length / model.texel), 1) for length in (east - west, north - south))
    with open_raster(model.colours.path) as file:
        box = np.array([(west, north), (east, north), (east, south), (west, south)])
        texture = model.colours.cut(file, box, (width, height))
    texture[texture[..., 3] == 0] = _NO_COLOUR
    places = np.column_stack([(x - west) / (east - west), (north - y) / (north - south)]).astype(np.float32)
    mesh = Mesh(positions, triangles.reshape(-1, 3)[:, :: 1 if np.linalg.det(model.model_from_crs) > 0.0 else -1])
    return MeshPart(mesh, places, encode_picture(texture, as_jpeg=True)), error_m

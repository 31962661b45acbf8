"""Generated orthophotos at several sites, and the extras of a .glb file."""

import json
import struct

import numpy as np

from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_cog
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.quality.verdict import Doubt, Judgement, VerdictReason

VERDICT = Judgement((VerdictReason(Doubt.CONTROL_POINTS, "Süd <b> & ]]>"),))
RGB = ("red", "green", "blue")
SITES = {
    "UTM": ("auto", 46.8, -91.99),
    "south": ("auto", -33.9, 151.2),
    "feet": ("EPSG:2264", 35.7, -78.7),
    "mirrored axes": ("EPSG:5513", 50.0, 14.4),
    "turned grid": ("EPSG:3031", -78.0, 120.0),
}


def site(crs, latitude, longitude):
    return output_transform(crs, EnuFrame(latitude, longitude, 0.0), "ellipsoidal")


def grid_of(transform, cell, rows, columns):
    x, y, _ = transform.crs_from_enu(np.zeros(3))
    return Grid(round(x) - cell * columns / 2, round(y) + cell * rows / 2, cell, rows, columns)


def colours_at(row, column):
    """Waves that change by up to 13 levels from one cell to the next."""
    return 128.0 + 100.0 * np.stack([np.sin(row / 8.0), np.sin(column / 8.0), np.sin((row + column) / 200.0)])


def depth_in_hole(row, column):
    return 100.0 - np.hypot(row - 130.0, column - 400.0)


def write_raster(path, transform, grid, names, values, valid=None):
    tiles = [RasterTile(grid, values, valid)]
    write_cog(path, transform.crs, grid, [RasterBand(name) for name in names], tiles, dtype=values.dtype.name)
    return path


def write_orthophoto(folder, transform, cell=0.25):
    grid = grid_of(transform, cell, 400, 600)
    row, column = np.indices(grid.shape) + 0.5
    values, valid = np.rint(colours_at(row, column)).astype(np.uint8), depth_in_hole(row, column) < 0.0
    return write_raster(folder / "orthophoto.tif", transform, grid, RGB, values * valid, valid), grid


def extras_of(path):
    data = path.read_bytes()
    return json.loads(data[20 : 20 + struct.unpack_from("<I", data, 12)[0]])["asset"]["extras"]

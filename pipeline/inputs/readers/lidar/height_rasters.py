"""Reads rasters of heights as if they were LiDAR tiles, with one return in the middle of each cell."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import numpy as np
import scipy
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.library_warnings import ignore_warnings
from epitransfer.pipeline.inputs.readers.files import TILE_SUFFIXES
from epitransfer.pipeline.inputs.readers.lidar.raster_gaps import remove_fill
from epitransfer.pipeline.inputs.readers.lidar.tiles import (
    LidarTile,
    check_local_crs,
    complete_crs,
    has_heights,
    read_tile,
    read_vertical_unit,
)
from epitransfer.pipeline.inputs.readers.lidar.xyz_grids import is_xyz_grid, read_xyz_grid
from epitransfer.pipeline.inputs.readers.text.positions_crs import coordinate_units_m
from epitransfer.pipeline.inputs.readers.text.text_table import is_impossible_height
from epitransfer.pipeline.inputs.readers.text.typed_text import LENGTHS, plain_name

# GDAL's formats that hold their own heights. Others, such as VRT, can refer to any file or address.
_DRIVERS = [
    "GTiff", "AAIGrid", "GRASSASCIIGrid", "HFA", "AIG", "EHdr", "ENVI", "USGSDEM", "DTED", "SRTMHGT", "JP2OpenJPEG",
    "PNG", "netCDF", "BAG", "GPKG", "GSAG", "GSBG", "GS7BG", "SAGA", "RST", "RRASTER", "BT", "HF2", "ZMap", "GXF",
    "SIGDEM", "NWT_GRD", "Terragen", "Leveller",
]  # fmt: skip
# Of a larger area, only every second or third cell is read.
_MOST_CELLS = 4_000_000
# So many cells are read at a time, or one block if it has more.
_CELLS_AT_ONCE = 1 << 20
# Each block is read once, so GDAL need not keep many.
_CACHE_BYTES = 64 << 20


def is_raster(path: Path) -> bool:
    """Whether a file of heights is no LAS, LAZ or COPC tile."""
    return path.suffix.lower() not in TILE_SUFFIXES and _magic(path) != b"LASF"


def read_height_tile(
    path: Path, height_datum: str | None = None, *, local: bool = False, crs: str | None = None
) -> LidarTile:
    """The header of a LiDAR tile or a raster; see `read_tile`."""
    if path.name.lower() == "ept.json":
        raise InputError(
            "E-LIDAR-02", "the LiDAR tile cannot be read", where=str(path), found="the index of Entwine Point Tiles",
            expected="a LAS, LAZ or COPC file, or a raster",
            hint="if the folder ept-data beside it has LAZ files, give that folder, with the `srs` of this file as "
            "score.lidar_crs; otherwise convert it: pdal translate ept.json site.laz",
        )  # fmt: skip
    return (read_raster_tile if is_raster(path) else read_tile)(path, height_datum, local=local, crs=crs)


def read_raster_tile(path: Path, height_datum: str | None, *, crs: str | None, local: bool = False) -> LidarTile:
    """The header of a raster; see `read_tile`. Its range of heights is not known."""
    with _open_raster(path) as raster:
        own, unit_m = _stated_crs_and_unit(raster, path)
        x, y, _ = _crs_from_cell(raster) @ [[0, raster.width] * 2, [0, 0, raster.height, raster.height], [1] * 4]
        corners = (float(x.min()), float(y.min()), 0.0), (float(x.max()), float(y.max()), 0.0)
        count = raster.width * raster.height
        tags = raster.tags()
    if local:
        check_local_crs(own, path)
    # Heights in a known unit are converted to that of the CRS when they are read.
    unit = ("metre", 1.0) if unit_m else None
    whole = IdentityTransform().crs if local else complete_crs(own, path, height_datum, crs, unit)
    flights = ((tags["flight_id"],),) if {"flight_id", "epitransfer_version"} <= tags.keys() else ()
    return LidarTile(path, whole.to_wkt(), count, *corners, is_raster=True, flights=flights)


def read_raster_crs(path: Path) -> CRS | None:
    """The CRS of a raster of heights, if it names one."""
    with _open_raster(path) as raster:
        return _stated_crs_and_unit(raster, path)[0]


def read_raster_cells(tile: LidarTile, lower: Floats, upper: Floats) -> Floats:
    """(n, 3) the cells with a height between two corners (2+,), in the tile's CRS."""
    box = np.array([[lower[0], upper[0]] * 2, [lower[1], lower[1], upper[1], upper[1]]]).T
    with _open_raster(tile.path) as raster:
        z, crs_from_cell = _read_around(raster, tile.path, box, coordinate_units_m(CRS(tile.crs_wkt))[1])
    # Nothing but zeros: all of this part is a gap.
    down, across = np.nonzero(np.isfinite(z) & np.nan_to_num(z).any())
    x, y, _ = crs_from_cell @ [across, down, np.ones(len(down))]
    return np.column_stack([x, y, z[down, across]])


def sample_raster(path: Path, xy: Floats, unit_m: float | None = None, *, keeps_fill: bool = False) -> Floats:
    """(n,) the heights at places (n, 2) in the raster's CRS, interpolated; NaN where it has none.

    They are given in a unit of `unit_m` metres, by default that of the CRS. A raster that states no unit has this one.
    With `keeps_fill`, only the gaps that the file declares are gaps.
    """
    places = np.vstack([xy.T, np.ones(len(xy))])
    with _open_raster(path) as raster:
        at = np.linalg.solve(_crs_from_cell(raster), places)[1::-1].T
        inside = np.all((at >= 0.0) & (at <= raster.shape), axis=1)
        if not inside.any():
            return np.full(len(xy), np.nan)
        unit_m = unit_m or coordinate_units_m(_stated_crs_and_unit(raster, path)[0])[1]
        z, crs_from_cell = _read_around(raster, path, xy, unit_m, keeps_fill=keeps_fill)
    found = scipy.ndimage.map_coordinates(z, np.linalg.solve(crs_from_cell, places)[1::-1], order=1, mode="nearest")
    return np.where(inside, found, np.nan)


def _read_around(
    raster: Any, path: Path, xy: Floats, unit_m: float, *, keeps_fill: bool = False
) -> tuple[Floats, Floats]:
    """The heights around places (n, 2), NaN in gaps; and (3, 3) from their column, row and 1 to x, y and 1."""
    at = np.linalg.solve(_crs_from_cell(raster), np.vstack([xy.T, np.ones(len(xy))]))[:2]
    ends = np.clip([at.min(axis=1) - 1.0, at.max(axis=1) + 2.0], 0, (raster.width, raster.height))
    (left, top), (right, bottom) = ends.astype(int).tolist()
    if left == right or top == bottom:
        return np.zeros((0, 0)), np.eye(3)
    step = math.ceil(math.sqrt((right - left) * (bottom - top) / _MOST_CELLS))
    with np.errstate(over="ignore", invalid="ignore"):
        stored = _read_thinned(raster, np.arange(top, bottom, step), np.arange(left, right, step))
        z_m = (stored * raster.scales[0] + raster.offsets[0]) * (_stated_crs_and_unit(raster, path)[1] or unit_m)
    z_m[is_impossible_height(z_m)] = np.nan
    if not keeps_fill:
        remove_fill(z_m, stored == 0.0)
    return z_m / unit_m, _crs_from_cell(raster) @ [[step, 0, left + 0.5], [0, step, top + 0.5], [0, 0, 1]]


def _read_thinned(raster: Any, rows: Ints, columns: Ints) -> Floats:
    """The stored values in some rows and columns, NaN in declared gaps. Only a few blocks are in memory at a time.

    GDAL's own thinning would take the overviews, whose heights are means.
    """
    block_height, block_width = raster.block_shapes[0]
    width = block_width * max(math.isqrt(_CELLS_AT_ONCE) // block_width, 1)
    height = block_height * max(_CELLS_AT_ONCE // (width * block_height), 1)
    stored = np.full((len(rows), len(columns)), np.nan)
    for down, across in product(_split_at(rows, height), _split_at(columns, width)):
        top, bottom = rows[down][[0, -1]].tolist()
        left, right = columns[across][[0, -1]].tolist()
        blocks = product(
            range(left // block_width, right // block_width + 1), range(top // block_height, bottom // block_height + 1)
        )
        if _may_hold_heights(raster, blocks):
            window = raster.read(1, window=((top, bottom + 1), (left, right + 1)), masked=True)
            kept = window[np.ix_(rows[down] - top, columns[across] - left)]
            stored[down, across] = kept.astype(np.float64).filled(np.nan)
    return stored


def _split_at(indices: Ints, length: int) -> list[slice]:
    """The runs of ascending indices that lie between two multiples of a length."""
    starts = np.unique(indices // length, return_index=True)[1].tolist()
    return [slice(*ends) for ends in pairwise([*starts, len(indices)])]


def _may_hold_heights(raster: Any, blocks: Iterable[tuple[int, int]]) -> bool:
    """A sparse GeoTIFF lacks its empty blocks. GDAL would fill them with the value of the gaps, cell by cell."""
    if raster.driver != "GTiff" or raster.nodata is None:
        return True
    return any(raster.get_tag_item(f"BLOCK_OFFSET_{column}_{row}", "TIFF", 1) for column, row in blocks)


def _stated_crs_and_unit(raster: Any, path: Path) -> tuple[CRS | None, float | None]:
    """The CRS, and the unit of the heights in metres, as far as the file states them."""
    if not raster.count:
        raise _unreadable_error(path, "several rasters in one file", "save the one with the heights as a GeoTIFF")
    if raster.transform.is_identity or raster.dtypes[0] == "uint8":
        raise _unreadable_error(path, "no georeference" if raster.transform.is_identity else "values of 8 bits")
    crs, whole = CRS.from_wkt(raster.crs.to_wkt()) if raster.crs else None, raster.tags().get("CRS_WITH_HEIGHTS")
    # Ours keep in a tag what GeoTIFF cannot hold. A GIS keeps the tag when it converts the raster.
    if whole and crs and CRS(whole).to_2d().equals(crs.to_2d(), ignore_axis_order=True):
        crs = CRS(whole)
    usual_m, unit = coordinate_units_m(crs)[1], raster.units[0] or ""
    of_crs = crs.axis_info[-1].unit_name if crs and has_heights(crs) else ""
    if plain_name(unit) in {"", "unknown", "unspecified", "none", plain_name(of_crs)}:
        # GDAL takes the unit of the vertical code, whatever this key says.
        if raster.driver == "GTiff" and (of_key := read_vertical_unit(path)):
            return crs, usual_m if math.isclose(of_key[1], usual_m, rel_tol=1e-5) else of_key[1]
        return crs, usual_m if of_crs else None
    hint = f"state the true unit, m or ft: gdal_edit -units UNIT {path.name}"
    if (unit_m := LENGTHS.get(plain_name(unit))) is None:
        raise _unreadable_error(path, f"values in {unit[:40]}, which is no known length", hint)
    # People also write "ft" for the US survey foot of their CRS.
    if math.isclose(unit_m, usual_m, rel_tol=1e-5):
        return crs, usual_m
    # No CRS has centimetres, so these contradict none.
    if of_crs and unit_m >= LENGTHS["ft"]:
        raise _unreadable_error(
            path, f"heights in {unit} by the band, but in {of_crs} by the CRS", f"{hint}; or correct the CRS"
        )
    return crs, unit_m


def _crs_from_cell(raster: Any) -> Floats:
    """(3, 3) from column, row and 1 to x, y and 1."""
    return np.array(tuple(raster.transform)).reshape(3, 3)


def _magic(path: Path) -> bytes:
    """The first four bytes; none if it is no file that can be read."""
    try:
        with path.open("rb") as file:
            return file.read(4)
    except OSError:
        return b""


@contextmanager
def _open_raster(path: Path) -> Iterator[Any]:
    import rasterio  # noqa: PLC0415 - slow

    if not path.exists():
        raise _unreadable_error(path, "no such file", "check the path")
    # GDAL opens masks and overviews in any format.
    for beside in (Path(f"{path}.{end}") for end in ("msk", "MSK", "ovr", "OVR")):
        if _magic(beside)[:2] not in {b"", b"II", b"MM"}:
            raise _unreadable_error(path, f"{beside.name} is no TIFF", "move that file away")
    if is_xyz_grid(path):
        with _open_xyz_grid(path) as raster:
            yield raster
        return
    try:
        with (
            ignore_warnings(rasterio.errors.NotGeoreferencedWarning),
            rasterio.Env(GTIFF_REPORT_COMPD_CS=True, GDAL_CACHEMAX=_CACHE_BYTES),
            rasterio.io.DatasetReader(str(path.absolute()), driver=_DRIVERS) as raster,
        ):
            if raster.get_tag_item("OVERVIEW_FILE", "OVERVIEWS"):
                raise _unreadable_error(path, "it refers to another file for its overviews")
            yield raster
    except rasterio.errors.RasterioError as error:
        hint = "unpack an archive; of a VRT, give the rasters that it lists; convert other formats to GeoTIFF"
        raise _unreadable_error(path, str(error), hint) from error


@contextmanager
def _open_xyz_grid(path: Path) -> Iterator[Any]:
    """GDAL's own driver needs the lines in certain orders, and takes gaps for zeros."""
    import rasterio  # noqa: PLC0415 - slow

    grid = read_xyz_grid(path)
    rows, columns = grid.heights.shape
    transform = rasterio.Affine(grid.cell[0], 0.0, grid.west, 0.0, -grid.cell[1], grid.north)
    with (
        rasterio.Env(GTIFF_REPORT_COMPD_CS=True),
        rasterio.open(
            "", "w+", "MEM", columns, rows, 1, dtype="float64", crs=grid.crs_wkt, transform=transform, nodata=np.nan
        ) as raster,
    ):
        raster.write(grid.heights, 1)
        raster.units = (grid.unit,)
        yield raster


def _unreadable_error(path: Path, found: str, hint: str = "give a model of the terrain or surface") -> InputError:
    return InputError(
        "E-LIDAR-20", "the raster of heights cannot be read", where=str(path), found=found,
        expected="an intact raster with heights in its first band, such as a GeoTIFF or an ASCII grid", hint=hint,
    )  # fmt: skip

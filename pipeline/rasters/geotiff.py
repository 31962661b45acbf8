"""Writes cloud-optimised GeoTIFFs tile by tile."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from warnings import catch_warnings

import numpy as np
from pyproj import CRS

from pipeline.engine.errors import UsageError
from pipeline.engine.verdict import Judgement, verdict_tags
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import axis_directions, has_map_axes, horizontal_part, metres_per_unit
from pipeline.geometry.arrays import AnyArray, Bools
from pipeline.rasters.grid import Grid

BLOCK_CELLS = 512
"""Edge of the blocks in the file. Tiles that are multiples of it are the fastest to write."""

_CACHE_BYTES = 128 << 20


@dataclass(frozen=True, slots=True)
class Band:
    """One layer of a raster."""

    name: str
    unit: str = ""
    imagery: Mapping[str, str] | None = None  # tags of this domain, such as the wavelength


_ALPHA = Band("alpha")


@dataclass(frozen=True, slots=True)
class RasterTile:
    """The values of a window."""

    window: Grid
    values: AnyArray  # (bands, rows, columns)
    valid: Bools | None = None  # (rows, columns) the cells with a value; floats may use NaN instead


def write_cog(
    path: Path,
    crs: CRS,
    grid: Grid,
    bands: Sequence[Band],
    tiles: Iterable[RasterTile],
    *,
    dtype: str = "float32",
    options: Mapping[str, Any] | None = None,
    verdict: Judgement | None = None,
    tags: Mapping[str, str] | None = None,
    alpha: bool = False,
) -> None:
    """Writes tiles, with overviews; raises an OSError if the disk is full. `options` are those of GDAL's driver COG.

    Cells without a tile or a value are NaN in floats, and masked in integers. Colours may have `alpha` instead.
    """
    # Slow to import.
    import rasterio.shutil  # noqa: PLC0415
    from rasterio._err import CPLE_BaseError  # noqa: PLC0415

    if alpha:
        bands, tiles = [*bands, _ALPHA], map(_with_alpha, tiles)
    chosen = {
        "compress": "deflate", "level": 1, "predictor": "yes", "blocksize": BLOCK_CELLS, "bigtiff": "if_safer",
        "overview_resampling": "average", **{key.lower(): value for key, value in (options or {}).items()},
    }  # fmt: skip
    # The driver can only copy a finished raster.
    with (
        TemporaryDirectory(prefix=".epitransfer-", dir=path.parent, ignore_cleanup_errors=True) as folder,
        rasterio.Env(GDAL_CACHEMAX=_CACHE_BYTES, GDAL_TIFF_INTERNAL_MASK=True, ZSTD_LEVEL_OVERVIEW=1),
    ):
        plain = Path(folder) / "tiles.tif"
        try:
            _write_tiles(plain, crs, grid, bands, tiles, dtype, {**(tags or {}), **verdict_tags(verdict)})
            _check_written(plain)
            rasterio.shutil.copy(plain, path, driver="COG", **chosen)
            _check_written(path)
        except (CPLE_BaseError, rasterio.errors.RasterioError, SystemError) as error:
            raise OSError(f"{error}; is the disk full?") from error


def own_band_names(path: Path) -> tuple[str, ...]:
    """The names of the bands if `write_cog` wrote this file; none for any other file."""
    import rasterio  # noqa: PLC0415 - slow to import

    try:
        with catch_warnings(action="ignore"), rasterio.open(path, driver="GTiff") as file:
            return tuple(map(str, file.descriptions)) if "CRS_WITH_HEIGHTS" in file.tags() else ()
    except OSError:
        return ()


def _with_alpha(tile: RasterTile) -> RasterTile:
    opaque = np.full(tile.window.shape, 255, np.uint8) * (True if tile.valid is None else tile.valid)
    return RasterTile(tile.window, np.concatenate([tile.values, opaque[None]]))


def _write_tiles(
    path: Path,
    crs: CRS,
    grid: Grid,
    bands: Sequence[Band],
    tiles: Iterable[RasterTile],
    dtype: str,
    tags: Mapping[str, str],
) -> None:
    import rasterio  # noqa: PLC0415 - slow to import

    floats = np.issubdtype(dtype, np.floating)
    profile = {
        "driver": "GTiff", "width": grid.columns, "height": grid.rows, "count": len(bands), "dtype": dtype,
        "nodata": np.nan if floats else None, "crs": rasterio.CRS.from_wkt(_stored_crs(crs).to_wkt("WKT2_2019")),
        "transform": rasterio.Affine(grid.cell, 0.0, grid.west, 0.0, -grid.cell, grid.north),
        "photometric": "rgb" if [band.name for band in bands[:3]] == ["red", "green", "blue"] else "minisblack",
        "tiled": True, "blockxsize": BLOCK_CELLS, "blockysize": BLOCK_CELLS, "bigtiff": "yes",
        "compress": "zstd", "zstd_level": 1, **({"alpha": "yes"} if _ALPHA in bands else {}),
    }  # fmt: skip
    with rasterio.open(path, "w", **profile) as file:
        file.update_tags(CRS_WITH_HEIGHTS=crs.to_wkt("WKT2_2019"), **tags)
        for number, band in enumerate(bands, 1):
            file.set_band_description(number, band.name)
            file.set_band_unit(number, band.unit)
            if band.imagery:
                file.update_tags(number, ns="IMAGERY", **band.imagery)
                # Older readers show only the default domain.
                file.update_tags(number, **band.imagery)
        for tile in tiles:
            window = rasterio.windows.Window.from_slices(*grid.slices(tile.window))
            values = np.where(tile.valid, tile.values, np.nan) if floats and tile.valid is not None else tile.values
            file.write(values.astype(dtype, copy=False), window=window)
            if not floats and _ALPHA not in bands:
                file.write_mask(np.ones(tile.window.shape, bool) if tile.valid is None else tile.valid, window=window)


def _stored_crs(crs: CRS) -> CRS:
    """As much of a CRS as GeoTIFF can hold; raises a UsageError if readers would put the raster elsewhere."""
    if is_engineering(crs):
        return crs
    level = horizontal_part(crs)
    # It knows no projected CRS with a height above the ellipsoid. GDAL reads a vertical CRS without a code as metres.
    keeps_heights = crs.is_compound and (metres_per_unit(crs)[2] == 1.0 or crs.sub_crs_list[1].to_epsg())
    for one in (crs, level) if keeps_heights else (level,):
        if _survives_geotiff(one):
            return one
    raise UsageError(
        "E-EXPORT-30", "a GeoTIFF cannot hold this CRS",
        found=f"{level.name}, with axes {', '.join(axis_directions(level))}",
        expected="a CRS with an EPSG code, or a usual projection with axes east and north",
        hint="give its EPSG code with --crs, or choose the UTM zone with --crs auto",
    )  # fmt: skip


def _survives_geotiff(crs: CRS) -> bool:
    """Whether GDAL reads back a CRS with these axes. It drops what the format lacks without a word."""
    import rasterio  # noqa: PLC0415 - slow to import

    stated = rasterio.CRS.from_wkt(crs.to_wkt("WKT2_2019"))
    with catch_warnings(action="ignore"), rasterio.Env(GDAL_PAM_ENABLED=False), rasterio.MemoryFile() as memory:
        memory.open(driver="GTiff", width=1, height=1, count=1, dtype="uint8", crs=stated).close()
        with memory.open() as file:
            found = file.crs and CRS(file.crs.to_wkt(version="WKT2_2019"))
    if not found:
        return False
    return has_map_axes(found) if has_map_axes(crs) else axis_directions(found) == axis_directions(crs)


def _check_written(path: Path) -> None:
    """Raises an OSError if a block is missing: GDAL does not report a disk that fills up while it closes a file."""
    import rasterio  # noqa: PLC0415 - slow to import

    length = path.stat().st_size
    with rasterio.open(path) as file:
        for (row, column), _ in file.block_windows(1):
            start, size = (
                int(file.get_tag_item(f"BLOCK_{name}_{column}_{row}", "TIFF", bidx=1) or 0)
                for name in ("OFFSET", "SIZE")
            )
            if not size or start + size > length:
                raise OSError("a part of the raster is missing; is the disk full?")

"""Rasters of heights as agencies publish them."""

import tracemalloc

import numpy as np
import pytest
import rasterio
import rasterio.shutil
import tifffile
from pyproj import CRS, Transformer
from rasterio.warp import Resampling, reproject

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.crs import add_vertical_datum, crs_height_datum
from epitransfer.pipeline.inputs.readers.files import find_tiles
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_height_tile, read_raster_cells, sample_raster
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import read_stated_tile

PLACE = rasterio.Affine(1.0, 0.0, 500_000.0, 0.0, -1.0, 4_100_020.0)
ROW, COLUMN = np.mgrid[:20, :30]
SLOPE_M = 150.0 + 0.25 * COLUMN + 0.5 * ROW
US_FOOT_M = 1200 / 3937


def write(path, z=SLOPE_M, crs="EPSG:32617", dtype="float32", **band):
    with rasterio.open(path, "w", "GTiff", 30, 20, 1, crs, PLACE, dtype) as file:
        file.write(z.astype(dtype), 1)
        for name, value in band.items():
            setattr(file, name, (value,))
    return path


def read_all(path):
    tile = read_height_tile(path, "navd88")
    return read_raster_cells(tile, np.array(tile.minimum), np.array(tile.maximum))


def heights_m(path, datum="navd88"):
    tile = read_height_tile(path, datum)
    x, y, z = read_raster_cells(tile, np.array(tile.minimum), np.array(tile.maximum)).T
    found = np.full(SLOPE_M.shape, np.nan)
    found[(PLACE.f - y).astype(int), (x - PLACE.c).astype(int)] = z
    return found * CRS(tile.crs_wkt).axis_info[2].unit_conversion_factor


@pytest.mark.slow
@pytest.mark.parametrize(
    ("driver", "suffix"), [("AAIGrid", "asc"), ("HFA", "img"), ("EHdr", "bil"), ("GS7BG", "grd"), ("GPKG", "gpkg")]
)
def test_formats(tmp_path, driver, suffix):
    rasterio.shutil.copy(write(tmp_path / "a.tif"), tmp_path / f"b.{suffix}", driver=driver)
    assert heights_m(tmp_path / f"b.{suffix}") == pytest.approx(SLOPE_M)
    assert sample_raster(tmp_path / f"b.{suffix}", np.array([[500_004.0, 4_100_017.0]])) == pytest.approx([152.125])


@pytest.mark.parametrize(
    ("stored", "options", "datum"),
    [
        (SLOPE_M / 0.3048, {"units": "ft"}, "navd88"),
        (SLOPE_M / US_FOOT_M, {"units": "US survey foot"}, "EPSG:5703"),
        (SLOPE_M, {"units": "metre", "crs": "EPSG:2284"}, "navd88"),
        (SLOPE_M, {"units": "m", "crs": "EPSG:2284"}, "EPSG:6360"),
        (SLOPE_M / US_FOOT_M, {"crs": "EPSG:32617+6360"}, None),
        (SLOPE_M * 100.0, {"units": "cm", "dtype": "int16"}, "navd88"),
        ((SLOPE_M - 100.0) * 4.0, {"scales": 0.25, "offsets": 100.0, "dtype": "uint16"}, "navd88"),
    ],
)
def test_the_band_gives_unit_scale_and_offset(tmp_path, stored, options, datum):
    assert heights_m(write(tmp_path / "a.tif", stored, **options), datum) == pytest.approx(SLOPE_M, abs=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("ground", [SLOPE_M, np.full(SLOPE_M.shape, 150.0)])
@pytest.mark.parametrize("fill", [0.0, -1.0, -99.0, -999.0, -9999.0, 9999.0, -32767.0, 65535.0, -3.4e38, np.inf])
def test_undeclared_fill_values_are_no_heights(tmp_path, fill, ground):
    gaps = (COLUMN > 12) | ((ROW == 5) & (COLUMN == 5))
    found = heights_m(write(tmp_path / "a.tif", np.where(gaps, fill, ground)))
    assert found == pytest.approx(np.where(gaps, np.nan, ground), nan_ok=True)


@pytest.mark.parametrize("resampling", ["bilinear", "cubic", "lanczos"])
@pytest.mark.parametrize("fill", [0.0, -999.0, -9999.0, -99999.0])
def test_cells_that_are_blended_with_a_gap_are_no_heights(tmp_path, fill, resampling):
    row, column = np.mgrid[:200, :200]
    stored = np.where(column + 0.3 * row < 80, fill, 150.0 + 0.02 * column).astype("f4")
    served = np.zeros((190, 190), "f4")
    place = rasterio.Affine(0.987, 0.0, PLACE.c + 3.3, 0.0, -0.991, PLACE.f - 3.4)
    grids = {"src_transform": PLACE, "dst_transform": place, "src_crs": "EPSG:32617", "dst_crs": "EPSG:32617"}
    reproject(stored, served, resampling=Resampling[resampling], **grids)
    with rasterio.open(tmp_path / "a.tif", "w", "GTiff", 190, 190, 1, "EPSG:32617", place, "float32") as file:
        file.write(served, 1)
    x, _, z = read_all(tmp_path / "a.tif").T
    assert z == pytest.approx(150.0 + 0.02 * (x - PLACE.c - 0.5), abs=0.05)
    assert len(z) > 0.9 * np.sum(np.abs(served - 152.0) < 2.0)


@pytest.mark.parametrize(
    ("side", "layout"),
    [
        (30_000, {"tiled": True}),
        (30_000, {"blockysize": 1}),
        (100_000, {"tiled": True, "blockxsize": 1024, "blockysize": 1024}),
    ],
)
@pytest.mark.costly
def test_a_fine_raster_is_thinned_while_it_is_read(tmp_path, side, layout):
    step = side // 2000
    options = {"nodata": -9999.0, "sparse_ok": True, "compress": "deflate"} | layout
    with rasterio.open(
        tmp_path / "a.tif", "w", "GTiff", side, side, 1, "EPSG:32617", PLACE, "float32", **options
    ) as file:
        row, column = np.mgrid[900:1200, 1800:2400]
        file.write((0.02 * row + 0.01 * column).astype("f4"), 1, window=((900, 1200), (1800, 2400)))
    tracemalloc.start()
    x, y, z = read_all(tmp_path / "a.tif").T
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert len(z) == (300 // step) * (600 // step)
    assert z == pytest.approx(0.02 * (PLACE.f - y - 0.5) + 0.01 * (x - PLACE.c - 0.5))
    assert peak_bytes < 200e6


@pytest.mark.parametrize(
    "ground", [np.maximum(SLOPE_M - 158.0, 0.0), 2.0 * (COLUMN - 9.0), np.where(ROW > 5, 100.0, 104.0)]
)
def test_a_beach_a_slope_through_zero_and_a_floor_are_heights(tmp_path, ground):
    assert heights_m(write(tmp_path / "a.tif", ground)) == pytest.approx(ground)


@pytest.mark.parametrize(
    ("options", "said"),
    [({"units": "degC"}, "no known length"), ({"units": "ft", "crs": "EPSG:32617+5703"}, "by the band")],
)
def test_units_that_cannot_be_right_are_refused(tmp_path, options, said):
    with pytest.raises(InputError, match=said):
        heights_m(write(tmp_path / "a.tif", **options))


@pytest.mark.parametrize("name", ["b.vrt", "b.tif", "a.tif.msk", "a.tif.ovr"])
def test_no_file_leads_to_another(tmp_path, name):
    rasterio.shutil.copy(write(tmp_path / "other.tif"), tmp_path / name, driver="VRT")
    with pytest.raises(InputError, match="E-LIDAR-20"):
        heights_m(tmp_path / name if name[0] == "b" else write(tmp_path / "c.tif").rename(tmp_path / "a.tif"))


def test_nor_does_a_tag(tmp_path):
    with rasterio.open(write(tmp_path / "a.tif"), "r+") as file:
        file.update_tags(ns="OVERVIEWS", OVERVIEW_FILE=str(write(tmp_path / "other.tif")))
    with pytest.raises(InputError, match="another file"):
        heights_m(tmp_path / "a.tif")


def test_a_surface_that_a_gis_has_saved_keeps_its_heights_above_take_off(tmp_path):
    tile = read_height_tile(write(tmp_path / "a.tif", crs=add_vertical_datum(CRS(32617), "takeoff").to_wkt()))
    assert crs_height_datum(CRS(tile.crs_wkt)) == "takeoff"


def test_rasters_in_a_folder_count_only_without_lidar_tiles(tmp_path):
    raster = write(tmp_path / "a.tif")
    assert find_tiles(str(tmp_path)) == (raster,)
    (tmp_path / "b.laz").touch()
    assert find_tiles(str(tmp_path)) == (tmp_path / "b.laz",)


def list_cells():
    """x, y and z of SLOPE_M, without a corner, a row and two columns."""
    is_kept = (ROW + COLUMN > 5) & (ROW != 9) & ((COLUMN < 12) | (COLUMN > 13))
    cells = np.dstack([PLACE.c + COLUMN + 0.5, PLACE.f - ROW - 0.5, SLOPE_M])
    return cells[is_kept], np.where(is_kept, SLOPE_M, np.nan)


@pytest.mark.parametrize("order", ["rows", "columns", "random"])
@pytest.mark.parametrize(
    ("header", "line"),
    [
        ("", "{0:.2f} {1:.2f} {2:.2f}\n"),
        ("\ufeffX,Y,Z\r\n", "{0},{1},{2}\r\n"),
        ("# DGM1\nHochwert\tRechtswert\tZ\n", "{1}\t{0}\t{2}\n"),
        ("x;y;z\n", "{0};{1};{2}\n"),
        ("Easting,Northing,Zone,Elevation\n", "{0},{1},17,{2}\n"),
        ("", "   {0:12.2f}  {1:12.2f}  {2:8.2f}\n"),
    ],
)
def test_an_xyz_grid_may_have_any_order_and_gaps(tmp_path, order, header, line):
    cells, expected_m = list_cells()
    rows = {
        "rows": ...,
        "columns": np.lexsort(cells.T[1::-1]),
        "random": np.random.default_rng(0).permutation(len(cells)),
    }
    text = header + "".join(line.format(*cell) for cell in cells[rows[order]])
    (tmp_path / "a.xyz").write_bytes((text.replace(".", ",") if ";" in line else text).encode())
    (tmp_path / "a.prj").write_text(CRS("EPSG:32617").to_wkt("WKT1_ESRI"))
    assert heights_m(tmp_path / "a.xyz") == pytest.approx(expected_m, nan_ok=True)


def test_an_xyz_grid_may_end_in_a_web_page(tmp_path):
    cells, expected_m = list_cells()
    text = "".join(f"{x} {y} {z}\n" for x, y, z in cells) + "<!DOCTYPE html>\n<html>1 2 3</html>\n"
    (tmp_path / "a.xyz").write_text(text)
    (tmp_path / "a.prj").write_text(CRS("EPSG:32617").to_wkt("WKT1_ESRI"))
    assert heights_m(tmp_path / "a.xyz") == pytest.approx(expected_m, nan_ok=True)


def test_the_zone_may_stand_before_each_easting(tmp_path):
    (tmp_path / "a.xyz").write_text("".join(f"17{x} {y} {z}\n" for x, y, z in list_cells()[0]))
    tile = read_stated_tile(tmp_path / "a.xyz", "navd88", "EPSG:32617")
    west, _ = Transformer.from_crs(CRS(tile.crs_wkt).to_2d(), "EPSG:32617").transform(*tile.minimum[:2])
    assert west == pytest.approx(PLACE.c, abs=1.0)


def test_the_key_for_the_unit_of_heights_outranks_that_of_their_datum(tmp_path):
    keys = {1024: 1, 1025: 1, 3072: 32617, 4096: 5703, 4099: 9003}
    directory = [1, 1, 0, len(keys), *(part for key, value in keys.items() for part in (key, 0, 1, value))]
    tags = [
        (34735, "H", len(directory), directory),
        (33550, "d", 3, (1.0, 1.0, 0.0)),
        (33922, "d", 6, (0.0, 0.0, 0.0, PLACE.c, PLACE.f, 0.0)),
    ]
    tifffile.imwrite(tmp_path / "a.tif", (SLOPE_M / US_FOOT_M).astype("f4"), extratags=tags)
    assert heights_m(tmp_path / "a.tif", None) == pytest.approx(SLOPE_M, abs=1e-4)


@pytest.mark.parametrize(
    ("spoil", "found"),
    [
        (lambda text: text[:-18], "cut off"),
        (lambda text: text + "500001.5 4100001.5 high\n", "high"),
        (lambda text: text + "500001.83 4100001.21 150\n500007.77 4100003.12 150\n", "no regular grid"),
    ],
)
def test_a_text_that_is_no_xyz_grid_is_refused(tmp_path, spoil, found):
    (tmp_path / "a.xyz").write_text(spoil("".join(f"{x} {y} {z:.2f}\n" for x, y, z in list_cells()[0])))
    with pytest.raises(InputError) as refusal:
        read_height_tile(tmp_path / "a.xyz", "navd88", crs="EPSG:32617")
    assert found in refusal.value.found

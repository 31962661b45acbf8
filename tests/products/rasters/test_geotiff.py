"""Files of our own writer, as GDAL and tifffile read them."""

import numpy as np
import pytest
import rasterio
import tifffile
from pyproj import CRS
from rasterio.enums import Resampling

from epitransfer.pipeline.products.rasters import tiff_file
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_blocks, write_cog
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout

GRID, UTM = Grid(500_000.0, 4_000_000.0, 0.5, 524, 1100), CRS("EPSG:32617")
RGB = [RasterBand(name) for name in ("red", "green", "blue")]
ROW, COLUMN = np.indices(GRID.shape)
# With a hole, and with a block that is empty.
VALID = (np.hypot(ROW - 200, COLUMN - 500) > 90) & ((ROW < 512) | (COLUMN < 512))
WAVES = 128.0 + 100.0 * np.sin([ROW / 30.0, COLUMN / 30.0, (ROW + COLUMN) / 50.0])


def tiles_of(values, size):
    tiles = [RasterTile(tile, values[:, *GRID.slices(tile)], VALID[GRID.slices(tile)]) for tile in GRID.tiles(size)]
    return [tile for tile in reversed(tiles) if tile.valid.any()]


def check_order(path):
    """The rules of a cloud-optimised file: directories first, then the blocks from coarse to fine, row by row."""
    data = path.read_bytes()
    with tifffile.TiffFile(path) as file:
        pages = sorted(file.pages, key=lambda page: page.imagewidth)
    assert max(page.offset for page in pages) < pages[0].dataoffsets[0]
    offsets = [offset for page in pages if not page.is_mask for offset in page.dataoffsets]
    assert offsets == sorted(offsets)
    for page in pages:
        for start, size in zip(page.dataoffsets, page.databytecounts, strict=True):
            assert int.from_bytes(data[start - 4 : start], "little") == size
            assert data[start + size - 4 : start + size] == data[start + size : start + size + 4]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dtype", "bands", "alpha", "is_big"),
    [("float32", 2, False, False), ("float64", 1, False, True), ("int16", 1, False, True), ("uint8", 3, True, False)],
)
def test_values_gaps_and_overviews_come_back(tmp_path, monkeypatch, dtype, bands, alpha, is_big):
    monkeypatch.setattr(tiff_file, "_MOST_CLASSIC_BYTES", 0 if is_big else 1 << 32)
    values, path = (WAVES[:bands] - (0 if alpha else 99)).astype(dtype), tmp_path / "a.tif"
    write_cog(path, UTM, GRID, RGB[:bands], tiles_of(values, 333), dtype=dtype, alpha=alpha, tags={"A": "b"})
    check_order(path)
    assert (path.read_bytes()[2:3] == b"+") == is_big
    expected = np.ma.masked_array(values, np.broadcast_to(~VALID, values.shape))
    with rasterio.open(path) as file:
        assert (file.crs.to_epsg(), tuple(file.bounds), file.tags()["A"]) == (32617, GRID.box, "b")
        assert file.tags(ns="IMAGE_STRUCTURE")["LAYOUT"] == "COG"
        assert file.overviews(1) == [2, 4]
        np.testing.assert_array_equal(file.read(masked=True)[:bands].filled(7), expected.filled(7))
    means = expected.reshape(bands, 262, 2, 550, 2).mean(axis=(2, 4))
    with rasterio.open(path, overview_level=0) as file:
        np.testing.assert_allclose(file.read(masked=True)[:bands].filled(7), means.filled(7), atol=0.51)


def test_jpeg_keeps_colours_and_mask_and_does_not_depend_on_the_tiles(tmp_path):
    layout, values = BlockLayout(GRID, 3, "uint8", jpeg_quality=92), (WAVES * VALID).astype(np.uint8)
    for size in (1024, 200):
        write_blocks(tmp_path / f"{size}.tif", UTM, layout, RGB, map(layout.encode, tiles_of(values, size)))
    assert (tmp_path / "1024.tif").read_bytes() == (tmp_path / "200.tif").read_bytes()
    check_order(tmp_path / "200.tif")
    with rasterio.open(tmp_path / "200.tif") as file:
        assert [one.name for one in file.colorinterp] == ["red", "green", "blue"]
        np.testing.assert_array_equal(file.dataset_mask() > 0, VALID)
        assert np.abs(file.read() - WAVES)[:, VALID].mean() < 1.5


def test_options_of_gdal_still_apply(tmp_path):
    write_cog(tmp_path / "a.tif", UTM, GRID, RGB[:1], tiles_of(WAVES[:1], 2000), options={"COMPRESS": "lzw"})
    with rasterio.open(tmp_path / "a.tif") as file:
        assert file.compression.name == "lzw"
        np.testing.assert_array_equal(file.read(1), np.where(VALID, WAVES[0], np.nan).astype(np.float32))


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(600, 4097), (3001, 1027), (1026, 2050)])
def test_overviews_of_any_size_show_each_value_at_its_place(tmp_path, shape):
    grid = Grid(500_000.0, 4_000_000.0, 1.0, *shape)
    places = np.indices(shape, np.float32) + 0.5
    write_cog(tmp_path / "a.tif", UTM, grid, RGB[:2], [RasterTile(grid, places)])
    for level in range(len(BlockLayout(grid, 2).shapes) - 1):
        with rasterio.open(tmp_path / "a.tif", overview_level=level) as file:
            cells = np.reshape(file.res[::-1], (2, 1, 1))
            errors = np.abs(file.read() / cells - np.indices(file.shape) - 0.5)
        # A last block of one or two cells has no slope.
        assert errors[:, :-2, :-2].max() < 0.02
        assert errors.max() < 0.5


@pytest.mark.parametrize("dtype", ["float32", pytest.param("float64", marks=pytest.mark.slow), "uint8"])
def test_an_overview_of_an_odd_size_is_that_of_gdal(tmp_path, dtype):
    grid = GRID.window(0, 0, 523, 1021)
    values, valid = WAVES[:1, :523, :1021].astype(dtype), VALID[:523, :1021]
    write_cog(tmp_path / "a.tif", UTM, grid, RGB[:1], [RasterTile(grid, values, valid)], dtype=dtype)
    with rasterio.open(tmp_path / "a.tif", overview_level=0) as file:
        found = file.read(1, masked=True)
    with rasterio.open(tmp_path / "a.tif", OVERVIEW_LEVEL="NONE") as file:
        expected = file.read(1, masked=True, out_shape=found.shape, resampling=Resampling.average)
    assert np.mean(found.mask != expected.mask) < 0.005
    assert np.abs(found.astype(float) - expected).max() < 1.1
    assert abs(np.mean(found.astype(float) - expected)) < 0.2

"""Copies and cuts of our own GeoTIFFs, as GDAL reads them."""

import numpy as np
import pytest
import rasterio
import shapely
from pyproj import CRS
from scipy.ndimage import gaussian_filter

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.geotiff import JPEG_QUALITY, RasterBand, write_blocks
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, RasterTile
from epitransfer.pipeline.quality.verdict import Judgement

GRID = Grid(500_000.0, 4_000_000.0, 0.1, 600, 1100)
AREA = shapely.Point(500_051.23, 3_999_971.17).buffer(21.0)
BANDS = [RasterBand(name, "1", {"CENTRAL_WAVELENGTH_UM": "0.5"}) for name in ("red", "green", "blue")]
LAYOUTS = {
    "jpeg": BlockLayout(GRID, 3, "uint8", JPEG_QUALITY),
    "alpha": BlockLayout(GRID, 3, "uint8", alpha=True),
    "floats": BlockLayout(GRID, 3),
}


def write(path, layout, verdict=None):
    values = 128.0 + 300.0 * gaussian_filter(np.random.default_rng(0).normal(size=(3, *GRID.shape)), (0, 2, 2))
    valid = np.indices(GRID.shape).sum(axis=0) > 700
    tile = layout.encode(RasterTile(GRID, values.clip(1, 255), valid))
    write_blocks(path, CRS("EPSG:32617+5703"), layout, BANDS, [tile], verdict=verdict, tags={"VALUES": "test"})
    return path


@pytest.mark.slow
@pytest.mark.parametrize("name", LAYOUTS)
def test_a_copy_is_the_file_that_would_have_been_written_with_the_verdict(tmp_path, name):
    StoredRaster.open(write(tmp_path / "a.tif", LAYOUTS[name])).copy(tmp_path / "b.tif", Judgement())
    assert (tmp_path / "b.tif").read_bytes() == write(tmp_path / "c.tif", LAYOUTS[name], Judgement()).read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "levels"), [("jpeg", 0.5), ("alpha", 0.0), ("floats", 0.0)])
def test_a_cut_keeps_the_values_inside_and_erases_the_others(tmp_path, name, levels):
    StoredRaster.open(write(tmp_path / "a.tif", LAYOUTS[name])).cut(tmp_path / "b.tif", AREA, Work(), None)
    with rasterio.open(tmp_path / "a.tif") as whole, rasterio.open(tmp_path / "b.tif") as part:
        window = whole.window(*part.bounds).round_offsets().round_lengths()
        expected, found = whole.read(2, window=window, masked=True), part.read(2, masked=True)
        x, y = np.reshape(part.xy(*np.indices(part.shape).reshape(2, -1)), (2, *part.shape))
        assert (part.tags()["VALUES"], part.descriptions[1]) == ("test", "green")
    np.testing.assert_array_equal(~found.mask, ~expected.mask & shapely.contains_xy(AREA, x, y))
    assert np.abs(found.astype(float) - expected)[shapely.contains_xy(AREA.buffer(-2.0), x, y)].mean() <= levels
    assert not np.nan_to_num(found.data)[~shapely.contains_xy(AREA.buffer(3.3), x, y)].any()

"""Exports in grids whose axes do not point east and north, or count in other units; and the .prj file."""

from pathlib import Path
from typing import Any

import geopandas
import laspy
import numpy as np
import pandas as pd
import pytest
import rasterio
import rasterio.warp
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import check_map_axes, horizontal_map_crs, output_transform
from epitransfer.pipeline.core.geodesy.crs_texts import prj_text
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import convert_points
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.contours import write_contours_dxf
from epitransfer.pipeline.products.rasters.contours import trace_contours
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from tests.support.files.point_files import LOW, export_points, synthetic_columns, write_points

NO_FACTS: dict[str, Any] = {"ingest": {}, "refine": {}, "fuse": {}}
GRIDS = [
    ("EPSG:2048", 18.87, -33.93),  # west and south
    ("EPSG:29371", 11.9, -17.9),  # the same, in German legal metres
    ("EPSG:5513", 14.4, 50.1),  # south and west, which mirrors the map
    ("EPSG:5515", 14.4, 50.1),  # the same, with a method that WKT 1 lacks
    ("EPSG:31467", 9.1, 48.8),  # north and east
    ("EPSG:2314", -61.4, 10.5),  # Clarke's feet
    ("+proj=tmerc +lon_0=19 +axis=wsu +datum=WGS84", 18.87, -33.93),
    ("+proj=tmerc +lon_0=19 +axis=wnu +datum=WGS84", 18.87, -33.93),
]


@pytest.mark.slow
@pytest.mark.parametrize(("crs", "longitude", "latitude"), GRIDS)
def test_every_file_lies_at_the_site(tmp_path: Path, crs: str, longitude: float, latitude: float) -> None:
    own = CRS(f"+proj=tmerc +lon_0={longitude} +lat_0={latitude} +x_0={LOW[0]} +y_0={LOW[1]} +datum=WGS84").to_3d()
    columns = synthetic_columns(3000) | {"quality": np.ones(3000, np.uint8)}
    east, north = np.array([columns["x"], columns["y"]]) - LOW[:, None]
    write_points(tmp_path / "points", columns | {"z": 100.0 + 0.1 * east + 0.2 * north}, own)
    points, _ = convert_points(PointDataset(tmp_path / "points"), crs, None, NO_FACTS)
    for suffix in ("csv", "laz", "gpkg", "parquet"):
        export_points(points, tmp_path / f"a.{suffix}")
    las, rows = laspy.read(tmp_path / "a.laz"), pd.read_csv(tmp_path / "a.csv")
    tables = geopandas.read_file(tmp_path / "a.gpkg", layer="points"), geopandas.read_parquet(tmp_path / "a.parquet")
    files = (rows, CRS((tmp_path / "a.prj").read_text())), (las, las.header.parse_crs()), *((t, t.crs) for t in tables)
    unit_m = points.crs.axis_info[2].unit_conversion_factor
    # Within the accuracy of the datum shifts that PROJ may choose.
    for found, stated in files:
        x, y = Transformer.from_crs(horizontal_part(stated), own, always_xy=True).transform(found.x, found.y)
        assert np.array(found.z) * unit_m == pytest.approx(100.0 + 0.1 * (x - LOW[0]) + 0.2 * (y - LOW[1]), abs=1.0)
    if "wnu" in crs:
        with pytest.raises(UsageError, match="GeoTIFF cannot hold"):
            export_points(points, tmp_path / "a.tif")
        return
    export_points(points, tmp_path / "a.tif")
    with rasterio.open(tmp_path / "a.tif") as file:
        heights = file.read(1).ravel()
        x, y = rasterio.transform.xy(file.transform, *np.indices(file.shape).reshape(2, -1))
        x, y = np.array(rasterio.warp.transform(file.crs, own.to_2d().to_wkt(), x, y))
    assert np.nanmedian(np.abs(heights * unit_m - 100.0 - 0.1 * (x - LOW[0]) - 0.2 * (y - LOW[1]))) < 1.0


@pytest.mark.slow
def test_kilometres_keep_their_millimetres_and_are_not_called_inches(tmp_path: Path) -> None:
    columns = synthetic_columns(3000)
    write_points(tmp_path / "points", columns | {"z": 0.1 * (columns["x"] - LOW[0])}, CRS(32617).to_3d())
    crs = "+proj=utm +zone=17 +datum=WGS84 +units=km"
    points, _ = convert_points(PointDataset(tmp_path / "points"), crs, None, NO_FACTS)
    for name in ("a.csv", "a.laz", "a.copc.laz"):
        export_points(points, tmp_path / name)
    write_contours_dxf(trace_contours(build_terrain(points, Work()), None, None, Work()), tmp_path / "a.dxf")
    for found in (pd.read_csv(tmp_path / "a.csv"), laspy.read(tmp_path / "a.laz"), laspy.read(tmp_path / "a.copc.laz")):
        assert 1000.0 * np.sort(np.array(found.x)) == pytest.approx(np.sort(columns["x"]), abs=0.001)
    words = (tmp_path / "a.dxf").read_text().split()
    assert words[words.index("$INSUNITS") + 2] == "0"


def test_a_projection_that_proj_lacks_is_named() -> None:
    with pytest.raises(MissingInformationError, match="E-CRS-05"):
        output_transform("EPSG:3052", EnuFrame(64.1, -21.9, 0.0), "egm96")


def test_a_run_keeps_axes_east_and_north() -> None:
    assert horizontal_map_crs(CRS(2048), EnuFrame(-33.93, 18.87, 0.0)).name == "Hartebeesthoek94 / UTM zone 34S"
    with pytest.raises(UsageError, match=r"(?s)has axes west, south.*export RUN"):
        check_map_axes(CRS("EPSG:2048+5773"))


@pytest.mark.parametrize("code", ["EPSG:32617+5703", "EPSG:2284+6360", "EPSG:2048+5773"])
def test_a_prj_file_is_wkt_1(code: str) -> None:
    text = prj_text(CRS(code))
    assert text.startswith("COMPD_CS[")
    assert CRS.from_wkt(text) == CRS(code)


def test_a_prj_file_keeps_the_datum_shift_of_the_user() -> None:
    assert "TOWGS84[1,2,3" in prj_text(CRS("+proj=utm +zone=33 +ellps=bessel +towgs84=1,2,3"))

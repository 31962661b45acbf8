"""Each exported outline is read again as the same area."""

import numpy as np
import pyarrow as pa
import pytest
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.crs_texts import prj_text
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines
from epitransfer.pipeline.products.exports.buildings import write_buildings_dxf, write_buildings_gpkg
from epitransfer.pipeline.products.exports.contours import write_contours_dxf, write_contours_gpkg
from epitransfer.pipeline.products.exports.seamlines import write_seamlines_dxf, write_seamlines_gpkg
from epitransfer.pipeline.products.measuring.areas import place_outlines
from epitransfer.pipeline.products.measuring.volume import Volume
from epitransfer.pipeline.products.measuring.volume_tables import write_volumes_gpkg
from epitransfer.pipeline.products.rasters.contours import Contours

X, Y = 738_700.25, 4_153_800.75
OUTER, YARD, SHED = (shapely.box(X + k, Y + k, X + 40 - k, Y + 30 - k) for k in (0, 5, 10))
SYSTEMS = {"metres": CRS("EPSG:32617+5703"), "feet": CRS("EPSG:2284+6360"), "local": IdentityTransform().crs}
pytestmark = pytest.mark.parametrize("crs", SYSTEMS.values(), ids=SYSTEMS)


def assert_comes_back(path, crs, expected):
    path.with_suffix(".prj").write_text(prj_text(crs))
    areas, unplaced = place_outlines(read_outlines(path)[0], crs, (X, Y, 0, X + 40, Y + 30, 0))
    assert (len(areas), unplaced) == (len(expected), [])
    assert all(one.polygon.symmetric_difference(other).area < 1e-4 for one, other in zip(areas, expected, strict=True))
    return [one.name for one in areas]


@pytest.mark.parametrize(("name", "write"), [("a.gpkg", write_buildings_gpkg), ("a.dxf", write_buildings_dxf)])
def test_a_footprint_keeps_its_courtyard(tmp_path, crs, name, write):
    footprints = [OUTER - YARD, SHED]
    write(pa.table({"ground_z": [80.0, 81.0], "geometry": [one.wkb for one in footprints]}), crs, tmp_path / name)
    assert_comes_back(tmp_path / name, crs, footprints)


@pytest.mark.parametrize(("name", "write"), [("a.gpkg", write_seamlines_gpkg), ("a.dxf", write_seamlines_dxf)])
def test_an_island_of_the_seamlines_keeps_its_photo(tmp_path, crs, name, write):
    parts = {"DJI_1": shapely.MultiPolygon([OUTER - YARD, SHED]), "Süd 砂": shapely.MultiPolygon([YARD - SHED])}
    write(parts, crs, tmp_path / name)
    names = assert_comes_back(tmp_path / name, crs, [OUTER - YARD, SHED, YARD - SHED])
    photos = [one.properties.get("photo") for one in read_outlines(tmp_path / name)[0]]
    assert photos == ["DJI_1", "DJI_1", "Süd 砂"] or names == ["DJI_1 1", "DJI_1 2", "Süd 砂"]


@pytest.mark.parametrize(("name", "write"), [("a.gpkg", write_contours_gpkg), ("a.dxf", write_contours_dxf)])
def test_closed_contours_are_outlines(tmp_path, crs, name, write):
    lines = shapely.force_3d([OUTER.exterior, YARD.exterior, shapely.LineString(SHED.exterior.coords[:4])], 80.0)
    table = pa.table({"is_index": np.zeros(3, bool), "geometry": [shapely.LineString(one).wkb for one in lines]})
    write(Contours(table, crs, "1 m"), tmp_path / name)
    assert_comes_back(tmp_path / name, crs, [OUTER, YARD])
    assert ["not closed" in one.problem for one in read_outlines(tmp_path / name)[1]] == [True]


def test_a_table_of_volumes_keeps_its_names(tmp_path, crs):
    pile = Volume("gravel", 1.0, 0.1, 600.0, 10, outline_wkt=(OUTER - YARD).wkt)
    write_volumes_gpkg([pile], [], tmp_path / "a.gpkg", crs=crs)
    assert assert_comes_back(tmp_path / "a.gpkg", crs, [OUTER - YARD]) == ["gravel"]

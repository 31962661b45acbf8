"""The CRS and the epoch of points files, as other programs read and save them."""

import json

import geopandas
import pyarrow.parquet as pq
import pytest
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.geodesy.crs import (
    add_vertical_datum,
    coordinate_epoch,
    crs_height_datum,
    output_transform,
)
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, IdentityTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset, write_dataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints
from epitransfer.pipeline.core.points.selection import select_quality
from tests.support.files.point_files import export_points, synthetic_columns, tables_of, write_points

SYSTEMS = {
    "ellipsoidal": add_vertical_datum(CRS(32617), "ellipsoidal"),
    "ellipsoidal in feet": add_vertical_datum(CRS(6595), "ellipsoidal"),
    "above an old ellipsoid": CRS(27700).to_3d(),
    "WGS 84 on an old datum": add_vertical_datum(CRS(27700), "ellipsoidal"),
    "geoid": CRS("EPSG:32617+5773"),
    "geoid in feet": CRS("EPSG:2284+6360"),
    "take-off in feet": add_vertical_datum(CRS(2284), "takeoff"),
    "local": IdentityTransform().crs,
}


def read_geo(path):
    return json.loads(pq.read_metadata(path).metadata[b"geo"])


@pytest.mark.costly
@pytest.mark.parametrize(
    "name", [name if name == "ellipsoidal" else pytest.param(name, marks=pytest.mark.slow) for name in SYSTEMS]
)
def test_geopandas_saves_the_points_with_their_heights(tmp_path, name):
    crs = SYSTEMS[name]
    write_points(tmp_path / "points", synthetic_columns(20), crs)
    points = PointDataset(tmp_path / "points")
    assert points.crs == crs
    export_points(points, tmp_path / "a.parquet")
    export_points(points, tmp_path / "a.gpkg")
    frames = [geopandas.read_parquet(tmp_path / one) for one in ("points", "a.parquet")]
    for number, frame in enumerate([*frames, geopandas.read_file(tmp_path / "a.gpkg", layer="points")]):
        frame.to_file(tmp_path / f"{number}.gpkg")
        saved = geopandas.read_file(tmp_path / f"{number}.gpkg")
        assert saved.geometry.z.tolist() == frame["z"].tolist()
        assert saved.crs.sub_crs_list[0].name == (crs.sub_crs_list or [crs])[0].name
        assert crs_height_datum(saved.crs) == crs_height_datum(crs)
        assert saved.crs.axis_info[2].unit_name == crs.axis_info[2].unit_name


@pytest.mark.costly
@pytest.mark.parametrize(("code", "place"), [(6346, (7e5, 4.15e6, 100.0)), (6595, (1.15e7, 3.7e6, 300.0))])
def test_proj_takes_the_stored_heights_as_ellipsoidal(tmp_path, code, place):
    """The shift from NAD83(2011) to the ITRF changes such a height by more than a metre."""
    crs = add_vertical_datum(CRS(code), "ellipsoidal")
    write_points(tmp_path / "points", synthetic_columns(5), crs)
    export_points(PointDataset(tmp_path / "points"), tmp_path / "a.gpkg")
    frame = geopandas.read_parquet(tmp_path / "points")
    frame.to_file(tmp_path / "copy.gpkg")
    exported = geopandas.read_file(tmp_path / "a.gpkg", layer="points")
    expected = Transformer.from_crs(crs, 7789).transform(*place)
    for stored in (frame, exported, geopandas.read_file(tmp_path / "copy.gpkg")):
        assert Transformer.from_crs(stored.crs, 7789).transform(*place) == pytest.approx(expected, abs=1e-3)


def test_a_crs_with_three_axes_from_an_earlier_version(tmp_path):
    write_points(tmp_path / "points", synthetic_columns(5), SYSTEMS["ellipsoidal"])
    for file in (tmp_path / "points").iterdir():
        table, geo = pq.read_table(file), read_geo(file)
        geo["columns"]["geometry"]["crs"] = CRS(32617).to_3d().to_json_dict()
        pq.write_table(table.replace_schema_metadata(table.schema.metadata | {b"geo": json.dumps(geo)}), file)
    export_points(PointDataset(tmp_path / "points"), tmp_path / "a.parquet")
    assert PointDataset(tmp_path / "points").crs == CRS(32617).to_3d()
    assert geopandas.read_parquet(tmp_path / "a.parquet").crs.to_wkt("WKT1_GDAL")


def test_an_export_has_only_the_encodings_of_parquet_1(tmp_path):
    """They are all that fastparquet knows."""
    write_points(tmp_path / "points", synthetic_columns(20))
    export_points(PointDataset(tmp_path / "points"), tmp_path / "a.parquet")
    group = pq.read_metadata(tmp_path / "a.parquet").row_group(0)
    encodings = {one for number in range(group.num_columns) for one in group.column(number).encodings}
    assert encodings <= {"PLAIN", "RLE", "RLE_DICTIONARY"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("datum", "stated", "crs", "epoch"),
    [
        ("ITRF2014", 2026.0, "auto", 2026.0),
        ("ITRF2014", 2026.0, "EPSG:6346", None),
        ("NAD83(2011)", 2010.0, "auto", None),
        ("auto", None, "auto", None),
    ],
)
def test_only_coordinates_that_move_have_an_epoch(tmp_path, datum, stated, crs, epoch):
    frame = EnuFrame(37.5, -78.7, 100.0, datum, stated)
    source, target = (output_transform(one, frame, "ellipsoidal") for one in ("auto", crs))
    (tmp_path / "points").mkdir()
    write_dataset(tmp_path / "points", tables_of(synthetic_columns(20)), source.crs, coordinate_epoch(source))
    points = PointDataset(tmp_path / "points")
    points = points if crs == "auto" else ReprojectedPoints(points, source, target)
    export_points(select_quality(points, 3), tmp_path / "a.parquet")
    assert read_geo(tmp_path / "a.parquet")["columns"]["geometry"].get("epoch") == epoch

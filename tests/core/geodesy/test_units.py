"""Feet in and out, and areas on the ground."""

import struct
from pathlib import Path

import geopandas
import laspy
import numpy as np
import pytest
import rasterio
from laspy.vlrs.known import GeoKeyDirectoryVlr, GeoKeyEntryStruct
from pyproj import CRS, Geod, Transformer
from pyproj.crs import Datum

from epitransfer.pipeline.core.errors import EmptyResultError, MissingInformationError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates, in_crs_units, write_dataset
from epitransfer.pipeline.core.points.reprojection import convert_points
from epitransfer.pipeline.inputs.readers.lidar import decoding as lidar_decoding
from epitransfer.pipeline.inputs.readers.lidar.tiles import tile_crs
from epitransfer.pipeline.products.measuring.changes import compare_surfaces
from epitransfer.pipeline.products.measuring.volume import measure_each
from tests.support.files.point_files import export_points, synthetic_columns, write_points
from tests.support.scenes.changed_hills import flown
from tests.support.scenes.volume_scenes import EXACT, areas, placed_areas, ring, site

FOOT = 1200 / 3937


def converted(points: PointDataset, crs: str) -> PointDataset:
    return convert_points(points, crs, None, {"ingest": {}, "refine": {}, "fuse": {}})[0]


@pytest.mark.slow
@pytest.mark.parametrize("own", [CRS("EPSG:32617+5703"), CRS("EPSG:32617+5773"), CRS(32617).to_3d()], ids=range(3))
def test_exports_in_feet(tmp_path: Path, own: CRS) -> None:
    columns = synthetic_columns(300) | {"z": np.full(300, 100.0)}
    write_points(tmp_path / "points", columns, own)
    points = converted(PointDataset(tmp_path / "points"), "EPSG:6595")
    for suffix in ("laz", "gpkg", "parquet", "tif"):
        export_points(points, tmp_path / f"a.{suffix}")
    x, _ = Transformer.from_crs(32617, 6595).transform(columns["x"], columns["y"])
    las = laspy.read(tmp_path / "a.laz")
    tables = geopandas.read_file(tmp_path / "a.gpkg", layer="points"), geopandas.read_parquet(tmp_path / "a.parquet")
    for found, crs in ((las, las.header.parse_crs()), *((table, table.crs) for table in tables)):
        assert np.sort(np.array(found.x)) == pytest.approx(np.sort(x), abs=0.001)
        assert np.array(found.z) == pytest.approx(100.0 / FOOT, abs=0.001)
        assert [axis.unit_conversion_factor for axis in crs.axis_info] == pytest.approx([FOOT] * 3)
    assert np.sort(las.sigma_z) == pytest.approx(np.sort(columns["sigma_z_m"]), rel=1e-4)
    with rasterio.open(tmp_path / "a.tif") as file:
        assert (file.units[0], np.nanmean(file.read(1))) == ("ftUS", pytest.approx(100.0 / FOOT, abs=0.001))
        assert CRS(file.crs.to_wkt()).axis_info[-1].unit_conversion_factor == pytest.approx(FOOT)


def test_a_run_stores_feet(tmp_path: Path) -> None:
    table, crs = next(site(tmp_path, 1).tables()), CRS("EPSG:2284+5703")
    write_dataset(tmp_path, [in_crs_units(table, crs)], crs)
    (stored,) = PointDataset(tmp_path).tables()
    np.testing.assert_allclose(coordinates(stored) * (FOOT, FOOT, 1.0), coordinates(table), rtol=1e-12)
    assert [stored.schema.field(name).metadata[b"unit"] for name in ("x", "z", "sigma_x_m")] == [b"ftUS", b"m", b"m"]


@pytest.mark.slow
@pytest.mark.parametrize("crs", ["EPSG:3857", "EPSG:6595+6360", "EPSG:6595+5703"])
def test_areas_and_volumes_are_on_the_ground(tmp_path: Path, crs: str) -> None:
    points, outline = converted(site(tmp_path, 1), crs), ring(-15.0, 9.5)
    # The second outline is the boundary of the site.
    file = areas(tmp_path / "a.geojson", outline, ring(0.0, 90.0))
    (found,), (skipped,) = measure_each(points, placed_areas(file, points.crs), EXACT)
    assert found.area_m2 == pytest.approx(
        Geod(ellps="WGS84").polygon_area_perimeter(*np.transpose(outline))[0], rel=1e-4
    )
    assert found.volume_m3 == pytest.approx(np.pi * 8.0**2 * 4.0 / 3.0, rel=0.01)
    assert skipped.name == "pile 2"
    changes = compare_surfaces(
        converted(flown(tmp_path / "a", 1), crs), converted(flown(tmp_path / "b", 2, later=True), crs)
    )
    assert changes.areas[0].volume_m3 == pytest.approx(100.0, rel=0.08)
    assert changes.shift_m == pytest.approx((0.4, -0.3, 0.25), abs=0.08)


def test_a_surface_without_heights_is_an_error(tmp_path: Path) -> None:
    write_points(tmp_path / "points", synthetic_columns(50) | {"quality": np.full(50, 4, np.uint8)})
    with pytest.raises(EmptyResultError, match="no height"):
        export_points(PointDataset(tmp_path / "points"), tmp_path / "a.tif")
    assert not list(tmp_path.glob("a.*"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.laz", pytest.param("a.copc.laz", marks=pytest.mark.slow)])
def test_las_headers_state_only_what_is_true(tmp_path: Path, name: str) -> None:
    write_points(tmp_path / "points", synthetic_columns(300))
    export_points(PointDataset(tmp_path / "points"), tmp_path / name)
    las = laspy.read(tmp_path / name)
    assert las.header.number_of_points_by_return[0] == 300
    assert struct.unpack_from("<I", (tmp_path / name).read_bytes(), 107) == (0,)
    assert {one.options for one in las.header.vlrs.get("ExtraBytesVlr")[0].extra_bytes_structs} == {0}
    if "copc" in name:
        with laspy.CopcReader.open(tmp_path / name) as file:
            assert (file.copc_info.gps_min, file.copc_info.gps_max) == (las.gps_time.min(), las.gps_time.max())


def keyed_crs(keys: dict[int, int], stated: str | None = None) -> CRS:
    header, record = laspy.LasHeader(), GeoKeyDirectoryVlr()
    record.geo_keys = [GeoKeyEntryStruct(key, 0, 1, value) for key, value in keys.items()]
    header.vlrs.append(record)
    return CRS(tile_crs(header, Path("a.las"), stated).to_wkt())


@pytest.mark.costly
@pytest.mark.parametrize(
    ("keys", "stated", "x_unit", "z"),
    [
        ({3072: 6595, 4096: 5030, 4099: 9003}, None, 1.0, 100.0 / FOOT),
        ({3072: 6595, 4096: 5773, 4099: 9003}, None, 1.0, 130.0 / FOOT),
        ({3072: 6595, 4096: 5102, 4099: 9001}, None, 1.0, 130.0),
        ({3072: 6346, 3076: 9003, 4096: 5103}, None, FOOT, 130.0 / FOOT),
        ({3072: 6346, 4099: 9002}, "navd88", 1.0, 130.0 / 0.3048),
        ({3072: 26717}, "ellipsoidal", 1.0, 100.0),
        ({3072: 26717, 4096: 5030}, None, 1.0, 100.0),
    ],
)
def test_units_and_heights_of_geotiff_keys(keys: dict[int, int], stated: str | None, x_unit: float, z: float) -> None:
    found = CrsTransform(keyed_crs(keys, stated), EnuFrame(37.5, -78.3, 100.0), geoid=-30.0).crs_from_enu(np.zeros(3))
    x, _ = Transformer.from_crs(4326, keys[3072]).transform(37.5, -78.3)
    assert found[::2] == pytest.approx((x / x_unit, z), abs=0.005)


def test_old_and_private_geotiff_codes() -> None:
    for code in range(5101, 5107):
        # They are the EPSG codes of the datums.
        assert keyed_crs({3072: 32617, 4096: code}).sub_crs_list[1].datum.name == Datum.from_epsg(code).name
    with pytest.raises(MissingInformationError, match="E-LIDAR-03"):
        keyed_crs({3072: 32767, 2048: 4269}, "navd88")


def test_the_decoder_sets_no_memory_limit_on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.platform", "darwin")
    monkeypatch.setattr("resource.setrlimit", lambda *_: pytest.fail("macOS refuses this"))
    assert lidar_decoding._run_with_memory_limit(abs, -1) == 1

"""Points in other formats, read back by other programs."""

import csv
import sqlite3
import subprocess
import sys
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import geopandas
import laspy
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import rasterio
import typer
from defusedxml.ElementTree import fromstring
from pyproj import CRS, Transformer
from typer.testing import CliRunner

from epitransfer.pipeline.core.errors import InputError, ResourceError, UsageError
from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints, run_transform
from epitransfer.pipeline.products.exports.las import gps_time, to_wkt1, write_copc, write_las
from epitransfer.stages.commands.export import command
from tests.support.files.point_files import COMPOUND, SUFFIXES, export_points, synthetic_columns, write_points
from tests.support.flights import epitransfer

COUNT = 6000
FULL_DISK = """
import resource, signal, sys
from pathlib import Path
from epitransfer.pipeline.core.errors import ResourceError
from tests.support.files.point_files import export_points
from epitransfer.pipeline.core.points.geoparquet import PointDataset
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
# Python would leave the cut files of modules that are imported later.
sys.dont_write_bytecode = True
if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[3]), int(sys.argv[3])))
    for suffix in sys.argv[4:]:
        try:
            export_points(PointDataset(Path(sys.argv[1])), Path(sys.argv[2]) / f"p{suffix}")
        except ResourceError as error:
            print(f"{suffix}={error.code}")
"""
SITE = EnuFrame(37.5, -78.7, 100.0)


@pytest.fixture(scope="module")
def points(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("run") / "points"
    write_points(folder, synthetic_columns(COUNT))
    return folder


@pytest.fixture(scope="module")
def table(points: Path) -> pa.Table:
    return pa.concat_tables(PointDataset(points).tables())


def values(table: pa.Table, name: str) -> np.ndarray:
    return table.column(name).to_numpy()


def fill_disk(points: Path, folder: Path, limit: int, *suffixes: str) -> list[str]:
    """Exports where no file can be longer than a limit, as on a full disk; the limit is a process's own for good."""
    done = subprocess.run(
        [sys.executable, "-c", FULL_DISK, str(points), str(folder), str(limit), *suffixes],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert list(folder.iterdir()) == []
    return done.stdout.split()


class TestLas:
    @pytest.mark.parametrize("suffix", ["laz", "las"])
    def test_opens_in_laspy_with_crs_and_sigmas(
        self, points: Path, table: pa.Table, tmp_path: Path, suffix: str
    ) -> None:
        assert export_points(PointDataset(points), tmp_path / f"p.{suffix}") == COUNT
        las = laspy.read(tmp_path / f"p.{suffix}")
        assert (str(las.header.version), las.header.point_format.id) == ("1.4", 7)
        assert las.header.are_points_compressed == (suffix == "laz")
        crs = las.header.parse_crs()
        assert [part.to_epsg() for part in crs.sub_crs_list] == [32617, 5703]
        for axis in "xyz":
            assert np.abs(np.asarray(las[axis]) - values(table, axis)).max() < 5.1e-4
            assert np.array_equal(las[f"sigma_{axis}"], values(table, f"sigma_{axis}_m"))
        for name in ("cov_xy", "cov_xz", "cov_yz", "n_pairs"):
            assert np.array_equal(las[name], values(table, name))
        assert np.array_equal(np.asarray(las.red) // 257, values(table, "red"))
        assert las.red.max() == 65535
        assert las.header.maxs == pytest.approx([values(table, a).max() for a in "xyz"], abs=1e-3)
        assert las.header.global_encoding.wkt
        assert las.header.global_encoding.gps_time_type == laspy.header.GpsTimeType.STANDARD
        seconds = (values(table, "time").astype(np.int64) - 315_964_800 * 10**9) / 1e9 + 18 - 1e9
        assert np.abs(las.gps_time - seconds).max() < 1e-6

    @pytest.mark.parametrize(
        ("write", "crs", "height"),
        [
            (partial(write_las, compressed=True), "EPSG:2284+6360", 39.37),
            (partial(write_las, compressed=True), "EPSG:2284+5703", 12.0),
            pytest.param(write_copc, "EPSG:2284+6360", 39.37, marks=pytest.mark.slow),
        ],
    )
    def test_the_height_above_ground_has_the_unit_of_z_and_a_place_that_lidr_reads(self, tmp_path, write, crs, height):
        def classify(table):
            return np.ones(len(table), np.uint8), np.full(len(table), 12.0, np.float32)

        write_points(tmp_path / "points", synthetic_columns(20), CRS(crs))
        write(PointDataset(tmp_path / "points"), tmp_path / "p.laz", classify=classify)
        las = laspy.read(tmp_path / "p.laz")
        assert np.asarray(las.HeightAboveGround) == pytest.approx(height)
        assert list(las.point_format.extra_dimension_names)[8:] == [
            "HeightAboveGround",
            "n_pairs",
            "n_frames",
            "sigma_shape",
        ]

    def test_wkt_is_version_1(self, points: Path, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.las")
        (vlr,) = laspy.read(tmp_path / "p.las").header.vlrs.get("WktCoordinateSystemVlr")
        assert vlr.string.startswith("COMPD_CS[")

    def test_ellipsoidal_and_takeoff_crs_keep_their_vertical_part(self) -> None:
        ellipsoidal = output_transform("auto", SITE, "ellipsoidal").crs
        assert CRS.from_wkt(to_wkt1(ellipsoidal)) == ellipsoidal
        takeoff = CRS.from_wkt(to_wkt1(output_transform("auto", SITE, "takeoff").crs))
        assert takeoff.sub_crs_list[1].name == "height above take-off"

    @pytest.mark.parametrize(
        ("instant", "leap"),
        [
            ("2024-06-01", 18),
            ("2016-12-31", 17),
            ("2017-01-01", 18),
            ("2000-01-01", 13),
            ("2012-06-30", 15),
            ("1980-01-06", 0),
        ],
    )
    def test_gps_time_counts_leap_seconds(self, instant: str, leap: int) -> None:
        day = datetime.fromisoformat(instant).replace(tzinfo=UTC)
        want = (day - datetime(1980, 1, 6, tzinfo=UTC)).total_seconds() + leap - 1e9
        assert gps_time(np.array([int(day.timestamp()) * 10**9])) == pytest.approx([want])

    @pytest.mark.slow
    def test_points_without_a_time_have_gps_time_zero(self, tmp_path: Path) -> None:
        columns = synthetic_columns(20) | {"time": pa.nulls(20, pa.timestamp("ns", "UTC"))}
        write_points(tmp_path / "points", columns)
        for suffix in SUFFIXES:
            if suffix != ".tif":
                export_points(PointDataset(tmp_path / "points"), tmp_path / f"p{suffix}")
        assert not np.any(laspy.read(tmp_path / "p.laz").gps_time)


class TestCopc:
    @pytest.mark.slow
    def test_each_level_adds_detail(self, points: Path, table: pa.Table, tmp_path: Path, monkeypatch) -> None:
        # So few points are one node, unless the leaves are small too.
        export_points(PointDataset(points), tmp_path / "one.copc.laz")
        with laspy.CopcReader.open(tmp_path / "one.copc.laz") as reader:
            assert len(reader.query(level=0)) == COUNT
        monkeypatch.setattr("epitransfer.pipeline.products.exports.las._LEAF_POINTS", 500)
        export_points(PointDataset(points), tmp_path / "p.copc.laz")
        with laspy.CopcReader.open(tmp_path / "p.copc.laz") as reader:
            las, coarse = reader.query(), reader.query(level=0)
            low = np.array([values(table, axis).min() for axis in "xy"])
            corner = reader.query(laspy.copc.Bounds(mins=low, maxs=low + 100.0))
        order = [np.lexsort([np.asarray(of) for of in (z, y, x)]) for x, y, z in (
            (las.x, las.y, las.z), (values(table, "x"), values(table, "y"), values(table, "z")))]  # fmt: skip
        for axis in "xyz":
            np.testing.assert_allclose(np.asarray(las[axis])[order[0]], values(table, axis)[order[1]], atol=1e-3)
        np.testing.assert_array_equal(np.asarray(las.quality)[order[0]], values(table, "quality")[order[1]])
        assert 0.1 * COUNT < len(coarse) < COUNT
        inside = (values(table, "x") <= low[0] + 100.0) & (values(table, "y") <= low[1] + 100.0)
        assert len(corner) == inside.sum() > 10


class TestSurface:
    def test_heights_and_errors_of_a_slope(self, tmp_path: Path) -> None:
        """A slope with a hole in it; some gross errors, all of the worst class."""
        columns, rng = synthetic_columns(COUNT), np.random.default_rng(4)
        x, y = (np.asarray(columns[axis]) for axis in "xy")
        true = 100.0 + 0.1 * (x - x.min())
        wrong = np.asarray(columns["quality"]) == 4
        sigma = np.asarray(columns["sigma_local_m"])
        columns["z"] = true + rng.normal(size=COUNT) * sigma + 30.0 * wrong
        hole = np.hypot(x - x.mean(), y - y.mean()) < 100.0
        columns = {name: value.filter(pa.array(~hole)) if isinstance(value, pa.Array) else value[~hole]
                   for name, value in columns.items()}  # fmt: skip
        write_points(tmp_path / "points", columns)
        export_points(PointDataset(tmp_path / "points"), tmp_path / "surface.tif")
        with rasterio.open(tmp_path / "surface.tif") as file:
            height, spread, count = file.read()
            assert file.descriptions == ("height", "sigma_height", "points")
            assert [part.to_epsg() for part in CRS(file.crs.to_wkt()).sub_crs_list] == [32617, 5703]
            east = np.reshape(file.xy(*np.indices(height.shape).reshape(2, -1))[0], height.shape)
            middle = file.index(x.mean(), y.mean())
            assert count[middle] == 0
            assert abs(height[middle] - true.mean()) < spread[middle]
        known = count > 0
        assert count[known].sum() == np.sum(~wrong[~hole])
        assert 1.0 <= np.median(count[known]) <= 3.0
        off = height - (100.0 + 0.1 * (east - x.min()))
        assert np.abs(off[known]).max() < 0.1 * file.res[0]
        assert np.all(spread[known] > 0.01)

    def test_heights_above_the_ellipsoid_keep_the_crs_and_a_style_of_the_user_stays(self, tmp_path: Path) -> None:
        write_points(tmp_path / "points", synthetic_columns(COUNT), CRS(32632).to_3d())
        export_points(PointDataset(tmp_path / "points"), tmp_path / "surface.tif")
        with rasterio.open(tmp_path / "surface.tif") as file:
            assert CRS(file.crs.to_wkt()).to_epsg() == 32632
        style = tmp_path / "surface.qml"
        assert fromstring(style.read_text()).find("pipe/rasterrenderer").get("band") == "1"
        style.write_text("mine")
        export_points(PointDataset(tmp_path / "points"), tmp_path / "surface.tif", overwrite=True)
        assert style.read_text() == "mine"


class TestCrs:
    def test_points_in_the_next_zone(self, points: Path, table: pa.Table) -> None:
        facts = {"height_datum": "navd88", "origin": {"latitude_deg": 37.5, "longitude_deg": -78.7, "height_m": 100.0}}
        source, target = (run_transform(f"EPSG:{code}+5703", -33.0, facts) for code in (32617, 32618))
        moved = ReprojectedPoints(PointDataset(points), source, target)
        found = pa.concat_tables(moved.tables())
        expected = Transformer.from_crs(32617, 32618, always_xy=True).transform(values(table, "x"), values(table, "y"))
        for axis, want in zip("xyz", (*expected, values(table, "z")), strict=True):
            np.testing.assert_allclose(values(found, axis), want, atol=1e-3)
        assert moved.bounds[:2] == pytest.approx([np.min(expected[0]), np.min(expected[1])], abs=1e-3)
        # The grids are turned by some degrees against each other; heights keep their errors.
        np.testing.assert_allclose(values(found, "sigma_z_m"), values(table, "sigma_z_m"), rtol=1e-3)
        level = [np.hypot(values(one, "sigma_x_m"), values(one, "sigma_y_m")) for one in (found, table)]
        np.testing.assert_allclose(*level, rtol=2e-3)
        assert np.abs(values(found, "sigma_x_m") - values(table, "sigma_x_m")).max() > 1e-3


class TestPly:
    def test_header_and_values(self, points: Path, table: pa.Table, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.ply")
        head, _, body = (tmp_path / "p.ply").read_bytes().partition(b"end_header\n")
        lines = head.decode("ascii").splitlines()
        assert lines[:2] == ["ply", "format binary_little_endian 1.0"]
        assert f"element vertex {COUNT}" in lines
        # RPly, which Open3D and CloudCompare use, allows 1,024 bytes.
        assert max(map(len, lines)) < 256
        assert "comment crs EPSG:32617+5703" in lines
        assert CRS.from_wkt((tmp_path / "p.prj").read_text()) == COMPOUND
        sizes = {"double": "<f8", "float": "<f4", "uchar": "u1", "int": "<i4"}
        fields = [line.split()[1:] for line in lines if line.startswith("property")]
        read = np.frombuffer(body, np.dtype([(name, sizes[kind]) for kind, name in fields]))
        assert len(read) == COUNT
        for name in ("x", "y", "z", "sigma_z_m", "cov_xy", "red", "n_pairs"):
            assert np.array_equal(read[name], values(table, name))


class TestGeoPackage:
    def test_opens_in_geopandas_with_its_compound_crs(self, points: Path, table: pa.Table, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.gpkg")
        frame = geopandas.read_file(tmp_path / "p.gpkg", layer="points")
        assert [part.to_epsg() for part in frame.crs.sub_crs_list] == [32617, 5703]
        assert frame.has_z.all()
        assert np.array_equal(frame.geometry.z, values(table, "z"))
        assert np.array_equal(frame["sigma_x_m"], values(table, "sigma_x_m"))
        assert frame["frame_id"].tolist() == table.column("frame_id").to_pylist()
        assert frame["time"].iloc[0].tz_convert("UTC") == table.column("time")[0].as_py()

    @pytest.mark.parametrize("datum", ["ellipsoidal", "takeoff"])
    def test_other_vertical_parts(self, tmp_path: Path, datum: str) -> None:
        crs = output_transform("auto", SITE, datum).crs
        write_points(tmp_path / "points", synthetic_columns(30), crs)
        export_points(PointDataset(tmp_path / "points"), tmp_path / "p.gpkg")
        found = geopandas.read_file(tmp_path / "p.gpkg", layer="points").crs
        assert found.is_projected
        assert len(found.axis_info) == 3
        assert ("take-off" in found.name) == (datum == "takeoff")

    def test_is_a_geopackage(self, points: Path, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.gpkg")
        data = (tmp_path / "p.gpkg").read_bytes()
        assert data[68:72] == b"GPKG"
        with sqlite3.connect(tmp_path / "p.gpkg") as database:
            assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
            assert database.execute("PRAGMA foreign_key_check").fetchall() == []
            required = database.execute("SELECT srs_id FROM gpkg_spatial_ref_sys ORDER BY 1").fetchall()
            assert [row[0] for row in required[:3]] == [-1, 0, 4326]
            assert database.execute("SELECT z, m FROM gpkg_geometry_columns").fetchone() == (1, 0)
            assert database.execute("SELECT COUNT(*) FROM rtree_points_geometry").fetchone() == (COUNT,)

    def test_has_styles_for_qgis_that_cover_every_point(self, points: Path, table: pa.Table, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.gpkg")
        with sqlite3.connect(tmp_path / "p.gpkg") as database:
            found = database.execute(
                "SELECT styleName, useAsDefault, styleQML FROM layer_styles "
                "WHERE f_table_name = 'points' AND f_geometry_column = 'geometry'"
            ).fetchall()
        assert [row[:2] for row in found] == [("height", 1), ("quality", 0)]
        by_height, by_quality = (fromstring(row[2]) for row in found)
        ranges = [(float(item.get("lower", "")), float(item.get("upper", ""))) for item in by_height.iter("range")]
        assert all(low < high for low, high in ranges)
        assert [high for _, high in ranges[:-1]] == [low for low, _ in ranges[1:]]
        assert ranges[0][0] < values(table, "z").min() < values(table, "z").max() < ranges[-1][1]
        assert [item.get("value") for item in by_quality.iter("category")] == ["1", "2", "3", "4"]
        for style, classes in ((by_height, "range"), (by_quality, "category")):
            assert {item.get("symbol") for item in style.iter(classes)} == {i.get("name") for i in style.iter("symbol")}


class TestCsv:
    def test_values_and_crs_beside(self, points: Path, table: pa.Table, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.csv")
        with (tmp_path / "p.csv").open(newline="") as stream:
            rows = list(csv.DictReader(stream))
        assert len(rows) == COUNT
        assert "geometry" not in rows[0]
        for axis in "xyz":
            assert np.abs(np.array([float(row[axis]) for row in rows]) - values(table, axis)).max() < 5.1e-5
        assert np.array_equal(np.array([row["sigma_z_m"] for row in rows], np.float32), values(table, "sigma_z_m"))
        assert datetime.fromisoformat(rows[7]["time"]) == table.column("time")[7].as_py()
        assert CRS.from_wkt((tmp_path / "p.prj").read_text()) == COMPOUND

    def test_a_name_that_is_a_formula_is_text(self, tmp_path: Path) -> None:
        names = ["=1+3", "+1", "-1", "@SUM(A1)", "\t=1", "\r=1", "DJI_0001", "a=b"]
        columns = synthetic_columns(len(names))
        write_points(tmp_path / "points", columns | {"frame_id": np.array(names), "x": -np.asarray(columns["x"])})
        export_points(PointDataset(tmp_path / "points"), tmp_path / "p.csv")
        with (tmp_path / "p.csv").open(newline="") as stream:
            rows = list(csv.DictReader(stream))
        assert sorted(row["frame_id"] for row in rows) == sorted([*(f"'{name}" for name in names[:6]), *names[6:]])
        assert all(float(row["x"]) < 0.0 for row in rows)


class TestParquet:
    def test_one_file_with_everything(self, points: Path, table: pa.Table, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "p.parquet")
        assert pq.read_metadata(tmp_path / "p.parquet").num_row_groups == 1
        one = PointDataset(tmp_path)
        assert pa.concat_tables(one.tables()).equals(table)
        assert one.bounds == PointDataset(points).bounds
        assert geopandas.read_parquet(tmp_path / "p.parquet").crs == COMPOUND


class TestEveryFormat:
    @pytest.mark.slow
    @pytest.mark.parametrize("suffix", SUFFIXES)
    def test_same_points_same_bytes(self, points: Path, tmp_path: Path, suffix: str) -> None:
        for name in ("a", "b"):
            export_points(PointDataset(points), tmp_path / f"{name}{suffix}")
        assert (tmp_path / f"a{suffix}").read_bytes() == (tmp_path / f"b{suffix}").read_bytes()

    @pytest.mark.parametrize("suffix", SUFFIXES)
    def test_a_failure_leaves_the_old_file_and_nothing_else(self, tmp_path: Path, suffix: str) -> None:
        write_points(tmp_path / "points", synthetic_columns(500))
        broken = max((tmp_path / "points").iterdir())
        data = bytearray(broken.read_bytes())
        data[4:9000] = bytes(8996)
        broken.write_bytes(data)
        out = tmp_path / "out"
        out.mkdir()
        (out / f"p{suffix}").write_text("the last export")
        with pytest.raises(InputError, match="E-POINTS-02"):
            export_points(PointDataset(tmp_path / "points"), out / f"p{suffix}", overwrite=True)
        assert [path.name for path in out.iterdir()] == [f"p{suffix}"]
        assert (out / f"p{suffix}").read_text() == "the last export"

    @pytest.mark.parametrize("suffix", SUFFIXES)
    def test_no_folder_to_write_to(self, points: Path, tmp_path: Path, suffix: str) -> None:
        with pytest.raises(ResourceError) as caught:
            export_points(PointDataset(points), tmp_path / "absent" / f"p{suffix}")
        assert caught.value.exit_code == 6

    @pytest.mark.slow
    def test_full_disk(self, points: Path, tmp_path: Path) -> None:
        assert fill_disk(points, tmp_path, 4_000, *SUFFIXES) == [f"{suffix}=E-EXPORT-02" for suffix in SUFFIXES]

    @pytest.mark.slow
    def test_disk_full_when_only_the_spatial_index_is_missing(self, points: Path, tmp_path: Path) -> None:
        export_points(PointDataset(points), tmp_path / "whole.gpkg")
        size = (tmp_path / "whole.gpkg").stat().st_size
        (tmp_path / "whole.gpkg").unlink()
        assert fill_disk(points, tmp_path, size - 20_000, ".gpkg") == [".gpkg=E-EXPORT-02"]

    def test_unknown_suffix_names_the_known_ones(self, points: Path, tmp_path: Path) -> None:
        with pytest.raises(UsageError, match=r"\.copc\.laz, \.laz, \.las, \.ply, \.gpkg, \.csv, \.parquet") as caught:
            export_points(PointDataset(points), tmp_path / "p.e57")
        assert caught.value.exit_code == 2

    def test_run_without_points(self, tmp_path: Path) -> None:
        with pytest.raises(InputError) as caught:
            export_points(PointDataset(tmp_path / "points"), tmp_path / "p.laz")
        assert caught.value.exit_code == 3


@pytest.mark.costly
def test_command_says_what_it_wrote(points: Path, tmp_path: Path) -> None:
    app = typer.Typer()
    app.command()(command)
    done = CliRunner().invoke(app, [str(points.parent), "--to", str(tmp_path / "p.laz")])
    assert done.exit_code == 0
    assert f"{COUNT} points" in done.stdout


class TestFilesInTheWay:
    """No file is overwritten but the one that --overwrite names."""

    @pytest.mark.slow
    @pytest.mark.parametrize("suffix", SUFFIXES)
    def test_an_existing_file_stays_unless_the_user_says_so(self, points: Path, tmp_path: Path, suffix: str) -> None:
        target = tmp_path / f"p{suffix}"
        target.write_text("mine")
        with pytest.raises(UsageError, match="--overwrite"):
            export_points(PointDataset(points), target)
        assert target.read_text() == "mine"
        assert [path.name for path in tmp_path.iterdir()] == [target.name]
        export_points(PointDataset(points), target, overwrite=True)
        assert target.stat().st_size > 1000

    def test_the_crs_beside_a_csv_never_replaces_another_file(self, points: Path, tmp_path: Path) -> None:
        (tmp_path / "site.prj").write_text("mine")
        for overwrite in (False, True):
            with pytest.raises(UsageError, match="E-EXPORT-05") as caught:
                export_points(PointDataset(points), tmp_path / "site.csv", overwrite=overwrite)
            assert "site.prj" in str(caught.value)
        assert [path.name for path in tmp_path.iterdir()] == ["site.prj"]
        assert (tmp_path / "site.prj").read_text() == "mine"

    def test_the_crs_of_the_last_export_is_not_in_the_way(self, points: Path, tmp_path: Path) -> None:
        for _ in range(2):
            export_points(PointDataset(points), tmp_path / "site.csv", overwrite=True)
        assert sorted(path.name for path in tmp_path.iterdir()) == ["site.csv", "site.prj"]

    def test_temporary_names_are_nobody_elses(self, points: Path, tmp_path: Path) -> None:
        (tmp_path / ".p.laz.tmp").write_text("mine")
        export_points(PointDataset(points), tmp_path / "p.laz")
        assert (tmp_path / ".p.laz.tmp").read_text() == "mine"

    @pytest.mark.parametrize("name", ["points/p.parquet", "frames.parquet", "points.stac.json/p.csv", ".cache/p.laz"])
    @pytest.mark.parametrize("other", [False, True])
    def test_the_runs_own_files_are_no_place_for_exports(
        self, points: Path, tmp_path: Path, name: str, *, other: bool
    ) -> None:
        run = points.parent
        if other:
            run = tmp_path
            (run / "manifest.json").write_text("{}")
        before = sorted(run.rglob("*"))
        done = epitransfer("export", points.parent, "--to", run / name, "--overwrite")
        assert done.returncode == 2
        assert "E-EXPORT-06" in done.stderr
        assert sorted(run.rglob("*")) == before

    @pytest.mark.costly
    def test_beside_the_runs_own_files_there_is_room(self, points: Path) -> None:
        target = points.parent / "for_the_client.laz"
        assert epitransfer("export", points.parent, "--to", target).returncode == 0
        target.unlink()

"""One catalogue has all flights of a season in longitude and latitude, whichever dataset holds them."""

import io
import shutil
from types import SimpleNamespace

import duckdb
import geopandas
import pyarrow.parquet as pq
import pytest
import shapely
from pyproj import CRS, Geod

from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.pipeline.products.exports.season_catalogue import encode_catalogue
from epitransfer.stages.commands.seasons.collection import Collection
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.commands.seasons.table import write_table
from tests.support.files.parquet_damages import has_checksums
from tests.support.flights import epitransfer
from tests.support.season_cards import STAGES, map_season, write_flight

LOCAL = 'ENGCRS["room",EDATUM["room"],CS[Cartesian,2],AXIS["x",east],AXIS["y",north],LENGTHUNIT["metre",1]]'


@pytest.fixture(scope="module")
def dataset(small_run, build_once):
    folder = build_once("dataset of one flight", lambda to: epitransfer("collect", small_run, "--to", to / "dataset"))
    return FlightDataset(OutputFolder(folder / "dataset"))


def catalogue_row(dataset, root, location, crs=None, footprint=None):
    rows = {name: row | ({"geometry": footprint.wkb_hex} if footprint else {}) for name, row in dataset.rows.items()}
    moved = SimpleNamespace(location=str(location), crs=CRS(crs or dataset.crs), rows=rows)
    return geopandas.read_parquet(io.BytesIO(encode_catalogue([moved], root))).iloc[0]


def test_a_local_frame_has_no_geometry(dataset, tmp_path):
    assert catalogue_row(dataset, tmp_path, tmp_path / "dataset-local", LOCAL).geometry is None


def test_a_footprint_across_180_degrees_keeps_its_area(dataset, tmp_path):
    """On Taveuni."""
    square = shapely.box(819_000, 8_140_000, 821_000, 8_142_000)
    outline = catalogue_row(dataset, tmp_path, tmp_path / "dataset", "EPSG:32760", square).geometry
    assert (outline.is_valid, outline.bounds[::2]) == (True, (-180.0, 180.0))
    assert max(part.bounds[2] - part.bounds[0] for part in outline.geoms) < 0.02
    areas_m2 = [abs(Geod(ellps="WGS84").geometry_area_perimeter(part)[0]) for part in outline.geoms]
    assert sum(areas_m2) == pytest.approx(square.area, rel=0.003)


@pytest.mark.parametrize(
    ("location", "named"),
    [("{}/all/set", "all/set"), ("{}/../anna/set", "set"), ("/home/anna/set", "set"), ("s3://b/set", "s3://b/set")],
)
def test_no_folder_outside_the_season_is_named(dataset, tmp_path, location, named):
    row = catalogue_row(dataset, tmp_path, location.format(tmp_path))
    assert (row["dataset"], row["path"]) == (named, f"{named}/points/{row.flight_id}/points.parquet")


def test_it_replaces_only_its_own_file_and_only_if_it_has_changed(dataset, tmp_path):
    season = Season(tmp_path, SeasonOptions())
    season.runs.mkdir()
    (tmp_path / "flights.parquet").write_text("logbook")
    write_table(season, [], Collection([dataset]))
    first = (tmp_path / "flights-2.parquet").stat()
    for collection in (Collection([dataset]), Collection()):
        write_table(season, [], collection)
        assert (tmp_path / "flights-2.parquet").stat().st_ctime_ns == first.st_ctime_ns
    write_table(season, [], Collection([FlightDataset(OutputFolder(tmp_path / "empty"))]))
    assert len(geopandas.read_parquet(tmp_path / "flights-2.parquet")) == 0
    assert (tmp_path / "flights.parquet").read_text() == "logbook"


def test_it_leaves_its_name_to_a_dataset_in_the_folder_of_the_season(dataset, tmp_path):
    season = Season(tmp_path, SeasonOptions(dataset=str(tmp_path)))
    season.runs.mkdir()
    write_table(season, [], Collection([dataset]))
    assert [file.name for file in tmp_path.glob("*.parquet")] == ["catalogue.parquet"]


@pytest.mark.slow
def test_flights_of_two_zones_and_of_a_card_that_is_gone(small_flight, tmp_path):
    for name, month, west_deg in (("may", 5, 78), ("june", 6, 18)):
        write_flight(tmp_path / "cards" / name, small_flight / "photos", month=month, west_deg=west_deg, count=3)
    (tmp_path / "season.toml").write_text(STAGES)
    assert map_season(tmp_path).returncode == 0
    file = tmp_path / "flights.parquet"
    written = file.stat().st_mtime_ns
    for folder in ("cards", "runs"):
        shutil.rmtree(tmp_path / folder / "may")
    assert map_season(tmp_path).returncode == 0
    assert (file.stat().st_mtime_ns, has_checksums(file)) == (written, True)

    flights = geopandas.read_parquet(file)
    assert (flights.crs, sorted(flights["name"]), flights["dataset"].nunique()) == ("OGC:CRS84", ["june", "may"], 2)
    for flight in flights.itertuples():
        points = geopandas.read_parquet(tmp_path / flight.path).to_crs("OGC:CRS84")
        assert points.within(flight.geometry.buffer(1e-8)).all()
        assert flight.geometry.area < 1.1 * points.union_all().convex_hull.area
    assert duckdb.read_parquet(str(file)).aggregate("sum(points)").fetchone() == (flights.points.sum(),)
    assert tmp_path.name not in str(pq.read_table(file).to_pylist())

    said = epitransfer("export", tmp_path, "--to", tmp_path / "cut.laz").stderr
    assert epitransfer("export", said.split("such as ")[1].split()[0], "--to", tmp_path / "cut.laz").returncode == 0

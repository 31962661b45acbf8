"""Where on earth: photos of two places in one run, stray photos, and flights near a pole, a seam or the equator."""

from __future__ import annotations

import json
from pathlib import Path

import duckdb
import geopandas
import numpy as np
import pandas as pd
import pytest
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.files.point_files import SUFFIXES, export_points
from tests.support.flights import epitransfer, moved
from tests.support.ingesting import ingest

HOME = (37.5, -78.3)
KM_NORTH = 1.0 / 111.0


def photos(folder: Path, places: list[tuple[float, float]], first: int = 1) -> Path:
    """Photos at latitudes and longitudes."""
    folder.mkdir(exist_ok=True)
    for number, (latitude, longitude) in enumerate(places, first):
        exif = exif_block(place={"latitude": latitude, "longitude": longitude, "altitude": 150.0})
        # A gimbal that was measured is never quite still.
        yaw = {"GimbalYawDegree": f"+{number % 3 / 10:.2f}"}
        tags = {**GIMBAL, **yaw, "AbsoluteAltitude": "+150.00", "RelativeAltitude": "+40.00"}
        write_photo(folder / f"DJI_{number:04d}.JPG", xmp=tags, exif=exif, colour=(number % 256, 90, 60))
    return folder


def line(km: float, count: int, start: tuple[float, float] = HOME) -> list[tuple[float, float]]:
    """Places on a line to the north."""
    return [(start[0] + k * KM_NORTH, start[1]) for k in np.linspace(0.0, km, count)]


# --- two sites, one run ---


def test_two_sites_are_refused_and_both_are_named(tmp_path: Path) -> None:
    folder = photos(tmp_path / "photos", line(0.2, 5))
    photos(folder, line(0.2, 4, (HOME[0] + 300.0 * KM_NORTH, HOME[1])), first=6)
    with pytest.raises(UsageError, match="E-SITE-01") as caught:
        ingest(folder)
    error = str(caught.value)
    assert "300 km apart" in error
    assert "5 photos near 37.50" in error
    assert "4 photos near 40.20" in error
    assert "DJI_0001.JPG" in error
    assert "DJI_0006.JPG" in error
    assert "their own folder" in error


@pytest.mark.slow
@pytest.mark.parametrize("place", [(0.0001, 0.0), (37.5, 101.7), (40.5, -78.3), (-90.0, 0.0)])
def test_a_stray_photo_is_a_row_that_says_so(tmp_path: Path, place: tuple[float, float]) -> None:
    alone = ingest(photos(tmp_path / "alone", line(0.2, 6)))
    found = ingest(photos(tmp_path / "photos", [*line(0.2, 6), place]))
    *others, stray = found.rows("frames")
    assert all(row["usable"] for row in others)
    assert not stray["usable"]
    assert "km from the other photos" in stray["problem"]
    assert stray["latitude_deg"] == pytest.approx(place[0])
    assert stray["east_m"] is None
    assert found.known["origin"] == alone.known["origin"]
    assert any("DJI_0007" in text for text in found.warnings)


def test_a_stray_photo_needs_no_geoid(tmp_path: Path) -> None:
    """A grid of the site ends before the place of the stray photo."""
    from tests.support.files.geoid_grids import write_gtx  # noqa: PLC0415

    grid = write_gtx(tmp_path / "site.gtx", np.full((5, 5), -30.0), lat=37.0, lon=-79.0, step=0.5)
    folder = photos(tmp_path / "photos", [*line(0.2, 4), (0.0001, 0.0)])
    found = ingest(folder, height_datum="egm96", geoid=str(grid))
    assert [row["usable"] for row in found.rows("frames")] == [True] * 4 + [False]
    assert found.rows("frames")[0]["height_m"] == pytest.approx(120.0)


@pytest.mark.slow
def test_large_flights_are_one_site(tmp_path: Path) -> None:
    for name, places in {
        "corridor": line(200.0, 40),
        "block": [(HOME[0] + i * 0.1, HOME[1] + j * 0.1) for i in range(6) for j in range(6)],
        "two fields": [*line(0.2, 4), *line(0.2, 4, (HOME[0] + 0.2, HOME[1]))],
    }.items():
        found = ingest(photos(tmp_path / name, places))
        assert all(row["usable"] for row in found.rows("frames")), name


@pytest.mark.slow
@pytest.mark.parametrize("place", [(-17.0, 180.0), (89.9999, 0.0), (-90.0, 0.0), (0.0, 30.0)])
def test_seams_of_the_globe_are_no_distance(tmp_path: Path, place: tuple[float, float]) -> None:
    site = EnuFrame(*place, 100.0)
    ring = [(60.0 * np.cos(a), 60.0 * np.sin(a), 0.0) for a in np.linspace(0.0, 6.0, 9)]
    latitudes, longitudes, _ = site.geodetic_from_enu(np.array(ring))
    rows = ingest(photos(tmp_path / "photos", list(zip(latitudes, longitudes, strict=True)))).rows("frames")
    assert all(row["usable"] for row in rows)
    there = np.array([(row["east_m"], row["north_m"]) for row in rows])
    apart = np.linalg.norm(there[:, None] - there[None], axis=-1)
    expected = np.linalg.norm(np.array(ring)[:, None] - np.array(ring)[None], axis=-1)
    assert apart == pytest.approx(expected, abs=0.01)


# --- the whole chain, anywhere ---


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "code"),
    [((86.0, 20.0), 5041), ((-0.0006, 180.0), 32701)],
    ids=["north", "equator at 180 degrees"],
)
def test_a_flight_anywhere_becomes_points_and_exports(
    small_flight: Path, tmp_path: Path, place: tuple[float, float], code: int
) -> None:
    folder, run = moved(small_flight, tmp_path / "photos", EnuFrame(*place, 120.0)), tmp_path / "run"
    done = epitransfer("run", "--photos", folder, "--out", run, "--to", "fuse", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    table = geopandas.read_parquet(run / "points")
    assert CRS(table.crs).sub_crs_list[0].to_epsg() == code
    to_geographic = Transformer.from_crs(code, 4326, always_xy=True)
    longitude, latitude = to_geographic.transform(table.x, table.y)
    enu = EnuFrame(*place, 0.0).enu_from_geodetic(np.array(latitude), np.array(longitude), 0.0)
    assert np.abs(enu[:, :2]).max() < 400.0
    item = json.loads((run / "points.stac.json").read_text())
    if np.ptp(longitude) > 180.0:
        # GeoJSON has no simple polygon around a pole or across 180 degrees.
        assert item["geometry"] is None
        assert "bbox" not in item
    else:
        west, south, east, north = item["bbox"]
        assert east - west < 0.1
        # Edges of the box run along the grid, which is turned against the meridians near the poles.
        assert latitude.min() - 0.001 < south < latitude.min() + 1e-8
        assert latitude.max() - 1e-8 < north < latitude.max() + 0.001
    for suffix in SUFFIXES:
        assert export_points(PointDataset(run / "points"), tmp_path / f"points{suffix}") == len(table)
    assert CRS(geopandas.read_file(tmp_path / "points.gpkg", layer="points").crs).sub_crs_list[0].to_epsg() == code


# --- the product, as other programs open it ---


def test_the_folder_of_points_holds_parquet_and_nothing_else(small_run: Path) -> None:
    points = small_run / "points"
    assert {path.suffix for path in points.iterdir()} == {".parquet"}
    count = len(pd.read_parquet(points))
    assert count == len(geopandas.read_parquet(points)) > 0
    assert duckdb.read_parquet(f"{points}/*.parquet").count("*").fetchone() == (count,)
    item = json.loads((small_run / "points.stac.json").read_text())
    assert {(small_run / asset["href"]).resolve() for asset in item["assets"].values()} == set(points.iterdir())

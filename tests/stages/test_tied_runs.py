"""Whole runs that are tied to LiDAR, to a raster of heights or to a site grid, against the example's truth."""

import json
import re

import laspy
import numpy as np
import pandas as pd
import pyogrio
import pytest
import rasterio
import shapely
from pyproj import CRS, Transformer
from scipy.interpolate import griddata

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.site_grid import in_map_grid, is_same_site_grid, place_site_grid
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.example.site import ORIGIN, grid_from_enu
from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines
from epitransfer.pipeline.products.measuring.areas import place_outlines
from tests.support.files.lidar_files import write_tile
from tests.support.flights import copied, epitransfer
from tests.support.truth.flight_truth import facts
from tests.support.truth.map_difference import pair_points
from tests.support.truth.planted_similarity import measure_similarity, plant_similarity
from tests.support.truth.true_points import list_true_points, point_errors

LOCAL = 'LOCAL_CS["Pit <b>",LOCAL_DATUM["Site",0],UNIT["{}",{}],AXIS["Easting",EAST],AXIS["Northing",NORTH]]'


@pytest.fixture(scope="module")
def returns(small_flight):
    tiles = [laspy.read(path) for path in sorted(small_flight.glob("lidar/*.laz"))]
    return np.concatenate([tile.xyz[~np.isin(tile.classification, (7, 18))] for tile in tiles])


@pytest.fixture
def run(small_run, tmp_path):
    return copied(small_run, tmp_path / "run")


def again(run, *settings):
    return epitransfer(
        "run", "--out", run, "--to", "fuse", "--set=ingest.crs=auto", *(f"--set={one}" for one in settings)
    )


def without_surveyed_points(flight, run, *settings):
    """The whole workflow of the example, but for the control points of its score."""
    text = re.sub(r"(?m)^control_.*\n", "", (flight / "workflow.toml").read_text())
    (run.parent / "bare.toml").write_text(text.replace('"photos"', json.dumps(str(flight / "photos"))))
    # From there, the summary has short paths. Long ones would push rows off its one screen.
    return epitransfer("run", "bare.toml", "--out", run, *(f"--set={one}" for one in settings), cwd=run.parent)


def heights_above(run, returns):
    """The median of the map above the level ground of the tiles."""
    points = pd.read_parquet(run / "points", columns=["x", "y", "z", "quality"]).query("quality < 3")
    return np.nanmedian(points.z - griddata(returns[:, :2], returns[:, 2], points[["x", "y"]], method="nearest"))


@pytest.mark.slow
def test_tiles_give_a_map_their_heights_and_score_it_only_where_they_did_not_tie_it(
    run, small_flight, small_run, returns, tmp_path
):
    raised = returns + np.array([0.0, 0.0, 70.0])
    tile = write_tile(tmp_path / "raised.laz", raised)
    done = without_surveyed_points(small_flight, run, f"refine.reference={tile}", f"score.lidar={tile}")
    assert done.returncode == 0, done.stderr
    assert abs(heights_above(run, raised)) < 0.05
    metrics, whole = (json.loads((one / "scores" / "metrics.json").read_text())["truth"] for one in (run, small_run))
    assert 0.1 < metrics["n_with_reference"] / whole["n_with_reference"] < 0.4
    assert metrics["held_out_block_m"] == pytest.approx(facts(run, "refine")["reference"]["block_m"])
    assert "only in the blocks that refine.reference did not use" in done.stdout + done.stderr
    # The stated shift is the one that the points get.
    before, after = (some[["x", "y"]].to_numpy() for some in pair_points(small_run, run))
    assert facts(run, "refine")["reference"]["shift_m"][:2] == pytest.approx(np.median(after - before, axis=0), abs=0.3)
    assert "Tie to the reference" in (run / "report" / "index.html").read_text()


@pytest.mark.slow
def test_a_raster_without_a_height_datum_gives_a_map_its_crs_and_heights(run, returns, tmp_path):
    x, y = Transformer.from_crs(32617, 32618, always_xy=True).transform(*returns.T[:2])
    east, north = np.arange(x.min(), x.max(), 0.5), np.arange(y.max(), y.min(), -0.5)
    z = griddata((x, y), returns[:, 2] - 20.0, tuple(np.meshgrid(east + 0.25, north - 0.25)), method="nearest")
    z[:40] = -9999.0
    place = rasterio.Affine(0.5, 0.0, east[0], 0.0, -0.5, north[0])
    with rasterio.open(tmp_path / "dsm.tif", "w", "GTiff", *z.shape[::-1], 1, "EPSG:32618", place, "float32") as file:
        file.write(z, 1)
    done = again(run, f"refine.reference={tmp_path / 'dsm.tif'}")
    assert done.returncode == 0, done.stderr
    assert "does not name its height datum" in done.stderr
    assert PointDataset(run / "points").crs.sub_crs_list[0].to_epsg() == 32618
    assert abs(heights_above(run, np.column_stack([x, y, returns[:, 2] - 20.0]))) < 0.06


@pytest.mark.slow
def test_an_ascii_grid_with_gaps_scores_a_map(run, returns, tmp_path):
    east, north = (np.arange(some.min(), some.max(), 0.25) for some in returns.T[:2])
    z = griddata(returns[:, :2], returns[:, 2], tuple(np.meshgrid(east + 0.125, north[::-1] + 0.125)), method="nearest")
    z[::20] = 0.0
    head = f"ncols {len(east)}\nnrows {len(north)}\nxllcorner {east[0]}\nyllcorner {north[0]}\ncellsize 0.25"
    np.savetxt(tmp_path / "dsm.asc", z, "%.3f", header=head, comments="")
    named = f"score.lidar={tmp_path / 'dsm.asc'}", "score.lidar_crs=EPSG:32617+5703"
    done = epitransfer("score", run, *(part for one in named for part in ("--set", one)))
    assert done.returncode == 0, done.stderr
    assert json.loads((run / "scores" / "metrics.json").read_text())["methods"]["epitransfer"]["all"]["abs_rel"] < 0.02
    before = epitransfer("status", run).stdout
    (tmp_path / "dsm.prj").write_text(CRS(32618).to_wkt("WKT1_ESRI"))
    assert epitransfer("status", run).stdout != before


@pytest.mark.slow
def test_tiles_of_another_place_are_named(run, returns, tmp_path):
    done = again(run, f"refine.reference={write_tile(tmp_path / 'far.laz', returns[::50] + np.array([3e3, 4e3, 0.0]))}")
    assert done.returncode == 5
    assert re.search(r"another place.*5\.[01] km", done.stderr, re.DOTALL)


def test_errors_of_tiles_name_the_keys_of_refine(run, returns, tmp_path):
    done = again(run, f"refine.reference={write_tile(tmp_path / 'bare.laz', returns[::50], crs=None)}")
    assert done.returncode == 4
    assert "--set refine.reference_crs=" in done.stderr


@pytest.mark.slow
def test_score_finds_the_shift_of_the_map(run, small_flight, small_run, returns, tmp_path):
    moved = np.array([4.0, -3.0, 25.0])
    tile = write_tile(tmp_path / "moved.laz", returns + moved)
    # Without control points, the two parts of this map share no shift.
    held = f"refine.control_points={small_flight / 'gcp_list.txt'}", "refine.control_height_datum=navd88"
    done = without_surveyed_points(small_flight, run, *held, f"score.lidar={tile}", "score.find_shift=true")
    assert done.returncode == 0, done.stderr
    found, surveyed = (json.loads((one / "scores" / "metrics.json").read_text()) for one in (run, small_run))
    off_m = found["found_shift"]["translation_m"] + moved - np.median(point_errors(small_flight, run)[0], axis=0)
    sigma_m = np.array(found["found_shift"]["sigma_m"])
    # The height is about three sigmas from the median of all points. The random thinning of the returns moves it.
    assert np.all((np.abs(off_m) < (3.0, 3.0, 3.5) * sigma_m) & (sigma_m < (0.33, 0.33, 0.05)))
    registered_m = [found["registration"][name]["value"] for name in ("east_m", "north_m", "up_m")]
    # Only their priors differ.
    start, end = grid_from_enu(ORIGIN, np.array([np.zeros(3), found["found_shift"]["translation_m"]]))
    assert np.all(np.abs(registered_m - (end - start)) < 0.2 * sigma_m)
    assert (
        found["methods"]["epitransfer"]["all"]["abs_rel"] < 1.5 * surveyed["methods"]["epitransfer"]["all"]["abs_rel"]
    )


@pytest.mark.slow
def test_score_verdict_and_report_show_a_turn_of_the_map(run, small_flight, returns, tmp_path):
    held = f"refine.control_points={small_flight / 'gcp_list.txt'}", "refine.control_height_datum=navd88"
    tile = write_tile(tmp_path / "turned.laz", plant_similarity(returns, {"turn_deg": -3.0}))
    done = without_surveyed_points(small_flight, run, *held, f"score.lidar={tile}")
    assert done.returncode == 0, done.stderr
    metrics = json.loads((run / "scores" / "metrics.json").read_text())
    table, true = list_true_points(small_flight, run)
    points = table[["x", "y", "z"]].to_numpy()
    is_right = np.linalg.norm(points - true, axis=1) < 3.0
    own_deg = measure_similarity(points[is_right], true[is_right], points.mean(axis=0))["turn_deg"]
    turn = metrics["registration"]["turn_deg"]
    assert abs(turn["value"] - own_deg - 3.0) < 2.5 * turn["sigma"] < 1.5
    assert metrics["coverage"]["tiles"] == [{"file": "turned.laz", "state": "used", "reason": None}]
    assert re.search(r"Map is off the reference: it is [\d.]+ m off horizontally", done.stdout)
    said = re.search(r"turned (\S+) ± \S+ degrees anticlockwise", " ".join(done.stdout.split()))
    assert float(said[1]) == pytest.approx(turn["value"], abs=0.05)
    page = (run / "report" / "index.html").read_text(encoding="utf-8")
    assert all(words in page for words in ("Map against the reference", "Tiles used", "Absolute horizontal"))


@pytest.mark.slow
def test_a_reference_accounts_for_the_files_in_its_folder(run, returns, tmp_path):
    (folder := tmp_path / "tiles").mkdir()
    write_tile(folder / "site.laz", returns)
    write_tile(folder / "far.laz", returns[:100] + np.array([5000.0, 0.0, 0.0]))
    write_tile(folder / "bare.laz", returns[:100], crs=None)
    (folder / "more.7z").write_bytes(b"7z")
    done = again(run, f"refine.reference={folder}")
    assert done.returncode == 0, done.stderr
    states = {tile["file"]: tile["state"] for tile in facts(run, "refine")["reference_tiles"]}
    assert states == {"site.laz": "used", "far.laz": "outside the map", "bare.laz": "unusable", "more.7z": "unusable"}
    assert re.search(r"1 tile not used \(bare\.laz\).*--set refine\.reference_crs=", done.stderr)
    assert "1 file not used (more.7z)" in done.stderr


@pytest.mark.parametrize("north_deg", [0.0, 23.0, 90.0, -135.0, 180.0])
def test_a_site_grid_has_its_origin_direction_and_true_lengths(north_deg):
    frame = EnuFrame(-33.9, 18.4, 900.0)
    crs = place_site_grid(CRS(LOCAL.format("foot", 0.3048)), frame, (300.0, 1500.0), north_deg, 900.0)
    along = 400.0 * np.array([np.sin(np.radians(north_deg)), np.cos(np.radians(north_deg)), 0.0])
    right = np.array([along[1], -along[0], 0.0])
    latitude, longitude, _ = frame.geodetic_from_enu(np.array([0.0 * along, along, right]))
    xy = np.transpose(Transformer.from_crs(4326, crs.to_wkt(), always_xy=True).transform(longitude, latitude))
    assert 0.3048 * xy == pytest.approx(np.array([(300, 1500), (300, 1900), (700, 1500)]), abs=0.002)


def test_flights_share_a_site_grid_by_its_name_and_unit():
    def placed(unit, north_deg):
        return place_site_grid(CRS(LOCAL.format(*unit)), EnuFrame(47.0, 8.0, 0.0), (0.0, 0.0), north_deg, 0.0)

    first = placed(("metre", 1), 23.0)
    assert is_same_site_grid(first, placed(("metre", 1), 23.4))
    assert not is_same_site_grid(first, placed(("foot", 0.3048), 23.0))
    assert not is_same_site_grid(CRS(32632), CRS(32632))


@pytest.mark.parametrize("driver", ["GPKG", "ESRI Shapefile", "GTiff"])
def test_a_file_in_the_site_grid_of_an_earlier_flight_keeps_its_coordinates(tmp_path, driver):
    def placed(latitude_deg, origin_m):
        return place_site_grid(CRS(LOCAL.format("metre", 1)), EnuFrame(latitude_deg, 8.0, 0.0), origin_m, 23.0, 0.0)

    may, june, elsewhere = placed(47.0, (900.0, 500.0)), placed(47.001, (950.0, 600.0)), placed(48.0, (900.0, 500.0))
    pile = shapely.box(1000.0, 500.0, 1010.0, 510.0)
    if driver == "GTiff":
        with rasterio.open(tmp_path / "a.tif", "w", driver, 1, 1, 1, may, rasterio.Affine.scale(2.0), "uint8"):
            pass
        with rasterio.open(tmp_path / "a.tif") as file:
            stored = CRS(file.crs)
    else:
        file = tmp_path / ("a.gpkg" if driver == "GPKG" else "a.shp")
        pyogrio.raw.write(file, np.array([pile.wkb]), [], [], driver=driver, geometry_type="Polygon", crs=may.to_wkt())
        (area,), _ = place_outlines(read_outlines(file)[0], june)
        assert area.polygon.bounds == pytest.approx(pile.bounds, abs=1e-6)
        stored = CRS(pyogrio.read_info(file)["crs"])
    assert in_map_grid(stored, june) == june
    assert in_map_grid(stored, elsewhere) == stored


@pytest.mark.costly
def test_swapped_axes_of_a_reference_are_named(run, returns, tmp_path):
    done = again(run, f"refine.reference={write_tile(tmp_path / 'swapped.laz', returns[::50, [1, 0, 2]])}")
    assert done.returncode == 5
    assert "x and y are swapped" in done.stderr


def write_site_list(flight, file, to_site, unit=("metre", 1)):
    rows = [line.split() for line in (flight / "gcp_list.txt").read_text().splitlines()[1:]]
    xyz = to_site(np.array([row[:3] for row in rows], float))
    lines = [" ".join([*(f"{one:.4f}" for one in place), *row[3:]]) for place, row in zip(xyz, rows, strict=True)]
    file.write_text("\n".join([LOCAL.format(*unit), *lines, ""]))
    return f"refine.control_points={file}"


def turned(xyz):
    z = (xyz[:, 0] - 738_700.0 + 1j * (xyz[:, 1] - 4_153_800.0)) * np.exp(2.5j) + 1000.0 + 5000j
    return np.column_stack([z.real, z.imag, xyz[:, 2] + 845.0])


@pytest.mark.slow
@pytest.mark.parametrize("unit", [("metre", 1), pytest.param(("foot", 0.3048), marks=pytest.mark.slow)])
def test_points_in_a_site_grid_give_a_map_in_that_grid(run, small_flight, returns, tmp_path, unit):
    setting = write_site_list(small_flight, tmp_path / "site.txt", lambda xyz: turned(xyz) / unit[1], unit)
    done = again(run, setting)
    assert done.returncode == 0, done.stderr
    sigma_m = pd.read_parquet(run / "points", columns=["sigma_z_m"]).sigma_z_m.median()
    assert abs(heights_above(run, turned(returns) / unit[1])) * unit[1] < 2.0 * sigma_m < 0.8
    # The grid of UTM is itself turned by 1.6 degrees here.
    assert facts(run, "refine")["site_grid"]["north_deg"] == pytest.approx(np.degrees(2.5) + 1.65, abs=0.6)
    points = PointDataset(run / "points")
    near = pd.read_parquet(
        run / "points", columns=["x", "y"], filters=[("depth_m", "<=", facts(run, "fuse")["near_m"])]
    )
    assert epitransfer("export", run, "--to", tmp_path / "surface.tif").returncode == 0
    with rasterio.open(tmp_path / "surface.tif") as file:
        assert np.array(file.bounds) == pytest.approx([*near.min(), *near.max()], abs=60.0)
        on_earth = [Transformer.from_crs(crs, 4326).transform(*points.middle[:2]) for crs in (file.crs, points.crs)]
    assert on_earth[0] == pytest.approx(on_earth[1], abs=1e-7)


@pytest.mark.slow
def test_the_report_lists_control_points_and_the_site_grid(run, small_flight, tmp_path):
    assert again(run, write_site_list(small_flight, tmp_path / "site.txt", turned)).returncode == 0
    assert epitransfer("report", run).returncode == 0
    page, control = (run / "report" / "index.html").read_text(), facts(run, "refine")["control_points"]
    assert all(text in page for text in ("Left out: height (m)", "Direction of its y axis", *control["by_point"]))
    assert "Pit <b>" not in page


@pytest.mark.slow
@pytest.mark.parametrize(
    ("to_site", "hint"),
    [(lambda xyz: turned(xyz)[:, [1, 0, 2]], "swap the columns"), (lambda xyz: turned(xyz) / 0.3048, "check the unit")],
)
def test_a_mirrored_grid_or_a_wrong_unit_is_named(run, small_flight, tmp_path, to_site, hint):
    done = again(run, write_site_list(small_flight, tmp_path / "site.txt", to_site))
    assert done.returncode == 3
    assert hint in done.stderr

"""KMZ and MBTiles: GDAL opens them, and finds generated colours in their places."""

import json
import sqlite3
from contextlib import closing
from io import BytesIO
from zipfile import ZipFile

import numpy as np
import pytest
import rasterio
from defusedxml.ElementTree import fromstring
from PIL import Image
from pyproj import Transformer

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, IdentityTransform
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.map_tiles import check_on_globe, write_kmz, write_mbtiles
from epitransfer.pipeline.products.exports.pictures import PictureSource, open_raster
from tests.support.files.viewer_files import (
    RGB,
    SITES,
    VERDICT,
    colours_at,
    depth_in_hole,
    extras_of,
    grid_of,
    site,
    write_orthophoto,
    write_raster,
)
from tests.support.flights import copied, epitransfer

WRITERS = {".kmz": write_kmz, ".mbtiles": write_mbtiles}


def cells_of_pixels(file, transform, grid):
    rows, columns = np.indices(file.shape) + 0.5
    x, y = file.bounds.left + columns * file.res[0], file.bounds.top - rows * file.res[1]
    xy = Transformer.from_crs(file.crs, horizontal_part(transform.crs), always_xy=True).transform(x, y)
    return grid.locate(np.dstack(xy))


@pytest.mark.slow
@pytest.mark.parametrize("suffix", WRITERS)
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "UTM" else pytest.mark.slow) for name in SITES]
)
def test_gdal_finds_the_colours_in_their_places(tmp_path, name, suffix):
    transform, path = site(*SITES[name]), tmp_path / f"map{suffix}"
    orthophoto, grid = write_orthophoto(tmp_path, transform)
    WRITERS[suffix](orthophoto, transform, path, Work())
    with rasterio.open(path) as file:
        levels = len(file.overviews(1))
    assert levels
    for level, options in enumerate(({}, {"overview_level": 0})):
        with rasterio.open(path, **options) as file:
            found, (row, column) = file.read(), cells_of_pixels(file, transform, grid)
        inside = np.minimum.reduce([row, grid.rows - row, column, grid.columns - column, -depth_in_hole(row, column)])
        assert (found[3, inside > 2 + 2 * level] == 255).all()
        assert (found[3, inside < -2 - 2 * level] == 0).all()
        errors = np.abs(found[:3] - colours_at(row, column))
        # A shift by half a cell gives 4.
        assert errors[:2, inside > 4].mean() < 1.5
        assert errors[:, found[3] > 0].max() < 60, "a dark rim"
        if not level:
            assert 0.9 * 0.87 / 1.2**2 < np.count_nonzero(found[3]) / (grid.rows * grid.columns) < 4.0


def mbtiles_of(path):
    with closing(sqlite3.connect(path)) as database:
        return dict(database.execute("SELECT * FROM metadata")), database.execute("SELECT * FROM tiles").fetchall()


def test_mbtiles_end_at_the_zoom_that_gdal_opens(tmp_path, capsys):
    transform, path = site(*SITES["UTM"]), tmp_path / "a.mbtiles"
    write_mbtiles(write_orthophoto(tmp_path, transform, 0.005)[0], transform, path, Work(), VERDICT)
    metadata, tiles = mbtiles_of(path)
    assert "a pixel is 5.1 cells wide" in capsys.readouterr().err
    assert {tile[0] for tile in tiles} == set(range(int(metadata["minzoom"]), 23))
    assert {Image.open(BytesIO(tile[3])).format.lower() for tile in tiles} == {metadata["format"]}
    assert (metadata["maxzoom"], json.loads(metadata["verdict_reasons"])) == ("22", [str(VERDICT.reasons[0])])
    with rasterio.open(path) as file:
        assert file.tags()["verdict"] == "check"


def test_both_sides_of_the_180th_meridian(tmp_path):
    transform = site("auto", -16.8, 179.9999)
    orthophoto, _ = write_orthophoto(tmp_path, transform)
    for suffix, write in WRITERS.items():
        write(orthophoto, transform, tmp_path / f"a{suffix}", Work(), VERDICT)
    metadata, tiles = mbtiles_of(tmp_path / "a.mbtiles")
    assert metadata["maxzoom"] == "19"
    assert {column for zoom, column, *_ in tiles if zoom == 19} == {2**19 - 2, 2**19 - 1, 0}
    with ZipFile(tmp_path / "a.kmz") as archive:
        kml = fromstring(archive.read(next(name for name in archive.namelist() if name.endswith(".kml"))))
    west, east = (float(kml.findtext(f".//{{*}}LatLonBox/{{*}}{side}")) for side in ("west", "east"))
    assert (west, east) == pytest.approx((179.9992, 180.0006), abs=5e-5)
    assert kml.findtext(".//{*}Data[@name='verdict']/{*}value") == "check"
    # Viewers read the description as HTML.
    assert "Süd &lt;b&gt; &amp; ]]&gt;" in kml.findtext(".//{*}description")


@pytest.mark.costly
def test_a_road_needs_few_tiles(tmp_path):
    transform = site("auto", 45.0, 9.0)
    grid, values = grid_of(transform, 0.1, 10, 4000), np.full((3, 10, 4000), 200, np.uint8)
    orthophoto = write_raster(tmp_path / "road.tif", transform, grid, RGB, values)
    assert write_kmz(orthophoto, transform, tmp_path / "a.kmz", Work()) == "29 tiles in 4 levels"
    with rasterio.open(tmp_path / "a.kmz") as file:
        row, _ = file.index(9.0, 45.0)
        assert np.flatnonzero(file.read(4)[:, 2000]).mean() == pytest.approx(row, abs=6.0)
        assert np.count_nonzero(file.read(4)) == pytest.approx(40_000, rel=0.11)


def test_tiles_need_a_place_on_the_globe(tmp_path):
    with pytest.raises(MissingInformationError, match="E-EXPORT-70"):
        check_on_globe(IdentityTransform(), tmp_path / "a.kmz")
    with pytest.raises(UsageError, match="E-EXPORT-71"):
        check_on_globe(site("auto", -88.0, 0.0), tmp_path / "a.mbtiles")


@pytest.mark.parametrize(
    ("names", "dtype", "bright"),
    [
        (("value",), "float32", RGB),
        (("nir", "red"), "uint16", RGB),
        (("Blue", "Green", "Red", "NIR"), "uint16", ("blue",)),
    ],
)
def test_measured_values_become_a_picture(tmp_path, capsys, names, dtype, bright):
    transform = IdentityTransform()
    grid, values = grid_of(transform, 1.0, 20, 200), np.full((len(names), 20, 200), 3000, dtype)
    values[0, :, 100:] = 9000
    valid = np.broadcast_to(np.arange(200) >= 10, grid.shape)
    source = PictureSource.of(write_raster(tmp_path / "a.tif", transform, grid, names, values * valid, valid))
    with open_raster(source.path) as file:
        picture = source.cut(file, np.array([(-100.0, 10), (100, 10), (100, -10), (-100, -10)]), (200, 20))
    expected = [[0, 0, 0, 0], [0, 0, 0, 255], [*(255 * (name in bright) for name in RGB), 255]]
    assert picture[5, [5, 50, 150]].tolist() == expected
    assert "from 3000 (black) to 9000 (white)" in capsys.readouterr().err


def test_tiles_take_no_crs(tmp_path):
    done = epitransfer("export", tmp_path, "--to", tmp_path / "a.kmz", "--crs", "EPSG:32617")
    assert (done.returncode, "invalid --crs" in done.stderr) == (2, True)


@pytest.mark.slow
def test_a_workflow_writes_the_bytes_of_the_command(small_run, tmp_path):
    run, names = (
        copied(small_run, tmp_path / "run"),
        {"a.kmz": "orthophoto", "a.mbtiles": "orthophoto", "a.glb": "mesh"},
    )
    files = ", ".join(f'{{to="{name}", product="{product}"}}' for name, product in names.items())
    command = "run", "--out", run, "--set", f"export.files=[{files}]", "--jobs", 1
    assert (done := epitransfer(*command)).returncode == 0, done.stderr
    assert {path.name for path in (run / "exports").iterdir()} == set(names)
    assert "tif" not in (run / ".epitransfer" / "exports.json").read_text().replace(str(tmp_path), "")
    for name in names:
        other = tmp_path / f"Süd {name.upper()}"
        assert (done := epitransfer("export", run, "--to", other, "--jobs", 2)).returncode == 0, done.stderr
        assert other.read_bytes() == (run / "exports" / name).read_bytes()
    verdict = json.loads(epitransfer("status", run, "--json").stdout)["verdict"]
    assert extras_of(run / "exports/a.glb")["verdict"] == mbtiles_of(run / "exports/a.mbtiles")[0]["verdict"] == verdict


@pytest.mark.slow
def test_a_national_datum_is_shifted_to_that_of_globes(tmp_path):
    def corner(*datum):
        transform = output_transform("EPSG:6344", EnuFrame(46.8, -91.99, 0.0, *datum), "ellipsoidal")
        path = tmp_path / f"{len(datum)}.kmz"
        write_kmz(write_orthophoto(tmp_path, transform)[0], transform, path, Work())
        with rasterio.open(path) as file:
            return file.bounds.left, file.bounds.top

    expected = Transformer.from_crs(6319, 7912, always_xy=True).transform(*corner(), 0.0, 2024.5)[:2]
    assert corner("NAD83(2011)", 2024.5) == pytest.approx(expected, abs=1e-6)

"""`--area` for every product, volumes as files, and both in a workflow."""

import csv
import json
import shutil
import subprocess
import sys
from pathlib import Path

import laspy
import numpy as np
import pyarrow.parquet as pq
import pycolmap
import pyogrio
import pytest
import rasterio
import shapely
from pyproj import Transformer
from rasterio.enums import ColorInterp

from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.stages.commands.api import open_run
from tests.support.flights import copied, epitransfer
from tests.support.web_page import write_outline

pytestmark = pytest.mark.filterwarnings("ignore::epitransfer.stages.commands.api.VerdictWarning")


def write_outlines(path: Path, **polygons: shapely.Geometry) -> Path:
    """From the CRS of the run to longitude and latitude."""
    to_lonlat = Transformer.from_crs(32617, 4326, always_xy=True).transform
    shapes = {name: shapely.transform(one, to_lonlat, interleaved=False) for name, one in polygons.items()}
    features = [
        {"type": "Feature", "properties": {"name": name}, "geometry": one.__geo_interface__}
        for name, one in shapes.items()
    ]
    path.write_text(json.dumps({"type": "FeatureCollection", "features": features}))
    return path


@pytest.fixture
def xyz(small_run: Path) -> np.ndarray:
    return coordinates(pq.read_table(small_run / "points"))


@pytest.fixture
def plot(xyz: np.ndarray) -> shapely.Polygon:
    """A diamond with a hole, in the middle of the map."""
    middle = shapely.Point(np.median(xyz[:, :2], axis=0))
    return middle.buffer(12.0, quad_segs=1) - middle.buffer(3.0, quad_segs=1)


@pytest.fixture
def area(plot: shapely.Polygon, tmp_path: Path) -> Path:
    return write_outlines(tmp_path / "plot.geojson", plot=plot)


def export(run: Path, to: Path, *options: object) -> Path:
    done = epitransfer("export", run, "--to", to, "--jobs", 1, *options)
    assert done.returncode == 0, done.stderr
    return to


@pytest.mark.slow
def test_points_and_model(small_run: Path, xyz: np.ndarray, plot: shapely.Polygon, area: Path, tmp_path: Path) -> None:
    inside = xyz[shapely.contains_xy(plot, xyz[:, :2])]
    found = pq.read_table(export(small_run, tmp_path / "a.parquet", "--area", area))
    assert sorted(found["x"].to_pylist()) == sorted(inside[:, 0])
    moved = pq.read_table(export(small_run, tmp_path / "b.parquet", "--area", area, "--crs", "EPSG:32618"))
    assert moved.num_rows == len(inside)
    model = pycolmap.Reconstruction(export(small_run, tmp_path / "a.colmap", "--area", area))
    assert 0.8 * len(inside) < model.num_points3D() <= len(inside)


@pytest.mark.slow
def test_a_model_has_only_the_cameras_that_show_its_area(small_run: Path, tmp_path: Path) -> None:
    whole = pycolmap.Reconstruction(export(small_run, tmp_path / "whole.colmap"))
    points = pq.read_table(small_run / "points").to_pandas()
    first = points[points.frame_id == points.frame_id.min()]
    # Behind the later photos.
    nearest = first.iloc[first.depth_m.argmin()]
    area = write_outline(tmp_path / "corner.geojson", shapely.Point(nearest.x, nearest.y).buffer(3.0))
    part = pycolmap.Reconstruction(export(small_run, tmp_path / "part.colmap", "--area", area))
    assert 0 < part.num_images() == part.num_frames() < whole.num_images()
    for image in part.images.values():
        assert image.num_points3D > 0
        assert image.projection_center() == pytest.approx(whole.find_image_with_name(image.name).projection_center())
    part.update_point_3d_errors()
    assert part.compute_mean_reprojection_error() < 1.0


@pytest.mark.slow
def test_classes_are_those_of_the_whole_map(small_run: Path, plot: shapely.Polygon, area: Path, tmp_path: Path) -> None:
    whole, part = (
        laspy.read(export(small_run, tmp_path / f"{len(more)}.las", *more)) for more in ((), ("--area", area))
    )
    inside = shapely.contains_xy(plot, whole.x, whole.y)
    assert np.sum(part.classification == 2) == pytest.approx(np.sum(whole.classification[inside] == 2), rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize(
    "product", ["surface", *(pytest.param(one, marks=pytest.mark.slow) for one in ("terrain", "orthophoto"))]
)
def test_a_raster_is_that_of_the_whole_map_in_the_area(
    small_run: Path, plot: shapely.Polygon, area: Path, tmp_path: Path, product: str
) -> None:
    is_photo = product == "orthophoto"
    options = ("--product", product, "--cell", *((0.25, "--lossless") if is_photo else (1.0,)))
    with (
        rasterio.open(export(small_run, tmp_path / "whole.tif", *options)) as whole,
        rasterio.open(export(small_run, tmp_path / "part.tif", *options, "--area", area)) as part,
    ):
        assert shapely.box(*part.bounds).area < 2.5 * plot.envelope.area
        window = whole.window(*part.bounds).round_offsets().round_lengths()
        expected, found = whole.read(1, window=window, masked=True), part.read(1, masked=True)
        x, y = part.xy(*np.indices(part.shape).reshape(2, -1))
        inside = shapely.contains_xy(plot, x, y).reshape(part.shape)
        assert np.mean(~found.mask != (inside & ~expected.mask)) < 0.002
        assert np.ma.median(np.abs(found.astype(float) - expected)) <= (6.0 if is_photo else 0.02)
        if is_photo:
            assert (part.colorinterp[3], part.compression.name) == (ColorInterp.alpha, "deflate")
            assert not part.read()[:, ~inside].any()


@pytest.mark.slow
def test_contours_end_at_the_outline(small_run: Path, plot: shapely.Polygon, area: Path, tmp_path: Path) -> None:
    options = ("--product", "contours", "--interval", 0.25)
    whole, part = (
        shapely.from_wkb(pyogrio.raw.read(export(small_run, tmp_path / f"{len(more)}.gpkg", *options, *more))[2])
        for more in ((), ("--area", area))
    )
    assert shapely.covers(plot.buffer(1e-3), part).all()
    assert shapely.length(part).sum() == pytest.approx(shapely.length(shapely.intersection(whole, plot)).sum(), rel=0.1)
    assert shapely.has_z(part).all()


@pytest.mark.costly
@pytest.mark.parametrize(
    ("name", "options", "code"),
    [
        ("a.laz", "--area far.geojson", "E-EXPORT-40"),
        ("a.laz", "--area speck.geojson", "E-EXPORT-40"),
        ("a.tif", "--area speck.geojson", "E-EXPORT-40"),
        ("a.tif", "--area missing.kml", "E-VOLUME-01"),
        ("a.tif", "--lossless", "E-EXPORT-11"),
        ("a.tif", "--base lowest", "E-EXPORT-11"),
        ("a.csv", "--product volumes", "E-EXPORT-11"),
        ("a.csv", "--product volumes --area far.geojson --base flat", "E-VOLUME-03"),
        ("a.csv", "--product volumes --area far.geojson --base missing.tif", "E-LIDAR-20"),
    ],
)
def test_bad_options(
    small_run: Path, plot: shapely.Polygon, tmp_path: Path, name: str, options: str, code: str
) -> None:
    write_outlines(tmp_path / "far.geojson", far=shapely.transform(plot, lambda xy: xy + 2000.0))
    write_outlines(tmp_path / "speck.geojson", speck=plot.centroid.buffer(1e-3))
    done = epitransfer("export", small_run, "--to", name, "--jobs", 1, *options.split(), cwd=tmp_path)
    assert code in done.stderr
    assert not list(tmp_path.glob("a.*"))


@pytest.mark.costly
def test_volumes_in_files(small_run: Path, plot: shapely.Polygon, tmp_path: Path) -> None:
    far = shapely.transform(plot, lambda xy: xy + 2000.0)
    piles = write_outlines(tmp_path / "piles.geojson", **{"=pile": plot, "far": far})
    done = epitransfer("volume", small_run, "--area", piles, "--base", "lowest", "--to", tmp_path / "v.csv", "--json")
    (found,) = json.loads(done.stdout)["areas"]
    first, second = csv.DictReader((tmp_path / "v.csv").read_text().splitlines())
    assert (first["name"], first["base"], second["net_m3"]) == ("'=pile", "lowest", "")
    assert float(first["net_m3"]) == pytest.approx(found["cut_m3"] - found["fill_m3"], abs=1e-3)
    assert "from the map" in second["warning"]
    layer = export(small_run, tmp_path / "v.gpkg", "--product", "volumes", "--area", piles, "--base", "lowest")
    about, _, shapes, columns = pyogrio.raw.read(layer)
    assert shapely.from_wkb(shapes[0]).hausdorff_distance(plot) < 1e-3
    assert columns[list(about["fields"]).index("cut_m3")][0] == float(first["cut_m3"])
    again = epitransfer("export", small_run, "--area", layer, "--to", layer, "--overwrite")
    assert "E-EXPORT-41" in again.stderr


@pytest.mark.slow
@pytest.mark.parametrize("crs", [None, "EPSG:32618", "EPSG:2284+6360"])
def test_a_design_surface_in_any_crs(small_run: Path, area: Path, tmp_path: Path, crs: str | None) -> None:
    """A level design gives what its height gives."""
    run = open_run(small_run)
    height_m = float(np.median(run.points()["z"]))
    with rasterio.Env(GTIFF_REPORT_COMPD_CS=True):
        with rasterio.open(export(small_run, tmp_path / "s.tif", *(("--crs", crs) if crs else ()))) as surface:
            profile, shape = surface.profile | {"count": 1}, surface.shape
        with rasterio.open(tmp_path / "design.tif", "w", **profile) as design:
            design.write(np.full(shape, height_m / (1200 / 3937 if crs and "+" in crs else 1.0)), 1)
    (level,), (found,) = run.volumes(area, height_m), run.volumes(area, tmp_path / "design.tif")
    assert (found.cut_m3, found.fill_m3) == pytest.approx((level.cut_m3, level.fill_m3), rel=0.03, abs=1.5)


@pytest.mark.slow
def test_a_workflow_follows_its_outlines(small_run: Path, plot: shapely.Polygon, area: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    write_outlines(tmp_path / "piles.geojson", pile=plot)
    files = '[{to = "p.parquet"}, {to = "v.csv", product = "volumes", area = "piles.geojson", base = "lowest"}]'
    options = ("--set", f"export.files={files}", "--set", f"export.area={area.name}")

    def fresh(*more: str, cwd: Path = run) -> list[bool]:
        done = epitransfer("run", "--out", run, "--jobs", 1, "--json", *more, cwd=cwd)
        assert done.returncode == 0, done.stderr
        return [text.startswith("up to date") for text in json.loads(done.stdout)["exports"].values()]

    assert fresh(*options, cwd=tmp_path) == [False, False]
    before = pq.read_table(run / "exports" / "p.parquet").num_rows
    assert fresh() == [True, True]
    write_outlines(area, plot=plot.buffer(-1.0))
    assert fresh() == [False, True]
    assert pq.read_table(run / "exports" / "p.parquet").num_rows < before


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("make"), reason="no make")
def test_a_season(small_flight: Path, commands: Path, tmp_path: Path) -> None:
    """A bad card does not keep the other flights from their deliverables."""
    shutil.copy(Path(__file__).parents[3] / "workflows" / "season.mk", tmp_path / "Makefile")
    shutil.copytree(small_flight / "photos", tmp_path / "cards" / "May 12, pit")
    (tmp_path / "cards" / "April").mkdir()
    stages = "".join(f"[{name}]\n" for name in ("ingest", "pair", "match", "refine", "depth", "fuse", "export"))
    (tmp_path / "season.toml").write_text(stages + 'files = [{to = "points.parquet"}]\n')
    command = ["make", "OPTIONS=--jobs 1", f"PATH={commands}:{Path(sys.executable).parent}:/usr/bin:/bin"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 2
    bad, good = csv.DictReader((tmp_path / "flights.csv").read_text().splitlines())
    assert (bad["flight"], bad["verdict"], bad["deliverables"][:6]) == ("April", "no map", "failed")
    verdict = open_run(tmp_path / "runs" / "May 12, pit").verdict
    assert (good["flight"], good["verdict"], good["deliverables"]) == ("May 12, pit", verdict, "up to date"), (
        done.stderr
    )
    assert pq.read_table(tmp_path / "deliveries" / "May 12, pit" / "points.parquet").num_rows
    assert (tmp_path / "deliveries" / "May 12, pit" / "site" / "report.pdf").is_file()
    assert '"./May%2012%2C%20pit/site/index.html"' in (tmp_path / "deliveries" / "index.html").read_text("utf-8")

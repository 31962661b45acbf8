"""Products of a whole run: options, the COLMAP model, and the exports of a workflow."""

import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pycolmap
import pytest
import rasterio
from pyproj import Transformer
from scipy.spatial import KDTree
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.products.rasters.ground_view import shows_ground
from tests.support.flights import copied, epitransfer, read_near_points


@pytest.mark.costly
@pytest.mark.parametrize(
    ("name", "options", "code"),
    [
        ("a.laz", "--product orthophoto", "E-EXPORT-01"),
        ("a.laz", "--cell 1", "E-EXPORT-11"),
        ("a.tif", "--cell nan", "E-EXPORT-11"),
        ("a.tif", "--cell 0", "E-EXPORT-11"),
        ("a.gpkg", "--interval 1", "E-EXPORT-11"),
        ("a.dxf", "--interval -1", "E-EXPORT-11"),
        ("a.laz", "--max-quality 0", "E-EXPORT-11"),
        ("a.tif", "--cell 0.0001", "E-EXPORT-08"),
        ("a.tif", "--cell 0.0001 --product terrain", "E-EXPORT-08"),
        ("a.laz", "--product dense", "epitransfer dense"),
    ],
)
def test_bad_options_leave_no_file(small_run: Path, tmp_path: Path, name: str, options: str, code: str) -> None:
    done = epitransfer("export", small_run, "--to", tmp_path / name, *options.split())
    assert done.returncode in (2, 3)
    assert code in done.stderr
    assert not list(tmp_path.iterdir())


def test_the_sigmas_of_an_orthophoto_replace_no_file_of_the_user(small_run: Path, tmp_path: Path) -> None:
    (tmp_path / "o.sigma.tif").write_text("mine")
    done = epitransfer("export", small_run, "--to", tmp_path / "o.tif", "--product", "orthophoto", "--overwrite")
    assert "E-EXPORT-05" in done.stderr
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


def test_cameras_that_look_up_show_no_ground(small_run: Path) -> None:
    names = ("frames", "refined_cameras", "poses")
    flight = Flight.from_tables({name: read_table(small_run / f"{name}.parquet", name) for name in names})
    over = Rotation.from_euler("x", np.pi).as_matrix()
    turned = {frame: replace(pose, rotation=over @ pose.rotation) for frame, pose in flight.refined_poses.items()}
    points = PointDataset(small_run / "points")
    assert shows_ground(flight, points)
    assert not shows_ground(replace(flight, refined_poses=turned), points)


@pytest.mark.costly
def test_model_and_surface_in_the_next_zone(small_run: Path, tmp_path: Path) -> None:
    for name in ("m.colmap", "s.tif"):
        done = epitransfer(
            "export", small_run, "--to", tmp_path / name, "--crs", "EPSG:32618+5703", "--max-quality", "2"
        )
        assert done.returncode == 0, done.stderr
    x, y, z = coordinates(pq.read_table(small_run / "points", filters=[("quality", "<=", 2)])).T
    expected = np.column_stack([*Transformer.from_crs(32617, 32618, always_xy=True).transform(x, y), z])
    with rasterio.open(tmp_path / "s.tif") as file:
        is_inside = np.isfinite([height for (height,) in file.sample(expected[:, :2], 1)])
        assert np.nansum(file.read(3)) == is_inside.sum() > 0.8 * np.sum(read_near_points(small_run).quality <= 2)
    stated = re.search(r"(\d+)% of the points lie beyond the outline", done.stdout + done.stderr)
    assert int(stated[1]) == pytest.approx(100.0 * (1.0 - is_inside.mean()), abs=3.0)
    model = pycolmap.Reconstruction(tmp_path / "m.colmap")
    stored_px = model.compute_mean_reprojection_error()
    model.update_point_3d_errors()
    assert stored_px == pytest.approx(model.compute_mean_reprojection_error())
    assert 0.005 < model.compute_mean_reprojection_error() < 0.3
    assert model.compute_mean_track_length() > 2.5
    assert 0.98 * len(z) < model.num_points3D() <= len(z)
    # The model states its metres, so it is read back with its poses.
    assert len(read_log(str(tmp_path / "m.colmap")).poses[0].image_names) == model.num_images()
    matrix = np.array(json.loads((tmp_path / "m.colmap" / "georeference.json").read_text())["crs_from_model"])
    placed = np.array([[*point.xyz, 1.0] for point in model.points3D.values()]) @ matrix[:3].T
    assert KDTree(expected).query(placed)[0].max() < 0.005


@pytest.mark.slow
def test_a_workflow_replaces_only_its_own_files(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    surface = run / "exports" / "s.tif"

    def export(cell: float):
        files = f'export.files=[{{to="s.tif", cell={cell}}}, {{to="cad/c.dxf", interval="2ft"}}]'
        return epitransfer("run", "--out", run, "--set", files)

    assert export(2).returncode == 0
    drawn = (run / "exports" / "cad" / "c.dxf").stat().st_mtime_ns
    assert export(3).returncode == 0
    with rasterio.open(surface) as file:
        assert file.res == (3.0, 3.0)
    assert (run / "exports" / "cad" / "c.dxf").stat().st_mtime_ns == drawn
    surface.write_text("mine")
    assert "E-EXPORT-04" in export(4).stderr
    assert surface.read_text() == "mine"


@pytest.mark.slow
def test_files_written_side_by_side_are_the_same_and_one_may_fail(small_run: Path, tmp_path: Path) -> None:
    files = (
        'export.files=[{to="p.laz"}, {to="o.tif", product="orthophoto", cell=0.3}, {to="c.dxf"},'
        '{to="s.tif", cell=0.05}, {to="large.tif", product="terrain", cell=0.0001}, {to="t.tif", product="terrain"}]'
    )
    found = []
    for jobs in (1, 2):
        run = copied(small_run, tmp_path / str(jobs))
        done = epitransfer("run", "--out", run, "--set", files, "--jobs", jobs)
        assert "E-EXPORT-08" in done.stderr
        found.append({path.name: path.read_bytes() for path in (run / "exports").iterdir()})
    assert found[0].keys() >= {"p.laz", "o.tif", "c.dxf", "s.tif", "t.tif"}
    assert found[0] == found[1]
    timing = json.loads((run / ".epitransfer" / "exports.json").read_text())["exports/s.tif"]["timing"]
    assert 0.0 < timing["serial_seconds"] < timing["seconds"]

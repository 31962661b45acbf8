"""A rendered orbit below clouds, through the commands: its sky is left out, and its tower is fine and whole."""

import json

import numpy as np
import pytest
import trimesh

from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map, read_sky, sky_path
from tests.support.flights import copied, epitransfer
from tests.support.scenes.orbit import CAMERA, TOWER, find_truth, read_model, score_model, write_orbit
from tests.support.scenes.suburb import name_inputs

pytestmark = pytest.mark.slow


def call(*words):
    done = epitransfer(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def map_orbit(folder):
    write_orbit(folder, "cloudy")
    said = call("run", *name_inputs(folder), "--out", folder / "run", "--dense", "--to", "dense")
    assert "photos is left out" in said


@pytest.fixture(scope="module")
def run(build_once, tmp_path_factory):
    return copied(build_once("cloudy orbit", map_orbit) / "run", tmp_path_factory.mktemp("orbit") / "run")


def test_the_sky_has_no_depths_and_the_white_top_is_no_sky(run):
    maps, rows = run / "dense" / "depth", []
    for name in ("00", "07", "14", "21"):
        (is_sky, is_tower), found = find_truth(name), read_sky(sky_path(maps, name))
        has_depth = np.isfinite(read_depth_map(depth_map_path(maps, name))[0])
        rows.append([found[is_sky].mean(), has_depth[is_sky].mean(), found[~is_sky & is_tower].mean()])
    found, with_depth, lost = np.mean(rows, axis=0)
    assert found > 0.75
    assert with_depth < 0.005
    assert lost < 0.005


def test_the_tower_is_whole_and_fine_and_the_view_opens_on_it(run, tmp_path):
    call("export", run, "--to", tmp_path / "site.glb")
    mesh, extras = read_model(tmp_path / "site.glb")
    remains, in_air = score_model(mesh)
    assert remains > 0.98
    assert in_air < 0.002
    assert extras["finest_cell_m"] <= 4.0 * 30.0 / CAMERA.fx < extras["cell_m"]
    centre = trimesh.transform_points([extras["subject"]["centre"]], np.array(extras["crs_from_model"]))[0]
    np.testing.assert_allclose(centre, (0.0, 0.0, TOWER.roof_m - 11.5), atol=1.5)
    mesh.merge_vertices(digits_vertex=3)
    open_edges = mesh.vertices[mesh.edges_sorted[trimesh.grouping.group_rows(mesh.edges_sorted, 1)]].mean(axis=1)
    assert np.sum((np.hypot(*open_edges[:, :2].T) < 12.0) & (open_edges[:, 2] > TOWER.roof_m - 21.0)) < 40

    call("export", run, "--to", tmp_path / "tiles" / "tileset.json")
    assert json.loads((tmp_path / "tiles" / "tileset.json").read_text())["root"]["children"]

    # The nearest house is 55 m away.
    assert np.hypot(*mesh.vertices[:, :2].T).max() > 50.0
    own = copied(run, tmp_path / "run")
    call("mesh", own, "--set", "mesh.extent=subject")
    call("export", own, "--to", tmp_path / "subject.glb")
    alone, _ = read_model(tmp_path / "subject.glb")
    assert np.hypot(*alone.vertices[:, :2].T).max() < 28.0
    assert score_model(alone)[0] > 0.98


def test_the_report_shows_a_sky(run, tmp_path):
    own = copied(run, tmp_path / "run")
    call("report", own)
    assert "A photo with its sky" in (own / "report" / "index.html").read_text("utf-8")

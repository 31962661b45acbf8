"""Trimesh opens the mesh in each format, and finds the boxes of a scene and their colours in their places."""

import json
import math
from dataclasses import replace
from urllib.parse import unquote

import numpy as np
import pytest
import trimesh
from pyproj import CRS, Proj, Transformer

from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.files import new_file
from epitransfer.pipeline.products.exports.formats import find_format
from epitransfer.pipeline.products.meshes import site as site_module
from epitransfer.pipeline.products.meshes.model import build_mesh
from tests.support.files.viewer_files import SITES, VERDICT, extras_of, site
from tests.support.flights import copied, epitransfer
from tests.support.scenes.box_scenes import BRIDGE

HEIGHT_M = 700.0


def build(folder, transform):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site_module, "_TILE_VOXELS", 64)
        return build_mesh(BRIDGE.write(folder, transform), None, Work(scratch=folder), folder, is_one_file=False)


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return build(
        tmp_path_factory.mktemp("bridge"), output_transform("auto", EnuFrame(46.8, -91.99, HEIGHT_M), "ellipsoidal")
    )


def write(model, path):
    find_format(path).write(model, path, path.stem, Work(), verdict=VERDICT)
    return path


def check_file(path, enu_from_model, up, coarseness=1.0):
    """Returns the vertices."""
    parts = list(trimesh.load_scene(path, process=False).geometry.values())
    middles, errors = np.concatenate([enu_from_model(part.triangles_center) for part in parts]), []
    assert np.median(np.abs(BRIDGE.distances(middles))) < 0.06 * coarseness
    for part in (part for part in parts if part.visual.material.name != "unseen"):
        material, places = part.visual.material, part.visual.uv[part.faces].mean(axis=1)
        found = trimesh.visual.uv_to_interpolated_color(
            places, getattr(material, "image", None) or material.baseColorTexture
        )
        errors += [*np.abs(found[:, :3] - BRIDGE.colours(enu_from_model(part.triangles_center)))]
    assert np.median(errors) < 4.0 * coarseness
    assert sum(part.face_normals[:, up] @ part.area_faces for part in parts) > 0.0
    return np.concatenate([part.vertices for part in parts])


def check_georeference(path, extras, model, up):
    def enu_from_model(places):
        return model.transform.enu_from_crs(trimesh.transform_points(places, np.array(extras["crs_from_model"])))

    vertices = check_file(path, enu_from_model, up)
    assert (CRS(extras["crs"]), extras["verdict"]) == (model.transform.crs, "check")
    # The model is the site in metres: turned, but neither mirrored nor stretched.
    enu = enu_from_model(vertices)
    turn = np.linalg.lstsq(enu - enu.mean(axis=0), vertices - vertices.mean(axis=0))[0]
    assert np.linalg.det(turn) > 0.0
    # On the ground, its metres are those of the map's grid.
    place = model.transform.frame.longitude_deg, model.transform.frame.latitude_deg
    scale = Proj(CRS(model.transform.crs)).get_factors(*place).meridional_scale
    np.testing.assert_allclose(np.sort(np.linalg.svd(turn, compute_uv=False)), np.sort([scale, scale, 1.0]), atol=0.001)
    frame = model.transform.frame
    assert (extras["latitude_deg"], extras["longitude_deg"]) == pytest.approx(
        (frame.latitude_deg, frame.longitude_deg), abs=2e-4
    )


@pytest.mark.slow
def test_glb(model, tmp_path):
    extras = extras_of(path := write(model, tmp_path / "a.glb"))
    check_georeference(path, extras, model, 1)
    parts = trimesh.load(path, process=False).geometry.values()
    grey = sum(part.area for part in parts if part.visual.material.name == "unseen")
    assert 0.0 < extras["unseen_share"] == pytest.approx(grey / sum(part.area for part in parts), abs=1e-3)
    assert 0.3 * extras["cell_m"] < extras["max_error_m"] < 3.0 * extras["cell_m"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["feet", "mirrored axes", "turned grid"])
def test_other_units_and_axes(tmp_path, name):
    model = build(tmp_path, site(*SITES[name]))
    check_georeference(path := write(model, tmp_path / "a.glb"), extras_of(path), model, 1)


@pytest.mark.costly
def test_obj(model, tmp_path):
    path = write(model, tmp_path / "a.obj")
    lines = (line[2:].split(": ", 1) for line in path.read_text("utf-8").splitlines() if line.startswith("# "))
    check_georeference(path, {key: json.loads(value) for key, value in lines}, model, 2)


@pytest.mark.costly
def test_3d_tiles_lie_on_the_globe_in_their_boxes(model, tmp_path, capsys):
    tileset = json.loads(write(model, tmp_path / "Süd 1.json").read_bytes())
    assert (tileset["asset"]["version"], tileset["extras"]["verdict"], capsys.readouterr().err) == ("1.1", "check", "")
    steps = f"+proj=topocentric +ellps=WGS84 +lat_0=46.8 +lon_0=-91.99 +h_0={HEIGHT_M}"
    ecef_from_root, names = np.reshape(tileset["root"]["transform"], (4, 4)).T, []

    def z_up(places):
        return places[:, [0, 2, 1]] * (1.0, -1.0, 1.0)

    def enu_from_model(places):
        in_ecef = trimesh.transform_points(z_up(places), ecef_from_root)
        return np.column_stack(Transformer.from_pipeline(steps).transform(*in_ecef.T))

    def check(tile, error_above):
        names.append(unquote(tile["content"]["uri"]))
        assert tile["content"]["uri"].isascii()
        assert tile["geometricError"] < error_above
        assert (tile["geometricError"] > 0.0) == ("children" in tile)
        own = z_up(check_file(tmp_path / names[-1], enu_from_model, 1, 2.0 if "children" in tile else 1.5))
        inside = np.concatenate([own, *(check(child, tile["geometricError"]) for child in tile.get("children", ()))])
        middle, *halves = np.reshape(tile["boundingVolume"]["box"], (4, 3))
        assert 0.9 < np.abs((inside - middle) @ np.linalg.inv(halves)).max() <= 1.0
        return inside

    check(tileset["root"], tileset["geometricError"])
    assert len(names) > 4
    assert {*names} == {path.name for path in tmp_path.glob("*.glb")}


@pytest.mark.slow
def test_the_command_writes_the_same_bytes_with_any_number_of_jobs(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    sparse = epitransfer("export", run, "--to", tmp_path / "1" / "tileset.json", "--cell", 0.5)
    assert (sparse.returncode, "epitransfer dense" in sparse.stderr) == (0, True), sparse.stderr
    assert epitransfer("dense", run).returncode == 0
    for jobs in (1, 2):
        for name in ("tileset.json", "Süd a.obj"):
            done = epitransfer("export", run, "--to", tmp_path / str(jobs) / name, "--jobs", jobs, "--overwrite")
            assert done.returncode == 0, done.stderr
            assert "6 depth maps" in done.stdout
            assert "of its area is in no photo" in done.stdout
    one, two = ({path.name: path.read_bytes() for path in (tmp_path / folder).iterdir()} for folder in "12")
    assert one == two
    assert all(part.visual.material.image for part in trimesh.load(tmp_path / "1" / "Süd a.obj").geometry.values())
    (tmp_path / "mine.mtl").write_text("mine")
    done = epitransfer("export", run, "--to", tmp_path / "mine.obj", "--overwrite")
    assert (done.returncode, (tmp_path / "mine.mtl").read_text()) == (2, "mine")
    assert "invalid --crs" in epitransfer("export", run, "--to", tmp_path / "a.json", "--crs", "EPSG:32617").stderr


@pytest.mark.costly
@pytest.mark.parametrize("stem", ["North pit", "-s #2", "Süd 1.5", "Карьер", "a\tb\\c"])
def test_strict_readers_find_materials_and_textures(model, tmp_path, stem):
    """In the format, white space separates names, # begins a comment, and - an option."""
    with new_file(tmp_path / f"{stem}.obj", None, overwrite=False) as path:
        find_format(path).write(model, path, stem, Work())

    def names(file, keyword):
        lines = (line.partition("#")[0].split() for line in file.read_text("ascii").splitlines())
        return [name for words in lines if words[:1] == [keyword] for name in words[1:]]

    (library,) = names(tmp_path / f"{stem}.obj", "mtllib")
    textures = names(tmp_path / library, "map_Kd")
    assert {*textures, library, f"{stem}.obj"} == {file.name for file in tmp_path.iterdir()}
    assert not any(name.startswith("-") for name in textures)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("datum", "code", "place", "epoch"),
    [
        ("NAD83(2011)", 6317, (46.8, -91.99), 2024.5),
        ("ETRF2000", 7930, (47.2, 8.9), 2020.0),
        ("GDA2020", 7842, (-33.0, 150.0), 2026.0),
    ],
)
def test_3d_tiles_of_a_national_datum_are_shifted_to_that_of_globes(model, tmp_path, capsys, datum, code, place, epoch):
    def root(frame):
        moved = replace(model, transform=output_transform("auto", frame, "ellipsoidal"))
        return json.loads(write(moved, tmp_path / "a.json").read_bytes())["root"]["transform"][12:15]

    plain, shifted = root(EnuFrame(*place, HEIGHT_M)), root(EnuFrame(*place, HEIGHT_M, datum, epoch))
    expected = Transformer.from_crs(code, 7789).transform(*plain, epoch)[:3]
    assert math.dist(shifted, expected) < 0.01
    assert math.dist(plain, expected) > 0.3
    assert f"from {datum} to WGS 84" in capsys.readouterr().err

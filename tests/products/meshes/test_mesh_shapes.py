"""Meshes of rendered scenes lie on their boxes, and have their colours. Trimesh counts the cracks."""

from dataclasses import replace

import numpy as np
import pytest
import shapely
import trimesh

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.points.selection import select_area
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.fixed_pattern import FixedPattern
from epitransfer.pipeline.products.meshes import model as model_module
from epitransfer.pipeline.products.meshes import site, textures
from epitransfer.pipeline.products.meshes.model import build_mesh
from epitransfer.pipeline.products.meshes.subject import find_subject
from epitransfer.pipeline.products.meshes.tiles import build_levels
from epitransfer.pipeline.products.meshes.views import decode_texture
from tests.support.scenes.box_scenes import BRIDGE, CAMERA, ROOM, TOWER, BoxScene, look_from, orbit
from tests.support.scenes.town_photos import store_photo


@pytest.fixture(scope="module")
def bridge(tmp_path_factory):
    return BRIDGE.write(tmp_path_factory.mktemp("bridge"), exposures=0.15)


@pytest.fixture(scope="module")
def tiled(bridge, tmp_path_factory):
    """In cubes of 32 voxels, so that borders cross the deck, and with several textures in a tile."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site, "_TILE_VOXELS", 32)
        patch.setattr(textures, "_PAGE_PX", 128)
        return build(bridge, tmp_path_factory.mktemp("tiled"))


def build(inputs, folder, cell_m=None):
    return build_mesh(inputs, cell_m, Work(scratch=folder), folder, is_one_file=True)


def whole(tiles, *, seen=(True, False)):
    meshes = [part.mesh for tile in tiles for part in tile.parts() if part.is_seen in seen]
    mesh = trimesh.util.concatenate([trimesh.Trimesh(one.vertices, one.triangles, process=False) for one in meshes])
    mesh.merge_vertices(digits_vertex=12)
    return mesh


def sample(mesh):
    return trimesh.sample.sample_surface(mesh, 20_000, seed=0)[0]


def open_edges(mesh):
    """The middles of the edges with only one triangle."""
    return mesh.vertices[mesh.edges_sorted[trimesh.grouping.group_rows(mesh.edges_sorted, 1)]].mean(axis=1)


def colours_of(tiles):
    """The middles of the triangles that a photo shows, and their colours."""
    rows = []
    for part in (part for tile in tiles for part in tile.parts() if part.is_seen):
        texture = decode_texture(part)
        u, v = (part.places[part.mesh.triangles].mean(axis=1) * texture.shape[1::-1]).astype(int).T
        rows.append(np.column_stack([part.mesh.middles, texture[v, u]]))
    return np.hsplit(np.concatenate(rows), 2)


@pytest.mark.slow
def test_a_bridge_has_walls_and_open_space_below_it(tiled):
    places = sample(whole(tiled.tiles, seen=(True,)))
    assert np.quantile(np.abs(BRIDGE.distances(places)), 0.9) < 0.4 * tiled.site.voxel_m
    x, y, z = sample(whole(tiled.tiles)).T
    below = (np.abs(x) < 6.0) & (np.abs(y) < 2.5)
    assert not (below & (z > 0.4) & (z < 3.5)).any()
    # The ground and the deck each cover these 60 m², and each wall of a pier has 12 m² here.
    area_m2 = whole(tiled.tiles).area / len(x)
    assert np.count_nonzero(below & (z < 0.4)) * area_m2 == pytest.approx(60.0, rel=0.15)
    is_wall = (np.abs(np.abs(x) - 10.0) < 0.4) & (z > 1.0) & (z < 5.0) & (np.abs(y) < 1.5)
    assert np.count_nonzero(is_wall) * area_m2 == pytest.approx(24.0, rel=0.2)


@pytest.mark.costly
def test_tiles_leave_no_crack_and_do_not_change_the_shape(tiled, bridge, tmp_path):
    assert len(tiled.tiles) > 8
    assert len({tile.key[3] for tile in tiled.tiles}) > 1
    mesh, (single,) = whole(tiled.tiles), build(bridge, tmp_path).tiles
    assert (np.abs(open_edges(mesh)[:, :2]) > (14.0, 12.0)).any(axis=1).all()
    assert mesh.is_winding_consistent
    assert mesh.face_normals[:, 2] @ mesh.area_faces == pytest.approx(32.0 * 28.0, rel=0.1)
    assert mesh.area == pytest.approx(single.area_m2, rel=0.02)


def test_colours_are_in_their_places_whatever_the_exposure_and_the_tile(tiled):
    places, colours = colours_of(tiled.tiles)
    # Unbalanced, each photo is 18 levels off.
    assert np.median(np.abs(colours - BRIDGE.colours(places))) < 4.0
    assert np.mean(np.abs(colours - BRIDGE.colours(places)).max(axis=1) > 35.0) < 0.03


def test_what_no_photo_shows_is_counted(tiled):
    unseen = whole(tiled.tiles, seen=(False,))
    assert tiled.unseen_share == pytest.approx(unseen.area / whole(tiled.tiles).area, rel=1e-3)
    # All cameras are above the deck.
    for mesh, expected_m2 in ((unseen, 12.0 * 1.6), (whole(tiled.tiles, seen=(True,)), 0.0)):
        x, y, z = sample(mesh).T
        below_m2 = np.mean((np.abs(x) < 6.0) & (np.abs(y) < 0.8) & (z > 3.0) & (z < 5.6)) * mesh.area
        assert below_m2 == pytest.approx(expected_m2, abs=3.0)
    assert tiled.unseen_share < 0.1
    # It is small, and so has the colours of its rim.
    assert not any(part.is_grey for tile in tiled.tiles for part in tile.parts())


@pytest.mark.costly
def test_each_level_fits_its_neighbours_and_keeps_shape_and_colours(tiled):
    root = build_levels(tiled.tiles, tiled.site.voxel_m, 32 * tiled.site.voxel_m, tiled.texel_m, Work())
    assert root.key[0] >= 2
    assert root.triangles < 0.4 * sum(tile.triangles for tile in tiled.tiles)
    first, *others = root.children
    mixed = whole([*first.children, *others])
    assert len(open_edges(mixed)) == pytest.approx(len(open_edges(whole(tiled.tiles))), rel=0.02)
    assert np.median(np.abs(BRIDGE.distances(sample(whole([root]))))) < 0.5 * tiled.site.voxel_m
    places, colours = colours_of(root.children)
    assert np.median(np.abs(colours - BRIDGE.colours(places))) < 7.0


@pytest.mark.slow
def test_a_room_is_open_inside(tmp_path):
    model = build(ROOM.write(tmp_path), tmp_path)
    places = sample(whole(model.tiles))
    assert np.quantile(np.abs(ROOM.distances(places)), 0.95) < 0.5 * model.site.voxel_m
    assert whole(model.tiles, seen=(True,)).area == pytest.approx(2 * 20.0 + 18.0 * 2.6, rel=0.15)


@pytest.mark.slow
def test_an_orbit_gives_the_tower_without_the_horizon(tmp_path):
    model = build(TOWER.write(tmp_path), tmp_path)
    assert np.abs(model.box[:, :2]).max() < 60.0
    mesh = whole(model.tiles, seen=(True,))
    walls = mesh.submesh([(mesh.triangles_center[:, 2] > 1.0) & (mesh.triangles_center[:, 2] < 19.0)], append=True)
    assert walls.area == pytest.approx(24.0 * 18.0, rel=0.1)
    assert np.quantile(np.abs(TOWER.distances(sample(walls))), 0.9) < 0.4 * model.site.voxel_m


@pytest.mark.slow
def test_an_object_is_one_piece_without_sheets_or_background(tmp_path):
    """A sign with a roof, seen from a little above; a small thing lies behind it."""
    boxes = [[(-3, 0, 0), (3, 0.6, 8)], [(-3, -2, 7.4), (3, 0.6, 8)], [(4.5, 2, -1), (5.2, 2.7, -0.3)]]
    poses = [look_from((x, -12.0, z), (0.0, 0.0, 4.0)) for x in (-3.0, 0.0, 3.0) for z in (6.0, 14.0)]
    scene = BoxScene(np.array(boxes, float), poses, 4.0)
    model = build(scene.write(tmp_path), tmp_path)
    mesh = whole(model.tiles)
    assert mesh.body_count == 1
    assert mesh.bounds[1, 0] < 3.5
    assert np.quantile(np.abs(scene.distances(sample(mesh))), 0.99) < 2.0 * model.site.voxel_m


@pytest.mark.slow
def test_two_photos_of_a_wall_need_no_ground(tmp_path):
    poses = [look_from((x, -10.0, 5.0), (0.0, 0.0, 5.1)) for x in (-0.5, 0.5)]
    model = build(BoxScene(np.array([[(-5.0, 0.0, 2.0), (5.0, 1.0, 8.0)]]), poses, 4.0).write(tmp_path), tmp_path)
    mesh = whole(model.tiles, seen=(True,))
    assert mesh.area == pytest.approx(60.0, rel=0.15)
    assert np.quantile(np.abs(sample(mesh)[:, 1]), 0.9) < 0.05


@pytest.mark.costly
def test_without_depth_maps_the_mesh_follows_the_surface(bridge, tmp_path):
    model = build(replace(bridge, depth_maps={}), tmp_path)
    x, y, z = sample(whole(model.tiles)).T
    assert z[(np.abs(x) < 6.0) & (np.abs(y) < 1.0)] == pytest.approx(6.5, abs=0.3)
    assert z[(np.abs(y) > 4.0) & (np.abs(y) < 12.0) & (np.abs(x) < 14.0)] == pytest.approx(0.0, abs=0.3)


@pytest.mark.slow
def test_masked_pixels_give_no_colour(bridge, tmp_path):
    hidden = np.zeros((CAMERA.height, CAMERA.width), bool)
    hidden[50:90, 60:130] = True
    pattern, images = str(tmp_path / FixedPattern(obstacles=hidden).save(tmp_path)), {}
    for name in bridge.flight.images:
        photo = np.where(hidden[..., None], (255, 0, 0), (0, 200, 0)).astype(np.uint8)
        images[name] = replace(store_photo(tmp_path / f"{name}.png", photo), pattern=pattern)
    model = build(replace(bridge, flight=replace(bridge.flight, images=images)), tmp_path)
    assert np.abs(colours_of(model.tiles)[1] - (0, 200, 0)).max() < 40
    assert max(decode_texture(part)[..., 0].max() for tile in model.tiles for part in tile.parts()) < 190


@pytest.mark.costly
def test_an_area_cuts_the_mesh(bridge, tmp_path):
    area = shapely.Point(8.0, 0.0).buffer(6.0).difference(shapely.box(7.0, 3.0, 9.0, 5.0))
    mesh = whole(build(replace(bridge, points=select_area(bridge.points, area, 5.0)), tmp_path, 0.25).tiles)
    assert shapely.contains_xy(area.buffer(0.1), *sample(mesh)[:, :2].T).all()
    assert mesh.face_normals[:, 2] @ mesh.area_faces == pytest.approx(area.area, rel=0.1)
    with pytest.raises(EmptyResultError, match="E-EXPORT-40"):
        build(replace(bridge, points=select_area(bridge.points, shapely.box(0.01, 0.01, 0.02, 0.02), 5.0)), tmp_path)


@pytest.mark.slow
def test_one_file_of_a_large_site_gets_less_detail(tiled, bridge, tmp_path, monkeypatch):
    monkeypatch.setattr(model_module, "_USUAL_TRIANGLES", 1000)
    monkeypatch.setattr(model_module, "_USUAL_TEXELS", 5000)
    model = build(bridge, tmp_path)
    assert sum(tile.triangles for tile in model.tiles) < 1500
    assert model.texel_m == pytest.approx(np.sqrt(whole(model.tiles).area / 5000), rel=0.01)
    assert model.texel_m > 2.0 * tiled.texel_m


@pytest.mark.costly
def test_cells_that_are_too_large_or_too_small(bridge, tmp_path):
    with pytest.raises(EmptyResultError, match="E-EXPORT-72"):
        build(bridge, tmp_path, 500.0)
    with pytest.raises(UsageError, match=r"--cell 0\.0\d+ or more"):
        build(bridge, tmp_path, 1e-4)


def test_photos_that_look_down_side_by_side_have_no_subject():
    poses = {str(x): look_from((x, x % 3, 30.0), (x + 0.1, x % 3, 0.0)) for x in range(0, 40, 4)}
    ground = np.random.default_rng(0).uniform((-20.0, -20.0, 0.0), (60.0, 20.0, 1.0), (2000, 3))
    assert find_subject(Flight({}, dict.fromkeys(poses, CAMERA), {}, poses), ground) is None


def test_an_oblique_grid_has_no_subject_but_an_arc_has():
    ground = np.random.default_rng(0).uniform((-120.0, -120.0, 0.0), (120.0, 120.0, 1.0), (20_000, 3))
    places = [(x, y) for x in range(-60, 61, 30) for y in range(-60, 61, 30)]
    headings = np.array([(20.0, 0.0), (0.0, 20.0), (-20.0, 0.0), (0.0, -20.0)])
    grid = [look_from((*at, 30.0), (*(at + headings[k % 4]), 0.0)) for k, at in enumerate(places)]
    of_grid, of_arc = (
        find_subject(Flight({}, dict.fromkeys(poses, CAMERA), {}, poses), ground)
        for poses in (dict(enumerate(grid)), dict(enumerate(orbit(30.0, 20.0, 24, (0.0, 0.0, 0.0))[:9])))
    )
    assert of_grid is None
    np.testing.assert_allclose(of_arc.centre, 0.0, atol=1e-6)
    assert of_arc.pixel_m == pytest.approx(np.hypot(30.0, 20.0) / CAMERA.fx, rel=0.15)

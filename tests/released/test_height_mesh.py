"""The released mesh of two GeoTIFFs: trimesh finds generated colours and heights in their places."""

from collections import Counter

import numpy as np
import pytest
import shapely
import trimesh
from matplotlib.tri import LinearTriInterpolator
from matplotlib.tri import Triangulation as Triangles
from pyproj import CRS

from pipeline._released import height_mesh as mesh
from pipeline._released.triangulation import Triangulation
from pipeline.engine.errors import EmptyResultError, UsageError
from pipeline.engine.work import Work
from pipeline.exports import gltf
from pipeline.geodesy.enu import IdentityTransform
from pipeline.rasters.grid import Grid
from tests.support.files.viewer_files import (
    SITES,
    VERDICT,
    colours_at,
    depth_in_hole,
    extras_of,
    site,
    write_orthophoto,
    write_raster,
)


def hills(rows, columns):
    """With a house, noise, a hole and a missing cell."""
    row, column = np.indices((rows, columns))
    heights = 300.0 + np.sin(row / 25.0) + 0.02 * column + np.random.default_rng(0).normal(0, 0.002, row.shape)
    heights[20:31, 10:27] += 6.0
    heights[40:50, 33:45] = heights[11, 50] = np.nan
    return heights.astype(np.float32)


def check_mesh(row, column, z, triangles, heights):
    """Returns the largest error at any cell. The mesh must cover all cells with heights, and have no cracks."""
    rows, columns = np.indices(heights.shape)
    found = LinearTriInterpolator(Triangles(column, row, triangles), z)(columns, rows).filled(np.nan)
    assert np.isnan(found[np.isnan(heights)]).all()
    assert np.isnan(found).sum() <= np.isnan(heights).sum() + 4
    xy = np.column_stack([column, row])
    sides = Counter(map(tuple, np.sort(triangles[:, [0, 1, 1, 2, 2, 0]].reshape(-1, 2)).tolist()))
    rim = np.array([side for side, count in sides.items() if count == 1])
    outline = shapely.union_all(shapely.polygons(xy[triangles])).length
    assert np.linalg.norm(xy[rim[:, 0]] - xy[rim[:, 1]], axis=1).sum() == pytest.approx(outline)
    return np.nanmax(np.abs(found - heights))


@pytest.mark.parametrize("tolerance", [0.01, 0.05])
def test_the_triangulation_keeps_its_tolerance_with_few_triangles(tolerance):
    heights = hills(65, 65)
    triangles, stated = Triangulation(heights).select(tolerance)
    error = check_mesh(*np.divmod(np.arange(heights.size), 65), heights.ravel(), triangles, heights)
    assert tolerance / 5.0 < error == pytest.approx(stated, abs=1e-6)
    assert stated <= tolerance
    assert len(triangles) < heights.size * 2 / 3
    assert Triangulation(heights).count_vertices(np.array([tolerance])) == pytest.approx(
        len(np.unique(triangles)), abs=4
    )


def write_mesh(folder, transform, heights):
    orthophoto, fine = write_orthophoto(folder, transform)
    grid = Grid(fine.west, fine.north, 6 * fine.cell, *heights.shape)
    surface = write_raster(folder / "surface.tif", transform, grid, ["height"], heights[None])
    mesh.write_glb(surface, orthophoto, transform, folder / "a.glb", Work(), VERDICT)
    return folder / "a.glb", grid, fine


@pytest.mark.slow
@pytest.mark.parametrize("name", ["local", *(pytest.param(name, marks=pytest.mark.slow) for name in list(SITES)[1:])])
def test_trimesh_finds_heights_and_colours_in_their_places(tmp_path, monkeypatch, name):
    monkeypatch.setattr(mesh, "_TEXTURE_PX", 256)
    transform, heights = site(*SITES[name]) if name in SITES else IdentityTransform(), hills(66, 99)
    path, grid, fine = write_mesh(tmp_path, transform, heights)
    extras, parts = extras_of(path), list(trimesh.load(path, process=False).geometry.values())
    assert len(parts) > 4
    assert (CRS(extras["crs"]), extras["verdict"]) == (transform.crs, "check")
    matrix, errors = np.array(extras["crs_from_model"]), []
    for part in parts:
        assert (part.face_normals[:, 1] > 0.0).all()
        row, column = fine.locate(trimesh.transform_points(part.triangles_center, matrix))
        found = trimesh.visual.uv_to_interpolated_color(
            part.visual.uv[part.faces].mean(axis=1), part.visual.material.baseColorTexture
        )
        errors += [*np.abs(found[:, :3] - colours_at(row, column).T)[depth_in_hole(row, column) < -4.0]]
        assert (np.abs(found[depth_in_hole(row, column) > 16.0, :3] - 128.0) < 3.0).all()
    assert np.mean(errors) < 2.5
    whole = trimesh.util.concatenate([trimesh.Trimesh(part.vertices, part.faces, process=False) for part in parts])
    whole.merge_vertices()
    in_crs = trimesh.transform_points(whole.vertices, matrix)
    places = np.subtract(grid.locate(in_crs), 0.5)
    np.testing.assert_allclose(places, places.round(), atol=1e-3)
    error_m = check_mesh(*places.round(), in_crs[:, 2], whole.faces, heights) / matrix[2, 1]
    assert extras["max_error_m"] - 0.002 < error_m <= extras["max_error_m"] <= 0.011
    # The model is the site in metres: turned, but neither mirrored nor stretched.
    enu = transform.enu_from_crs(in_crs)
    turn = np.linalg.lstsq(enu - enu.mean(axis=0), whole.vertices - whole.vertices.mean(axis=0))[0]
    assert np.linalg.det(turn) == pytest.approx(1.0, abs=0.04)
    if name in SITES:
        assert (extras["latitude_deg"], extras["longitude_deg"]) == pytest.approx(SITES[name][1:], abs=2e-4)


def test_a_large_mesh_takes_a_wider_tolerance_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr(mesh, "_USUAL_VERTICES", 2500)
    heights = hills(66, 99) + np.random.default_rng(1).normal(0.0, 0.02, (66, 99)).astype(np.float32)
    path = write_mesh(tmp_path, IdentityTransform(), heights)[0]
    assert 0.04 < extras_of(path)["max_error_m"] <= 0.101
    assert 500 < len(trimesh.load_mesh(path).vertices) <= 2500


def test_a_mesh_that_is_empty_or_too_large(tmp_path, monkeypatch):
    with pytest.raises(EmptyResultError, match="E-EXPORT-72"):
        write_mesh(tmp_path, IdentityTransform(), np.where(np.eye(9), 1.0, np.nan).astype(np.float32))
    monkeypatch.setattr(gltf, "_MOST_BYTES", 1000)
    with pytest.raises(UsageError, match="--cell 5 or more"):
        write_mesh(tmp_path, IdentityTransform(), hills(66, 99))

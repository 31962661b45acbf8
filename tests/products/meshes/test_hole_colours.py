"""Triangles that no photo shows."""

import cv2
import numpy as np

from epitransfer.pipeline.products.meshes.textures import colour_holes, paint_vertices
from epitransfer.pipeline.products.meshes.triangles import Mesh, join_meshes


def square(east, size):
    corners = np.array([(0, 0, 0), (1, 0, 0), (1, 1, 0), (0, 1, 0), (0.5, 0.5, 0)]) * size + (east, 0, 0)
    return Mesh(corners, np.array([(4, 0, 1), (4, 1, 2), (4, 2, 3), (4, 3, 0)]))


def test_a_small_hole_takes_the_colour_of_its_rim_and_a_large_one_stays_grey():
    holes = join_meshes([square(0.0, 2.0), square(20.0, 30.0)])
    rim = np.repeat(holes.vertices[holes.vertices[:, 1] % 2 == 0], 12, axis=0)
    colours = np.where(rim[:, :1] < 10.0, (200, 30, 10), (0, 0, 255)).astype(np.uint8)
    found = colour_holes(holes, rim, colours, 5.0)
    is_small = holes.vertices[:, 0] < 10.0
    assert (found[is_small] == (200, 30, 10)).all()
    assert (found[~is_small] == 128).all()


def test_a_viewer_finds_the_colour_of_each_vertex_in_the_texture():
    mesh, colours = square(0.0, 1.0), np.random.default_rng(0).integers(90, 160, (5, 3), np.uint8)
    painted, places, picture = paint_vertices(mesh, colours)
    np.testing.assert_array_equal(painted.corners, mesh.corners)
    pixels = (places * picture.shape[1::-1] - 0.5).astype(np.float32)[None]
    np.testing.assert_array_equal(
        cv2.remap(picture, pixels, None, cv2.INTER_LINEAR)[0], colours[mesh.triangles.ravel()]
    )

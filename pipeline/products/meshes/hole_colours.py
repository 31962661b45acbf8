"""Colours the triangles that no photo shows: a small hole like its rim, a large one grey."""

from __future__ import annotations

import math

import numpy as np
from scipy.spatial import KDTree

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Singles
from epitransfer.pipeline.products.meshes.triangles import Mesh, number_pieces
from epitransfer.pipeline.products.meshes.views import UNSEEN

# A vertex takes the mean colour of so many of the nearest ones that photos show.
_NEIGHBOURS = 12
# Each triangle has a square of texels. JPEG halves the resolution of colours, and viewers mix neighbouring texels.
_SQUARE_PX = 4


def colour_holes(holes: Mesh, seen: Floats, colours: Bytes, reach_m: float) -> Bytes:
    """The colours (n, 3) of the vertices, from places (m, 3) that photos show, and their colours.

    A hole stays grey if a part of it lies farther than `reach_m` from all of them.
    """
    found = np.full(holes.vertices.shape, UNSEEN, np.uint8)
    if len(seen) < _NEIGHBOURS:
        return found
    distances_m, nearest = map(np.asarray, KDTree(seen).query(holes.vertices, _NEIGHBOURS))
    pieces = number_pieces(holes.triangles)
    is_large = np.bincount(pieces, distances_m[holes.triangles[:, 0], 0] > reach_m) > 0
    small = np.unique(holes.triangles[~is_large[pieces]])
    found[small] = colours[nearest[small]].mean(axis=1).round()
    return found


def paint_vertices(mesh: Mesh, colours: Bytes) -> tuple[Mesh, Singles, Bytes]:
    """A mesh with the colours (n, 3) at its vertices: its own vertices, their places in a picture, and this picture."""
    count = len(mesh.triangles)
    columns = math.ceil(math.sqrt(count))
    rows = math.ceil(count / columns)
    # The corners of a triangle lie in the middles of three inner texels; the others continue its colours.
    first, last = 1.5, _SQUARE_PX - 1.5
    across, down = (np.mgrid[:_SQUARE_PX, :_SQUARE_PX][::-1] + 0.5 > 0.5 * _SQUARE_PX).astype(np.float32)
    weights = np.array([1.0 - across - down, across, down])
    squares = np.full((rows * columns, _SQUARE_PX, _SQUARE_PX, 3), UNSEEN, np.uint8)
    squares[:count] = np.einsum("kij,nkc->nijc", weights, colours[mesh.triangles].astype(np.float32)).clip(0, 255)
    picture = squares.reshape(rows, columns, _SQUARE_PX, _SQUARE_PX, 3).swapaxes(1, 2).reshape(rows * _SQUARE_PX, -1, 3)
    origins = np.column_stack(np.divmod(np.arange(count), columns)[::-1]) * _SQUARE_PX
    pixels = origins[:, None] + np.array([(first, first), (last, first), (first, last)])
    places = (pixels.reshape(-1, 2) / picture.shape[1::-1]).astype(np.float32)
    return Mesh(mesh.corners.reshape(-1, 3), np.arange(3 * count).reshape(-1, 3)), places, picture

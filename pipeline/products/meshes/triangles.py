"""Triangles with shared vertices, and what is done to them without photos."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import fast_simplification
import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components
from scipy.spatial import KDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles

# How fast the simplification raises the error that it accepts. With this, it ends at about three voxels.
_HASTE = 5.0
# The library keeps one mesh for all threads.
_SIMPLIFYING = threading.Lock()


@dataclass(frozen=True, slots=True)
class Mesh:
    """A surface in the local frame of the run."""

    vertices: Floats  # (n, 3) ENU, m
    triangles: Ints  # (m, 3) counter-clockwise from the side of the air

    @classmethod
    def from_corners(cls, corners: Floats) -> Mesh:
        """Joins triangles (m, 3, 3) where their corners are equal."""
        flat = corners.reshape(-1, 3)
        order = np.lexsort(flat.T)
        is_new = np.append(True, np.diff(flat[order], axis=0).any(axis=1))[: len(flat)]
        numbers = np.empty(len(flat), np.int64)
        numbers[order] = np.cumsum(is_new) - 1
        triangles = numbers.reshape(-1, 3)
        return cls(flat[order[is_new]], triangles[(triangles != np.roll(triangles, 1, axis=1)).all(axis=1)])

    @classmethod
    def load(cls, path: Path) -> Mesh:
        """What `save` wrote."""
        with path.open("rb") as stream:
            return cls(np.load(stream), np.load(stream))

    def save(self, path: Path) -> None:
        """Writes a temporary file."""
        with path.open("wb") as stream:
            np.save(stream, self.vertices)
            np.save(stream, self.triangles)

    @property
    def corners(self) -> Floats:
        """(m, 3, 3) of all triangles."""
        return self.vertices.take(self.triangles, axis=0)

    @property
    def middles(self) -> Floats:
        """(m, 3) of all triangles."""
        return np.einsum("nij->nj", self.corners) / 3.0

    @property
    def normals(self) -> Floats:
        """(m, 3), each as long as its triangle is large."""
        first, second, third = self.corners.swapaxes(0, 1)
        return 0.5 * np.cross(second - first, third - first)

    @property
    def areas(self) -> Floats:
        """(m,) of all triangles."""
        return np.linalg.norm(self.normals, axis=1)

    @property
    def box(self) -> Floats:
        """(2, 3) the lowest and the highest coordinates."""
        return np.array([self.vertices.min(axis=0), self.vertices.max(axis=0)])

    def select(self, chosen: Bools | Ints) -> Mesh:
        """Some triangles, with only their vertices."""
        triangles, is_used = self.triangles[chosen], np.zeros(len(self.vertices), bool)
        is_used[triangles] = True
        return Mesh(self.vertices[is_used], (np.cumsum(is_used) - 1)[triangles])


@dataclass(frozen=True, slots=True)
class MeshPart:
    """Triangles with one texture."""

    mesh: Mesh
    places: Singles  # (n, 2) of the vertices in the texture, from (0, 0) at the top left to (1, 1)
    texture: bytes  # JPEG
    is_seen: bool = True  # if not, no photo shows it

    @property
    def is_grey(self) -> bool:
        """Whether it has no colours at all, not even those of its rim."""
        return not self.is_seen and float(np.ptp(self.places)) < 1e-6


def join_meshes(meshes: Iterable[Mesh]) -> Mesh:
    """One mesh of several that share the vertices of their borders."""
    return Mesh.from_corners(np.concatenate([mesh.corners for mesh in meshes]))


def number_pieces(triangles: Ints) -> Ints:
    """For each triangle (m, 3), the number of the piece that its vertices connect it to."""
    ends, count = (triangles[:, :2].ravel(), triangles[:, 1:].ravel()), triangles.max(initial=0) + 1
    links = coo_array((np.ones(len(ends[0]), bool), ends), shape=(count, count))
    return np.asarray(connected_components(links, directed=False)[1][triangles[:, 0]], np.int64)


def simplify(mesh: Mesh, share: float, voxel_m: float, longest_m: float) -> tuple[Mesh, float]:
    """About a share of the triangles, with the same border and no edge above `longest_m`.

    Also gives the largest distance of their corners and middles from the nearest vertex that the mesh had.
    """
    middle = mesh.vertices.mean(axis=0)
    with _SIMPLIFYING:
        in_voxels, triangles = fast_simplification.simplify(
            (mesh.vertices - middle) / voxel_m, mesh.triangles, 1.0 - share, agg=_HASTE, preserve_border=True
        )
    vertices, before = in_voxels * voxel_m + middle, KDTree(mesh.vertices, balanced_tree=False, compact_nodes=False)
    # Vertices that have stayed get their last digits back, so that borders still fit.
    moved_m, nearest = map(np.asarray, before.query(vertices))
    vertices = np.where(moved_m[:, None] < 1e-5 * voxel_m, mesh.vertices[nearest], vertices)
    found = _split_long_edges(vertices[triangles], longest_m)
    return found, float(np.append(moved_m, before.query(found.middles)[0]).max(initial=0.0))


def _split_long_edges(corners: Floats, longest_m: float) -> Mesh:
    """A triangle gets one photo, so it must be small. Both sides of an edge halve it in the end: no crack opens."""
    done = [corners[:0]]
    while len(corners):
        lengths = np.linalg.norm(corners - np.roll(corners, -1, axis=1), axis=2)
        is_long = lengths.max(axis=1) > longest_m
        done.append(corners[~is_long])
        turned = (lengths[is_long].argmax(axis=1)[:, None] + np.arange(3)) % 3
        one, other, tip = np.take_along_axis(corners[is_long], turned[..., None], axis=1).swapaxes(0, 1)
        half = 0.5 * (one + other)
        corners = np.stack([one, half, tip, half, other, tip], axis=1).reshape(-1, 3, 3)
    return Mesh.from_corners(np.concatenate(done))

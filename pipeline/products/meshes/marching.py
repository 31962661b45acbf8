"""From signed distances (x, y, z) to triangles, by marching cubes. A cube lies between eight voxels."""

from __future__ import annotations

import numpy as np
from skimage.measure import marching_cubes

from epitransfer.pipeline.core.geometry.arrays import Bools, Singles
from epitransfer.pipeline.products.meshes.kernels import blur_line
from epitransfer.pipeline.products.meshes.triangles import Mesh

# Sigma of the blur of the distances, voxels.
_BLUR_VOXELS = 0.6


def blur_distances(distances: Singles) -> Singles:
    """A Gaussian blur that is right but for the two outer layers. It uses up the given array."""
    weights = np.exp(-0.5 * (np.arange(3) / _BLUR_VOXELS) ** 2)
    weights = (weights / (weights @ (1, 2, 2))).astype(np.float32)
    blurred = np.zeros_like(distances)
    for stride in distances.strides:
        blur_line(distances.ravel(), stride // distances.itemsize, weights, blurred.ravel())
        distances, blurred = blurred, distances
    return distances


def find_cut_cubes(distances: Singles, known: Bools | None = None) -> Bools:
    """The cubes through which the surface goes, and whose voxels are all known."""
    is_air = has_air = distances > 0.0
    for axis in range(3):
        before, after = ((slice(None),) * axis + (part,) for part in (slice(-1), slice(1, None)))
        is_air, has_air = is_air[before] & is_air[after], has_air[before] | has_air[after]
        known = None if known is None else known[before] & known[after]
    is_cut = has_air & ~is_air
    return np.asarray(is_cut if known is None else is_cut & known)


def march_cubes(distances: Singles, is_cut: Bools) -> Mesh:
    """The triangles in some of the cut cubes, in voxels."""
    if not is_cut.any():
        return Mesh(np.zeros((0, 3)), np.zeros((0, 3), np.int64))
    # The mask names each cube by its last corner.
    mask = np.pad(is_cut, (1, 0))
    vertices, triangles, _, _ = marching_cubes(distances, 0.0, mask=mask)  # type: ignore[no-untyped-call]
    return Mesh(vertices.astype(np.float64), triangles.astype(np.int64))

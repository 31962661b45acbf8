"""The loop with which a798512 fused depth maps."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Floats, Ints, Singles
from pipeline.meshes.kernels import BLOCK, add_distances


def add_depths(matrix: Floats, depths: Singles, blocks: Ints, first: Ints, sums: Singles) -> None:
    """As `add_distances`, into `sums` (x, y, z, 2), which starts at the voxel `first`."""
    found = np.zeros((len(blocks), 2, BLOCK**3), np.float32)
    add_distances(matrix, np.ascontiguousarray(depths, np.float32), blocks, np.arange(len(blocks)), found)
    for (x, y, z), values in zip(blocks - first, found, strict=True):
        sums[x : x + BLOCK, y : y + BLOCK, z : z + BLOCK] += values.T.reshape(BLOCK, BLOCK, BLOCK, 2)

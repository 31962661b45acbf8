"""Fuses the depth maps once more around the surface of the subject, in finer voxels.

The usual voxels give each fine one a weak vote. That closes what the maps leave open, and keeps their noise from
floating. At the border of the fine columns, only this vote counts, so both meshes meet there.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product

import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Ints, Singles
from epitransfer.pipeline.products.meshes.kernels import BLOCK, add_distances
from epitransfer.pipeline.products.meshes.marching import blur_distances, find_cut_cubes, march_cubes
from epitransfer.pipeline.products.meshes.site import MARGIN, MeshSite
from epitransfer.pipeline.products.meshes.triangles import Mesh
from epitransfer.pipeline.products.meshes.views import MeshPhoto, may_show, projection_matrix

# The edge of a piece, in fine voxels at most. That limits the memory.
_PIECE_VOXELS = 192
# Fine distances are cut off at no less than those of the usual voxels over this.
_MOST_SHARPENING = 3
# The weight of the usual voxels: that of one depth with a sigma of two units.
_PRIOR_WEIGHT = 0.25


def choose_unit(site: MeshSite) -> float:
    """The length in which the depths are stored for the fine voxels, m."""
    return site.voxel_m / min(site.detail, _MOST_SHARPENING)


@dataclass(frozen=True, slots=True)
class FineCube:
    """A cube of usual voxels (x, y, z) with its margin, some of whose columns get fine ones."""

    site: MeshSite
    photos: Sequence[MeshPhoto]  # those with stored depths, in the unit of `choose_unit`
    first: Ints  # (3,) the number of its first voxel
    distances: Singles
    known: Bools
    is_fine: Bools  # (x, y) for the column of cubes that begins at each voxel

    def extract(self) -> Iterator[Mesh]:
        """The triangles of the fine columns, in pieces."""
        is_known = ndimage.minimum_filter(self.known, 2, origin=-1)[:-1, :-1, :-1] & self.is_fine[:-1, :-1, None]
        is_near = ndimage.maximum_filter(find_cut_cubes(self.distances, self.known), 3)
        is_inner = ndimage.minimum_filter(self.is_fine, 2)
        is_wanted = is_known & is_near
        size = _PIECE_VOXELS // self.site.detail
        ends = np.array(self.distances.shape) - MARGIN
        for start in product(*(range(MARGIN, end, size) for end in ends)):
            at = tuple(map(slice, start, np.minimum(np.add(start, size), ends)))
            for box in ndimage.find_objects(is_wanted[at].view(np.uint8)):
                low, high = np.array([(part.start, part.stop) for part in box]).T + start
                yield self._extract_box(low, high, is_wanted, is_near, is_inner)

    def _extract_box(self, low: Ints, high: Ints, is_wanted: Bools, is_near: Bools, is_inner: Bools) -> Mesh:
        """The triangles between two voxels."""
        detail = self.site.detail
        # One more voxel on each side serves the blur.
        around = tuple(map(slice, low - 1, high + 2))
        scale = np.float32(self.site.voxel_m / choose_unit(self.site))
        prior = _enlarge(scale * self.distances[around], detail)
        fused = blur_distances(self._fuse(prior, low - 1, is_near[around]))
        trust = _enlarge(is_inner[around[:2]].astype(np.float32), detail)[..., None]
        core = (slice(detail, -detail),) * 3
        distances = prior[core] + trust[core[:2]] * (fused[core] - prior[core])
        mask = is_wanted[tuple(map(slice, low, high))]
        for axis in (2, 1, 0):
            mask = mask.repeat(detail, axis)
        mesh = march_cubes(distances, mask & find_cut_cubes(distances))
        # Vertices on the border of a piece get the same digits in the next one.
        in_fine = np.round(mesh.vertices * 64.0) / 64.0 + (self.first + low) * detail
        return Mesh(self.site.corner + in_fine * (self.site.voxel_m / detail), mesh.triangles)

    def _fuse(self, prior: Singles, low: Ints, is_near: Bools) -> Singles:
        """The distances of the fine voxels from the usual voxel `low` on; `is_near` begins there too."""
        detail, fine_m, unit_m = self.site.detail, self.site.voxel_m / self.site.detail, choose_unit(self.site)
        # Blocks are the same in all pieces.
        first = (self.first + low) * detail
        before = first % BLOCK
        after = -(before + prior.shape) % BLOCK
        fused = np.pad(prior, np.column_stack([before, after]))
        by_block = fused.reshape(*(size for count in fused.shape for size in (count // BLOCK, BLOCK)))
        by_block = by_block.transpose(0, 2, 4, 1, 3, 5)
        for axis, count in enumerate(by_block.shape[:3]):
            # A block is near if any of its voxels is.
            starts = BLOCK * np.arange(count) - before[axis]
            voxels = ((starts[:, None] + np.arange(BLOCK)) // detail).clip(0, is_near.shape[axis] - 1)
            is_near = is_near.take(voxels, axis).any(axis + 1)
        numbers = np.argwhere(is_near)
        blocks = np.ascontiguousarray(first - before + BLOCK * numbers)
        sums = np.full((len(blocks), 2, BLOCK**3), _PRIOR_WEIGHT, np.float32)
        sums[:, 0] *= by_block[*numbers.T].reshape(len(blocks), BLOCK**3).clip(-1.0, 1.0)
        centres = self.site.corner + (blocks + 0.5 * BLOCK) * fine_m
        for photo in self.photos:
            if len(shown := np.flatnonzero(may_show(photo.view, photo.reach_m, centres, BLOCK * fine_m))):
                matrix = projection_matrix(photo.view, self.site.corner, unit_m)
                matrix[:3, :3] *= fine_m / unit_m
                add_distances(matrix, photo.depths(), blocks, shown, sums)
        by_block[*numbers.T] = (sums[:, 0] / sums[:, 1]).reshape(-1, BLOCK, BLOCK, BLOCK)
        return np.ascontiguousarray(fused[tuple(map(slice, before, before + prior.shape))])


def _enlarge(values: AnyArray, factor: int) -> Singles:
    """Interpolates along all axes, with `factor` steps from one value to the next."""
    for axis in reversed(range(values.ndim)):
        shape = list(values.shape)
        shape[axis] = (shape[axis] - 1) * factor + 1
        larger = np.empty(shape, np.float32)
        old, new = np.moveaxis(values, axis, 0), np.moveaxis(larger, axis, 0)
        new[::factor], change = old, (old[1:] - old[:-1]) / np.float32(factor)
        for step in range(1, factor):
            new[step::factor] = old[:-1] + np.float32(step) * change
        values = larger
    return values

"""From depth maps to triangles, tile by tile: a volume of truncated signed distances (Curless and Levoy 1996).

Distances are positive in the air. The surface model adds a weak vote to each voxel, which closes what no photo shows.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import shapely
from scipy import ndimage

from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.products.meshes.details import FineCube
from epitransfer.pipeline.products.meshes.kernels import BAND_VOXELS, BLOCK, add_distances, average_distances
from epitransfer.pipeline.products.meshes.marching import blur_distances, find_cut_cubes, march_cubes
from epitransfer.pipeline.products.meshes.site import MARGIN, RIM, MeshSite
from epitransfer.pipeline.products.meshes.triangles import Mesh, number_pieces
from epitransfer.pipeline.products.meshes.views import MeshPhoto, may_show, projection_matrix
from epitransfer.pipeline.products.rasters.surface import Surface

# The weight of the surface model: that of one depth with a sigma of four voxels.
_CLOSING_WEIGHT = 0.06
# It counts only where a photo is this steeply above it. A ceiling, or the top of a wall, says nothing on what is below.
_LEAST_SLOPE = 0.5
# From the ground, it closes only floors and the roof of a subject. They rise by less than this in a window so wide.
_STEP_VOXELS, _STEP_WIDTH = 3.0, 7
# Elsewhere, a voxel is known from this weight on: that of one depth with a sigma of two voxels.
_LEAST_WEIGHT = 0.25
# Loose pieces with fewer triangles are noise.
_LEAST_TRIANGLES = 800


@dataclass(frozen=True, slots=True)
class DistanceVolume:
    """All that decides the shape of the mesh."""

    site: MeshSite
    photos: Sequence[MeshPhoto]  # those with stored depths
    surface: Surface
    transform: FrameTransform  # to its CRS
    area: shapely.Geometry | None  # in this CRS
    fine_photos: Sequence[MeshPhoto] = ()  # the same, as a `FineCube` needs them

    def extract(self, tile: tuple[int, int]) -> Iterator[tuple[int, Mesh]]:
        """The triangles of the cubes above one another in a tile, with their numbers along z.

        The fine columns are left out.
        """
        return ((layer, mesh) for layer, mesh, _ in self.extract_cubes(tile) if len(mesh.triangles))

    def extract_cubes(self, tile: tuple[int, int]) -> Iterator[tuple[int, Mesh, Iterable[Mesh]]]:
        """As `extract`, each with the pieces of its fine columns."""
        site, count = self.site, self.site.tile // BLOCK + 1
        first = np.array([*tile, 0]) * site.tile
        heights, inside = self._read_columns(first)
        if not inside.any():
            return
        x, y = (np.minimum(first[k] // BLOCK + np.arange(count), site.lowest.shape[k] - 1) for k in range(2))
        is_built = np.zeros((count, count), np.bool_) if site.is_built is None else site.is_built[np.ix_(x, y)]
        is_built = is_built.repeat(BLOCK, 0).repeat(BLOCK, 1)
        is_fine = is_built & (site.detail > 1)
        of_blocks = heights.reshape(count, BLOCK, count, BLOCK) // BLOCK
        lowest = np.fmin(site.lowest[np.ix_(x, y)], np.fmin.reduce(of_blocks, axis=(1, 3))) - 1
        highest = np.fmax(site.highest[np.ix_(x, y)], np.fmax.reduce(of_blocks, axis=(1, 3))) + 1
        is_used = np.asarray(ndimage.maximum_filter(inside, 2 * MARGIN - 1).reshape(of_blocks.shape).any(axis=(1, 3)))
        bottom, top = int(lowest[is_used].min()) - 1, int(highest[is_used].max()) + 1
        for layer in range(bottom // (count - 1), top // (count - 1) + 1):
            z = np.arange(max(layer * (count - 1), bottom), min(layer * (count - 1) + count, top + 1))
            first[2] = z[0] * BLOCK
            is_near = is_used[..., None] & (lowest[..., None] <= z) & (z <= highest[..., None])
            distances, known = self._fuse(first, is_near, heights)
            if is_built.any():
                above_m = site.corner[2] + (first[2] + np.arange(known.shape[2])) * site.voxel_m - site.level_m
                _thicken(distances, known, is_built[..., None] & (above_m > BAND_VOXELS * site.voxel_m))
            distances = blur_distances(distances)
            known &= inside[..., None]
            mesh = _march(distances, known, is_fine, int(first[2] - layer * site.tile), site.tile)
            in_voxels = mesh.vertices + np.array([*tile, layer]) * site.tile + MARGIN
            cube = FineCube(site, self.fine_photos, first.copy(), distances, known, is_fine)
            pieces = cube.extract() if is_fine.any() else ()
            yield layer, Mesh(site.corner + in_voxels * site.voxel_m, mesh.triangles), pieces

    def _read_columns(self, first: Ints) -> tuple[Singles, Bools]:
        """For the columns of voxels of a tile: the height that closes them, in voxels, or NaN; and which belong."""
        site = self.site
        x, y = np.mgrid[: site.tile + BLOCK, : site.tile + BLOCK] + first[:2, None, None]
        inset = ndimage.map_coordinates(site.inset, (np.array([x, y]) + 0.5) / BLOCK - 0.5, order=1, mode="nearest")
        inside = inset > RIM
        places = np.dstack([np.dstack([x, y]) * site.voxel_m + site.corner[:2], np.full(x.shape, site.level_m)])
        in_crs = self.transform.crs_from_enu(places)
        if self.area is not None:
            inside &= shapely.contains_xy(self.area, in_crs[..., 0], in_crs[..., 1])
        found_m, is_known = sample_surface(self.surface, in_crs)
        # In a bay of the outline, its continued heights close the walls that hide this bay.
        heights_m = np.where(is_known | (inset > 2.0), found_m, np.nan)
        heights_m += site.level_m - in_crs[..., 2] * metres_per_unit(self.transform.crs)[2]
        in_subject = site.subject.contains(places) if site.subject else np.zeros_like(inside)
        if self.photos:
            eyes = np.array([photo.view.pose.centre for photo in self.photos])
            apart_m = np.linalg.norm(places[MARGIN::BLOCK, MARGIN::BLOCK, None, :2] - eyes[:, :2], axis=3)
            highest_m = np.max(eyes[:, 2] - _LEAST_SLOPE * apart_m, axis=2)
            is_above = heights_m > highest_m.repeat(BLOCK, 0).repeat(BLOCK, 1)
            # A subject stands free, so nothing hangs above it.
            heights_m[is_above & ~in_subject] = np.nan
        if site.is_from_ground and self.photos:
            # A step of the surface is the outline of an object here, and no wall: it would hang down as a sheet.
            rise_m = ndimage.morphological_gradient(found_m, (_STEP_WIDTH, _STEP_WIDTH))
            top_m = np.where(in_subject, max(photo.view.pose.centre[2] for photo in self.photos), site.level_m)
            is_floor = (rise_m < _STEP_VOXELS * site.voxel_m) & (heights_m < top_m)
            heights_m[~is_floor] = np.nan
        return ((heights_m - site.corner[2]) / site.voxel_m).astype(np.float32), inside

    def _fuse(self, first: Ints, is_near: Bools, heights: Singles) -> tuple[Singles, Bools]:
        """The distances (x, y, z) from the voxel `first` on, and which are known. Depths count in the near blocks."""
        site, shape = self.site, tuple(BLOCK * count for count in is_near.shape)
        blocks = np.argwhere(is_near) * BLOCK + first
        sums = np.zeros((len(blocks), 2, BLOCK**3), np.float32)
        middles = site.corner + (blocks + 0.5 * BLOCK) * site.voxel_m
        whole = site.corner + (first[None] + 0.5 * np.array(shape)) * site.voxel_m
        for photo in self.photos:
            view, reach_m = photo.view, photo.reach_m + BLOCK * site.voxel_m
            if not may_show(view, reach_m, whole, max(shape) * site.voxel_m)[0]:
                continue
            if len(shown := np.flatnonzero(may_show(view, reach_m, middles, BLOCK * site.voxel_m))):
                add_distances(projection_matrix(view, site.corner, site.voxel_m), photo.depths(), blocks, shown, sums)
        numbers = np.full(is_near.shape, -1)
        numbers[is_near] = np.arange(len(blocks))
        distances, known = np.empty(shape, np.float32), np.empty(shape, bool)
        average_distances(sums, numbers, heights, (int(first[2]), _CLOSING_WEIGHT, _LEAST_WEIGHT), distances, known)
        return distances, known


def _thicken(distances: Singles, known: Bools, is_raised: Bools) -> None:
    """Makes unknown voxels beside solid ones solid: at a flat angle, a photo knows less than one voxel of a roof."""
    is_solid = known & (distances < 0.0)
    for axis in range(3):
        along = np.moveaxis(is_solid, axis, 0)
        along[1:] |= along[:-1]
        along[:-1] |= along[1:]
    is_solid &= is_raised
    np.copyto(distances, -1.0 / BAND_VOXELS, where=is_solid & ~known)
    known |= is_solid


def sample_surface(surface: Surface, places: Floats) -> tuple[Singles, Bools]:
    """The heights (...) in m of the cells of places (..., 3) in the CRS, and which are known."""
    grid, wanted = surface.grid, np.floor(surface.grid.locate(places)).astype(np.int64)
    row, column = wanted[0].clip(0, grid.rows - 1), wanted[1].clip(0, grid.columns - 1)
    cells = surface.read(grid.window(int(row.min()), int(column.min()), int(np.ptp(row)) + 1, int(np.ptp(column)) + 1))
    at = row - row.min(), column - column.min()
    return cells.height_m[at], cells.is_known[at] & (wanted == (row, column)).all(axis=0)


def _march(distances: Singles, known: Bools, is_fine: Bools, skipped: int, size: int) -> Mesh:
    """The triangles of a cube with `size` voxels and a margin, in its voxels. The arrays lack its lowest layers."""
    core, below = (slice(MARGIN, 1 - MARGIN),) * 3, ((0, 0), (0, 0), (skipped, 0))
    is_cut = find_cut_cubes(distances[core], known[core]) & ~is_fine[MARGIN:-MARGIN, MARGIN:-MARGIN, None]
    top = np.flatnonzero(is_cut.any(axis=(0, 1))).max(initial=0) + 1
    # With the same origin in all tiles, shared vertices are rounded in the same way.
    mesh = march_cubes(np.pad(distances[core][..., : top + 1], below), np.pad(is_cut[..., :top], below))
    if not len(mesh.triangles):
        return mesh
    pieces = number_pieces(mesh.triangles)
    is_kept = np.bincount(pieces) >= min(_LEAST_TRIANGLES, len(pieces) // 2)
    # A piece at the border may go on in the next tile.
    is_kept[pieces[(mesh.vertices % size == 0.0).any(axis=1)[mesh.triangles].any(axis=1)]] = True
    # So may one beside the fine columns.
    at_fine = ndimage.maximum_filter(is_fine, 3)[*(mesh.vertices[:, :2].astype(np.int64) + MARGIN).T]
    is_kept[pieces[at_fine[mesh.triangles].any(axis=1)]] = True
    return mesh.select(is_kept[pieces])

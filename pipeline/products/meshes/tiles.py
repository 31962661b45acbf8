"""The mesh in cubes, each in its own files; and their coarser levels of detail."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.meshes.textures import texture_mesh
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart, join_meshes, simplify
from epitransfer.pipeline.products.meshes.views import decode_texture, draw_depths, draw_parts
from epitransfer.pipeline.products.stereo.views import PinholeView

# Pixels of its textures along a coarser tile, and the share of the triangles of its children that it keeps.
_COARSE_PX, _COARSE_SHARE = 1536, 0.25
# Its textures are pictures of its children: from above, below and four sides, so far away that rays are parallel.
_LOOKS = ((0.0, 0.01, -1.0), (0.0, 0.01, 1.0), (1.0, 0.0, -0.6), (-1.0, 0.0, -0.6), (0.0, 1.0, -0.6), (0.0, -1.0, -0.6))
_FAR_SIZES = 100.0


@dataclass(frozen=True, slots=True)
class MeshTile:
    """The triangles in one cube."""

    key: tuple[int, ...]  # the level, 0 for the finest; the numbers along x, y and z; and maybe that of a fine piece
    folder: Path
    box: Floats  # (2, 3) around it and its children
    triangles: int
    area_m2: float
    error_m: float  # how far simplification has moved it
    children: tuple[MeshTile, ...] = ()

    @classmethod
    def store(
        cls, key: tuple[int, ...], folder: Path, mesh: Mesh, error_m: float, children: Sequence[MeshTile] = ()
    ) -> MeshTile:
        """A tile without textures."""
        corners = np.concatenate([mesh.box, *(child.box for child in children)])
        box = np.array([corners.min(axis=0), corners.max(axis=0)])
        tile = cls(key, folder, box, len(mesh.triangles), float(mesh.areas.sum()), error_m, tuple(children))
        mesh.save(folder / f"{tile.name}.mesh")
        return tile

    @property
    def name(self) -> str:
        """Its key as a text."""
        return "_".join(map(str, self.key))

    @property
    def is_fine(self) -> bool:
        """Whether it is a piece of the subject, from finer voxels."""
        return any(self.key[4:])

    def mesh(self) -> Mesh:
        """Its triangles in one piece."""
        return Mesh.load(self.folder / f"{self.name}.mesh")

    def remove(self) -> None:
        """Deletes the file of a tile without textures."""
        (self.folder / f"{self.name}.mesh").unlink()

    def store_parts(self, parts: Iterable[MeshPart]) -> float:
        """Stores its textured parts; returns the area that no photo shows."""
        parts = list(parts)
        with (self.folder / f"{self.name}.parts").open("wb") as stream:
            np.save(stream, [part.is_seen for part in parts])
            for part in parts:
                texture = np.frombuffer(part.texture, np.uint8)
                for values in (part.mesh.vertices, part.mesh.triangles.astype(np.int32), part.places, texture):
                    np.save(stream, values)
        return float(sum(part.mesh.areas.sum() for part in parts if not part.is_seen))

    def parts(self) -> list[MeshPart]:
        """What `store_parts` wrote."""
        parts = []
        with (self.folder / f"{self.name}.parts").open("rb") as stream:
            for is_seen in np.load(stream).tolist():
                vertices, triangles, places, texture = (np.load(stream) for _ in range(4))
                parts.append(MeshPart(Mesh(vertices, triangles.astype(np.int64)), places, texture.tobytes(), is_seen))
        return parts


def build_levels(
    tiles: Sequence[MeshTile], voxel_m: float, tile_m: float, texel_m: float, work: Work, folder: Path | None = None
) -> MeshTile:
    """The root of an octree. Each tile keeps the border of its children, so that all levels fit together.

    The new tiles go into `folder`; by default, beside the others.
    """
    folder = folder or tiles[0].folder
    least = np.min([tile.key[1:4] for tile in tiles], axis=0)
    level, keys = 0, [tuple(tile.key[1:4] - least) for tile in tiles]
    while len(tiles) > 1 or not level:
        families: defaultdict[tuple[int, ...], list[MeshTile]] = defaultdict(list)
        level += 1
        for key, tile in zip(keys, tiles, strict=True):
            families[level, *(int(number) // 2 for number in key)].append(tile)
        coarse_m = max(tile_m * 2**level / _COARSE_PX, 2.0 * texel_m)
        merge = partial(_merge, folder, voxel_m * 2**level, coarse_m, 2 ** round(np.log2(coarse_m / texel_m)))
        tiles = list(work.map_each(merge, families.items(), f"tiles of level {level}"))
        keys, texel_m = [tile.key[1:] for tile in tiles], coarse_m
    return tiles[0]


def _merge(
    folder: Path, voxel_m: float, texel_m: float, reduction: int, family: tuple[tuple[int, ...], list[MeshTile]]
) -> MeshTile:
    key, children = family
    whole = join_meshes(child.mesh() for child in children)
    mesh, error_m = simplify(whole, _COARSE_SHARE, voxel_m, _COARSE_PX * texel_m / 8.0)
    mesh = mesh if len(mesh.triangles) else whole
    tile = MeshTile.store(key, folder, mesh, error_m + max(one.error_m for one in children), children)
    parts = [(part, decode_texture(part, min(reduction, 16))) for child in children for part in child.parts()]
    sources = [_Rendering(look_at(tile.box, np.array(look), texel_m), mesh, parts) for look in _LOOKS]
    tile.store_parts(texture_mesh(mesh, sources, voxel_m, texel_m, least_share=0.0))
    return tile


def look_at(box: Floats, look: Floats, pixel_m: float) -> PinholeView:
    """A view of all of a box (2, 3) along a direction, from far away."""
    right = np.cross(look, (0.0, 0.0, 1.0))
    rotation = np.column_stack([right, np.cross(look, right), look])
    rotation /= np.linalg.norm(rotation, axis=0)
    sizes = np.ptp(box, axis=0) @ np.abs(rotation) + 8.0 * pixel_m
    (width, height), far_m = np.ceil(1.01 * sizes[:2] / pixel_m).astype(int).tolist(), _FAR_SIZES * sizes.max()
    camera = Camera("pinhole", width, height, far_m / pixel_m, far_m / pixel_m, 0.5 * width, 0.5 * height)
    return PinholeView(camera, camera, CameraPose(rotation, box.mean(axis=0) - far_m * rotation[:, 2]), np.zeros(3))


@dataclass(frozen=True, slots=True)
class _Rendering:
    """A picture of the children of a tile, in the place of a photo."""

    view: PinholeView
    mesh: Mesh
    parts: Sequence[tuple[MeshPart, Bytes]]
    gain: None = None

    @property
    def focal_px(self) -> float:
        return self.view.pinhole.fx

    def sight(self) -> Singles:
        depths = draw_depths(self.view, [self.mesh])
        return np.dstack([depths, np.ones_like(depths)])

    def picture(self, least_px: int) -> Bytes:  # noqa: ARG002 - it has the size that is needed
        picture, depths = draw_parts(self.view, self.parts)
        # The background would show as a line along the border of the tile.
        is_empty = np.isinf(depths)[..., None]
        beside = cv2.dilate(picture * ~is_empty, np.ones((7, 7), np.uint8))
        return np.where(is_empty & (beside > 0), beside, picture).astype(np.uint8)

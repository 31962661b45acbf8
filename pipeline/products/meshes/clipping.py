"""Cuts a textured mesh along the outline of an area, and erases what its textures show beyond it."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.selection import empty_area_error
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.meshes.model import MeshModel
from epitransfer.pipeline.products.meshes.textures import MARGIN_PX, encode_texture
from epitransfer.pipeline.products.meshes.tiles import MeshTile
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart, join_meshes
from epitransfer.pipeline.products.meshes.views import UNSEEN, decode_texture

# The columns of a corner: ENU, its place in the texture, and x and y in the CRS.
_ENU, _IN_TEXTURE, _ON_MAP = slice(0, 3), slice(3, 5), slice(5, 7)


def clip_mesh(model: MeshModel, area: shapely.Geometry | None, work: Work) -> MeshModel:
    """The part of a mesh above an area of its CRS, in the scratch folder."""
    if area is None:
        return model
    folder = work.scratch / "clipped"
    folder.mkdir(exist_ok=True)
    clip = partial(_clip_tile, model.transform, area, folder)
    near = [tile for tile in model.tiles if area.intersects(_outline_tile(tile, model.transform))]
    if not (found := [one for one in work.map_each(clip, near, "tiles of the mesh") if one]):
        raise empty_area_error("no triangle lies there")
    tiles = [tile for tile, _ in found]
    unseen_m2 = sum(area_m2 for _, area_m2 in found)
    return replace(model, tiles=tiles, unseen_share=unseen_m2 / sum(tile.area_m2 for tile in tiles))


def _outline_tile(tile: MeshTile, transform: FrameTransform) -> shapely.Geometry:
    corners = np.stack(np.meshgrid(*tile.box.T), axis=-1).reshape(-1, 3)
    return shapely.convex_hull(shapely.multipoints(transform.crs_from_enu(corners)[:, :2]))


def _clip_tile(
    transform: FrameTransform, area: shapely.Geometry, folder: Path, tile: MeshTile
) -> tuple[MeshTile, float] | None:
    """The rest of a tile, and its area that no photo shows; None if nothing is left."""
    shapely.prepare(area)
    parts = [clipped for part in tile.parts() if (clipped := _clip_part(part, transform, area))]
    if not parts:
        return None
    rest = MeshTile.store(tile.key, folder, join_meshes(part.mesh for part in parts), tile.error_m)
    return rest, rest.store_parts(parts)


def _clip_part(part: MeshPart, transform: FrameTransform, area: shapely.Geometry) -> MeshPart | None:
    on_map = transform.crs_from_enu(part.mesh.vertices)[:, :2]
    corners = np.hstack([part.mesh.vertices, part.places, on_map])[part.mesh.triangles]
    # Seen from above, a triangle of a wall is a line.
    shapes = shapely.convex_hull(shapely.multipoints(corners[..., _ON_MAP]))
    is_inside = shapely.covers(area, shapes)
    if is_inside.all():
        return part
    is_cut = ~is_inside & shapely.intersects(area, shapes) & (shapely.area(shapes) > 0.0)
    pieces = _split_triangles(corners[is_cut], shapely.intersection(shapes[is_cut], area))
    kept = np.concatenate([corners[is_inside], pieces])
    if not len(kept):
        return None
    vertices, triangles = np.unique(kept.reshape(-1, kept.shape[2]), axis=0, return_inverse=True)
    mesh = Mesh(vertices[:, _ENU], triangles.reshape(-1, 3))
    texture = part.texture if part.is_grey else _erase_around(part, kept[..., _IN_TEXTURE])
    return MeshPart(mesh, vertices[:, _IN_TEXTURE].astype(np.float32), texture, part.is_seen)


def _split_triangles(corners: Floats, rests: Floats) -> Floats:
    """The corners (m, 3, columns) of triangles that cover the polygons `rests` of some triangles (n, 3, columns)."""
    pieces, owners = shapely.get_parts(shapely.constrained_delaunay_triangles(rests), return_index=True)
    whole = corners[owners]
    sides = whole[:, 1:] - whole[:, :1]
    on_map = shapely.get_coordinates(pieces).reshape(-1, 4, 2)[:, :3]
    # Barycentric coordinates of the new corners.
    shares = (on_map - whole[:, :1, _ON_MAP]) @ np.linalg.pinv(sides[..., _ON_MAP])
    is_flipped = np.linalg.det(shares[:, 1:] - shares[:, :1]) < 0.0
    shares[is_flipped] = shares[is_flipped, ::-1]
    return whole[:, :1] + shares @ sides


def _erase_around(part: MeshPart, triangles: Floats) -> bytes:
    """The texture with only what some triangles (n, 3, 2) show of it."""
    texture = decode_texture(part)
    is_used = np.zeros(texture.shape[:2], np.uint8)
    for corners in (triangles * texture.shape[1::-1]).astype(np.int32):
        cv2.fillConvexPoly(is_used, corners, (1,))
    texture[cv2.dilate(is_used, np.ones((2 * MARGIN_PX + 1,) * 2, np.uint8)) == 0] = UNSEEN
    return encode_texture(texture)

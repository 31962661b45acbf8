"""The mesh as 3D Tiles 1.1: a tileset, with one .glb file for each tile of each level beside it."""

from __future__ import annotations

import json
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from urllib.parse import quote

import numpy as np

from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.globe import place_on_globe
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.gltf import Y_UP, Gltf, describe_mesh
from epitransfer.pipeline.products.meshes.model import MeshModel
from epitransfer.pipeline.products.meshes.tiles import MeshTile, build_levels
from epitransfer.pipeline.products.meshes.triangles import Mesh
from epitransfer.pipeline.quality.verdict import Judgement

# Viewers refine a tile when its error is about 16 px wide. With two voxels as its error, its textures stay sharp.
_ERROR_VOXELS = 2.0


def write_tileset(model: MeshModel, path: Path, name: str, work: Work, verdict: Judgement | None = None) -> None:
    """Writes the files. The root places them on the globe; a local frame stays as it is."""
    site, middle, transform = model.site, model.box.mean(axis=0), model.transform
    root = build_levels(model.tiles, site.voxel_m, site.tile * site.voxel_m, model.texel_m, work, work.scratch)

    def write(tile: MeshTile) -> dict[str, object]:
        gltf = Gltf(BytesIO(), site.voxel_m)
        for part in tile.parts():
            gltf.add(replace(part, mesh=Mesh((part.mesh.vertices - middle) @ Y_UP.T, part.mesh.triangles)))
        gltf.write(path.with_suffix(f".{tile.name}.glb"), {})
        halves = np.diag(0.5 * np.ptp(tile.box, axis=0) + 0.01 * site.voxel_m * (1 + tile.key[0]))
        return {
            "boundingVolume": {"box": [*(tile.box.mean(axis=0) - middle).tolist(), *halves.ravel().tolist()]},
            "geometricError": _ERROR_VOXELS * site.voxel_m * 2 ** tile.key[0] if tile.children else 0.0,
            "content": {"uri": quote(f"{name}.{tile.name}.glb")},
        } | ({"children": [write(child) for child in tile.children]} if tile.children else {})

    placement = np.eye(4)
    placement[:3, 3] = middle
    heights = {}
    if isinstance(transform, CrsTransform):
        heights["height_datum"] = transform.frame_datum
        globe = place_on_globe(transform)
        placement[:3] = np.column_stack([globe.frame.rotation_ecef_from_enu, globe.frame.ecef_from_enu(middle)])
        if globe.message:
            say(globe.message)
        if transform.frame_datum != ELLIPSOIDAL:
            say(
                f"warning: 3D Tiles need ellipsoidal heights, but this map has the datum '{transform.frame_datum}'. "
                "On a globe, the mesh lies too low or too high: shift it in the viewer"
            )
    else:
        say("note: the map has a local frame, so the tiles have no place on the globe")
    document = {
        "asset": {"version": "1.1"},
        "extras": describe_mesh(model, verdict) | heights,
        "geometricError": float(np.linalg.norm(np.ptp(root.box, axis=0)))
        + _ERROR_VOXELS * site.voxel_m * 2 ** root.key[0],
        "root": {"transform": placement.T.ravel().tolist(), "refine": "REPLACE", **write(root)},
    }
    path.write_bytes(json.dumps(document, separators=(",", ":")).encode())

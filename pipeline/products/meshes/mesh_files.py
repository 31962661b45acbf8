"""Keeps a mesh in a folder: the files of its tiles, and one that lists them."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.products.meshes.model import MeshModel
from epitransfer.pipeline.products.meshes.site import MeshSite
from epitransfer.pipeline.products.meshes.subject import Subject
from epitransfer.pipeline.products.meshes.tiles import MeshTile

_INDEX = "model.npz"
_OF_TILES = ("key", "box", "triangles", "area_m2", "error_m")
_OF_MODEL = ("texel_m", "unseen_share", "depth_maps", "is_reduced")


def save_mesh(model: MeshModel, folder: Path) -> None:
    """Lists a mesh whose tiles lie in this folder."""
    site = asdict(model.site)
    arrays = {f"subject_{name}": value for name, value in (site.pop("subject") or {}).items()}
    arrays |= {f"site_{name}": value for name, value in site.items() if value is not None}
    arrays |= {f"tile_{name}": [getattr(tile, name) for tile in model.tiles] for name in _OF_TILES}
    arrays |= {name: getattr(model, name) for name in _OF_MODEL}
    np.savez_compressed(folder / _INDEX, **arrays)


def load_mesh(folder: Path, transform: FrameTransform) -> MeshModel:
    """What `save_mesh` wrote. The mesh lies in the local frame, so `transform` may lead to any CRS."""
    with np.load(folder / _INDEX) as file:
        stored = {name: values if values.ndim else values.item() for name, values in file.items()}
    of_site, of_subject = (
        {name.removeprefix(prefix): value for name, value in stored.items() if name.startswith(prefix)}
        for prefix in ("site_", "subject_")
    )
    site = MeshSite(**of_site, subject=Subject(**of_subject) if of_subject else None)
    tiles = [
        MeshTile(tuple(key.tolist()), folder, box, int(triangles), float(area_m2), float(error_m))
        for key, box, triangles, area_m2, error_m in zip(*(stored[f"tile_{name}"] for name in _OF_TILES), strict=True)
    ]
    return MeshModel(tiles, site, transform, **{name: stored[name] for name in _OF_MODEL})

"""Textures all tiles of a mesh, and decodes each photo once.

Workers plan each tile, cut the patches of all tiles out of each photo, and pack each tile. Files carry the patches.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.core.workers.work import Work, load_part, save_part
from epitransfer.pipeline.products.meshes.textures import Cutouts, TexturePlan
from epitransfer.pipeline.products.meshes.tiles import MeshTile
from epitransfer.pipeline.products.meshes.views import MeshPhoto


def texture_tiles(
    tiles: Sequence[MeshTile],
    photos: Sequence[MeshPhoto],
    shows: Bools,
    voxel_m: float,
    texel_m: float,
    work: Work,
    fine_texel_m: float = 0.0,
) -> float:
    """Stores the parts of each tile; returns the area that no photo shows.

    `shows` (photos, tiles) says which photos may show a tile. `fine_texel_m` is for the tiles of fine voxels.
    """
    candidates = [np.flatnonzero(column).tolist() for column in shows.T]
    with TemporaryDirectory(dir=work.scratch, ignore_cleanup_errors=True) as name:
        folder = Path(name)
        jobs = ((tile, [photos[k] for k in some]) for tile, some in zip(tiles, candidates, strict=True))
        plans = work.map_each(
            partial(_plan_tile, folder, voxel_m, (texel_m, fine_texel_m)), jobs, "views", total=len(tiles)
        )
        wanted: dict[int, dict[str, Cutouts]] = defaultdict(dict)
        for tile, some, cutouts in zip(tiles, candidates, plans, strict=True):
            for source, found in cutouts.items():
                wanted[some[source]][f"{tile.name}-{source}"] = found
        for photo in photos:
            photo.remove_files()
        list(work.map_each(partial(_cut_photo, folder), [(photos[k], one) for k, one in wanted.items()], "photos"))
        return sum(work.map_each(partial(_paint_tile, folder), tiles, "textures"))


def _plan_tile(
    folder: Path, voxel_m: float, texels_m: tuple[float, float], job: tuple[MeshTile, Sequence[MeshPhoto]]
) -> dict[int, Cutouts]:
    tile, photos = job
    plan = TexturePlan.choose(tile.mesh(), photos, voxel_m, texels_m[tile.is_fine])
    save_part(folder / tile.name, plan)
    return plan.list_cutouts()


def _cut_photo(folder: Path, job: tuple[MeshPhoto, Mapping[str, Cutouts]]) -> None:
    photo, by_file = job
    colours = iter(Cutouts.join(list(by_file.values())).cut(photo))
    for name, cutouts in by_file.items():
        save_part(folder / name, list(islice(colours, len(cutouts.size))))


def _paint_tile(folder: Path, tile: MeshTile) -> float:
    plan: TexturePlan = load_part(folder / tile.name)
    return tile.store_parts(plan.paint(lambda source: load_part(folder / f"{tile.name}-{source}")))

"""Fuses a whole flight in limited memory: the observations go to the disk by tile, then each tile is fused."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from pathlib import Path

import numpy as np

from pipeline.depth._first_use import CAMERA, LENS, REF, REF_PX, SRC, SRC_PX, estimate_one_depth
from pipeline.depth._own_side import measure_off_side
from pipeline.engine.tables import distinct_texts, read_table, write_table
from pipeline.engine.work import Work
from pipeline.flight import frames_of_pairs
from pipeline.fusion.covariances import error_factors, group_covariances
from pipeline.fusion.depth_observations import DepthObservations, world_points
from pipeline.fusion.map_accuracy import spread_places
from pipeline.fusion.observations import FusionInputs, make_observations, pair_number, write_by_tile
from pipeline.fusion.tile_fusion import FusionCounts, FusionLimits, fuse_tile_with_tracks
from pipeline.geodesy.crs import coordinate_epoch
from pipeline.geometry.arrays import Ints
from pipeline.geometry.poses import PairPoses, PoseCovariances
from pipeline.geometry.tracks import distinct_pixels
from pipeline.points.geoparquet import in_crs_units, write_dataset
from pipeline.points.stac import TileFile


@dataclass(frozen=True, slots=True)
class FusionFolders:
    """Where the fusion writes."""

    scratch: Path
    points: Path
    observations: Path


def fuse_depths(
    scene: FusionInputs, depths: Sequence[Path], limits: FusionLimits, folders: FusionFolders, work: Work
) -> tuple[list[TileFile], FusionCounts, list[DepthObservations]]:
    """Fuses the files of `depths`; returns the tiles, the counts, and a few observations from all over the flight."""
    flight = scene.flight

    def subset(file: Path, named: tuple[list[str], list[str]]) -> tuple[Path, FusionInputs]:
        pair_ids, further_frames = named
        pairs = [flight.pairs[pair_id] for pair_id in pair_ids]
        return file, scene.subset(frames_of_pairs(pairs) + further_frames, pairs)

    contents = list(work.map_each(partial(_list_contents, scene.further_depths), depths, "shards"))
    spread_pairs = frozenset(pair_number(flight.pose_covariances, pair) for pair in flight.spread_pairs())
    spill = partial(_spill_shard, spread_pairs, folders.scratch, limits.tile_m)
    spread: list[DepthObservations] = []
    frames: dict[str, set[int]] = {}
    for some, by_tile in work.map_each(spill, map(subset, depths, contents), "shards", total=len(depths)):
        spread += some
        for tile, seen in by_tile.items():
            frames.setdefault(tile, set()).update(seen.tolist())
    # The largest first, so that no process has to wait for it at the end.
    size = {tile: sum(file.stat().st_size for file in (folders.scratch / tile).iterdir()) for tile in frames}
    names, tiles = list(flight.pose_covariances.index), sorted(size, key=lambda tile: (-size[tile], tile))
    items = ((tile, scene.subset(names[frame] for frame in sorted(frames[tile]))) for tile in tiles)
    fused = list(work.map_each(partial(_fuse_tile, limits, folders), items, "tiles", total=len(tiles)))
    written = sorted((tile for files, _ in fused for tile in files), key=attrgetter("name"))
    return written, FusionCounts.sum(counts for _, counts in fused), spread


def _list_contents(further_depths: Path | None, file: Path) -> tuple[list[str], list[str]]:
    """The pairs in a file of `depths`, and the frames in which its points were found again."""
    further = distinct_texts(further_depths / file.name, "src_frame_id") if further_depths else []
    return distinct_texts(file, "pair_id"), further


def _spill_shard(
    spread_pairs: Collection[int], folder: Path, tile_m: int, shard: tuple[Path, FusionInputs]
) -> tuple[list[DepthObservations], dict[str, Ints]]:
    file, scene = shard
    further = read_table(scene.further_depths / file.name, "further_depths") if scene.further_depths else None
    observed = make_observations(scene, read_table(file, "depths"), further)
    return spread_places(observed, spread_pairs), write_by_tile(observed, folder, f"{file.stem}.npy", tile_m)


def _fuse_tile(
    limits: FusionLimits, folders: FusionFolders, item: tuple[str, FusionInputs]
) -> tuple[list[TileFile], FusionCounts]:
    tile, scene = item
    table, observations, counts = fuse_tile_with_tracks(scene, folders.scratch / tile, limits)
    if not table.num_rows:
        return [], counts
    write_table(folders.observations / f"{tile}.parquet", observations)
    crs = scene.transform.crs
    epoch = coordinate_epoch(scene.transform)
    return write_dataset(folders.points, [in_crs_units(table, crs)], crs, epoch, scene.label), counts


def compile_kernels() -> None:
    """Compiles the loops between matches and points, or loads them, by following one match."""
    found = estimate_one_depth()
    placed = PairPoses.from_camera_poses(REF, SRC)
    points = world_points(REF_PX, SRC_PX, found.depth_m, found.normal, np.ones(1), (LENS, LENS), placed)
    distinct_pixels(CAMERA.project(points.p_in_enu_m))
    pixels = np.argwhere(np.ones((4, 4))).astype(np.float64)
    measure_off_side(pixels, *np.ones((3, len(pixels))))
    errors = PoseCovariances.from_blocks(["a"], [("a", "a", np.eye(6))])
    group_covariances(error_factors(points.jacobian.astype(np.float32)), np.zeros((1, 3), np.int64), errors)

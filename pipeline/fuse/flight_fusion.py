"""Fuses a whole flight in limited memory: the observations go to the disk by tile, then each tile is fused.

A tile is written once its neighbours are fused too, since they help to find its ghosts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, compress
from operator import attrgetter
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.files.tables import distinct_texts, parquet_files, read_table, write_table
from epitransfer.pipeline.core.flight import frames_of_pairs, numpy_column
from epitransfer.pipeline.core.geodesy.crs import coordinate_epoch
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.poses import PairPoses, PoseCovariances
from epitransfer.pipeline.core.geometry.tracks import distinct_pixels
from epitransfer.pipeline.core.points.geoparquet import add_shift_error, coordinates, in_crs_units, write_dataset
from epitransfer.pipeline.core.points.stac import TileFile
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.first_use import CAMERA, LENS, REF, REF_PX, SRC, SRC_PX, estimate_one_depth
from epitransfer.pipeline.depth.own_side import measure_off_side
from epitransfer.pipeline.fuse.covariances import error_factors, group_covariances
from epitransfer.pipeline.fuse.depth_observations import DepthObservations, world_points
from epitransfer.pipeline.fuse.ghosts import (
    MARGIN,
    FusedTile,
    GhostCause,
    GhostFindings,
    find_ghosts,
    remove_ghosts,
    tabulate_ghosts,
)
from epitransfer.pipeline.fuse.map_accuracy import spread_places
from epitransfer.pipeline.fuse.observations import FusionInputs, make_observations, pair_number, write_by_tile
from epitransfer.pipeline.fuse.tile_fusion import FusionCounts, FusionLimits, fuse_tile_with_tracks
from epitransfer.pipeline.fuse.triangle_grid import TriangleGrid
from epitransfer.schemas import GHOSTS

# Tiles with up to so many points are searched for ghosts together. Each search repeats the work on its margin.
_POINTS_AT_ONCE = 120_000
# A smaller map has groups with this share of its points, so that several cores can search it.
_GROUP_SHARE = 0.4
# So few points stay together: a part of them may show too little ground, and its margin would be most of the work.
_POINTS_TOGETHER = 40_000


@dataclass(frozen=True, slots=True)
class FusionFolders:
    """Where the fusion writes."""

    scratch: Path
    points: Path
    observations: Path
    ghosts: Path


@dataclass(frozen=True, slots=True)
class _Outline:
    """Of a tile that is fused, and not written yet."""

    tile: str
    box: Floats  # (2, 2) the lowest and the highest x and y of its points, m
    margin_m: float
    n_points: int

    @property
    def window(self) -> Floats:
        """The box with its margin."""
        return self.box + np.array([[-self.margin_m], [self.margin_m]])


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
    fused = list(work.map_each(partial(_fuse_tile, limits, folders.scratch), items, "tiles", total=len(tiles)))
    outlines = [outline for outline, _ in fused if outline]
    boxes = np.array([outline.box for outline in outlines])

    def surround(group: list[_Outline]) -> tuple[list[_Outline], list[_Outline], FusionInputs]:
        is_near = np.zeros(len(outlines), np.bool_)
        for low, high in (outline.window for outline in group):
            is_near |= np.all((boxes[:, 0] <= high) & (boxes[:, 1] >= low), axis=1)
        own = {outline.tile for outline in group}
        others = [outline for outline in compress(outlines, is_near) if outline.tile not in own]
        seen = set().union(*(frames[outline.tile] for outline in (*group, *others)))
        return group, others, scene.subset(names[frame] for frame in sorted(seen))

    shared_points = _GROUP_SHARE * sum(outline.n_points for outline in outlines)
    groups = _group_tiles(outlines, min(max(shared_points, _POINTS_TOGETHER), _POINTS_AT_ONCE))
    by_group = work.map_each(partial(_finish_group, folders), map(surround, groups), "ghosts", total=len(groups))
    finished = list(chain.from_iterable(by_group))
    if not parquet_files(folders.ghosts):
        write_table(folders.ghosts / "none.parquet", GHOSTS.empty_table())
    written = sorted((tile for files, _ in finished for tile in files), key=attrgetter("name"))
    return written, FusionCounts.sum(counts for _, counts in (*fused, *finished)), spread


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
    limits: FusionLimits, scratch: Path, item: tuple[str, FusionInputs]
) -> tuple[_Outline | None, FusionCounts]:
    tile, scene = item
    points, observations, counts = fuse_tile_with_tracks(scene, scratch / tile, limits)
    if not points.num_rows:
        return None, counts
    FusedTile(points, observations).save(scratch / tile)
    places_m = coordinates(points)[:, :2]
    margin_m = min(MARGIN * float(np.median(numpy_column(points, "depth_m"))), limits.tile_m)
    return _Outline(tile, np.array([places_m.min(axis=0), places_m.max(axis=0)]), margin_m, points.num_rows), counts


def _group_tiles(outlines: list[_Outline], most_points: float) -> list[list[_Outline]]:
    """Halves the points along the longer side, until each group is small or has one tile."""
    if len(outlines) <= 1 or sum(outline.n_points for outline in outlines) <= most_points:
        return [outlines] if outlines else []
    middles = np.array([outline.box.mean(axis=0) for outline in outlines])
    axis = np.argmax(np.ptp(middles, axis=0))
    in_turn = [outlines[row] for row in np.argsort(middles[:, axis], kind="stable")]
    so_far = np.cumsum([outline.n_points for outline in in_turn])
    half = 1 + np.argmin(np.abs(so_far[:-1] - so_far[-1] / 2.0))
    return _group_tiles(in_turn[:half], most_points) + _group_tiles(in_turn[half:], most_points)


def _finish_group(
    folders: FusionFolders, item: tuple[list[_Outline], list[_Outline], FusionInputs]
) -> list[tuple[list[TileFile], FusionCounts]]:
    """Writes some tiles without their ghosts, which the tiles around them help to find."""
    group, others, scene = item
    tiles = [FusedTile.load(folders.scratch / outline.tile) for outline in group]
    windows = [outline.window for outline in group]
    around = [FusedTile.load(folders.scratch / other.tile).crop(windows) for other in others]
    findings = find_ghosts(tiles, around, scene)
    return [
        _write_tile(folders, outline.tile, tile, found, scene)
        for outline, tile, found in zip(group, tiles, findings, strict=True)
    ]


def _write_tile(
    folders: FusionFolders, name: str, tile: FusedTile, found: GhostFindings, scene: FusionInputs
) -> tuple[list[TileFile], FusionCounts]:
    causes = Counter(found.cause)
    counts = FusionCounts(
        drifting=causes[GhostCause.DRIFT],
        mirrored=causes[GhostCause.MIRROR],
        moving=causes[GhostCause.VEHICLE],
        unproven=causes[GhostCause.UNPROVEN],
    )
    if causes.keys() - {""}:
        write_table(folders.ghosts / f"{name}.parquet", tabulate_ghosts(tile, found, scene))
    tile = remove_ghosts(tile, found, scene)
    if not tile.points.num_rows:
        return [], counts
    write_table(folders.observations / f"{name}.parquet", tile.observations)
    crs = scene.transform.crs
    epoch = coordinate_epoch(scene.transform)
    points = add_shift_error(in_crs_units(tile.points, crs), np.square(scene.transform.sigma_m))
    return write_dataset(folders.points, [points], crs, epoch, scene.label), counts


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
    TriangleGrid.of(np.eye(3), np.arange(3)[None]).pierce(np.eye(3), np.eye(3))

"""Writes the LiDAR sweeps of a run as tiles in its local frame, thinned by voxel."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime
from pathlib import Path
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.ingest.georeferencing.camera_pose import PoseFunction
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, Sweep

# The key of a voxel in its tile: 32 bits of height, 16 of north, 16 of east.
_NORTH_BITS, _VOXEL_UP_BITS = 16, 32
_UP_ZERO = 1 << (_VOXEL_UP_BITS - 1)
_RECORD = np.dtype([("key", "<u8"), ("count", "<u4"), ("sum", "<f4", 3)])
_LEAST_READ = 1_000_000


class VoxelSums(NamedTuple):
    """The occupied voxels of a tile."""

    key: AnyArray  # (n,) sorted and unique after `merge`
    returns: Ints  # (n,) number of returns
    sum_m: Floats  # (n, 3) sum of the returns' offsets from the voxel's lower corner

    def merge(self, *others: VoxelSums) -> VoxelSums:
        """Merges sets of voxels, and the entries of the same voxel."""
        key, returns, sum_m = (np.concatenate(columns) for columns in zip(self, *others, strict=True))
        order = np.argsort(key, kind="stable")
        key, first = np.unique(key[order], return_index=True)
        return VoxelSums(key, np.add.reduceat(returns[order], first), np.add.reduceat(sum_m[order], first, axis=0))

    def means(self, corner: tuple[int, int], voxel_m: float) -> Floats:
        """The mean return of each voxel, (n, 3) m; `corner` is column and row of the tile's first voxel."""
        east, north, up = (self.key >> np.uint64(bits) for bits in (0, _NORTH_BITS, 2 * _NORTH_BITS))
        across = np.stack([east, north], axis=1) & np.uint64((1 << _NORTH_BITS) - 1)
        cell = np.column_stack([across.astype(np.int64) + corner, up.astype(np.int64) - _UP_ZERO])
        return cell * voxel_m + self.sum_m / self.returns[:, None]


def split_into_tiles(
    points_m: Floats, voxel_m: float, voxels_per_tile: int
) -> Iterator[tuple[tuple[int, int], VoxelSums]]:
    """Sorts returns, (n, 3) m, into the voxels of square tiles; yields column, row and voxels of each tile."""
    cell = np.floor(points_m / voxel_m).astype(np.int64)
    tile, place = np.divmod(cell[:, :2], voxels_per_tile)
    key = (place[:, 0] | place[:, 1] << _NORTH_BITS).astype(np.uint64)
    key |= (cell[:, 2] + _UP_ZERO).astype(np.uint64) << np.uint64(2 * _NORTH_BITS)
    offset = points_m - cell * voxel_m
    order = np.lexsort((tile[:, 1], tile[:, 0]))
    ends = np.flatnonzero(np.any(np.diff(tile[order], axis=0), axis=1)) + 1
    for rows in np.split(order, ends) if len(order) else ():
        column, row = tile[rows[0]].tolist()
        yield (column, row), VoxelSums(key[rows], np.ones(len(rows), np.int64), offset[rows]).merge()


def append_voxels(path: Path, voxels: VoxelSums) -> None:
    """Appends voxels to a file."""
    records = np.empty(len(voxels.key), _RECORD)
    records["key"], records["count"], records["sum"] = voxels
    with path.open("ab") as file:
        file.write(records.tobytes())


def read_merged_voxels(path: Path, most: int) -> Iterator[VoxelSums]:
    """Reads the voxels that `append_voxels` wrote, with duplicates merged.

    A tile with more than `most` voxels comes in several parts, which may have voxels in common.
    """
    held, count = None, _LEAST_READ
    with path.open("rb") as file:
        while data := file.read(_RECORD.itemsize * count):
            records = np.frombuffer(data, _RECORD)
            read = VoxelSums(records["key"], records["count"].astype(np.int64), records["sum"].astype(np.float64))
            held = held.merge(read) if held else read.merge()
            # Reads as many voxels as are in memory, within the limit, so that repeated sorting stays cheap.
            count = max(_LEAST_READ, min(len(held.key), most - len(held.key)))
            if len(held.key) > most:
                yield held
                held, count = None, _LEAST_READ
    if held:
        yield held


TILE_M = 32.0
# Limits of memory: returns of a batch need about 150 bytes each, voxels of a tile about 100.
_BATCH_RETURNS, _MOST_VOXELS = 1_200_000, 1_500_000
# Positions further away come from a damaged pose.
_FARTHEST_M = 1e6
_SCALE_M = 0.001
_VEHICLE_M = 0.5
_SPILL = ".spill"


def write_sweeps(
    sweeps: Iterable[Sweep],
    pose_at: PoseFunction,
    folder: Path,
    voxel_m: float = 0.05,
    max_range_m: float = 100.0,
) -> int:
    """Writes sweeps as LAZ tiles with the mean return of each voxel; returns the number of voxels.

    Uses less than 1 GiB of memory. Returns without a pose, and those of the vehicle itself, are skipped.
    """
    per_tile = round(TILE_M / voxel_m)
    edge_m = per_tile * voxel_m
    spill = folder / _SPILL
    shutil.rmtree(spill, ignore_errors=True)
    spill.mkdir(parents=True)
    for old in folder.glob("*.laz"):
        old.unlink()
    first_ns: int | None = None
    tiles: set[tuple[int, int]] = set()
    for time_ns, points in _deskewed_batches(sweeps, pose_at, _VEHICLE_M, max_range_m):
        first_ns = time_ns if first_ns is None else first_ns
        for tile, voxels in split_into_tiles(points, voxel_m, per_tile):
            append_voxels(spill / _tile_name(tile, edge_m), voxels)
            tiles.add(tile)
    day = datetime.fromtimestamp(max(first_ns or 0, 0) // NS_PER_S, UTC).date()
    written = 0
    for tile in sorted(tiles):
        corner = tile[0] * per_tile, tile[1] * per_tile
        for part, voxels in enumerate(read_merged_voxels(spill / _tile_name(tile, edge_m), _MOST_VOXELS)):
            _write_tile(folder / f"{_tile_name(tile, edge_m, part)}.laz", voxels.means(corner, voxel_m), day)
            written += len(voxels.key)
    shutil.rmtree(spill)
    return written


def shift_clock(pose_at: PoseFunction, offset_s: float) -> PoseFunction:
    """Poses at times of a LiDAR with its own clock; `offset_s` is time of the poses minus time of the LiDAR."""
    offset_ns = round(offset_s * NS_PER_S)
    return lambda time_ns: pose_at(time_ns + offset_ns)


def deskew_sweep(sweep: Sweep, pose_at: PoseFunction, min_range_m: float, max_range_m: float) -> Floats:
    """The returns of a sweep in the run's frame, (m, 3) m, corrected for the sensor's motion during the sweep."""
    distance = np.linalg.norm(sweep.p_in_sensor_m, axis=1)
    # NaN fails the comparison, so invalid returns are removed.
    kept = np.flatnonzero((distance >= min_range_m) & (distance <= max_range_m) & np.isfinite(sweep.delay_s))
    instants = sweep.time_ns + np.rint(sweep.delay_s[kept] * NS_PER_S).astype(np.int64)
    rotation, position = pose_at(instants)
    points = np.einsum("nij,nj->ni", rotation, sweep.p_in_sensor_m[kept]) + position
    return points[np.all(np.abs(points) < _FARTHEST_M, axis=1)]


def _deskewed_batches(
    sweeps: Iterable[Sweep], pose_at: PoseFunction, min_range_m: float, max_range_m: float
) -> Iterator[tuple[int, Floats]]:
    """Deskewed returns of many sweeps in one array, with the time of the first sweep."""
    waiting: list[Floats] = []
    first_ns = 0
    for sweep in sweeps:
        points = deskew_sweep(sweep, pose_at, min_range_m, max_range_m)
        if len(points):
            first_ns = first_ns if waiting else sweep.time_ns
            waiting.append(points)
        if sum(map(len, waiting)) >= _BATCH_RETURNS:
            yield first_ns, np.concatenate(waiting)
            waiting = []
    if waiting:
        yield first_ns, np.concatenate(waiting)


def _tile_name(tile: tuple[int, int], edge_m: float, part: int = 0) -> str:
    """s_EAST_NORTH of the tile's lower-left corner in metres; later parts have a number."""
    name = f"s_{round(tile[0] * edge_m)}_{round(tile[1] * edge_m)}"
    return f"{name}_{part}" if part else name


def _write_tile(path: Path, points_m: Floats, day: date) -> None:
    import laspy  # noqa: PLC0415 - slow to import, and only bags have sweeps
    from laspy.vlrs.known import WktCoordinateSystemVlr  # noqa: PLC0415

    header = laspy.LasHeader(point_format=6, version="1.4")
    # The specification asks for the day of writing; the day of the data keeps the bytes reproducible.
    header.creation_date = day
    header.system_identifier = "MERGE"
    header.generating_software = "EpiTransfer"
    header.vlrs.append(WktCoordinateSystemVlr(IdentityTransform().crs.to_wkt("WKT1_GDAL")))
    header.global_encoding.wkt = True
    header.scales = np.full(3, _SCALE_M)
    header.offsets = np.floor(points_m.min(axis=0))
    las = laspy.LasData(header)
    las.x, las.y, las.z = points_m.T
    las.return_number = np.ones(len(points_m), np.uint8)
    las.number_of_returns = np.ones(len(points_m), np.uint8)
    # One thread, because the bytes must not depend on the order of work.
    with path.open("wb") as file:
        las.write(file, do_compress=True, laz_backend=laspy.LazBackend.Lazrs)

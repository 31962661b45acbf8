"""Decodes LiDAR tiles piece by piece, in separate processes, because the decoder may crash."""

from __future__ import annotations

import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import TypeVar

import laspy
import numpy as np

from epitransfer.pipeline.core.errors import InputError, ResourceError
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.workers.executors import ProcessExecutor
from epitransfer.pipeline.inputs.readers.gps_time import GPS_EPOCH, WEEK_S
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import DecodedChunk, KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tiles import (
    NOISE_CLASSES,
    ChunkTable,
    LidarTile,
    convert_tile_errors,
    damaged_tile_error,
    has_covariances,
    read_chunk_table,
    read_covariances,
    read_header,
)

# Number of returns in a piece, and decoded at once. Multiples of 50,000, the usual size of LAZ chunks, because parts of
# a chunk would be decoded twice.
PIECE_RETURNS, CHUNK_RETURNS = 1_000_000, 500_000
# From point format 6 on, the other fields are not decompressed.
_COORDINATES = laspy.DecompressionSelection.XY_RETURNS_CHANNEL | laspy.DecompressionSelection.Z
_FIELDS = _COORDINATES | laspy.DecompressionSelection.CLASSIFICATION | laspy.DecompressionSelection.FLAGS
_CLASSES = 256
# LAS counts GPS time less this adjustment. Some writers claim so, but give the seconds of the week.
_ADJUSTMENT_S = 1e9
# The extent in a header is tested on the first returns of some chunks all over the tile.
_USUAL_CHUNK, _TESTED_CHUNKS, _TESTED_RETURNS = 50_000, 5, 1_000
# Writers round the extent, by a step of the coordinates and up to this share of it.
_EXTENT_SLACK = 0.01

MeetsBox = Callable[[Floats, Floats], bool]
"""Whether a box, given by its lower and upper corner (2+,) in the tile's CRS, may contain useful returns."""


@dataclass(frozen=True, slots=True)
class TilePiece:
    """Part of a tile."""

    tile: LidarTile
    first: int  # Index of the first return
    count: int  # Number of returns
    chunks: ChunkTable | None  # Its compressed chunks, which are checked before they are decoded; None without chunks
    kept: KeptReturns | None = None  # Where its returns may lie decoded


@dataclass(slots=True)
class ReturnCounts:
    """Counts the returns at useful places."""

    by_class: Ints = field(default_factory=lambda: np.zeros(_CLASSES, np.int64))  # (256,)
    withheld: int = 0
    tiles: set[Path] = field(default_factory=set)  # those that have any

    def add(self, other: ReturnCounts) -> None:
        """Adds the counts of another piece."""
        self.by_class += other.by_class
        self.withheld += other.withheld
        self.tiles |= other.tiles


def split_tile(tile: LidarTile, meets: MeetsBox) -> Iterator[TilePiece]:
    """Splits a tile into pieces; none if it has no useful returns. COPC tiles are read like other LAZ files."""
    if meets(np.array(tile.minimum), np.array(tile.maximum)):
        if tile.is_raster:
            yield TilePiece(tile, 0, tile.point_count, None)
            return
        chunks = read_chunk_table(tile.path)
        for first in range(0, tile.point_count, PIECE_RETURNS):
            yield _make_piece(tile, chunks, first, min(PIECE_RETURNS, tile.point_count - first))


def _make_piece(tile: LidarTile, chunks: ChunkTable | None, first: int, count: int) -> TilePiece:
    return TilePiece(tile, first, count, chunks.select(first, count) if chunks and chunks.layers else None)


def read_classified_piece(
    piece: TilePiece, holds: Callable[[Floats, Floats], Bools], seen: ReturnCounts, chunk_returns: int = CHUNK_RETURNS
) -> Iterator[Floats]:
    """Yields the useful returns of a piece, without noise and withheld returns, as finite x, y, z and class (4, n).

    `holds` tells which places x, y (n,) are useful; `seen` receives the counts; `chunk_returns` are decoded at once.
    """
    with convert_tile_errors(piece.tile.path):
        decoded = map(_take_fields, _decode_pieces([piece], chunk_returns))
        for chunk in piece.kept.read(piece.tile.path, piece.first, piece.count, decoded) if piece.kept else decoded:
            before = seen.by_class.sum()
            points = _filter_returns(chunk, holds, seen, piece.tile.classes)
            if seen.by_class.sum() > before:
                seen.tiles.add(piece.tile.path)
            if points.shape[1]:
                yield points


def sample_covariances(tile: LidarTile, count: int) -> Floats | None:
    """The covariances (n, 3, 3) of the first returns of a tile, m^2, on the axes of its CRS; None if it has none."""
    if tile.is_raster or not tile.point_count or not has_covariances(read_header(tile.path).point_format):
        return None
    chunks, count = read_chunk_table(tile.path), min(count, tile.point_count)
    with convert_tile_errors(tile.path):
        piece = _make_piece(tile, chunks, 0, count)
        return read_covariances(next(_decode_pieces([piece], count, laspy.DecompressionSelection.all())))


def sample_returns(tile: LidarTile, count: int) -> Floats:
    """(n, 3) the first returns of a tile."""
    with convert_tile_errors(tile.path):
        piece = _make_piece(tile, read_chunk_table(tile.path), 0, min(count, tile.point_count))
        chunk = next(_decode_pieces([piece], count))
        return np.column_stack([chunk.x, chunk.y, chunk.z])


def read_survey_date(tile: LidarTile) -> date | None:
    """The day of the first return, or else that on which the file was written; None for a raster."""
    if tile.is_raster:
        return None
    header = read_header(tile.path)
    if header.global_encoding.gps_time_type and "gps_time" in header.point_format.dimension_names:
        with convert_tile_errors(tile.path):
            piece = _make_piece(tile, read_chunk_table(tile.path), 0, 1)
            seconds = float(next(_decode_pieces([piece], 1, laspy.DecompressionSelection.all())).gps_time[0])
        if WEEK_S < abs(seconds) < _ADJUSTMENT_S:
            return (GPS_EPOCH + timedelta(seconds=_ADJUSTMENT_S + seconds)).date()
    written: date | None = header.creation_date
    return written


def find_true_extent(tile: LidarTile) -> LidarTile:
    """The tile as it is, if some of its returns lie within its extent; otherwise with the extent of all of them."""
    chunks, last = read_chunk_table(tile.path), (tile.point_count - 1) // _USUAL_CHUNK
    firsts = _USUAL_CHUNK * np.unique(np.linspace(0, last, _TESTED_CHUNKS).astype(np.int64))
    each = _TESTED_RETURNS // len(firsts)
    some = [_make_piece(tile, chunks, first, min(each, tile.point_count - first)) for first in firsts.tolist()]
    lower, upper, step = _measure_extent(some)
    slack = _EXTENT_SLACK * (upper - lower) + step
    if np.all(lower >= np.subtract(tile.minimum, slack)) and np.all(upper <= np.add(tile.maximum, slack)):
        return tile
    lower, upper, _ = _measure_extent([_make_piece(tile, chunks, 0, tile.point_count)])
    return replace(tile, minimum=tuple(lower.tolist()), maximum=tuple(upper.tolist()))


def _measure_extent(pieces: Sequence[TilePiece]) -> tuple[Floats, Floats, Floats]:
    """The lower and upper corner (3,) of the returns in some pieces of a tile, and the step (3,) of its coordinates."""
    path, corners = pieces[0].tile.path, []
    with convert_tile_errors(path):
        for chunk in _decode_pieces(pieces, CHUNK_RETURNS, _COORDINATES):
            xyz = np.array([chunk.x, chunk.y, chunk.z], np.float64)
            corners += [xyz.min(axis=1), xyz.max(axis=1)]
    if not np.isfinite(corners).all():
        raise damaged_tile_error(path, "coordinates that are no numbers")
    return np.min(corners, axis=0), np.max(corners, axis=0), chunk.scales


def _decode_pieces(
    pieces: Sequence[TilePiece], chunk_returns: int, fields: laspy.DecompressionSelection = _FIELDS
) -> Iterator[laspy.ScaleAwarePointRecord]:
    """Decodes pieces of one tile, `chunk_returns` at once, after a check of the sizes that their chunks state."""
    tile = pieces[0].tile
    for piece in pieces:
        if piece.chunks is not None:
            piece.chunks.check(tile.path)
    # Single-threaded, because several processes run in parallel.
    with laspy.open(
        tile.path, laz_backend=laspy.LazBackend.Lazrs, read_evlrs=False, decompression_selection=fields
    ) as reader:
        for piece in pieces:
            if piece.first != reader.points_read:
                reader.seek(piece.first)
            left = piece.count
            while left:
                chunk = reader.read_points(min(chunk_returns, left))
                if not len(chunk):
                    found = f"{piece.first + piece.count - left:,} of {tile.point_count:,} returns"
                    raise damaged_tile_error(tile.path, found)
                left -= len(chunk)
                yield chunk


def _take_fields(chunk: laspy.ScaleAwarePointRecord) -> DecodedChunk:
    classes, withheld = np.array(chunk.classification), np.array(chunk.withheld, np.bool_)
    return DecodedChunk(np.stack([chunk.X, chunk.Y, chunk.Z]), chunk.scales, chunk.offsets, classes, withheld)


def _filter_returns(
    chunk: DecodedChunk,
    holds: Callable[[Floats, Floats], Bools],
    seen: ReturnCounts,
    used: tuple[int, ...],
) -> Floats:
    # A damaged header may have any scale.
    with np.errstate(over="ignore", invalid="ignore"):
        x, y, z = chunk.steps * chunk.scales[:, None] + chunk.offsets[:, None]
    rows = np.flatnonzero(holds(x, y))
    classes, withheld = chunk.classes[rows], chunk.withheld[rows]
    points = np.stack([x[rows], y[rows], z[rows], classes])
    seen.by_class += np.bincount(classes, minlength=_CLASSES)
    seen.withheld += int(np.count_nonzero(withheld))
    kept: Bools = np.isin(classes, used or NOISE_CLASSES, invert=not used) & ~withheld & np.isfinite(points).all(axis=0)
    return points if kept.all() else points[:, kept]


Item = TypeVar("Item")
Result = TypeVar("Result")

# Memory limit of the decoder process, many times what it needs; protects the computer from damaged files.
_MOST_BYTES = 4 << 30
# One process for all tiles; replaced after a crash.
_decoder_pool: list[ProcessExecutor] = []


def run_decoder(function: Callable[[Item], Result], item: Item, path: Path) -> Result:
    """Runs a function that decodes returns of a tile; the main process starts a separate one for it.

    The function and its result must be picklable. A crash of the decoder becomes an InputError.
    """
    return function(item) if multiprocessing.parent_process() else run_decoder_in_subprocess(function, item, path)


def run_decoder_in_subprocess(function: Callable[[Item], Result], item: Item, path: Path) -> Result:
    """Like `run_decoder`, but always in a separate process."""
    if not _decoder_pool:
        _decoder_pool.append(ProcessExecutor(1))
    try:
        return next(iter(_decoder_pool[0].map(partial(_run_with_memory_limit, function), [item])))
    except ResourceError as error:
        if not isinstance(error.__cause__, BrokenProcessPool):
            raise
        _decoder_pool.clear()
        raise InputError(
            "E-LIDAR-13", "reading the LiDAR tile failed", where=str(path),
            found="the process that reads the tile crashed", expected="an intact LAS, LAZ or COPC file",
            hint="copy the file again, or remove it from score.lidar; "
            "if the file is good, the computer ran out of memory: close other programs and try again",
        ) from error  # fmt: skip


def _run_with_memory_limit(function: Callable[[Item], Result], item: Item) -> Result:
    # macOS refuses the limit.
    if sys.platform != "linux":
        return function(item)
    import resource  # noqa: PLC0415 - missing on Windows

    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    if soft == resource.RLIM_INFINITY or soft > _MOST_BYTES:
        resource.setrlimit(resource.RLIMIT_DATA, (_MOST_BYTES, hard))
        # Hides the decoder's crash message; the caller raises an error.
        with Path(os.devnull).open("w") as nowhere:
            os.dup2(nowhere.fileno(), 2)
    return function(item)

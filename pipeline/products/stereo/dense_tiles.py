"""Sorts the dense points of all photos into tiles. A tile is written piece by piece, so its size does not matter."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import COVARIANCE, PointsWriter, add_shift_error, geometry_columns
from epitransfer.pipeline.core.points.tiling import hilbert_index, tile_corners, tile_name
from epitransfer.schemas import POINTS

SINGLES = (*COVARIANCE, "sigma_local_m", "u", "v", "depth_m", "parallax_deg")
_BYTES = ("quality", "red", "green", "blue")
DENSE_POINT = np.dtype(
    [
        ("xyz", "f8", 3),  # m on the grid of the CRS
        ("curve", "u4"),  # Place along the Hilbert curve of its tile
        ("frame", "u4"),
        ("spacing_m", "f4"),  # Between the points of its photo
        *((name, "f4") for name in SINGLES),
        ("sigma_shape_m", "f4"),  # NaN without a datum
        *((name, "u1") for name in (*_BYTES, "n_frames")),
    ],
    align=True,
)
_CURVE_CELLS = 1 << 16
_PIECE_ROWS, _SAMPLED = 200_000, 64


@dataclass(frozen=True, slots=True)
class TileShare:
    """The points of one photo in one tile."""

    tile: str
    file: Path  # With the points of the photo, in the order of `sort_by_tile`
    rows: slice
    bounds: Floats  # (2, 3) m

    def load(self) -> AnyArray:
        """The points, which are read only when they are used."""
        return np.load(self.file, mmap_mode="r")[self.rows]


def sort_by_tile(points: AnyArray, tile_m: int) -> AnyArray:
    """Sorts records of DENSE_POINT by tile and along its curve."""
    corners = tile_corners(points["xyz"], tile_m)
    cells = ((points["xyz"][:, :2] - corners) * (_CURVE_CELLS / tile_m)).astype(np.int64)
    points["curve"] = hilbert_index(np.clip(cells, 0, _CURVE_CELLS - 1))
    return points.take(np.lexsort((points["curve"], *corners.T)))


def list_shares(file: Path, tile_m: int) -> Iterator[TileShare]:
    """The parts of a file of sorted points."""
    xyz = np.asfortranarray(np.load(file)["xyz"])
    corners = tile_corners(xyz, tile_m)
    changes = np.flatnonzero(np.diff(corners, axis=0).any(axis=1)) + 1
    for start, stop in pairwise([0, *changes.tolist(), len(xyz)] if len(xyz) else []):
        bounds = np.array([xyz[start:stop].min(axis=0), xyz[start:stop].max(axis=0)])
        yield TileShare(tile_name(corners[start]), file, slice(start, stop), bounds)


def write_tile(
    path: Path,
    shares: Sequence[TileShare],
    crs: CRS,
    time_ns: Mapping[str, int | None],
    epoch: float | None = None,
    label: FlightLabel | None = None,
    conversion_sigma_m: Sequence[float] = (0.0, 0.0, 0.0),
) -> int:
    """Writes a tile and returns its number of points; `time_ns` has the frames in the order of their numbers."""
    corners = np.concatenate([share.bounds for share in shares])
    bounds, units, rows = np.array([corners.min(axis=0), corners.max(axis=0)]), metres_per_unit(crs), 0
    names, times = pa.array(list(time_ns)), pa.array(list(time_ns.values()), pa.timestamp("ns", tz="UTC"))
    with PointsWriter(path, crs, tuple((bounds / units).ravel().tolist()), epoch=epoch, label=label) as writer:
        for piece in _read_pieces(shares):
            # The bounds are written already, so the outermost points stay.
            outermost = ((piece["xyz"] == bounds[0]) | (piece["xyz"] == bounds[1])).any(axis=1)
            kept = np.flatnonzero(outermost | ~find_duplicates(piece))
            points = piece.take(kept[np.argsort(piece["curve"][kept], kind="stable")])
            n_frames = points["n_frames"].astype(np.int64)
            columns = {
                **geometry_columns(points["xyz"] / units),
                **{name: points[name] for name in (*SINGLES, *_BYTES)},
                "sigma_shape_m": pa.array(points["sigma_shape_m"], mask=np.isnan(points["sigma_shape_m"])),
                "n_frames": n_frames,
                "n_pairs": n_frames - 1,
                "frame_id": names.take(points["frame"]),
                "time": times.take(points["frame"]),
                "tile": pa.repeat(shares[0].tile, len(points)),
            }
            writer.write(add_shift_error(POINTS.from_columns(columns), np.square(conversion_sigma_m)))
            rows += len(points)
    return rows


def _read_pieces(shares: Sequence[TileShare]) -> Iterator[AnyArray]:
    """The points of one stretch of the curve after the other."""
    sample = np.sort(np.concatenate([share.load()["curve"][::_SAMPLED].copy() for share in shares]))
    starts = np.unique(sample[:: _PIECE_ROWS // _SAMPLED])
    cuts = np.array([np.searchsorted(share.load()["curve"], [*starts, _CURVE_CELLS**2]) for share in shares])
    # As plain bytes, records are copied several times as fast.
    plain = np.dtype((np.void, DENSE_POINT.itemsize))
    for first, last in pairwise(cuts.T):
        parts = [shares[k].load()[first[k] : last[k]].view(plain).copy() for k in np.flatnonzero(last > first).tolist()]
        yield np.concatenate(parts).view(DENSE_POINT)


def find_duplicates(points: AnyArray) -> Bools:
    """Whether another photo has a finer point in the same cube, whose edge is about the spacing of the points.

    Photos that compared their maps have left each place to one of them. This finds the rest.
    """
    spacing_m, xyz = points["spacing_m"].copy(), np.ascontiguousarray(points["xyz"].T)
    level, out = np.round(np.log2(spacing_m)), np.zeros(len(points), np.bool_)
    # Positive floats sort like their bits.
    rank = spacing_m.view(np.int32).astype(np.int64) << 32 | points["frame"]
    for size in np.unique(level):
        rows = np.flatnonzero(level <= size)
        cubes = np.floor(xyz.take(rows, axis=1) / 2.0**size).astype(np.int64) & 0x1FFFFF
        cube = pa.array(cubes[0] << 42 | cubes[1] << 21 | cubes[2]).dictionary_encode().indices.to_numpy()
        finest = np.full(len(rows), rank.max())
        np.minimum.at(finest, cube, rank[rows])
        out[rows] |= (level[rows] == size) & ((finest[cube] ^ rank[rows]) & 0xFFFFFFFF != 0)
    return out

"""Small LiDAR tiles."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import laspy
import numpy as np
import pyproj
from laspy.vlrs.known import WktCoordinateSystemVlr

from epitransfer.pipeline.inputs.readers.lidar.decoding import ReturnCounts, read_classified_piece, split_tile
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile


def write_tile(path: Path, xyz: np.ndarray, crs: str | None = "EPSG:32617+5703", **fields: object) -> Path:
    header = laspy.LasHeader(point_format=6, version="1.4")
    if crs is not None:
        header.vlrs.append(WktCoordinateSystemVlr(pyproj.CRS(crs).to_wkt("WKT1_GDAL")))
        header.global_encoding.wkt = True
    header.scales = np.full(3, 0.001)
    header.offsets = np.floor(xyz.min(axis=0)) if len(xyz) else np.zeros(3)
    las = laspy.LasData(header)
    las.x, las.y, las.z = xyz.T
    las.classification = np.full(len(xyz), 2, np.uint8)
    for name, values in fields.items():
        setattr(las, name, values)
    las.write(path)
    return path


def some_points(n: int = 50) -> np.ndarray:
    return np.random.default_rng(0).uniform((0, 0, 0), (10, 10, 5), (n, 3)) + np.array([562000.0, 4150000.0, 100.0])


def all_returns(tile: LidarTile, **kwargs: int) -> np.ndarray:
    def everywhere(x: np.ndarray, _: np.ndarray) -> np.ndarray:
        return np.ones(len(x), np.bool_)

    pieces = split_tile(tile, lambda *_: True)
    chunks = (
        chunk[:3].T for piece in pieces for chunk in read_classified_piece(piece, everywhere, ReturnCounts(), **kwargs)
    )
    return np.concatenate([np.zeros((0, 3)), *chunks])


def in_turn(function: Callable[[Sequence[Any]], Any], items: Any, *, shard: int, label: str) -> Iterator[Any]:
    del label
    listed = list(items)
    for i in range(0, len(listed), shard):
        yield function(listed[i : i + shard])

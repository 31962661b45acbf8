"""Damaged and hostile LiDAR tiles: refused by what they state, and no decoder takes the process along."""

from __future__ import annotations

import os
import struct
import time
from pathlib import Path

import laspy
import numpy as np
import pyproj
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.lidar.decoding import run_decoder_in_subprocess, sample_covariances
from epitransfer.pipeline.inputs.readers.lidar.tiles import read_tile
from tests.support.files.lidar_files import all_returns, some_points, write_tile
from tests.support.fuzzing import SLOWEST_S, anything, little_memory, mutations_wanted, survives


def read_all(name: str) -> int:
    """As `score` does: the header, the first returns with all their dimensions, then everything."""
    began = time.process_time()
    with little_memory():
        tile = read_tile(Path(name), "ellipsoidal")
        sample_covariances(tile, 1000)
        count = len(all_returns(tile))
    assert time.process_time() - began < SLOWEST_S
    return count


def fuzz(data: bytes, path: Path) -> dict[str, int]:
    """Reads damaged tiles as `score` does, in the process that may die: the decoder crashes on some."""

    def read(name: str) -> int:
        return run_decoder_in_subprocess(read_all, name, path)

    return survives(read, data, path, mutations_wanted(), verify=anything)


def old_tile(path: Path, count: int) -> Path:
    """Returns as LAS 1.2 has them, which are compressed one after the other and not in layers."""
    header = laspy.LasHeader(point_format=3, version="1.2")
    header.add_crs(pyproj.CRS("EPSG:32617"))
    header.scales, header.offsets = np.full(3, 0.001), np.array([562000.0, 4150000.0, 0.0])
    las = laspy.LasData(header)
    las.x, las.y, las.z = some_points(count).T
    las.gps_time = np.arange(count) * 1e-5
    las.write(path)
    return path


@pytest.mark.fuzz
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["a.las", "a.laz", "old.laz"])
def test_fuzz_tiles(tmp_path: Path, kind: str) -> None:
    path = tmp_path / kind
    old_tile(path, 2000) if kind == "old.laz" else write_tile(path, some_points(2000))
    outcomes = fuzz(path.read_bytes(), path)
    assert outcomes["refused"] > 0


@pytest.mark.fuzz
@pytest.mark.real
def test_fuzz_a_real_copc_tile(shared: Path, tmp_path: Path) -> None:
    data = (shared / "data/lidar/pdal/1.2-with-color.copc.laz").read_bytes()
    outcomes = fuzz(data, tmp_path / "a.copc.laz")
    assert outcomes["refused"] > 0


def changed(path: Path, layout: str, at: int, value: int) -> Path:
    """A tile in which one number is another."""
    data = bytearray(path.read_bytes())
    struct.pack_into(layout, data, at, value)
    path.write_bytes(data)
    return path


def places(path: Path) -> dict[str, int]:
    """Where a compressed tile keeps the sizes that the decoder makes room for."""
    data = path.read_bytes()
    (points_at,) = struct.unpack_from("<I", data, 96)
    (table_at,) = struct.unpack_from("<q", data, points_at)
    layout = data.index(b"laszip encoded") - 2 + 54
    (record,) = struct.unpack_from("<H", data, 105)
    return {"chunks": table_at + 4, "chunk size": layout + 12, "item size": layout + 36, "items": layout + 32,
            "table": points_at, "layer": points_at + 8 + record + 4}  # fmt: skip


@pytest.mark.parametrize(
    ("place", "layout", "value"),
    [
        ("chunks", "<I", 3_560_941_466),
        ("chunk size", "<I", 0),
        ("chunk size", "<I", 10),
        ("item size", "<H", 60_000),
        ("items", "<H", 60_000),
        ("table", "<q", 1 << 62),
        ("layer", "<I", 4_000_000_000),
    ],
)
def test_sizes_that_the_decoder_would_make_room_for(tmp_path: Path, place: str, layout: str, value: int) -> None:
    """The first took 57 GB and the process with it."""
    path = write_tile(tmp_path / "a.laz", some_points())
    changed(path, layout, places(path)[place], value)
    with little_memory(), pytest.raises(InputError, match=r"E-LIDAR-02(.|\n)*a\.laz"):
        all_returns(read_tile(path))


@pytest.mark.parametrize("suffix", ["las", "laz"])
def test_more_returns_than_bytes_can_hold(tmp_path: Path, suffix: str) -> None:
    path = changed(write_tile(tmp_path / f"a.{suffix}", some_points()), "<Q", 247, 1 << 40)
    with pytest.raises(InputError, match="E-LIDAR-02"):
        read_tile(path)


@pytest.mark.parametrize(("at", "layout", "value"), [(235, "<Q", 1 << 63), (243, "<I", 3)])
def test_records_after_the_returns_that_are_not_there(tmp_path: Path, at: int, layout: str, value: int) -> None:
    path = changed(changed(write_tile(tmp_path / "a.las", some_points()), "<I", 243, 1), layout, at, value)
    with pytest.raises(InputError, match="E-LIDAR-02"):
        read_tile(path)


def _abort(item: int) -> int:
    if item:
        os.abort()
    return os.getpid()


@pytest.mark.costly
def test_a_decoder_that_crashes_is_told_and_started_again(tmp_path: Path) -> None:
    first = run_decoder_in_subprocess(_abort, 0, tmp_path)
    assert first == run_decoder_in_subprocess(_abort, 0, tmp_path) != os.getpid()
    with pytest.raises(InputError, match=r"E-LIDAR-13(.|\n)*a\.laz"):
        run_decoder_in_subprocess(_abort, 1, tmp_path / "a.laz")
    assert run_decoder_in_subprocess(_abort, 0, tmp_path) != first


@pytest.mark.real
def test_a_copc_file_of_lastools_may_state_a_chunk_size_of_zero(shared, tmp_path):
    sound = shared / "data/lidar/pdal/1.2-with-color.copc.laz"
    path = tmp_path / "a.copc.laz"
    path.write_bytes(sound.read_bytes())
    changed(path, "<I", places(path)["chunk size"], 0)
    assert np.array_equal(all_returns(read_tile(path)), all_returns(read_tile(sound)))

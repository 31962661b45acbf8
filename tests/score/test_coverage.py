"""The account of the tiles of `score`: subfolders, files that cannot be used, and headers that are wrong."""

import shutil
import struct
import zipfile

import laspy
import numpy as np
import pyproj
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import check_extents, read_tile_set
from epitransfer.pipeline.inputs.readers.lidar.tiles import read_tile
from epitransfer.pipeline.inputs.readers.unused_files import Reason, list_unused_tiles
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.stages.engine.registry import STAGES
from tests.support.files.lidar_files import some_points, write_tile
from tests.support.scenes.score_scenes import ORIGIN, UNDULATION_M, make_context, scores

# LAS 1.4 R15, table 3.
EXTENT_AT, COUNT_AT = 179, 247


def write_ground(path, west_m, east_m, **fields):
    path.parent.mkdir(parents=True, exist_ok=True)
    enu = np.random.default_rng(0).uniform((west_m, 0.0, 0.0), (east_m, 100.0, 0.0), (8000, 3))
    to_grid = CrsTransform(pyproj.CRS("EPSG:32617+5703"), EnuFrame(**ORIGIN), "ellipsoidal", UNDULATION_M)
    return write_tile(path, to_grid.crs_from_enu(enu), **fields)


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def score(folder, lidar):
    context = make_context(folder)
    line = STAGES["score"].run(ScoreConfig(lidar=lidar), context)
    return scores(context), context.warnings, line


@pytest.mark.costly
def test_each_file_is_used_outside_the_map_or_unusable_with_a_reason(tmp_path):
    tiles = tmp_path / "tiles"
    west = write_ground(tiles / "west.laz", -50.0, 0.0)
    east = write_ground(tiles / "download" / "east.laz", 0.0, 50.0)
    # Its header says that it lies at the origin of the grid.
    overwrite(east, EXTENT_AT, bytes(48))
    laspy.read(west).write(tiles / "west.las")
    write_ground(tiles / "far.laz", 5000.0, 5050.0)
    write_ground(tiles / "noise.laz", -50.0, 50.0, classification=np.full(8000, 7, np.uint8))
    write_ground(tiles / "bare.laz", -50.0, 50.0, crs=None)
    write_tile(tiles / "empty.laz", np.zeros((0, 3)))
    (tiles / "cut.laz").write_bytes(west.read_bytes()[:-3000])
    (tiles / "metadata.xml").write_text("<survey/>")
    with zipfile.ZipFile(tiles / "more.zip", "w") as archive:
        archive.write(west, "north.laz")
    metrics, warnings, line = score(tmp_path, str(tiles))
    found = {tile["file"]: (tile["state"], tile["reason"]) for tile in metrics["coverage"]["tiles"]}
    assert found.pop("west.las") == found.pop("download/east.laz") == ("used", None)
    assert found.pop("far.laz") == ("outside the map", None)
    words = {"west.laz": "copy of west.las", "noise.laz": "noise", "bare.laz": "E-LIDAR-03", "empty.laz": "no returns",
             "cut.laz": "E-LIDAR-02", "north.laz": "same returns"}  # fmt: skip
    assert {name: state for name, (state, _) in found.items()} == dict.fromkeys(words, "unusable")
    assert all(word in found[name][1] for name, word in words.items())
    names = ("bare.laz", "cut.laz", "east.laz", "noise.laz")
    assert all(name in text for name, text in zip(names, warnings, strict=True))
    assert "(tiles: 2 used, 1 outside the map, 6 unusable)" in line
    assert metrics["coverage"]["scored_share"] > 0.8
    assert metrics["registration"]["east_m"] is None


@pytest.mark.slow
def test_half_of_the_tiles_score_half_of_the_map(tmp_path):
    both = [str(write_ground(tmp_path / f"{west_m}.laz", west_m, west_m + 50.0)) for west_m in (-48.0, 2.0)]
    whole, half = (score(tmp_path, lidar) for lidar in (both, both[0]))
    assert half[0]["coverage"]["scored_share"] == pytest.approx(whole[0]["coverage"]["scored_share"] / 2.0, abs=0.05)
    assert not whole[1]


def test_a_damaged_tile_is_an_error_if_it_is_named_or_the_only_one(tmp_path):
    good, bad = write_tile(tmp_path / "good.laz", some_points()), tmp_path / "bad.laz"
    bad.write_bytes(b"")
    assert [*read_tile_set([good, bad], read_tile, str(tmp_path)).errors] == [bad]
    for paths, given in (([good, bad], [str(good), str(bad)]), ([bad], str(tmp_path))):
        with pytest.raises(InputError, match=r"bad\.laz"):
            read_tile_set(paths, read_tile, given)


def test_an_extent_is_corrected_only_if_the_returns_contradict_it(tmp_path):
    points = some_points(120_000)
    points[100_000:, 0] += 500.0
    path = write_tile(tmp_path / "merged.laz", points)
    assert not check_extents(read_tile_set([path], read_tile)).corrected
    # As after more returns were appended.
    overwrite(path, EXTENT_AT, struct.pack("<d", points[:100_000, 0].max()))
    found = check_extents(read_tile_set([path], read_tile))
    assert found.corrected == (path,)
    assert found.tiles[0].maximum == pytest.approx(points.max(axis=0), abs=0.001)


@pytest.mark.parametrize(("name", "count"), [("a.las", 0), ("a.las", 1000), ("a.laz", 0)])
def test_a_header_that_counts_too_few_returns_is_damaged(tmp_path, name, count):
    path = write_tile(tmp_path / name, some_points(3000))
    overwrite(path, COUNT_AT, struct.pack("<Q", count))
    with pytest.raises(InputError, match="more bytes than"):
        read_tile(path)


def test_an_archive_that_was_unpacked_is_no_suspect(tmp_path):
    tile = write_tile(tmp_path / "a.laz", some_points())
    for name, member in (("download.zip", "laz/a.laz"), ("papers.zip", "report.pdf")):
        with zipfile.ZipFile(tmp_path / name, "w") as archive:
            archive.write(tile, member)
    for name in ("a.laz.gz", "b.laz.gz", "c.e57", "ortho.tif"):
        shutil.copy(tile, tmp_path / name)
    found = {one.reason: (one.names, one.is_suspect) for one in list_unused_tiles([str(tmp_path)], [str(tile)])}
    assert found == {
        Reason.COPY: (["a.laz.gz", "download.zip"], False),
        Reason.UNKNOWN: (["papers.zip"], False),
        Reason.ARCHIVE: (["b.laz.gz"], True),
        Reason.CLOUD_FORMAT: (["c.e57"], True),
        Reason.RASTER: (["ortho.tif"], False),
    }

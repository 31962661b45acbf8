"""Returns kept on disk by ground cell: those of the tiles, whatever the processes, thinned only where dense."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import laspy
import numpy as np
import pytest

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, ResourceError
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.lidar import decoding, kept_returns
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile, read_header, read_tile
from epitransfer.pipeline.score import lidar_store as module
from epitransfer.pipeline.score.lidar_store import LidarSurvey, ReturnStore, store_returns
from tests.support.files.lidar_files import in_turn

CENTRES = np.array([[0.0, 0.0, 40.0], [30.0, 10.0, 40.0]])
REACH_M = 60.0


def backwards(function: Callable[[Sequence[Any]], Any], items: Any, *, shard: int, label: str) -> Iterator[Any]:
    """As processes that finish in another order do: results come in order all the same."""
    del label
    listed = list(items)
    shards = [listed[i : i + shard] for i in range(0, len(listed), shard)]
    yield from reversed([function(one) for one in reversed(shards)])


def write(path: Path, points: np.ndarray, classes: np.ndarray | int = 1) -> Path:
    header = laspy.LasHeader(point_format=6, version="1.4")
    header.scales, header.offsets = np.full(3, 0.001), np.zeros(3)
    las = laspy.LasData(header)
    las.x, las.y, las.z = points.T
    las.classification = np.broadcast_to(np.asarray(classes, np.uint8), len(points))
    las.write(path)
    return path


def ground(count: int, seed: int, reach: float = 150.0) -> np.ndarray:
    rng = np.random.default_rng(seed)
    return np.column_stack([rng.uniform(-reach, reach, (count, 2)), rng.uniform(0.0, 5.0, count)]).round(3)


def tiles(folder: Path, *parts: np.ndarray) -> LidarSurvey:
    return LidarSurvey(tuple(read_tile(write(folder / f"{i}.laz", p), local=True) for i, p in enumerate(parts)))


def rows(points: np.ndarray) -> np.ndarray:
    return points[np.lexsort(points.T)]


def near(points: np.ndarray, centres: np.ndarray) -> np.ndarray:
    """Those within reach over the ground of any camera."""
    return points[np.min([np.hypot(*(points - centre)[:, :2].T) for centre in centres], axis=0) <= REACH_M]


def stored(folder: Path, local: LidarSurvey, spread: Callable[..., Iterator[Any]] = in_turn) -> ReturnStore:
    return store_returns(SimpleNamespace(map=spread), local, CENTRES, REACH_M, folder, focal_px=100.0)


@pytest.mark.parametrize("change", ["none", "other tile", "cut cache"])
def test_the_score_after_a_tie_decodes_only_what_has_changed(tmp_path, monkeypatch, change):
    decoded, take = [], decoding._take_fields
    monkeypatch.setattr(decoding, "_take_fields", lambda chunk: decoded.append(len(chunk)) or take(chunk))
    monkeypatch.setattr(module, "run_decoder", lambda function, item, _: function(item))
    monkeypatch.setattr(kept_returns, "_LEAST_FREE_BYTES", 0)
    work, points, cache = SimpleNamespace(map=in_turn), ground(3000, 1), tmp_path / "cache"
    survey = tiles(tmp_path, points)
    store_returns(work, survey, CENTRES[:1], 5.0, tmp_path / "tie", 100.0, kept=KeptReturns(cache, is_filled=True))
    if change == "other tile":
        survey = tiles(tmp_path, points := ground(3000, 2))
    elif change == "cut cache":
        (path,) = cache.rglob("*.npz")
        path.write_bytes(path.read_bytes()[:5000])
    store = store_returns(work, survey, CENTRES, REACH_M, tmp_path / "score", 100.0, kept=KeptReturns(cache))
    assert rows(store.near_cameras(CENTRES, REACH_M).round(3)) == pytest.approx(rows(near(points, CENTRES)))
    assert decoded == [3000] * (1 if change == "none" else 2)
    assert not list(cache.iterdir())


def test_sparse_returns_are_those_of_the_tiles(tmp_path: Path) -> None:
    parts = ground(6_000, 1), ground(4_000, 2)
    store = stored(tmp_path / "store", tiles(tmp_path, *parts))
    for some in (CENTRES, CENTRES[:1], CENTRES[1:]):
        found, expected = store.near_cameras(some, REACH_M), near(np.concatenate(parts), some)
        assert len(expected) > 500
        assert rows(found) == pytest.approx(rows(expected), abs=1e-4)


def test_neither_processes_nor_order_change_them(tmp_path: Path) -> None:
    local = tiles(tmp_path, ground(6_000, 1), ground(4_000, 2), ground(5_000, 3))
    one, other = stored(tmp_path / "a", local), stored(tmp_path / "b", local, backwards)
    assert np.array_equal(one.near_cameras(CENTRES, REACH_M), other.near_cameras(CENTRES, REACH_M))


@pytest.mark.slow
def test_dense_returns_are_thinned_to_some_that_are_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    dense = ground(400_000, 4, reach=40.0)
    local = tiles(tmp_path, dense)
    # Tiles in the run's own frame are sweeps and stay whole; a survey from the air is of another kind.
    assert len(stored(tmp_path / "whole", local).near_cameras(CENTRES, REACH_M)) == len(near(dense, CENTRES))
    monkeypatch.setattr(LidarSurvey, "from_above", property(lambda _: True))
    found = stored(tmp_path / "store", local).near_cameras(CENTRES, REACH_M)
    assert 0.002 * len(dense) < len(found) < 0.1 * len(dense)
    there = {tuple(point) for point in np.rint(dense * 1000).astype(int)}
    assert all(tuple(point) in there for point in np.rint(found[::500] * 1000).astype(int))


def test_memory_has_a_limit(tmp_path: Path) -> None:
    store = stored(tmp_path / "store", tiles(tmp_path, ground(20_000, 5, reach=60.0)))
    whole, some = store.near_cameras(CENTRES, REACH_M), store.near_cameras(CENTRES, REACH_M, most=2_000)
    assert len(some) <= 2_100 < len(whole)
    assert len(some) > 500


def test_noise_alone_is_told_with_its_classes(tmp_path: Path) -> None:
    points = ground(2_000, 6)
    path = write(tmp_path / "noise.laz", points, np.where(np.arange(2_000) < 1_500, 7, 18))
    with pytest.raises(EmptyResultError) as caught:
        stored(tmp_path / "store", LidarSurvey((read_tile(path, local=True),)))
    assert caught.value.code == "E-LIDAR-12"
    assert "of class 7" in str(caught.value)
    assert "of class 18" in str(caught.value)


def test_chosen_classes_are_used_and_those_of_a_publisher_are_named(tmp_path, monkeypatch):
    warnings = []
    monkeypatch.setattr(Work, "warn", lambda _, text: warnings.append(text))
    points, classes = ground(400, 0, 20.0), np.repeat([2, 6, 7, 65], 100)
    tile = read_tile(write(tmp_path / "a.laz", points, classes), local=True)

    def kept(*chosen):
        survey = LidarSurvey((replace(tile, classes=chosen),))
        store = store_returns(Work(), survey, CENTRES, REACH_M, tmp_path / str(chosen), 1000.0)
        return rows(store.near_cameras(CENTRES, REACH_M))

    assert kept(2, 7) == pytest.approx(rows(points[np.isin(classes, (2, 7))]), abs=1e-4)
    assert not warnings
    assert len(kept()) == 300
    assert "are used: 100 of class 65. " in warnings[0]
    assert warnings[0].endswith("refine.reference_classes to 2,6")
    assert kept(2, 6) == pytest.approx(rows(points[:200]), abs=1e-4)
    assert len(warnings) == 1
    with pytest.raises(EmptyResultError, match="chosen classes"):
        kept(9)


@pytest.mark.parametrize(("last", "said"), [(22, ""), (64, "note: LiDAR returns in the publisher")])
def test_standard_classes_and_a_few_others_give_no_warning(tmp_path, monkeypatch, capsys, last, said):
    monkeypatch.setattr(Work, "warn", lambda _, text: pytest.fail(text))
    classes = np.append(np.arange(399) % 23, last)
    stored(
        tmp_path / "store",
        LidarSurvey((read_tile(write(tmp_path / "a.laz", ground(400, 0, 20.0), classes), local=True),)),
    )
    printed = capsys.readouterr().err
    assert printed.startswith(said)
    assert bool(printed) == bool(said)
    assert "lidar_classes" not in printed


def test_any_other_class_counts(tmp_path: Path) -> None:
    points = ground(3_000, 7)
    path = write(tmp_path / "never_classified.laz", points, 0)
    assert (
        len(stored(tmp_path / "store", LidarSurvey((read_tile(path, local=True),))).near_cameras(CENTRES, REACH_M))
        > 400
    )


def test_the_tile_that_a_worker_died_of_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of the pieces that were begun and not finished, each is decoded alone until one of them does it again."""
    local = tiles(tmp_path, *(ground(100, seed) for seed in range(4)))
    tried = []

    def alone(_: object, items: Any, path: Path) -> None:
        tried.append(path.name)
        if path.name == "2.laz":
            raise InputError("E-LIDAR-13", "crashed", where=str(path))

    def dies(function: Callable[[Sequence[Any]], Any], items: Any, **_: object) -> Iterator[Any]:
        listed = list(items)
        yield function(listed[:1])
        for number in (1, 2):
            (tmp_path / "store" / f"{number:06d}.f4").touch()
        raise ResourceError("E-EXEC-01", "a worker process was killed")

    monkeypatch.setattr(module, "run_decoder_in_subprocess", alone)
    with pytest.raises(InputError, match=r"2\.laz"):
        stored(tmp_path / "store", local, dies)
    assert tried == ["1.laz", "2.laz"]


@pytest.mark.real
def test_a_copc_tile(shared: Path, tmp_path: Path) -> None:
    paths = sorted((shared / "data" / "lidar").rglob("*.copc.laz"))
    assert paths
    for number, path in enumerate(paths):
        header = read_header(path)
        # As if it lay in the run's own frame: what is compared is the reading.
        lower, upper = (tuple(float(x) for x in corner) for corner in (header.mins, header.maxs))
        tile = LidarTile(path, IdentityTransform().crs.to_wkt(), int(header.point_count), lower, upper)
        centre, reach = np.mean([lower, upper], axis=0)[None], (upper[0] - lower[0]) / 5.0
        local = LidarSurvey((tile,))
        store = store_returns(Work(), local, centre, reach, tmp_path / str(number), focal_px=1e6)
        found = store.near_cameras(centre, reach)
        las = laspy.read(path)
        whole = np.column_stack([las.x, las.y, las.z])[~np.isin(las.classification, (7, 18))]
        expected = whole[np.hypot(*(whole[:, :2] - centre[0, :2]).T) <= reach]
        assert len(expected) > 10
        assert len(expected) < header.point_count
        assert rows(found) == pytest.approx(rows(expected), abs=2e-3)

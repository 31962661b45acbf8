"""Two maps of the same hills, one shifted, with a new pile and a new pit."""

import json
import re
from dataclasses import replace
from pathlib import Path

import geopandas
import numpy as np
import pytest
import rasterio

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.measuring.changes import SurfaceChanges, compare_surfaces
from epitransfer.pipeline.products.measuring.flight_agreement import (
    StatedErrors,
    describe_limits,
    judge_agreement,
    stated_errors,
)
from epitransfer.pipeline.products.report import change_report
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.flights import epitransfer
from tests.support.scenes.changed_hills import MIDDLE, PILE, PIT, flown, hills


@pytest.fixture(scope="module")
def changes(tmp_path_factory: pytest.TempPathFactory) -> SurfaceChanges:
    folder = tmp_path_factory.mktemp("flights")
    return compare_surfaces(flown(folder / "a", 1), flown(folder / "b", 2, later=True))


@pytest.mark.costly
def test_the_shift_between_the_maps_is_no_change(changes: SurfaceChanges) -> None:
    np.testing.assert_allclose(changes.shift_m, (0.4, -0.3, 0.25), atol=0.08)
    rows, columns = np.indices(changes.change_m.shape)
    east = changes.west + (columns + 0.5) * changes.cell_m - MIDDLE[0]
    north = changes.north - (rows + 0.5) * changes.cell_m - MIDDLE[1]
    near = np.min([np.hypot(east - x, north - y) for x, y in (PILE, PIT)], axis=0) < 7.0
    changed = changes.labels > 0
    assert np.mean(changed[~near]) < 0.01
    assert changed[near].sum() > 30


@pytest.mark.costly
def test_volumes_of_changes(changes: SurfaceChanges) -> None:
    for sign, true in ((1, 100.0), (-1, 66.8)):
        volume, sigma = changes.volume((changes.labels > 0) & (sign * changes.change_m > 0.0))
        assert sign * volume == pytest.approx(true, rel=0.12)
        assert 0.2 < sigma < 15.0


_XY = np.random.default_rng(5).uniform(-50.0, 50.0, (2, 10_000, 2))
_STATED = StatedErrors(2.0, 1.5, 0.1)


def yard(folder: Path, flight: int, change=lambda xyz: xyz, shape_m=0.04) -> PointDataset:
    """Sparse points of gentle ground with three houses."""
    xy, count = _XY[flight], len(_XY[flight])
    z = 0.3 * hills(xy + MIDDLE) + np.random.default_rng(flight).normal(0.0, 0.03, count)
    for place, size in (((-20, 25), (7, 4)), ((22, 10), (4, 9)), ((-5, -22), (5, 5))):
        z += 4.0 * np.all(np.abs(xy - place) < size, axis=1)
    x, y, z = change(np.column_stack([xy, z])).T
    sigmas = {"sigma_local_m": np.full(count, 0.03, np.float32), "sigma_shape_m": np.full(count, shape_m, np.float32)}
    columns = {"x": x + MIDDLE[0], "y": y + MIDDLE[1], "z": z, "quality": np.ones(count, np.uint8)}
    write_points(folder / str(flight) / "points", synthetic_columns(count) | sigmas | columns)
    return PointDataset(folder / str(flight) / "points")


def flat_yard(folder: Path, flight: int, pile_east_m: float, *, has_house: bool) -> PointDataset:
    """A cone of 12 m radius and 5 m height. Each metre that it moves adds and removes its cross-section, 60 m²."""

    def level(xyz):
        x, y, _ = xyz.T
        z = np.maximum(5.0 - 5.0 / 12.0 * np.hypot(x - pile_east_m, y), 0.0)
        z += 4.0 * has_house * (np.abs(x + 30.0) < 7.0) * (np.abs(y - 35.0) < 4.0)
        return np.column_stack([x, y, z + np.random.default_rng(flight).normal(0.0, 0.03, len(z))])

    return yard(folder, flight, level)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("has_house", "shift_sigma_m", "is_told"), [(True, 2.0, True), (False, 0.05, True), (False, 2.0, False)]
)
def test_a_moved_pile_is_no_shift(tmp_path, has_house, shift_sigma_m, is_told):
    maps = (flat_yard(tmp_path, flight, 3.0 * flight, has_house=has_house) for flight in (0, 1))
    found = compare_surfaces(*maps, shift_sigma_m)
    for volume_m3, sigma_m3 in map(found.total, (1.0, -1.0)):
        assert abs(volume_m3 - 180.0) < 2.0 * sigma_m3
        assert (sigma_m3 < 40.0) == is_told
    assert any("moved itself" in note for note in describe_limits(found, is_dense=True)) != is_told


def raised(where, by_m: float):
    return lambda xyz: xyz + np.outer(where(*xyz.T[:2]), (0.0, 0.0, by_m))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shift_m", "cause"),
    [((4.3, -3.1, 2.0), None), ((17.0, 6.0, 0.0), "another CRS"), ((0.0, 0.0, 33.0), "another height datum")],
)
def test_sparse_houses_stay_and_a_large_shift_is_named(tmp_path: Path, shift_m, cause: str | None) -> None:
    slab = raised(lambda x, y: (np.abs(x) < 6.0) & (np.abs(y) < 6.0), 0.5)
    found = compare_surfaces(yard(tmp_path, 0), yard(tmp_path, 1, lambda xyz: slab(xyz) + shift_m))
    np.testing.assert_allclose(found.shift_m, shift_m, atol=0.3)
    (area,) = (area for area in found.areas if area.confirmed)
    assert abs(area.volume_m3 - 72.0) < 2.0 * area.sigma_m3 < 15.0
    judgement = judge_agreement(found, _STATED, None)
    assert judgement is None if cause is None else (judgement.verdict, cause in judgement.describe()) == ("check", True)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("change", "verdict", "words"),
    [
        (lambda xyz: xyz * (1.0, 1.0, 1.0 / 0.3048), "unusable", "feet and metres"),
        (lambda xyz: xyz[:, [1, 0, 2]], "unusable", "another place"),
        (raised(lambda x, _: np.abs(np.abs(x) - 20.0) < 8.0, 1.0), "check", "% of the ground changed"),
    ],
)
def test_ground_that_does_not_fit_is_named(tmp_path: Path, change, verdict: str, words: str) -> None:
    judgement = judge_agreement(compare_surfaces(yard(tmp_path, 0), yard(tmp_path, 1, change)), _STATED, None)
    assert (judgement.verdict, words in judgement.describe()) == (verdict, True)


@pytest.mark.costly
@pytest.mark.parametrize("is_loose", [False, True])
def test_a_loose_part_of_a_map_is_no_change(tmp_path: Path, *, is_loose: bool) -> None:
    corner = np.all(_XY[1] > 30.0, axis=1)
    second = yard(tmp_path, 1, raised(lambda *_: corner, 2.0), np.where(corner & is_loose, 3.0, 0.04))
    found = compare_surfaces(yard(tmp_path, 0), second)
    assert sum(area.volume_m3 for area in found.areas) == pytest.approx(0.0 if is_loose else 800.0, abs=80.0)


@pytest.mark.costly
def test_wide_slopes_show_a_shift_of_several_cells(tmp_path: Path) -> None:
    def flight(number: int, shift_m: tuple[float, ...]) -> PointDataset:
        noise = np.random.default_rng(number).normal(0.0, 0.03, len(_XY[0]))
        return yard(tmp_path, number, lambda p: np.column_stack([p[:, :2], hills(p[:, :2] + MIDDLE) + noise]) + shift_m)

    found = compare_surfaces(flight(0, (0.0, 0.0, 0.0)), flight(1, (5.0, -4.0, 0.0)))
    np.testing.assert_allclose(found.shift_m, (5.0, -4.0, 0.0), atol=0.15)
    assert not any(area.confirmed for area in found.areas)


def test_a_palm_that_both_flights_show_is_no_confirmed_change() -> None:
    flat_m, change_m = np.zeros((2, 30, 30))
    change_m[10, 10:12] = 6.0
    bare = SurfaceChanges(0.0, 0.0, 2.0, flat_m, change_m, flat_m + 0.1, (0.0, 0.0, 0.0))
    assert [found.areas[0].confirmed for found in (bare, replace(bare, range_m=9.0))] == [True, False]


def test_a_change_at_a_gap_is_unconfirmed() -> None:
    change_m = np.random.default_rng(0).normal(0.0, 0.02, (40, 40))
    change_m[10:14, 10:14] += 1.0
    change_m[30, 10:14] += 5.0
    change_m[31:35, 8:16] = np.nan
    found = SurfaceChanges(0.0, 0.0, 1.0, np.zeros((40, 40)), change_m, np.full((40, 40), 0.02), (0.0, 0.0, 0.0))
    assert [(round(area.volume_m3), area.confirmed) for area in found.areas] == [(20, False), (16, True)]
    assert found.volume(found.labels > 0) == pytest.approx((36.0, 20.0), abs=0.5)
    assert re.search("Gaps of 32 m².*Unconfirmed: 1 ", " ".join(describe_limits(found, is_dense=False)))


def test_the_stated_errors_of_both_runs_add() -> None:
    def run(datum: str) -> RunFacts:
        accuracy = {"within_m": 0.3, "shared_m": 2.0, "horizontal_m": 1.5, "worst_share": 0.0}
        return RunFacts.from_records(
            {"ingest": {"facts": {"height_datum": datum}}, "fuse": {"facts": {"accuracy": accuracy}}}
        )

    stated = stated_errors(run("egm96"), run("ellipsoidal"))
    assert (stated.horizontal_m, stated.shared_m**2, stated.datums.free) == (
        pytest.approx(1.5),
        pytest.approx(8),
        set(),
    )
    assert stated_errors(run("takeoff"), run("takeoff")).datums.free == {"height datum"}


@pytest.mark.slow
def test_the_command_says_that_the_flights_disagree(tmp_path: Path) -> None:
    yard(tmp_path, 0)
    yard(tmp_path, 1, lambda xyz: xyz[:, [1, 0, 2]])
    done = epitransfer("compare", tmp_path / "0", tmp_path / "1", "--out", tmp_path / "out")
    assert json.loads((tmp_path / "out" / "changes.json").read_text())["verdict"] == "unusable"
    for text in (done.stderr, (tmp_path / "out" / "report.html").read_text("utf-8")):
        assert "Flights disagree: after the shift" in text
        assert "The points are sparse" in text
    page = (tmp_path / "out" / "index.html").read_text("utf-8")
    assert ("Flights disagree: after the shift" in page, "±" in page) == (True, False)


@pytest.mark.costly
def test_maps_of_other_places_are_refused(tmp_path: Path) -> None:
    with pytest.raises(EmptyResultError, match="E-COMPARE-01"):
        compare_surfaces(flown(tmp_path / "a", 1), flown(tmp_path / "b", 2, east_m=500.0))


@pytest.mark.slow
def test_the_command(tmp_path: Path) -> None:
    flown(tmp_path / "a", 1)
    flown(tmp_path / "b", 2, later=True)
    done = epitransfer("compare", tmp_path / "a", tmp_path / "b", "--out", tmp_path / "out", "--json")
    assert done.returncode == 0, done.stderr
    told = json.loads(done.stdout)
    assert told == json.loads((tmp_path / "out" / "changes.json").read_text())
    assert told["added_m3"] > told["removed_m3"] > 50.0
    with rasterio.open(tmp_path / "out" / "changes.tif") as file:
        assert file.descriptions == ("change", "sigma_change", "significance")
    points = geopandas.read_parquet(tmp_path / "out" / "points.parquet")
    still = points[~points.changed]
    assert 0.5 < np.mean(np.abs(still.change_m) < still.sigma_change_m) < 0.9
    on_pile = np.hypot(points.x - MIDDLE[0] - PILE[0], points.y - MIDDLE[1] - PILE[1]) < 2.0
    assert points.changed[on_pile].all()
    assert points.change_m[on_pile].mean() == pytest.approx(3.82 * (1.0 - 2.0 / 3.0 * 2.0 / 5.0), rel=0.1)
    page = (tmp_path / "out" / "report.html").read_text(encoding="utf-8")
    assert told["summary"] in page
    assert len(told["areas"]) >= 2
    again = epitransfer("compare", tmp_path / "a", tmp_path / "b", "--out", tmp_path / "out")
    assert (again.returncode, "E-COMPARE-02" in again.stderr) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize("exists", [False, True])
def test_the_same_command_works_after_ctrl_c(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, exists: bool) -> None:
    def interrupt(*_: object) -> str:
        raise KeyboardInterrupt

    flown(tmp_path / "a", 1)
    flown(tmp_path / "b", 2, later=True)
    out = tmp_path / "out"
    if exists:
        # A killed command has left this.
        (out / ".epitransfer-1").mkdir(parents=True)
        monkeypatch.chdir(out)
    words = "compare", tmp_path / "a", tmp_path / "b", "--out", "." if exists else out
    before = sorted(tmp_path.rglob("*"))
    with monkeypatch.context() as patch:
        patch.setattr(change_report, "render_change_report", interrupt)
        assert epitransfer(*words).returncode == 130
    assert sorted(tmp_path.rglob("*")) == before
    assert epitransfer(*words).returncode == 0
    names = {"changes.json", "changes.tif", "points.parquet", "report.html", "index.html", "files"}
    assert {path.name for path in out.glob("[!.]*")} == names
    assert out.stat().st_mode == (tmp_path / "a").stat().st_mode

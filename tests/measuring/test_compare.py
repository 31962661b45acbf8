"""Two maps of the same hills, one shifted, with a new pile and a new pit."""

import json
from pathlib import Path

import geopandas
import numpy as np
import pytest
import rasterio

from pipeline.engine.errors import EmptyResultError
from pipeline.measuring.changes import SurfaceChanges, compare_surfaces
from pipeline.report import change_report
from tests.support.flights import epitransfer
from tests.support.scenes.changed_hills import MIDDLE, PILE, PIT, flown


@pytest.fixture(scope="module")
def changes(tmp_path_factory: pytest.TempPathFactory) -> SurfaceChanges:
    folder = tmp_path_factory.mktemp("flights")
    return compare_surfaces(flown(folder / "a", 1), flown(folder / "b", 2, later=True))


def test_the_shift_between_the_maps_is_no_change(changes: SurfaceChanges) -> None:
    np.testing.assert_allclose(changes.shift_m, (0.4, -0.3, 0.25), atol=0.08)
    rows, columns = np.indices(changes.change_m.shape)
    east = changes.west + (columns + 0.5) * changes.cell_m - MIDDLE[0]
    north = changes.north - (rows + 0.5) * changes.cell_m - MIDDLE[1]
    near = np.min([np.hypot(east - x, north - y) for x, y in (PILE, PIT)], axis=0) < 7.0
    changed = changes.labels > 0
    assert np.mean(changed[~near]) < 0.01
    assert changed[near].sum() > 30


def test_volumes_of_changes(changes: SurfaceChanges) -> None:
    for sign, true in ((1, 100.0), (-1, 66.8)):
        volume, sigma = changes.volume((changes.labels > 0) & (sign * changes.change_m > 0.0))
        assert sign * volume == pytest.approx(true, rel=0.12)
        assert 0.2 < sigma < 15.0


def test_maps_of_other_places_are_refused(tmp_path: Path) -> None:
    with pytest.raises(EmptyResultError, match="E-COMPARE-01"):
        compare_surfaces(flown(tmp_path / "a", 1), flown(tmp_path / "b", 2, east_m=500.0))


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
    assert {path.name for path in out.glob("[!.]*")} == {"changes.json", "changes.tif", "points.parquet", "report.html"}
    assert out.stat().st_mode == (tmp_path / "a").stat().st_mode

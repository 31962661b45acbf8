"""No command combines results that do not belong together, and settings are checked before the long stages."""

import json
import shlex
import shutil
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
import shapely

import epitransfer as package
from epitransfer.pipeline.products.stereo import dense_photos
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import copied, epitransfer, outputs
from tests.support.scenes.volume_scenes import areas

pytestmark = pytest.mark.slow


@pytest.fixture
def run(small_run: Path, tmp_path: Path) -> Path:
    return copied(small_run, tmp_path / "run")


def follow_hint(stderr: str) -> None:
    done = epitransfer(*shlex.split(stderr.rpartition(" epitransfer ")[2].splitlines()[0]))
    assert done.returncode == 0, done.stderr


@pytest.mark.filterwarnings("ignore::epitransfer.StaleResultWarning")
def test_nothing_uses_old_results_with_new_frames(run: Path, small_run: Path, small_flight: Path, tmp_path) -> None:
    photos = shutil.copytree(small_flight / "photos", tmp_path / "photos")
    max(photos.iterdir()).unlink()
    points = package.open_run(run).points()
    ring = shapely.Point(*(np.median(points[axis]) for axis in "xy")).buffer(8.0).exterior.coords
    area = areas(tmp_path / "a.geojson", list(ring))
    assert epitransfer("ingest", run, "--photos", photos).returncode == 0
    before = outputs(run)
    for words in (
        *(("export", run, "--to", tmp_path / f"a.{kind}") for kind in ("laz", "tif", "colmap", "yaml")),
        ("volume", run, "--area", area),
        ("compare", small_run, run, "--out", tmp_path / "changes"),
        *((stage, run) for stage in ("match", "refine", "depth", "dense", "score", "sensitivity", "fuse")),
    ):
        done = epitransfer(*words)
        assert (done.returncode, "E-RUN-18" in done.stderr) == (
            9 if words[0] in ("export", "volume", "compare") else 2,
            True,
        ), (
            words,
            done.stderr,
        )
    with pytest.raises(package.UsageError, match="E-RUN-18"):
        package.open_run(run).volumes(area)
    with pytest.raises(package.OutOfDateError, match="E-RUN-18"):
        package.open_run(run).points()
    assert package.open_run(run).table("points") == points
    assert (package.open_run(run).verdict, package.open_run(run).accuracy) == (None, "")
    assert outputs(run) == before
    assert epitransfer("report", run).returncode == 0
    page = (run / "report/index.html").read_text("utf-8")
    assert 'id="verdict"' not in page
    assert f"{len(points):,}" not in page
    follow_hint(done.stderr)
    assert epitransfer("volume", run, "--area", area).returncode == 0


@pytest.mark.parametrize(
    ("stage", "setting"),
    [
        ("dense", "ingest.crs=EPSG:32618"),
        ("fuse", "ingest.geoid=-30"),
        ("score", "depth.max_range_m=70"),
        ("refine", "ingest.geoid=-30"),
    ],
)
def test_a_stage_does_not_use_other_settings_than_its_inputs(run: Path, stage: str, setting: str) -> None:
    done = epitransfer(stage, run, "--set", setting)
    assert done.returncode == 2
    assert "E-RUN-18" in done.stderr
    assert setting.partition("=")[0] in done.stderr


def test_a_stage_runs_on_stale_inputs_but_their_map_stays_inside(run: Path, tmp_path: Path) -> None:
    for words, code in ((("depth", "--set", "match.spacing_px=30"), 0), (("export", "--to", tmp_path / "a.ply"), 9)):
        done = epitransfer(words[0], run, *words[1:])
        assert (done.returncode, "out of date" in done.stderr) == (code, True), done.stderr


def test_score_and_report_leave_out_outdated_results(run: Path) -> None:
    assert epitransfer("depth", run, "--set", "depth.max_range_m=55").returncode == 0
    assert "the results of score are out of date and not used" in epitransfer("report", run).stderr
    assert "mean relative depth error" not in (run / "report" / "index.html").read_text(encoding="utf-8")
    assert "the results of fuse are out of date and not used" in epitransfer("score", run).stderr
    assert not json.loads((run / "scores" / "metrics.json").read_text()).get("cloud")
    assert epitransfer("run", "--out", run).returncode == 0
    assert json.loads((run / "scores" / "metrics.json").read_text())["cloud"]


def test_a_tile_of_another_run_is_not_exported(run: Path, tmp_path: Path) -> None:
    tile = min((run / "points").iterdir())
    table = pq.read_table(tile, arrow_extensions_enabled=False)
    pq.write_table(table.set_column(table.schema.get_field_index("z"), table.field("z"), pc.add(table["z"], 1.0)), tile)
    done = epitransfer("export", run, "--to", tmp_path / "a.ply")
    assert (done.returncode, "E-RUN-14" in done.stderr) == (3, True)
    follow_hint(done.stderr)
    assert epitransfer("export", run, "--to", tmp_path / "a.ply").returncode == 0


@pytest.mark.parametrize(
    ("files", "code"),
    [
        ('{to="a.laz", crs="EPSG:99999"}', "E-CRS-01"),
        ('{to="a.laz", crs="EPSG:27700"}', "E-CRS"),
        ('{to="a.laz", crs="EPSG:4326"}', "E-CRS"),
        ('{to="a.csv"}, {to="a.dxf", crs="EPSG:32618"}', "E-EXPORT-14"),
        ('{to="a.sigma.tif"}, {to="a.tif", product="orthophoto"}', "E-EXPORT-14"),
        ('{to="lens.yaml"}', "refine.mode=flight"),
        ('{to="HERE/w.toml/a.laz"}', "E-EXPORT-02"),
    ],
)
def test_exports_are_checked_before_the_long_stages(small_flight: Path, tmp_path: Path, files: str, code: str) -> None:
    (tmp_path / "w.toml").write_text("")
    files = files.replace("HERE", str(tmp_path))
    words = "run", small_flight / "workflow.toml", "--out", tmp_path / "run", "--set", f"export.files=[{files}]"
    assert code in epitransfer(*words, "--set", "refine.mode=pair").stderr
    assert not RunFolder(tmp_path / "run").stage_record("pair")


def test_dense_names_the_setting_that_saves_memory(run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dense_photos, "search_depths", lambda *_: np.empty(1 << 60, np.uint8))
    done = epitransfer("dense", run, "--set", "dense.max_image_px=20000")
    assert done.returncode == 6
    assert "--set dense.max_image_px=240" in done.stderr

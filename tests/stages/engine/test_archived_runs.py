"""Run folders of released versions. Those in `data/` were written by the commits they are named after.

Their paths were replaced with a text editor. The scored runs have also lost their hidden folders and their report.
That of 4443c45 has only its manifest and the outputs of ingest.
"""

from __future__ import annotations

import json
import shlex
import shutil
import tarfile
from dataclasses import replace
from pathlib import Path

import laspy
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer import open_run
from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.earlier_tables import upgrade_table
from epitransfer.pipeline.core.files.tables import open_dataset, read_table
from epitransfer.schemas import TABLES, SchemaError
from epitransfer.schemas.columns import float64
from epitransfer.stages.commands.app import run as command_line
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import stage_state
from epitransfer.stages.engine.workflow import resolve_settings
from tests.support.flights import change_manifest, copied, tree

pytestmark = pytest.mark.landing

POINTS = {"054fd56": 3507, "4958b4a": 2149}
Capture = pytest.CaptureFixture[str]
both_formats = pytest.mark.parametrize("name", POINTS)


@pytest.fixture(autouse=True)
def _archives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("run_folders", "scored_runs", "ingested_run"):
        with tarfile.open(Path(__file__).parents[2] / f"data/{name}.tar.gz") as archive:
            # Python has the filter from 3.11.4 on; Debian 12 has 3.11.2.
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(tmp_path)  # noqa: S202 - our own archives
    monkeypatch.chdir(tmp_path)


def say(capsys: Capture, command: str, code: int = 0) -> tuple[str, str]:
    found = command_line(shlex.split(command))
    out, err = capsys.readouterr()
    assert found == code, err
    return out, err


def stored_points(run: str) -> pa.Table:
    files = sorted(Path(run, "points").glob("t_*.parquet"))
    return pa.concat_tables(pq.ParquetFile(file, arrow_extensions_enabled=False).read() for file in files)


@pytest.mark.slow
@both_formats
def test_reading_gives_the_stored_results_and_changes_nothing(name: str, capsys: Capture) -> None:
    Path(name, "points/._t_0_0.parquet").write_text("from macOS")
    before = tree(Path(name))
    status = json.loads(say(capsys, f"status {name} --json")[0])
    assert status["format"] == 1 + list(POINTS).index(name)
    assert status["stages"]["ingest"]["summary"].startswith("4 of 4 photos")
    for kind in ("csv", "laz", "tif", "colmap"):
        assert "out of date" not in say(capsys, f"export {name} --to out.{kind}")[1]
    heights = stored_points(name)["z"].to_numpy()
    assert len(heights) == POINTS[name]
    np.testing.assert_allclose(np.sort(np.array(laspy.read("out.laz").z)), np.sort(heights), atol=1e-3)
    # Bare ground.
    ring = (np.array([[0, 0], [10, 0], [10, 10], [0, 10], [0, 0]]) + np.array([738690, 4153805])).tolist()
    feature = {"type": "Feature", "properties": {}, "geometry": {"type": "Polygon", "coordinates": [ring]}}
    crs = {"type": "name", "properties": {"name": "EPSG:32617"}}
    Path("a.geojson").write_text(json.dumps({"type": "FeatureCollection", "crs": crs, "features": [feature]}))
    (area,) = json.loads(say(capsys, f"volume {name} --area a.geojson --json")[0])["areas"]
    assert abs(area["volume_m3"]) < 2.0 * area["sigma_m3"] < 5.0
    # Only the list of the exported files is new.
    after = {file: data for file, data in tree(Path(name)).items() if not file.startswith(".epitransfer/exports.")}
    assert after == before | {".epitransfer": None}


@pytest.mark.slow
@pytest.mark.parametrize("name", [*POINTS, *(f"{name}-scored" for name in POINTS)])
def test_the_report_leaves_the_results(name: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    # As if a later fuse wrote one more table for the report.
    monkeypatch.setitem(TABLES, "later", TABLES["clocks"])
    monkeypatch.setitem(STAGES, "fuse", replace(STAGES["fuse"], outputs=(*STAGES["fuse"].outputs, "later")))
    monkeypatch.setitem(STAGES, "report", replace(STAGES["report"], inputs=(*STAGES["report"].inputs, "later")))
    Path(name, "points/.DS_Store").write_text("from macOS")
    Path(name, "report").mkdir()
    Path(name, "report/index.html").write_text("with photos")
    before = tree(Path(name))
    say(capsys, f"report {name} --jobs 1")
    after = tree(Path(name))
    changed = {file for file, data in before.items() if after[file] != data and not file.startswith(".epi")}
    assert changed == {"manifest.json", "report/index.html"}
    assert after["report/with_photos.html"] == b"with photos"
    page = Path(name, "report/index.html").read_text(encoding="utf-8")
    assert f"<dt>Points</dt><dd>{stored_points(name).num_rows:,}, " in page
    assert ("mean relative depth error" in page) == name.endswith("scored")
    assert ("lacked the errors of the lens" in page) == name.startswith("054fd56")
    manifest = json.loads(after["manifest.json"])
    assert manifest["stages"].keys() >= json.loads(before["manifest.json"])["stages"].keys()
    assert (manifest["schema"], manifest["versions"]["numpy"]) == (2, np.__version__)


@pytest.mark.slow
@both_formats
def test_run_loses_nothing_without_the_photos_and_its_hint_works(name: str, capsys: Capture) -> None:
    before = tree(Path(name))
    Path("empty").mkdir()
    for more in ("--photos nowhere", "--photos empty", "--from depth", "--from match", ""):
        _, err = say(capsys, f"run --out {name} --jobs 1 {more}", 3)
        assert tree(Path(name)) == before
    say(capsys, f"run --out {name} --jobs 1 --to fuse --set match.spacing_px=40 {err.partition('add:')[2]}")
    fused = json.loads(say(capsys, f"status {name} --json")[0])["stages"]["fuse"]
    assert fused["status"] == "fresh"
    assert fused["summary"].startswith(f"{stored_points(name).num_rows} points")
    assert "NAVD88" in fused["summary"]
    assert not Path(name, "saved").exists()
    assert not Path(name, "points/item.json").exists()
    Path("photos").rename("elsewhere")
    assert "out of date" not in say(capsys, f"export {name} --to out.csv")[1]


def test_photos_of_another_flight_are_not_suggested(capsys: Capture) -> None:
    shutil.copy("photos/DJI_0018.JPG", "photos/DJI_0017.JPG")
    assert "ingest.photos=PATH" in say(capsys, "run --out 054fd56", 3)[1]


def test_todays_fuse_gives_the_stored_points_from_earlier_tables(capsys: Capture, tmp_path: Path) -> None:
    run = copied(Path("054fd56-scored"), Path("run"))
    (run / "manifest.json").write_text(
        (run / "manifest.json").read_text().replace("/flights/site", tmp_path.as_posix())
    )
    # Now the old tiles cannot be told from the user's files. They must not stay among the new ones.
    (run / "points/mine.json").write_text("{}")
    say(capsys, "fuse run --jobs 1")
    old, new = stored_points("054fd56-scored"), stored_points("run")
    assert len(new) == pytest.approx(len(old), rel=0.1)
    assert np.median(new["z"]) == pytest.approx(np.median(old["z"]), abs=0.1)
    assert stored_points("run/saved") == old
    assert "E-RUN-17" in say(capsys, "match run --jobs 1", 2)[1]


def test_an_interrupted_migration_leaves_the_old_format(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    run, command = Path("054fd56"), "configure 054fd56 --workflow 054fd56/workflow.toml"
    before, records = tree(run), RunFolder(run).manifest["stages"]
    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", interrupt)
        say(capsys, command, 130)
    assert {file: data for file, data in tree(run).items() if not file.startswith(".epitransfer")} == before
    say(capsys, command)
    assert (RunFolder(run).manifest["schema"], RunFolder(run).manifest["stages"]) == (2, records)


def test_settings_of_format_1_survive_the_loss_of_its_workflow_file() -> None:
    Path("054fd56/workflow.toml").unlink()
    assert RunFolder(Path("054fd56")).workflow["ingest"] == RunFolder(Path("4958b4a")).workflow["ingest"]


def test_a_changed_origin_is_damage_and_no_replaced_path() -> None:
    path = Path("4958b4a/manifest.json")
    path.write_text(path.read_text().replace("37.50007", "37.60007"))
    assert RunFolder(path.parent).stage_record("ingest") is None


def test_a_later_format_is_named_and_not_touched(capsys: Capture) -> None:
    change_manifest(Path("4958b4a"), lambda manifest: manifest.update(schema=99))
    before = tree(Path("4958b4a"))
    assert "later version" in say(capsys, "run --photos photos --out 4958b4a", 3)[1]
    assert tree(Path("4958b4a")) == before


def test_a_new_nullable_column_is_null_in_earlier_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    today, path = TABLES["depths"], Path("054fd56/depths")
    for nullable in (False, True):
        columns = (float64("new_m", "m", "New.", nullable=nullable), *today.columns)
        monkeypatch.setitem(TABLES, "depths", replace(today, version=today.version + 1, columns=columns))
        if not nullable:
            with pytest.raises(SchemaError, match="new_m"):
                upgrade_table(pq.read_table(path), "depths")
    assert read_table(path, "depths")["new_m"].null_count == 22410
    assert open_dataset(path).to_table(["new_m"])["new_m"].null_count == 22410


@pytest.mark.parametrize(
    ("stored", "logged", "is_replaced"),
    [
        ("exif position, xmp gimbal", "exif position, xmp gimbal", False),
        ("exif position, yaw from matches between photos", "exif position", False),
        ("a.BIN, position from matches between photos, attitude from matches between photos", "a.BIN", True),
        ("position from matches between photos", "", True),
    ],
)
def test_earlier_frames_tell_what_the_photos_replaced(stored: str, logged: str, is_replaced: bool) -> None:
    table = pq.read_table("4958b4a/frames.parquet")
    column = table.schema.get_field_index("pose_source")
    table = table.set_column(column, table.schema.field(column), [[stored] * len(table)])
    row = upgrade_table(table, "frames").to_pylist()[0]
    assert (row["logged_source"], row["position_replaced"], row["sortie"]) == (logged, is_replaced, None)


def test_the_local_error_of_earlier_points_is_their_noise_and_not_the_slope() -> None:
    table = stored_points("054fd56")
    z = 0.5 * table["x"].to_numpy() + np.random.default_rng(0).normal(0.0, 0.05, len(table))
    table = table.set_column(table.schema.get_field_index("z"), table.schema.field("z"), [z])
    sigma = upgrade_table(table, "points")["sigma_local_m"].to_numpy()
    assert np.sqrt(np.mean(sigma**2)) == pytest.approx(0.05, rel=0.05)


@pytest.mark.parametrize("matcher", ["xfeat-star", "xfeat-lighterglue"])
def test_earlier_keys_and_values_lead_to_their_successors(matcher: str, capsys: Capture) -> None:
    Path("old.toml").write_text(
        f"[ingest]\nphotos = 'photos'\n[match]\nmatcher = '{matcher}'\nratio = 0.8\n"
        "weights = ['xfeat.pt', 'xfeat-lighterglue.pt']\n[score]\ndense_points = 500\n"
    )
    _, err = say(capsys, "configure new --workflow old.toml --set refine.calibrate=true")
    assert all(word in err for word in (matcher, "match.ratio", "refine.calibrate", "score.dense_points"))
    assert RunFolder(Path("new")).workflow["match"] == {
        "matcher": "xfeat",
        "weights": [str(Path("xfeat.pt").resolve())],
    }


@both_formats
@pytest.mark.filterwarnings("ignore::epitransfer.StaleResultWarning")
def test_earlier_runs_have_the_tables_of_the_paper(name: str) -> None:
    run = open_run(f"{name}-scored")
    stored = json.loads((run.folder / "scores/metrics.json").read_bytes())["methods"]["dlt"]["common"]
    assert any(row.items() >= stored.items() for row in run.table("common_scores").to_pylist())
    curves = json.loads((run.folder / "sensitivity/sensitivity.json").read_bytes())["curves"]
    assert run.table("sensitivity")["abs_rel"].to_pylist() == [row["abs_rel"] for row in curves]
    with pytest.raises(InputError, match="the result of sensitivity is missing"):
        open_run(name).table("sensitivity")


def test_schema_curves_describes_the_earlier_table(capsys: Capture) -> None:
    columns = json.loads(say(capsys, "schema curves --json")[0])["curves"]["columns"]
    assert [one["name"] for one in columns] == pq.read_schema("054fd56-scored/sensitivity/curves.parquet").names


@pytest.mark.parametrize(
    ("crs", "geoid", "reason"),
    [("auto", -33.0, ""), ("EPSG:2284", -33.0, ""), ("auto", -30.0, "changed: ingest.geoid")],
)
def test_ingest_with_the_crs_in_its_key_stays_fresh(crs: str, geoid: float, reason: str, tmp_path: Path) -> None:
    manifest = Path("4443c45/manifest.json")
    manifest.write_text(manifest.read_text().replace("/flights/site", tmp_path.as_posix()))
    folder = RunFolder(manifest.parent)
    record = folder.stage_record("ingest")
    assert record["parts"]["ingest.crs"] == "auto"
    given = {"crs": crs, "geoid": geoid, "up_axis": "z", "frame_spacing_m": 1.0}  # with the defaults of that version
    settings = resolve_settings([("run folder", folder.workflow), ("test", {"ingest": given})])
    state = stage_state(replace(STAGES["ingest"], version=record["version"]), folder, settings)
    assert (state.status, state.reason) == ("stale" if reason else "fresh", reason)

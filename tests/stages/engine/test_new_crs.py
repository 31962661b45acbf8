"""A new `ingest.crs` repeats only the stages that use it."""

import json
from pathlib import Path

import pytest

from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import copied, epitransfer, outputs

pytestmark = pytest.mark.slow
CRS = "EPSG:26917+5703"


def test_a_new_crs_repeats_fuse_and_not_the_orientation(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    before = RunFolder(run).manifest["stages"]
    assert epitransfer("run", "--out", run, "--to", "depth", "--set", f"ingest.crs={CRS}", "--jobs", 1).returncode == 0
    assert RunFolder(run).manifest["stages"] == before
    states = json.loads(epitransfer("status", run, "--json").stdout)["stages"]
    assert [states[name]["because"] for name in ("fuse", "score")] == ["changed: ingest.crs"] * 2
    for stage in ("fuse", "report"):
        assert epitransfer(stage, run, "--jobs", 1).returncode == 0
    assert RunFolder(run).facts.fuse.crs.startswith("NAD83 / UTM zone 17N")
    page = (run / "report/index.html").read_text(encoding="utf-8")
    assert CRS in page
    assert before["ingest"]["config"]["crs"]["value"] not in page


def test_a_wrong_crs_is_refused_before_any_stage_runs(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    before = outputs(run)
    done = epitransfer("run", "--out", run, "--set", "ingest.crs=EPSG:0", "--set", "match.spacing_px=40", "--jobs", 1)
    assert done.returncode == 2
    assert "E-CRS" in done.stderr
    assert outputs(run) == before

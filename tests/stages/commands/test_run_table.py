"""The table `scores`, runs side by side, and the recipe that tries several settings."""

import json
import os
import shutil
import subprocess

import pyarrow.parquet as pq
import pytest

import epitransfer as library
from epitransfer.pipeline.quality.score_bases import tabulate_scores
from tests.support.flights import copied, epitransfer


def read_metrics(run):
    return json.loads((run / "scores/metrics.json").read_text("utf-8"))


def test_the_table_has_each_basis_of_the_metrics(small_run):
    metrics = read_metrics(small_run)
    parts = {"delivered": metrics["without_control"], "registered": metrics["registered"], "control": metrics}
    rows = library.open_run(small_run).table("scores").to_pylist()
    assert rows == pq.read_table(small_run / "scores/scores.parquet").to_pylist()
    assert len(rows) == 3 * len(metrics["methods"])
    for row in rows:
        entry = parts[row.pop("basis")]["methods"][row.pop("method")]
        assert row == {"kept_share": entry["kept_share"], **entry["all"]}


def test_the_common_table_has_the_pixels_that_all_methods_keep(small_run):
    table = library.open_run(small_run).table("common_scores")
    assert table == pq.read_table(small_run / "scores/common_scores.parquet")
    assert table.column_names == pq.read_schema(small_run / "scores/scores.parquet").names
    pixels = pq.read_table(small_run / "scores/pixels.parquet").to_pandas()
    is_common = pixels.groupby(["pair_id", "u", "v"]).kept.transform("all")
    rows = {row["method"]: row for row in table.to_pylist() if row["basis"] == "control"}
    assert len(rows) > 1
    for method, common in pixels[is_common].groupby("method"):
        assert rows[method]["n"] == len(common)
        assert rows[method]["kept_share"] == pytest.approx(is_common.mean())
        assert rows[method]["abs_rel"] == pytest.approx((common.depth_m / common.reference_m - 1.0).abs().mean())


def test_a_shift_that_was_found_counts_as_registered(small_run):
    metrics = read_metrics(small_run) | {"control_points": None, "registered": None}
    assert set(tabulate_scores(metrics)["basis"].to_pylist()) == {"delivered", "registered"}


@pytest.mark.costly
def test_a_run_that_has_stopped_shows_none_of_its_earlier_results(small_run, tmp_path):
    other = copied(small_run, tmp_path / "other")
    assert epitransfer("pair", other, "--set", "pair.baseline_m=[200,300]").returncode == 5
    good, failed = json.loads(epitransfer("status", small_run, other, "--json").stdout)["runs"]
    assert [good["settings"], failed["settings"]] == [{"pair.baseline_m": [3, 16]}, {"pair.baseline_m": [200, 300]}]
    assert good["pairs"] == sum(pq.read_table(small_run / "pairs.parquet")["selected"].to_pylist())
    assert good["points"] == pq.read_table(small_run / "points").num_rows
    assert (failed["state"], failed["points"], failed["verdict"], failed["scores"]) == ("pair failed", None, None, [])
    assert epitransfer("status", small_run, other, "--check").returncode == 2


@pytest.mark.slow
@pytest.mark.real
def test_three_baselines_give_one_table(shared, commands, tmp_path):
    flight = shutil.copytree(shared / "cases/flights/ardupilot_forward", tmp_path / "flight")
    flight.chmod(0o755)
    (flight / "flight.toml").write_text(
        '[ingest]\nphotos = "photos"\nlogs = "flight.BIN"\ncamera = "camera.yaml"\nmount.pitch_deg = -20\n'
        '[pair]\n[match]\n[refine]\n[depth]\nmethods = ["epitransfer", "dlt"]\n[fuse]\n[score]\nlidar = "lidar.laz"\n'
    )
    assert epitransfer("init", flight, "--recipe", "trials").stdout.endswith(" -f trials.mk\n")
    recipe = ["make", "-f", "trials.mk", "VALUES=[3,6] [8,16] [18,30]", "OPTIONS=--jobs 1"]
    variables = os.environ | {"PATH": f"{commands}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(recipe, cwd=flight, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("ingest      up to date") == 2
    for method in ("epitransfer", "dlt"):
        line = next(line for line in done.stdout.splitlines() if f"AbsRel registered, {method} " in line)
        runs = (read_metrics(flight / "trials" / name) for name in "123")
        assert line.split()[-3:] == [f"{one['registered']['methods'][method]['all']['abs_rel']:.4f}" for one in runs]

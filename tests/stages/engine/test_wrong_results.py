"""The wrong results of earlier versions: in the changelog, and in `status`."""

import json
import os
import re
import tarfile
from itertools import pairwise
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer.stages.engine.advice.wrong_results import RELEASES, WRONG_RESULTS, find_release
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import change_manifest, copied, epitransfer

PROJECT = Path(__file__).parents[3]


@pytest.fixture
def archives(tmp_path):
    for name in ("run_folders", "scored_runs", "ingested_run"):
        with tarfile.open(PROJECT / f"tests/data/{name}.tar.gz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(tmp_path)  # noqa: S202 - our own archives
    return tmp_path


SCORED_BY_SURVEY = {
    "scores against coarse rasters, flat sites and woods",
    "scores against a terrain model",
    "scores against tiles or rasters",
    "reports with score.control_points",
}
MISPLACED = "scores against tiles that are noisy, misplaced, or of several surveys"


def advise(run):
    return json.loads(epitransfer("status", run, "--json").stdout)["run_again"]


def list_maps(run):
    return {one["maps"] for one in advise(run)["reasons"]}


def as_release(run, release, settings=()):
    def change(manifest):
        for name, version in RELEASES[release].stages.items():
            manifest["stages"].get(name, {}).update(version=version)
        for key, value in dict(settings).items():
            stage, name = key.split(".")
            manifest["stages"][stage]["config"][name] = {"value": value, "from": "command line"}

    change_manifest(run, change)


def test_the_manual_has_the_rows_of_the_code():
    recent = (row for row in WRONG_RESULTS if row.release in list(RELEASES)[-2:])
    rows = "".join(f"| {row.maps} | {row.wrong} | {row.fixed_in} |\n" for row in recent)
    table = f"| maps | what was wrong | fixed in |\n|---|---|---|\n{rows}"
    path = PROJECT / "docs" / "wrong_results.md"
    text = path.read_text("utf-8")
    expected, count = re.subn(r"\| maps \| what was wrong .*\n(\|.*\n)+", lambda _: table, text)
    assert count == 1
    if os.environ.get("UPDATE_GOLDEN"):
        path.write_text(text := expected, "utf-8")
    assert text == expected, "write it again: UPDATE_GOLDEN=1 pytest -k wrong_results"


def test_the_stages_tell_all_releases_apart():
    for earlier, later in pairwise(RELEASES.values()):
        assert earlier.stages != later.stages
        assert all(version <= later.stages[name] for name, version in earlier.stages.items())
    *_, latest = RELEASES.values()
    assert all(STAGES[name].version >= version for name, version in latest.stages.items())
    assert all(row.dating_stage in RELEASES[row.release].stages for row in WRONG_RESULTS)


@pytest.mark.parametrize("name", ["054fd56", "4958b4a", "4958b4a-scored", "4443c45"])
def test_a_run_names_the_commit_that_wrote_it(archives, name):
    assert name[:7] in find_release(RunFolder(archives / name).manifest["stages"]).name


def test_status_says_why_an_earlier_run_should_run_again(archives):
    run = archives / "4958b4a"
    advice = advise(run)
    assert (advice["answer"], advice["made_by"]) == ("yes", "0.1.0 (4958b4a)")
    assert advice["reasons"][0] == {
        "maps": "without control points",
        "wrong": "A gimbal's horizon tilted them, and its drift changed the focal length",
        "applies": "yes",
        "fixed_in": "0.2.0 (1a3fed4)",
        "stage": "refine",
        "stage_version": 11,
        "fixed_stage_version": 18,
    }
    said = epitransfer("status", run).stdout
    assert "Run it again: yes.\n  applies    without control points" in said
    assert all(one["maps"] in said for one in (*advice["reasons"], *advice["exports"]))


def test_a_run_of_today_gets_no_advice(small_run):
    assert advise(small_run) == {"answer": "no", "made_by": [*RELEASES.values()][-1].name, "reasons": [], "exports": []}
    assert not re.search(r"\bagain\b", epitransfer("status", small_run).stdout)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("release", "settings", "maps", "applies"),
    [
        ("e237652", {"ingest.logs": "a.BIN"}, "from an autopilot with RTK", "maybe"),
        ("e237652", {"ingest.camera": "a.yaml"}, "with a calibration for a binned, cropped or resized image", "maybe"),
        ("a798512", {"refine.reference": "a.laz"}, "tied with refine.reference", "yes"),
        ("a798512", {"refine.distances": "a.txt"}, "with known lengths and positions", "yes"),
        ("4958b4a", {"ingest.height_datum": "egm96"}, "from RTK, with ingest.height_datum=egm96", "maybe"),
    ],
)
def test_a_row_needs_its_setting_and_a_version_before_the_fix(archives, release, settings, maps, applies):
    run = archives / "4958b4a"
    as_release(run, release)
    assert maps not in list_maps(run)
    as_release(run, release, settings)
    assert {one["maps"]: one["applies"] for one in advise(run)["reasons"]}[maps] == applies
    as_release(run, dict(pairwise(RELEASES))[release])
    assert maps not in list_maps(run)


def test_the_tables_rule_out_cameras_and_headings_unless_they_are_lost(archives):
    run = archives / "4958b4a"
    camera = "from a Mavic Pro, a Mini 4 Pro or a Zenmuse XT"
    heading = "from a camera that keeps one heading"

    def replace_column(name, column, values):
        table = pq.read_table(run / f"{name}.parquet")
        field = table.schema.field(column)
        table = table.set_column(table.schema.get_field_index(column), field, pa.array(values, field.type))
        pq.write_table(table, run / f"{name}.parquet")

    # No table tells these.
    always = {
        "of sites with water or traffic",
        "of a nadir grid, with a rolling shutter and no logged velocities",
        "with noisy positions and turns",
    }
    as_release(run, "e237652")
    assert list_maps(run) == {heading, *always}
    replace_column("frames", "yaw_deg", [30.0, 31.0, -150.0, -149.0])
    assert list_maps(run) == always
    replace_column("cameras", "camera_id", ["FC220-800x600-0f5e69"])
    assert list_maps(run) == {camera, *always}
    for name in ("frames", "cameras"):
        (run / f"{name}.parquet").unlink()
    assert (advise(run)["answer"], list_maps(run) > {camera, heading}) == ("maybe", True)


@pytest.mark.parametrize(("later_s", "is_concerned"), [(1, True), (400, False)])
def test_the_frames_tell_two_drones_at_once_from_two_batteries(archives, later_s, is_concerned):
    run = archives / "4958b4a"
    step, drone = np.divmod(np.arange(24), 2)
    frames = pq.read_table(run / "frames.parquet").take([0] * 24)
    columns = {"time": (3 * step + later_s * drone) * 10**9, "east_m": 200.0 * drone, "north_m": 15.0 * step}
    for name, values in columns.items():
        field = frames.schema.field(name)
        frames = frames.set_column(frames.schema.get_field_index(name), field, pa.array(values, field.type))
    pq.write_table(frames, run / "frames.parquet")
    assert any("two equal drones" in maps for maps in list_maps(run)) == is_concerned


def test_the_oldest_stage_dates_a_run(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["score"].update(version=16))
    advice = advise(run)
    assert (advice["made_by"], list_maps(run), advice["exports"]) == (
        "0.2.0 (e237652)",
        {"scores against LiDAR", "scores against airborne LiDAR", MISPLACED, *SCORED_BY_SURVEY},
        [],
    )


@pytest.mark.parametrize(("distance_m", "answer"), [(40.0, "maybe"), (110.0, "yes")])
def test_an_earlier_score_of_a_high_flight_must_run_again(small_run, tmp_path, distance_m, answer):
    run = copied(small_run, tmp_path / "run")
    as_release(run, "0.3.0", {"score.max_range_m": 100.0})
    change_manifest(run, lambda manifest: manifest["stages"]["depth"]["facts"].update(distance_m=distance_m))
    reasons = [one for one in advise(run)["reasons"] if one["maps"] not in SCORED_BY_SURVEY]
    assert reasons[0]["applies"] == answer

"""What `status` and the exports say of a run whose stages an earlier version got wrong."""

import json
import re
import tarfile
from itertools import pairwise
from pathlib import Path

import pytest

from epitransfer.stages.engine.migrations.wrong_results import RELEASES, WRONG_RESULTS, find_release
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


def advise(run):
    return json.loads(epitransfer("status", run, "--json").stdout)["run_again"]


def test_the_stages_tell_all_releases_apart():
    for earlier, later in pairwise(RELEASES.values()):
        assert earlier != later
        assert all(version <= later[name] for name, version in earlier.items())
    assert all(STAGES[row.stage].version >= row.fixed_stage_version for row in WRONG_RESULTS)


@pytest.mark.parametrize("name", ["054fd56", "4958b4a", "4958b4a-scored", "4443c45"])
def test_a_run_names_the_commit_that_wrote_it(archives, name):
    assert name[:7] in find_release(RunFolder(archives / name).manifest["stages"])


def test_each_wrong_stage_of_an_earlier_run_gets_one_reason(archives):
    run = archives / "4958b4a"
    exported = epitransfer("export", run, "--to", archives / "a.ply", "--jobs", 1)
    assert "warning: run fuse again" in exported.stderr
    advice = advise(run)
    assert (advice["answer"], advice["made_by"]) == ("yes", "0.1.0 (4958b4a)")
    assert [one["stage"] for one in advice["reasons"]] == ["ingest", "refine", "fuse"]
    assert "31 to 53 m" in advice["reasons"][2]["wrong"]
    assert [Path(file).name for file in advice["exports"]] == ["a.ply"]
    said = " ".join(epitransfer("status", run).stdout.split())
    assert all(one["wrong"] in said for one in advice["reasons"])


def test_a_run_of_today_gets_no_advice(small_run):
    assert advise(small_run) == {"answer": "no", "made_by": [*RELEASES][-1], "reasons": [], "exports": []}
    assert not re.search(r"\bagain\b", epitransfer("status", small_run).stdout)


@pytest.mark.costly
def test_the_oldest_stage_dates_a_run_and_the_hint_mends_it(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["score"].update(version=16))
    advice = advise(run)
    assert (advice["made_by"], [one["stage"] for one in advice["reasons"]]) == ("0.2.0 (e237652)", ["score"])
    hint = re.search(r"in place: epitransfer (.*)\. Then", " ".join(epitransfer("status", run).stdout.split()))
    assert epitransfer(*hint[1].split(), "--jobs", 1).returncode == 0
    assert advise(run)["answer"] == "no"


def test_a_run_that_stopped_before_refine_has_a_status(archives):
    run = archives / "4443c45"
    change_manifest(run, lambda manifest: manifest.update(stages={"ingest": manifest["stages"]["ingest"]}))
    assert [one["stage"] for one in advise(run)["reasons"]] == ["ingest"]

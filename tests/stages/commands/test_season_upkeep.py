"""`init`, `status` and `clean` in the folder of a season."""

import pytest

from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer
from tests.support.season_cards import list_held, write_flight

SPARSE_LINE = '# folder = "none"'


def succeed(folder, *more):
    done = epitransfer("season", folder, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr


def test_init_writes_the_workflow_of_a_season_once(tmp_path):
    (tmp_path / "cards").mkdir()
    assert epitransfer("init", tmp_path).returncode == 0
    assert SPARSE_LINE in (tmp_path / "season.toml").read_text()
    (tmp_path / "season.toml").write_text("mine")
    assert "season.toml: kept as it is" in epitransfer("init", tmp_path).stdout
    assert (tmp_path / "season.toml").read_text() == "mine"


@pytest.mark.slow
def test_one_line_limits_a_season_to_sparse_points(small_flight, tmp_path):
    write_flight(tmp_path / "cards/may", small_flight / "photos", count=3)
    epitransfer("init", tmp_path)
    workflow = tmp_path / "season.toml"
    workflow.write_text(workflow.read_text().replace(SPARSE_LINE, SPARSE_LINE.removeprefix("# ")))
    succeed(tmp_path)
    assert not RunFolder(tmp_path / "runs/may").manifest["stages"].keys() & {"dense", "orthophoto", "mesh", "terrain"}
    assert (tmp_path / "runs/may/report/index.html").is_file()
    assert not (tmp_path / "deliveries").exists()
    assert [row["name"] for row in list_held(tmp_path)] == ["may"]

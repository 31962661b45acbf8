"""Each everyday job, from generated files, ends with a score of most of its map."""

from pathlib import Path

import pytest

from benchmarks.jobs.job_inputs import list_small_jobs
from benchmarks.jobs.jobs_table import describe_run
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer
from tests.support.scenes.everyday_jobs import render_grid

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    render_grid(folder := tmp_path_factory.mktemp("grid"))
    return folder


@pytest.mark.parametrize("name", list_small_jobs(Path()))
def test_a_job_ends_with_a_score(grid, tmp_path, name):
    words = list_small_jobs(grid)[name](tmp_path)
    done = epitransfer("run", *words, "--out", tmp_path / "run", "--to", "score", "--jobs", "1")
    assert done.returncode == 0, done.stderr
    cells, facts = describe_run(tmp_path / "run"), RunFolder(tmp_path / "run").facts
    assert facts.score.scored_share > 0.85
    assert facts.score.heights.sigma_m < 3.0 * facts.fuse.accuracy.within_m
    assert (facts.score.height_zero is not None) == (name in {"dji", "forward"})
    # The forward look is one strip, and the room has few photos.
    assert cells["verdict"] == "good" or name in {"forward", "room"}, done.stdout
    assert "reference:" not in done.stdout

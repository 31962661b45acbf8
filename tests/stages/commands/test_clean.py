"""`clean` deletes what a run has written, and nothing else."""

import pytest

from tests.support.flights import copied, epitransfer, tree

pytestmark = pytest.mark.costly


def test_a_run_is_deleted_with_the_files_of_its_workflow(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    files = "--set", f"export.folder={tmp_path / 'out'}", "--set", 'export.files=[{to="a.csv"}, {to="b.ply"}]'
    assert epitransfer("run", "--out", run, "--jobs", 1, *files).returncode == 0
    assert epitransfer("export", run, "--to", tmp_path / "out/mine.ply", "--jobs", 1).returncode == 0
    (tmp_path / "out/b.ply").write_text("edited")
    assert epitransfer("clean", run).returncode == 0
    assert not run.exists()
    assert sorted(file.name for file in (tmp_path / "out").iterdir()) == ["b.ply", "mine.ply", "mine.prj"]
    assert "nothing to delete" in epitransfer("clean", run).stdout


def test_files_of_the_user_stay_and_the_run_can_begin_again(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    for name in ("notes.txt", "points/notes.txt", "scores/metrics.json"):
        (run / name).write_text("mine")
    assert "your own files stay in notes.txt, points" in epitransfer("clean", run).stdout
    left = {file.relative_to(run).as_posix() for file in run.rglob("*.*") if ".epitransfer" not in file.parts}
    assert left == {"manifest.json", "notes.txt", "points/notes.txt", "scores/metrics.json"}
    assert epitransfer("run", "--out", run, "--to", "ingest", "--jobs", 1).returncode == 0


def test_another_folder_is_left_alone(tmp_path):
    (tmp_path / "frames.parquet").write_text("mine")
    before = tree(tmp_path)
    assert epitransfer("clean", tmp_path).returncode == 2
    assert tree(tmp_path) == before

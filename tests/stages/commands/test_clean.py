"""`clean` deletes what a run has written, and nothing else."""

import pytest

from epitransfer import InputError, open_run
from tests.support.flights import change_manifest, copied, epitransfer, outputs, tree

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


def read_exports(run, folder):
    for name, product in (("a.laz", "points"), ("b.tif", "surface"), ("c.tif", "orthophoto"), ("d.png", "pair")):
        done = epitransfer("export", run, "--product", product, "--to", folder / name, "--jobs", 1)
        assert done.returncode == 0, done.stderr
    return tree(folder)


@pytest.fixture
def cleaned(small_run, tmp_path):
    run = copied(small_run, tmp_path / "cleaned")
    assert epitransfer("clean", run, "--intermediate").returncode == 0
    assert [name for name in ("matches", "further_depths", "products/surface") if (run / name).exists()] == []
    return run


def test_a_run_without_its_intermediate_files_is_fresh_and_exports_the_same(cleaned, small_run, tmp_path):
    assert epitransfer("status", cleaned, "--check").returncode == 0
    before = outputs(cleaned, products=True)
    assert epitransfer("run", "--out", cleaned, "--jobs", 1).returncode == 0
    assert outputs(cleaned, products=True) == before
    whole = copied(small_run, tmp_path / "whole")
    assert read_exports(cleaned, tmp_path / "a") == read_exports(whole, tmp_path / "b")
    assert epitransfer("status", cleaned, "--check").returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "fuse --set fuse.voxel_m=1",
        "run --set fuse.voxel_m=1 --out",
        "run --set report.title=May --out",
        "report --set report.title=May",
        "classes --set classes.max_failed_share=1",
        "orthophoto",
        'run --set export.files=[{to="a.tif",product="orthophoto"},{to="b.laz"}] --out',
    ],
)
def test_a_command_gives_the_same_after_the_intermediate_files_were_deleted(words, cleaned, small_run, tmp_path):
    whole = copied(small_run, tmp_path / "whole")
    for run in (cleaned, whole):
        done = epitransfer(*words.split(), run, "--jobs", 1)
        assert done.returncode == 0, done.stderr
    assert outputs(cleaned, products=True).items() <= outputs(whole, products=True).items()
    assert len({epitransfer("status", run, "--check").returncode for run in (cleaned, whole)}) == 1
    pictures = {(run / "report/index.html").read_text("utf-8").count("<img") for run in (cleaned, whole)}
    assert len(pictures) == 1


def test_the_hint_writes_a_deleted_table_again(cleaned, small_run):
    with pytest.raises(InputError) as raised:
        open_run(cleaned).table("matches")
    assert epitransfer(*raised.value.hint.partition("epitransfer ")[2].split(), "--jobs", 1).returncode == 0
    assert open_run(cleaned).table("matches") == open_run(small_run).table("matches")


def test_what_cannot_be_made_again_stays(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["workflow"]["ingest"].update(photos=str(tmp_path / "gone/photos")))
    before = outputs(run, products=True), tree(run / ".epitransfer/cache/previews")
    assert epitransfer("clean", run, "--intermediate").returncode == 0
    assert (outputs(run, products=True), tree(run / ".epitransfer/cache/previews")) == before

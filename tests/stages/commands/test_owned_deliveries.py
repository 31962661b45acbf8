"""No run replaces the deliveries of another, and those of an earlier map are named."""

import shlex
import shutil

import pytest

from tests.support.flights import copied, epitransfer, tree

pytestmark = pytest.mark.slow

OTHER_MAP = "--set", "fuse.voxel_m=2"


def deliver(run, *settings):
    return epitransfer("run", "--out", run, "--jobs", 1, *settings)


@pytest.fixture
def run(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    files = 'export.files=[{to="a.yaml"}, {to="b.colmap"}]'
    done = deliver(run, "--set", f"export.folder={tmp_path / 'maps'}", "--set", files)
    assert done.returncode == 0, done.stderr
    return run


def test_a_sweep_on_a_copy_stops_before_its_stages_and_its_hint_works(run, tmp_path):
    delivered = tree(tmp_path / "maps")
    trial = shutil.copytree(run, tmp_path / "trial")
    refused = deliver(trial, *OTHER_MAP)
    assert refused.returncode == 2
    assert tree(trial / "points") == tree(run / "points")

    hint = shlex.split(refused.stderr.partition("into RUN/exports: epitransfer run")[2])[:2]
    done = deliver(trial, *OTHER_MAP, *hint)
    assert done.returncode == 0, done.stderr
    assert "earlier map" not in done.stderr
    assert tree(trial / "exports").keys() == delivered.keys()
    assert epitransfer("clean", trial).returncode == 0
    assert tree(tmp_path / "maps") == delivered


def test_files_of_an_earlier_map_are_named_until_they_are_renewed_or_deleted(run, tmp_path):
    def list_named(*settings):
        done = deliver(run, *settings)
        assert done.returncode == 0, done.stderr
        warning = done.stderr.partition("show an earlier map")[2].partition("\n")[0]
        return [name for name in ("a.yaml", "b.colmap") if str(tmp_path / "maps" / name) in warning]

    delivered = tree(tmp_path / "maps")
    assert list_named("--set", "export.folder=none") == []
    assert list_named("--set", "export.files=[]", *OTHER_MAP) == ["a.yaml", "b.colmap"]
    assert tree(tmp_path / "maps") == delivered
    shutil.rmtree(tmp_path / "maps/b.colmap")
    assert list_named("--set", f"export.folder={tmp_path / 'maps'}", "--set", 'export.files=[{to="a.yaml"}]') == []

"""`init`, and its Makefile after any change."""

import os
import re
import shutil
import subprocess
import tomllib

import numpy as np
import pytest

from epitransfer.pipeline.quality.accept_limits import AcceptConfig
from tests.support.flights import epitransfer, tree


@pytest.fixture
def project(small_flight, tmp_path):
    folder = tmp_path / "project"
    (folder / "photos").mkdir(parents=True)
    for photo in sorted((small_flight / "photos").iterdir())[:3]:
        shutil.copy(photo, folder / "photos")
    shutil.copy(small_flight / "camera.yaml", folder)
    return folder


def test_the_line_that_init_prints_for_a_file_makes_the_workflow_use_it(project):
    (project / "places.csv").write_text("image,latitude,longitude,altitude\nDJI_0001.JPG,47.1,8.1,500\n")
    line = re.search(r"to use places.csv, under \[ingest\]: (.*)", epitransfer("init", project).stderr)[1]
    assert tomllib.loads(line) == {"logs": "places.csv"}


def test_init_names_what_it_finds_and_replaces_nothing(project, small_flight):
    shutil.copytree(small_flight / "lidar", project / "tiles 2020")
    shutil.copy(next(small_flight.rglob("*.BIN")), project / "a.BIN")
    shutil.copy(small_flight / "gcp_list.txt", project / "targets.txt")
    (project / "notes.txt").write_text("windy")
    notes = epitransfer("init", project).stderr
    assert "not in the workflow: notes.txt" in notes
    assert "remove the # before their line" in notes
    file = project / "flight.toml"
    assert tomllib.loads(file.read_text())["refine"] == {}
    file.write_text(file.read_text().replace("# control_points", "control_points"))
    workflow = tomllib.loads(file.read_text())
    assert workflow["ingest"] == {"photos": "photos", "logs": "a.BIN", "camera": "camera.yaml"}
    assert workflow["refine"] == {"control_points": "targets.txt"}
    assert workflow["score"] == {"lidar": "tiles 2020"}
    assert "names all inputs" in epitransfer("init", project).stdout
    shutil.copy(project / "a.BIN", project / "b.BIN")
    shutil.copytree(small_flight / "lidar", project / "new")
    before = tree(project)
    done = epitransfer("init", project)
    assert (done.returncode, tree(project)) == (0, before)
    assert 'under [ingest]: logs = ["a.BIN", "b.BIN"]' in done.stdout
    assert 'under [score]: lidar = ["tiles 2020", "new"]' in done.stdout
    commented = (project / "flight.toml").read_text().partition("# [accept]")[2]
    assert tomllib.loads(commented.replace("# ", "")).keys() == AcceptConfig.model_fields.keys()


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def move_input(project):
    (project / "photos").rename(project / "card")
    edit(project / "flight.toml", '"photos"', '"card"')


def replace_photo(project):
    """With another content, and an older date."""
    photo = min(project.glob("*/*.JPG"))
    photo.write_bytes(photo.read_bytes() + b" ")
    os.utime(photo, (1, 1))


# Each with the first stage that must run again.
STEPS = (
    (lambda project: (project / "camera.yaml").touch(), None),
    (lambda project: edit(project / "camera.yaml", "image_width", "# new\nimage_width"), "ingest"),
    (replace_photo, "ingest"),
    (move_input, "ingest"),
    (lambda project: edit(project / "flight.toml", "[fuse]", "[fuse]\nvoxel_m = 2"), "fuse"),
    (lambda project: shutil.rmtree(project / "run/depths"), "depth"),
    (lambda project: (project / "out/lens.yaml").unlink(), "lens.yaml"),
)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("make") is None, reason="no make")
def test_make_does_what_is_needed_and_no_more(project, commands, tmp_path):
    variables = os.environ | {"PATH": f"{commands}{os.pathsep}{os.environ['PATH']}", "MAKEFLAGS": ""}

    def make():
        done = subprocess.run(
            ["make", "-j2", "OPTIONS=--jobs=1"], cwd=project, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        computed = re.findall(r"(?m)^(\w+)  .* s\)$", done.stderr) + re.findall(r"(lens.yaml): lens", done.stdout)
        return next(iter(computed), None)

    epitransfer("init", project)
    edit(project / "flight.toml", "[report]", '[export]\nfolder = "out"\nfiles = [{ to = "lens.yaml" }]')
    assert make() == "ingest"
    for number, (step, first) in enumerate(np.random.default_rng(0).permutation(STEPS)):
        step(project)
        assert make() == first
        assert epitransfer("status", "run", "--workflow", "flight.toml", "--check", cwd=project).returncode == 0
        fresh = tmp_path / str(number)
        epitransfer("run", project / "flight.toml", "--out", fresh, "--to", "fuse", "--jobs", 1)
        assert tree(project / "run/points") == tree(fresh / "points") != {}
    project = project.rename(tmp_path / "moved")
    done = epitransfer("run", "--out", project / "run", "--jobs", 1)
    assert f"{project / 'out/lens.yaml'}: up to date" in done.stdout, done.stderr
    assert make() is None

"""A run owns its exports wherever it moves, and a copy owns only those that were copied with it."""

import json
import shutil

import pytest

from epitransfer.pipeline.products.exports.records import ExportRecord, ExportRecords, FileRecord
from epitransfer.stages.engine.config import WorkflowSource
from epitransfer.stages.engine.run_folder import RunFolder

UPLOADS = {"s3://maps/p.ply 1": "1"}


@pytest.fixture(params=["today", "0.9"])
def project(tmp_path, request):
    """The folder `a`, whose `run` has written `maps/p.ply` and an upload."""
    project = tmp_path / "a"
    for folder in ("run", "maps"):
        (project / folder).mkdir(parents=True)
    file = project / "maps/p.ply"
    file.touch()
    records = ExportRecords(project / "run")
    records.store(file, ExportRecord({file: FileRecord(("1",))}))
    records.store_uploads(UPLOADS)
    if request.param == "0.9":
        state = project / "run/.epitransfer"
        (state / "uploads.json").write_text(json.dumps(UPLOADS))
        stored = json.loads((state / "exports.json").read_text())
        del stored[str(file)]["inode"]
        (state / "exports.json").write_text(json.dumps(stored))
    return project


def list_owned(run):
    """The same before and after the run stores its records under its own name."""
    records, found = ExportRecords(run), []
    for _ in range(2):
        found.append([*(file for one in records.read().values() for file in one.files), *records.read_uploads()])
        records.store(run / "other", ExportRecord())
    assert found[0] == found[1]
    return found[0]


@pytest.mark.parametrize("place", ["a/trial", "a/trials/run", "elsewhere/run"])
def test_a_copy_of_a_run_owns_nothing(project, tmp_path, place):
    assert list_owned(shutil.copytree(project / "run", tmp_path / place)) == []
    assert list_owned(project / "run") == [project / "maps/p.ply", *UPLOADS]


@pytest.mark.parametrize("project", ["today"], indirect=True)
def test_a_copy_does_not_inherit_from_a_deleted_original(project):
    trial = shutil.copytree(project / "run", project / "trial")
    shutil.rmtree(project / "run")
    assert list_owned(trial) == []


@pytest.mark.parametrize("place", ["a/renamed", "run"])
def test_a_moved_run_keeps_its_files(project, tmp_path, place):
    assert list_owned((project / "run").rename(tmp_path / place)) == [project / "maps/p.ply", *UPLOADS]


@pytest.mark.parametrize("is_copy", [False, True])
def test_the_files_of_a_project_follow_its_run_and_no_copy_of_that(project, tmp_path, is_copy):
    new = shutil.copytree(project, tmp_path / "b") if is_copy else project.rename(tmp_path / "b")
    assert list_owned(shutil.copytree(new / "run", new / "trial")) == []
    assert list_owned(new / "run") == [new / "maps/p.ply", *([] if is_copy else UPLOADS)]


def test_a_run_that_a_season_sets_aside_takes_its_deliveries_along(tmp_path):
    for folder in ("runs/may", "deliveries/may"):
        (tmp_path / folder).mkdir(parents=True)
    (file := tmp_path / "deliveries/may/p.prj").touch()
    ExportRecords(tmp_path / "runs/may").store(file, ExportRecord({file: FileRecord(("1",))}))
    (tmp_path / "runs/may").rename(tmp_path / "runs/earlier")
    shutil.copytree(file.parent, tmp_path / "deliveries/earlier")
    assert list_owned(tmp_path / "runs/earlier") == [tmp_path / "deliveries/earlier/p.prj"]


@pytest.mark.parametrize(("photos", "maps"), [("photos", "maps"), ("", "not yet"), ("photos", "")])
def test_the_workflow_of_a_copied_project_names_its_own_folders(tmp_path, photos, maps):
    def name_folders(project):
        return {"ingest": {"photos": str(project / photos)}, "export": {"folder": str(project / maps)}}

    project = tmp_path / "a"
    for folder in ("photos", "maps"):
        (project / folder).mkdir(parents=True)
    (project / "flight.toml").touch()
    folder = RunFolder(project / "run")
    with folder.lock():
        folder.save_workflow(name_folders(project), WorkflowSource(str(project / "flight.toml"), {}))
    copy = shutil.copytree(project, tmp_path / "b")
    assert RunFolder(copy / "run").workflow == name_folders(copy)
    assert RunFolder(shutil.copytree(project / "run", tmp_path / "c/run")).workflow == name_folders(project)

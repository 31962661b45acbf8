"""`make run`: any file name reaches the command as it is, and none is executed."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

PROJECT = Path(__file__).resolve().parents[2]
NAMES = [
    "my flight.toml",
    "a;touch pwned.toml",
    "$(touch pwned).toml",
    "$(shell touch pwned).toml",
    "`touch pwned`.toml",
    'it\'s "so" #1 & $HOME $$ %.toml',
    "-x.toml",
]

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="no make")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """The Makefile with an environment whose `epitransfer` writes down what it is given."""
    shutil.copy(PROJECT / "Makefile", tmp_path)
    program = tmp_path / ".venv" / "bin" / "epitransfer"
    program.parent.mkdir(parents=True)
    program.write_text('#!/bin/sh\nprintf "%s\\0" "$@" > given\n')
    program.chmod(0o755)
    (tmp_path / "workflows").mkdir()
    for name in ("pyproject.toml", "constraints.txt", "workflows/season.mk", ".venv/.core"):
        (tmp_path / name).touch()
    return tmp_path


def make(project: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["make", *arguments], cwd=project, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("name", NAMES)
def test_any_name_is_a_name(project: Path, name: str) -> None:
    for out in ("", f"out {name}"):
        done = make(project, "run", f"WORKFLOW={name}", *([f"OUT={out}"] if out else []))
        assert done.returncode == 0, done.stderr
        given = (project / "given").read_text().split("\0")[:-1]
        assert given[0] == "run"
        assert given[given.index("--out") + 1] == (out or f"runs/{name.removesuffix('.toml')}")
        assert given[-2:] == ["--", name]
    assert not (project / "pwned").exists()


def test_without_a_workflow_the_usage_is_told(project: Path) -> None:
    done = make(project, "run")
    assert done.returncode == 2
    assert "make run WORKFLOW=" in done.stderr


def test_a_folder_of_the_users_is_no_example_to_replace(project: Path) -> None:
    """It is the command that refuses a folder with files in it, so Make must not empty it first."""
    (project / "example").mkdir()
    (project / "example" / "notes.txt").write_text("mine")
    make(project, "example")
    assert (project / "example" / "notes.txt").read_text() == "mine"


@pytest.mark.parametrize("words", [["clean"], ["bench-rules", "OUT=runs/room"], ["test-windows", "OUT=runs/room"]])
def test_no_rule_deletes_a_run_of_the_user(project: Path, words: list[str]) -> None:
    (project / ".venv" / ".ready").touch()
    (project / "runs" / "room").mkdir(parents=True)
    (project / "runs" / "room" / "notes.txt").write_text("mine")
    done = make(project, *words)
    assert (project / "runs" / "room" / "notes.txt").read_text() == "mine"
    assert ("runs/room is not empty" in done.stderr) == (words != ["clean"])


@pytest.mark.parametrize("name", NAMES[:-1])
def test_the_makefile_of_a_season_passes_its_variables_on(project: Path, name: str) -> None:
    words = "-f", str(PROJECT / "workflows" / "season.mk"), f"PATH={project / '.venv' / 'bin'}:/usr/bin:/bin"
    done = make(project, *words, f"FLIGHT={name}", "DATASET=s3://a/b", "SITES=no", "OPTIONS=--jobs 2")
    assert done.returncode == 0, done.stderr
    given = (project / "given").read_text().split("\0")[:-1]
    assert given == ["season", ".", "--brief", "--flight", name, "--dataset", "s3://a/b", "--no-sites", "--jobs", "2"]


@pytest.mark.parametrize("name", [*NAMES, "all x", "run 10:30", "a=b"])
def test_the_makefile_of_a_flight_passes_its_names_on(project: Path, name: str) -> None:
    words = "-f", str(PROJECT / "stages/commands/flight.mk"), f"PATH={project / '.venv' / 'bin'}:/usr/bin:/bin"
    for target in ("all", "run/points.stac.json"):
        done = make(project, *words, f"WORKFLOW={name}", f"RUN={name}", target)
        assert (done.returncode, done.stderr) == (0, "")
        assert (project / "given").read_text().split("\0")[:4] == ["run", name, "--out", name]
        (project / "given").unlink()
    assert not (project / "pwned").exists()


def test_a_public_flight_is_found_by_its_earlier_path(project: Path) -> None:
    shutil.copytree(PROJECT / "workflows", project / "workflows", dirs_exist_ok=True)
    (project / ".venv/.core").touch()
    assert make(project, "run", "WORKFLOW=workflows/weedon.toml").returncode == 0
    assert (project / "given").read_text().endswith("runs/weedon\0--\0workflows/public/weedon.toml\0")

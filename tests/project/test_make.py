"""`make run`: any file name reaches the command as it is, and none is executed."""

from __future__ import annotations

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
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
    for name in ("pyproject.toml", "constraints.txt", ".venv/.core"):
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


def test_a_season_replaces_only_the_table_that_it_wrote(project: Path) -> None:
    season, mine = project / "season", {"flights.csv": "logbook", "season.toml": "[ingest]"}
    (season / "cards" / "may").mkdir(parents=True)
    for name, text in mine.items():
        (season / name).write_text(text)

    def make_season() -> list[str]:
        path = f"PATH={project / '.venv' / 'bin'}:/usr/bin:/bin"
        done = make(season, "-B", "-f", str(PROJECT / "workflows" / "season.mk"), path)
        assert done.returncode == 0, done.stderr
        assert {name: (season / name).read_text() for name in mine} == mine
        return [file.name for file in season.glob("*.csv") if file.name not in mine]

    assert make_season() == ["flights-2.csv"]
    (season / "cards" / "june").mkdir()
    assert make_season() == ["flights-2.csv"]
    table = (season / "flights-2.csv").read_text()
    assert "june" in table
    mine["flights-2.csv"] = f"{table}a remark"
    (season / "flights-2.csv").write_text(mine["flights-2.csv"])
    assert make_season() == ["flights-3.csv"]


def test_flights_of_a_season_run_at_the_same_time(project: Path) -> None:
    """Each `run` waits until all have begun."""
    names = ["april", "june", "may"]
    for name in names:
        (project / "cards" / name).mkdir(parents=True)
    (project / ".venv/bin/epitransfer").write_text(
        '#!/bin/sh\ncase $1 in\nrun) mkdir "runs/$FLIGHT"; until test $(ls runs | wc -l) = 3; do sleep 0.01; done;;\n'
        'status) echo "Verdict: good.";;\ncollect) echo "$@" > "$FLIGHT.collected";;\nesac\n'
    )
    words = "-f", str(PROJECT / "workflows" / "season.mk"), f"PATH={project / '.venv' / 'bin'}:/usr/bin:/bin"
    with ThreadPoolExecutor(len(names)) as pool:
        calls = list(pool.map(lambda name: make(project, *words, f"FLIGHT={name}"), names))
    assert [(call.returncode, call.stderr) for call in calls] == [(0, "")] * 3
    for name in names:
        assert (project / f"{name}.collected").read_text() == f"collect runs/{name} --to dataset\n"
    (table,) = project.glob("*.csv")
    assert table.read_text().count(",good,") == 3

"""Which tests CI runs, and what it says of them; tried on a small project."""

import json
import subprocess
import sys
from itertools import combinations

import pytest
import yaml

from epitransfer.pipeline.core.extras import EXTRAS
from tests.support.ci import plans
from tests.support.ci.changes import choose_test_files, git, list_changes
from tests.support.ci.journal import read_journal, read_journals
from tests.support.ci.steps import Step, run_steps
from tests.support.real_data import PROJECT

MARKS = ("slow", "real", "costly", "large", "landing")
SLOW_TEST = "import pytest\n{imports}\n@pytest.mark.slow\ndef test_it(): ...\n"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A folder in which pytest starts quickly, with our marks and the plugins of the steps."""
    write(tmp_path / "pytest.ini", "[pytest]\nmarkers =\n" + "".join(f" {mark}\n" for mark in MARKS))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(PROJECT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p xdist -p pytest_split.plugin -p tests.support.ci.journal")
    return tmp_path


def pytest_step(name, *arguments):
    return Step(name, (sys.executable, "-m", "pytest", "-q", *arguments))


def test_the_steps_hold_every_test_once_also_one_without_a_stored_time(project):
    choices = [marks for count in range(len(MARKS) + 1) for marks in combinations(MARKS, count)]
    names = ["_".join(("test", *marks, "marked")) for marks in choices]
    lines = ["import pytest"]
    for name, marks in zip(names, choices, strict=True):
        lines += [*(f"@pytest.mark.{mark}" for mark in marks), f"def {name}(): ..."]
    write(project / "test_all.py", "\n".join(lines))
    tests = [f"test_all.py::{name}" for name in names]
    times = {test: float(number) for number, test in enumerate(tests) if number % 3}
    write(project / "times.json", json.dumps(times | {"test_gone.py::test_gone": 1000.0}))

    steps = [pytest_step("quick", "-m", plans.QUICK), pytest_step("always", "-m", plans.ALWAYS)]
    steps += [pytest_step(f"part-{part}", *plans.select_part(part, 2, "times.json")) for part in (1, 2)]
    # No step may hide an overlap by leaving out what another has run.
    assert run_steps([step._replace(resumes=False) for step in steps], project / "journals") == 0
    assert sorted(result.test for result in read_journals(project / "journals")) == sorted(tests)
    assert all(read_journal(project / f"journals/{step.name}.jsonl") for step in steps)


def test_the_quick_step_is_the_readmes_command():
    command = subprocess.check_output(["make", "--dry-run", "test", "JOBS=1", "COVERAGE="], cwd=PROJECT, text=True)
    assert f"-m '{plans.QUICK}'" in command


@pytest.mark.costly
def test_all_failures_are_listed_last_and_a_second_call_runs_only_these(project, capfd):
    source = """
import pathlib, time, pytest
@pytest.mark.slow
@pytest.mark.parametrize("number", range(6))
def test_it(number):
    with open("calls", "a") as calls:
        calls.write(str(number))
    if not pathlib.Path("mended").exists():
        time.sleep(600 if number == 3 else 0)
        assert number != 0
"""
    write(project / "test_six.py", source)
    write(project / "times.json", "{}")
    limit = ("-n", "1", "-o", "faulthandler_timeout=3", "-o", "faulthandler_exit_on_timeout=true")
    steps = [Step("lint", ("test", "-e", "mended"))]
    steps += [pytest_step(f"part-{part}", *limit, *plans.select_part(part, 2, "times.json")) for part in (1, 2)]

    assert run_steps(steps, project / "journals") == 1
    assert capfd.readouterr().out.splitlines()[-4:] == [
        "FAILED in lint: `test -e mended` ended with 1",
        "FAILED in part-1: test_six.py::test_it[0]",
        "FAILED in part-2: test_six.py::test_it[3]",
        "3 failed",
    ]
    assert sorted((project / "calls").read_text()) == list("012345")

    (project / "calls").unlink()
    (project / "mended").touch()
    with (project / "journals/part-1.jsonl").open("a") as journal:
        journal.write('["a line that an interruption has cut')
    assert run_steps(steps, project / "journals") == 0
    assert (project / "calls").read_text() == "03"


@pytest.mark.costly
def test_a_file_that_cannot_be_imported_hides_no_other_failure_and_a_skip_may_count(project, capfd):
    write(project / "test_broken.py", "import nothing_of_this_name\n")
    write(project / "test_other.py", "import pytest\ndef test_wrong(): assert 0\ndef test_not(): pytest.skip()\n")
    assert run_steps([pytest_step("all", "-n", "1")._replace(may_skip=False)], project / "journals") == 1
    assert capfd.readouterr().out.splitlines()[-4:-1] == [
        "FAILED in all: test_broken.py",
        "FAILED in all: test_other.py::test_wrong",
        "SKIPPED in all: test_other.py::test_not",
    ]


@pytest.mark.costly
@pytest.mark.parametrize("processes", ["0", "1"])
def test_a_step_fails_without_tests_but_not_if_they_have_run_before(project, capfd, processes):
    write(project / "test_one.py", "def test_it(): ...\n")
    steps = [pytest_step(name, "-n", processes) for name in ("first", "again")]
    steps.append(pytest_step("empty", "-n", processes, "-m", "slow"))
    assert run_steps(steps, project / "journals") == 1
    failure, count = capfd.readouterr().out.splitlines()[-2:]
    assert failure.startswith("FAILED in empty")
    assert count == "1 failed"


@pytest.mark.parametrize(
    ("changes", "budget_s", "chosen", "left_out"),
    [
        ({"LICENSE"}, 99, "", ""),
        ({"docs/method.md"}, 99, "manual", ""),
        ({"workflows/paper.toml"}, 99, "make", ""),
        ({"Makefile", "README.md"}, 99, "make manual", ""),
        ({"tests/depth/test_costly.py"}, 0, "costly", ""),
        ({"pipeline/depth/checks.py"}, 99, "cheap costly room", ""),
        ({"pipeline/depth/checks.py"}, 31, "cheap costly", "room"),
        ({"pipeline/depth/checks.py"}, 29, "cheap room", "costly"),
        ({"pipeline/depth/checks.py", "tests/depth/test_costly.py"}, 25, "costly room", "cheap"),
        # A file without stored times counts as an average one, of 10 s.
        ({"pipeline/products/report/page.js"}, 10, "new", ""),
        ({"pipeline/products/report/page.js"}, 9, "", "new"),
    ],
)
def test_a_change_calls_for_the_tests_that_fit(tmp_path, changes, budget_s, chosen, left_out):
    files = {
        "tests/stages/test_cheap.py": ("from epitransfer.pipeline.depth import checks", 10.0),
        "tests/depth/test_costly.py": ("from epitransfer.pipeline.depth.checks import mask", 20.0),
        "tests/depth/test_room.py": ("", 2.0),
        "tests/depth/test_done.py": ("import epitransfer.pipeline.depth.checks", 8.0),
        "tests/project/test_manual.py": ("PAGES = 'docs'", 10.0),
        "tests/project/test_make.py": ("RULES = 'Makefile'", 10.0),
        "tests/products/report/test_new.py": ("", None),
    }
    for path, (imports, _) in files.items():
        write(tmp_path / path, SLOW_TEST.format(imports=imports))
    write(tmp_path / "tests/depth/test_quick.py", "import epitransfer.pipeline.depth.checks\n")
    seconds = {f"{path}::test_it": test_s for path, (_, test_s) in files.items() if test_s}
    choice = choose_test_files(tmp_path, changes, seconds, {"tests/depth/test_done.py::test_it"}, budget_s)
    names = [" ".join(path.rpartition("test_")[2].removesuffix(".py") for path in paths) for paths in choice]
    assert names == [chosen, left_out]


def test_changes_count_before_and_after_their_commit(tmp_path):
    def commit():
        git(tmp_path, "add", ".")
        git(tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-qm", "change")
        return git(tmp_path, "rev-parse", "HEAD").strip()

    git(tmp_path, "init", "-q")
    for name in ("same", "edited", "deleted"):
        write(tmp_path / name, name)
    base = commit()
    write(tmp_path / "edited", "again")
    write(tmp_path / "new", "new")
    (tmp_path / "deleted").unlink()
    assert list_changes(tmp_path, base) == {"edited", "new", "deleted"}
    commit()
    assert list_changes(tmp_path, base) == {"edited", "new", "deleted"}


def test_github_runs_each_step_of_a_release():
    workflow = yaml.safe_load((PROJECT / ".github/workflows/ci.yml").read_text("utf-8"))
    assert workflow["jobs"]["test"]["strategy"]["matrix"]["step"] == [step.name for step in plans.plan_release(1)]


def test_each_extra_has_a_test_that_uses_it():
    assert plans.USES_OF_EXTRAS.keys() == EXTRAS.keys()
    for test in plans.USES_OF_EXTRAS.values():
        path, _, name = test.partition("::")
        assert f" {name}" in (PROJECT / path).read_text("utf-8")

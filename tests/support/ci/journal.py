"""A plugin of pytest that writes down the result and the CPU time of each test, and leaves out those that have run."""

import json
from pathlib import Path
from typing import NamedTuple

import pytest

_DONE = pytest.StashKey[list[str]]()
_HAS_TESTS = pytest.StashKey[bool]()


class Result(NamedTuple):
    """One line of a journal."""

    test: str
    outcome: str  # passed, skipped or failed
    cpu_s: float


def read_journal(journal):
    """The results in a file. A line that an interruption has cut off does not count."""
    text = journal.read_text("utf-8") if journal.exists() else ""
    whole_lines = text.split("\n")[:-1]
    return [Result(*json.loads(line)) for line in whole_lines]


def read_journals(folder):
    """The results of all steps that have written into a folder."""
    return [result for journal in sorted(folder.glob("*.jsonl")) for result in read_journal(journal)]


def forget_failures(journal):
    """Lets the failed tests of a journal run again."""
    lines = [json.dumps(result) + "\n" for result in read_journal(journal) if result.outcome != "failed"]
    journal.write_text("".join(lines), "utf-8")


class _Recorder:
    """Lives in the process that prints, and gets the reports of all others."""

    def __init__(self, journal):
        self._journal = journal
        self._outcomes = {}

    def _write(self, result):
        with self._journal.open("a", encoding="utf-8") as stream:
            stream.write(json.dumps(result) + "\n")

    def pytest_collectreport(self, report):
        if report.failed:
            self._write(Result(report.nodeid, "failed", 0.0))

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self._outcomes[report.nodeid] = report.outcome
        # The last report is that of the teardown, or that of a process which has died.
        if report.when not in {"setup", "call"}:
            outcome = self._outcomes.pop(report.nodeid, "passed")
            self._write(Result(report.nodeid, outcome, getattr(report, "cpu_s", 0.0)))


def pytest_addoption(parser):
    parser.addoption("--journal", type=Path, help="append the result of each test to this .jsonl file")
    parser.addoption("--resume", action="store_true", help="leave out the tests in any journal of the same folder")


def pytest_configure(config):
    journal = config.getoption("journal")
    if hasattr(config, "workerinput"):
        config.stash[_DONE] = config.workerinput["done"]
        return
    results = read_journals(journal.parent) if config.getoption("resume") else ()
    config.stash[_DONE] = [result.test for result in results]
    if journal:
        config.pluginmanager.register(_Recorder(journal))


def pytest_configure_node(node):
    """All processes must collect the same tests, also one that replaces another later."""
    node.workerinput["done"] = node.config.stash[_DONE]


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    """Comes after pytest-split, so that the parts stay the same."""
    yield
    config.stash[_HAS_TESTS] = bool(items)
    if hasattr(config, "workeroutput"):
        config.workeroutput["has_tests"] = bool(items)
    done = set(config.stash[_DONE])
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in done])
    items[:] = [item for item in items if item.nodeid not in done]


def pytest_testnodedown(node):
    """Only the workers collect. One that has died says nothing."""
    if getattr(node, "workeroutput", {}).get("has_tests"):
        node.config.stash[_HAS_TESTS] = True


def pytest_sessionfinish(session, exitstatus):
    """It is no fault that all tests of a step have run before; it is one that the step has none."""
    if session.config.stash.get(_HAS_TESTS, False) and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK

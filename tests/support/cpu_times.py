"""A plugin of pytest that prints where the CPU time went: to which folders, tests, fixtures and stages."""

import os
import time
from collections import Counter, defaultdict
from contextlib import suppress

import psutil
import pytest

_LARGEST = 15
# Listing the processes takes milliseconds, so quick tests do not.
_SCAN_S = 0.3


class CpuClock:
    """The CPU time of this process, and of all below it."""

    def __init__(self):
        self._used_s = self._below_s = self._scanned = 0.0

    def lap(self):
        """Seconds since the last call, or since the process began."""
        if time.monotonic() - self._scanned > _SCAN_S:
            self._scanned = time.monotonic()
            self._below_s = sum(os.times()[2:4])
            for process in psutil.Process().children(recursive=True):
                with suppress(psutil.Error):
                    self._below_s += sum(process.cpu_times()[:4])
        before_s = self._used_s
        self._used_s = time.process_time() + self._below_s
        return max(self._used_s - before_s, 0.0)


def _describe_largest(kind, items):
    """Lines on the largest of some items, which are names with seconds; those of one name are added."""
    seconds = Counter()
    for name, used_s in items:
        seconds[name] += used_s
    counts = Counter(name for name, _ in items)
    yield f"CPU time of {kind}: {seconds.total():.0f} s"
    for name, used_s in seconds.most_common(_LARGEST):
        yield f"{used_s:8.1f} s {counts[name]:4} x {name}"


_clock = CpuClock()
_unreported = []
_reported = defaultdict(list)


def record(kind, name, seconds):
    """Adds an item to the summary."""
    _unreported.append((kind, name, seconds))


def pytest_addoption(parser):
    parser.addoption("--cpu-times", action="store_true", help="list what took the most CPU time")


def pytest_collection_finish():
    record("starts", "imports and collection", _clock.lap())


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    try:
        return (yield)
    finally:
        if fixturedef.scope != "function":
            record("fixtures", f"{fixturedef.baseid}::{fixturedef.argname}", _clock.lap())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Reports travel from the parallel processes to the one that prints."""
    report = yield
    if call.when == "teardown":
        record("tests", item.nodeid.partition("[")[0], _clock.lap())
        total_s = sum(seconds for kind, _, seconds in _unreported if kind in {"tests", "fixtures"})
        record("folders", os.path.relpath(item.path.parent, item.config.rootpath), total_s)
        report.cpu_s = total_s
        report.cpu_times = _unreported.copy()
        _unreported.clear()
    return report


def pytest_runtest_logreport(report):
    for kind, *item in getattr(report, "cpu_times", ()):
        _reported[kind].append(item)


def pytest_terminal_summary(terminalreporter, config):
    if config.getoption("cpu_times"):
        for kind, items in sorted(_reported.items()):
            terminalreporter.write_line("\n".join(_describe_largest(kind, items)))

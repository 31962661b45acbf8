"""Fixtures shared by all tests, and the checks of their marks."""

import gc
import multiprocessing
import os
import re
import shutil
import socket
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from epitransfer.pipeline.core.workers import executors, machine

# Before numpy and torch are imported: processes of tests that each take all cores wait for one another.
executors.limit_threads()
# Commands without --jobs stay in this process, for the same reason.
machine.usable_cores = lambda: 1
multiprocessing.set_forkserver_preload(["tests.support.preloaded"])
pytest.register_assert_rewrite("tests.support")
pytest_plugins = ["tests.support.cpu_times", "tests.support.ci.journal"]

from filelock import FileLock
from hypothesis import settings

from epitransfer.pipeline.example.flight import NO_ERRORS, Trajectory
from tests.support import fuzzing
from tests.support.flights import BuildOnce, add_products, run_flight, write_small_flight
from tests.support.real_data import shared_folder
from tests.support.scenes.survey_photos import survey_poses, write_survey
from tests.support.servers.fork_server import forked_commands
from tests.support.shared_stages import shared_stages, watched_stages

# The tests start the program many times: it should not be compiled each time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Without keys, the S3 client would ask the network for some.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
# Without a developer key, no test can ask DJI's server.
os.environ.pop("DJI_API_KEY", None)

# A time limit per example fails on a busy machine and says nothing about the code.
# The seed is fixed, except in `make fuzz`.
settings.register_profile("project", deadline=None, derandomize=not fuzzing.mutations_wanted(0))
settings.load_profile("project")

_NO_REAL_DATA = "needs real data"
_LARGE_IMPORT = re.compile(r"^import (torch|huggingface_hub|distributed|s3fs)\b", re.MULTILINE)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keeps the garbage collector from searching all imported libraries again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@cache
def _imports_large(module: Path) -> bool:
    return bool(_LARGE_IMPORT.search(module.read_text("utf-8")))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Does not even import the modules that need large packages, if their tests are left out."""
    expression = config.getoption("markexpr")
    if expression.startswith("not ") and "large" in expression and collection_path.suffix == ".py":
        return _imports_large(collection_path) or None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Gives the mark `large` to the tests of the modules that import such a package."""
    for item in items:
        if _imports_large(item.path):
            item.add_marker("large")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Lists the waiting cases, and the skipped tests by their reason; says how to get the real data."""
    for report in terminalreporter.stats.get("xfailed", ()):
        terminalreporter.write_line(f"{report.head_line} {report.wasxfail}")
    files: defaultdict[str, list[str]] = defaultdict(list)
    for report in terminalreporter.stats.get("skipped", ()):
        files[report.longrepr[2].removeprefix("Skipped: ")].append(Path(report.fspath).stem.removeprefix("test_"))
    for reason, names in sorted(files.items()):
        terminalreporter.write_line(f"skipped {len(names)}: {reason} ({', '.join(sorted(set(names)))})")
    if _NO_REAL_DATA in files:
        terminalreporter.write_line("`make test-data` downloads the real data (160 MB)")


_running: list[pytest.Item] = []
_unchecked_count = fuzzing.mutations_wanted


def _checked_count(*arguments: int, **options: int) -> int:
    """Fails a test that grows with `make fuzz` but that it would not select."""
    if not any(item.get_closest_marker("fuzz") for item in _running):
        pytest.fail("call mutations_wanted only inside a test with @pytest.mark.fuzz")
    return _unchecked_count(*arguments, **options)


fuzzing.mutations_wanted = _checked_count


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    _running.append(item)
    try:
        return (yield)
    finally:
        _running.pop()


def pytest_runtest_setup(item: pytest.Function) -> None:
    """Keeps real data out of `make test`, so that it does the same on every machine."""
    if "shared" in item.fixturenames and not item.get_closest_marker("real"):
        pytest.fail("use the fixture `shared` only in a test with @pytest.mark.real")


@pytest.fixture(scope="session")
def shared() -> Path:
    """The folder with real photo sets. EPITRANSFER_SHARED names it, and then its absence fails; "none" says so."""
    named = os.environ.get("EPITRANSFER_SHARED")
    folder = shared_folder()
    if not (folder / "data").is_dir():
        if named and named != "none":
            pytest.fail(f"EPITRANSFER_SHARED={named} has no data folder")
        pytest.skip(_NO_REAL_DATA)
    return folder


@pytest.fixture(scope="session")
def build_once(tmp_path_factory: pytest.TempPathFactory) -> BuildOnce:
    """Gives a folder by its name. The first of the parallel test processes builds it, and the others wait.

    `.ci/run` names a new folder in EPITRANSFER_BUILT, so that its later steps take what the first has built.
    """
    base = tmp_path_factory.getbasetemp()
    own = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "built"
    root = Path(os.environ.get("EPITRANSFER_BUILT", own))
    root.mkdir(exist_ok=True)

    def built(name: str, build: Callable[[Path], object]) -> Path:
        folder, done = root / name, root / f"{name}.done"
        with FileLock(root / f"{name}.lock"):
            if not done.exists():
                shutil.rmtree(folder, ignore_errors=True)
                build(folder)
                done.touch()
        return folder

    return built


@pytest.fixture(scope="session", autouse=True)
def _forget_callers() -> None:
    """The options of this pytest, and of the Make above it, must not reach those that a test starts."""
    for name in ("PYTEST_ADDOPTS", "MAKEFLAGS"):
        os.environ.pop(name, None)


@pytest.fixture(scope="session", autouse=True)
def _watch_stages() -> Iterator[None]:
    with watched_stages():
        yield


@pytest.fixture(autouse=True)
def _share_stages(request: pytest.FixtureRequest, build_once: BuildOnce) -> Iterator[None]:
    with shared_stages(build_once if request.node.get_closest_marker("shares_stages") else None):
        yield


@pytest.fixture(scope="session")
def commands() -> Iterator[Path]:
    """A folder with the command `epitransfer`, for Makefiles and scripts."""
    with forked_commands() as folder:
        yield folder


@pytest.fixture(scope="session")
def small_flight(build_once: BuildOnce) -> Path:
    """An example flight of six small photos, with its tiles and workflow; not to be changed."""
    return build_once("flight", write_small_flight)


@pytest.fixture(scope="session")
def exact_flight(build_once: BuildOnce) -> Path:
    """`small_flight` with an exact lens file, without GNSS drift and rolling shutter; not to be changed."""
    return build_once("exact_flight", lambda folder: write_small_flight(folder, errors=NO_ERRORS))


@pytest.fixture(scope="session")
def small_run(small_flight: Path, build_once: BuildOnce) -> Path:
    """A finished, undisturbed run of `small_flight`, with all products; not to be changed."""
    return build_once("run", lambda folder: add_products(run_flight(small_flight, folder)))


@pytest.fixture(scope="session")
def survey(build_once: BuildOnce) -> tuple[Path, Trajectory]:
    """The photos of a small nadir survey, and their true poses; not to be changed."""
    return build_once("survey", write_survey), survey_poses()


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A local port that refuses connections; no other program can take it during the test."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]

"""The checks of the shared folder, if it exists: each case, and the two promises to users of released versions."""

import os
import sys
from unittest import mock

import pytest

from epitransfer.pipeline.core.workers.executors import _THREAD_COUNT_VARIABLES
from tests.support.cases import judge_check, list_checks, read_waiting, run_check
from tests.support.real_data import shared_folder
from tests.support.servers.fork_server import forked_commands

pytestmark = [pytest.mark.real, pytest.mark.case]

CHECKS = list_checks(shared_folder().resolve() / "cases")
PROMISES = shared_folder().resolve() / "tools/check_released.py"


@pytest.fixture(scope="module")
def programs():
    """The cases run as in a user's shell, where nothing limits the threads."""
    with mock.patch.dict(os.environ):
        for name in _THREAD_COUNT_VARIABLES:
            del os.environ[name]
        with forked_commands() as folder:
            yield folder


@pytest.mark.parametrize("name", CHECKS)
def test_case(name, programs):
    code, output = run_check(CHECKS[name], programs)
    judge_check(name, code, output, read_waiting())


@pytest.mark.landing
@pytest.mark.skipif(not PROMISES.exists(), reason="needs check_released.py")
@pytest.mark.parametrize("kind", ["interface", "answers", "folders", "datasets", "seasons"])
def test_promise(kind):
    code, output = run_check([sys.executable, PROMISES, kind])
    assert code == 0, output

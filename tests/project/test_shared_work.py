"""What saves the tests time gives them the results of the program itself."""

import os
import subprocess
from unittest import mock

import pytest

from epitransfer.stages import depth
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage_keys import PERFORMANCE_FIELDS
from tests.support.flights import copied, epitransfer, outputs
from tests.support.shared_stages import shared_stages

pytestmark = pytest.mark.slow


@pytest.mark.shares_stages
def test_a_shared_stage_is_computed_once_for_each_setting(small_run, tmp_path):
    found = []
    with mock.patch.object(depth, "run", wraps=depth.run) as computed:
        for number, range_m in enumerate((61.5, 61.5, 51.5)):
            run = copied(small_run, tmp_path / str(number))
            epitransfer("depth", run, f"--set=depth.max_range_m={range_m}").check_returncode()
            record = RunFolder(run).stage_record("depth")
            found.append((outputs(run), {key: record[key] for key in record.keys() - PERFORMANCE_FIELDS}))
    assert computed.call_count == 2
    assert found[0] == found[1] != found[2]


def count_computed_depths(run):
    with mock.patch.object(depth, "run", wraps=depth.run) as computed:
        epitransfer("depth", run, "--set=depth.max_range_m=41.5").check_returncode()
    return computed.call_count


@pytest.fixture(scope="module")
def sharing_run(small_run, build_once, tmp_path_factory):
    run = copied(small_run, tmp_path_factory.mktemp("sharing") / "run")
    with shared_stages(build_once):
        count_computed_depths(run)
    return run


@pytest.mark.parametrize("count", [1, pytest.param(0, marks=pytest.mark.shares_stages)])
def test_only_a_marked_test_takes_a_stage_from_the_fixture_of_a_module(sharing_run, small_run, tmp_path, count):
    run = copied(small_run, tmp_path / "run")
    assert count_computed_depths(run) == count
    assert outputs(run) == outputs(sharing_run)


@pytest.mark.parametrize("words", [("schema", "frames"), ("status", "nowhere")])
def test_a_forked_command_answers_as_a_new_process_which_another_variable_starts(commands, tmp_path, words):
    def call(**variables):
        command = [commands / "epitransfer", *words]
        return subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, check=False)

    forked = call()
    new = call(PYTHONPROFILEIMPORTTIME="1")
    assert b"epitransfer.stages.commands.app" in new.stderr
    said = [line for line in new.stderr.splitlines() if not line.startswith(b"import time:")]
    assert (forked.returncode, forked.stdout, forked.stderr.splitlines()) == (new.returncode, new.stdout, said)

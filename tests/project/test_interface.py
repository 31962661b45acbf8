"""Released commands, flags, settings and Python names still exist."""

import importlib
import json
import re

import pytest

from tests.support.flights import epitransfer
from tests.support.real_data import PROJECT

pytestmark = pytest.mark.landing

LINES = (PROJECT / "tests/data/released_interface.txt").read_text("utf-8").splitlines()


def list_released(wanted):
    return {owner: names for kind, owner, *names in map(str.split, LINES[1:]) if kind == wanted}


@pytest.mark.parametrize("command", list_released("command"))
def test_a_command_has_its_flags(command):
    done = epitransfer(*command.split("/"), "--help")
    assert done.returncode == 0
    assert set(list_released("command")[command]) <= set(re.findall(r"--[a-z-]+", done.stdout))


def test_each_stage_has_its_settings():
    today = json.loads(epitransfer("config", "--json").stdout)
    released = list_released("settings")
    assert "ingest" in released
    assert [f"{stage}.{key}" for stage, keys in released.items() for key in keys if key not in today[stage]] == []


def test_the_package_has_its_names():
    package = importlib.import_module("epitransfer")
    assert [name for name in list_released("python")["epitransfer"] if not hasattr(package, name)] == []

"""Released commands, flags, settings and arguments still exist."""

import ast
import importlib
import inspect
import json
import re
import subprocess

import pytest

from tests.support.ci.changes import git
from tests.support.flights import epitransfer
from tests.support.real_data import PROJECT

pytestmark = pytest.mark.landing

LINES = (PROJECT / "tests/data/released_interface.txt").read_text("utf-8").splitlines()
HEADING = (PROJECT / "tests/data/released_names.txt").read_text("utf-8").partition("\n")[0]
RELEASES = re.findall(r"\b[0-9a-f]{7}\b", HEADING)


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


def find_broken_calls(nodes, owner):
    """The public functions and methods that no longer take the arguments of their released source."""
    for node in nodes:
        if not isinstance(node, ast.FunctionDef | ast.ClassDef) or node.name.startswith("_"):
            continue
        today = getattr(owner, node.name)
        if isinstance(node, ast.ClassDef):
            yield from find_broken_calls(node.body, today)
        elif inspect.isfunction(today) and not node.decorator_list:
            named = dict.fromkeys(argument.arg for argument in (*node.args.args, *node.args.kwonlyargs))
            try:
                inspect.signature(today).bind(*node.args.posonlyargs, **named)
            except TypeError as error:
                yield f"{owner.__name__}.{node.name}: {error}"


def test_a_renamed_argument_is_found():
    released = ast.parse("def dumps(obj): ...\ndef loads(text): ...").body
    assert [text.partition(":")[0] for text in find_broken_calls(released, json)] == ["json.loads"]


@pytest.mark.large
@pytest.mark.parametrize("release", RELEASES)
def test_functions_take_their_released_arguments(release):
    try:
        files = git(PROJECT, "ls-tree", "-r", "--name-only", release, "schemas", "pipeline", "stages").split()
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs the history of the project")
    broken = []
    for file in files:
        if file.endswith(".py") and "/_" not in file:
            module = importlib.import_module(file.removesuffix(".py").replace("/", "."))
            broken += find_broken_calls(ast.parse(git(PROJECT, "show", f"{release}:{file}")).body, module)
    assert broken == []

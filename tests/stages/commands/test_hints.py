"""A message names only commands, options and settings that exist."""

import ast
import re
from functools import cache

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.stages.commands.app import COMMANDS
from epitransfer.stages.engine.registry import CONFIG_MODELS
from tests.support.flights import epitransfer
from tests.support.real_data import PROJECT

OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]+")
# What follows a command, up to the end of the clause.
CALL = re.compile(
    r"\b(epitransfer|pip|uv|make|projsync|exiftool|ffmpeg|pdal|dji_irp|dask|ros2?|mcap) ([a-z-]+)([^;,)`\n]*)"
)


@cache
def options_of(command):
    leaves = [["list"], ["fetch"], ["verify"]] if command == "models" else [[]]
    texts = [epitransfer(command, *leaf, "--help").stdout.partition("Options:")[2] for leaf in leaves]
    return {option for text in texts for line in text.splitlines() for option in OPTION.findall(line[:36])}


def spell(node):
    """A text, with X for what is filled in."""
    if isinstance(node, ast.JoinedStr):
        return "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def list_texts():
    for file in sorted([*(PROJECT / "pipeline").rglob("*.py"), *(PROJECT / "stages").rglob("*.py")]):
        nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
        parts = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
        comments = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in set(nodes) - parts - comments:
            if " " in (text := spell(node)) and "--" in text and "var(--" not in text:
                yield file, text


def test_each_option_in_a_message_is_one_of_its_command():
    wrong = []
    for file, text in list_texts():
        for program, command, rest in CALL.findall(text):
            if program == "epitransfer" and command in COMMANDS:
                wrong += [(text, option) for option in OPTION.findall(rest) if option not in options_of(command)]
        # The module of a command speaks to the users of this one. The library speaks to those of any.
        own = [name for name, (module, *_) in COMMANDS.items() if file == PROJECT / f"stages/commands/{module}.py"]
        if text.startswith("estimate for"):
            own = ["run"]
        known = set().union(*map(options_of, own or COMMANDS))
        wrong += [(text, option) for option in OPTION.findall(CALL.sub("", text)) if option not in known]
    assert wrong == []


def test_each_setting_in_a_message_exists():
    named = {found for _, text in list_texts() for found in re.findall(r"--set '?([a-z]+)\.([a-z_]+)[=.]", text)}
    assert len(named) > 30
    assert [(section, key) for section, key in named if key not in CONFIG_MODELS[section].model_fields] == []


@pytest.mark.parametrize("words", [("volume", "run", "--area", "a.geojson"), ("export", "run", "--to", "a.laz")])
def test_a_command_without_settings_says_which_one_takes_them(words, monkeypatch):
    def fail(*_, **__):
        raise InputError("E-HEIGHT-03", "no geoid", hint="--set ingest.geoid=METRES")

    monkeypatch.setattr("epitransfer.stages.commands.export.export_product", fail)
    monkeypatch.setattr("epitransfer.stages.commands.volume.measure_run", fail)
    assert "Add settings to: epitransfer run --out RUN" in epitransfer(*words).stderr

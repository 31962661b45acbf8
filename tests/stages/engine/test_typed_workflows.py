"""Workflow files and options as people type them."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.limits import WORKFLOW_BYTES
from epitransfer.pipeline.inputs.readers.files import find_images
from epitransfer.stages.engine.config import absolute_paths, load_workflow, parse_overrides, resolve_configuration
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.workflow_text import parse_toml


def ingest(folder: Path, lines: str, encoding: str = "utf-8") -> Any:
    path = folder / "flight.toml"
    path.write_bytes(f"[ingest] # pilot's notes\r\nbags = 'b'\r\n{lines}\r\n".encode(encoding))
    return resolve_configuration([("flight.toml", load_workflow(path, CONFIG_MODELS))], CONFIG_MODELS).sections[
        "ingest"
    ]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_encodings(encoding: str, tmp_path: Path) -> None:
    assert ingest(tmp_path, 'photos = "Süd"', encoding).photos == str(tmp_path / "Süd")


@pytest.mark.parametrize(
    "typed",
    [r'"data\flight"', r'"data\\flight"', r"'data\flight'", r'".\data\flight\"', r'"Users\..\data\flight"',
     "\u201cdata/flight\u201d", "\u201edata\\flight\u201c", "\u00a0\u2018data/flight\u2019"],
)  # fmt: skip
def test_ways_to_type_a_path(typed: str, tmp_path: Path) -> None:
    found = ingest(tmp_path, f'photos = {typed} # a "comment"\nlogs = [{typed}, {typed},\n{typed}]')
    assert (found.photos, *found.logs) == (str(tmp_path / "data/flight"),) * 4


@pytest.mark.parametrize("name", ["20240601", "2024_06_01", "2024-06-01", "01.06.2024", "1.10", "1e3", "0601"])
def test_folders_named_by_a_date(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    expected = {"ingest": {"photos": str(tmp_path / name)}}
    assert absolute_paths({"ingest": {"photos": name}}, CONFIG_MODELS, tmp_path) == expected
    assert parse_overrides([f"ingest.photos={name}"], CONFIG_MODELS) == expected
    assert {ingest(tmp_path, f"photos = {typed}").photos for typed in (name, f'"{name}"')} == {str(tmp_path / name)}


def test_a_pattern_in_a_folder_with_brackets(tmp_path: Path) -> None:
    (site := tmp_path / "Site [2]").mkdir()
    (site / "a.jpg").touch()
    assert find_images(ingest(site, 'photos = "*.jpg"').photos) == [str(site / "a.jpg")]


@pytest.mark.parametrize("typed", ['"-33.5"', '"-33,5"', '"-33.5 m"', "\u221233.5"])
def test_ways_to_type_a_geoid_height(typed: str, tmp_path: Path) -> None:
    assert ingest(tmp_path, f"geoid = {typed}").geoid == -33.5


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (r'photos = "C:\Users\pilot"', "forward slashes"),
        ("geoid = -33,5", "decimal point"),
        ("geoid = 33 m", "without its unit"),
        ("geoid = true", "ingest.geoid"),
        ("mount = {pitch_deg = true}", "ingest.mount"),
        ("height_datum = navd88", "in quotes"),
        ("geoid: 3", "write key = value"),
        ("geoid =", "give a value"),
        ("GEOID = 3", "did you mean geoid"),
        ("bags = 'again'", "bags = 'again'"),
        pytest.param("a = " + "[" * 100_000, "nesting", id="lists"),
        pytest.param("a = " + "{a = " * 100_000, "nesting", id="tables"),
        pytest.param('"a" . ' * 100_000 + "a = 1", "nesting", id="keys"),
        pytest.param("[" + "a." * 100_000 + "a]", "nesting", id="sections"),
        pytest.param("#" * WORKFLOW_BYTES.most, "bytes in a workflow", id="size"),
    ],
)
def test_refusals_name_the_cause(line: str, cause: str, tmp_path: Path) -> None:
    with pytest.raises(EpiTransferError, match=cause):
        ingest(tmp_path, line)


@pytest.mark.slow
@given(st.text(" a1.#=,[]{}\"'\\\u201c\u201d\u2212\u00a0ü"), st.booleans())
def test_valid_toml_keeps_its_meaning(text: str, escaped: bool) -> None:
    value = json.dumps(text, ensure_ascii=escaped)
    document = f'path = [{value}, {value}] # {text}\ntitle = "a\\nb"\n1 = 2.5\nlong = ""{value}""\n'
    assert parse_toml(document, "", {"path", "title"}, {"path"}) == tomllib.loads(document)

"""Tests share code through `tests/support` only."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[2]


def imports(folder: str) -> Iterator[tuple[str, list[str]]]:
    """Each import below a folder: its place, and the parts of its name."""
    for path in (PROJECT / folder).rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import | ast.ImportFrom):
                package = f"{'.' * node.level}{node.module}." if isinstance(node, ast.ImportFrom) else ""
                yield from ((f"{path}:{node.lineno}", (package + one.name).split(".")) for one in node.names)


@pytest.mark.slow
def test_tests_import_neither_benchmarks_nor_each_other() -> None:
    # The empty name is that of a relative import.
    forbidden = {"", "tests", "benchmarks"}
    assert [place for place, name in imports("tests") if name[0] in forbidden and name[1:2] != ["support"]] == []

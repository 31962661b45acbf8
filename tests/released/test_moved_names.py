"""Every released module and name works from its old place, and the project itself uses the new one."""

import ast
import importlib
import pickle
import pkgutil
import subprocess
import sys
from functools import reduce
from pathlib import Path

import pytest

from pipeline._released.moved import MOVED
from pipeline.flight import Flight

pytestmark = pytest.mark.landing

PROJECT = Path(__file__).parents[2]
LINES = (PROJECT / "tests" / "data" / "released_names.txt").read_text("utf-8").splitlines()
RELEASED = {module: names for module, *names in map(str.split, LINES[1:])}


@pytest.mark.large
def test_every_released_name_is_in_its_old_place():
    gone = []
    for module, names in RELEASED.items():
        found = importlib.import_module(module)
        gone += [
            f"{module}:{name}"
            for name in names
            if reduce(lambda owner, one: getattr(owner, one, MOVED), name.split("."), found) is MOVED
        ]
    assert gone == [], "add these to pipeline/_released/moved.py"


@pytest.mark.large
def test_the_table_leads_from_released_places_to_the_same_objects_in_todays():
    for old, new in MOVED.items():
        module, _, name = old.partition(":")
        assert not name or name in RELEASED[module], old
        source = PROJECT / new.partition(":")[0].replace(".", "/")
        assert source.with_suffix(".py").is_file() or (source / "__init__.py").is_file(), new
        if not name and not (PROJECT / module.replace(".", "/")).is_dir():
            assert importlib.import_module(old) is importlib.import_module(new)
        elif name:
            place = new if ":" in new else f"{new}:{name.rpartition('.')[2]}"
            assert pkgutil.resolve_name(old) == pkgutil.resolve_name(place)


def test_a_module_that_became_a_package_offers_its_names():
    names = {}
    exec("from pipeline.depth import *", names)  # noqa: S102
    assert names["estimate_depths"].__module__ == "pipeline.depth.estimation"


def test_a_renamed_method_is_bound_to_its_object():
    flight = Flight({"a": 1, "b": 2}, {}, {})
    assert flight.part(["b"]).time_ns == {"b": 2}


def test_a_pickle_with_an_old_name_loads():
    assert pickle.loads(b"cpipeline.points.raster_grid\nGrid\n.").__module__ == "pipeline.rasters.grid"  # noqa: S301


@pytest.mark.parametrize("module", ["pipeline.depth", "pipeline.flight", "pipeline.points.las"])
def test_an_unknown_name_is_the_usual_error(module):
    with pytest.raises(AttributeError, match="has no attribute 'nothing'"):
        _ = importlib.import_module(module).nothing
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module(f"{module}.nothing")


@pytest.mark.slow
def test_old_places_work_in_a_new_process_and_load_nothing_before_their_use():
    code = """
import sys
from stages.app import main
assert not {"numpy", "pipeline.points", "pipeline._released.functions"} & {*sys.modules}
import pipeline.points.tiling
assert "pipeline._released.functions" not in sys.modules
import pipeline.readers.dji_tags
from pipeline.readers import limits, photos
print(pipeline.readers.dji_tags.read_xmp.__name__, photos.PhotoRecord.__name__, limits.NESTING.most)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stdout == "read_xmp PhotoRecord 32\n", done.stderr


@pytest.mark.slow
def test_the_project_imports_nothing_from_an_old_place():
    def exists(module):
        return (PROJECT / f"{module.replace('.', '/')}.py").is_file()

    lost = {(MOVED.get(old.partition(":")[0], old.partition(":")[0]), old.partition(":")[2]) for old in MOVED}
    old = [
        f"{path}:{node.lineno}"
        for folder in ("pipeline", "stages", "tests", "benchmarks", "docs")
        for path in (PROJECT / folder).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.ImportFrom)
        for name in (one.name for one in node.names)
        if not exists(f"{node.module}.{name}")
        and (node.module in MOVED or f"{node.module}.{name}" in MOVED or (node.module, name) in lost)
    ]
    assert old == []

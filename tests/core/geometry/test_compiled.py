"""Compiled loops beside Python, and their cache after updates, damage, and with several processes."""

import importlib
import os
import subprocess
import sys
from pathlib import Path

import numba
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.compiled import compiled, in_place, is_on_disk
from epitransfer.pipeline.core.geometry.kernel_cache import CacheEntry

FILES = {
    "numbers_of_loops": "SCALE = 2.0\nSHIFT = 1.0\n",
    "parts_of_loops": """
from typing import NamedTuple
import numbers_of_loops
from epitransfer.pipeline.core.geometry.compiled import compiled, inlined

class Pair(NamedTuple):
    one: float
    other: float

@inlined
def inner(x):
    return x + numbers_of_loops.SHIFT

@compiled
def outer(x):
    return inner(x) + 10.0
""",
    "loops": """
from numbers_of_loops import SCALE
from parts_of_loops import Pair, outer
from epitransfer.pipeline.core.geometry.compiled import in_place

@in_place
def loop(pair):
    return SCALE * outer(pair.one)
""",
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A folder with `FILES`, and an empty cache of the user."""
    for name, text in FILES.items():
        (tmp_path / f"{name}.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(numba.config, "CACHE_DIR", "")
    monkeypatch.delenv("NUMBA_CACHE_DIR", raising=False)
    monkeypatch.setattr("platformdirs.user_cache_path", lambda *_, **__: tmp_path / "user")
    yield tmp_path
    for name in FILES:
        sys.modules.pop(name, None)


def start_anew():
    """Whether the loop is on disk for a new process, and its result for 3 and 4."""
    for name in FILES:
        sys.modules.pop(name, None)
    loops = importlib.import_module("loops")
    return is_on_disk(lambda: loops.loop(loops.Pair(3.0, 4.0))), loops.loop(loops.Pair(3.0, 4.0))


@pytest.mark.slow
def test_only_a_change_of_what_the_code_is_made_from_compiles_again(project):
    assert start_anew() == (False, 28.0)
    assert start_anew() == (True, 28.0)
    for name, old, new, expected in (
        ("loops", "@in_place", "UNUSED = 1\n# A comment.\n@in_place", (True, 28.0)),
        ("parts_of_loops", "10.0", "20.0", (False, 48.0)),
        ("parts_of_loops", "x + numbers", "x - numbers", (False, 44.0)),
        ("numbers_of_loops", "SCALE = 2.0", "SCALE = 3.0", (False, 66.0)),
        ("numbers_of_loops", "SHIFT = 1.0", "SHIFT = 2.0", (False, 63.0)),
        ("parts_of_loops", "one: float\n    other", "other: float\n    one", (False, 66.0)),
    ):
        path = project / f"{name}.py"
        path.write_text(path.read_text().replace(old, new))
        assert start_anew() == expected, new
    assert len(list(project.rglob("loops.*.bin"))) == 1


@pytest.mark.slow
@pytest.mark.parametrize("damage", [lambda _: b"", lambda data: data[:-9], lambda data: data[:99] + data[99:][::-1]])
def test_a_damaged_file_is_replaced(project, damage):
    start_anew()
    (path,) = project.rglob("loops.*.bin")
    path.write_bytes(damage(path.read_bytes()))
    assert [start_anew(), start_anew()] == [(False, 28.0), (True, 28.0)]


@pytest.mark.slow
def test_an_installation_that_takes_no_files_uses_the_folder_of_the_user_or_none(project):
    # Permissions would not stop root.
    (project / "__pycache__").touch()
    (project / "user").touch()
    assert [start_anew(), start_anew()] == [(False, 28.0)] * 2
    (project / "user").unlink()
    assert [start_anew(), start_anew()] == [(False, 28.0), (True, 28.0)]


def test_a_read_only_installation_gives_what_it_has(project, monkeypatch):
    start_anew()
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setattr(Path, "write_bytes", lambda *_: pytest.fail("nothing needs writing"))
    assert start_anew() == (True, 28.0)


def test_a_class_that_was_defined_again_finds_its_code(project):
    start_anew()
    loops, (path,) = sys.modules["loops"], project.rglob("loops.*.bin")
    path.unlink()
    importlib.reload(sys.modules["parts_of_loops"])
    assert in_place(loops.loop.py_func)(loops.Pair(3.0, 4.0)) == 28.0
    assert start_anew() == (True, 28.0)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["_reduce", "_rebuild"])
def test_a_numba_that_stores_code_in_another_way_compiles_each_time(project, monkeypatch, part):
    monkeypatch.delattr(numba.core.compiler.CompileResult, part)
    assert [start_anew(), start_anew()] == [(False, 28.0)] * 2


def test_each_processor_and_each_kind_of_arguments_has_its_own_entry(project):
    function = importlib.import_module("loops").loop.py_func
    cases = [(kind, processor) for kind in (numba.float32, numba.float64) for processor in ("zen4", "skylake")]
    entries = [CacheEntry.of(function, (kind,), processor, b"") for kind, processor in cases]
    for number, entry in enumerate(entries):
        assert entry.read() is None
        entry.write(bytes([number]))
    assert [entry.read() for entry in entries] == [b"\0", b"\1", b"\2", b"\3"]


@pytest.mark.slow
def test_processes_that_start_together_compile_each_loop_once(project):
    code = (
        "import sys, numpy, loops; kind = getattr(numpy, sys.argv[1]); print(flush=True); input();"
        "print(loops.loop(loops.Pair(kind(3), kind(4))), len(loops.loop._cache._uncached.signatures))"
    )
    options = {"cwd": project, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    kinds = ["float32", "int64"] * 2
    processes = [subprocess.Popen([sys.executable, "-c", code, kind], **options) for kind in kinds]
    for process in processes:
        process.stdout.readline()
    for process in processes:
        print(file=process.stdin, flush=True)
    found = sorted(process.communicate()[0].split() for process in processes)
    assert found == [["28.0", "0"]] * 2 + [["28.0", "1"]] * 2


def shuffle(values, rows, out):
    for i in range(len(rows)):
        out[i, -1] = values[rows[i], -2, 1] // 3 + values[-1, np.uint8(1), i - 2] % 5 + values[i][0][-1] ** 2
        out[-1 - i, 0] += values[1, 1, 0] / 2 > rows[i]


def slide(values):
    return np.array([(2.0 * values[k:] + values[0]).sum() for k in range(3)])


@pytest.mark.slow
@pytest.mark.parametrize("order", ["C", pytest.param("F", marks=pytest.mark.slow)])
def test_indices_and_operators_mean_what_they_mean_in_python(order):
    values = np.random.default_rng(0).integers(-50, 50, (4, 3, 5)).astype(np.int16, order=order)
    rows, (found, expected) = np.array([-4, 3, 0, -1], np.int8), np.ones((2, 4, 2), np.float32)
    in_place(shuffle)(values, rows, found)
    shuffle(values, rows, expected)
    np.testing.assert_array_equal(found, expected)


@pytest.mark.slow
def test_compiled_functions_may_make_arrays_and_keep_none():
    values = np.arange(5.0)
    references = sys.getrefcount(values)
    np.testing.assert_array_equal(compiled(slide)(values), slide(values))
    assert sys.getrefcount(values) == references

"""The wheel, beside a user's own modules with the names of ours."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from pipeline.engine.versions import source_digest

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    (wheel,) = WheelBuilder(str(Path(__file__).parents[2])).build(directory=str(folder), versions=["standard"])
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
    return folder


def python(installed: Path, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PYTHONPATH": f"{folder}{os.pathsep}{installed}"}
    return subprocess.run(
        [sys.executable, *words], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


def test_the_wheel_has_the_same_code_with_its_types(installed: Path, tmp_path: Path) -> None:
    (tmp_path / "schemas").mkdir()
    code = "from epitransfer import *; import pipeline.engine.versions as v; print(v.source_digest(), v.__file__)"
    done = python(installed, tmp_path, "-c", code)
    assert done.stdout.startswith(f"{source_digest()} {installed}"), done.stderr
    assert {one.parent.name for one in installed.glob("*/py.typed")} == {"epitransfer", "pipeline", "schemas", "stages"}


@pytest.mark.parametrize("name", ["schemas.py", "pipeline/__init__.py", "stages.py"])
def test_the_command_works_and_python_names_the_file_in_the_way(installed: Path, tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("raise SystemExit('the module of the user ran')")
    assert "frame_id" in python(installed, tmp_path, "-m", "epitransfer", "schema", "frames").stdout
    assert f"where    {tmp_path / name}\n" in python(installed, tmp_path, "-c", "from epitransfer import run").stderr


def test_a_run_imports_no_slow_library_that_it_does_not_need() -> None:
    stages = "stages.ingest, stages.pair, stages.match, stages.refine, stages.depth, stages.fuse, stages.score"
    code = f"import sys, stages.commands.run, stages.commands.workers, {stages}; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"pandas", "scipy.stats", "scipy.optimize", "scipy.fft", "fsspec", "torch", "plotly"} & {*imported}

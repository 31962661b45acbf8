"""The wheel, beside a user's own modules with the names of ours."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from epitransfer.pipeline.core.versions import source_digest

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


def test_the_wheel_has_the_same_code_under_one_name(installed: Path, tmp_path: Path) -> None:
    code = "from epitransfer.pipeline.core import versions as v; print(v.source_digest(), v.__file__)"
    done = python(installed, tmp_path, "-c", code)
    assert done.stdout.startswith(f"{source_digest()} {installed}"), done.stderr
    assert [one.name for one in installed.iterdir() if not one.suffix] == ["epitransfer"]
    assert all((installed / "epitransfer" / name).is_file() for name in ("py.typed", "workflows/season.mk"))


def test_the_wheel_has_the_recipes_but_not_the_public_flights(installed: Path) -> None:
    of_clone = {file.name for file in (Path(__file__).parents[2] / "workflows").iterdir() if file.is_file()}
    assert {file.name for file in (installed / "epitransfer/workflows").iterdir()} == of_clone


@pytest.mark.parametrize("is_editable", [False, True])
def test_the_modules_of_a_user_stay_theirs(installed: Path, tmp_path: Path, is_editable: bool) -> None:
    (tmp_path / "stages").mkdir()
    for name in ("pipeline.py", "schemas.py", "stages/mine.py"):
        (tmp_path / name).write_text("owner = 'user'")
    code = "from epitransfer import *; import pipeline, schemas, stages.mine as m"
    code += "; print(pipeline.owner, schemas.owner, m.owner)"
    site = tmp_path if is_editable else installed
    assert python(site, tmp_path, "-c", code).stdout.split() == ["user"] * 3
    assert "frame_id" in python(site, tmp_path, "-m", "epitransfer", "schema", "frames").stdout


def list_imports(*modules: str) -> set[str]:
    code = f"import sys, {', '.join(f'epitransfer.{name}' for name in modules)}; print(*sys.modules)"
    return {*subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()}


def test_a_run_imports_no_slow_library_that_it_does_not_need() -> None:
    names = ("commands.run", "commands.workers", "ingest", "pair", "match", "refine", "depth", "fuse", "score")
    imported = list_imports(*(f"stages.{name}" for name in names))
    assert not {"pandas", "scipy.stats", "scipy.optimize", "scipy.fft", "fsspec", "torch", "plotly"} & imported


def test_inspect_and_the_decoder_of_tiles_import_no_slow_library_that_they_do_not_need() -> None:
    slow = {"numba", "rasterio", "shapely", "scipy.spatial", "scipy.ndimage"}
    assert not {*slow, "laspy"} & list_imports("stages.commands.inspect", "pipeline.ingest.inspection")
    assert not {*slow, "pydantic"} & list_imports("pipeline.score.lidar_store")

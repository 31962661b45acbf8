"""What works without optional packages, and the commands that install them."""

from __future__ import annotations

import ast
import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

import pytest

from epitransfer.pipeline.core.extras import EXTRAS
from tests.support.flights import PROGRAM, outputs

PROJECT = Path(__file__).resolve().parents[2]
# Modules of Python itself that Windows or macOS lack.
_NOT_EVERYWHERE = {"crypt", "fcntl", "grp", "posix", "pty", "pwd", "resource", "spwd", "syslog", "termios", "tty"}


def without(packages: Iterable[str], folder: Path, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs the command line as if some packages were not installed, in its workers too."""
    for package in packages:
        place = folder / "missing" / package
        place.mkdir(parents=True)
        text = f"raise ModuleNotFoundError('No module named {package}', name='{package}')\n"
        (place / "__init__.py").write_text(text, encoding="utf-8")
    path = os.pathsep.join([str(folder / "missing"), str(PROJECT), os.environ.get("PYTHONPATH", "")])
    return subprocess.run(
        [*PROGRAM, *map(str, arguments)], env={**os.environ, "PYTHONPATH": path}, cwd=folder, text=True,
        capture_output=True, timeout=180.0, check=False,
    )  # fmt: skip


@pytest.mark.slow
def test_photos_become_the_same_points_without_any_optional_package(
    small_flight: Path, small_run: Path, tmp_path: Path
) -> None:
    packages = {package for extra in EXTRAS.values() for package in extra.modules}
    run = tmp_path / "run"
    done = without([*packages, "pandas"], tmp_path, "run", small_flight / "workflow.toml", "--out", run, "--jobs", 2)
    assert done.returncode == 0, done.stderr
    assert outputs(run) == outputs(small_run)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("extra", "arguments"),
    [
        ("baselines", ("models", "fetch", "zoedepth")),
        ("gis", ("export", "RUN", "--to", "points.copc.laz")),
        ("networks", ("models", "fetch", "xfeat")),
        ("video", ("inspect", "flight.mp4")),
        ("webmap", ("export", "RUN", "--product", "webmap", "--to", "site")),
    ],
)
def test_the_command_that_needs_a_package_names_the_one_that_installs_it(
    small_run: Path, tmp_path: Path, extra: str, arguments: tuple[str, ...]
) -> None:
    (tmp_path / "flight.mp4").write_bytes(b"\0\0\0\x18ftypmp42" + bytes(64))
    given = [small_run if one == "RUN" else one for one in arguments]
    done = without(EXTRAS[extra].modules, tmp_path, *given)
    assert done.returncode == 7, done.stderr
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert {*shlex.split(done.stderr.partition("pip install")[2])} == {*project["optional-dependencies"][extra]}


@pytest.mark.slow
def test_a_video_beside_the_photos_does_not_hide_them(small_flight: Path, tmp_path: Path) -> None:
    photos = shutil.copytree(small_flight / "photos", tmp_path / "photos")
    (photos / "DJI_0099.MP4").write_bytes(b"\0\0\0\x18ftypmp42" + bytes(64))
    done = without(["av"], tmp_path, "inspect", photos)
    assert done.returncode == 0, done.stderr
    assert "pip install 'av>=" in done.stdout
    assert done.stdout.endswith(f"ready: epitransfer run --photos {photos} --out RUN\n")


def test_every_extra_is_in_the_project_file() -> None:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert set(project["optional-dependencies"]) - {"colmap", "bags", "mavlink", "dev", "docs", "test"} == set(EXTRAS)


@pytest.mark.slow
def test_no_module_needs_one_system() -> None:
    """An import at the top of a module fails on systems without it; inside a function it can be avoided."""
    found = [
        f"{path}: {name}"
        for room in ("pipeline", "schemas", "stages")
        for path in (PROJECT / room).rglob("*.py")
        for node in ast.parse(path.read_text(encoding="utf-8")).body
        if isinstance(node, ast.Import | ast.ImportFrom)
        for name in ([one.name for one in node.names] if isinstance(node, ast.Import) else [node.module or ""])
        if name.partition(".")[0] in _NOT_EVERYWHERE
    ]
    assert found == []
    assert sys.stdlib_module_names >= _NOT_EVERYWHERE - {"crypt", "spwd"}

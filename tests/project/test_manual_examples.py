"""The examples of the README and of the task pages work, in the order of their page."""

import os
import re
import shlex
import shutil
import subprocess
import tomllib
from contextlib import chdir
from pathlib import Path

import pytest

from tests.support.flights import BuildOnce, copied, epitransfer
from tests.support.manual import DOCS, PROJECT, list_task_pages, read_examples, write_user_folder

pytestmark = [
    pytest.mark.slow,
    pytest.mark.shares_stages,
    pytest.mark.skipif(shutil.which("make") is None, reason="no make"),
]

# The first runs as one script in test_manual.py, and test_user_matcher.py has the modules of the second.
TESTED_APART = ("python.md", "own_matcher.md")
PAGES = [page for page in (PROJECT / "README.md", *list_task_pages()) if page.name not in TESTED_APART]
PAGES += [page for page in sorted((DOCS / "details").glob("*.md")) if "command" in dict(read_examples(page))]
# `.ci/run` makes the environment and runs the tests; test_make.py has `make example`.
SETUP = ("python3 -m venv ", ". .venv/bin/activate", "make example", "make test")
FINISHED_RUNS = ("mine", "RUN", "may", "june", "runs/may", "runs/june")


@pytest.fixture
def folder(small_flight: Path, build_once: BuildOnce, commands: Path, tmp_path: Path) -> tuple[Path, Path]:
    """A user's folder without runs, whose Makefile finds everything installed; and a finished run."""
    built = build_once("manual", lambda folder: write_user_folder(small_flight, folder))
    own = shutil.copytree(built, tmp_path / "user", ignore=shutil.ignore_patterns("mine"))
    (own / "example").symlink_to(small_flight)
    shutil.copy(PROJECT / "Makefile", own)
    shutil.copytree(PROJECT / "workflows", own / "workflows")
    program = own / ".venv" / "bin" / "epitransfer"
    program.parent.mkdir(parents=True)
    program.symlink_to(commands / "epitransfer")
    for name in ("pyproject.toml", "constraints.txt", ".venv/.core", ".venv/.webmap"):
        (own / name).touch()
    stages = (PROJECT / "workflows" / "deliverables.toml").read_text("utf-8").partition("\n[export]")[0]
    exports = next(text for language, text in read_examples(DOCS / "make.md") if language == "toml")
    (own / "workflows" / "quarry.toml").write_text(f"{stages}\n{exports}".replace("flights/sheffield/", ""), "utf-8")
    for name in ("site.geojson", "piles.geojson"):
        shutil.copy(own / name, own / "workflows")
    return own, built / "mine"


def run_command(line: str, folder: Path, finished: Path) -> tuple[int, str]:
    """The exit code and the messages. What would use the network is only checked."""
    program, *words = shlex.split(line, comments=True)
    if program == "pip":
        extras = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
        return int(any(extra not in extras for extra in re.findall(r"\[(\w+)\]", line))), "unknown extra"
    if program == "make":
        variables = os.environ | {"JOBS": "1", "OPTIONS": "--jobs 1", "MAKEFLAGS": ""}
        made = subprocess.run(["make", *words], cwd=folder, env=variables, capture_output=True, text=True, check=False)
        return made.returncode, made.stderr
    assert program == "epitransfer"
    if words[0] == "grids":
        words.append("--help")
    # The user's survey and reference are those of the example flight.
    if words[0] == "marks":
        words[words.index("--crs") + 1] = "EPSG:32617+5703"
    if "refine.reference=dsm.tif" in words:
        shutil.copy(folder / "reference.tif", folder / "dsm.tif")
    if not {"--photos", "--videos", "--bags", "flight.toml"} & {*words}:
        for name in {*FINISHED_RUNS} & {*words}:
            if not (folder / name).exists():
                copied(finished, folder / name)
    done = epitransfer(*words, cwd=folder)
    return done.returncode, done.stderr


# Depth maps and photos have no place on a map.
@pytest.mark.filterwarnings("ignore::rasterio.errors.NotGeoreferencedWarning")
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_examples_of_a_page_work(page: Path, folder: tuple[Path, Path]) -> None:
    own, finished = folder
    commands = 0
    for language, text in read_examples(page):
        if language == "command" and not text.startswith(SETUP):
            code, messages = run_command(text, own, finished)
            assert code == 0, f"{text}\n{messages}"
            commands += 1
        elif language == "toml":
            (own / "flight.toml").write_text(text, "utf-8")
        elif language == "python" and "dji_irp" not in text:
            with chdir(own):
                exec(text, {})  # noqa: S102 - our own manual
    assert commands > 0

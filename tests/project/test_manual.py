"""The examples of the manual run, and its links lead somewhere."""

import json
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import laspy
import pytest

from epitransfer.pipeline.quality.findings import FINDINGS, Doubt
from tests.support.flights import epitransfer
from tests.support.manual import DOCS, PROJECT, list_task_pages, read_examples


@pytest.mark.slow
def test_the_python_page_runs_as_a_script(small_flight: Path, tmp_path: Path) -> None:
    shutil.copytree(small_flight / "photos", tmp_path / "photos")
    blocks = re.findall(r"```python\n(.*?)```", (DOCS / "python.md").read_text("utf-8"), re.DOTALL)
    (tmp_path / "page.py").write_text("\n".join(blocks), "utf-8")
    done = subprocess.run([sys.executable, "page.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    # Six photos are a weak flight, and their points and their export say so.
    warnings = done.stderr.splitlines()[::2]
    assert ["VerdictWarning: Verdict: check." in warning for warning in warnings] == [True, True]
    accuracy, points, error = done.stdout.splitlines()
    assert accuracy.startswith("Verdict: check.")
    assert "All 6 photos are mapped" in accuracy
    assert 500 < int(points.split()[0]) <= len(laspy.read(tmp_path / "points.laz").points)
    assert error.startswith("E-RUN-04")


def test_a_user_reads_little() -> None:
    assert sum(len(page.read_text("utf-8").split()) for page in list_task_pages()) <= 17_000
    assert len((PROJECT / "README.md").read_text("utf-8").split()) <= 800
    pages = (page for page in DOCS.rglob("*.md") if page.relative_to(DOCS).parts[0] != "site")
    assert sum(len(page.read_text("utf-8").split()) for page in pages) <= 60_000


def anchors(page: Path) -> set[str]:
    titles = re.findall(r"^#+ (.*)", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def test_links_lead_to_pages_and_headings() -> None:
    broken = []
    # `make docs` writes these two folders.
    pages = [page for page in DOCS.rglob("*.md") if page.relative_to(DOCS).parts[0] not in {"reference", "site"}]
    for page in (*DOCS.parent.glob("*.md"), *pages):
        for file, anchor in re.findall(r"\]\(([\w./-]+\.\w+|(?=#))#?([\w-]*)\)", page.read_text("utf-8")):
            target = page.parent / (file or page.name)
            # Sphinx checks the links to the pages that it writes.
            if target.resolve().parent == DOCS / "reference":
                continue
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(DOCS.parent)}: {file}#{anchor}")
    assert broken == []


def test_pages_that_the_sources_name_exist() -> None:
    folders = [DOCS.parent / name for name in ("pipeline", "stages", "workflows", "benchmarks")]
    files = [file for folder in folders for file in folder.rglob("*") if file.suffix in {".py", ".toml", ".jinja"}]
    named = {page for file in files for page in re.findall(r"\bdocs/([\w/]+\.md)", file.read_text("utf-8"))}
    assert "control_points.md" in named
    assert {page for page in named if not (DOCS / page).exists()} == set()


def test_each_reason_of_the_verdict_has_its_limit_and_a_remedy_with_real_settings_and_commands() -> None:
    page = (DOCS / "remedies.md").read_text("utf-8")
    rows = dict(re.findall(r"\n\| `(.*?)` \|.*\| (.*) \|", page))
    assert {doubt: rows[doubt].replace("`", "") for doubt in Doubt} == {d: FINDINGS[d].remedy for d in Doubt}
    settings = json.loads(epitransfer("config", "--json").stdout)
    keys = re.findall(r"`(\w+)\.(\w+)", page)
    assert ("refine", "mode") in keys
    assert [(stage, key) for stage, key in keys if key not in settings[stage]] == []
    commands = re.findall(r"`epitransfer (\w+)([^`]*)`", page)
    assert commands
    for command, words in commands:
        done = epitransfer(command, "--help")
        assert done.returncode == 0
        assert all(flag in done.stdout for flag in re.findall(r"--[\w-]+", words))


@pytest.mark.slow
def test_the_settings_that_the_task_pages_name_exist() -> None:
    settings = json.loads(epitransfer("config", "--json").stdout)
    pattern = rf"`(?:--set )?({'|'.join(settings)})\.(\w+)"
    named = {key for page in list_task_pages() for key in re.findall(pattern, page.read_text("utf-8"))}
    assert ("score", "lidar_crs") in named
    file_suffixes = {"html", "json", "toml", "pdf", "tif"}
    assert {(stage, key) for stage, key in named if key not in {*settings[stage], *file_suffixes}} == set()


def test_make_results_replaces_only_the_text_between_its_marks(tmp_path: Path) -> None:
    script = runpy.run_path(str(DOCS / "results.py"))
    page = Path(shutil.copy(PROJECT / "benchmarks/paper_tables.md", tmp_path))
    old = page.read_text("utf-8")
    names = ("results", "paper tables", "real depths")
    script["write_blocks"](page, {name: [f"new {name}"] for name in names})
    new = page.read_text("utf-8")
    for name in names:
        assert f"{script['BEGIN'].format(name)}\n\nnew {name}\n\n{script['END'].format(name)}" in new
    assert re.split(r"(?s)<!--.*?<!-- end", new) == re.split(r"(?s)<!--.*?<!-- end", old)


def test_the_readme_imports_only_what_its_installation_has() -> None:
    core = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    installed = {"epitransfer", *(re.split(r"[^\w-]", line)[0] for line in core)}
    code = "\n".join(text for language, text in read_examples(PROJECT / "README.md") if language == "python")
    imported = set(re.findall(r"(?m)^(?:import|from) (\w+)", code))
    assert imported
    assert imported <= installed

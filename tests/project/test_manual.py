"""The examples of the manual run, and its links lead somewhere."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import laspy

DOCS = Path(__file__).parents[2] / "docs"


def test_the_python_page_runs_as_a_script(small_flight: Path, tmp_path: Path) -> None:
    shutil.copytree(small_flight / "photos", tmp_path / "photos")
    blocks = re.findall(r"```python\n(.*?)```", (DOCS / "python.md").read_text("utf-8"), re.DOTALL)
    (tmp_path / "page.py").write_text("\n".join(blocks), "utf-8")
    done = subprocess.run([sys.executable, "page.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    accuracy, points, error = done.stdout.splitlines()
    assert accuracy.startswith("6 of 6 photos are mapped")
    assert 500 < int(points.split()[0]) <= len(laspy.read(tmp_path / "points.laz").points)
    assert error.startswith("E-RUN-04")


def anchors(page: Path) -> set[str]:
    titles = re.findall(r"^#+ (.*)", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def test_links_lead_to_pages_and_headings() -> None:
    broken = []
    for page in (*DOCS.parent.glob("*.md"), *DOCS.glob("*.md"), *DOCS.glob("inputs/*.md")):
        for file, anchor in re.findall(r"\]\(([\w./-]+\.\w+|(?=#))#?([\w-]*)\)", page.read_text("utf-8")):
            target = page.parent / (file or page.name)
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.name}: {file}#{anchor}")
    assert broken == []

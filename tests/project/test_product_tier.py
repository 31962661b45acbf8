"""Which tests of the products CI runs after a change."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.product_tier import ALL_TESTS, PRODUCTS, WHOLE_CHAIN, choose_tests
from tests.support.real_data import PROJECT

MESH_TEST = "tests/meshes/test_orbit.py"
RELEASED_FILES = {
    "pyproject.toml": 'project.version = "1"\n',
    "constraints.txt": "numpy==2\n",
    "pipeline/stereo/sky.py": "old\n",
    MESH_TEST: "old\n",
}


def git(folder: Path, *words: str) -> str:
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    return subprocess.check_output(["git", "-C", folder, *author, *words], text=True).strip()


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def commit(project: Path) -> str:
    git(project, "add", ".")
    git(project, "commit", "-qm", "change")
    return git(project, "rev-parse", "--short", "HEAD")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    for name, text in RELEASED_FILES.items():
        write(folder / name, text)
    git(folder, "init", "-q")
    write(folder / "tests/data/released_names.txt", f"# Each module of 0123abc and {commit(folder)}.\n")
    commit(folder)
    return folder


@pytest.mark.costly
@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("pipeline/pairing.py", "new\n", ()),
        ("pipeline/stereo/sky.py", "new\n", PRODUCTS["dense"].tests),
        ("pipeline/report/web_new.js", "new\n", PRODUCTS["web map"].tests),
        (MESH_TEST, "@pytest.mark.costly\nnew\n", (MESH_TEST,)),
        (MESH_TEST, "@pytest.mark.costly\nold\n", ()),
        ("constraints.txt", "numpy==3\n", ALL_TESTS),
        ("pyproject.toml", 'project.version = "2"\n', ALL_TESTS),
    ],
)
def test_a_change_calls_for_its_tests_before_and_after_its_commit(project, name, text, expected):
    write(project / name, text)
    tests, _ = choose_tests(project)
    assert set(tests) == {WHOLE_CHAIN, *expected}
    commit(project)
    assert choose_tests(project)[0] == tests


@pytest.mark.costly
def test_a_checkout_without_the_release_runs_all(project, tmp_path):
    git(tmp_path, "clone", "-q", "--depth=1", project.as_uri(), "shallow")
    assert choose_tests(tmp_path / "shallow")[0] == ALL_TESTS
    shutil.rmtree(project / ".git")
    assert choose_tests(project)[0] == ALL_TESTS


def test_each_path_of_a_product_exists():
    sources = [path for product in PRODUCTS.values() for path in product.sources]
    assert [path for path in (*sources, *ALL_TESTS) if not any(PROJECT.glob(f"{path}*"))] == []

"""A plugin of pytest that gives the slow tests of the products their mark, and can leave out unchanged products."""

import re
import subprocess
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.real_data import PROJECT


@dataclass(frozen=True)
class Product:
    """The files of a product, by the beginnings of their paths."""

    sources: tuple[str, ...]
    tests: tuple[str, ...]


PRODUCTS = {
    "dense": Product(
        sources=("pipeline/stereo/", "stages/dense.py"),
        tests=("tests/stereo/", "tests/stages/test_dense", "tests/released/test_search_loops.py"),
    ),
    "rasters": Product(
        sources=("pipeline/rasters/", "stages/surface.py", "stages/terrain.py", "stages/orthophoto.py"),
        tests=("tests/rasters/",),
    ),
    "meshes": Product(
        sources=(
            "pipeline/meshes/",
            "pipeline/exports/gltf.py",
            "pipeline/exports/tileset.py",
            "pipeline/exports/wavefront.py",
            "stages/mesh.py",
        ),
        tests=("tests/meshes/", "tests/exports/test_mesh_formats.py"),
    ),
    "classes": Product(
        sources=("pipeline/classes/", "pipeline/exports/buildings.py", "stages/classes.py"),
        tests=("tests/classes/", "tests/stages/test_classes.py"),
    ),
    "bands": Product(
        sources=(
            "pipeline/radiometry/",
            "pipeline/exports/band_maps.py",
            "pipeline/exports/index_maps.py",
            "pipeline/exports/temperature_map.py",
        ),
        tests=(
            "tests/radiometry/",
            "tests/rasters/test_ortho_bands.py",
            "tests/rasters/test_temperature_map.py",
            "tests/report/test_index_layer.py",
        ),
    ),
    "marks": Product(
        sources=("pipeline/marking/", "pipeline/report/marks", "stages/commands/marks"),
        tests=("tests/marking/", "tests/report/test_marks_page.py", "tests/stages/test_marks.py"),
    ),
    "web map": Product(
        sources=(
            "pipeline/report/web_",
            "stages/commands/compare_site.py",
            "stages/commands/export_webmap.py",
            "stages/commands/sites.py",
        ),
        tests=("tests/report/test_web_",),
    ),
}
# From photos through dense points to surface, terrain, classes, orthophoto and mesh.
WHOLE_CHAIN = "tests/stages/test_product_keys.py"


def _list_tests(products: Iterable[Product]) -> tuple[str, ...]:
    return WHOLE_CHAIN, *(path for product in products for path in product.tests)


ALL_TESTS = _list_tests(PRODUCTS.values())


def choose_tests(project: Path) -> tuple[tuple[str, ...], str]:
    """The beginnings of the paths of the tests that the changes since the last release call for, and the reason."""
    heading = (project / "tests/data/released_names.txt").read_text("utf-8").partition("\n")[0]
    release = re.findall(r"\b[0-9a-f]{7,40}\b", heading)[-1]
    try:
        released_version = _parse_version(_git(project, "show", f"{release}:pyproject.toml"))
        changes = _list_changes(project, release)
    except (OSError, subprocess.CalledProcessError):
        return ALL_TESTS, f"all, because Git cannot compare with the release {release}"
    if _parse_version((project / "pyproject.toml").read_text("utf-8")) != released_version:
        return ALL_TESTS, "all, because this is a new release"
    if "constraints.txt" in changes:
        return ALL_TESTS, "all, because the pinned libraries changed"
    names = [name for name, product in PRODUCTS.items() if any(path.startswith(product.sources) for path in changes)]
    changed_tests = [path for path in changes if path.startswith(ALL_TESTS)]
    tests = *_list_tests(PRODUCTS[name] for name in names), *changed_tests
    listing = ", ".join(names + changed_tests) or "nothing"
    return tests, f"the whole chain, and what changed since {release}: {listing}"


def _git(project: Path, *words: str) -> str:
    return subprocess.run(["git", *words], cwd=project, capture_output=True, text=True, check=True).stdout


def _parse_version(pyproject: str) -> str:
    return tomllib.loads(pyproject)["project"]["version"]


def _list_changes(project: Path, release: str) -> list[str]:
    """The files that differ, committed or not. The mark `costly` does not count: it changes no slow test."""
    rows = _git(project, "diff", "--numstat", "--no-renames", "-I", "@pytest.mark.costly$", release, "--")
    new_files = _git(project, "ls-files", "--others", "--exclude-standard")
    return [row.split("\t")[-1] for row in rows.splitlines()] + new_files.splitlines()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--changed-products", action="store_true", help="leave out the slow tests of unchanged products")


def pytest_itemcollected(item: pytest.Item) -> None:
    is_slow = item.get_closest_marker("slow") or item.get_closest_marker("real")
    if is_slow and item.nodeid.startswith(ALL_TESTS):
        item.add_marker("product")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("changed_products"):
        tests, _ = choose_tests(PROJECT)
        unchanged = {item for item in items if item.get_closest_marker("product") and not item.nodeid.startswith(tests)}
        config.hook.pytest_deselected(items=list(unchanged))
        items[:] = [item for item in items if item not in unchanged]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if config.getoption("changed_products"):
        _, reason = choose_tests(PROJECT)
        terminalreporter.write_line(f"tests of products: {reason}")

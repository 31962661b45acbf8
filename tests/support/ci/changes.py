"""Chooses the files of slow tests that a change calls for, within a budget."""

import ast
import re
import subprocess
from collections import Counter
from pathlib import PurePosixPath
from statistics import mean
from typing import NamedTuple

_SLOW_MARK = re.compile(r"\bmark\.(slow|real)\b")
# For what no test imports, by its top folder or file: how the source of a test shows that it uses it.
_MANUAL = re.compile(r"README|\bdocs\b|support\.manual")
_USES = {
    "docs": _MANUAL,
    "README.md": _MANUAL,
    "workflows": re.compile(r"\bworkflows\b|Makefile"),
    "Makefile": re.compile(r'Makefile|"make"'),
}


class Choice(NamedTuple):
    """Test files, by their paths in the project."""

    chosen: list[str]
    left_out: list[str]


def git(project, *words):
    return subprocess.run(["git", *words], cwd=project, capture_output=True, text=True, check=True).stdout


def list_changes(project, base):
    """The files that differ from a commit, whether they are committed or not."""
    changed = git(project, "diff", "--name-only", "--no-renames", base, "--")
    new = git(project, "ls-files", "--others", "--exclude-standard")
    return {*changed.splitlines(), *new.splitlines()}


def choose_test_files(project, changes, seconds, done, budget_s):
    """All changed files of slow tests, then as many as fit of those that test a changed module.

    Those that import such a module, or use a changed page, workflow or Makefile, come before the others of its room.
    Cheap ones come before costly ones. `seconds` has the stored time of each test. Those in `done` have run, and cost
    nothing.
    """
    sources = _read_slow_test_files(project)
    costs_s = _estimate_costs(sources, seconds, done)
    modules = {_name_module(path) for path in changes if path.endswith(".py")}
    uses = {_USES[top] for top in (PurePosixPath(path).parts[0] for path in changes) if top in _USES}
    rooms = tuple(filter(None, map(_find_room, changes)))

    chosen = sorted(changes & sources.keys())
    unchanged = sorted(sources.keys() - changes, key=lambda path: (costs_s[path], path))
    importers = [
        path
        for path in unchanged
        if modules & _list_imports(sources[path]) or any(use.search(sources[path]) for use in uses)
    ]
    neighbours = [path for path in unchanged if path.startswith(rooms) and path not in importers]

    spent_s = sum(costs_s[path] for path in chosen)
    left_out = []
    for path in importers + neighbours:
        if costs_s[path] == 0.0:
            continue
        if spent_s + costs_s[path] <= budget_s:
            chosen.append(path)
            spent_s += costs_s[path]
        else:
            left_out.append(path)
    return Choice(chosen, sorted(left_out))


def _read_slow_test_files(project):
    files = [*project.glob("tests/**/test_*.py"), *project.glob("benchmarks/**/test_*.py")]
    sources = {file.relative_to(project).as_posix(): file.read_text("utf-8") for file in files}
    # The cases run only in their turn.
    return {path: text for path, text in sources.items() if _SLOW_MARK.search(text) and "mark.case" not in text}


def _estimate_costs(paths, seconds, done):
    """The CPU seconds that each file still needs. One without stored times counts as an average file."""
    whole_s = Counter()
    remaining_s = Counter()
    for test, test_s in seconds.items():
        path = test.partition("::")[0]
        whole_s[path] += test_s
        if test not in done:
            remaining_s[path] += test_s
    average_s = mean(whole_s.values())
    return {path: remaining_s[path] if path in whole_s else average_s for path in paths}


def _name_module(path):
    module = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    return module if module.startswith(("tests", "benchmarks")) else f"epitransfer.{module}"


def _find_room(path):
    """The folder of the tests that mirror a source file, which need not be Python; None for other files."""
    top, *below = PurePosixPath(path).parts
    if top == "stages":
        return "tests/stages/"
    if top == "pipeline":
        return "/".join(["tests", *below[:-1][:2], ""])
    return None


def _list_imports(source):
    """The modules that a file imports; also the names that it takes from them, since these may be modules."""
    modules = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            modules.add(node.module)
            modules.update(f"{node.module}.{alias.name}" for alias in node.names)
    return modules

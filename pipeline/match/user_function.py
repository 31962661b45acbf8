"""A function of the user, which a setting names as "module:function". Only `load` imports its module."""

from __future__ import annotations

import ast
import importlib
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import dataclass
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import MissingDependencyError

# The threads of a Dask worker share its modules and its output, and the user's code may not expect threads.
_RUNNING = threading.Lock()


@dataclass(frozen=True, slots=True)
class UserFunction:
    """The module lies in `folder`, or else it is installed."""

    folder: Path
    module: str
    function: str

    @classmethod
    def parse(cls, setting: str) -> UserFunction | None:
        """From "folder/module:function", in which the folder is optional; None for any other text."""
        path, _, function = setting.rpartition(":")
        folder, module = os.path.split(path.removesuffix(".py"))
        is_valid = all(name.isidentifier() for name in (*module.split("."), function))
        # Every process has another `__main__`.
        return cls(Path(folder), module, function) if is_valid and module != "__main__" else None

    @property
    def name(self) -> str:
        """Without the folder, which tables and reports must not show."""
        return f"{self.module}:{self.function}"

    @property
    def _package(self) -> str:
        return self.module.partition(".")[0]

    def lies_in(self, folder: Path) -> bool:
        """Whether a folder has the module."""
        return bool(_list_files_in(folder, self._package))

    def list_files(self) -> list[Path]:
        """The source of its module or package, and of those in `folder` that it imports."""
        if self.lies_in(self.folder):
            return sorted(file for files in self._find_neighbours().values() for file in files)
        if spec := _find_installed(self._package):
            return _list_files(spec)
        raise MissingDependencyError(
            "E-MATCH-02", "cannot find the module of match.matcher", found=self.name,
            expected=f"the file {self.folder / self._package}.py, or an installed package {self._package}",
            hint=f"put {self._package}.py beside the workflow file, or install it",
        )  # fmt: skip

    def _find_neighbours(self) -> dict[str, list[Path]]:
        """The files of all modules in `folder` that the function needs, by their names."""
        files: dict[str, list[Path]] = {}
        waiting = [self._package]
        while waiting:
            name = waiting.pop()
            if name not in files:
                files[name] = _list_files_in(self.folder, name)
                waiting += [imported for file in files[name] for imported in _list_imports(file)]
        return {name: own for name, own in files.items() if own}

    @contextmanager
    def running(self) -> Iterator[None]:
        """While the user's code runs, it can import its neighbours, and prints beside the log."""
        with _RUNNING, redirect_stdout(sys.stderr):
            sys.path.insert(0, str(self.folder))
            try:
                yield
            finally:
                sys.path.remove(str(self.folder))

    def load(self, digest: str) -> Callable[..., Any]:
        """Imports the function, once in each process for each `digest` of its files. Raises what the module raises."""
        with self.running():
            return _import_anew(self, digest)

    def list_editable_packages(self) -> set[str]:
        """Those that a notebook or a worker may still hold in an earlier state. Python's own folders are not edited."""
        if self.lies_in(self.folder):
            return set(self._find_neighbours())
        is_editable = any(not _is_library(file) for file in self.list_files())
        return {self._package} if is_editable else set()


@lru_cache(maxsize=1)
def _import_anew(user: UserFunction, _digest: str) -> Callable[..., Any]:
    editable = user.list_editable_packages()
    for name in [name for name in sys.modules.copy() if name.partition(".")[0] in editable]:
        del sys.modules[name]
    importlib.invalidate_caches()
    # Python's bytecode would hide an edit within the same second.
    was_off = sys.dont_write_bytecode
    sys.dont_write_bytecode = True
    try:
        return getattr(importlib.import_module(user.module), user.function)
    finally:
        sys.dont_write_bytecode = was_off


def _is_library(file: Path) -> bool:
    return "site-packages" in file.parts or file.is_relative_to(Path(ast.__file__).parent)


def _list_files_in(folder: Path, name: str) -> list[Path]:
    spec = PathFinder.find_spec(name, [str(folder)])
    if spec is None:
        return []
    # A folder without `__init__.py`, such as the clone of a library, does not hide the installed package.
    installed = None if spec.origin else _find_installed(name)
    return [] if installed and installed.origin else _list_files(spec)


def _find_installed(name: str) -> ModuleSpec | None:
    with suppress(ImportError, ValueError):
        return find_spec(name)
    return None


def _list_files(spec: ModuleSpec) -> list[Path]:
    if spec.submodule_search_locations is not None:
        return sorted(file for folder in spec.submodule_search_locations for file in Path(folder).rglob("*.py"))
    return [Path(spec.origin)] if spec.origin and spec.has_location else []


def _list_imports(file: Path) -> Iterator[str]:
    """The packages that a file imports. One that cannot be parsed imports none, and fails when it is loaded."""
    with suppress(SyntaxError, ValueError, OSError):
        for node in ast.walk(ast.parse(file.read_bytes())):
            if isinstance(node, ast.Import):
                yield from (alias.name.partition(".")[0] for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                yield node.module.partition(".")[0]

"""Serves the names in `moved.MOVED` from their released places. Nothing is imported before its old name is used."""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from pipeline._released.moved import MOVED

_MODULES = {old: new for old, new in MOVED.items() if ":" not in old}


def _names_by_module() -> dict[str, dict[str, str]]:
    """By today's module: each name that it has lost, and the place of that name as `module:name`."""
    found: dict[str, dict[str, str]] = {}
    for old, new in MOVED.items():
        module, _, name = old.partition(":")
        if name:
            place = new if ":" in new else f"{new}:{name.rpartition('.')[2]}"
            found.setdefault(_MODULES.get(module, module), {})[name] = place
    return found


_NAMES = _names_by_module()


class _Finder:
    """Finds modules that have moved, and those that have lost a name."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, _: object = None) -> ModuleSpec | None:
        if name not in _MODULES and name not in _NAMES:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None:
            return ModuleSpec(name, _AliasLoader()) if name in _MODULES else None
        spec.loader = _SourceLoader(name, spec.origin)
        return spec


class _AliasLoader(Loader):
    """Makes the old name of a module a second name of the same module, so that assignments reach it too."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(_MODULES[module.__name__])


class _SourceLoader(SourceFileLoader):
    """Loads a module as usual, then lets it and its classes answer to the names that they have lost."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = partial(_find_lost_name, module)
        for name, place in _NAMES.get(self.name, {}).items():
            owner, _, method = name.rpartition(".")
            if owner:
                setattr(getattr(module, owner), method, _MovedMethod(place))


def _find_lost_name(module: ModuleType, name: str) -> Any:
    if place := _NAMES.get(module.__name__, {}).get(name):
        return pkgutil.resolve_name(place)
    # A module that became a package. `from package import submodule` asks here before it imports the submodule.
    if module.__name__ in _MODULES and not PathFinder.find_spec(name, module.__path__):
        if name == "__all__":
            return [one for one in dir(import_module(_MODULES[module.__name__])) if not one.startswith("_")]
        if not name.startswith("__"):
            return getattr(import_module(_MODULES[module.__name__]), name)
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


class _MovedMethod:
    """A method that is now a function or has another name."""

    def __init__(self, place: str) -> None:
        self._place = place

    def __get__(self, instance: object, owner: type) -> Any:
        return pkgutil.resolve_name(self._place).__get__(instance, owner)


def install() -> None:
    """Lets `import` find the released names."""
    sys.meta_path.insert(0, _Finder())

"""Keeps the machine code of compiled loops on disk, for any number of processes, machines and versions.

Numba's own cache notices no change in another file, and processes that write at once can mix up its entries.
"""

# mypy: disable-error-code="attr-defined"
from __future__ import annotations

import hashlib
import inspect
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from enum import EnumMeta
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

import numba
import numpy as np
import platformdirs
from filelock import FileLock

from epitransfer.pipeline.core.files.writing import finished_file

# Their versions stand for their code.
_LIBRARIES = {"numba", "numpy", "llvmlite", *sys.stdlib_module_names}
_SETTINGS = ("OPT", "BOUNDSCHECK", "LOOP_VECTORIZE", "SLP_VECTORIZE", "DEBUGINFO_DEFAULT")
# After this time, a process stops waiting for another one, and compiles for itself.
_LONGEST_WAIT_S = 120.0
_DIGEST_BYTES = hashlib.sha256().digest_size


@dataclass(frozen=True, slots=True)
class CacheEntry:
    """The file for one function with one kind of arguments on one kind of machine. A new version replaces it."""

    paths: tuple[Path, ...]  # it is read from any of them, and written to the first that allows it
    source: bytes  # digest of all that the code is made from

    @classmethod
    def of(cls, function: Any, arguments: tuple[Any, ...], processor: object, compiler: bytes) -> CacheEntry:
        """The entry for numba's types of the arguments; `compiler` stands for the way in which it is compiled."""
        versions = sys.implementation.cache_tag, numba.__version__, np.__version__
        settings = [getattr(numba.config, name) for name in _SETTINGS]
        kind = _digest((processor, versions, settings, arguments)).hex()[:20]
        name = f"{function.__module__}.{function.__name__}-{kind}.bin"
        package = Path(inspect.getfile(function)).parent
        paths = [Path(numba.config.CACHE_DIR or package / "__pycache__") / name]
        # A batch job may have no home folder.
        with suppress(RuntimeError):
            users = platformdirs.user_cache_path("epitransfer", appauthor=False).expanduser()
            paths.append(users / "kernels" / _digest(package).hex()[:12] / name)
        return cls(tuple(paths), _digest((compiler, _describe((function, arguments), (), set()))))

    def read(self) -> bytes | None:
        """The code, unless it is missing, damaged or out of date."""
        for path in self.paths:
            with suppress(OSError):
                stored = path.read_bytes()
                if stored[:_DIGEST_BYTES] == self._seal(code := stored[_DIGEST_BYTES:]):
                    return code
        return None

    def write(self, code: bytes) -> None:
        """Puts the whole file in place at once. If no folder takes it, the next process compiles again."""
        for path in self.paths:
            with suppress(OSError):
                with finished_file(path, is_durable=False) as temporary:
                    temporary.write_bytes(self._seal(code) + code)
                return

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Waits for a process that compiles the same. This only saves work, so a disk without locks is no error."""
        with ExitStack() as held:
            for path in self.paths:
                with suppress(OSError, NotImplementedError):
                    path.parent.mkdir(parents=True, exist_ok=True)
                    if os.access(path.parent, os.W_OK):
                        held.enter_context(FileLock(path.with_suffix(".lock"), _LONGEST_WAIT_S, fallback_to_soft=False))
                        break
            yield

    def _seal(self, code: bytes) -> bytes:
        return hashlib.sha256(self.source + code).digest()


def _digest(value: object) -> bytes:
    return hashlib.sha256(repr(value).encode()).digest()


def _describe(value: Any, names: tuple[str, ...], seen: set[object]) -> object:  # noqa: C901
    """A value as the compiler sees it: a function with all that it uses, in any file; of a module, only `names`."""
    if callable(value):
        value = inspect.unwrap(value)
    match value:
        case FunctionType() if value not in seen and value.__module__.partition(".")[0] not in _LIBRARIES:
            seen.add(value)
            names = _names(value.__code__)
            used = [value.__globals__[name] for name in names if name in value.__globals__]
            used += [cell.cell_contents for cell in value.__closure__ or ()]
            return _describe((value.__code__, value.__defaults__, *used), names, seen)
        case ModuleType() if value.__name__.partition(".")[0] not in _LIBRARIES and (value, names) not in seen:
            seen.add((value, names))
            return [_describe(vars(value).get(name), names, seen) for name in names]
        case CodeType():
            return value.co_code, value.co_names, value.co_varnames, _describe(value.co_consts, names, seen)
        case tuple():
            return _describe(type(value), names, seen), [_describe(part, names, seen) for part in value]
        case numba.types.BaseTuple():
            return _describe((getattr(value, "instance_class", None), *value.types), names, seen)
        case np.ndarray():
            return value.dtype, value.shape, value.strides, _digest(value.tobytes())
        case frozenset():
            return sorted(map(repr, value))
        case EnumMeta():
            return repr(value.__members__)
        case type():
            return value, getattr(value, "_fields", None), getattr(value, "_field_defaults", None)
    return getattr(value, "__name__", value)


def _names(code: CodeType) -> tuple[str, ...]:
    """The global names and attributes in some code, and in the functions inside it."""
    return code.co_names + tuple(name for part in code.co_consts if isinstance(part, CodeType) for name in _names(part))

"""Compiles loops over arrays to machine code with numba, and keeps the code in the cache of `kernel_cache`."""

# mypy: disable-error-code="no-untyped-call, attr-defined, call-overload, call-arg"
from __future__ import annotations

import gc
import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, TypeVar

import numba
from numba.extending import register_jitable

from epitransfer.pipeline.core.geometry.kernel_cache import CacheEntry

# Sums may be reordered, but checks for NaN must stay.
_MATH = {"reassoc", "contract", "arcp", "nsz"}
# A call that is not inlined reaches another copy of the function when the code comes from disk, with other last digits.
_OPTIONS = {"fastmath": _MATH, "error_model": "numpy", "no_cfunc_wrapper": True, "forceinline": True}
_THIS_FILE = Path(__file__).read_bytes()
_MAY_COMPILE = ContextVar("may_compile", default=True)
Function = TypeVar("Function", bound=Callable[..., Any])


def compiled(function: Function) -> Function:
    """Compiles a function at its first call; the result stays on disk."""
    return _kernel(function, allocates=True)


def in_place(function: Function) -> Function:
    """As `compiled`, for a function that neither allocates nor returns an array. It compiles and loads faster."""
    return _kernel(function, allocates=False)


def unlocked(function: Function) -> Function:
    """As `in_place`, for a function that lets other threads run meanwhile."""
    return _kernel(function, allocates=False, is_unlocked=True)


def inlined(function: Function) -> Function:
    """Lets compiled functions call a function, which must not allocate arrays. For Python it stays as it is."""
    register_jitable(**_OPTIONS, _nrt=False)(function)
    return function


def is_on_disk(call: Callable[[], object]) -> bool:
    """Makes a call that loads compiled functions; gives up at the first one that would have to be compiled."""
    before = _MAY_COMPILE.set(False)
    try:
        call()
    except _NotOnDiskError:
        return False
    finally:
        _MAY_COMPILE.reset(before)
    return True


class _NotOnDiskError(Exception):
    pass


def _kernel(function: Any, *, allocates: bool, is_unlocked: bool = False) -> Any:
    jit = numba.njit(**_OPTIONS, _nrt=allocates, nogil=is_unlocked)
    kernel = jit(function)
    # Numba has no public place for another cache. If a version lacks this one, each process compiles for itself.
    if hasattr(getattr(kernel, "_cache", None), "load_overload"):
        kernel._cache = _DiskCache(jit(function), allocates)  # noqa: SLF001
    return kernel


class _DiskCache:
    """Takes the place of numba's cache of one function. No other code here uses numba's inner parts."""

    cache_path = None  # for numba's statistics

    def __init__(self, uncached: Any, allocates: bool) -> None:
        self._uncached, self._allocates = uncached, allocates

    def load_overload(self, signature: Any, context: Any) -> Any:
        """The code for these types of arguments. Missing code is compiled here, so that one lock covers it."""
        types = tuple(signature)
        compiler = _THIS_FILE + bytes([self._allocates])
        entry = CacheEntry.of(self._uncached.py_func, types, context.codegen().magic_tuple(), compiler)
        if result := self._read(entry, types, context):
            return result
        # Before the error, so that forks of this process need not repeat it.
        context.refresh()
        if not _MAY_COMPILE.get():
            raise _NotOnDiskError
        with entry.lock():
            return self._read(entry, types, context) or self._compile(entry, types)

    def save_overload(self, signature: Any, result: Any) -> None:
        """`load_overload` has saved it."""

    def _read(self, entry: CacheEntry, types: tuple[Any, ...], context: Any) -> Any:
        if not (code := entry.read()):
            return None
        # This imports all of numba, which only code with arrays of its own needs.
        if self._allocates:
            context.refresh()
        with suppress(AttributeError, TypeError):  # a version of numba that stores its code in another way
            result = numba.core.compiler.CompileResult._rebuild(context, *pickle.loads(code))  # noqa: S301, SLF001
            # A class that cannot be imported comes back as a copy.
            return result._replace(signature=result.signature.replace(args=types))
        return None

    def _compile(self, entry: CacheEntry, types: tuple[Any, ...]) -> Any:
        with _without_garbage_collection():
            self._uncached.compile(types)
        # As if it were read from disk: without the notes of the compiler.
        result = self._uncached.overloads[types]._replace(type_annotation="", metadata=None)
        with suppress(AttributeError, TypeError):  # as in `_read`
            # Code with dynamic globals holds addresses of this process.
            if not result.library.has_dynamic_globals:
                entry.write(numba.core.serialize.dumps(result._reduce()))  # noqa: SLF001
        return result


@contextmanager
def _without_garbage_collection() -> Iterator[None]:
    """The compiler makes millions of objects, which the collector would search again and again."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()

"""Compiles loops over arrays to machine code."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import numba
from numba.extending import register_jitable

# Sums may be reordered, but checks for NaN must stay.
_MATH = {"reassoc", "contract", "arcp", "nsz"}
# A call that is not inlined reaches another copy of the function when the code comes from disk, with other last digits.
_OPTIONS: dict[str, Any] = {"fastmath": _MATH, "error_model": "numpy", "no_cfunc_wrapper": True, "forceinline": True}
Function = TypeVar("Function", bound=Callable[..., Any])


def compiled(function: Function) -> Function:
    """Compiles a function at its first call; the result stays on disk."""
    found: Any
    try:
        found = numba.njit(cache=True, **_OPTIONS)(function)
    except RuntimeError:
        # No folder is writable, so every process compiles for itself.
        found = numba.njit(**_OPTIONS)(function)
    return found


def inlined(function: Function) -> Function:
    """Lets compiled functions of the same file call a function, which must not allocate arrays."""
    register: Any = register_jitable
    register(_nrt=False, **_OPTIONS)(function)
    return function

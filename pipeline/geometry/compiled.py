"""Compiles loops over arrays to machine code."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import numba

# Sums may be reordered, but checks for NaN must stay.
_MATH = {"reassoc", "contract", "arcp", "nsz"}
Function = TypeVar("Function", bound=Callable[..., Any])


def compiled(function: Function) -> Function:
    """Compiles a function at its first call; the result stays on disk."""
    found: Any
    try:
        found = numba.njit(cache=True, fastmath=_MATH, error_model="numpy")(function)
    except RuntimeError:
        # No folder is writable, so every process compiles for itself.
        found = numba.njit(fastmath=_MATH, error_model="numpy")(function)
    return found

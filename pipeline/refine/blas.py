"""BLAS and LAPACK on blocks of larger matrices, in place. Unlike SciPy's wrappers, these calls let other threads run.

All matrices are float64 and have contiguous rows. Fortran sees their transposes.
"""

from __future__ import annotations

from collections.abc import Callable
from ctypes import CFUNCTYPE, byref, c_double, c_int, c_void_p
from functools import cache

import numpy as np
from numba.extending import get_cython_function_address

from epitransfer.pipeline.core.geometry.arrays import Floats


def factorize_upper(matrix: Floats) -> bool:
    """Replaces the upper half by U, with U^T U = matrix; returns whether the matrix is positive definite."""
    failed_column = c_int()
    if matrix.size:
        _call("lapack", "dpotrf", b"L", _count(len(matrix)), *_block(matrix), byref(failed_column))
    return not failed_column.value


def solve_upper(upper: Floats, right: Floats, *, is_transposed: bool = False) -> None:
    """Replaces `right` (s, c) by U^-1 right, or by U^-T right."""
    if right.size:
        form = b"R", b"L", _flag(is_transposed=is_transposed), b"N"
        _call("blas", "dtrsm", *form, *map(_count, right.shape[::-1]), _factor(1.0), *_block(upper), *_block(right))


def subtract_square(total: Floats, rows: Floats) -> None:
    """Subtracts rows^T rows from the upper half of `total`."""
    if rows.size:
        sizes = map(_count, rows.shape[::-1])
        _call("blas", "dsyrk", b"L", b"N", *sizes, _factor(-1.0), *_block(rows), _factor(1.0), *_block(total))


def add_product(total: Floats, left: Floats, right: Floats, factor: float, *, is_first: bool = False) -> None:
    """Adds factor left right to `total`, or with `is_first` replaces it. Both may be transposes of matrices."""
    if not total.size:
        return
    if not left.size:
        total[...] = 0.0 if is_first else total
        return
    operands = right, left
    are_transposed = [operand.strides[1] != operand.itemsize for operand in operands]
    blocks = [
        _block(operand.T if turned else operand) for operand, turned in zip(operands, are_transposed, strict=True)
    ]
    flags = [_flag(is_transposed=turned) for turned in are_transposed]
    sizes = map(_count, (*total.shape[::-1], len(right)))
    kept = _factor(0.0 if is_first else 1.0)
    _call("blas", "dgemm", *flags, *sizes, _factor(factor), *blocks[0], *blocks[1], kept, *_block(total))


def _flag(*, is_transposed: bool) -> bytes:
    return b"T" if is_transposed else b"N"


def _count(value: int) -> object:
    return byref(c_int(value))


def _factor(value: float) -> object:
    return byref(c_double(value))


def _block(matrix: Floats) -> tuple[int, object]:
    """The address, and the distance between rows. That of a single row may be anything."""
    row_bytes, column_bytes = matrix.strides
    has_contiguous_rows = matrix.shape[1] == 1 or column_bytes == matrix.itemsize
    if matrix.dtype != np.float64 or not has_contiguous_rows or (len(matrix) > 1 and row_bytes <= 0):
        raise ValueError(f"BLAS needs contiguous rows of float64, not {matrix.dtype} with strides {matrix.strides}")
    return matrix.ctypes.data, _count(max(row_bytes // matrix.itemsize, matrix.shape[1]))


def _call(library: str, name: str, *arguments: object) -> None:
    _find_routine(library, name, len(arguments))(*arguments)


@cache
def _find_routine(library: str, name: str, n_arguments: int) -> Callable[..., None]:
    address = get_cython_function_address(f"scipy.linalg.cython_{library}", name)
    return CFUNCTYPE(None, *[c_void_p] * n_arguments)(address)

"""Array types for signatures, and covariances from columns."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
Singles = NDArray[np.float32]
Ints = NDArray[np.int64]
Bools = NDArray[np.bool_]
Bytes = NDArray[np.uint8]
AnyArray = NDArray[Any]

SIGMA_PER_MAD = 1.4826
"""Sigma of a Gaussian over its median absolute deviation."""


def plain(values: Any, dtype: type = np.float64) -> AnyArray:
    """A contiguous, writable array. A loop would be compiled again for every other kind."""
    found: AnyArray = np.ascontiguousarray(values, dtype)
    return found if found.flags.writeable else found.copy()


def covariances_from_columns(columns: Sequence[AnyArray]) -> Floats:
    """Covariances, (n, 3, 3) m^2, from columns (n,) of sigma x, y, z and covariance xy, xz, yz."""
    sx, sy, sz, xy, xz, yz = (np.asarray(column, np.float64) for column in columns)
    rows = (sx**2, xy, xz, xy, sy**2, yz, xz, yz, sz**2)
    return np.stack(rows, axis=-1).reshape(-1, 3, 3)


def to_finite_numbers(value: object) -> Floats:
    """The numbers of a user's argument; none if it has anything but finite numbers."""
    try:
        return np.asarray_chkfinite(value, np.float64)
    except (TypeError, ValueError):
        return np.empty(0)

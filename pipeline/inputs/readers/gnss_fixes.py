"""The kinds of GNSS fix, and how far the accuracy that a receiver states for each is believed."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.inputs.readers.flight_log import FIX_3D, PositionStream

# MAVLink's GPS_FIX_TYPE.
FIX_FLOAT, FIX_FIXED, FIX_PPP = 5, 6, 8
# The least sigmas, horizontal and vertical. A receiver states its noise, and leaves out its slow errors.
# Those of a plain fix, also with SBAS, are the scatter of flown logs: see docs/results/accuracy.md.
PLAIN_SIGMAS_M = 0.7, 1.4
_FLOAT_SIGMAS_M = 0.2, 0.3
_FIXED_SIGMAS_M = 0.01, 0.015
# Some drivers state no accuracy, and DataFlash logs round a few millimetres to zero.
_UNSTATED_FIXED_SIGMAS_M = 0.02, 0.03
# Only a fixed solution states a smaller horizontal sigma. A plain receiver may state 0.13 m.
FIXED_BELOW_M = 0.1


def limit_sigmas(fixes: PositionStream, fix_types: AnyArray) -> PositionStream:
    """The fixes with no smaller sigmas than their (n,) types allow."""
    is_fixed = fix_types == FIX_FIXED
    is_float = np.isin(fix_types, (FIX_FLOAT, FIX_PPP))
    sigmas_m = np.column_stack([fixes.sigma_horizontal_m, fixes.sigma_vertical_m])
    sigmas_m = np.where(np.isnan(sigmas_m) & is_fixed[:, None], _UNSTATED_FIXED_SIGMAS_M, sigmas_m)
    least_m = np.select([is_fixed[:, None], is_float[:, None]], [_FIXED_SIGMAS_M, _FLOAT_SIGMAS_M], PLAIN_SIGMAS_M)
    level_m, up_m = np.maximum(sigmas_m, least_m).T
    return replace(fixes, sigma_horizontal_m=level_m, sigma_vertical_m=up_m)


def infer_fix_type(sigma_horizontal_m: float, *, has_base: bool) -> int:
    """For a message that has no type, and may not even say whether a base station corrects it."""
    if sigma_horizontal_m < FIXED_BELOW_M:
        return FIX_FIXED
    return FIX_FLOAT if has_base else FIX_3D

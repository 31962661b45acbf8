"""Numbers as a surveyor writes them: in one unit, and with no digit beyond their sigma."""

from __future__ import annotations

import math

_LAST_DIGIT = 0.001
_ROUNDS_TO_2 = 1.95
_ROUNDS_TO_10 = 9.95
_SIGNIFICANT_SIGMAS = 2.0


def format_metres(length_m: float) -> str:
    """Two significant digits."""
    return f"{_round(max(length_m, _LAST_DIGIT), _count_decimals(length_m / _ROUNDS_TO_10))} m"


def format_share(share: float) -> str:
    """In percent, with two significant digits."""
    return format_metres(100.0 * share).replace("m", "%")


def format_estimate(value: float, sigma: float) -> str:
    """Both to the first digit of the sigma; to the second if the first is a 1."""
    decimals = _count_decimals(sigma / _ROUNDS_TO_2)
    return f"{_round(value, decimals)} ± {_round(max(sigma, _LAST_DIGIT), decimals)}" if sigma else f"{value:.3g} ± 0"


def format_bound(value: float, sigma: float) -> str | None:
    """The size that a value does not exceed; None if it differs significantly from zero."""
    margin = _SIGNIFICANT_SIGMAS * max(sigma, _LAST_DIGIT)
    if abs(value) > margin:
        return None
    decimals = _count_decimals(sigma / _ROUNDS_TO_2)
    return _round(math.ceil((abs(value) + margin) * 10.0**decimals) / 10.0**decimals, decimals)


def _count_decimals(step: float) -> int:
    """Those up to the first digit of a number."""
    return -math.floor(math.log10(max(step, _LAST_DIGIT))) if math.isfinite(step) else 0


def _round(value: float, decimals: int) -> str:
    return f"{round(value, decimals):z.{max(decimals, 0)}f}"

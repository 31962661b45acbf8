"""The result of a flight's check of its own sigmas."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Difference:
    """By how much two independent results differ (root mean square)."""

    size: float
    sigmas: float  # The same in predicted sigmas
    count: float = 1.0  # Number of independent differences

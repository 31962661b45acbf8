"""The result of a flight's check of its own sigmas. Only earlier versions let them grow by its `factor`."""

from __future__ import annotations

import math
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Difference:
    """By how much two independent results differ (root mean square)."""

    size: float
    sigmas: float  # The same in predicted sigmas
    count: float = 1.0  # Number of independent differences

    @property
    def factor(self) -> float:
        """By how much the sigmas must grow; 1 for a difference that chance explains in about 19 of 20 flights."""
        return math.sqrt(max(1.0, self.sigmas**2 - 3.0 / math.sqrt(self.count)))


@dataclass(frozen=True, slots=True)
class SelfCheck:
    """What a flight says about its own sigmas; None for what it cannot check."""

    # Only the released `compare_halves` sets the first two.
    focal: Difference | None = None  # Between the halves, as a share; of the camera that agrees least
    heights: Difference | None = None  # Between the halves, m
    control: Difference | None = None  # Between each control point and the map without it, m per axis

    @property
    def factor(self) -> float:
        """By how much all sigmas grow. A survey is better evidence than the halves."""
        found = self.control or self.heights
        return found.factor if found else 1.0

"""The result of a flight's check of its own sigmas, and by how much they grow."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

_NOTABLE = 1.05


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

    # Only runs of earlier versions have compared their halves.
    focal: Difference | None = None  # Between the halves, as a share; of the camera that agrees least
    heights: Difference | None = None  # Between the halves, m
    control: Difference | None = None  # Between each control point and the map without it, m per axis

    @property
    def factor(self) -> float:
        """By how much all sigmas grow. A survey is better evidence than the halves."""
        found = self.control or self.heights
        return found.factor if found else 1.0

    @property
    def lens_factor(self) -> float:
        """By how much the errors that come from the lenses grow."""
        return max(self.factor, self.focal.factor if self.focal else 1.0)

    def facts(self) -> dict[str, Any]:
        """The check for the manifest."""
        return asdict(self) | {"factor": self.factor, "lens_factor": self.lens_factor}


def describe_growth(facts: Mapping[str, Any]) -> str:
    """Why the sigmas grew, from `SelfCheck.facts`; empty if they hardly did."""
    reasons = []
    if facts.get("factor", 1.0) >= _NOTABLE:
        what = "the control points from the map without them" if facts["control"] else "the flight's halves in height"
        size_m = (facts["control"] or facts["heights"])["size"]
        reasons.append(f"{what} ({size_m:.2f} m), so the sigmas of the poses are {facts['factor']:.1f} times larger")
    if facts.get("lens_factor", 1.0) >= _NOTABLE * facts.get("factor", 1.0):
        reasons.append(
            f"the focal lengths of the flight's halves ({100.0 * facts['focal']['size']:.2g} %), so the sigmas of the "
            f"lens are {facts['lens_factor']:.1f} times larger"
        )
    return f"Some results differ more than predicted: {'; '.join(reasons)}." if reasons else ""

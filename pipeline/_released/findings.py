"""What the verdict and the report no longer use: the check of a flight's halves, and limits of repeated findings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from pipeline.engine.facts import RunFacts, SharedError
from pipeline.engine.remarks import ASPRS_MIN_CHECKPOINTS
from pipeline.points.geoparquet import PointDataset
from pipeline.refinement.flight.self_check import SelfCheck
from pipeline.report.run_data import RunData

GAUSSIAN_SHARES = {1: 0.6827, 2: 0.9545}
WITHIN_TOLERANCE = {1: 0.10, 2: 0.05}
UNSEEN_SHARE = 0.3
BIN_TIMES = 1.5
BIN_LEAST = 100
MASKED_SHARE = 0.3
UNCOMMON_SHARE = 0.5
_NOTABLE = 1.05


def find_focal_lengths(facts: RunFacts) -> list[SharedError]:
    """As `RefineFacts.focal_lengths`."""
    return facts.refine.focal_lengths


def open_points(run: RunData) -> PointDataset | None:
    """As `RunData.points`."""
    return run.points


def _lens_factor(self: SelfCheck) -> float:
    """By how much the errors that come from the lenses grow."""
    return max(self.factor, self.focal.factor if self.focal else 1.0)


lens_factor = property(_lens_factor)


def facts(self: SelfCheck) -> dict[str, Any]:
    """The check for the manifest."""
    return asdict(self) | {"factor": self.factor, "lens_factor": _lens_factor(self)}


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


def required_checkpoints() -> int:
    """The number that the ASPRS standard asks for."""
    return ASPRS_MIN_CHECKPOINTS

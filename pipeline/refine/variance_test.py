"""The one test of a group of observations: are they noisier than stated? It is a likelihood-ratio test."""

from __future__ import annotations

import math

from epitransfer.pipeline.core.facts import ObservationGroup, ObservationKind

LIMIT = 9.55
"""Of twice the logarithm of the likelihood ratio. One in a thousand sound groups exceeds it."""
# With less redundancy, the residuals say nothing about a sigma.
_LEAST_REDUNDANCY = 0.5


def measure_excess(factor: float, redundancy: float) -> float:
    """The test value of an estimated variance that is `factor` times the stated one; 0 if it is smaller."""
    return redundancy * (factor - 1.0 - math.log(factor)) if factor > 1.0 else 0.0


def describe_group(
    kind: ObservationKind,
    part: str,
    unit: str,
    *,
    count: int,
    redundancy: float,
    square: float,
    stated: float,
    used: float | None = None,
    source: str = "",
) -> ObservationGroup:
    """A row of the table. `square` is the sum of the squared residuals, in the sigmas that were `used`."""
    used = stated if used is None else used
    is_known = redundancy >= _LEAST_REDUNDANCY
    estimated = used * math.sqrt(square / redundancy) if is_known else 0.0
    value = measure_excess((estimated / stated) ** 2, redundancy)
    return ObservationGroup(
        kind=kind,
        part=part,
        source=source,
        unit=unit,
        count=count,
        redundancy=round(redundancy, 1),
        stated_sigma=_round(stated),
        used_sigma=_round(used),
        estimated_sigma=_round(estimated) if is_known else None,
        test_value=round(value, 1) if is_known else None,
        passed=bool(value <= LIMIT) if is_known else None,
    )


def _round(sigma: float) -> float:
    return float(f"{sigma:.3g}")

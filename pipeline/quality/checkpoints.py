"""Which checkpoints count, and which are far off. The gate, the verdict and the report all ask here."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from statistics import median

from epitransfer.pipeline.core.facts import CheckpointErrors, RunFacts, SurveyError
from epitransfer.pipeline.quality.rounding import format_metres

_VEGETATED = re.compile(r"(?<![a-z])(vva|veg|vegetated)(?![a-z])", re.IGNORECASE)
WRONG_SIGMAS = 4.0  # chance does not explain four sigmas at one surveyed point, length or logged value
MARK_ERROR = 0.001  # of the distance, about three pixels; the marks of surveyed points are often that far off
BOTH_CAUSES = (
    "either their survey or the map is wrong there. Check their coordinates and marks, and remove a wrong one from "
    "the list; if they are right, add control points"
)


def is_vegetated(name: str) -> bool:
    """Whether a checkpoint counts only in the vegetated vertical accuracy (VVA)."""
    return bool(_VEGETATED.search(name))


def list_open_points(checked: CheckpointErrors | None) -> list[SurveyError]:
    """Those that are not vegetated."""
    return [point for point in checked.points if not is_vegetated(point.name)] if checked else []


def measure_open_rmse(errors_m: Mapping[str, float]) -> tuple[float, int] | None:
    """The RMSE of the errors at the checkpoints that are not vegetated, m, and their number; None without any."""
    counted_m = [error_m for name, error_m in errors_m.items() if not is_vegetated(name)]
    return (math.hypot(*counted_m) / math.sqrt(len(counted_m)), len(counted_m)) if counted_m else None


def list_judged_points(facts: RunFacts) -> list[SurveyError]:
    """The open points of both lists. Heights without a zero that could be wrong count from their median."""
    lists = map(list_open_points, (facts.score.checkpoints, facts.refine.checkpoints))
    points = [*{point.name: point for some in lists for point in some}.values()]
    if not points or facts.refine.is_tied or facts.ingest.height_datum not in {"unknown", "takeoff"}:
        return points
    shift_m = median(point.error_m[2] for point in points)
    return [point.model_copy(update={"error_m": [*point.error_m[:2], point.error_m[2] - shift_m]}) for point in points]


def find_far_checkpoints(facts: RunFacts) -> dict[str, float]:
    """The size of each error that its sigma does not explain, m, by name; the largest first."""
    least_m = MARK_ERROR * (facts.depth.distance_m or 0.0)
    far = {
        point.name: math.hypot(*point.error_m)
        for point in list_judged_points(facts)
        if any(
            abs(error_m) > max(WRONG_SIGMAS * sigma_m, least_m)
            for error_m, sigma_m in zip(point.error_m, point.sigma_m, strict=True)
        )
    }
    return dict(sorted(far.items(), key=lambda item: -item[1]))


def label_far_checkpoints(far: Iterable[tuple[str, float]]) -> list[str]:
    """Each name with the size of its error."""
    return [f"{name} ({format_metres(size_m)} off)" for name, size_m in far]


def list_unmeasured(facts: RunFacts) -> list[str]:
    """The far checkpoints that an earlier version has left out, so that their errors are not known."""
    return [name for name in facts.refine.checkpoints_far_off if not is_vegetated(name)]

"""The errors of a map: one figure for each quantity, from the best source that the run has."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from pipeline.engine._rounding import format_bound, format_estimate, format_metres
from pipeline.engine.facts import (
    CheckpointErrors,
    Estimate,
    MapAccuracy,
    PlacedBy,
    RunFacts,
    ScoreFacts,
    require,
)
from pipeline.engine.findings import (
    DOUBTFUL_SIGMAS,
    FINDINGS,
    can_judge_shape,
    describe_small_score,
    find_loose_placement,
)
from pipeline.engine.progress import pluralize
from pipeline.engine.verdict import is_unusable, judge_run


class Evidence(StrEnum):
    """Where a figure comes from."""

    CHECKPOINTS = "checkpoints"
    REFERENCE = "reference"
    PREDICTION = "prediction"


@dataclass(frozen=True, slots=True)
class ErrorFigure:
    """A length, in the unit of the map."""

    value: float
    source: Evidence
    sigma: float | None = None  # of the value itself, where it is known; without the error of the reference

    def __str__(self) -> str:
        """The size; with the sigma if that reaches its first digit, and as a bound if it is not significant."""
        size = abs(self.value)
        if not self.sigma or 10.0 * self.sigma < size:
            return format_metres(size)
        bound = format_bound(size, self.sigma)
        return f"under {bound} m" if bound else f"{format_estimate(size, self.sigma)} m"


@dataclass(frozen=True, slots=True)
class QualityIssue:
    """A reason to distrust a result."""

    rule: str
    rank: str  # serious, caution or note
    text: str


@dataclass(frozen=True, slots=True)
class Assessment:
    """The typical errors of a map. None is not known; an unusable map has no figure."""

    horizontal: ErrorFigure | None = None  # of a point, with the shift of the whole map
    vertical: ErrorFigure | None = None  # likewise
    within: ErrorFigure | None = None  # of a height, without that shift
    worst: ErrorFigure | None = None  # the same in the worst 5 % of the map: two sigmas
    height_shift: ErrorFigure | None = None  # of the whole map; positive if it is too high
    checkpoints: int = 0
    has_unit: bool = True  # whether the lengths are metres
    remarks: tuple[QualityIssue, ...] = ()  # the findings that leave the verdict as it is
    shape: ErrorFigure | None = None  # of a height, without the shift, turn, tilt and scale of the whole map
    local: ErrorFigure | None = None  # of a height, against the points around it
    predicted: Mapping[str, ErrorFigure] = field(default_factory=dict, hash=False)  # also of what was measured

    def to_json(self) -> dict[str, Any]:
        """The JSON object."""
        return asdict(self)

    def to_columns(self) -> dict[str, float | str | None]:
        """The main figures and their sources, for a table or for the metadata of a file."""
        figures = {"horizontal": self.horizontal, "vertical": self.vertical, "within": self.within, "shape": self.shape}
        unit = "_m" if self.has_unit else ""
        return {
            **{f"{name}_error{unit}": one.value if one else None for name, one in figures.items()},
            **{f"{name}_source": str(one.source) if one else "" for name, one in figures.items()},
        }

    def describe_source(self, figure: ErrorFigure) -> str:
        """Whether one of the figures was measured, and how."""
        if figure.source is Evidence.CHECKPOINTS:
            return f"measured at {pluralize(self.checkpoints, 'checkpoint')}"
        return "measured against the reference" if figure.source is Evidence.REFERENCE else "predicted"


_Figures = dict[str, ErrorFigure]


def assess(facts: RunFacts, checkpoints: Mapping[str, Any] | None = None) -> Assessment:
    """The figures of a run. Earlier versions kept the `checkpoints` of `score` only in its metrics."""
    if checkpoints and checkpoints["n"]:
        score = facts.score | ScoreFacts(checkpoints=CheckpointErrors.of(checkpoints))
        facts = facts.model_copy(update={"score": score})
    found = Assessment(has_unit=facts.ingest.has_unit, remarks=tuple(_list_remarks(facts)))
    if facts.fuse.accuracy is None or is_unusable(judge_run(facts)):
        return found
    found = replace(found, predicted=_predict(facts, facts.fuse.accuracy))
    predicted = _predict(facts, facts.fuse.accuracy, _measure_scatter(facts))
    figures: dict[str, Any] = predicted | _measure_by_reference(facts, predicted)
    if checked := max(
        filter(None, (facts.score.checkpoints, facts.refine.checkpoints)), key=lambda one: one.n, default=None
    ):
        figures |= _measure_by_checkpoints(checked, figures, facts.score.reference_sigma_m) | {"checkpoints": checked.n}
    if "worst" in figures and figures["worst"].value < figures["within"].value:
        # A larger typical error has refuted this prediction.
        del figures["worst"]
    return replace(found, **figures)


def _list_remarks(facts: RunFacts) -> Iterator[QualityIssue]:
    for kind, finding in FINDINGS.items():
        for rank, condition in (("caution", finding.caution), ("note", finding.note)):
            if condition and (found := condition(facts)):
                yield QualityIssue(kind.value, rank, f"{found} {finding.remedy}".rstrip())


def would_gain_by_tie(facts: RunFacts) -> bool:
    """Whether the tiles of the score would place the map much better, or give its heights a zero."""
    found = facts.score.registration
    if facts.refine.is_tied or not found or found.without_datum_m is None or describe_small_score(facts):
        return False
    shifts = zip((found.horizontal_m, found.up_m), facts.score.reference_sigma_m, strict=True)
    is_off = any(one and abs(one.value) > DOUBTFUL_SIGMAS * math.hypot(one.sigma, sigma_m) for one, sigma_m in shifts)
    return is_off or facts.ingest.height_datum in {"takeoff", "unknown"}


def has_place(facts: RunFacts) -> bool:
    """Whether positions or surveyed points place the map."""
    loose = find_loose_placement(facts)
    return loose is None or loose.by is PlacedBy.POSITIONS


def _predict(facts: RunFacts, expected: MapAccuracy, scatter: float | None = None) -> _Figures:
    values = {"within": expected.within_m, "shape": expected.shape_m, "worst": expected.worst_m}
    values["local"] = expected.local_m
    if has_place(facts):
        values["horizontal"] = expected.horizontal_m
        if facts.refine.is_tied or facts.ingest.height_datum != "unknown":
            values["vertical"] = math.hypot(expected.shared_m, expected.within_m if scatter is None else scatter)
    return {name: ErrorFigure(value, Evidence.PREDICTION) for name, value in values.items() if value is not None}


def _measure_scatter(facts: RunFacts) -> float | None:
    heights = facts.score.heights
    return heights.sigma_m if heights and can_judge_shape(facts) and not describe_small_score(facts) else None


def _measure_by_reference(facts: RunFacts, predicted: _Figures) -> _Figures:
    score, registered = facts.score, facts.score.registration
    figures: _Figures = {}
    if describe_small_score(facts) or not score.heights:
        return figures
    is_independent = not score.is_on_board
    level = registered.horizontal_m if registered and is_independent else None
    if level and not _only_confirms(level, predicted.get("horizontal")):
        figures["horizontal"] = ErrorFigure(level.value, Evidence.REFERENCE, level.sigma)
    if (scatter := _measure_scatter(facts)) is None:
        return figures
    figures["within"] = ErrorFigure(scatter, Evidence.REFERENCE)
    if registered and registered.without_datum_m is not None:
        figures["shape"] = ErrorFigure(registered.without_datum_m, Evidence.REFERENCE)
    if registered and registered.local_m is not None:
        # The shape includes it, but the noise of the neighbours may make it seem larger.
        figures["local"] = ErrorFigure(min(registered.local_m, figures["shape"].value), Evidence.REFERENCE)
    if not is_independent or score.height_zero:
        return figures
    shift = ErrorFigure(require(score.heights).shift_m + score.height_removed_m, Evidence.REFERENCE)
    if registered and (up := registered.up_m):
        shift = ErrorFigure(up.value, Evidence.REFERENCE, up.sigma)
    return figures | {"height_shift": shift, "vertical": replace(shift, value=math.hypot(shift.value, scatter))}


def _only_confirms(measured: Estimate, predicted: ErrorFigure | None) -> bool:
    """Whether a measurement is too rough to show an error as small as the predicted one, and shows none."""
    return predicted is not None and max(predicted.value, measured.value / 2.0) < measured.sigma


def _measure_by_checkpoints(checked: CheckpointErrors, others: _Figures, reference_m: Sequence[float]) -> _Figures:
    """Their RMSE, unless the reference gives a figure more precisely; `reference_m` are the sigmas of its place."""
    figures = {}
    rows = ("horizontal", checked.rmse_h_m, 2, reference_m[0]), ("vertical", checked.rmse_v_m, 1, reference_m[1])
    for name, rmse_m, axes, of_reference_m in rows:
        share = 1.0 / math.sqrt(2.0 * axes * checked.n)
        other = others.get(name)
        # A few checkpoints may be right by chance, so the larger figure gives their sigma.
        is_rival = other is not None and other.source is Evidence.REFERENCE
        if other and is_rival and math.hypot(other.sigma or 0.0, of_reference_m) < share * max(rmse_m, other.value):
            continue
        figures[name] = ErrorFigure(rmse_m, Evidence.CHECKPOINTS, share * rmse_m)
    return figures

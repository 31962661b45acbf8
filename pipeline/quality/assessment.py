"""The errors of a map: one figure for each quantity, from the best source that the run has."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from functools import partial
from operator import attrgetter
from statistics import fmean
from typing import Any

from epitransfer.pipeline.core.facts import (
    CheckpointErrors,
    MapAccuracy,
    MapRegistration,
    PlacedBy,
    RunFacts,
    ScoreFacts,
)
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.quality.checkpoints import list_open_points
from epitransfer.pipeline.quality.findings import (
    FINDINGS,
    LEAST_SCORED,
    can_judge_shape,
    describe_small_score,
    find_loose_placement,
    has_known_focal_length,
)
from epitransfer.pipeline.quality.references import CHECKPOINTS, Quantity, ReferenceKind, find_reference_kind
from epitransfer.pipeline.quality.rounding import format_bound, format_estimate, format_metres, format_share
from epitransfer.pipeline.quality.verdict import is_unusable, judge_run


class FigureSource(StrEnum):
    """Where a figure comes from."""

    CHECKPOINTS = "checkpoints"
    REFERENCE = "reference"
    PREDICTION = "prediction"


@dataclass(frozen=True, slots=True)
class ErrorFigure:
    """A length in the unit of the map, or a share."""

    value: float
    source: FigureSource
    sigma: float | None = None  # of the value itself, where it is known; without the error of the reference
    is_share: bool = False
    coverage: float | None = None  # the share of the points, or of the matches, at which a reference measured it

    def __str__(self) -> str:
        """The size; with the sigma if that reaches its first digit, and as a bound if it is not significant."""
        size = abs(self.value)
        if not self.sigma or 10.0 * self.sigma < size:
            return format_share(size) if self.is_share else format_metres(size)
        factor, unit = (100.0, "%") if self.is_share else (1.0, "m")
        # An RMSE is never zero, however few checkpoints give it.
        if self.source is not FigureSource.CHECKPOINTS and (bound := format_bound(factor * size, factor * self.sigma)):
            return f"under {bound} {unit}"
        return f"{format_estimate(factor * size, factor * self.sigma)} {unit}"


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
    scale: ErrorFigure | None = None  # of the whole map, as a share
    depth: ErrorFigure | None = None  # along its ray, as a share
    relative_depth: ErrorFigure | None = None  # the same without what all depths share; only measured
    measured: Mapping[str, ErrorFigure] = field(default_factory=dict, hash=False)  # also those too rough to lead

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
        if figure.source is FigureSource.CHECKPOINTS:
            return f"measured at {pluralize(self.checkpoints, 'checkpoint')}"
        if figure.coverage is not None and figure.coverage < LEAST_SCORED:
            return f"measured against the reference on {format_share(figure.coverage)} of the map"
        return "measured against the reference" if figure.source is FigureSource.REFERENCE else "predicted"


_Figures = dict[str, ErrorFigure]


def assess(facts: RunFacts, checkpoints: Mapping[str, Any] | None = None) -> Assessment:
    """The figures of a run. Earlier versions kept the `checkpoints` of `score` only in its metrics."""
    if checkpoints and checkpoints["n"]:
        score = facts.score | ScoreFacts(checkpoints=CheckpointErrors.of(checkpoints))
        facts = facts.model_copy(update={"score": score})
    found = Assessment(has_unit=facts.ingest.has_unit, remarks=tuple(_list_remarks(facts)))
    if facts.fuse.accuracy is None or is_unusable(judge_run(facts)):
        return found
    predicted = _predict(facts, facts.fuse.accuracy)
    measured = measure_by_reference(facts)
    lists = [one for one in (facts.score.checkpoints, facts.refine.checkpoints) if one and _count_open(one)]
    if checked := max(lists, key=_count_open, default=None):
        rivals = {} if describe_small_score(facts) else measured
        measured |= _measure_by_checkpoints(checked, rivals, facts.score.reference_sigma_m)
        found = replace(found, checkpoints=_count_open(checked))
    leading = {name: figure for name, figure in measured.items() if not _only_confirms(figure, predicted.get(name))}
    if describe_small_score(facts) and "within" in leading:
        # A small part does not show how its heights fit the rest.
        leading["within"] = max(leading["within"], predicted["within"], key=attrgetter("value"))
    figures: dict[str, Any] = predicted | leading
    if "worst" in figures and figures["worst"].value < figures["within"].value:
        # A larger typical error has refuted this prediction.
        del figures["worst"]
    return replace(found, predicted=predicted, measured=measured, **figures)


def _list_remarks(facts: RunFacts) -> Iterator[QualityIssue]:
    for kind, finding in FINDINGS.items():
        for rank, condition in (("caution", finding.caution), ("note", finding.note)):
            if condition and (found := condition(facts)):
                yield QualityIssue(kind.value, rank, f"{found} {finding.remedy}".rstrip())


def has_place(facts: RunFacts) -> bool:
    """Whether positions or surveyed points place the map."""
    loose = find_loose_placement(facts)
    return loose is None or loose.by is PlacedBy.POSITIONS


def _predict(facts: RunFacts, expected: MapAccuracy) -> _Figures:
    values = {"within": expected.within_m, "shape": expected.shape_m, "worst": expected.worst_m}
    values["local"] = expected.local_m
    if has_place(facts):
        values["horizontal"] = expected.horizontal_m
        if facts.refine.is_tied or facts.ingest.height_datum != "unknown":
            values["vertical"] = math.hypot(expected.shared_m, expected.within_m)
    # A map without a unit has no scale that could be wrong.
    shares = {"scale": expected.scale, "depth": expected.depth} if facts.ingest.has_unit else {}
    return {
        name: ErrorFigure(value, FigureSource.PREDICTION, is_share=name in shares)
        for name, value in (values | shares).items()
        if value is not None
    }


def measure_by_reference(facts: RunFacts) -> _Figures:
    """What the score found, as far as its kind of reference can show it."""
    figures = _measure_plan(facts.score) | _measure_heights(facts) | _measure_depths(facts)
    return _select_shown(figures, find_reference_kind(facts.score))


def _select_shown(figures: _Figures, kind: ReferenceKind) -> _Figures:
    return {name: figure for name, figure in figures.items() if Quantity(name) in kind.shows}


def _measure_plan(score: ScoreFacts) -> _Figures:
    registered = score.registration or MapRegistration()
    measure = partial(ErrorFigure, source=FigureSource.REFERENCE, coverage=score.scored_share)
    figures = {}
    if level := registered.horizontal_m:
        figures["horizontal"] = measure(level.value, sigma=level.sigma)
    if scale := registered.scale_percent:
        figures["scale"] = measure(abs(scale.value) / 100.0, sigma=scale.sigma / 100.0, is_share=True)
    return figures


def _measure_heights(facts: RunFacts) -> _Figures:
    score = facts.score
    registered = score.registration or MapRegistration()
    measure = partial(
        ErrorFigure, source=FigureSource.REFERENCE, coverage=registered.measured_share or score.scored_share
    )
    figures = {}
    if (shape_m := registered.without_datum_m) is not None:
        figures["shape"] = measure(shape_m)
        if registered.local_m is not None:
            # The shape includes it, but the noise of the neighbours may make it seem larger.
            figures["local"] = measure(min(registered.local_m, shape_m))
    if not (score.heights and can_judge_shape(facts)):
        return figures
    figures["within"] = measure(score.heights.sigma_m)
    if score.height_zero:
        return figures
    shift = measure(score.heights.shift_m + score.height_removed_m)
    if up := registered.up_m:
        shift = measure(up.value, sigma=up.sigma)
    vertical = replace(shift, value=math.hypot(shift.value, score.heights.sigma_m))
    return figures | {"height_shift": shift, "vertical": vertical}


def _measure_depths(facts: RunFacts) -> _Figures:
    score = facts.score
    measure = partial(ErrorFigure, source=FigureSource.REFERENCE, is_share=True, coverage=score.measured_depths_share)
    figures = {}
    if score.depth:
        figures["depth"] = measure(score.depth.measured, sigma=score.depth_sigma)
    if score.relative_depth:
        figures["relative_depth"] = measure(score.relative_depth.measured)
    if score.depth_scale and has_known_focal_length(facts):
        figures["scale"] = measure(abs(score.depth_scale.value), sigma=score.depth_scale.sigma)
    return figures


def _only_confirms(measured: ErrorFigure, predicted: ErrorFigure | None) -> bool:
    """Whether a reference is too rough to show an error as small as the predicted one, and shows none."""
    if predicted is None or measured.source is not FigureSource.REFERENCE:
        return False
    return max(predicted.value, measured.value / 2.0) < (measured.sigma or 0.0)


def _count_open(checked: CheckpointErrors) -> int:
    """Earlier versions recorded only the number of all checkpoints."""
    return len(list_open_points(checked)) if checked.points else checked.n


def _measure_rmse(checked: CheckpointErrors) -> tuple[float, float]:
    """Horizontal and vertical, without the stated sigma of the survey, which the RMSE of ASPRS adds."""
    if not checked.points:
        return checked.rmse_h_m, checked.rmse_v_m
    east, north, up = (fmean(point.error_m[axis] ** 2 for point in list_open_points(checked)) for axis in range(3))
    return math.sqrt(east + north), math.sqrt(up)


def _measure_by_checkpoints(checked: CheckpointErrors, others: _Figures, reference_m: Sequence[float]) -> _Figures:
    """Their RMSE, unless the reference gives a figure more precisely; `reference_m` are the sigmas of its place."""
    figures = {}
    rmse_h_m, rmse_v_m = _measure_rmse(checked)
    rows = ("horizontal", rmse_h_m, 2, reference_m[0]), ("vertical", rmse_v_m, 1, reference_m[1])
    for name, rmse_m, axes, of_reference_m in rows:
        share = 1.0 / math.sqrt(2.0 * axes * _count_open(checked))
        other = others.get(name)
        # A few checkpoints may be right by chance, so the larger figure gives their sigma.
        if other and math.hypot(other.sigma or 0.0, of_reference_m) < share * max(rmse_m, other.value):
            continue
        figures[name] = ErrorFigure(rmse_m, FigureSource.CHECKPOINTS, share * rmse_m)
    return _select_shown(figures, CHECKPOINTS)

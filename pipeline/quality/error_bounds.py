"""The figure that a limit of `[accept]` is held against.

    figure = max(measured, min(predicted, bound))

`bound` is the upper bound of a measurement that spans the map. It assumes normal errors.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter

import numpy as np

from epitransfer.pipeline.core.facts import CheckpointErrors, MapPart, MapRegistration, RunFacts, SurveyError
from epitransfer.pipeline.quality.assessment import Assessment, ErrorFigure, FigureSource, measure_by_reference
from epitransfer.pipeline.quality.checkpoints import list_open_points
from epitransfer.pipeline.quality.rounding import format_bound
from epitransfer.pipeline.quality.span import (
    CHECKPOINT_MARGIN,
    LEAST_SPAN,
    measure_extrapolation,
    measure_span,
    parse_places,
)

_SIGMAS = 2.0
# The chance that the error exceeds its bound; as for two sigmas.
_RISK = 0.025
# Of a measured figure without a sigma of its own. The fewest errors that give a figure are that accurate.
_UNKNOWN_SIGMA_SHARE = 0.125
_AXES = {"horizontal": (0, 1), "vertical": (2,)}
_MOST_CHECKPOINTS = 200

_Places = Mapping[str, Sequence[float]]


@dataclass(frozen=True, slots=True)
class ErrorBound:
    """What one source says about one error of a map."""

    source: FigureSource
    value_m: float
    upper_m: float
    span: float = 1.0  # the share of the map that it speaks for; of a map in parts, the least of any part
    checkpoints: int = 0

    @property
    def spans_map(self) -> bool:
        """Whether it speaks for the whole map."""
        return self.span >= LEAST_SPAN

    def count_needed_checkpoints(self, limit_m: float) -> int | None:
        """How many with the same errors would bring the bound below a limit; None if no survey has so many."""
        counts = np.arange(self.checkpoints + 1, _MOST_CHECKPOINTS)
        without_chance_m = self.upper_m / _find_chance_factor(self.checkpoints)
        return next((int(n) for n in counts if without_chance_m * _find_chance_factor(int(n)) <= limit_m), None)


@dataclass(frozen=True, slots=True)
class GateFigure:
    """The three terms of the rule, for one error of a map."""

    measurements: Sequence[ErrorBound]  # of the reference, and of each list of checkpoints
    predicted_m: float  # infinite if there is none, or if it may not count

    @property
    def largest(self) -> ErrorBound | None:
        """The measurement that gives `measured`."""
        return max(self.measurements, key=attrgetter("value_m"), default=None)

    @property
    def tightest(self) -> ErrorBound | None:
        """The one that gives `bound`."""
        return min((one for one in self.measurements if one.spans_map), key=attrgetter("upper_m"), default=None)

    @property
    def value_m(self) -> float:
        """Infinite if nothing speaks for the whole map."""
        measured_m = self.largest.value_m if self.largest else 0.0
        bound_m = self.tightest.upper_m if self.tightest else math.inf
        return max(measured_m, min(self.predicted_m, bound_m))


def find_gate_figure(facts: RunFacts, assessment: Assessment, name: str, *, must_be_measured: bool) -> GateFigure:
    """For "horizontal", "vertical" or "within"."""
    by_checkpoints = (
        bound_by_checkpoints(facts, stage.checkpoints, stage.checkpoint_places_m, name)
        for stage in (facts.refine, facts.score)
        if stage.checkpoints and name in _AXES
    )
    predicted = None if must_be_measured else assessment.predicted.get(name)
    measurements = [*_bound_by_reference(facts, name), *filter(None, by_checkpoints)]
    return GateFigure(measurements, predicted.value if predicted else math.inf)


def _bound_by_reference(facts: RunFacts, name: str) -> Iterator[ErrorBound]:
    figures = measure_by_reference(facts)
    if (figure := figures.get(name)) is None:
        return
    registered = facts.score.registration or MapRegistration()
    span = registered.span if name == "horizontal" else registered.ground_span
    if span is None:
        span = facts.score.scored_share or 0.0
    if len(_list_large_parts(facts)) > 1:
        # One registration does not show the place and the tilt of each part.
        span = 0.0
    upper_m = _add_sigmas(figure)
    if name != "horizontal":
        within_m = max(registered.within_bound_m or _add_sigmas(figures["within"]), figures["within"].value)
        upper_m = (
            max(upper_m, math.hypot(_add_sigmas(figures["height_shift"]), within_m)) if name in _AXES else within_m
        )
    yield ErrorBound(FigureSource.REFERENCE, figure.value, upper_m, span)


def _add_sigmas(figure: ErrorFigure) -> float:
    """Never less than a bound that the table of accuracy prints for this or any smaller error, which it rounds up."""
    size_m = abs(figure.value)
    sigma_m = figure.sigma or _UNKNOWN_SIGMA_SHARE * size_m
    printed = format_bound(min(size_m, _SIGMAS * sigma_m), sigma_m)
    return max(size_m + _SIGMAS * sigma_m, float(printed or 0.0))


def bound_by_checkpoints(facts: RunFacts, checked: CheckpointErrors, places_m: _Places, name: str) -> ErrorBound | None:
    """The checkpoints on each part of the map test it, and the worst part decides. None if all are vegetated."""
    points = list_open_points(checked)
    parts = _list_large_parts(facts)
    if checked.points and not points:
        return None
    if not (parts and points and all(point.name in places_m for point in points)):
        # Earlier versions did not record where the map lies.
        rmse_m = (
            _measure_rmse(points, name) if points else checked.rmse_h_m if name == "horizontal" else checked.rmse_v_m
        )
        return ErrorBound(FigureSource.CHECKPOINTS, rmse_m, math.inf, 0.0, len(points) or checked.n)
    on_parts = _assign_to_parts(points, places_m, parts)
    bounds = [_bound_part(some, places_m, part, name) for part, some in zip(parts, on_parts, strict=True) if some]
    worst = max(bounds, key=attrgetter("value_m"))
    span = min(bound.span for bound in bounds) if all(on_parts) else 0.0
    return replace(worst, upper_m=max(bound.upper_m for bound in bounds), span=span)


def _list_large_parts(facts: RunFacts) -> list[MapPart]:
    return [part for part in facts.fuse.parts if part.places]


def _assign_to_parts(
    points: Sequence[SurveyError], places_m: _Places, parts: Sequence[MapPart]
) -> list[list[SurveyError]]:
    of_parts = [parse_places(part.places) for part in parts]
    on_parts: list[list[SurveyError]] = [[] for _ in parts]
    for point in points:
        distances_m = [np.linalg.norm(places - places_m[point.name][:2], axis=1).min() for places in of_parts]
        on_parts[np.argmin(distances_m)].append(point)
    return on_parts


def _bound_part(points: Sequence[SurveyError], places_m: _Places, part: MapPart, name: str) -> ErrorBound:
    rmse_m = _measure_rmse(points, name)
    measured = np.array([places_m[point.name][:2] for point in points])
    mapped = parse_places(part.places)
    span = measure_span(measured, mapped, CHECKPOINT_MARGIN)
    upper_m = rmse_m * _find_chance_factor(len(points))
    if span >= LEAST_SPAN:
        upper_m *= measure_extrapolation(measured, mapped)
    return ErrorBound(FigureSource.CHECKPOINTS, rmse_m, upper_m, span, len(points))


def _measure_rmse(points: Sequence[SurveyError], name: str) -> float:
    errors_m = np.array([point.error_m for point in points])[:, _AXES[name]]
    return float(np.sqrt(np.sum(errors_m**2) / len(points)))


def _find_chance_factor(count: int) -> float:
    """By how much the true RMS error may exceed that of so many checkpoints, by the chi-squared distribution.

    A horizontal error counts once, since it may lie along one axis.
    """
    from scipy.special import chdtri  # noqa: PLC0415 - slow, and `status` seldom needs it

    return math.sqrt(count / float(chdtri(count, 1.0 - _RISK)))

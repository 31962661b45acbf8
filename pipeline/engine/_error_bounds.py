"""The error that a map is shown not to exceed, as a whole: the figure that a limit of `[accept]` is held against.

A measurement counts with its upper bound, and speaks for the whole map only if it spans it.
The prediction speaks for the whole map, unless a measurement exceeds it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter

import numpy as np

from pipeline.engine._rounding import format_bound
from pipeline.engine._span import CHECKPOINT_MARGIN, LEAST_SPAN, measure_extrapolation, measure_span, parse_places
from pipeline.engine.assessment import Assessment, ErrorFigure, Evidence, measure_by_reference
from pipeline.engine.facts import CheckpointErrors, MapPart, MapRegistration, RunFacts, SurveyError
from pipeline.engine.findings import MOST_FAR_CHECKPOINTS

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

    source: Evidence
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


def list_measured_bounds(facts: RunFacts, name: str) -> list[ErrorBound]:
    """What the reference and each list of checkpoints say about "horizontal", "vertical" or "within"."""
    by_checkpoints = [
        bound_by_checkpoints(facts, stage.checkpoints, stage.checkpoint_places_m, name)
        for stage in (facts.refine, facts.score)
        if stage.checkpoints and name in _AXES
    ]
    return [*_bound_by_reference(facts, name), *by_checkpoints]


def choose_bound(
    assessment: Assessment, name: str, measured: Sequence[ErrorBound], *, must_be_measured: bool
) -> ErrorBound | None:
    """The smallest bound that holds for the whole map; None if nothing speaks for all of it."""
    speakers = [bound for bound in measured if bound.spans_map]
    if not must_be_measured and (predicted := assessment.predicted.get(name)):
        speakers.append(ErrorBound(Evidence.PREDICTION, predicted.value, predicted.value))
    by_size = attrgetter("upper_m")
    # Where a measurement exceeds a bound, that measurement counts, however small its part is.
    holding = [
        max([speaker, *(one for one in measured if one.value_m > speaker.upper_m)], key=by_size) for speaker in speakers
    ]
    return min(holding, key=by_size, default=None)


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
    yield ErrorBound(Evidence.REFERENCE, figure.value, upper_m, span)


def _add_sigmas(figure: ErrorFigure) -> float:
    """If the table of accuracy prints a bound, it is that one."""
    size_m = abs(figure.value)
    sigma_m = figure.sigma or _UNKNOWN_SIGMA_SHARE * size_m
    return float(format_bound(size_m, sigma_m) or size_m + _SIGMAS * sigma_m)


def bound_by_checkpoints(facts: RunFacts, checked: CheckpointErrors, places_m: _Places, name: str) -> ErrorBound:
    """Each part of the map is tested by the checkpoints on it, and the worst part decides."""
    parts = _list_large_parts(facts)
    if not (parts and checked.points and all(point.name in places_m for point in checked.points)):
        # Earlier versions did not record where the map lies.
        rmse_m = checked.rmse_h_m if name == "horizontal" else checked.rmse_v_m
        return ErrorBound(Evidence.CHECKPOINTS, rmse_m, rmse_m * _find_chance_factor(checked.n), 0.0, checked.n)
    on_parts = _assign_to_parts(checked.points, places_m, parts)
    bounds = [_bound_part(points, places_m, part, name) for part, points in zip(parts, on_parts, strict=True) if points]
    span = min(bound.span for bound in bounds) if all(on_parts) else 0.0
    far_off = len(facts.refine.checkpoints_far_off) if checked is facts.refine.checkpoints else 0
    if far_off > MOST_FAR_CHECKPOINTS * (checked.n + far_off):
        # The map may be wrong just there.
        span = 0.0
    worst = max(bounds, key=attrgetter("upper_m"))
    return ErrorBound(Evidence.CHECKPOINTS, worst.value_m, worst.upper_m, span, worst.checkpoints)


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
    errors_m = np.array([point.error_m for point in points])[:, _AXES[name]]
    rmse_m = float(np.sqrt(np.sum(errors_m**2) / len(points)))
    measured = np.array([places_m[point.name][:2] for point in points])
    mapped = parse_places(part.places)
    span = measure_span(measured, mapped, CHECKPOINT_MARGIN)
    upper_m = rmse_m * _find_chance_factor(len(points))
    if span >= LEAST_SPAN:
        upper_m *= measure_extrapolation(measured, mapped)
    return ErrorBound(Evidence.CHECKPOINTS, rmse_m, upper_m, span, len(points))


def _find_chance_factor(count: int) -> float:
    """By how much the true RMS error may exceed that of so many checkpoints, by the chi-squared distribution.

    A horizontal error counts once, since it may lie along one axis.
    """
    from scipy.special import chdtri  # noqa: PLC0415 - slow, and `status` seldom needs it

    return math.sqrt(count / float(chdtri(count, 1.0 - _RISK)))

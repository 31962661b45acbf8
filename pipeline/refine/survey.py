"""Adjusts a flight to what was surveyed on the ground: control points, a reference surface, and known lengths."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np

from epitransfer.pipeline.core.facts import (
    CheckpointErrors,
    LengthFit,
    ModelPlacement,
    ObservationKind,
    PlacedBy,
    RefineFacts,
    require,
)
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Datums
from epitransfer.pipeline.refine.control.length_scale import (
    LengthScale,
    MapLengths,
    MarkedLengths,
    measure_scale_sigma,
    scale_flight,
    warn_of_lengths,
)
from epitransfer.pipeline.refine.control.mark_intersection import REFINED_MISS_RAD
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.flight.bundle_adjustment import AdjustmentInputs
from epitransfer.pipeline.refine.flight.control_noise import with_noise
from epitransfer.pipeline.refine.flight.control_path import WeightedControl, describe_control, weigh_control
from epitransfer.pipeline.refine.flight.options import AdjustmentOptions
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.flight.survey_checks import (
    checkpoint_errors,
    warn_of_checkpoints,
    warn_of_few_points,
    with_refined_poses,
)

Adjust = Callable[[AdjustmentInputs], RefinedFlight]


@dataclass(frozen=True, slots=True)
class Survey:
    """What places the map beside its log, and what checks it. All is in the frame of the flight."""

    control: Sequence[GroundControlPoint] = ()
    checkpoints: Sequence[GroundControlPoint] = ()
    surface: ReferenceSurface | None = None
    lengths: MarkedLengths | None = None
    datums: Datums = SAME_DATUMS  # in what the log may differ from the control points, or else from the surface
    sigma_m: float = 0.0  # of a surveyed point
    name: str = "control points"  # for messages


@dataclass(frozen=True, slots=True)
class SurveyedFlight:
    """A flight after the adjustment, and how its survey was weighted."""

    flight: RefinedFlight
    survey: Survey
    control: WeightedControl | None = None
    length_scale: LengthScale | None = None


def adjust_to_survey(
    adjust: Adjust, free: AdjustmentInputs, survey: Survey, placement: ModelPlacement | None, options: AdjustmentOptions
) -> SurveyedFlight:
    """A free network tests the control points. The constrained adjustment follows, and then tests the lengths."""
    constrained = replace(free, reference=survey.surface, datums=survey.datums)
    control = None
    if survey.control:
        adjust_freely = partial(_adjust_and_compare, adjust, free)
        control = weigh_control(adjust_freely, free.log, survey.control, placement, survey.datums, options)
        # The map now has the datum of the points, to which the surface was converted.
        constrained = replace(constrained, log=control.log, control=control.used, datums=SAME_DATUMS)
        if control.noise_m is not None:
            survey = replace(survey, checkpoints=with_noise(survey.checkpoints, control.noise_m))
            constrained = replace(constrained, shift_sigma_m=control.shared_m)
    flight = adjust(constrained)
    length_scale = None
    if survey.lengths:
        flight, length_scale = _adjust_to_lengths(adjust, constrained, survey.lengths, flight, placement)
    if placement:
        # The priors of a placed model are its own poses, so there is no log to test.
        logged = {ObservationKind.POSITIONS, ObservationKind.ATTITUDES}
        groups = tuple(group for group in flight.groups if group.kind not in logged)
        flight = replace(flight, groups=groups, flight_shifts=())
    return SurveyedFlight(flight, survey, control, length_scale)


def _adjust_and_compare(
    adjust: Adjust, free: AdjustmentInputs, log: Flight, compared: Sequence[GroundControlPoint]
) -> RefinedFlight:
    return adjust(replace(free, log=log, compared=compared))


def _adjust_to_lengths(
    adjust: Adjust,
    inputs: AdjustmentInputs,
    lengths: MarkedLengths,
    flight: RefinedFlight,
    placement: ModelPlacement | None,
) -> tuple[RefinedFlight, LengthScale | None]:
    """Adjusts a flight again, with the known lengths that do not contradict it."""
    log = inputs.log
    has_no_size = placement is not None and placement.by is PlacedBy.DISTANCES
    map_sigma = np.inf if has_no_size else measure_scale_sigma(with_refined_poses(log, flight))
    size = _measure_lengths(lengths, flight).weigh_against(map_sigma)
    if not size.observed:
        return flight, None
    if has_no_size or inputs.scale_sigma:
        # All priors share one error of scale, which is no unknown of the adjustment.
        middle_m = 0.0 if has_no_size else np.mean([pose.centre for pose in log.priors.values()], axis=0)
        inputs = replace(inputs, log=scale_flight(log, size.scale, middle_m), scale_sigma=size.sigma)
    return adjust(replace(inputs, lengths=size.observed)), size


@dataclass(frozen=True, slots=True)
class SurveyFit:
    """How a map fits its survey."""

    facts: RefineFacts = field(default_factory=RefineFacts)
    control_problems: Sequence[str] = ()
    check_problems: Sequence[str] = ()  # of checkpoints and lengths


def compare_with_survey(surveyed: SurveyedFlight, log: Flight, placement: ModelPlacement | None) -> SurveyFit:
    """The residuals at control points, checkpoints and lengths."""
    flight = surveyed.flight
    survey = surveyed.survey
    facts = RefineFacts()
    control_problems: list[str] = []
    check_problems: list[str] = []
    if surveyed.control:
        facts, control_problems = describe_control(surveyed.control, flight, placement, survey.datums, survey.name)
        if not survey.checkpoints:
            control_problems += warn_of_few_points(require(facts.control_points).points)
    if survey.checkpoints:
        facts |= _compare_checkpoints(survey.checkpoints, log, flight, survey.sigma_m)
        check_problems += warn_of_checkpoints(survey.checkpoints, log, flight)
    if survey.lengths:
        measured = _measure_lengths(survey.lengths, flight)
        compared = _compare_lengths(measured, surveyed.length_scale, with_refined_poses(log, flight))
        facts |= RefineFacts(distances=compared)
        check_problems += [*measured.warnings, *warn_of_lengths(compared)]
    return SurveyFit(facts, control_problems, check_problems)


def _measure_lengths(lengths: MarkedLengths, flight: RefinedFlight) -> MapLengths:
    poses = {name: frame.placed for name, frame in flight.frames.items()}
    return lengths.measure(poses, flight.cameras, REFINED_MISS_RAD)


def _compare_lengths(measured: MapLengths, size: LengthScale | None, refined: Flight) -> LengthFit:
    if size and size.is_by_lengths:
        return measured.compare(size.sigma) | LengthFit(scale_sigma=round(size.sigma, 6))
    return measured.compare(measure_scale_sigma(refined))


def _compare_checkpoints(
    points: Sequence[GroundControlPoint], log: Flight, flight: RefinedFlight, sigma_m: float
) -> RefineFacts:
    from epitransfer.pipeline.refine.control.checkpoints import checkpoint_metrics  # noqa: PLC0415 - slow, and most flights have none

    errors = checkpoint_errors(points, log, flight)
    left_out = sorted({point.name for point in points} - {point.name for point in errors})
    metrics = checkpoint_metrics(errors, sigma_m)
    return RefineFacts(
        checkpoints=CheckpointErrors.of(metrics) if metrics else None,
        checkpoint_places_m={point.name: point.surveyed_m.round(6).tolist() for point in points},
        checkpoints_left_out=left_out,
    )

"""Refines all poses of a flight and its lenses together (bundle adjustment), with the log as prior.

What is observed is listed in `_observation_groups`, and `observations` says how to add a kind. The a priori sigmas of
a drone's poses are in `epitransfer.pipeline.inputs.readers.photos.pose_accuracy`; the errors that its photos share, in
`systematic_errors`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import ObservationGroup, ReferenceFit, require
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.poses import PoseCovariances, frame_covariance
from epitransfer.pipeline.core.workers.threads import ONE_THREAD, Threads
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.quality.causes import naming_causes
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Datums
from epitransfer.pipeline.refine.control.gcp_solver import GcpError
from epitransfer.pipeline.refine.control.length_observations import ObservedLength
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.adjusted_flight import collect_flight
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.cross_validation import compare_control, compare_points, leave_out_control
from epitransfer.pipeline.refine.flight.error_model import (
    FlightErrors,
    choose_slack,
    find_error_modes,
    find_open_heading,
    hold_open_tilt,
    scale_mode,
    shift_modes,
    shows_scale_drift,
    tilt_modes,
    with_possible_drift,
)
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.observation_groups import VerticalObservation
from epitransfer.pipeline.refine.flight.observations import Iterate, Observations, list_variance_components
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.reference_control import ReferenceControl
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.flight.surface_ties import PairPoints
from epitransfer.pipeline.refine.flight.takeoff_steps import TakeoffSteps
from epitransfer.pipeline.refine.flight.untied_map import UntiedMap
from epitransfer.pipeline.refine.flight.variance_components import (
    Solution,
    solve_exactly,
    solve_rounds,
    solve_with_variance_components,
)
from epitransfer.pipeline.refine.pair.refined_pair import RefinedFrame


@dataclass(frozen=True, slots=True)
class AdjustmentInputs:
    """What is observed of a flight."""

    log: Flight
    tracks: Sequence[TrackShard]
    near: Ints  # (m, 2) the frames whose covariance is needed
    control: Sequence[GroundControlPoint] = ()
    lengths: Sequence[ObservedLength] = ()
    further: Sequence[Observations] = ()  # of any other kind
    reference: ReferenceSurface | None = None
    tie_tracks: Sequence[TrackShard] = ()  # those that must lie on the reference; by default all
    datums: Datums = SAME_DATUMS  # of the reference, and of the map without it
    compared: Sequence[GroundControlPoint] = ()  # they only check the result
    sources: Mapping[str, str] | None = None  # by frame, where its logged pose comes from
    scale_sigma: float = 0.0  # of all logged positions together, as a share
    tilt_sigma_rad: float = 0.0  # of their vertical
    heading_sigma_rad: float = 0.0  # of their north
    shift_sigma_m: Floats | None = None  # (3,) an error that all control points share


@dataclass(frozen=True, slots=True)
class _Design:
    """An adjustment with its a priori sigmas."""

    problem: BundleProblem  # a tilt that no observation shows is fixed in it
    with_free_tilt: BundleProblem
    open_turns_rad: Floats  # (k, 3) the axes of such tilts and of an open heading, times their sigmas
    steps: TakeoffSteps | None  # of the log, between take-offs
    slack: Floats | float = 1.0  # the factors by which the sigmas of the initial positions were widened


def adjust_flight(
    inputs: AdjustmentInputs,
    options: AdjustmentOptions = DEFAULT_OPTIONS,
    run: Map = map,
    threads: Threads = ONE_THREAD,
) -> RefinedFlight:
    """Self-calibrating bundle adjustment: build, solve, tie, and estimate the errors."""
    inputs = replace(inputs, tracks=[shard for shard in inputs.tracks if shard.frames])
    if not (inputs.tracks or inputs.control or inputs.reference):
        return logged_flight(inputs.log, inputs.near)
    design = _build(inputs, options, run, threads)
    with _explain_singular_equations():
        solution = solve_with_variance_components(design.problem, design.steps)
        if shows_scale_drift(solution.problem, solution.state, require(solution.of_matches)):
            design = _free_plan(design)
            solution = solve_with_variance_components(design.problem, design.steps)
        fit = None
        if inputs.reference:
            design, solution, fit = _tie_to_surface(inputs, design, solution)
        return replace(_estimate_errors(inputs, design, solution), reference=fit)


def _build(inputs: AdjustmentInputs, options: AdjustmentOptions, run: Map, threads: Threads) -> _Design:
    log = inputs.log
    further = list(inputs.further)
    if options.level_images and not inputs.control and (vertical := VerticalObservation.of(log)):
        further.append(vertical)
    sources = [inputs.sources[name] for name in log.priors] if inputs.sources else []
    problem = BundleProblem.from_flight(log, inputs.tracks, inputs.control, run, options, inputs.lengths)
    problem = replace(problem, further=further, sources=sources, threads=threads)
    if steps := TakeoffSteps.of(problem, log):
        problem = steps.add_unknowns(problem)
    heading_rad = find_open_heading(problem, log, inputs.heading_sigma_rad)
    if inputs.control:
        return _Design(problem, problem, heading_rad, steps)
    with_fixed_tilt, fixed_tilts_rad = hold_open_tilt(problem, log)
    return _Design(with_fixed_tilt, problem, np.vstack([fixed_tilts_rad, heading_rad]), steps)


def _free_plan(design: _Design) -> _Design:
    slack = choose_slack(design.problem)
    problem, with_free_tilt = (
        replace(one, own_sigma=one.own_sigma * slack) for one in (design.problem, design.with_free_tilt)
    )
    return replace(design, problem=problem, with_free_tilt=with_free_tilt, slack=slack)


def _tie_to_surface(
    inputs: AdjustmentInputs, design: _Design, untied: Solution
) -> tuple[_Design, Solution, ReferenceFit]:
    """Registers the map to the reference, and adjusts it again with its points on the reference's planes."""
    weighted = untied.problem
    points = PairPoints.from_tracks(inputs.tie_tracks or inputs.tracks, untied.state.placed.centre, weighted.set_aside)
    surface = ReferenceControl(require(inputs.reference), points).decide_kind(weighted, untied.state)
    before = UntiedMap.of(surface, _model_errors(inputs, design, untied), untied.state, inputs.datums)
    untied.of_matches = None
    # The reference shows the tilt, so that need not be fixed any more.
    free = design.with_free_tilt
    was_fixed = design.problem.own_sigma != free.own_sigma
    weighted = replace(weighted, own_sigma=np.where(was_fixed, free.own_sigma, weighted.own_sigma))
    with naming_causes("in the reference", before.explain_misfit):
        weighted, state, fit = surface.tie(with_possible_drift(weighted), untied.state)
        weighted = solve_rounds(weighted, state).problem
        # The stated errors assume that the reference corrects a drift of the log, so the log must be free to drift.
        tied = solve_exactly(surface.with_planes(with_possible_drift(weighted), state), state)
        measured, stated_m, mean_square = surface.measure_residuals(tied.problem, state)
        fit = fit | measured | before.compare(tied.problem, state)
    ties = replace(require(tied.problem.ties), stated_m=stated_m, mean_square=mean_square)
    tied.problem = replace(tied.problem, ties=ties)
    design = replace(design, problem=replace(free, shared=tied.problem.shared), open_turns_rad=np.zeros((0, 3)))
    return design, tied, fit


def _estimate_errors(inputs: AdjustmentInputs, design: _Design, solution: Solution) -> RefinedFlight:
    """The flight with its covariances, and with the tests of its observations."""
    groups, left_out = _test_observations(solution)
    model = _model_errors(inputs, design, solution)
    if inputs.shift_sigma_m is not None:
        model = replace(model, modes=model.modes + shift_modes(solution.problem, inputs.shift_sigma_m))
    flight = collect_flight(design.problem, solution, model, inputs.log, inputs.near)
    if design.steps:
        shifts = design.steps.list_shifts(solution.problem, solution.state, model.covariances, inputs.log)
        flight = replace(flight, flight_shifts=tuple(shifts))
    poses = {name: frame.placed for name, frame in flight.frames.items()}
    return replace(
        flight,
        groups=tuple(groups),
        left_out=tuple(left_out),
        check=compare_control(left_out),
        compared=compare_points(model, solution.state, poses, flight.cameras, inputs.compared),
    )


def _test_observations(solution: Solution) -> tuple[list[ObservationGroup], list[GcpError]]:
    """The variance component of each group, and the error at each control point if it is left out."""
    problem = solution.problem
    state = solution.state
    covariances = problem.covariances(state, require(solution.of_matches))
    left_out = leave_out_control(problem, state, covariances) if problem.control else []
    at = Iterate(problem, state, problem.log_weights(state))
    return list_variance_components(problem.groups, at, covariances), left_out


def _model_errors(inputs: AdjustmentInputs, design: _Design, solution: Solution) -> FlightErrors:
    """The covariances, with the errors of scale and vertical that no photo shows."""
    problem = solution.problem
    state = solution.state
    of_matches = require(solution.of_matches)
    in_place = replace(problem, own_sigma=problem.own_sigma / design.slack)
    covariances = with_possible_drift(in_place).covariances(state, of_matches)
    tilts_rad = np.vstack([inputs.tilt_sigma_rad * np.eye(3)[:2], design.open_turns_rad])
    modes = find_error_modes(problem, state, of_matches, covariances)
    modes += scale_mode(problem, state, inputs.scale_sigma) + tilt_modes(problem, state, tilts_rad)
    return FlightErrors(problem, covariances, modes)


@contextmanager
def _explain_singular_equations() -> Iterator[None]:
    try:
        yield
    except np.linalg.LinAlgError as error:
        raise EmptyResultError(
            "E-REFINE-01",
            "the photos cannot be adjusted together",
            found=str(error),
            hint="refine each pair alone, without control points: --set refine.mode=pair",
        ) from error


def logged_flight(log: Flight, near: Ints) -> RefinedFlight:
    """A flight as logged, with the errors of its poses and lenses."""
    lenses = LensCalibration.from_flight(log)
    covariance = np.diag(lenses.sigma[lenses.unknown] ** 2)
    main, _ = lenses.main_errors(covariance)
    frames = {name: RefinedFrame(pose, frame_covariance(pose)) for name, pose in log.priors.items()}
    errors = PoseCovariances.from_measured_poses(log.priors, near)
    lens_errors = lenses.errors_by_frame(main, covariance, list(frames))
    return RefinedFlight(frames, errors, dict(log.cameras), (), 1.0, lens_errors=lens_errors)

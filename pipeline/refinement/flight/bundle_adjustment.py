"""Refines all poses of a flight and its lenses together (bundle adjustment), with the log as prior."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from pipeline.engine.causes import naming_causes
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.facts import ReferenceFit
from pipeline.engine.work import Map
from pipeline.flight import FirstPose, Flight
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.cameras import LENS_PARAMETERS
from pipeline.geometry.groups import label_components
from pipeline.geometry.poses import CameraPose, PoseCovariances, frame_covariance
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.refinement.control.agreement import SAME_DATUMS, Datums
from pipeline.refinement.control.length_observations import ObservedLength
from pipeline.refinement.control.reference_surface import ReferenceSurface
from pipeline.refinement.feature_tracks import TrackShard
from pipeline.refinement.flight._datum_fit import with_datum
from pipeline.refinement.flight._lost_photos import find_lost_photos, leave_out_doubtful_photos
from pipeline.refinement.flight._observation_groups import describe_ties, list_groups, weigh_marks
from pipeline.refinement.flight._takeoff_steps import TakeoffSteps
from pipeline.refinement.flight._vertical_observation import VerticalObservation
from pipeline.refinement.flight.bundle_problem import (
    FAR_SIGMAS,
    ROBUST_SCALE,
    ROUGH_GAIN,
    AdjustmentState,
    BundleProblem,
)
from pipeline.refinement.flight.cross_validation import compare_control, compare_points, leave_out_control
from pipeline.refinement.flight.error_model import (
    FlightErrors,
    choose_inflation,
    find_error_modes,
    find_open_boresight,
    find_open_focal_lengths,
    hold_open_tilt,
    scale_mode,
    shift_modes,
    tilt_modes,
    with_possible_drift,
)
from pipeline.refinement.flight.lens_calibration import LensCalibration
from pipeline.refinement.flight.noise_levels import estimate_noise
from pipeline.refinement.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from pipeline.refinement.flight.reference_control import ReferenceControl
from pipeline.refinement.flight.refined_flight import LOST_PHOTO, EstimatedParameter, RefinedFlight
from pipeline.refinement.flight.self_check import SelfCheck
from pipeline.refinement.flight.surface_ties import PairPoints
from pipeline.refinement.flight.systematic_errors import STEP
from pipeline.refinement.flight.untied_map import UntiedMap
from pipeline.refinement.pair.refined_pair import RefinedFrame
from pipeline.refinement.sparse_cholesky import Covariances, LinearSystem

# Robust scale of the matches at the start, in sigmas.
_WIDEST = 200.0
# Most rounds that only estimate weights.
_ROUGH_ROUNDS = 3
# Most estimates of the log's noise in one round; each is one linear step.
_NOISE_STEPS = 3
# The weights have settled if no sigma changes by a larger share.
_SETTLED = 0.1
# The last round ends when a step lowers the cost by less than this per frame.
_LAST_GAIN = 0.005
_LOG_ERRORS = ("yaw", "pitch", "roll", "east", "north", "up")


def refine_flight(
    log: Flight,
    tracks: Sequence[TrackShard],
    near: Ints,
    *,
    control: Sequence[GroundControlPoint] = (),
    run: Map = map,
    scale_sigma: float = 0.0,
    tilt_sigma_rad: float = 0.0,
    reference: ReferenceSurface | None = None,
    options: AdjustmentOptions = DEFAULT_OPTIONS,
    datums: Datums = SAME_DATUMS,
    compared: Sequence[GroundControlPoint] = (),
    tie_tracks: Sequence[TrackShard] = (),
    lengths: Sequence[ObservedLength] = (),
    sources: Mapping[str, str] | None = None,
    shift_sigma_m: Floats | None = None,
) -> RefinedFlight:
    """Refines all frames and their lenses together.

    `near` (m, 2) lists the frames whose covariance is needed. `scale_sigma` is that of the scale of all logged
    positions, as a share, and `tilt_sigma_rad` that of their vertical. `datums` are those of the reference and the
    map without it. The points in `compared` hold nothing. The reference holds `tie_tracks`, or else `tracks`.
    `sources` name where the pose of each frame comes from. `shift_sigma_m` (3,) is an error that all control shares.
    """
    tracks = [shard for shard in tracks if shard.frames]
    if not tracks and not control and not reference:
        return logged_flight(log, near)
    names = list(log.priors)
    loose = BundleProblem.from_flight(log, tracks, control, run, options, lengths)
    loose = replace(loose, vertical=VerticalObservation.of(log) if options.level_images and not control else None)
    if steps := TakeoffSteps.of(loose, log):
        loose = steps.add_unknowns(loose)
    problem, held_rad = (loose, np.zeros((0, 3))) if control else hold_open_tilt(loose, log)
    turns_rad = np.vstack([tilt_sigma_rad * np.eye(3)[:2], held_rad])
    fit: ReferenceFit | None = None
    try:
        noise, state, of_matches = _solve_problem(problem, steps)
        if reference:
            seen_twice = PairPoints.from_tracks(tie_tracks or tracks, state.placed.centre, noise.set_aside)
            surface = ReferenceControl(reference, seen_twice)
            untied = UntiedMap.of(
                surface, _find_errors(noise, state, of_matches, scale_sigma, turns_rad), state, datums
            )
            del of_matches
            # From here on, the reference holds the tilt.
            own_sigma = np.where(problem.own_sigma == loose.own_sigma, noise.own_sigma, loose.own_sigma)
            problem, noise, turns_rad = loose, replace(noise, own_sigma=own_sigma), turns_rad[:2]
            with naming_causes("in the reference", untied.explain_misfit):
                noise, state, fit = surface.tie(with_possible_drift(noise), state)
                noise, state, _ = _solve_rounds(noise, state)
                # The stated errors assume that the reference overrules a drift of the log, so it must be able to.
                noise = surface.with_planes(with_possible_drift(noise), state)
                of_matches = noise.solve(state, ROBUST_SCALE, least_gain=_LAST_GAIN * noise.n_frames)
                problem = replace(problem, shared=noise.shared)
                measured, *of_ties = surface.measure_residuals(noise, state)
                fit = fit | measured | untied.compare(noise, state)
        formal = noise.covariances(state, of_matches)
        left_out = leave_out_control(noise, state, formal) if control else []
        groups = list_groups(noise, state, formal, [sources[name] if sources else "" for name in names])
        if reference:
            groups.append(describe_ties(noise, state, formal, *of_ties))
        del formal
        model = _find_errors(noise, state, of_matches, scale_sigma, turns_rad)
    except np.linalg.LinAlgError as error:
        raise EmptyResultError(
            "E-REFINE-01",
            "the photos cannot be adjusted together",
            found=str(error),
            hint="refine each pair alone, without control points: --set refine.mode=pair",
        ) from error
    wrong = {(names[ref], names[src]) for ref, src in noise.set_aside}
    lenses = noise.lenses
    if shift_sigma_m is not None:
        model = replace(model, modes=model.modes + shift_modes(noise, shift_sigma_m))
    lens_covariance = model.of_lenses()
    main, weights = lenses.main_errors(lens_covariance)
    errors = with_datum(model, state, model.of_poses(log, near, weights), main, weights)
    frames = _list_frames(
        replace(problem, own_sigma=noise.own_sigma, jitter_s=noise.jitter_s, set_aside=noise.set_aside),
        state,
        log,
        errors,
    )
    now = lenses.adjusted_cameras(state.lens)
    turns = (lenses.turns(state.lens) + state.turned).tolist()
    cameras = {name: replace(now[lenses.of_frame[i]], turn_rad=tuple(turns[i])) for i, name in enumerate(names)}
    factors = np.median(noise.own_sigma / problem.own_sigma, axis=0).tolist()
    # A long delay is judged against the sigma that it needs.
    problem = replace(problem, clock_factor=with_possible_drift(noise).clock_factor)
    return RefinedFlight(
        frames,
        errors,
        cameras,
        _estimates(problem, state, model.covariances, lens_covariance, np.atleast_1d(noise.held)),
        noise.inflation,
        _count_components(tracks, len(names), noise.set_aside),
        state.converged,
        lens_errors=lenses.errors_by_frame(*lenses.relate_to_adjusted(main, lens_covariance, state.lens), names),
        noise_factors={name: round(value, 3) for name, value in zip(_LOG_ERRORS, factors, strict=True)},
        velocities=dict(zip(names, lenses.velocity_m_s, strict=True)),
        wrong_pairs=frozenset(pair.pair_id for pair in log.pairs.values() if (pair.ref, pair.src) in wrong),
        set_aside=frozenset(wrong),
        lost_frames=tuple(names[frame] for frame in sorted(find_lost_photos(noise))),
        check=SelfCheck(control=compare_control(left_out)),
        left_out=tuple(left_out),
        reference=fit,
        compared=compare_points(model, state, {name: one.placed for name, one in frames.items()}, cameras, compared),
        groups=tuple(groups),
        flight_shifts=tuple(steps.list_shifts(noise, state, model.covariances, log)) if steps else (),
    )


def _find_errors(
    solved: BundleProblem, state: AdjustmentState, of_matches: LinearSystem, scale_sigma: float, turns_rad: Floats
) -> FlightErrors:
    """With the errors of scale and vertical that no photo shows; see `scale_mode` and `tilt_modes`."""
    covariances = with_possible_drift(solved).covariances(state, of_matches)
    modes = find_error_modes(solved, state, of_matches, covariances)
    modes += scale_mode(solved, state, scale_sigma) + tilt_modes(solved, state, turns_rad)
    return FlightErrors(solved, covariances, modes, 1.0)


def _list_frames(
    problem: BundleProblem, state: AdjustmentState, log: Flight, errors: PoseCovariances
) -> dict[str, RefinedFrame]:
    seen = [*(frames for shard in problem.tracks for frames in shard.frames), *problem.control_frames]
    touched = {int(frame) for some in seen for frame in some}
    far = problem.deviation_sigmas(state)
    refined = {
        name: RefinedFrame(
            CameraPose(state.placed.rotation[i], state.placed.centre[i]),
            errors.between(name, name),
            i in touched,
            _describe_deviation(far[i]),
            *_find_overruled(far[i], log.first_poses.get(name)),
        )
        for i, name in enumerate(log.priors)
    }
    names = list(refined)
    for name in (names[frame] for frame in find_lost_photos(problem)):
        refined[name] = RefinedFrame(refined[name].placed, refined[name].covariance, problem=LOST_PHOTO)
    return refined


def _solve_problem(
    problem: BundleProblem, steps: TakeoffSteps | None = None
) -> tuple[BundleProblem, AdjustmentState, LinearSystem]:
    """The problem with the noise that it shows, its minimum, and the cost of the matches there."""
    terms = np.where(problem.lenses.focal_sigmas > 0.0, problem.options.residual_distortion, 0.0)
    problem, state = problem.with_residual_terms(problem.start(), terms)
    usual = replace(problem, inflation=max(choose_inflation(problem), problem.options.least_inflation))
    held = find_open_focal_lengths(usual, state, usual.linearise_matches(state, _WIDEST))
    # From logged poses, the matches need their whole weight to pull a wrong position back.
    return _solve_rounds(replace(usual if problem.first else problem, held=held), state, _WIDEST, steps)


def _solve_rounds(
    problem: BundleProblem, state: AdjustmentState, scale: float = ROBUST_SCALE, steps: TakeoffSteps | None = None
) -> tuple[BundleProblem, AdjustmentState, LinearSystem]:
    """As `_solve_problem`, from a state whose matches are within `scale` sigmas.

    How accurate log, matches and lens are shows only in the residuals. So each rough round solves with the weights
    that the round before has found. The last round solves exactly.
    """
    of_matches: LinearSystem | None = None
    for _ in range(_ROUGH_ROUNDS):
        before = problem
        of_matches = problem.solve(state, scale, known=of_matches, least_gain=ROUGH_GAIN * problem.n_frames)
        scale = ROBUST_SCALE
        problem = replace(problem, inflation=choose_inflation(problem))
        problem = replace(problem, held=find_open_focal_lengths(problem, state, of_matches))
        problem, change = _weigh_priors(problem, state, of_matches)
        problem = weigh_marks(problem, state)
        change = max(change, abs(np.log(problem.mark_factor / before.mark_factor)))
        if steps:
            problem = steps.keep_significant(problem, state, of_matches)
            steps, change = None, np.inf
        problem = leave_out_doubtful_photos(replace(problem, set_aside=problem.wrong_pairs(state)))
        if problem.set_aside != before.set_aside:
            of_matches = None
        elif state.converged and change < _SETTLED and _has_same_weights(problem, before):
            break
    of_matches = problem.solve(state, ROBUST_SCALE, known=of_matches, least_gain=_LAST_GAIN * problem.n_frames)
    return problem, state, of_matches


def _weigh_priors(
    problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem
) -> tuple[BundleProblem, float]:
    """Log and lenses get the sigmas that their residuals show; also returns the last change, as a logarithm."""
    lenses, options, drift_factors, change = problem.lenses, problem.options, problem.drift_factors, 0.0
    for _ in range(_NOISE_STEPS):
        # The drifts of the gimbal grow only once in a round. Any faster, they would follow wrong control points.
        problem = replace(problem, drift_factors=drift_factors, fixed_boresight=frozenset())
        step, covariances = problem.step_with_covariances(state, of_matches)
        if options.log_noise:
            problem, change = estimate_noise(problem, state, covariances, step)
        if change < _SETTLED:
            break
    problem = replace(problem, fixed_boresight=find_open_boresight(problem, covariances))
    wider = lenses.prior_factors(state.lens, covariances.block(problem.key_of_lens), options.wrong_lens_sigmas)
    return replace(problem, lenses=replace(lenses, sigma=lenses.sigma * wider)), max(change, np.log(wider.max()))


def _has_same_weights(problem: BundleProblem, before: BundleProblem) -> bool:
    """Whether the matches have the same weight, and the same focal lengths are held."""
    return problem.inflation == before.inflation and np.array_equal(problem.held, before.held)


def logged_flight(log: Flight, near: Ints) -> RefinedFlight:
    """A flight as logged, with the errors of its poses and lenses."""
    lenses = LensCalibration.from_flight(log)
    covariance = np.diag(lenses.sigma[lenses.unknown] ** 2)
    main, _ = lenses.main_errors(covariance)
    frames = {name: RefinedFrame(pose, frame_covariance(pose)) for name, pose in log.priors.items()}
    errors = PoseCovariances.from_measured_poses(log.priors, near)
    lens_errors = lenses.errors_by_frame(main, covariance, list(frames))
    return RefinedFlight(frames, errors, dict(log.cameras), (), 1.0, lens_errors=lens_errors)


def _count_components(tracks: Sequence[TrackShard], frames: int, set_aside: frozenset[tuple[int, int]]) -> int:
    """Number of sets of frames that tracks connect; ignores frames without tracks."""
    pairs = [(int(one[0]), int(other)) for shard in tracks for one in shard.frames for other in one[1:]]
    pairs = [pair for pair in pairs if pair not in set_aside]
    if not pairs:
        return 0
    ends = np.array(pairs)
    return len(np.unique(label_components(ends, frames)[ends]))


def _estimates(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, lens_covariance: Floats, held: Bools
) -> tuple[EstimatedParameter, ...]:
    """The constant systematic errors, then the usual lens parameters."""
    shared, lenses = problem.shared, problem.lenses
    names = [*shared.names, *(LENS_PARAMETERS[k % len(LENS_PARAMETERS)] for k in lenses.unknown)]
    values = np.concatenate([state.constant, state.lens[lenses.unknown]])
    priors = np.concatenate([problem.constant_sigmas(), lenses.sigma[lenses.unknown]])
    variances = np.diag(covariances.block(problem.key_of_constant)), np.diag(lens_covariance)[: len(lenses.unknown)]
    free = [True] * len(shared.names) + (~held[: len(lenses.unknown)]).tolist()
    rows = zip(names, values.tolist(), np.sqrt(np.concatenate(variances)).tolist(), priors.tolist(), free, strict=True)
    return tuple(EstimatedParameter(*row) for row in rows if row[0] != STEP)


def _find_overruled(far: Floats, first: FirstPose | None) -> tuple[bool, bool]:
    """Whether the logged attitude and position lost their weight. What a first pose replaced is not logged."""
    _, new_attitude, new_position = first.replaced if first else (False, False, False)
    return bool(far[0] > FAR_SIGMAS and not new_attitude), bool(far[1] > FAR_SIGMAS and not new_position)


def _describe_deviation(far: Floats) -> str:
    said = [
        f"the logged {what} does not fit the photos (off by {sigmas:.0f} sigmas) and was not used"
        for what, sigmas in zip(("attitude", "position"), far, strict=True)
        if sigmas > FAR_SIGMAS
    ]
    return "; ".join(said)

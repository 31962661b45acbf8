"""Reads the poses, lenses and parameters of a flight out of its solved adjustment."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.bundle_problem import FAR_SIGMAS, BundleProblem
from epitransfer.pipeline.refine.flight.datum_fit import label_parts, with_datum
from epitransfer.pipeline.refine.flight.error_model import FlightErrors, with_possible_drift
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.lost_photos import find_lost_photos
from epitransfer.pipeline.refine.flight.network import AdjustmentState
from epitransfer.pipeline.refine.flight.refined_flight import LOST_PHOTO, EstimatedParameter, RefinedFlight
from epitransfer.pipeline.refine.flight.systematic_errors import STEP
from epitransfer.pipeline.refine.flight.variance_components import Solution
from epitransfer.pipeline.refine.pair.refined_pair import RefinedFrame
from epitransfer.pipeline.refine.sparse_cholesky import Covariances

_LOG_ERRORS = ("yaw", "pitch", "roll", "east", "north", "up")


def collect_flight(
    stated: BundleProblem, solution: Solution, model: FlightErrors, log: Flight, near: Ints
) -> RefinedFlight:
    """`stated` has the a priori sigmas. `near` (m, 2) lists the frames whose covariance is needed."""
    weighted = solution.problem
    state = solution.state
    lenses = weighted.lenses
    names = list(log.priors)
    lens_covariance = model.of_lenses()
    main_errors, weights = lenses.main_errors(lens_covariance)
    parts = label_parts(_list_joined_frames(stated.tracks, weighted.set_aside), len(names))
    errors, separate_parts = with_datum(model, state, model.of_poses(log, near, weights), main_errors, weights, parts)
    with_noise = replace(stated, own_sigma=weighted.own_sigma, jitter_s=weighted.jitter_s, set_aside=weighted.set_aside)
    # A delay far beyond its stated sigma is reported with the wider prior that it needs.
    with_delay = replace(stated, clock_factor=with_possible_drift(weighted).clock_factor)
    parameters = _list_parameters(with_delay, state, model.covariances, lens_covariance, np.atleast_1d(weighted.held))
    noise_factors = np.median(weighted.own_sigma / stated.own_sigma, axis=0).tolist()
    set_aside = frozenset((names[ref], names[src]) for ref, src in weighted.set_aside)
    return RefinedFlight(
        frames=_list_frames(with_noise, state, log, errors),
        errors=errors,
        cameras=dict(zip(names, _list_cameras(lenses, state), strict=True)),
        systematic_errors=parameters,
        scatter=weighted.inflation,
        n_components=len(np.unique(parts[parts >= 0])),
        separate_parts=separate_parts,
        converged=state.converged,
        lens_errors=lenses.errors_by_frame(*lenses.relate_to_adjusted(main_errors, lens_covariance, state.lens), names),
        noise_factors={name: round(factor, 3) for name, factor in zip(_LOG_ERRORS, noise_factors, strict=True)},
        velocities=dict(zip(names, lenses.velocity_m_s, strict=True)),
        wrong_pairs=frozenset(pair.pair_id for pair in log.pairs.values() if (pair.ref, pair.src) in set_aside),
        set_aside=set_aside,
        lost_frames=tuple(names[frame] for frame in sorted(find_lost_photos(weighted))),
    )


def _list_cameras(lenses: LensCalibration, state: AdjustmentState) -> list[Camera]:
    """By frame, with its turn during the readout."""
    adjusted = lenses.adjusted_cameras(state.lens)
    turns_rad = (lenses.turns(state.lens) + state.turned).tolist()
    return [replace(adjusted[k], turn_rad=tuple(turn)) for k, turn in zip(lenses.of_frame, turns_rad, strict=True)]


def _list_frames(
    problem: BundleProblem, state: AdjustmentState, log: Flight, errors: PoseCovariances
) -> dict[str, RefinedFrame]:
    seen = [*(frames for shard in problem.tracks for frames in shard.frames), *problem.control_frames]
    touched = {int(frame) for frames in seen for frame in frames}
    sigmas_off = problem.deviation_sigmas(state)
    refined = {
        name: RefinedFrame(
            CameraPose(state.placed.rotation[i], state.placed.centre[i]),
            errors.between(name, name),
            i in touched,
            _describe_deviation(sigmas_off[i]),
            *_find_overruled(sigmas_off[i], log.first_poses.get(name)),
        )
        for i, name in enumerate(log.priors)
    }
    names = list(refined)
    for name in (names[frame] for frame in find_lost_photos(problem)):
        refined[name] = RefinedFrame(refined[name].placed, refined[name].covariance, problem=LOST_PHOTO)
    return refined


def _list_joined_frames(tracks: Sequence[TrackShard], set_aside: frozenset[tuple[int, int]]) -> list[tuple[int, int]]:
    pairs = [(int(ref), int(src)) for shard in tracks for ref, *sources in shard.frames for src in sources]
    return [pair for pair in pairs if pair not in set_aside]


def _list_parameters(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, lens_covariance: Floats, held: Bools
) -> tuple[EstimatedParameter, ...]:
    """The constant systematic errors, then the usual lens parameters."""
    shared = problem.shared
    lenses = problem.lenses
    names = [*shared.names, *(LENS_PARAMETERS[k % len(LENS_PARAMETERS)] for k in lenses.unknown)]
    values = np.concatenate([state.constant, state.lens[lenses.unknown]])
    priors = np.concatenate([problem.constant_sigmas(), lenses.sigma[lenses.unknown]])
    variances = np.diag(covariances.block(problem.key_of_constant)), np.diag(lens_covariance)[: len(lenses.unknown)]
    free = [True] * len(shared.names) + (~held[: len(lenses.unknown)]).tolist()
    rows = zip(names, values.tolist(), np.sqrt(np.concatenate(variances)).tolist(), priors.tolist(), free, strict=True)
    return tuple(EstimatedParameter(*row) for row in rows if row[0] != STEP)


def _find_overruled(sigmas_off: Floats, first: FirstPose | None) -> tuple[bool, bool]:
    """Whether the logged attitude and position lost their weight. What a first pose replaced is not logged."""
    _, new_attitude, new_position = first.replaced if first else (False, False, False)
    return bool(sigmas_off[0] > FAR_SIGMAS and not new_attitude), bool(sigmas_off[1] > FAR_SIGMAS and not new_position)


def _describe_deviation(sigmas_off: Floats) -> str:
    said = [
        f"the logged {what} does not fit the photos (off by {sigmas:.0f} sigmas) and was not used"
        for what, sigmas in zip(("attitude", "position"), sigmas_off, strict=True)
        if sigmas > FAR_SIGMAS
    ]
    return "; ".join(said)

"""The errors of an adjustment: the inverse of its normal equations, and what these equations do not know.

They take the model for true. What it leaves out becomes `ErrorModes`, which are added to every covariance.
`make bench-rules` prints the figure that each correction earns.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.core.geometry.significance import OPEN_HEADING_RAD
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.focal_length import (
    FREE_SIGMA,
    TAG_SIGMA,
    FocalBelief,
    FreeFocal,
    is_determined,
    is_possible,
    measure_bias,
)
from epitransfer.pipeline.refine.flight.network import TINY, AdjustmentState
from epitransfer.pipeline.refine.flight.systematic_errors import BORESIGHT, DRIFTS
from epitransfer.pipeline.refine.sparse_cholesky import Covariances, LinearSystem

# In another plausible model, no drift and no variance is larger by more than this factor. So RTK stays RTK.
_MOST_DISTRUST = 10.0
# No prior of a focal length counts as wider than this in the test of whether the photos determine it.
_VAGUEST_FOCAL = 0.15
# Sigma of all attitudes together, where they hold a tilt. Each alone is then too weak to twist the shape.
_HELD_TILT_RAD = np.radians(0.3)
# Sigma of an angle that is uniform around the circle.
_ANY_HEADING_RAD = np.pi / np.sqrt(3.0)


@dataclass(frozen=True, slots=True)
class ErrorModes:
    """Independent errors of one sigma, each of which moves all poses and lens parameters together."""

    poses: Floats  # (n, 6, r)
    lens: Floats  # (u, r)

    def __add__(self, other: ErrorModes) -> ErrorModes:
        return ErrorModes(np.dstack([self.poses, other.poses]), np.hstack([self.lens, other.lens]))


def count_surplus(problem: BundleProblem) -> float:
    """How many times more photos there are than the inflation allows for, at least 1.

    They determine a lens no better: the errors of a lens model do not average out.
    """
    lenses = problem.lenses
    photos = problem.n_frames / len(lenses.cameras)
    return max(1.0, photos / problem.options.most_inflation) if len(lenses.unknown) else 1.0


def choose_inflation(problem: BundleProblem) -> float:
    """The factor by which the information of the matches is too large; 1 if all lenses are exact.

    It stops growing with the photos: their poses relative to each other keep their accuracy.
    """
    options, photos = problem.options, problem.n_frames / len(problem.lenses.cameras)
    return (
        float(np.clip(photos, options.least_inflation, options.most_inflation)) if problem.lenses.sigma.any() else 1.0
    )


def estimate_focals(
    free: BundleProblem, state: AdjustmentState, of_matches: LinearSystem, logged: Floats
) -> list[FreeFocal]:
    """The focal length of each camera, one linear step away from the state. One that is no unknown is exact.

    The tilts of a bent model show no focal length, so the `logged` rotations (n, 3, 3), which may be NaN, count too.
    """
    step, covariances = free.step_with_covariances(state, of_matches)
    lenses = free.lenses
    changes, variances = np.zeros((2, len(lenses.sigma)))
    changes[lenses.unknown] = step[free.key_of_lens]
    variances[lenses.unknown] = np.diag(covariances.block(free.key_of_lens)) * count_surplus(free)
    focals = []
    for k, camera in enumerate(lenses.cameras):
        place = len(LENS_PARAMETERS) * k
        factor = 1.0 + state.lens[place]
        last_step = float(np.clip(changes[place] / factor, -1.0, 1.0))
        focal_px = camera.fx * factor * np.exp(last_step)
        sigma = float(np.sqrt(variances[place]) / factor) if is_possible(replace(camera, fx=focal_px)) else np.inf
        own = lenses.of_frame == k
        both = (CameraPose(rotations[own], state.placed.centre[own]) for rotations in (state.placed.rotation, logged))
        bias = np.nanmax([measure_bias(poses) for poses in both])
        focals.append(FreeFocal(float(focal_px), sigma, float(bias), last_step))
    return focals


def doubt_focal_lengths(problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem) -> BundleProblem:
    """The problem in which a given focal length counts as a guess if the matches show a rival.

    These matches are far more accurate than those with which the orientation has asked the same.
    """
    lenses = problem.lenses
    places = len(LENS_PARAMETERS) * np.flatnonzero(lenses.focal_sigmas)
    sigma = lenses.sigma.copy()
    sigma[places] = FREE_SIGMA
    free = replace(problem, lenses=replace(lenses, sigma=sigma), held=False, inflation=problem.options.most_inflation)
    focals = estimate_focals(free, state, of_matches, problem.logged.rotation) if len(places) else []
    sigma = lenses.sigma.copy()
    for place in places:
        k = place // len(LENS_PARAMETERS)
        belief = FocalBelief.of(lenses.cameras[k], max(sigma[place], TAG_SIGMA)).observe_photos(focals[k])
        if belief.is_refuted or (focals[k].is_determined and belief.has_rival):
            sigma[place] = max(sigma[place], GUESSED_FOCAL_SIGMA, belief.measure_sigma(belief.stated_px))
    return replace(problem, lenses=replace(lenses, sigma=sigma))


def find_open_focal_lengths(problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem) -> Bools:
    """(u,) which unknown lens parameters are focal lengths that the geometry of the flight does not determine.

    If all photos look one way from one distance, a longer lens and a deeper scene give the same pixels.
    """
    unknown, sigma = problem.lenses.unknown, problem.lenses.sigma.copy()
    is_focal = (unknown % len(LENS_PARAMETERS) == 0) & (unknown < problem.lenses.n_usual)
    if not is_focal.any():
        return is_focal
    # So a strong flight can still contradict a calibration file.
    sigma[unknown[is_focal]] = np.maximum(sigma[unknown[is_focal]], TAG_SIGMA)
    free = replace(problem, lenses=replace(problem.lenses, sigma=sigma), held=False)
    # Errors that all photos share move an open focal length more than anything else.
    free = replace(free, inflation=problem.options.most_inflation)
    variance = np.diag(free.covariances(state, of_matches).block(free.key_of_lens)) * count_surplus(problem)
    # A prior that an earlier round has widened must not make a vague result count as determined.
    # Beside a larger sigma, noise in the logged heights passes for a longer lens.
    prior = np.minimum(sigma[unknown], _VAGUEST_FOCAL)
    return is_focal & ~is_determined(np.sqrt(variance), prior, problem.options.open_focal_share)


def find_open_boresight(problem: BundleProblem, covariances: Covariances) -> frozenset[str]:
    """The angles of the boresight that the flight leaves unobservable."""
    sigmas = np.sqrt(np.diag(covariances.block(problem.key_of_constant)))
    is_open = ~is_determined(sigmas, problem.constant_sigmas(), problem.options.open_boresight_share)
    return frozenset(compress(problem.shared.names, is_open)).intersection(BORESIGHT)


def with_possible_drift(problem: BundleProblem) -> BundleProblem:
    """The problem whose errors a run states: with the walk, delay and boresight that the flight cannot rule out.

    Along a strip, a slow drift looks like a scale or a tilt, and no residual shows it.
    """
    problem = replace(problem, fixed_boresight=frozenset())
    if not problem.options.usual_drift:
        return problem
    more = np.maximum(1.0 / problem.walk_factors, 1.0)
    # The jumps keep their size.
    jumps = np.maximum(problem.jump_factors / more, 1.0)
    clock = max(problem.clock_factor, 1.0)
    return replace(problem, walk_factors=problem.walk_factors * more, jump_factors=jumps, clock_factor=clock)


def find_error_modes(
    problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem, covariances: Covariances
) -> ErrorModes:
    """The errors that the normal equations at the minimum leave out."""
    return _lens_modes(problem, covariances) + _model_differences(problem, state, of_matches)


def _lens_modes(problem: BundleProblem, covariances: Covariances) -> ErrorModes:
    """The lens errors that surplus photos only seem to remove, and those of held parameters; the poses follow."""
    with_lens, scale = covariances.with_key(problem.key_of_lens), problem.lenses.sigma[problem.lenses.unknown]
    formal, held = with_lens[problem.key_of_lens] / np.outer(scale, scale), np.flatnonzero(problem.held)
    values, vectors = np.linalg.eigh(formal)
    # Only the information of the photos is divided by the surplus; that of the priors is 1 in these units.
    values, more = np.clip(values, 0.0, 1.0), count_surplus(problem) - 1.0
    of_surplus = vectors * np.sqrt(more * values * (1.0 - values) / (1.0 + more * values))
    in_sigmas = np.hstack([of_surplus[:, of_surplus.any(axis=0)], formal[:, held] / formal[held, held]])
    weights = np.linalg.solve(formal, in_sigmas) / scale[:, None]
    poses = np.stack([with_lens[frame].T @ weights for frame in range(problem.n_frames)])
    return ErrorModes(poses, scale[:, None] * in_sigmas)


def _model_differences(problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem) -> ErrorModes:
    """Where plausible models give different maps, that difference is error. Each is one linear step away.

    If photos and log disagree along a strip, nothing tells which is right. One model blames the logged heights, the
    other the photos.
    """

    def step(model: BundleProblem) -> ErrorModes:
        found = model.linear_step(state, of_matches)
        poses = np.stack([found[frame] for frame in range(problem.n_frames)])
        return ErrorModes(poses[..., None], found[problem.key_of_lens][:, None])

    options, own = problem.options, step(problem)
    height_m = min(options.other_height_drift_m, _MOST_DISTRUST * problem.shared.drift_sigma_m[2])
    factors = np.maximum(height_m * np.isin(DRIFTS, "height") / problem.drift_sigmas(), 1.0)
    others = step(replace(problem, drift_factors=problem.drift_factors * factors))
    if options.other_match_weight:
        others += step(replace(problem, inflation=problem.inflation * _MOST_DISTRUST))
    return ErrorModes(others.poses - own.poses, others.lens - own.lens)


def scale_mode(problem: BundleProblem, state: AdjustmentState, sigma: float) -> ErrorModes:
    """The error of the scale of all logged positions, as a share; no photo shows it."""
    poses = np.zeros((problem.n_frames, 6, 1))
    poses[:, 3:, 0] = sigma * (state.placed.centre - state.placed.centre.mean(axis=0))
    return ErrorModes(poses, np.zeros((len(problem.lenses.unknown), 1)))


def shift_modes(problem: BundleProblem, sigma_m: Floats) -> ErrorModes:
    """The errors (3,) of the place of the whole map, which its control shares."""
    poses = np.tile(np.eye(6, 3, -3) * sigma_m, (problem.n_frames, 1, 1))
    return ErrorModes(poses, np.zeros((len(problem.lenses.unknown), 3)))


def hold_open_tilt(problem: BundleProblem, log: Flight) -> tuple[BundleProblem, Floats]:
    """Holds the tilt of the first poses where the positions leave it open, as across one strip without attitudes.

    The orientation has weighed these positions against how the camera hangs. Here, their smallest wiggles would decide.
    Also returns the held rotations (k, 3) of one sigma, ENU rad.
    """
    measured, poses = np.broadcast_to(problem.measured, (problem.n_frames, 6)), log.priors.values()
    # An uncertain principal point tilts each camera, but not the map.
    of_lenses = {name: lens.centre_px / log.cameras[name].fx for name, lens in log.lens_sigmas.items()}
    of_lens = np.array([[of_lenses.get(name, 0.0)] for name in log.priors])
    shared = np.array([pose.common.gimbal_rad for pose in poses])
    sigmas = np.sqrt(np.maximum(shared**2 - of_lens**2, 0.0)) * (0.0, 1.0, 1.0)
    is_open = sigmas > np.radians(problem.options.open_tilt_deg)
    if measured[:, 1].any() or not measured[:, 3].any() or is_open.any(axis=1).mean() < 0.5:
        return problem, np.zeros((0, 3))
    turns = np.array([pose.error_axes for pose in poses]) * (sigmas * is_open)[:, None]
    variances, axes = np.linalg.eigh(np.mean(turns @ turns.swapaxes(1, 2), axis=0))
    own_sigma = problem.own_sigma.copy()
    own_sigma[:, :3][is_open] = _HELD_TILT_RAD * np.sqrt(problem.n_frames)
    return replace(problem, own_sigma=own_sigma), (axes * np.sqrt(np.abs(variances))).T


def find_open_heading(problem: BundleProblem, log: Flight, placed_sigma_rad: float) -> Floats:
    """The rotation (1, 3) of one sigma in the heading that the normal equations lack; or (0, 3). ENU rad.

    A model that noisy positions have placed keeps the sigma of that fit. In a climb without a compass, the equations
    would take the noise of the positions for a path, and state a third of the true error.
    """
    measured = np.broadcast_to(problem.measured, (problem.n_frames, 6))
    by_positions_alone = measured[:, 3].any() and not measured[:, 0].any()
    prior_rad = np.median([pose.common.gimbal_rad[0] for pose in log.priors.values()])
    is_open = (prior_rad if by_positions_alone else placed_sigma_rad) >= OPEN_HEADING_RAD
    sigma_rad = _ANY_HEADING_RAD if is_open else placed_sigma_rad
    if not sigma_rad or len(problem.control) > 1:
        return np.zeros((0, 3))
    return np.array([[0.0, 0.0, sigma_rad]])


def choose_slack(problem: BundleProblem) -> Floats:
    """(6,) factors for `own_sigma` that free the plan of a map whose positions are only those of the orientation.

    They apply to the solution alone. In the stated errors, they would pass for an error of its place and scale.
    """
    has_positions = np.broadcast_to(problem.measured, (problem.n_frames, 6))[:, 3].any()
    slack = 1.0 if has_positions else problem.options.initial_plan_slack
    return np.array([1.0, 1.0, 1.0, slack, slack, 1.0])


def shows_scale_drift(problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem) -> bool:
    """Whether the matches would stretch one end of a map against the other, if its plan were free. One step tells."""
    slack = choose_slack(problem)
    if slack.max() == 1.0:
        return False
    step = replace(problem, own_sigma=problem.own_sigma * slack).linear_step(state, of_matches)
    held_m = state.placed.centre
    free_m = held_m + np.stack([step[frame][3:] for frame in range(problem.n_frames)])
    return _measure_scale_drift(held_m, free_m) > problem.options.scale_drift_sigmas


def _measure_scale_drift(before_m: Floats, after_m: Floats) -> float:
    """The change of scale across successive centres (n, 3), in sigmas; 0 if they are too few to show one.

    The stretch of each baseline is fitted by a plane over the map. Single photos that move do not fit it.
    """
    lengths_m = np.linalg.norm(np.diff(before_m, axis=0), axis=1)
    stretches_m = np.linalg.norm(np.diff(after_m, axis=0), axis=1) - lengths_m
    middles_m = 0.5 * (before_m[1:, :2] + before_m[:-1, :2])
    plane = np.column_stack([np.ones(len(middles_m)), middles_m - middles_m.mean(axis=0)])
    design = lengths_m[:, None] * plane
    redundancy = len(design) - design.shape[1]
    if redundancy <= design.shape[1]:
        return 0.0
    fitted_m = design @ np.linalg.lstsq(design, stretches_m, rcond=None)[0]
    uniform_m = lengths_m * (lengths_m @ stretches_m) / (lengths_m @ lengths_m)
    sigma_m = np.linalg.norm(stretches_m - fitted_m) / np.sqrt(redundancy)
    return float(np.linalg.norm(fitted_m - uniform_m) / max(sigma_m, TINY))


def tilt_modes(problem: BundleProblem, state: AdjustmentState, turns_rad: Floats) -> ErrorModes:
    """The whole map turns through its middle by each rotation vector (k, 3), ENU."""
    turns = np.broadcast_to(turns_rad, (problem.n_frames, *turns_rad.shape))
    shifts = np.cross(turns, (state.placed.centre - state.placed.centre.mean(axis=0))[:, None])
    return ErrorModes(
        np.dstack([turns, shifts]).swapaxes(1, 2), np.zeros((len(problem.lenses.unknown), len(turns_rad)))
    )


@dataclass(frozen=True, slots=True)
class FlightErrors:
    """All errors of an adjusted flight."""

    problem: BundleProblem
    covariances: Covariances
    modes: ErrorModes

    def of_lenses(self) -> Floats:
        """(u, u) covariance of the unknown lens parameters."""
        return self.covariances.block(self.problem.key_of_lens) + self.modes.lens @ self.modes.lens.T

    def of_points(self, frames: Sequence[Ints], gains: Sequence[Floats]) -> Floats:
        """(3 p, 3 p) covariance of p points, each with derivatives (6 m + u, 3) by its m frames and the lenses."""
        sums, by_modes = [], []
        for some, gain in zip(frames, gains, strict=True):
            keys, ends = [*some.tolist(), self.problem.key_of_lens], 6 * np.arange(1, len(some) + 1)
            sums += [dict(zip(keys, np.split(row, ends), strict=True)) for row in gain.T]
            by_modes.append(gain.T @ np.vstack([*self.modes.poses[some], self.modes.lens]))
        return self.covariances.of_sums(sums) + np.vstack(by_modes) @ np.vstack(by_modes).T

    def multiply(self, weights: Floats, sums: Floats) -> Floats:
        """The covariance of the n frames and the main lens errors, times columns (n + 1, 6, k); see `of_poses`."""
        of_poses, of_lens = sums[:-1], weights @ sums[-1]
        poses, (lens,) = self.covariances.multiply(
            (np.arange(len(of_poses)), of_poses), (np.array([self.problem.key_of_lens]), of_lens[None])
        )
        of_modes = np.einsum("nir,nik->rk", self.modes.poses, of_poses) + self.modes.lens.T @ of_lens
        poses = poses + self.modes.poses @ of_modes
        lens = lens + self.modes.lens @ of_modes
        return np.concatenate([poses, [weights.T @ lens]])

    def of_poses(self, log: Flight, near: Ints, weights: Floats) -> PoseCovariances:
        """Covariances of the frames, between those in `near` (m, 2), and with the main lens errors.

        These are `weights` (u, 6) of the lens parameters.
        """
        frame = np.arange(self.problem.n_frames)
        modes = self.modes.poses
        own_keys = np.column_stack([frame, frame])
        with_lens = np.column_stack([frame, np.full_like(frame, self.problem.key_of_lens)])
        # All at once: they need the same parts of the inverse.
        own, between, by_lens = self.covariances.blocks(own_keys, near, with_lens)
        between = between.reshape(-1, 6, 6)
        for (one, other), blocks in ((own_keys.T, own), (near.T, between)):
            for mode in np.moveaxis(modes, 2, 0):
                blocks[:] += mode[one, :, None] * mode[other, None]
        by_main = (by_lens + modes @ self.modes.lens.T) @ weights
        return PoseCovariances.with_lens_errors(list(log.priors), own, near, between, by_main)

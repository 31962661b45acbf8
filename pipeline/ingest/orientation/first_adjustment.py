"""Adjusts coarse poses and lenses to the matches of the links, with the bundle adjustment of `refine`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.core.geometry.rotations import look_straight_down
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.pose_graph import LEAST_SHARE
from epitransfer.pipeline.ingest.orientation.reconstruction import list_ties
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.focal_length import is_determined
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState, measure_spread
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem
from epitransfer.pipeline.refine.tie_matches import build_tie_tracks

# The robust scale of the adjustment starts at `_WIDEST` sigmas. It ends at a step or a gain per photo of `_DONE`.
_WIDEST, _DONE = 40.0, 0.5
# Factor by which matches overstate what they know of a lens: their errors are alike in all photos.
_INFLATION = 10.0
# The terms of a lens that are not symmetric about the middle of the image.
_ASYMMETRIC = ("cx", "cy", "p1", "p2")
# A camera looks down if the cosine of its tilt is higher.
DOWNWARD = 0.9


@dataclass(frozen=True, slots=True)
class AdjustedPoses:
    """The result of a bundle adjustment, by frame."""

    poses: dict[str, FirstPose]  # With their lenses
    focal_sigmas: dict[str, float]  # As shares; infinite where the focal length was fixed
    position_factor: float  # At least 1: by how much the residuals of the positions exceed their sigmas


def adjust_first_poses(
    context: Work, log: Flight, links: Sequence[Link], noise_m: Mapping[str, float], options: OrientationOptions
) -> tuple[dict[str, FirstPose], dict[str, float]]:
    """As `adjust_poses`, with the lenses of the first poses as priors: the poses and their focal sigmas."""
    cameras = {name: pose.camera for name, pose in log.first_poses.items()}
    adjusted = adjust_poses(context, replace(log, cameras={**log.cameras, **cameras}), links, noise_m, options)
    return adjusted.poses, adjusted.focal_sigmas


def adjust_poses(
    context: Work, log: Flight, links: Sequence[Link], noise_m: Mapping[str, float], options: OrientationOptions
) -> AdjustedPoses:
    """Adjusts the first poses and their lenses to the links. The lenses of the flight are the priors.

    `noise_m` is that of each frame's logged position. Positions that the first poses replace only keep the gauge.
    """
    priors, cameras, sigmas, first = {}, {}, {}, {}
    for name, pose in log.first_poses.items():
        logged, misplaced = log.logged_poses[name], pose.replaced[2]
        own = PoseSigmas(np.full(3, pose.distance_m if misplaced else noise_m[name]), np.zeros(3))
        priors[name] = replace(logged, rotation=pose.rotation, centre=(pose if misplaced else logged).centre, own=own)
        # Small features do not show a rolling shutter.
        cameras[name] = replace(log.cameras[name], readout_s=0.0, turn_rad=(0.0, 0.0, 0.0))
        sigmas[name] = replace(log.lens_sigmas[name], readout_s=0.0, aspect=0.0)
    flight = replace(log, prior_poses=priors, cameras=cameras, lens_sigmas=sigmas)
    tracks = build_tie_tracks(list_ties(log, links), list(priors), context.scratch, run=context.map_each)
    problem = replace(BundleProblem.from_flight(flight, tracks, run=context.map_each), threads=context.threads)
    rotations = np.array([log.logged_poses[name].rotation for name in priors])
    (state, focal), lenses = _solve(problem, rotations, options), problem.lenses
    adjusted = lenses.adjusted_cameras(state.lens)
    for k, (name, pose) in enumerate(log.first_poses.items()):
        camera = replace(adjusted[lenses.of_frame[k]], readout_s=pose.camera.readout_s)
        first[name] = replace(pose, rotation=state.placed.rotation[k], centre=state.placed.centre[k], camera=camera)
    is_held = [not pose.replaced[2] for pose in log.first_poses.values()]
    factor = float(measure_spread(problem.deviation_sigmas(state)[is_held, 1])) if any(is_held) else 1.0
    return AdjustedPoses(first, dict(zip(first, focal[lenses.of_frame].tolist(), strict=True)), factor)


def is_nadir(first: Floats, logged: Floats) -> bool:
    """Whether cameras (n, 3, 3) look straight down. A wrong lens tilts first rotations, so the log counts too."""
    return look_straight_down(first) or (look_straight_down(logged) and bool(np.median(-first[:, 2, 2]) > DOWNWARD))


def _look_one_way(first: Floats, logged: Floats) -> bool:
    """As `is_nadir`, in any direction; poor positions may have tilted all cameras (n, 3, 3) together."""
    turn = best_rotation(first[:, :, 2].sum(axis=0, keepdims=True), np.array([[0.0, 0.0, -1.0]]))
    return is_nadir(first, logged) or look_straight_down(turn @ first)


def _solve(problem: BundleProblem, logged: Floats, options: OrientationOptions) -> tuple[AdjustmentState, Floats]:
    """Adjusts with the given focal lengths, then frees those that are guessed or that the photos determine.

    `logged` are the logged rotations (n, 3, 3). Also returns the sigmas (c,) of the focal lengths; infinite if held.
    """
    lenses, focals = problem.lenses, slice(None, None, len(LENS_PARAMETERS))
    given, sigma, state = lenses.focal_sigmas, lenses.sigma.copy(), problem.start()
    # Steps are measured in sigmas of the positions, which says little if these are missing.
    done = _DONE * (1.0 if np.mean(problem.measured) > 0.25 else LEAST_SHARE)

    def free_focals(is_free: Bools) -> BundleProblem:
        sigma[focals] = GUESSED_FOCAL_SIGMA * is_free
        inflation = _INFLATION if is_free.any() else 1.0
        return replace(problem, lenses=replace(lenses, sigma=sigma.copy()), inflation=inflation)

    def focal_shares(some: BundleProblem, unknowns: Floats) -> Floats:
        values = np.full(len(sigma), np.inf)
        values[some.lenses.unknown] = np.abs(unknowns)
        return values[focals] / (1.0 + state.lens[focals])

    def focal_sigmas(some: BundleProblem, of_matches: LinearSystem) -> Floats:
        return focal_shares(some, np.sqrt(np.diag(some.covariances(state, of_matches).block(some.key_of_lens))))

    held = free_focals(np.zeros(len(given), np.bool_))
    # Beside a guessed focal length, these terms would fit the bends of a rough start, and keep them.
    is_late = np.outer(given >= GUESSED_FOCAL_SIGMA, np.isin(LENS_PARAMETERS, _ASYMMETRIC)).ravel()
    held = replace(held, lenses=replace(lenses, sigma=np.where(is_late, 0.0, sigma)))
    covariances = held.covariances(state, held.solve(state, _WIDEST, done, least_gain=_DONE * held.n_frames))
    # The photos may contradict the given distortion, as those of a fisheye do.
    sigma *= (factors := held.lenses.prior_factors(state.lens, covariances.block(held.key_of_lens)))
    is_free = (given >= GUESSED_FOCAL_SIGMA) | (not options.hold_focal_length)
    own = lenses.of_frame == np.arange(len(given))[:, None]
    if np.any(is_open := ~is_free & [not _look_one_way(state.placed.rotation[rows], logged[rows]) for rows in own]):
        free = free_focals(is_free | is_open)
        of_matches = free.linearise_matches(state, ROBUST_SCALE)
        # A given focal length is as uncertain as the step that the photos ask for.
        step = focal_shares(free, free.linear_step(state, of_matches)[free.key_of_lens])
        is_free |= is_determined(focal_sigmas(free, of_matches), np.minimum(step, GUESSED_FOCAL_SIGMA))
    if not is_free.any() and factors.max() == 1.0:
        return state, np.full(len(given), np.inf)
    free = free_focals(is_free)
    least_gain = _DONE * max(1.0, 0.1 * free.n_frames)
    return state, focal_sigmas(free, free.solve(state, ROBUST_SCALE, done, least_gain=least_gain))

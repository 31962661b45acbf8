"""Adjusts coarse poses and lenses to the matches of the links, with the bundle adjustment of `refine`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import look_straight_down
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.placement import LEAST_SHARE
from epitransfer.pipeline.ingest.orientation.reconstruction import list_ties
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.error_model import estimate_focals
from epitransfer.pipeline.refine.flight.focal_length import FREE_SIGMA, TAG_SIGMA, FocalBelief, FreeFocal
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState, measure_spread
from epitransfer.pipeline.refine.tie_matches import build_tie_tracks

# The robust scale of the adjustment starts at `_WIDEST` sigmas. It ends at a step or a gain per photo of `_DONE`.
_WIDEST, _DONE = 40.0, 0.5
# Factor by which matches overstate what they know of a lens: their errors are alike in all photos.
_INFLATION = 10.0
# The terms of a lens that are not symmetric about the middle of the image.
_ASYMMETRIC = ("cx", "cy", "p1", "p2")
# Sigma of a focal length that stays, as a share.
_FIXED_SIGMA = 1e-6
# A free focal length is a rival of the fixed one if it differs by more of its sigmas.
_SUSPECT_SIGMAS = 1.25
# A smaller change of a focal length is not worth a second adjustment.
_SAME_FOCAL = 0.015
_FOCALS = slice(None, None, len(LENS_PARAMETERS))
# A camera looks down if the cosine of its tilt is higher.
DOWNWARD = 0.9


@dataclass(frozen=True, slots=True)
class AdjustedPoses:
    """The result of a bundle adjustment, by frame."""

    poses: dict[str, FirstPose]  # With their lenses
    focals: dict[str, FreeFocal]
    position_factor: float  # At least 1: by how much the residuals of the positions exceed their sigmas


def adjust_poses(context: Work, log: Flight, links: Sequence[Link], noise_m: Mapping[str, float]) -> AdjustedPoses:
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
    lenses = problem.lenses
    state, focals = _solve(problem, np.array([log.logged_poses[name].rotation for name in priors]))
    adjusted = lenses.adjusted_cameras(state.lens)
    for k, (name, pose) in enumerate(log.first_poses.items()):
        camera = replace(adjusted[lenses.of_frame[k]], readout_s=pose.camera.readout_s)
        first[name] = replace(pose, rotation=state.placed.rotation[k], centre=state.placed.centre[k], camera=camera)
    is_held = [not pose.replaced[2] for pose in log.first_poses.values()]
    factor = float(measure_spread(problem.deviation_sigmas(state)[is_held, 1])) if any(is_held) else 1.0
    return AdjustedPoses(first, {name: focals[k] for name, k in zip(first, lenses.of_frame, strict=True)}, factor)


def is_nadir(first: Floats, logged: Floats) -> bool:
    """Whether cameras (n, 3, 3) look straight down. A wrong lens tilts first rotations, so the log counts too."""
    return look_straight_down(first) or (look_straight_down(logged) and bool(np.median(-first[:, 2, 2]) > DOWNWARD))


def _solve(problem: BundleProblem, logged: Floats) -> tuple[AdjustmentState, list[FreeFocal]]:
    """Adjusts with fixed focal lengths, then frees those that are guessed or that the photos would move.

    `logged` are the logged rotations (n, 3, 3).
    """
    lenses = problem.lenses
    state = problem.start()
    is_guess = lenses.focal_sigmas >= GUESSED_FOCAL_SIGMA
    # Steps are measured in sigmas of the positions, which says little if these are missing.
    done = _DONE * (1.0 if np.mean(problem.measured) > 0.25 else LEAST_SHARE)

    # Beside a guessed focal length, these terms would fit the bends of a rough start, and keep them.
    is_late = np.outer(is_guess, np.isin(LENS_PARAMETERS, _ASYMMETRIC)).ravel()
    held = _with_sigmas(problem, np.where(is_late, 0.0, lenses.sigma), 0.0)
    covariances = held.covariances(state, held.solve(state, _WIDEST, done, least_gain=_DONE * held.n_frames))
    # The photos may contradict the given distortion, as those of a fisheye do.
    factors = held.lenses.prior_factors(state.lens, covariances.block(held.key_of_lens))
    free = _with_sigmas(problem, factors * lenses.sigma, np.where(is_guess, GUESSED_FOCAL_SIGMA, FREE_SIGMA))
    least_gain = _DONE * max(1.0, 0.1 * problem.n_frames)
    with_fixed_focals = replace(state)
    estimate = partial(estimate_focals, free, state, logged=logged)
    focals = [] if is_guess.any() else estimate(free.linearise_matches(state, ROBUST_SCALE))
    # One linear step falls far short of a distant rival, so that rival gets an adjustment of its own.
    has_rival = is_guess.any() or any(map(_is_suspect, focals, lenses.adjusted_cameras(state.lens)))
    if has_rival:
        focals = estimate(free.solve(state, ROBUST_SCALE, done, least_gain=least_gain))
    changes = with_fixed_focals.lens[_FOCALS]
    priors = np.array(list(map(_choose_prior, lenses.cameras, lenses.focal_sigmas, focals, changes)))
    if priors.max() == _FIXED_SIGMA and factors.max() == 1.0:
        return with_fixed_focals, focals
    if not (has_rival and np.array_equal(priors, free.lenses.focal_sigmas)):
        _with_sigmas(free, free.lenses.sigma, priors).solve(state, ROBUST_SCALE, done, least_gain=least_gain)
    return state, focals


def _with_sigmas(problem: BundleProblem, sigma: Floats, focal_sigmas: Floats | float) -> BundleProblem:
    """The problem with other priors of all lens parameters, and of the focal lengths (c,) among them."""
    sigma = sigma.copy()
    sigma[_FOCALS] = focal_sigmas
    inflation = _INFLATION if np.max(focal_sigmas) > _FIXED_SIGMA else 1.0
    return replace(problem, lenses=replace(problem.lenses, sigma=sigma), inflation=inflation)


def _is_suspect(free: FreeFocal, fixed: Camera) -> bool:
    """A linear step goes about half of the way, also of that to a biased value."""
    limit = max(_SUSPECT_SIGMAS * np.hypot(free.sigma, 0.5 * free.bias), 2.0 * TAG_SIGMA)
    return bool(abs(np.log(free.focal_px / fixed.fx)) > limit)


def _choose_prior(given: Camera, sigma: float, free: FreeFocal, change: float) -> float:
    """The sigma with which a focal length is adjusted; `change` is the share by which it has moved so far."""
    if sigma >= GUESSED_FOCAL_SIGMA:
        return GUESSED_FOCAL_SIGMA
    # A start needs no better focal length than that of a tag, so photos may move a calibration too.
    belief = FocalBelief.of(given, max(sigma, TAG_SIGMA)).observe_photos(free)
    if belief.is_refuted:
        return FREE_SIGMA
    is_moved = free.is_determined and abs(belief.likeliest_px / given.fx - 1.0) > _SAME_FOCAL
    return belief.stated_sigma if is_moved or abs(change) > _SAME_FOCAL else _FIXED_SIGMA

"""Refines the relative pose of a single pair, if its matches determine it, with the log as prior."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

import cv2
import numpy as np
import poselib
from scipy.linalg.lapack import dpstrf, dtrtrs

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.epipolar import EpipolarResiduals, in_front, linearise_epipolar
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.pair_fit import RelativePosePrior, fit_reweighted
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PairPoses,
    RelativePose,
    invert_covariance,
    joint_covariance,
    relative_jacobian,
    relative_pose,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.refine.feature_tracks import PairInliers, grid_cells
from epitransfer.pipeline.refine.pair.refined_pair import (
    PAIR,
    RefinedFrame,
    RefinedPair,
    ResidualStatistics,
    keep_logged_pose,
)

# In sigmas; errors of sub-pixel positions have slightly longer tails than a Gaussian.
CAUCHY_SCALE = 2.5
# No match has more than this multiple of the usual influence on the pose.
_MAX_LEVERAGE = 3.0
_MOST_STEPS, _DONE_SIGMAS = 30, 1e-3
# PoseLib's camera for points on the image plane.
IDEAL_CAMERA = {"model": "SIMPLE_PINHOLE", "width": 1, "height": 1, "params": [1.0, 0.0, 0.0]}


@dataclass(frozen=True, slots=True)
class RelativePoseFits:
    """Relative poses with minimal cost."""

    error: Floats  # (b, 6) relative to the logged pose
    cost: Floats  # (b,) at the smallest robust scale
    information: Floats  # (b, 6, 6) of the matches alone


def robust_costs(rays: MatchRays, prior: RelativePosePrior, error: Floats) -> Floats:
    """(b,) costs of errors (b, 6)."""
    square = _whiten_residuals(rays, prior, error)[0] ** 2
    data = 0.5 * CAUCHY_SCALE**2 * np.sum(np.log1p(square / CAUCHY_SCALE**2), axis=-1)
    return data + 0.5 * np.einsum("...i,ij,...j->...", error, prior.information, error)


def fit_from_starts(rays: MatchRays, prior: RelativePosePrior, starts: Floats) -> RelativePoseFits:
    """Finds 2 b minima from b starts (b, 6), each in two ways.

    The first reduces the robust scale step by step, which works for a start far away. The second uses the smallest
    scale at once, which keeps a good start if most matches are wrong.
    """
    left = np.median(np.abs(_whiten_residuals(rays, prior, starts)[0]), axis=-1)
    return run_gauss_newton(rays, prior, np.tile(starts, (2, 1)), np.append(left, np.zeros(len(starts))))


def run_gauss_newton(rays: MatchRays, prior: RelativePosePrior, starts: Floats, scale: Floats) -> RelativePoseFits:
    """Minimises the cost from errors (b, 6). Each step halves the robust scales (b,), which are in sigmas."""

    def weigh(found: EpipolarResiduals, step: int) -> tuple[Floats, bool]:
        now = np.maximum(CAUCHY_SCALE, scale[:, None] * 0.5**step)
        return 1.0 / (limit_leverage(found, prior) ** 2 + (found.sine / now) ** 2), bool(np.all(now == CAUCHY_SCALE))

    error, information = fit_reweighted(rays, prior, starts, weigh, _MOST_STEPS, _DONE_SIGMAS)
    return RelativePoseFits(error, robust_costs(rays, prior, error), information)


def _whiten_residuals(rays: MatchRays, prior: RelativePosePrior, error: Floats) -> tuple[Floats, Floats]:
    found = linearise_epipolar(rays, *prior.apply_error(error))
    sigma = limit_leverage(found, prior)
    return found.sine / sigma, found.jacobian / sigma[..., None]


def limit_leverage(found: EpipolarResiduals, prior: RelativePosePrior) -> Floats:
    """(..., n) sigmas, increased for matches near the epipole: one wrong match there could outweigh all others."""
    influence = found.jacobian * np.diag(prior.spread)
    say = np.sqrt(np.einsum("...i,...i->...", influence, influence)) / found.sigma
    return found.sigma * np.maximum(1.0, say / (_MAX_LEVERAGE * np.median(say, axis=-1, keepdims=True)))


def poses_of_plane(ref: Floats, src: Floats, limit: float) -> list[tuple[Floats, Floats]]:
    """Rotations and centres of src on the axes of ref that explain the main plane of rays (n, 3).

    Two poses explain a plane, and samples of five matches often find only one. `limit` is on the image plane.
    """
    homography, agree = cv2.findHomography(src[:, :2], ref[:, :2], cv2.RANSAC, limit, maxIters=60)
    if not np.any(agree):
        return []
    solutions = zip(*cv2.decomposeHomographyMat(homography, np.eye(3))[1:], strict=True)
    ahead = src.mean(axis=0)
    return [(np.asarray(turn), np.ravel(shift)) for turn, shift, normal in solutions if ahead @ np.ravel(normal) > 0.0]


COMMON_SIGMA_PX = 0.008
"""Error that all matches of an image share, so that their scatter does not show it; measured on rendered photos with
exact lenses."""
_CELLS = (8, 6)
N_REF_CELLS = _CELLS[0] * _CELLS[1]
_UNSEEN = 3e-8


def ref_cells(pixels: Floats) -> Ints:
    """(n,) cell of the image in which each pixel (n, 2) of ref lies."""
    return grid_cells(pixels, _CELLS)


def variance_inflation(sums: Floats, information: Floats) -> float:
    """The factor by which an information matrix (u, u) is too large because neighbouring residuals are correlated.

    Lens errors, a rolling shutter or a moving car give neighbours similar residuals. Compares the scatter of gradient
    sums (cells, u) within cells of the image with that of independent residuals (a clustered sandwich estimator,
    averaged over all axes).
    """
    # Use axes on which the information is the unit matrix; skip undetermined ones, such as the baseline's length.
    scale = 1.0 / np.sqrt(np.maximum(np.diag(information), 1e-30))
    root, order, rank, _ = dpstrf(information * np.outer(scale, scale), tol=_UNSEEN, lower=1)
    if not rank:
        return 1.0
    return float(np.sum(dtrtrs(root[:rank, :rank], (sums * scale).T[order[:rank] - 1], lower=1)[0] ** 2) / rank)


# For five unknowns and the scatter of the residuals.
LEAST_MATCHES = 20
# Smallest standard deviation of the ref rays across their best line, on the image plane.
_LEAST_WIDTH = 0.02
# A match agrees with a pose within `_AGREE_SIGMAS`, or within `_AGREE` on the image plane, which allows for the lens.
_AGREE_SIGMAS, _AGREE = 6.0, 5e-4
# Least share of the matches that agree with the pose, and least share of these in front of both cameras.
_LEAST_AGREEING, _LEAST_IN_FRONT = 0.3, 0.5
# Chance lets twice the costs of two poses differ by this multiple of the root of the number of matches.
_BY_CHANCE = 6.0
# Two poses differ beyond this many sigmas. If one is the logged pose, the log's sigmas are too small, or it is wrong.
FAR_SIGMAS = 6.0
# Minima within `_NEAR_RAD`, and within the share `_NEAR` of the baseline, are one pose that lens errors or moving
# objects split. Its sigmas can cover them.
_NEAR_RAD, _NEAR = 3e-3, 0.03
# Shortest baseline, relative to the logged one.
_SHORTEST = 0.1


class UndeterminedPose(Exception):  # noqa: N818 - no error: a finding
    """The matches do not determine the relative pose; the text says why.

    They may be wrong themselves if `doubtful`; `errors` (k, 6) of the logged pose fit them equally well.
    """

    def __init__(self, reason: str, *, doubtful: bool = False, errors: Floats | None = None) -> None:
        super().__init__(reason)
        self.doubtful = doubtful
        self.errors = errors


def check_matches(matched: PairInliers, pose: RelativePose) -> None:
    """Raises an UndeterminedPose if there are too few matches, or they are on a line, or have no parallax."""
    if len(matched) < LEAST_MATCHES:
        raise UndeterminedPose(f"too few matches: {len(matched)} of at least {LEAST_MATCHES}", doubtful=True)
    if np.linalg.eigvalsh(np.cov(matched.rays.ref[:, :2].T))[0] < _LEAST_WIDTH**2:
        raise UndeterminedPose("the matches lie along a line")
    left = _residual_after_rotation(matched.rays)
    if left < 2.0 * _agreement_limit(matched.rays):
        raise UndeterminedPose(
            f"almost no parallax: a pure rotation explains the matches to {left * matched.focal_px:.1f} px"
        )
    if not np.linalg.norm(pose.centre) > 0.0:
        raise UndeterminedPose("the logged baseline is zero")


def check_fits(rays: MatchRays, prior: RelativePosePrior, fits: RelativePoseFits) -> float:
    """The factor for the covariance that covers other minima near the best one; or raises an UndeterminedPose."""
    best = int(np.argmin(fits.cost))
    error = fits.error[best]
    found = linearise_epipolar(rays, *prior.apply_error(error))
    agree = pose_inliers(found)
    if np.mean(agree) < _LEAST_AGREEING:
        raise UndeterminedPose(f"only {np.mean(agree):.0%} of the matches agree with one pose", doubtful=True)
    ahead = np.mean(in_front(rays, *prior.apply_error(error))[agree])
    if ahead < _LEAST_IN_FRONT:
        raise UndeterminedPose(f"the best pose puts {1.0 - ahead:.0%} of the matches behind the cameras")
    # Residuals do not depend on the baseline's sign, so a minimum with all points behind has a mirrored one in front.
    others = np.concatenate([fits.error, [_mirror_baseline(prior, other) for other in fits.error]])
    away, rise = others - error, 2.0 * (robust_costs(rays, prior, others) - fits.cost[best])
    apart = np.sqrt(np.einsum("bi,ij,bj->b", away, fits.information[best] + prior.information, away))
    rivals = (apart > FAR_SIGMAS) & (rise < _BY_CHANCE * np.sqrt(len(agree)))
    rivals &= [np.mean(in_front(rays, *prior.apply_error(other))) >= _LEAST_IN_FRONT for other in others]
    far = np.linalg.norm(away[:, :3], axis=1) > _NEAR_RAD
    far |= np.linalg.norm(away[:, 3:], axis=1) > _NEAR * np.linalg.norm(prior.centre + error[3:])
    if np.any(rivals & far):
        errors = np.concatenate([error[None], others[rivals & far]])
        raise UndeterminedPose("two poses explain the matches, as on a plane", errors=errors)
    return max(1.0, float(np.max(apart[rivals], initial=0.0)) ** 2 / 2.0)


def pose_inliers(found: EpipolarResiduals) -> Bools:
    """Which matches agree with a pose, given their residuals."""
    return np.abs(found.sine) <= np.maximum(_AGREE_SIGMAS * found.sigma, _AGREE)


def _agreement_limit(rays: MatchRays) -> float:
    """The largest residual of a usual match that agrees with a pose, on the image plane."""
    return max(_AGREE_SIGMAS * float(np.sqrt(np.median(rays.noise[:, [0, 2]]))), _AGREE)


def _mirror_baseline(prior: RelativePosePrior, error: Floats) -> Floats:
    """The error with src on the other side of ref, at the distance that fits the log best."""
    centre = prior.centre + error[3:]
    way, here = np.append(np.zeros(3), -centre / np.linalg.norm(centre)), np.append(error[:3], -prior.centre)
    length = -(way @ prior.information @ here) / (way @ prior.information @ way)
    return here + max(length, _SHORTEST * float(np.linalg.norm(prior.centre))) * way


def _residual_after_rotation(rays: MatchRays) -> float:
    """Median angle between matched rays after the best rotation (Kabsch, refined without the worst half)."""
    ref = rays.ref / np.linalg.norm(rays.ref, axis=1, keepdims=True)
    src = rays.src / np.linalg.norm(rays.src, axis=1, keepdims=True)
    left = np.zeros(len(ref))
    for _ in range(3):
        rows = left <= np.median(left)
        left = np.linalg.norm(src - ref @ best_rotation(ref[rows], src[rows]).T, axis=1)
    return float(np.median(left))


# The search for minima uses this many matches; only the best minimum is fitted to all.
_FOLLOWED_ON = 300
_MOST_SAMPLES = 2000


@dataclass(frozen=True, slots=True)
class RelativeFit:
    """The relative pose estimated from matches."""

    error: Floats  # (6,) of the logged pose
    information: Floats  # (6, 6) of the matches alone
    pull_of_lens: Floats  # (6, 6) change of the cost's gradient by each main lens error; zero without lens errors
    prior_scale: float  # Factor for the log's covariance that makes the fit plausible
    moved_sigmas: float  # Distance from the logged pose


def refine_pair(log: Flight, matched: PairInliers, lenses: tuple[SeenLens, SeenLens] | None = None) -> RefinedPair:
    """Refines one pair; keeps the logged poses if the matches do not determine them.

    `lenses` are those of ref and src; None for exact lenses with a global shutter.
    """
    if not len(matched):
        return keep_logged_pose(log, matched)
    ref, src = log.logged_poses[matched.pair.ref], log.logged_poses[matched.pair.src]
    pose = relative_pose(ref, src)
    if lenses is not None:
        effects = lens_effects(*lenses, matched.ref_px, matched.src_px, ref.rotation.T)
        matched = replace(matched, rays=replace(matched.rays, lens=effects))
    try:
        found = fit_relative_pose(matched, pose)
    except UndeterminedPose as refusal:
        return keep_logged_pose(log, matched, str(refusal))
    placed, covariance = _place_cameras(ref, src, found, pose)
    after = relative_pose_with_covariance(placed.ref, placed.src, pose.covariance)
    problem = ""
    if found.moved_sigmas > FAR_SIGMAS:
        problem = f"{found.moved_sigmas:.0f} sigmas from the logged pose; sigmas increased"
    before, now = (ResidualStatistics.from_residuals(matched.residuals_px(one)) for one in (pose, after))
    return RefinedPair(placed, covariance, PAIR, before, now, found.moved_sigmas, problem, placed.gain[:, 12:])


def best_frame_poses(
    logged: Mapping[str, RefinedFrame], pairs: Iterable[tuple[PairInliers, RefinedPair]]
) -> dict[str, RefinedFrame]:
    """Selects the most accurate pose of each frame among its pairs; the logged pose if no pair was refined."""
    out = dict(logged)
    best = {name: float(len(frame.covariance)) for name, frame in logged.items()}
    for matched, found in pairs:
        if found.mode != PAIR:
            continue
        both = (matched.pair.ref, found.placed.ref, slice(0, 6)), (matched.pair.src, found.placed.src, slice(6, 12))
        for name, placed, part in both:
            covariance = found.covariance[part, part]
            left = float(np.trace(invert_covariance(logged[name].covariance) @ covariance))
            if left < best[name]:
                best[name], out[name] = left, RefinedFrame(placed, covariance, True, found.problem)
    return out


def fit_relative_pose(matched: PairInliers, pose: RelativePose) -> RelativeFit:
    """Estimates a pair's relative pose, with the log as prior; or raises an UndeterminedPose."""
    check_matches(matched, pose)
    rng = np.random.default_rng(zlib.crc32(matched.pair.pair_id.encode()))
    rays, prior = matched.rays, RelativePosePrior.from_pose(pose)
    few = rays.take(np.sort(rng.permutation(len(matched))[:_FOLLOWED_ON]))
    fits = fit_from_starts(few, prior, _initial_errors(few, prior))
    split = check_fits(few, prior, fits)
    best = fits.error[int(np.argmin(fits.cost))]
    # A match behind the cameras is wrong, even if it fits the epipolar lines.
    ahead = np.flatnonzero(in_front(rays, *prior.apply_error(best)))
    rays, ref_px = rays.take(ahead), matched.ref_px[ahead]
    found = run_gauss_newton(rays, prior, best[None], np.zeros(1))
    residual, jacobian = _whiten_residuals(rays, prior, found.error[0])
    weighted = jacobian / (1.0 + (residual[:, None] / CAUCHY_SCALE) ** 2)
    sums = (np.arange(N_REF_CELLS)[:, None] == ref_cells(ref_px)) @ (weighted * residual[:, None])
    scatter = max(split, variance_inflation(sums, found.information[0]))
    pull = weighted.T @ (_residuals_by_lens(rays, prior, found.error[0]) - residual).T / scatter
    moved, scale = float(np.sqrt(found.error[0] @ prior.information @ found.error[0])), 1.0
    if moved > FAR_SIGMAS:
        # The log's sigmas are too small: increase them until the distance is plausible.
        scale = moved**2 / len(best)
        found = run_gauss_newton(rays, replace(prior, information=prior.information / scale), found.error, np.zeros(1))
    information = _with_shared_turn(found.information[0] / scatter, COMMON_SIGMA_PX / matched.focal_px)
    return RelativeFit(found.error[0], information, pull, scale, moved)


def _initial_errors(rays: MatchRays, prior: RelativePosePrior) -> Floats:
    """(b, 6) starting points: the logged pose, the best of PoseLib's samples, and the poses of the main plane."""
    limit = _agreement_limit(rays)
    options = {"max_epipolar_error": limit, "min_iterations": 0, "max_iterations": _MOST_SAMPLES}
    best, _ = poselib.estimate_relative_pose(rays.src[:, :2], rays.ref[:, :2], IDEAL_CAMERA, IDEAL_CAMERA, options)
    poses = (best.R, best.t), *poses_of_plane(rays.ref, rays.src, limit)
    return np.array([np.zeros(6), *(prior.error_of(rotation, way) for rotation, way in poses if way.any())])


def _residuals_by_lens(rays: MatchRays, prior: RelativePosePrior, error: Floats) -> Floats:
    """(6, n) whitened residuals after each of the main lens errors."""
    changes = (rays.lens.ref, rays.lens.src) if rays.lens else np.zeros((2, len(rays.ref), 2, 6))
    ref, src = (np.pad(change.transpose(2, 0, 1), ((0, 0), (0, 0), (0, 1))) for change in changes)
    return _whiten_residuals(MatchRays(rays.ref + ref, rays.src + src, rays.noise), prior, error)[0]


def _with_shared_turn(information: Floats, sigma_rad: float) -> Floats:
    """Reduces the information for a small rotation error that all rays of src share (Woodbury)."""
    turn = information[:, :3]
    return information - turn @ np.linalg.solve(np.eye(3) / sigma_rad**2 + turn[:3], turn.T)


def _place_cameras(
    ref: MeasuredPose, src: MeasuredPose, found: RelativeFit, pose: RelativePose
) -> tuple[PairPoses, Floats]:
    """Both cameras after the fit, and the covariance of their errors."""
    joint = joint_covariance(ref, src)
    both = joint @ relative_jacobian(ref, src).T @ invert_covariance(pose.covariance) @ found.error
    new_ref = ref.perturb(both[:6])
    ref_from_src, centre = RelativePosePrior.from_pose(pose).apply_error(found.error)
    # Apply the exact relative pose, not its first-order approximation.
    new_src = CameraPose(new_ref.rotation @ ref_from_src, new_ref.centre + new_ref.rotation @ centre)
    values, vectors = np.linalg.eigh(found.information)
    root = vectors * np.sqrt(np.maximum(values, 0.0))
    wide = found.prior_scale * joint
    relative = relative_jacobian(new_ref, new_src)
    across = root.T @ relative
    kalman = wide @ across.T @ np.linalg.inv(across @ wide @ across.T + np.eye(6))
    gain = np.eye(12) - kalman @ across
    held = np.eye(6) + found.information @ relative @ wide @ relative.T
    by_lens = -wide @ relative.T @ np.linalg.solve(held, found.pull_of_lens)
    left = gain @ joint @ gain.T
    noise = kalman @ kalman.T + (found.prior_scale - 1.0) * left
    placed = PairPoses(new_ref, new_src, np.concatenate([gain, by_lens], axis=1), noise)
    return placed, left + noise + by_lens @ by_lens.T

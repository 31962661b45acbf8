"""Refines the relative pose of a single pair, if its matches determine it, with the log as prior."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

import cv2
import numpy as np
from scipy.linalg.lapack import dpstrf, dtrtrs

from pipeline.flight import Flight
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.epipolar import EpipolarResiduals, in_front, linearise_epipolar
from pipeline.geometry.matches import MatchRays, SeenLens, lens_effects
from pipeline.geometry.poses import (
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
from pipeline.geometry.rotations import compose_vectors, rotation_from_vector, vector_from_rotation
from pipeline.refinement.feature_tracks import PairInliers, grid_cells
from pipeline.refinement.pair.refined_pair import PAIR, RefinedFrame, RefinedPair, ResidualStatistics, keep_logged_pose

# In sigmas; errors of sub-pixel positions have slightly longer tails than a Gaussian.
CAUCHY_SCALE = 2.5
_MAX_LEVERAGE = 3.0
_MOST_STEPS = 30
_SMALL = 1e-3
_HALVING = 0.5


@dataclass(frozen=True, slots=True)
class RelativePosePrior:
    """The logged relative pose."""

    ref_from_src: Floats  # (3, 3)
    centre: Floats  # (3,) m, src's in ref
    information: Floats  # (6, 6) inverse covariance of rotation (rad) and shift (m) on ref's axes
    spread: Floats  # (6, 6) sigmas of rotation and shift on the diagonal

    @classmethod
    def from_pose(cls, pose: RelativePose) -> RelativePosePrior:
        """Converts a relative pose; directions without variance count as certain."""
        spread = np.diag(np.sqrt(np.diag(pose.covariance)))
        return cls(pose.rotation.T, pose.centre, invert_covariance(pose.covariance), spread)

    def apply_error(self, error: Floats) -> tuple[Floats, Floats]:
        """ref_from_src (..., 3, 3) and src's centre (..., 3) after errors (..., 6)."""
        return rotation_from_vector(error[..., :3]) @ self.ref_from_src, self.centre + error[..., 3:]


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
    left = 1.5 * np.median(np.abs(_whiten_residuals(rays, prior, starts)[0]), axis=-1)
    return run_gauss_newton(
        rays, prior, np.concatenate([starts, starts]), np.concatenate([left, np.zeros(len(starts))])
    )


def run_gauss_newton(rays: MatchRays, prior: RelativePosePrior, starts: Floats, scale: Floats) -> RelativePoseFits:
    """Minimises the cost from errors (b, 6), by reweighted Gauss-Newton; the robust scales (b,) are in sigmas."""
    error = starts.copy()
    scale = np.maximum(CAUCHY_SCALE, scale)
    for _ in range(_MOST_STEPS):
        step, _, sigmas = _step(rays, prior, error, scale)
        error = compose_errors(step, error)
        narrow = scale <= CAUCHY_SCALE
        if np.all(narrow & (sigmas < _SMALL)):
            break
        scale = np.maximum(CAUCHY_SCALE, scale * _HALVING)
    information = _step(rays, prior, error, np.full(len(error), CAUCHY_SCALE))[1]
    return RelativePoseFits(error, robust_costs(rays, prior, error), information)


def fit_minimal_samples(rays: MatchRays, prior: RelativePosePrior, rows: Ints, noise_factor: float) -> Floats:
    """Errors (b, 6) from a few matches each, in `rows` (b, m), and the prior, as starting points.

    `noise_factor` increases their sigmas, so that a few matches do not dominate the prior.
    """
    some = rays.take(rows)
    some = MatchRays(some.ref, some.src, some.noise * noise_factor**2)
    error = np.zeros((len(rows), 6))
    wide = np.full(len(rows), np.inf)
    for _ in range(4):
        error = compose_errors(_step(some, prior, error, wide)[0], error)
    return error


def compose_errors(step: Floats, error: Floats) -> Floats:
    """Applies a rotation and shift (..., 6) after another."""
    turn = compose_vectors(step[..., :3], error[..., :3])
    return np.concatenate([turn, step[..., 3:] + error[..., 3:]], axis=-1)


def _whiten_residuals(rays: MatchRays, prior: RelativePosePrior, error: Floats) -> tuple[Floats, Floats]:
    found = linearise_epipolar(rays, *prior.apply_error(error))
    # A match near the epipole, or with a very large parallax, would have more influence than all others together. If it
    # is wrong, so is the pose. So limit its influence.
    sigma = limit_leverage(found, prior)
    return found.sine / sigma, found.jacobian / sigma[..., None]


def limit_leverage(found: EpipolarResiduals, prior: RelativePosePrior) -> Floats:
    """(..., n) sigmas, increased for matches with several times the usual influence on the pose."""
    influence = found.jacobian * np.diag(prior.spread)
    say = np.sqrt(np.einsum("...i,...i->...", influence, influence)) / found.sigma
    return found.sigma * np.maximum(1.0, say / (_MAX_LEVERAGE * np.median(say, axis=-1, keepdims=True)))


def _step(rays: MatchRays, prior: RelativePosePrior, error: Floats, scale: Floats) -> tuple[Floats, Floats, Floats]:
    """The Gauss-Newton step (b, 6), the matches' information (b, 6, 6), and the step's size in posterior sigmas."""
    residual, jacobian = _whiten_residuals(rays, prior, error)
    weight = 1.0 / (1.0 + (residual / scale[:, None]) ** 2)
    turned = (weight[..., None] * jacobian).swapaxes(1, 2)
    information = turned @ jacobian
    gradient = (turned @ residual[..., None])[..., 0] + error @ prior.information
    whole = information + prior.information
    step: Floats = np.asarray(-np.linalg.solve(whole, gradient[..., None])[..., 0], np.float64)
    return step, information, np.sqrt(np.abs(np.sum(step * gradient, axis=-1)))


_LEAST = 8
# Poses farther from the log are ignored.
_MOST_SIGMAS = 8.0


def find_homography(rays: MatchRays, threshold: float) -> tuple[Floats | None, Bools]:
    """The homography src_from_ref that most matches agree with within a threshold on the image plane, and these."""
    if len(rays.ref) < _LEAST:
        return None, np.zeros(len(rays.ref), np.bool_)
    found, mask = cv2.findHomography(
        np.ascontiguousarray(rays.ref[:, :2]), np.ascontiguousarray(rays.src[:, :2]), cv2.USAC_MAGSAC, threshold
    )
    agree = np.zeros(len(rays.ref), np.bool_) if mask is None else np.asarray(mask, np.bool_).reshape(-1)
    return (None if found is None else np.asarray(found, np.float64)), agree


def homography_errors(rays: MatchRays, prior: RelativePosePrior) -> Floats:
    """(b, 6) errors of the logged relative pose from a homography decomposition, if the scene is a plane.

    Source: Malis and Vargas, "Deeper understanding of the homography decomposition for vision-based control" (2007), as
    OpenCV implements it.
    """
    sigma = float(np.sqrt(np.median(rays.noise[:, [0, 2]])))
    found, agree = find_homography(rays, max(5.0 * sigma, 1e-3))
    if found is None or agree.sum() < max(_LEAST, 0.5 * len(agree)):
        return np.empty((0, 6))
    _, rotations, translations, _ = cv2.decomposeHomographyMat(found, np.eye(3))
    length = float(np.linalg.norm(prior.centre))
    out = []
    for rotation, translation in zip(rotations, translations, strict=True):
        size = float(np.linalg.norm(translation))
        if size < 1e-9:
            continue
        centre = -rotation.T @ translation[:, 0] * (length / size)
        error = np.concatenate([vector_from_rotation(rotation.T @ prior.ref_from_src.T), centre - prior.centre])
        if error @ prior.information @ error < _MOST_SIGMAS**2:
            out.append(error)
    return np.array(out).reshape(-1, 6)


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
# Smallest motion that a pure rotation does not explain, in sigmas and on the image plane.
_LEAST_PARALLAX_SIGMAS, _LEAST_PARALLAX = 6.0, 1e-3
_LEAST_AGREEING, _AGREE_SIGMAS, _AGREE = 0.3, 6.0, 5e-4
_LEAST_IN_FRONT = 0.5
# A second pose counts as equally good up to this double difference of cost, a likelihood ratio of e^-6.
_CLEARLY_BETTER, _BY_CHANCE = 12.0, 6.0
_APART_SIGMAS = 5.0
# Closer minima (rotation, and shift over baseline) count as one pose that lens errors or moving objects split;
# its sigmas can cover them.
_NEAR_RAD, _NEAR = 3e-3, 0.03
# Shortest baseline, relative to the logged one.
_SHORTEST = 0.1
_PLANE_SHARE = 0.9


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
    if _spread_across_line(matched.rays.ref) < _LEAST_WIDTH:
        raise UndeterminedPose("the matches lie along a line")
    left = _residual_after_rotation(matched.rays)
    sigma = float(np.sqrt(np.median(matched.rays.noise[:, [0, 2]])))
    if left < max(_LEAST_PARALLAX_SIGMAS * sigma, _LEAST_PARALLAX):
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
    rivals, apart = _alternative_poses(rays, prior, fits, best)
    away = rivals - fits.error[best]
    far = np.linalg.norm(away[:, :3], axis=1) > _NEAR_RAD
    far |= np.linalg.norm(away[:, 3:], axis=1) > _NEAR * np.linalg.norm(prior.centre + fits.error[best, 3:])
    if np.any(far):
        _, on_plane = find_homography(rays, float(np.median(found.sigma)) * _AGREE_SIGMAS + _AGREE)
        flat = np.mean(on_plane) > _PLANE_SHARE
        text = "the matches lie on a plane that two poses explain" if flat else "two poses explain the matches"
        raise UndeterminedPose(text, errors=np.concatenate([fits.error[best][None], rivals[far]]))
    return max(1.0, float(np.max(apart, initial=0.0)) ** 2 / 2.0)


def pose_inliers(found: EpipolarResiduals) -> Bools:
    """Which matches agree with a pose, given their residuals."""
    return np.abs(found.sine) <= np.maximum(_AGREE_SIGMAS * found.sigma, _AGREE)


def _alternative_poses(
    rays: MatchRays, prior: RelativePosePrior, fits: RelativePoseFits, best: int
) -> tuple[Floats, Floats]:
    """(k, 6) other errors that fit equally well with the points in front, and (k,) their distance in sigmas."""
    # Residuals do not depend on the baseline's sign, so a minimum with all points behind has a mirrored one in front.
    others = np.concatenate([fits.error, [_mirror_baseline(prior, error) for error in fits.error]])
    away = others - fits.error[best]
    apart = np.sqrt(np.einsum("bi,ij,bj->b", away, fits.information[best] + prior.information, away))
    less = 2.0 * (robust_costs(rays, prior, others) - fits.cost[best])
    # By chance alone, the costs of two poses differ by about the square root of n.
    enough = _CLEARLY_BETTER + _BY_CHANCE * np.sqrt(len(rays.ref))
    rivals = np.flatnonzero((apart > _APART_SIGMAS) & (less < enough))
    ahead = [i for i in rivals if np.mean(in_front(rays, *prior.apply_error(others[i]))) >= _LEAST_IN_FRONT]
    return others[ahead], apart[ahead]


def _mirror_baseline(prior: RelativePosePrior, error: Floats) -> Floats:
    """The error with src on the other side of ref, at the distance that fits the log best."""
    centre = prior.centre + error[3:]
    way = np.concatenate([np.zeros(3), -centre / max(float(np.linalg.norm(centre)), 1e-9)])
    here = np.concatenate([error[:3], -prior.centre])
    length = -(way @ prior.information @ here) / (way @ prior.information @ way)
    return here + max(length, _SHORTEST * float(np.linalg.norm(prior.centre))) * way


def _spread_across_line(rays: Floats) -> float:
    """Standard deviation of the rays across their best line."""
    at = rays[:, :2] - rays[:, :2].mean(axis=0)
    return float(np.linalg.svd(at, compute_uv=False)[-1] / np.sqrt(len(at)))


def _residual_after_rotation(rays: MatchRays) -> float:
    """Median angle between matched rays after the best rotation (Kabsch, refined without the worst half)."""
    ref = rays.ref / np.linalg.norm(rays.ref, axis=1, keepdims=True)
    src = rays.src / np.linalg.norm(rays.src, axis=1, keepdims=True)
    rows = np.arange(len(ref))
    left = np.zeros(len(ref))
    for _ in range(3):
        u, _, vt = np.linalg.svd(src[rows].T @ ref[rows])
        turn = u @ np.diag([1.0, 1.0, np.linalg.det(u @ vt)]) @ vt
        left = np.linalg.norm(src - ref @ turn.T, axis=1)
        rows = np.argsort(left, kind="stable")[: max(len(left) // 2, 3)]
    return float(np.median(left))


# More matches take longer and hardly improve the pose.
_MOST_MATCHES, _FOLLOWED_ON = 1000, 300
_SAMPLES, _SAMPLE_SIZE, _SCORED_ON = 64, 6, 200
# Factor for the sigmas of matches in small samples.
_SAMPLE_NOISE = 10.0
_POLISHED = 3
# A larger distance from the log means that the log's sigmas are too small, or that it is wrong.
FAR_SIGMAS = 6.0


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
    best = dict.fromkeys(logged, 6.0)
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
    rows = np.sort(rng.permutation(len(matched))[:_MOST_MATCHES])
    rays, prior = matched.rays.take(rows), RelativePosePrior.from_pose(pose)
    few = rays.take(np.sort(rng.permutation(len(rows))[:_FOLLOWED_ON]))
    fits = fit_from_starts(few, prior, _initial_errors(few, prior, rng))
    split = check_fits(few, prior, fits)
    best = fits.error[int(np.argmin(fits.cost))]
    # A match behind the cameras is wrong, even if it fits the epipolar lines.
    ahead = np.flatnonzero(in_front(rays, *prior.apply_error(best)))
    rays, ref_px = rays.take(ahead), matched.ref_px[rows[ahead]]
    found = run_gauss_newton(rays, prior, best[None], np.zeros(1))
    scatter = max(split, _variance_inflation(rays, ref_px, prior, found.error[0], found.information[0]))
    shared_rad = COMMON_SIGMA_PX / matched.focal_px
    error, information = found.error[0], _with_shared_turn(found.information[0] / scatter, shared_rad)
    moved = float(np.sqrt(error @ prior.information @ error))
    scale = 1.0
    if moved > FAR_SIGMAS:
        # The log's sigmas are too small: increase them until the distance is plausible.
        scale = moved**2 / 6.0
        wide = replace(prior, information=prior.information / scale)
        again = run_gauss_newton(rays, wide, error[None], np.zeros(1))
        error, information = again.error[0], _with_shared_turn(again.information[0] / scatter, shared_rad)
    return RelativeFit(error, information, _pull_of_lens(rays, prior, error) / scatter, scale, moved)


def _initial_errors(rays: MatchRays, prior: RelativePosePrior, rng: np.random.Generator) -> Floats:
    """(b, 6) starting points: the logged pose, the best fits of small samples, and the poses from a homography."""
    n = len(rays.ref)
    samples = np.argsort(rng.random((_SAMPLES, n)), axis=1)[:, :_SAMPLE_SIZE]
    tried = fit_minimal_samples(rays, prior, samples, _SAMPLE_NOISE)
    tried = np.concatenate([tried, homography_errors(rays, prior)])
    scored_on = rays.take(np.sort(rng.permutation(n)[:_SCORED_ON]))
    found = linearise_epipolar(scored_on, *prior.apply_error(tried))
    limit = _SAMPLE_NOISE * CAUCHY_SCALE
    score = np.mean(np.minimum(np.abs(found.sine / found.sigma), limit), axis=1)
    best = np.argsort(score, kind="stable")[:_POLISHED]
    plane = np.arange(_SAMPLES, len(tried))
    return np.concatenate([np.zeros((1, 6)), tried[best], tried[np.setdiff1d(plane, best)]])


def _variance_inflation(
    rays: MatchRays, ref_px: Floats, prior: RelativePosePrior, error: Floats, information: Floats
) -> float:
    """The factor by which the information of the matches is too large."""
    found = linearise_epipolar(rays, *prior.apply_error(error))
    residual = found.sine / found.sigma
    weight = residual / (1.0 + (residual / CAUCHY_SCALE) ** 2)
    gradient = weight[:, None] * found.jacobian / found.sigma[:, None]
    members = np.zeros((N_REF_CELLS, len(ref_px)))
    members[ref_cells(ref_px), np.arange(len(ref_px))] = 1.0
    return max(1.0, variance_inflation(members @ gradient, information))


def _pull_of_lens(rays: MatchRays, prior: RelativePosePrior, error: Floats) -> Floats:
    if (lens := rays.lens) is None:
        return np.zeros((6, 6))
    residual, jacobian = _whiten_residuals(rays, prior, error)
    moved = MatchRays(_move_rays(rays.ref, lens.ref), _move_rays(rays.src, lens.src), rays.noise)
    change = _whiten_residuals(moved, prior, error)[0] - residual
    weight = 1.0 / (1.0 + (residual / CAUCHY_SCALE) ** 2)
    return (jacobian * weight[:, None]).T @ change.T


def _move_rays(rays: Floats, change: Floats) -> Floats:
    """(6, n, 3) rays (n, 3) after each of the changes (n, 2, 6)."""
    moved = np.repeat(rays[None], change.shape[2], axis=0)
    moved[:, :, :2] += change.transpose(2, 0, 1)
    return moved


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

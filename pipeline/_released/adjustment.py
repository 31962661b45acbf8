"""Earlier checks and corrections of the adjustment, which its error model has replaced."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from pipeline._released.lens_offsets import measure_common_inflation
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.cameras import LENS_PARAMETERS
from pipeline.geometry.poses import (
    DRIFT_HOLDS_S,
    CameraPose,
)
from pipeline.refinement.control.gcp_solver import PixelRays
from pipeline.refinement.feature_tracks import load_stored
from pipeline.refinement.flight._network import ROBUST_SCALE, AdjustmentState
from pipeline.refinement.flight.bundle_problem import _LEAST_DAMPING, BundleProblem
from pipeline.refinement.flight.cross_validation import _rms
from pipeline.refinement.flight.error_model import count_surplus
from pipeline.refinement.flight.noise_levels import _own_factors
from pipeline.refinement.flight.self_check import Difference, SelfCheck
from pipeline.refinement.flight.systematic_errors import BAROMETER, POSITION, SystematicErrors
from pipeline.refinement.sparse_cholesky import Covariances

# Distance in photos at which a drift shows beside the noise.
_FAR_PHOTOS = 4


def widen_drift(model: SystematicErrors, off_m: Floats, used: Bools) -> SystematicErrors:
    """The model with a larger drift if the errors (n, 3) of the `used` (n,) positions wander further than it allows.

    Noise gives the same differences between near and far photos; a drift makes them grow with the time.
    """
    time_s = np.interp(model.knot_index + model.knot_weight, np.arange(len(model.knot_s)), model.knot_s)
    rows = np.flatnonzero(used)[np.argsort(time_s[used], kind="stable")]
    if len(rows) < 3 * _FAR_PHOTOS:
        return model
    squares, shares = [], []
    for lag in (1, _FAR_PHOTOS):
        east, north, up = np.mean((off_m[rows[lag:]] - off_m[rows[:-lag]]) ** 2, axis=0)
        squares.append(np.array([0.5 * (east + north)] * 2 + [up]))
        shares.append(-2.0 * np.mean(np.expm1((time_s[rows[:-lag]] - time_s[rows[lag:]]) / DRIFT_HOLDS_S)))
    if shares[1] <= shares[0]:
        return model
    # Without the growth that noise gives by chance.
    growth = np.maximum(squares[1] - squares[0] * (1.0 + 1.0 / np.sqrt(len(rows))), 0.0)
    # Scale, rotation and clock of the map have taken up about two of the far differences.
    growth /= 1.0 - 2.0 * _FAR_PHOTOS / len(rows)
    found_m = np.minimum(np.sqrt(growth / (shares[1] - shares[0])), model.most_drift_m)
    return replace(model, drift_sigma_m=np.maximum(model.drift_sigma_m, found_m))


# A camera with fewer photos has no halves that could calibrate it.
_FEWEST_PHOTOS = 12
# Places at which the heights of the halves are compared, and the least angle between the rays of a half there.
_PLACES, _LEAST_PARALLAX_RAD = 24, np.radians(2.0)
_FIXED = 1e-4


@dataclass(frozen=True, slots=True)
class _Half:
    """The adjustment of half of the photos."""

    frames: Bools  # (n,) whether a frame belongs to it
    step: Mapping[int, Floats]  # From the whole flight's values, by key
    covariances: Covariances


def choose_residual_terms(problem: BundleProblem, state: AdjustmentState) -> Floats:
    """(c,) sigmas of the residual distortion, as in `refine_flight`."""
    del state
    return np.where(problem.lenses.focal_sigmas > 0.0, problem.options.residual_distortion, 0.0)


def compare_halves(problem: BundleProblem, state: AdjustmentState) -> SelfCheck:
    """Compares focal lengths and heights of the first and the second half of each camera's photos."""
    half = _split_frames(problem)
    if np.count_nonzero(half >= 0) < _FEWEST_PHOTOS or not (halves := _adjust_halves(problem, state, half)):
        return SelfCheck()
    key, focal = problem.key_of_lens, None
    rows = np.searchsorted(problem.lenses.unknown, len(LENS_PARAMETERS) * np.flatnonzero(_is_checked(problem, half)))
    if len(rows):
        apart = np.abs(halves[0].step[key] - halves[1].step[key])[rows]
        sigmas = apart / np.sqrt(sum(np.diag(one.covariances.block(key))[rows] for one in halves))
        focal = Difference(float(apart[np.argmax(sigmas)]), float(np.max(sigmas)))
    return SelfCheck(focal, _compare_heights(problem, state, halves))


def _pairs(problem: BundleProblem) -> Ints:
    """(m, 2) frames that tracks connect."""
    pairs = {(int(one[0]), int(other)) for shard in problem.tracks for one in shard.frames for other in one[1:]}
    return np.array(sorted(pairs - problem.set_aside), np.int64).reshape(-1, 2)


def _split_frames(problem: BundleProblem) -> Ints:
    """(n,) half of each frame, 0 or 1; -1 without tracks."""
    half, seen = np.full(problem.n_frames, -1), np.unique(_pairs(problem))
    for k in range(len(problem.lenses.cameras)):
        frames = seen[problem.lenses.of_frame[seen] == k]
        half[frames] = 2 * np.arange(len(frames)) >= len(frames)
    return half


def _is_checked(problem: BundleProblem, half: Ints) -> Bools:
    """(c,) whether both halves calibrate a camera."""
    lenses = problem.lenses
    photos = np.bincount(lenses.of_frame[half >= 0], minlength=len(lenses.cameras))
    return (photos >= _FEWEST_PHOTOS) & (lenses.focal_sigmas > 0.0)


def _adjust_halves(problem: BundleProblem, state: AdjustmentState, half: Ints) -> list[_Half]:
    """Both halves, without control points and without the pairs between them; empty if one is not determined."""
    # Both have the same receiver and barometer. The sigmas of these would hide their difference.
    common, constant = np.isin(problem.shared.names, (*POSITION, BAROMETER)), state.constant
    shared = replace(problem.shared, sigma=np.where(common, _FIXED, problem.shared.sigma))
    problem = replace(problem, logged=problem.logged.perturb(shared.jacobian @ (common * constant)))
    state = replace(state, constant=~common * constant)
    pairs, halves = _pairs(problem), []
    for frames in (half == 0, half == 1):
        shards = [i for i, shard in enumerate(problem.tracks) if any(frames[one[0]] for one in shard.frames)]
        outside = problem.set_aside.union(map(tuple, pairs[~frames[pairs].all(axis=1)].tolist()))
        tracks = [problem.tracks[i] for i in shards]
        part = replace(problem, shared=shared, tracks=tracks, set_aside=outside, control=(), control_frames=())
        try:
            halves.append(_Half(frames, *try_step(part, replace(state, tracks=[state.tracks[i] for i in shards]))))
        except np.linalg.LinAlgError:
            return []
    return halves


def _compare_heights(problem: BundleProblem, state: AdjustmentState, halves: Sequence[_Half]) -> Difference | None:
    slopes = [
        [_height_slopes(problem, state, place, frames[half.frames[frames]]) for half in halves]
        for place, frames in _common_places(problem, state, halves[0].frames)
    ]
    if not (slopes := [both for both in slopes if all(both)]):
        return None
    apart, covariance = np.zeros(len(slopes)), np.zeros((len(slopes), len(slopes)))
    for sign, half, of_half in zip((1.0, -1.0), halves, zip(*slopes, strict=True), strict=True):
        apart += [sign * sum(slope @ half.step[key] for key, slope in one.items()) for one in of_half]
        covariance += half.covariances.of_sums(of_half)
    sigma = np.sqrt(np.diag(covariance))
    count = len(sigma) ** 2 / np.sum((covariance / np.outer(sigma, sigma)) ** 2)
    return Difference(_rms(apart), _rms(apart / sigma), float(count))


def _common_places(problem: BundleProblem, state: AdjustmentState, first: Bools) -> list[tuple[Floats, Ints]]:
    """Points (3,) of tracks that cross from one half to the other, each with the frames that may see it."""
    crossing = [
        (i, j) for i, shard in enumerate(problem.tracks) for j, one in enumerate(shard.frames)
        if np.any(first[one] != first[one[0]])
    ]  # fmt: skip
    pairs, places = _pairs(problem), []
    for i, j in crossing[:: 1 + len(crossing) // _PLACES]:
        tracks, inverse = problem.tracks[i].load()[j], load_stored(state.tracks[i]).depths[j]
        ref = tracks.frames[:1]
        rows = tracks.track[(first[tracks.src_frames] != first[ref]) & (inverse[tracks.track] > 0.0)]
        if len(rows):
            row = rows[np.argsort(inverse[rows], kind="stable")[len(rows) // 2]]
            ray = np.append(problem.lenses.rays(ref, tracks.ref_px[[row]], state.lens).xy, 1.0)
            place = state.placed.centre[ref[0]] + state.placed.rotation[ref[0]] @ ray / inverse[row]
            places.append((place, np.unique(pairs[np.isin(pairs, tracks.frames).any(axis=1)])))
    return places


def _height_slopes(problem: BundleProblem, state: AdjustmentState, place: Floats, frames: Ints) -> dict[int, Floats]:
    """Derivatives of a place's height by the unknowns, if some frames triangulate it; empty if they cannot."""
    lenses, rotation, centre = problem.lenses, state.placed.rotation, state.placed.centre
    cameras, pixels = lenses.adjusted_cameras(state.lens), np.full((len(frames), 2), np.nan)
    for k, camera in enumerate(cameras):
        projected = camera.project(np.einsum("mi,mij->mj", place - centre[frames], rotation[frames]))
        np.copyto(pixels, projected, where=((lenses.of_frame[frames] == k) & camera.contains(projected))[:, None])
    frames, pixels = (values[np.isfinite(pixels[:, 0])] for values in (frames, pixels))
    sight = (place - centre[frames]) / np.linalg.norm(place - centre[frames], axis=1, keepdims=True)
    if np.min(sight @ sight.T, initial=1.0) > np.cos(_LEAST_PARALLAX_RAD):
        return {}
    seen, poses = lenses.rays(frames, pixels, state.lens), [CameraPose(rotation[k], centre[k]) for k in frames]
    rays = PixelRays.of(seen.xy, [cameras[k] for k in lenses.of_frame[frames]], poses)
    _, by_pose, by_point, _ = rays.linearise(place)
    gain = -np.linalg.pinv(by_point.reshape(-1, 3))[2].reshape(-1, 2)
    of_pose = np.einsum("mk,mki->mi", gain, by_pose)
    by_lens = by_pose[:, :, 3:] @ seen.shift_by_lens - rays.pixel_by_xy @ seen.by_lens
    slopes = dict(zip(frames.tolist(), of_pose, strict=True))
    if problem.turning:
        of_turn = np.einsum("m,mi,mij->mj", seen.row_share, of_pose[:, :3], rotation[frames])
        slopes |= zip((problem.n_frames + frames).tolist(), of_turn, strict=True)
    return slopes | {problem.key_of_lens: np.einsum("mk,mku->u", gain, by_lens)}


def try_step(self: BundleProblem, state: AdjustmentState) -> tuple[dict[int, Floats], Covariances]:
    """The undamped step of each unknown by key, and the covariances; the state stays as it is."""
    trial = replace(state, tracks=[load_stored(one) for one in state.tracks])
    of_matches = self.linearise_matches(trial, ROBUST_SCALE)
    return self.linear_step(trial, of_matches), self.covariances(trial, of_matches)


def common_inflation(self: BundleProblem, state: AdjustmentState, covariances: Covariances) -> float:
    """The factor by which the information is too large because all photos are distorted alike."""
    return measure_common_inflation(self, state, covariances)


def estimate_own_factors(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> Floats:
    """(n, 6) factors for `own_sigma`: one each for yaw, pitch, roll, level position and height, apart for RTK."""
    return _own_factors(problem, state, *covariances.of_rows((problem.log_keys(), problem.log_derivatives())))


def relative_gain(self: BundleProblem, state: AdjustmentState) -> float:
    """The share of the cost that the next step is expected to remove."""
    _, _, gain = self._step(state, self._linearise(state, [ROBUST_SCALE], 0), _LEAST_DAMPING)
    return gain / self._cost(state, [ROBUST_SCALE], 0, self.log_weights(state))


def noise_factors(self: BundleProblem, state: AdjustmentState, covariances: Covariances) -> Floats:
    """(n, 6) factors that bring `own_sigma` into line with the deviations from the log."""
    return estimate_own_factors(self, state, covariances)


def measure_drift(self: BundleProblem, state: AdjustmentState) -> SystematicErrors:
    """The systematic errors with a drift as large as the deviations from the log show."""
    off_m = (self.deviation_from_log(state) - self.shared.jacobian @ state.constant)[:, 3:]
    return widen_drift(self.shared, off_m, self.log_weights(state)[:, 1] == 1.0)


def _knot_correlation(self: SystematicErrors) -> Floats:
    return self.drift_correlation[:, 0]


knot_correlation, surplus = property(_knot_correlation), property(count_surplus)

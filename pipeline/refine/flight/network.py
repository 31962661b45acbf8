"""The unknowns of a bundle adjustment, their values, and the stochastic model of the log."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import skew, vector_from_rotation
from epitransfer.pipeline.core.workers.threads import ONE_THREAD, Threads
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import PixelRays
from epitransfer.pipeline.refine.control.length_observations import LengthEquation
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.surface_ties import SurfaceTies
from epitransfer.pipeline.refine.flight.systematic_errors import CLOCK, DRIFTS, STEP, SystematicErrors
from epitransfer.pipeline.refine.flight.timing_jitter import whiten_jitter
from epitransfer.pipeline.refine.flight.track_elimination import TrackState

# Of Cauchy's loss, in sigmas.
ROBUST_SCALE = 3.0
TINY = 1e-12
# Median length of three independent errors, in sigmas.
_USUAL_SIGMAS = 1.54
LEAST_RAD = 1e-6
LEAST_M = 1e-4
_LEAST_DRIFT = np.where(np.isin(DRIFTS, ("height", "place", "start height")), LEAST_M, LEAST_RAD)
# Positions with a smaller sigma come from RTK, whose noise says nothing about that of other positions.
RTK_M = 0.05
# A held parameter has this share of its sigma in the normal equations.
_HELD = 1e-3

Equations = tuple[Ints, Floats, Floats]
"""Keys (m, k) of the unknowns, derivatives (m, r, s) by them, and residuals (m, r); both in sigmas."""


@dataclass(slots=True)
class AdjustmentState:
    """Current values of all unknowns."""

    placed: CameraPose  # Poses of all n frames
    # (n, 3) rad, rotation of every frame's camera while it was read beside the logged one, on its own axes
    turned: Floats
    constant: Floats  # (c,) constant systematic errors
    drift: Floats  # (k, d) the DRIFTS at the knots, m and rad
    lens: Floats  # Changes of the lens parameters
    tracks: list[TrackState | Path]  # Depths and residuals of each shard
    points: list[Floats]  # (3,) of each control point, ENU m
    converged: bool = False  # Whether the last step was small enough
    costs: Floats = field(default_factory=lambda: np.zeros(0))  # Of the matches, at the robust scales of a search
    pair_residuals: Mapping[tuple[int, int], float] = field(default_factory=dict)  # Medians by ref and src, in sigmas
    last_step: tuple[Mapping[int, Floats], float] | None = None  # By key, with its gain, if the next may continue it
    walk_m: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (n, 3) the receiver's walk at each frame


@dataclass(frozen=True, slots=True)
class Network:
    """The unknowns of a flight, and the stochastic model of its log.

    Each block of unknowns has a key: the n poses from 0, the turns of their cameras during the readout from n, then
    the keys below. A pose has three angles, then east, north and up.
    """

    logged: CameraPose  # Poses of all n frames
    gimbal_from_enu: Floats  # (n, 3, 3) from rotation vectors to errors of yaw, pitch and roll
    own_sigma: Floats  # (n, 6) of each frame's independent error: yaw, pitch, roll, east, north, up
    turn_sigma_rad: Floats  # (n,) of the rotation of each frame's camera while it was read
    turning: bool  # Whether any camera turns
    shared: SystematicErrors
    lenses: LensCalibration
    tracks: Sequence[TrackShard]
    control: Sequence[GroundControlPoint] = ()
    control_frames: Sequence[Ints] = ()  # Indices of the frames of each control point
    inflation: float = 1.0  # Factor by which the information of the matches is too large
    run: Map = map
    order: Sequence[Ints] = ()  # Of the unknowns' elimination
    first: tuple[CameraPose, Floats] | None = None  # Poses and lens changes to start from; None for the logged ones
    measured: Bools | bool = True  # (n, 6) which values of the log are measurements
    yaw_drift_rad: float = LEAST_RAD  # Sigma of the slow change of the logged yaw
    set_aside: frozenset[tuple[int, int]] = frozenset()  # Indices of ref and src of wrong pairs
    drift_factors: Floats | float = 1.0  # (d,) by which the flight shows the DRIFTS to be larger than usual
    held: Bools | bool = False  # (u,) which of the unknown lens parameters stay as given
    ties: SurfaceTies | None = None  # Points that must lie on a reference surface
    options: AdjustmentOptions = DEFAULT_OPTIONS
    walk_factors: Floats = field(default_factory=lambda: np.ones(3))  # (3,) size of the walk over the usual one
    jump_factors: Floats | float = 1.0  # (n - 1, 3) by which single steps of the walk are larger
    jumped_m: Floats | float = 0.0  # (n - 1, 3) sum of the jumps up to each step; the walk fades towards it
    clock_factor: float = 1.0  # Sigma of the clock over the usual one
    lengths: Sequence[LengthEquation] = ()
    jitter_s: Floats | float = 0.0  # (n,) sigma of each frame's own error in time; `own_sigma` is without it
    least_sigma: Floats | float = 0.0  # (n, 6) below which no estimate of `own_sigma` falls
    stated_sigma: Floats | float = 0.0  # (n, 6) `own_sigma` before any estimate
    mark_factor: float = 1.0  # Sigma of the marks of control points over the usual one
    step_factors: Floats | float = 1.0  # Sigmas of the steps between take-offs over those in `shared`
    fixed_boresight: frozenset[str] = frozenset()  # The angles that stay as given
    sources: Sequence[str] = ()  # (n,) where each logged pose comes from; each source is tested apart
    threads: Threads = ONE_THREAD

    @property
    def n_frames(self) -> int:
        """Number of frames."""
        return len(self.logged.centre)

    @property
    def key_of_knots(self) -> int:
        """First key of the drift."""
        return 2 * self.n_frames

    @property
    def key_of_walk(self) -> int:
        """First key of the receiver's walk."""
        return self.key_of_knots + len(self.shared.knot_s)

    @property
    def key_of_constant(self) -> int:
        """Key of the constant systematic errors."""
        return self.key_of_walk + self.n_frames

    @property
    def key_of_lens(self) -> int:
        """Key of the unknown lens parameters."""
        return self.key_of_constant + 1

    def list_keys(self, frames: Ints) -> list[int]:
        """Keys of the frames that see some points, then of their turns if unknown, then of the lenses."""
        keys = frames.tolist()
        turns = [self.n_frames + key for key in keys] if self.turning else []
        return [*keys, *turns, self.key_of_lens]

    def log_keys(self) -> Ints:
        """(n, 5) keys that the logged pose of each frame depends on: frame, constant errors, two knots and walk."""
        frame = np.arange(self.n_frames)
        knot = self.key_of_knots + self.shared.knot_index
        constant = np.full_like(frame, self.key_of_constant)
        return np.column_stack([frame, constant, knot, knot + 1, self.key_of_walk + frame])

    def deviation_from_log(self, state: AdjustmentState) -> Floats:
        """(n, 6) rotation and shift of every frame relative to its logged pose."""
        turned = state.placed.rotation @ self.logged.rotation.swapaxes(1, 2)
        return np.hstack([vector_from_rotation(turned), state.placed.centre - self.logged.centre])

    def own_errors(self, state: AdjustmentState) -> Floats:
        """(n, 6) independent errors of the log in sigmas: yaw, pitch, roll, east, north, up.

        With jitter, east and north are replaced by two axes across and along the path.
        """
        off = self.deviation_from_log(state) - self._systematic_part(state)
        return np.einsum("nij,nj->ni", self._whitening(), off)

    def deviation_sigmas(self, state: AdjustmentState) -> Floats:
        """(n, 2) length of the independent errors of each frame's rotation and position, in sigmas."""
        return np.linalg.norm(self.own_errors(state).reshape(-1, 2, 3), axis=2)

    def _systematic_part(self, state: AdjustmentState) -> Floats:
        """(n, 6) deviations that the systematic errors explain."""
        shared = self.shared
        out: Floats = shared.jacobian @ state.constant
        out[:, 3:] += state.walk_m
        share = shared.knot_weight[:, None]
        before = state.drift[shared.knot_index]
        after = state.drift[shared.knot_index + 1]
        return out + np.einsum("nid,nd->ni", shared.drift_jacobian, (1.0 - share) * before + share * after)

    def log_derivatives(self, state: AdjustmentState | None = None) -> Floats:
        """(n, 6, 9 + c + 2 d) derivatives of `own_errors` by the unknowns of `log_keys`, by default at the log."""
        n = self.n_frames
        shared = self.shared
        drift = shared.drift_jacobian
        share = shared.knot_weight[:, None, None]
        own = np.tile(np.eye(6), (n, 1, 1))
        if state is not None:
            own[:, :3, :3] = _invert_left_jacobian(self.deviation_from_log(state)[:, :3])
        by_errors = [shared.jacobian, (1.0 - share) * drift, share * drift, own[:, :, 3:]]
        return self._whitening() @ np.dstack([own, -np.dstack(by_errors)])

    def _whitening(self) -> Floats:
        """(n, 6, 6) from rotation and shift of a frame to units of its sigmas."""
        out = np.tile(np.eye(6), (self.n_frames, 1, 1))
        out[:, :3, :3] = self.gimbal_from_enu
        out[:, 3:5, 3:5] = self.whiten_jitter()[0]
        out[:, :3] /= self.own_sigma[:, :3, None]
        out[:, :, 3:] /= self.own_sigma[:, None, 3:]
        return out

    def whiten_jitter(self) -> tuple[Floats, Floats]:
        """See `timing_jitter.whiten_jitter`."""
        if not np.any(self.jitter_s):
            return np.tile(np.eye(2), (self.n_frames, 1, 1)), np.zeros((self.n_frames, 2))
        return whiten_jitter(self.shared, self.own_sigma[:, 3:5], np.broadcast_to(self.jitter_s, self.n_frames))

    def log_weights(self, state: AdjustmentState) -> Floats:
        """(n, 2) weights of the logged rotations and positions."""
        far = self.deviation_sigmas(state)
        # If all frames are far, the noise level is wrong, not the frames.
        limit = self.options.wrong_pose_sigmas * measure_spread(far)
        return np.minimum(1.0, limit / np.maximum(far, TINY)) ** 2

    def control_rays(
        self, state: AdjustmentState, *, with_turns: bool = False
    ) -> Iterator[tuple[GroundControlPoint, PixelRays, Floats]]:
        """Each control point, the rays of its marks, and their derivatives by the lens parameters.

        With `with_turns`, the rays have derivatives by all unknowns of `list_keys`.
        """
        for point, rays, by_lens in self._marked_rays(state, self.control, self.control_frames):
            by_turn = rays.xy_by_turn if with_turns else None
            yield point, replace(rays, pixel_by_xy=rays.pixel_by_xy / self.mark_factor, xy_by_turn=by_turn), by_lens

    def _marked_rays(
        self, state: AdjustmentState, points: Sequence[GroundControlPoint], marked_frames: Sequence[Ints]
    ) -> Iterator[tuple[GroundControlPoint, PixelRays, Floats]]:
        if not points:
            return
        frames = np.concatenate(marked_frames)
        pixels = np.concatenate([point.pixels for point in points])
        seen = self.lenses.rays(frames, pixels, state.lens, state.turned)
        at = [*map(CameraPose, state.placed.rotation[frames], state.placed.centre[frames] + seen.shift_m)]
        rays = PixelRays.of(seen.xy, [self.lenses.cameras[k] for k in self.lenses.of_frame[frames]], at)
        rays = replace(rays, centre_by_lens=seen.shift_by_lens)
        if self.turning:
            axes = self.lenses.turn_axes(frames, seen.row_share, state.lens, state.turned)
            rays = replace(rays, xy_by_turn=_differentiate_by_rotation(seen.xy) @ axes)
        ends = np.cumsum([len(indices) for indices in marked_frames])
        for point, rows in zip(points, np.split(np.arange(len(frames)), ends[:-1]), strict=True):
            yield point, rays.take(rows), seen.by_lens[rows]

    def _units(self) -> dict[int, Floats]:
        n = self.n_frames
        shared = self.shared
        units = dict(enumerate(self.own_sigma))
        if self.turning:
            units |= {n + i: np.full(3, sigma) for i, sigma in enumerate(self._turn_limits())}
        bias = self.drift_sigmas()
        units |= {self.key_of_knots + knot: bias for knot in range(len(shared.knot_s))}
        units |= dict.fromkeys(range(self.key_of_walk, self.key_of_constant), self.walk_sigmas())
        lens_sigma = self.lenses.sigma[self.lenses.unknown]
        return units | {self.key_of_constant: shared.sigma, self.key_of_lens: lens_sigma}

    def _turn_limits(self) -> Floats:
        return np.maximum(self.turn_sigma_rad, LEAST_RAD)

    def constant_sigmas(self) -> Floats:
        """(c,) sigmas of the constant errors."""
        factors = np.array([self.clock_factor if name == CLOCK else 1.0 for name in self.shared.names])
        factors[[name == STEP for name in self.shared.names]] = self.step_factors
        factors[[name in self.fixed_boresight for name in self.shared.names]] = _HELD
        return self.shared.sigma * factors

    def drift_sigmas(self) -> Floats:
        """(d,) sigmas of the DRIFTS."""
        return np.maximum([self.yaw_drift_rad, *self.shared.further_sigma], _LEAST_DRIFT) * self.drift_factors

    def walk_sigmas(self) -> Floats:
        """(3,) sigmas of the receiver's walk, m; RTK has none."""
        return np.maximum(self.shared.drift_sigma_m, LEAST_M) * self.walk_factors

    def length_priors(self, state: AdjustmentState) -> Iterator[Equations]:
        """The equations of each known length."""
        for length in self.lengths:
            row, residual = length.linearise(self._marked_rays(state, length.observed.ends, length.end_frames))
            yield np.array([self.list_keys(length.frames)]), row[None, None], np.array([[residual]])

    def constant_prior(self, state: AdjustmentState) -> Equations:
        """The equations of the constant errors."""
        return _zero_prior(self.key_of_constant, state.constant, self.constant_sigmas())

    def turn_prior(self, state: AdjustmentState) -> Equations:
        """The equations of the rotation of each camera while it is read."""
        limit = self._turn_limits()[:, None]
        return self.n_frames + np.arange(self.n_frames)[:, None], np.eye(3) / limit[:, :, None], state.turned / limit

    def drift_priors(self, state: AdjustmentState) -> Iterator[Equations]:
        """The equations of the DRIFTS at the first knot, and of their steps to each further one."""
        sigma = self.drift_sigmas()
        knot = np.arange(len(state.drift))
        yield _zero_prior(self.key_of_knots, state.drift[0], sigma)
        steps = np.column_stack([knot[:-1], knot[1:]])
        yield _step_prior(self.key_of_knots + steps, state.drift[steps], sigma, self.shared.drift_correlation)

    def walk_priors(self, state: AdjustmentState) -> Iterator[Equations]:
        """As `drift_priors`, of the receiver's walk."""
        sigma = self.walk_sigmas()
        walk = self.shared.walk
        yield _zero_prior(self.key_of_walk + walk.first, state.walk_m[walk.first], sigma)
        if len(walk.steps):
            keys = self.key_of_walk + walk.steps
            values = state.walk_m[walk.steps]
            values = values - np.broadcast_to(self.jumped_m, (len(keys), 3))[:, None]
            yield _step_prior(keys, values, sigma * self.jump_factors, walk.correlation)

    def lens_prior(self, state: AdjustmentState) -> Equations:
        """The equations of the unknown lens parameters."""
        unknown = self.lenses.unknown
        sigma = self.lenses.sigma[unknown] * np.where(self.held, _HELD, 1.0)
        return _zero_prior(self.key_of_lens, state.lens[unknown], sigma)


def _invert_left_jacobian(vectors: Floats) -> Floats:
    """(n, 3, 3) derivatives of rotation vectors (n, 3) by a further small rotation."""
    # The limit keeps the digits; the factor is 1 / 12 there.
    angle = np.maximum(np.linalg.norm(vectors, axis=1), 1e-3)[:, None, None]
    factor = (1.0 - 0.5 * angle / np.tan(0.5 * angle)) / angle**2
    cross = skew(vectors)
    return np.eye(3) - 0.5 * cross + factor * cross @ cross


def _differentiate_by_rotation(xy: Floats) -> Floats:
    """(m, 2, 3) derivatives of places (m, 2) on the image plane by a rotation of their rays."""
    change = -skew(np.column_stack([xy, np.ones(len(xy))]))
    return change[:, :2] - xy[:, :, None] * change[:, 2:]


def _zero_prior(key: int, value: Floats, sigma: Floats) -> Equations:
    """The equations of one unknown whose mean is zero."""
    return np.array([[key]]), np.diag(1.0 / sigma)[None], (value / sigma)[None]


def _step_prior(keys: Ints, values: Floats, sigma: Floats, correlation: Floats) -> Equations:
    """The equations of the steps of a Gauss-Markov process between keys (m, 2) with values (m, 2, d)."""
    step = np.eye(values.shape[2]) / (sigma * np.sqrt(1.0 - correlation**2))[:, :, None]
    rows = np.dstack([-correlation[:, :, None] * step, step])
    return keys, rows, np.einsum("mrs,ms->mr", rows, values.reshape(len(keys), -1))


def measure_spread(lengths: Floats) -> Floats:
    """The factor, at least 1, by which most errors exceed their sigmas; from the lengths (n, ...) of three axes."""
    return np.maximum(1.0, np.median(lengths, axis=0) / _USUAL_SIGMAS)

"""The solver of the bundle adjustment: Levenberg-Marquardt over a list of groups of observations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, lens_change
from epitransfer.pipeline.core.geometry.lens_residual import RESIDUAL_TERMS
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER
from epitransfer.pipeline.refine.control.length_observations import LengthEquation, ObservedLength
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.network import (
    LEAST_M,
    LEAST_RAD,
    ROBUST_SCALE,
    RTK_M,
    TINY,
    AdjustmentState,
    Network,
)
from epitransfer.pipeline.refine.flight.observation_groups import USUAL_GROUPS
from epitransfer.pipeline.refine.flight.observations import Iterate, Observations
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.systematic_errors import DRIFTS, model_systematic_errors
from epitransfer.pipeline.refine.flight.timing_jitter import measure_steps, split_stated_jitter
from epitransfer.pipeline.refine.flight.track_elimination import ReducedTracks, TrackEliminator, TrackState
from epitransfer.pipeline.refine.nested_dissection import elimination_order
from epitransfer.pipeline.refine.sparse_cholesky import Covariances, LinearSystem, SumCosts, SummedCosts

_MOST_STEPS = 40
# After so many damped steps in a row without a gain, the search tests whether much lies beyond them.
_MOST_IDLE = 2
# The robust scale falls by this factor at each step. Any faster, a logged position that jumps stays where it is.
_NARROWING = 0.4
# Largest share of the last step that the next one takes along.
_MOST_CARRIED = 0.9
# Damping after the first step that did not lower the cost.
_LEAST_DAMPING = 1e-7
# Each further such step multiplies the damping by this factor. At a damping of this size, the search ends.
_MORE_DAMPING = 100.0
# Damping of the step back into a curved valley; it must not move along the valley again.
_ACROSS_DAMPING = 1e-4
# Damping that covers the rounding errors of eliminated depths.
_ROUNDING = 1e-10
# The cost jumps by up to this share where the depths of tracks with a wrong match change sides.
_COST_NOISE = 0.002
# A smaller gain per frame hardly moves the map: the noise of a pose costs about 3.
ROUGH_GAIN = 0.3
# Attitudes that come from the photos are no second measurement. Together they have their stated common sigma, which
# holds the rotation about a single strip; but at least this one, so that they never bend the shape.
_LEAST_REPLACED_RAD = np.radians(2.0)
# Largest last step, in sigmas of the log.
DONE = 1e-2
FAR_SIGMAS = DEFAULT_OPTIONS.wrong_pose_sigmas
_STEADIEST = np.array([*np.radians(CONSUMER.own_attitude_deg), *CONSUMER.own_position_m])


@dataclass(frozen=True, slots=True)
class BundleProblem(Network):
    """A network with its groups of observations, and the search for its minimum."""

    further: Sequence[Observations] = ()  # Beside those that every flight may have

    @classmethod
    def from_flight(
        cls,
        log: Flight,
        tracks: Sequence[TrackShard],
        control: Sequence[GroundControlPoint] = (),
        run: Map = map,
        options: AdjustmentOptions = DEFAULT_OPTIONS,
        lengths: Sequence[ObservedLength] = (),
    ) -> BundleProblem:
        """The problem with the accuracies of the log."""
        names, poses, time_s = list(log.priors), list(log.priors.values()), log.time_s
        first_m = np.array([pose.centre for pose in log.start_poses().values()])
        times = np.array([time_s[name] for name in names])
        shared = model_systematic_errors(poses, times, first_m, options, _find_measured(log))
        turn_sigma_rad = options.shutter_turn_share * _attitude_noise_of_rolling(log)
        jitter_s, own_m = split_stated_jitter(poses)
        own_m = np.hypot(np.hypot(own_m, shared.clock_shift_sigma_m), _sigmas_without_rtk(poses))
        own_rad = np.stack([pose.own.gimbal_rad for pose in poses])
        rotations, centres = np.stack([pose.rotation for pose in poses]), np.stack([pose.centre for pose in poses])

        def find_frames(point: GroundControlPoint) -> Ints:
            return np.array([names.index(frame) for frame in point.frames])

        own_sigma = np.hstack([np.maximum(own_rad, LEAST_RAD), np.maximum(own_m, LEAST_M)])
        problem = cls(
            CameraPose(rotations, centres),
            np.asarray(np.linalg.pinv(gimbal_error_axes(rotations)), np.float64),
            own_sigma,
            turn_sigma_rad,
            bool(np.any(turn_sigma_rad > 0.0)),
            shared,
            LensCalibration.from_flight(log),
            tracks,
            control,
            [find_frames(point) for point in control],
            run=run,
            options=options,
            lengths=[LengthEquation(one, (find_frames(one.ends[0]), find_frames(one.ends[1]))) for one in lengths],
            jitter_s=jitter_s,
            least_sigma=options.least_noise_share * np.minimum(own_sigma, _STEADIEST),
            stated_sigma=own_sigma,
        )
        problem = replace(problem, order=problem._elimination_order())
        return problem.with_first_poses(log) if log.first_poses else problem

    @property
    def groups(self) -> list[Observations]:
        """All that is observed."""
        return [*USUAL_GROUPS, *self.further]

    def with_first_poses(self, log: Flight) -> BundleProblem:
        """The problem with a start, and with a first estimate of the log's noise from its distance to that start."""
        rows = np.flatnonzero([name in log.first_poses for name in log.priors])
        poses = [log.first_poses[name] for name in log.priors if name in log.first_poses]
        rotation, centre = self.logged.rotation.copy(), self.logged.centre.copy()
        rotation[rows], centre[rows] = [pose.rotation for pose in poses], [pose.centre for pose in poses]
        lens = np.zeros((len(self.lenses.cameras), len(LENS_PARAMETERS)))
        for k, pose in dict(zip(self.lenses.of_frame[rows].tolist(), poses, strict=True)).items():
            lens[k] = lens_change(self.lenses.cameras[k], pose.camera)
        measured = _find_measured(log)
        problem = replace(self, first=(CameraPose(rotation, centre), lens.ravel() * (self.lenses.sigma > 0.0)))
        errors = replace(problem, jitter_s=0.0).own_errors(problem.start()) * self.own_sigma
        sigma, jitter_s = self.own_sigma.copy(), self.jitter_s
        by_axis = [errors[rows[measured[rows, axis]], axis] for axis in range(6)]
        # Below one sigma: the start has errors of its own, and the later rounds raise a noise level quickly.
        steps = np.array([np.median(np.abs(np.diff(some))) if len(some) > 3 else 0.0 for some in by_axis])
        placed = rows[measured[rows, 3]]
        if level := measure_steps(errors[placed, 3:5], self.shared.velocity_m_s[placed], self.options.jitter_steps):
            steps[3:5] = level[0]
            jitter_s = np.maximum(jitter_s, self.options.first_noise_share * level[1])
        noise = self.options.first_noise_share * steps
        common_rad = np.array([pose.common.gimbal_rad for pose in log.priors.values()])
        replaced_rad = np.fmax(common_rad, _LEAST_REPLACED_RAD) * np.sqrt(self.n_frames)
        sigma[:, :3] = np.where(measured[:, :3], np.maximum(sigma[:, :3], noise[:3]), replaced_rad)
        # The share of a clock error comes on top of the noise: later rounds take it out if the clock is right.
        noisy_m = np.hypot(noise[3:], self.shared.clock_shift_sigma_m)
        sigma[:, 3:] = np.where(sigma[:, 3:] < RTK_M, sigma[:, 3:], np.maximum(sigma[:, 3:], noisy_m))
        yaw_drift_rad = max(float(np.std(by_axis[0])) if len(by_axis[0]) and self.options.yaw_drift else 0.0, LEAST_RAD)
        return replace(problem, own_sigma=sigma, measured=measured, yaw_drift_rad=yaw_drift_rad, jitter_s=jitter_s)

    def with_residual_terms(self, state: AdjustmentState, sigma: Floats) -> tuple[BundleProblem, AdjustmentState]:
        """Problem and state with the residual distortion as further unknowns; `sigma` (c,) is by camera."""
        added = np.repeat(sigma, RESIDUAL_TERMS)
        lenses = replace(self.lenses, sigma=np.append(self.lenses.sigma, added))
        return replace(self, lenses=lenses), replace(state, lens=np.append(state.lens, 0.0 * added))

    def _elimination_order(self) -> list[Ints]:
        seen = [*(frames for shard in self.tracks for frames in shard.frames), *self.control_frames]
        seen += [length.frames for length in self.lengths]
        costs = [
            *map(np.array, map(self.list_keys, seen)),
            *self.log_keys(),
            *(self.key_of_walk + self.shared.walk.steps),
        ]
        return elimination_order(np.array(sorted(self._units())), costs, self.key_of_constant)

    def start(self) -> AdjustmentState:
        """The initial state: the first poses, or else the logged ones."""
        placed, lens = self.first or (self.logged, np.zeros(len(self.lenses.sigma)))
        return AdjustmentState(
            placed=placed,
            turned=np.zeros((self.n_frames, 3)),
            constant=np.zeros(len(self.shared.sigma)),
            drift=np.zeros((len(self.shared.knot_s), len(DRIFTS))),
            lens=lens,
            tracks=[TrackState() for _ in self.tracks],
            points=[one.surveyed_m for one in self.control],
            walk_m=np.zeros((self.n_frames, 3)),
        )

    def solve(
        self,
        state: AdjustmentState,
        widest: float,
        done: float = DONE,
        known: LinearSystem | None = None,
        least_gain: float = 0.0,
    ) -> LinearSystem:
        """Moves the state to the minimum; returns the linearised cost of the matches there.

        The robust scale of the matches falls from `widest` sigmas; the last step is below `done` sigmas of the log.
        Every step lowers the cost; one that does not is taken back and damped (Levenberg-Marquardt). `known` is the
        result of the last call, if only weights have changed since, and `widest` is ROBUST_SCALE. The search also
        ends if a step promises less than `least_gain`.
        """
        # First poses fit the matches already, so they take two levels at a time.
        scales, narrowing = [widest], _NARROWING**2 if self.first else _NARROWING
        while scales[-1] > ROBUST_SCALE:
            scales.append(max(ROBUST_SCALE, scales[-1] * narrowing))
        level, damping, narrowest = 0, 0.0, len(scales) - 1
        # A gain of 0.5 is a step of one sigma of the result, in all unknowns together.
        least_gain = max(least_gain, done * max(1.0, 0.1 * self.n_frames))
        state.converged, state.last_step = False, None
        promised = np.inf  # by the last whole step
        n_idle = 0
        system = self._system(state, known, widest) if known else self._linearise(state, scales, level)
        for _ in range(_MOST_STEPS):
            following = min(level + 1, narrowest)
            trial, size, gain = self._step(state, system, damping, carry=level == narrowest and not damping)
            # A large flight's system takes hundreds of megabytes, so never keep two.
            del system
            ending = level == narrowest and not damping and (size < done or abs(gain) < least_gain)
            eliminator = replace(self._eliminator(trial, scales[following], last=ending), cost_scales=scales)
            of_matches = self._linearise_matches(trial, eliminator, state)
            system = self._system(trial, of_matches, scales[following])
            gained, cost = self._gained(state, trial, scales, {level, following})
            if ending and (size < done or gained > -_COST_NOISE * cost):
                _adopt(state, replace(trial, converged=True, costs=trial.costs[-1:]))
                return of_matches
            del of_matches
            if not gained > 0.0:
                # A long step leaves a curved valley, and the next one returns to it further down.
                trial, _, _ = self._step(trial, system, max(damping, _ACROSS_DAMPING))
                del system
                system = self._linearise(trial, scales, following, state)
                gained, cost = self._gained(state, trial, scales, {level, following})
            if gained > 0.0:
                _adopt(state, trial)
            else:
                _delete_files(trial.tracks, state.tracks)
                state.last_step = None
            enough = least_gain if gained > 0.0 else max(least_gain, _COST_NOISE * cost)
            is_idle = level == narrowest and damping > _LEAST_DAMPING and gained < max(least_gain, _COST_NOISE * cost)
            n_idle = n_idle + 1 if is_idle else 0
            if level == narrowest and damping <= _LEAST_DAMPING:
                promised = abs(gain)
                state.converged = promised < enough
            elif damping >= _MORE_DAMPING or n_idle >= _MOST_IDLE:
                # No step gets past a jump of the cost, or the damping goes up and down for ever.
                # That matters only if much lies beyond.
                state.converged = promised < ROUGH_GAIN * self.n_frames
            if state.converged or damping >= _MORE_DAMPING:
                break
            if gained > 0.0:
                damping = (
                    damping / (_MORE_DAMPING if gained > 0.75 * gain else 5.0) if damping > _LEAST_DAMPING else 0.0
                )
            else:
                damping = max(_LEAST_DAMPING, damping * _MORE_DAMPING)
                del system
                system = self._linearise(state, scales, following)
            level = following
        return self._linearise_matches(state, self._eliminator(state, ROBUST_SCALE, last=True))

    def linearise_matches(self, state: AdjustmentState, scale: float) -> LinearSystem:
        """The cost of the matches alone, at a robust scale; also improves the depths."""
        return self._linearise_matches(state, self._eliminator(state, scale))

    def linear_step(self, state: AdjustmentState, of_matches: LinearSystem) -> dict[int, Floats]:
        """The step of each unknown to the minimum of the linearised cost, by key."""
        system = self._system(state, of_matches, ROBUST_SCALE)
        try:
            return system.solve()
        except np.linalg.LinAlgError:
            system.damp(_ROUNDING)
            return system.solve()

    def step_with_covariances(
        self, state: AdjustmentState, of_matches: LinearSystem
    ) -> tuple[dict[int, Floats], Covariances]:
        """The results of `linear_step` and `covariances`, for the time of one."""
        system = self._system(state, of_matches, ROBUST_SCALE)
        try:
            return system.solve_with_covariances(1.0)
        except np.linalg.LinAlgError:
            system.damp(_ROUNDING)
            return system.solve_with_covariances(1.0)

    def wrong_pairs(self, state: AdjustmentState) -> frozenset[tuple[int, int]]:
        """Indices of ref and src, both ways, of the pairs whose matches contradict the rest of the flight."""
        left = {pair: sigmas for pair, sigmas in state.pair_residuals.items() if pair not in self.set_aside}
        limit = self.options.wrong_pair_sigmas * max(1.0, float(np.median([*left.values()] or [0.0])))
        wrong = [pair for pair, sigmas in left.items() if min(sigmas, left.get(pair[::-1], np.inf)) > limit]
        return self.set_aside.union(wrong, (pair[::-1] for pair in wrong))

    def covariances(self, state: AdjustmentState, of_matches: LinearSystem, *, formal: bool = False) -> Covariances:
        """The inverse of the normal equations at the minimum. It is always `formal`: see `error_model`."""
        del formal
        system = self._system(state, of_matches, ROBUST_SCALE)
        try:
            return system.covariances()
        except np.linalg.LinAlgError:
            system.damp(_ROUNDING)
            return system.covariances()

    def _eliminator(self, state: AdjustmentState, scale: float, *, last: bool = False) -> TrackEliminator:
        turned = state.turned if self.turning else None
        return TrackEliminator(self.lenses, state.placed, state.lens, turned, scale, last, [scale], self.set_aside)

    def _linearise(
        self, state: AdjustmentState, scales: Sequence[float], level: int, before: AdjustmentState | None = None
    ) -> LinearSystem:
        """The whole cost at one of the robust scales; the state `before` a step stays usable."""
        eliminator = replace(self._eliminator(state, scales[level]), cost_scales=scales)
        return self._system(state, self._linearise_matches(state, eliminator, before), scales[level])

    def _linearise_matches(
        self, state: AdjustmentState, eliminator: TrackEliminator, before: AdjustmentState | None = None
    ) -> LinearSystem:
        """The cost of the matches alone; also improves the depths, and at last measures each pair's residual."""
        system = LinearSystem(self._units(), self.order, self.threads)
        tracks, by_pair = [], dict[tuple[int, int], float]()
        state.costs = np.zeros(len(eliminator.cost_scales))
        keys = [[*map(self.list_keys, shard.frames)] for shard in self.tracks]
        jobs = zip(self.tracks, state.tracks, keys, strict=True)

        def take_sums() -> Iterator[SummedCosts]:
            for found, summed in self.run(partial(_reduce_and_sum, eliminator, system.sum_costs), jobs):
                tracks.append(found.state)
                by_pair.update(found.pair_residuals)
                state.costs += found.costs
                yield summed

        system.add_sums(take_sums())
        _delete_files(state.tracks, before.tracks if before else ())
        state.tracks = tracks
        if eliminator.last:
            state.pair_residuals = by_pair
        return system

    def _system(self, state: AdjustmentState, of_matches: LinearSystem, scale: float) -> LinearSystem:
        """The normal equations of all groups."""
        system = LinearSystem(self._units(), self.order, self.threads)
        at = Iterate(self, state, self.log_weights(state), scale, of_matches=of_matches)
        for group in self.groups:
            group.add_to(system, at)
        return system

    def _cost(self, state: AdjustmentState, scales: Sequence[float], level: int, log_weights: Floats) -> float:
        """The cost of a linearised state, at one of the robust scales."""
        at = Iterate(self, state, log_weights, scales[level], level)
        return sum(group.measure_cost(at) for group in self.groups)

    def _gained(
        self, state: AdjustmentState, trial: AdjustmentState, scales: Sequence[float], levels: Iterable[int]
    ) -> tuple[float, float]:
        """By how much a trial lowers the cost, and that cost, at the robust scale at which it does best."""
        weights = self.log_weights(state)
        costs = [[self._cost(one, scales, level, weights) for one in (state, trial)] for level in levels]
        return max((before - after, before) for before, after in costs)

    def _step(
        self, state: AdjustmentState, system: LinearSystem, damping: float, *, carry: bool = False
    ) -> tuple[AdjustmentState, float, float]:
        """The state after a step, the step's largest size per frame in logged sigmas, and its predicted gain.

        Robust weights make each step too short by about the same share. With `carry`, a step takes a part of the last
        one along, as in conjugate gradients.
        """
        system.damp(damping)
        try:
            found = system.solve()
        except np.linalg.LinAlgError:
            return replace(state), np.inf, np.inf
        gain = system.predicted_gain(found)
        if carry and state.last_step:
            last, last_gain = state.last_step
            carried = np.clip(system.predicted_gain(last) / last_gain, 0.0, _MOST_CARRIED) ** 2
            found = {key: step + carried * last[key] for key, step in found.items()}
        n, of_lens = self.n_frames, np.abs(found[self.key_of_lens])
        farthest = np.max(of_lens / self.lenses.sigma[self.lenses.unknown], initial=TINY)
        share = 1.0 / np.max(of_lens / self.lenses.longest_steps(), initial=1.0)
        lens = self.lenses.after_step(state.lens, share * found[self.key_of_lens])

        def steps(first_key: int, count: int) -> Floats:
            return share * np.stack([found[first_key + i] for i in range(count)])

        # A tilt moves the pixels by its product with the focal length, so a longer lens needs less of it.
        of_poses, axis = steps(0, n), state.placed.rotation[:, :, 2]
        focal = len(LENS_PARAMETERS) * self.lenses.of_frame
        tilt = of_poses[:, :3] - axis * np.sum(axis * of_poses[:, :3], axis=1, keepdims=True)
        of_poses[:, :3] += tilt * ((state.lens - lens)[focal] / (1.0 + lens[focal]))[:, None]
        moved = replace(
            state,
            placed=state.placed.perturb(of_poses),
            turned=state.turned + steps(n, n) if self.turning else state.turned,
            constant=state.constant + share * found[self.key_of_constant],
            drift=state.drift + steps(self.key_of_knots, len(state.drift)),
            walk_m=state.walk_m + steps(self.key_of_walk, n),
            lens=lens,
            points=list(state.points),
            last_step=(found, max(system.predicted_gain(found), TINY)) if carry else None,
        )
        size = np.linalg.norm(np.einsum("nij,nj->ni", self._whitening(), steps(0, n)), axis=1).max() / share
        return moved, max(float(size), float(farthest)), gain


def _reduce_and_sum(
    eliminator: TrackEliminator, sum_costs: SumCosts, job: tuple[TrackShard, TrackState | Path, Sequence[Sequence[int]]]
) -> tuple[ReducedTracks, SummedCosts]:
    """The normal equations of a shard, whose ref frames have these keys of unknowns."""
    shard, state, keys = job
    found = eliminator.reduce((shard, state))
    return replace(found, systems=()), sum_costs(keys, found.systems)


def _find_measured(log: Flight) -> Bools:
    """(n, 6) which values of the log are measurements, and no copies of first poses."""
    replaced = [log.first_poses[name].replaced if name in log.first_poses else (False,) * 3 for name in log.priors]
    return ~np.repeat(replaced, (1, 2, 3), axis=1)


def _adopt(state: AdjustmentState, trial: AdjustmentState) -> None:
    """Gives a state the values of a trial."""
    _delete_files(state.tracks, trial.tracks)
    for name in AdjustmentState.__slots__:
        setattr(state, name, getattr(trial, name))


def _delete_files(tracks: Sequence[TrackState | Path], kept: Sequence[TrackState | Path]) -> None:
    old, needed = ({one for one in some if isinstance(one, Path)} for some in (tracks, kept))
    for file in old - needed:
        file.unlink()


def _sigmas_without_rtk(poses: Sequence[MeasuredPose]) -> Floats:
    """(n, 3) the further errors of the frames of an RTK flight that have lost the fix. The others do not share them."""
    receiver_m = np.array([pose.receiver_sigma_m for pose in poses])
    usual_m = np.median(receiver_m, axis=0)
    return np.where((usual_m < RTK_M) & (receiver_m > RTK_M), receiver_m, 0.0)


def _attitude_noise_of_rolling(log: Flight) -> Floats:
    """(n,) largest sigma of each frame's attitude, rad; zero for a global shutter.

    A camera that is steady to 0.1 deg turns little between two rows, one on a fixed wing does.
    """
    rolling = [
        log.cameras[name].readout_s > 0.0 or (name in log.lens_sigmas and log.lens_sigmas[name].readout_s > 0.0)
        for name in log.priors
    ]
    unsteady = [float(np.max(pose.own.gimbal_rad)) for pose in log.priors.values()]
    return np.array(unsteady) * np.array(rolling)

"""Steps of the logged positions between take-offs, as further constant unknowns of the adjustment.

They are free in its first round. Those that chance explains are then fixed at zero, as any additional parameter is.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.facts import FlightShift
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.refine.control.limits import FREE_M
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.network import RTK_M, AdjustmentState
from epitransfer.pipeline.refine.flight.systematic_errors import STEP
from epitransfer.pipeline.refine.sparse_cholesky import Covariances, LinearSystem

# Fewer positions that are off are outliers.
_FEWEST_PHOTOS = 3
# The share of FREE_M that a fixed step keeps as its sigma.
_FIXED = 1e-7


@dataclass(frozen=True, slots=True)
class TakeoffSteps:
    """The k take-offs of a flight, the earliest first. Each has three unknowns: east, north and up."""

    frames: list[Ints]  # of each
    is_from_first: Bools  # (3,) the axes whose zero is the first take-off point

    @classmethod
    def of(cls, problem: BundleProblem, log: Flight) -> TakeoffSteps | None:
        """None for a single take-off."""
        is_logged = np.broadcast_to(problem.measured, (problem.n_frames, 6))[:, 3]
        takeoffs = rows_by_group(problem.shared.knot_takeoff[problem.shared.knot_index])
        logged = (rows[is_logged[rows]] for _, rows in sorted(takeoffs.items()))
        frames = [rows for rows in logged if len(rows) >= _FEWEST_PHOTOS]
        is_barometric = any(pose.barometric_m for pose in log.priors.values())
        return cls(frames, np.array([False, False, is_barometric])) if len(frames) > 1 else None

    def add_unknowns(self, problem: BundleProblem) -> BundleProblem:
        """The problem with a free step at each take-off after the first."""
        shared, count = problem.shared, 3 * len(self.frames)
        effect = np.zeros((problem.n_frames, 6, len(self.frames), 3))
        for number, rows in enumerate(self.frames):
            effect[rows, 3:, number] = np.eye(3)
        shared = replace(
            shared,
            names=(*shared.names, *[STEP] * count),
            sigma=np.append(shared.sigma, np.full(count, FREE_M)),
            jacobian=np.dstack([shared.jacobian, effect.reshape(-1, 6, count)]),
        )
        return replace(problem, shared=shared, step_factors=np.where(np.arange(count) < 3, _FIXED, 1.0))

    def keep_significant(
        self, problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem
    ) -> BundleProblem:
        """The problem in which only the steps that the photos show stay unknown."""
        change, covariances = problem.step_with_covariances(state, of_matches)
        step_m, sigma_m = _measure(problem, state.constant + change[problem.key_of_constant], covariances)
        is_real = step_m**2 > problem.options.chance_squares * sigma_m**2
        # Of two receivers that disagree, either may be wrong. So the map lies between them, and its datum says so.
        factors = is_real * np.abs(step_m) / (np.sqrt(2.0) * FREE_M)
        factors[0] = factors.max(axis=0)
        factors = np.where(self.is_from_first, is_real, factors)
        return replace(problem, step_factors=np.maximum(factors.ravel(), _FIXED))

    def list_shifts(
        self, problem: BundleProblem, state: AdjustmentState, covariances: Covariances, log: Flight
    ) -> Iterator[FlightShift]:
        """The steps that are far beyond what the log states."""
        names, poses = list(log.priors), list(log.priors.values())
        receivers_m = [np.median([poses[row].receiver_sigma_m for row in rows], axis=0) for rows in self.frames]
        off_m = -problem.deviation_from_log(state)[:, 3:]
        step_m, sigma_m = _measure(problem, state.constant, covariances)
        for number, rows in enumerate(self.frames):
            stated_m = np.hypot(receivers_m[0], receivers_m[number])
            if np.any(np.abs(step_m[number]) > BLUNDER_SIGMAS * np.maximum(stated_m, sigma_m[number])):
                shift_m = np.median(off_m[rows], axis=0) - np.median(off_m[self.frames[0]], axis=0)
                photos = [names[self.frames[0][0]], names[rows[0]]]
                yield FlightShift(photos=photos, shift_m=shift_m.round(3).tolist(), has_rtk=bool(stated_m[0] < RTK_M))


def _measure(problem: BundleProblem, constant: Floats, covariances: Covariances) -> tuple[Floats, Floats]:
    """The steps (k, 3) against the first take-off, and their sigmas (k, 3)."""
    of_steps = np.eye(len(constant))[np.isin(problem.shared.names, STEP)].reshape(-1, 3, len(constant))
    rows = of_steps - of_steps[0]
    variance = np.sum(rows @ covariances.block(problem.key_of_constant) * rows, axis=2)
    return rows @ constant, np.sqrt(np.maximum(variance, 0.0))

"""The map of log and photos before it is tied to a reference: what the tie really moves, and what it contradicts."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import Cause, Contradiction, ReferenceFit, require
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.refine.control.agreement import Comparison, Datums, find_contradictions
from epitransfer.pipeline.refine.control.limits import LEVEL_PER_VERTICAL, MOST_SCALE_ERROR
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.error_model import FlightErrors
from epitransfer.pipeline.refine.flight.network import AdjustmentState
from epitransfer.pipeline.refine.flight.reference_control import KEY, ReferenceControl

# Places that stand for the map. More would not tell more: its errors are smooth.
_PROBES = 100


@dataclass(frozen=True, slots=True)
class UntiedMap:
    """The m points of a `ReferenceControl`, and the joint errors of p of them."""

    control: ReferenceControl
    datums: Datums
    points: Floats  # (m, 3) ENU; NaN behind a camera
    own: Floats  # (m, 3, 3) covariances from their pixels
    probes: Ints  # (p,) rows
    covariance: Floats  # (p, 3, p, 3) from poses and lenses

    @classmethod
    def of(cls, control: ReferenceControl, errors: FlightErrors, state: AdjustmentState, datums: Datums) -> UntiedMap:
        """The map of a solved problem. Its probes lie on open ground and roofs, at random."""
        found = control.seen.triangulate(errors.problem.lenses, state.placed, state.lens, state.turned)
        rows = np.flatnonzero(np.isfinite(found.points[:, 0] + found.covariance[:, 0, 0]))
        beside = control.surface.compare(found.points[rows], found.covariance[rows])
        # Heights in a wrong unit may make all ground look steep.
        is_open = beside.even if beside.even.sum() >= FEWEST_POINTS else beside.covered
        probes = np.random.default_rng(0).permutation(rows[is_open])[:_PROBES]
        gains = np.dstack([found.by_poses[probes], found.by_lens[probes]]).swapaxes(1, 2)
        joint = errors.of_points([*control.seen.frames[probes]], [*gains]) if len(probes) else np.zeros(0)
        return cls(control, datums, found.points, found.covariance, probes, joint.reshape((len(probes), 3) * 2))

    def compare(self, problem: BundleProblem, state: AdjustmentState) -> ReferenceFit:
        """By how much the tied map has moved, and what of this its log and photos do not allow."""
        tied = self.control.seen.triangulate(problem.lenses, state.placed, state.lens, state.turned).points
        shift_m, found = np.nanmedian(tied - self.points, axis=0), self._test(tied, is_tied=True)
        for one in found:
            if one.cause is Cause.SCALE and abs(require(one.ratio) - 1.0) > MOST_SCALE_ERROR:
                raise InputError(
                    "E-REFERENCE-03", "the map does not fit the reference", where=KEY,
                    found=f"it fits only at {one.ratio:.2f} times its size", expected="the same relief in both",
                    hint="check the unit of the heights of the reference, and that it shows this site",
                )  # fmt: skip
        if found:
            # The tie has stretched the map towards heights in a wrong unit, which hides the cause.
            found = [one for one in self.explain_misfit() if one.cause is Cause.UNIT] or found
        return ReferenceFit(shift_m=shift_m.round(3).tolist(), contradictions=found)

    def explain_misfit(self) -> list[Contradiction]:
        """The likely causes if the map cannot be tied."""
        return self._test(self.points, is_tied=False)

    def _test(self, now: Floats, *, is_tied: bool) -> list[Contradiction]:
        """Compares the probes with the reference at their present places (m, 3)."""
        surface, known = self.control.surface, np.isfinite(now[:, 0] + self.own[:, 0, 0])
        found, row_of = surface.compare(now[known], self.own[known]), np.cumsum(known) - 1
        fits = found.unchanged & ~found.on_wall if is_tied else found.covered & ~found.on_wall
        used = np.flatnonzero(known[self.probes] & fits[row_of[self.probes]])
        if not len(used):
            return []
        rows = self.probes[used]
        theirs_m = now[rows] - np.outer(found.above_m[row_of[rows]], (0.0, 0.0, 1.0))
        per_axis = np.array([LEVEL_PER_VERTICAL, LEVEL_PER_VERTICAL, 1.0])
        own_m = np.outer(found.factor * found.sigma_m[row_of[rows]], per_axis).ravel()
        shared = np.kron(np.ones((len(rows), len(rows))), np.diag((surface.sigma_m * per_axis) ** 2))
        covariance = self.covariance[used][:, :, used].reshape(shared.shape) + shared + np.diag(own_m**2)
        return find_contradictions(Comparison(self.points[rows], theirs_m, covariance), self.datums)

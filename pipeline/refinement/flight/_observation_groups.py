"""The groups of observations in an adjustment, each with its redundancy and its variance component.

The redundancy of an observation is the share of its error that shows in its residual. The surveyed coordinates have
their rows from `_survey_noise`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from pipeline.engine.facts import ObservationGroup, ObservationKind, require
from pipeline.geometry.arrays import Floats, Ints
from pipeline.refinement._variance_test import LIMIT, describe_group, measure_excess
from pipeline.refinement.control.gcp_solver import SIGMA_PX, mark_derivatives
from pipeline.refinement.control.limits import MISTAKE_SIGMAS
from pipeline.refinement.feature_tracks import load_stored
from pipeline.refinement.flight.bundle_problem import ROBUST_SCALE, RTK_M, AdjustmentState, BundleProblem
from pipeline.refinement.sparse_cholesky import Covariances

# Kind, part, unit, and the axes in `own_errors`.
_OF_LOG = (
    (ObservationKind.POSITIONS, "horizontal", "m", [3, 4]),
    (ObservationKind.POSITIONS, "height", "m", [5]),
    (ObservationKind.ATTITUDES, "yaw", "deg", [0]),
    (ObservationKind.ATTITUDES, "pitch and roll", "deg", [1, 2]),
)
# Of an error on two axes, in sigmas.
_MEDIAN_LENGTH = 1.177
# So many points on a reference show their mean redundancy.
_SAMPLED_TIES = 1000


@dataclass(frozen=True, slots=True)
class _Marks:
    """The m marks of all control points."""

    residuals: Floats  # (m, 2) in sigmas
    redundancy: Floats  # (m, 2) if the poses were exact
    costs: list[tuple[Ints, Floats]]  # for `Covariances.of_rows`, point by point

    @classmethod
    def of(cls, problem: BundleProblem, state: AdjustmentState) -> _Marks:
        residuals, redundancy, costs = [np.zeros((0, 2))], [np.zeros((0, 2))], []
        each = zip(problem.control_rays(state), problem.control_frames, state.points, strict=True)
        for (point, rays, by_lens), frames, position in each:
            residual, rows, taken = mark_derivatives(point, rays, by_lens, position, ROBUST_SCALE)
            residuals.append(residual)
            redundancy.append(1.0 - taken)
            costs.append((np.append(frames, problem.key_of_lens)[None], rows[None]))
        return cls(np.vstack(residuals), np.vstack(redundancy), costs)

    def sum_residuals(self, of_poses: Floats | float = 0.0) -> tuple[int, float, float]:
        """Count, square and redundancy without the wrong marks; the poses take up the shares (m, 2)."""
        length = np.linalg.norm(self.residuals, axis=1)
        right = length < _find_limit(length)
        redundancy = np.maximum(self.redundancy - of_poses, 0.0)
        return 2 * int(right.sum()), float(np.sum(length[right] ** 2)), float(redundancy[right].sum())


def _find_limit(lengths: Floats) -> float:
    """The length from which a residual on two axes is an outlier, in sigmas."""
    return MISTAKE_SIGMAS * max(1.0, float(np.median(lengths)) / _MEDIAN_LENGTH)


def weigh_marks(problem: BundleProblem, state: AdjustmentState) -> BundleProblem:
    """The problem whose marks have the noise that they show, if they fail the test."""
    if not problem.control:
        return problem
    _, square, redundancy = _Marks.of(problem, state).sum_residuals()
    factor = problem.mark_factor**2 * square / max(redundancy, 1.0)
    return replace(problem, mark_factor=float(np.sqrt(factor)) if measure_excess(factor, redundancy) > LIMIT else 1.0)


def list_groups(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, sources: Sequence[str]
) -> list[ObservationGroup]:
    """The groups at the minimum. `sources` (n,) name where the pose of each frame comes from."""
    marks, lengths = _Marks.of(problem, state), [*problem.length_priors(state)]
    # All at once: they need the same parts of the inverse.
    of_log, *taken = covariances.of_rows(
        (problem.log_keys(), problem.log_derivatives()), *marks.costs, *((keys, rows) for keys, rows, _ in lengths)
    )
    of_marks, of_lengths = taken[: len(marks.costs)], taken[len(marks.costs) :]
    groups = [*_describe_matches(problem, state), *_describe_log(problem, state, 1.0 - of_log, sources)]
    if of_marks:
        count, square, redundancy = marks.sum_residuals(np.hstack(of_marks).reshape(-1, 2))
        groups.append(
            describe_group(
                ObservationKind.MARKS, "", "px", count=count, redundancy=redundancy, square=square, stated=SIGMA_PX,
                used=SIGMA_PX * problem.mark_factor,
            )
        )  # fmt: skip
    if of_lengths:
        groups.append(
            describe_group(
                ObservationKind.LENGTHS, "", "m", count=len(lengths),
                redundancy=float(np.sum(1.0 - np.hstack(of_lengths))),
                square=float(sum(np.sum(residual**2) for *_, residual in lengths)),
                stated=float(np.median([one.observed.sigma_m for one in problem.lengths])),
            )
        )  # fmt: skip
    return groups


def describe_ties(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, stated_m: float, mean_square: float
) -> ObservationGroup:
    """The points on a reference; see `measure_residuals`. Their weights allow for the errors that a block shares."""
    ties = require(problem.ties)
    found = ties.seen.triangulate(problem.lenses, state.placed, state.lens, state.turned)
    count = len(ties.upward)
    some = slice(None, None, 1 + count // _SAMPLED_TIES)
    rows, frames = ties.differentiate(found, state.constant, turning=problem.turning)[some], ties.seen.frames[some]
    shared = np.tile([problem.key_of_constant, problem.key_of_lens], (len(frames), 1))
    keys = np.hstack([frames, *[frames + problem.n_frames] * problem.turning, shared])
    (taken,) = covariances.of_rows((keys, rows[:, None]))
    used_m = 1.0 / float(np.median(np.linalg.norm(ties.upward, axis=1)))
    return describe_group(
        ObservationKind.REFERENCE, "", "m", count=count, redundancy=count * (1.0 - float(taken.mean())),
        square=count * mean_square * (stated_m / used_m) ** 2, stated=stated_m, used=used_m,
    )  # fmt: skip


def _describe_log(
    problem: BundleProblem, state: AdjustmentState, redundancy: Floats, sources: Sequence[str]
) -> Iterator[ObservationGroup]:
    """Their noise from photo to photo. What the photos share are unknowns, and outliers do not count."""
    square = problem.own_errors(state) ** 2
    is_used = np.repeat(problem.log_weights(state) == 1.0, 3, axis=1) & problem.measured
    stated = np.asarray(problem.stated_sigma)
    has_rtk = np.median(stated[:, 3:], axis=1) < RTK_M
    for kind, part, unit, axes in _OF_LOG:
        names = np.array(sources, object)
        if kind is ObservationKind.POSITIONS and has_rtk.any():
            names[~has_rtk] += ", without RTK"
        for source in dict.fromkeys(names[is_used[:, axes[0]]]):
            cells = np.ix_(is_used[:, axes[0]] & (names == source), axes)
            scale = np.degrees(1.0) if unit == "deg" else 1.0
            shares = np.maximum(redundancy[cells], 1e-12)
            yield describe_group(
                kind, part, unit, count=square[cells].size, redundancy=shares.sum(),
                square=square[cells].sum(), stated=scale * _pool_sigmas(stated[cells], shares),
                used=scale * _pool_sigmas(problem.own_sigma[cells], shares), source=source,
            )  # fmt: skip


def _pool_sigmas(sigmas: Floats, redundancy: Floats) -> float:
    """The sigma of the mean weight. Sigmas are larger in turns, and their median would overstate an even noise."""
    return float(np.average(sigmas**-2.0, weights=redundancy) ** -0.5)


def _describe_matches(problem: BundleProblem, state: AdjustmentState) -> Iterator[ObservationGroup]:
    """Each track takes up one of its coordinates. The poses take up six for each photo, from all matches alike."""
    rows = []
    for shard, stored in zip(problem.tracks, state.tracks, strict=True):
        for tracks, residuals in zip(shard.load(), load_stored(stored).residuals, strict=True):
            length = np.hypot(*np.asarray(residuals, np.float64).T)
            # A match that is set aside has no residual.
            if (right := length > 0.0).any():
                right &= length < _find_limit(length[right])
                weights = tracks.sqrt_information[:, 0, 0] * tracks.sqrt_information[:, 1, 1]
                n_tracks = np.count_nonzero(np.bincount(tracks.track[right]))
                rows.append((shard.is_wide, 2 * right.sum(), n_tracks, np.sum(length[right] ** 2), np.median(weights)))
    is_wide, count, depths, square, weight = np.array(rows, np.float64).reshape(-1, 5).T
    redundancy = count - depths - 6.0 * problem.n_frames * count / max(count.sum(), 1.0)
    for kind, some in ((ObservationKind.MATCHES, is_wide == 0.0), (ObservationKind.WIDE_PAIRS, is_wide == 1.0)):
        if some.any():
            stated_px = float(np.median(weight[some])) ** -0.5
            yield describe_group(
                kind, "", "px", count=int(count[some].sum()), redundancy=max(redundancy[some].sum(), 0.0),
                square=square[some].sum() / problem.inflation, stated=stated_px,
                used=stated_px * np.sqrt(problem.inflation),
            )  # fmt: skip

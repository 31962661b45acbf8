"""The groups of observations that every flight may have. The surveyed coordinates are tested in `_survey_noise`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.facts import ObservationGroup, ObservationKind, require
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.level_images import observe_vertical
from epitransfer.pipeline.refine.control.gcp_solver import SIGMA_PX, eliminate_point, mark_derivatives, triangulate
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS
from epitransfer.pipeline.refine.feature_tracks import load_stored
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, RTK_M, TINY, AdjustmentState, Equations, Network
from epitransfer.pipeline.refine.flight.observations import AnyNetwork, Iterate, ObservationEquations, Observations
from epitransfer.pipeline.refine.flight.surface_ties import SurfaceTies, Triangulation
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem
from epitransfer.pipeline.refine.variance_test import LIMIT, describe_group, measure_excess

_UP = np.array([0.0, 0.0, 1.0])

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


class _TiePoints(Observations):
    """The matches. They are correlated, so their weight is divided by the network's `inflation`."""

    def add_to(self, system: LinearSystem, at: Iterate) -> None:
        system.add_system(require(at.of_matches), 1.0 / at.network.inflation)

    def measure_cost(self, at: Iterate) -> float:
        return float(at.state.costs[at.level] / at.network.inflation)

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterator[ObservationGroup]:
        """Each track takes up one of its coordinates. The poses take up six for each photo, from all matches alike."""
        del leverages
        inflation = at.network.inflation
        is_wide, count, depths, square, weight = np.array([*self._sum_frames(at)], np.float64).reshape(-1, 5).T
        redundancy = count - depths - 6.0 * at.network.n_frames * count / max(count.sum(), 1.0)
        for kind, rows in ((ObservationKind.MATCHES, is_wide == 0.0), (ObservationKind.WIDE_PAIRS, is_wide == 1.0)):
            if rows.any():
                stated_px = float(np.median(weight[rows])) ** -0.5
                yield describe_group(
                    kind,
                    "",
                    "px",
                    count=int(count[rows].sum()),
                    redundancy=max(redundancy[rows].sum(), 0.0),
                    square=square[rows].sum() / inflation,
                    stated=stated_px,
                    used=stated_px * np.sqrt(inflation),
                )

    def _sum_frames(self, at: Iterate) -> Iterator[Floats]:
        """For each ref frame: whether its pairs are wide; coordinates, tracks and squares of inliers; usual weight."""
        for shard, stored in zip(at.network.tracks, at.state.tracks, strict=True):
            for tracks, residuals in zip(shard.load(), load_stored(stored).residuals, strict=True):
                length = np.hypot(*np.asarray(residuals, np.float64).T)
                # A match that is set aside has no residual.
                is_inlier = length > 0.0
                if is_inlier.any():
                    is_inlier &= length < _find_limit(length[is_inlier])
                    weights = tracks.sqrt_information[:, 0, 0] * tracks.sqrt_information[:, 1, 1]
                    n_tracks = np.count_nonzero(np.bincount(tracks.track[is_inlier]))
                    square = np.sum(length[is_inlier] ** 2)
                    yield np.array([shard.is_wide, 2 * is_inlier.sum(), n_tracks, square, np.median(weights)])


class _ControlPoints(Observations):
    """Their marks in the photos, and their surveyed coordinates. Each point is an unknown that is eliminated."""

    def add_to(self, system: LinearSystem, at: Iterate) -> None:
        positions = at.state.points
        for k, (point, rays, by_lens) in enumerate(at.network.control_rays(at.state, with_turns=True)):
            positions[k], _ = triangulate(point, rays, positions[k], at.scale)
            reduced = eliminate_point(point, rays, by_lens, positions[k], at.scale)
            system.add_quadratics([at.network.list_keys(at.network.control_frames[k])], [reduced])

    def measure_cost(self, at: Iterate) -> float:
        square = 0.0
        for position, (point, rays, _) in zip(at.state.points, at.network.control_rays(at.state), strict=True):
            residual = rays.linearise(position, at.scale)[0]
            square += at.scale**2 * np.sum(np.log1p(np.sum(residual**2, axis=1) / at.scale**2))
            square += np.sum(((position - point.surveyed_m) / point.sigmas_m) ** 2)
        return 0.5 * float(square)

    def weigh(self, network: AnyNetwork, state: AdjustmentState) -> tuple[AnyNetwork, float]:
        """The marks get the noise that they show, if they fail the test."""
        if not network.control:
            return network, 0.0
        _, square, redundancy = _Marks.of(network, state).sum_residuals()
        variance = network.mark_factor**2 * square / max(redundancy, 1.0)
        factor = float(np.sqrt(variance)) if measure_excess(variance, redundancy) > LIMIT else 1.0
        return replace(network, mark_factor=factor), abs(np.log(factor / network.mark_factor))

    def list_derivatives(self, at: Iterate) -> list[tuple[Ints, Floats]]:
        return _Marks.of(at.network, at.state).costs

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterator[ObservationGroup]:
        if leverages:
            marks = _Marks.of(at.network, at.state)
            count, square, redundancy = marks.sum_residuals(np.hstack(leverages).reshape(-1, 2))
            yield describe_group(
                ObservationKind.MARKS,
                "",
                "px",
                count=count,
                redundancy=redundancy,
                square=square,
                stated=SIGMA_PX,
                used=SIGMA_PX * at.network.mark_factor,
            )


class _ReferencePoints(Observations):
    """Points that must lie on a reference surface. Their weights allow for the errors that a block shares."""

    def add_to(self, system: LinearSystem, at: Iterate) -> None:
        if ties := at.network.ties:
            by_pair = ties.linearise(self._triangulate(ties, at), at.state.constant, turning=at.network.turning)
            keys = self._list_keys(np.reshape([*by_pair], (-1, 2)), at.network)
            system.add_quadratics(keys.tolist(), [*by_pair.values()])

    def measure_cost(self, at: Iterate) -> float:
        if (ties := at.network.ties) is None:
            return 0.0
        return 0.5 * float(np.sum(ties.residuals(self._triangulate(ties, at), at.state.constant) ** 2))

    def list_derivatives(self, at: Iterate) -> list[tuple[Ints, Floats]]:
        if (ties := at.network.ties) is None:
            return []
        step = 1 + len(ties.upward) // _SAMPLED_TIES
        derivatives = ties.differentiate(self._triangulate(ties, at), at.state.constant, turning=at.network.turning)
        return [(self._list_keys(ties.seen.frames[::step], at.network), derivatives[::step, None])]

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterator[ObservationGroup]:
        if ties := at.network.ties:
            count = len(ties.upward)
            used_m = 1.0 / float(np.median(np.linalg.norm(ties.upward, axis=1)))
            yield describe_group(
                ObservationKind.REFERENCE,
                "",
                "m",
                count=count,
                redundancy=count * (1.0 - float(leverages[0].mean())),
                square=count * ties.mean_square * (ties.stated_m / used_m) ** 2,
                stated=ties.stated_m,
                used=used_m,
            )

    def _triangulate(self, ties: SurfaceTies, at: Iterate) -> Triangulation:
        return ties.seen.triangulate(at.network.lenses, at.state.placed, at.state.lens, at.state.turned)

    def _list_keys(self, frames: Ints, network: Network) -> Ints:
        """Of the unknowns of points that two frames (m, 2) see."""
        turns = [frames + network.n_frames] if network.turning else []
        shared = np.tile([network.key_of_constant, network.key_of_lens], (len(frames), 1))
        return np.hstack([frames, *turns, shared])


class _LoggedPoses(ObservationEquations):
    """The noise of positions and attitudes from photo to photo. The errors that photos share are unknowns."""

    def linearise(self, at: Iterate) -> Iterator[Equations]:
        weight = np.repeat(np.sqrt(at.log_weights), 3, axis=1)
        derivatives = weight[:, :, None] * at.network.log_derivatives(at.state)
        yield at.network.log_keys(), derivatives, weight * at.network.own_errors(at.state)

    def list_derivatives(self, at: Iterate) -> list[tuple[Ints, Floats]]:
        return [(at.network.log_keys(), at.network.log_derivatives(at.state))]

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterator[ObservationGroup]:
        """By source and axis, without outliers."""
        network = at.network
        square = network.own_errors(at.state) ** 2
        is_used = np.repeat(at.log_weights == 1.0, 3, axis=1) & network.measured
        stated = np.asarray(network.stated_sigma)
        has_rtk = np.median(stated[:, 3:], axis=1) < RTK_M
        for kind, part, unit, axes in _OF_LOG:
            sources = np.array(network.sources or [""] * network.n_frames, object)
            if kind is ObservationKind.POSITIONS and has_rtk.any():
                sources[~has_rtk] += ", without RTK"
            scale = np.degrees(1.0) if unit == "deg" else 1.0
            for source in dict.fromkeys(sources[is_used[:, axes[0]]]):
                cells = np.ix_(is_used[:, axes[0]] & (sources == source), axes)
                redundancy = np.maximum(1.0 - leverages[0][cells], TINY)
                yield describe_group(
                    kind,
                    part,
                    unit,
                    count=square[cells].size,
                    redundancy=redundancy.sum(),
                    square=square[cells].sum(),
                    stated=scale * _pool_sigmas(stated[cells], redundancy),
                    used=scale * _pool_sigmas(network.own_sigma[cells], redundancy),
                    source=source,
                )


class _Priors(ObservationEquations):
    """What is known beforehand of the lenses, and of the errors that the photos of a log share."""

    def linearise(self, at: Iterate) -> Iterator[Equations]:
        if at.network.turning:
            yield at.network.turn_prior(at.state)
        yield at.network.lens_prior(at.state)
        yield at.network.constant_prior(at.state)
        yield from at.network.drift_priors(at.state)
        yield from at.network.walk_priors(at.state)


class _KnownLengths(ObservationEquations):
    """Measured distances between marked points."""

    kind = ObservationKind.LENGTHS

    def linearise(self, at: Iterate) -> Iterator[Equations]:
        return at.network.length_priors(at.state)

    def find_stated_sigma(self, at: Iterate) -> float:
        return float(np.median([length.observed.sigma_m for length in at.network.lengths]))


USUAL_GROUPS = (_TiePoints(), _ControlPoints(), _ReferencePoints(), _LoggedPoses(), _Priors(), _KnownLengths())
"""A group is empty if the network has no such observations."""


@dataclass(frozen=True, slots=True)
class _Marks:
    """The m marks of all control points."""

    residuals: Floats  # (m, 2) in sigmas
    redundancy: Floats  # (m, 2) if the poses were exact
    costs: list[tuple[Ints, Floats]]  # for `Covariances.of_rows`, point by point

    @classmethod
    def of(cls, network: Network, state: AdjustmentState) -> _Marks:
        residuals = [np.zeros((0, 2))]
        redundancy = [np.zeros((0, 2))]
        costs = []
        each = zip(network.control_rays(state, with_turns=True), network.control_frames, state.points, strict=True)
        for (point, rays, by_lens), frames, position in each:
            residual, rows, taken = mark_derivatives(point, rays, by_lens, position, ROBUST_SCALE)
            residuals.append(residual)
            redundancy.append(1.0 - taken)
            costs.append((np.array([network.list_keys(frames)]), rows[None]))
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


def _pool_sigmas(sigmas: Floats, redundancy: Floats) -> float:
    """The sigma of the mean weight. Sigmas are larger in turns, and their median would overstate an even noise."""
    return float(np.average(sigmas**-2.0, weights=redundancy) ** -0.5)


@dataclass(frozen=True, slots=True)
class VerticalObservation(ObservationEquations):
    """One observation of the whole map. Each of its m frames has a share, which is too weak to bend the shape."""

    frames: Ints  # (m,)
    level_in_camera: Floats  # (m, k, 3) level directions on the axes of each camera, over their sigmas

    @classmethod
    def of(cls, log: Flight) -> VerticalObservation | None:
        """From the initial poses; None unless the logged positions are all that levels the map."""
        first = log.first_poses
        _, tilts_replaced, positions_replaced = np.reshape([pose.replaced for pose in first.values()], (-1, 3)).T
        if not tilts_replaced.all() or positions_replaced.all():
            return None
        frames = np.flatnonzero([name in first for name in log.priors])
        rotations = np.array([first[name].rotation for name in log.priors if name in first])
        level = observe_vertical(rotations, _UP)
        return cls(frames, level @ rotations / np.sqrt(len(frames))) if len(level) else None

    def linearise(self, at: Iterate) -> Iterator[Equations]:
        """The level directions have no vertical part."""
        level = self.level_in_camera @ at.state.placed.rotation[self.frames].swapaxes(1, 2)
        by_rotation = np.cross(level, _UP)
        yield self.frames[:, None], np.dstack([by_rotation, np.zeros_like(level)]), level @ _UP

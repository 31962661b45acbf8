"""Eliminates the depths of feature tracks, shard by shard, so that several processes can share the work."""

from __future__ import annotations

import pickle
import uuid
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles, plain
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.refine.feature_tracks import FeatureTracks, TrackShard, load_stored
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.sparse_cholesky import ReducedCameraSystem
from epitransfer.pipeline.refine.track_kernels import (
    FramePoses,
    SightLines,
    TrackRays,
    eliminate_depths,
    triangulate_inverse_depths,
)

# Gauss-Newton steps of the depths, from their triangulation.
_FIRST_DEPTH_STEPS = 6
# Gauss-Newton steps of the depths, after a step of the poses.
_DEPTH_STEPS = 2
# A residual has changed if it differs by more sigmas.
_OUTDATED_SIGMAS = 1.5
# The derivatives are outdated if this share of the residuals has changed.
_OUTDATED_SHARE = 0.1
# The largest residual that adds to the cost, in robust scales. A point behind its camera has it too.
_LOST_SCALES = 1000.0


@dataclass(frozen=True, slots=True)
class TrackState:
    """Values of a shard's tracks after a step, by ref frame; empty before the first step."""

    depths: Sequence[Floats] = ()  # (n,) inverse depths, 1/m
    residuals: Sequence[Floats | Singles] = ()  # (m, 2) in sigmas

    def beside(self, shard: TrackShard) -> TrackState | Path:
        """A new file with this state if the tracks are in a file, too; else the state itself."""
        if not isinstance(shard.tracks, Path):
            return self
        # A cluster may run a job twice at once.
        file = shard.tracks.with_name(f"{shard.tracks.stem}-{uuid.uuid4().hex}.state")
        file.write_bytes(pickle.dumps(self))
        return file


@dataclass(frozen=True, slots=True)
class ReducedTracks:
    """A shard without its depths, by ref frame."""

    systems: Sequence[ReducedCameraSystem]
    state: TrackState | Path
    costs: Floats = field(default_factory=lambda: np.zeros(0))  # At each of `TrackEliminator.cost_scales`
    # Median residual in sigmas, by the indices of ref and src; empty unless asked for
    pair_residuals: Mapping[tuple[int, int], float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class TrackEliminator:
    """The poses and lenses of one step, for the workers."""

    lenses: LensCalibration
    placed: CameraPose  # Poses of all n frames
    lens: Floats  # Changes of the lens parameters
    turned: Floats | None  # (n, 3) rotation of every frame's camera while it was read; None if no camera turns
    scale: float  # Robust scale, in sigmas
    last: bool = False  # Whether to measure the residuals of the pairs too
    cost_scales: Sequence[float] = ()  # Robust scales at which the cost is wanted
    set_aside: frozenset[tuple[int, int]] = frozenset()  # Indices of ref and src of the pairs that do not count

    def reduce(self, job: tuple[TrackShard, TrackState | Path]) -> ReducedTracks:
        """Improves the depths of a shard and eliminates them."""
        depths, systems, left = [], [], []
        scales, by_pair = np.array(self.cost_scales), dict[tuple[int, int], float]()
        costs = np.zeros(len(scales))
        for one, rays, at, depth in self._follow(job[0].load(), load_stored(job[1])):
            one_cell = np.zeros(len(depth), np.int64), 1
            information, (gradient,), residual, _, _ = eliminate_depths(rays, at, depth, self.scale, *one_cell)
            depths.append(depth)
            left.append(residual.astype(np.float32))
            systems.append(ReducedCameraSystem(information, gradient))
            length = np.sqrt(residual[:, 0] ** 2 + residual[:, 1] ** 2)
            length[length == 0.0] = np.inf
            costs += 0.5 * scales**2 * np.log(1.0 + np.minimum(length / scales[:, None], _LOST_SCALES) ** 2).sum(axis=1)
            if self.last and 0.0 < np.trace(information) < np.inf:
                for src, rows in rows_by_group(one.src_frames).items():
                    by_pair[int(one.frames[0]), src] = float(np.sort(length[rows])[len(rows) // 2])
        return ReducedTracks(systems, TrackState(depths, left).beside(job[0]), costs, by_pair)

    def _improve(self, rays: TrackRays, at: FramePoses, depth: Floats | None, before: Floats) -> tuple[Floats, Floats]:
        """The inverse depths and residuals of a ref frame's tracks with the new poses."""
        lines = SightLines.of(rays, at)
        if depth is None:
            depth = lines.improve(triangulate_inverse_depths(rays, at), self.scale, _FIRST_DEPTH_STEPS)
        else:
            # A step of the poses outdates the depths, so that right matches would look wrong: keep their weights.
            depth = lines.improve(lines.improve(depth, self.scale, _DEPTH_STEPS, before), self.scale, _DEPTH_STEPS)
        return depth, lines.residuals(depth)

    def _follow(
        self, tracks: Sequence[FeatureTracks], state: TrackState
    ) -> Iterator[tuple[FeatureTracks, TrackRays, FramePoses, Floats]]:
        """The tracks of each ref frame with their rays, poses and improved inverse depths."""
        before = [plain(some) for some in state.residuals] or [np.zeros_like(one.src_px) for one in tracks]
        for i, (one, first) in enumerate(zip(tracks, self._linearise(tracks, before), strict=True)):
            at, rays = self._poses(one.frames), first
            depth, left = self._improve(rays, at, state.depths[i] if state.depths else None, before[i])
            changed = (np.abs(left - before[i]) > _OUTDATED_SIGMAS) & (left != 0.0)
            if np.count_nonzero(changed) > _OUTDATED_SHARE * left.size:
                # The derivatives were taken at positions that the step has outdated.
                (rays,) = self._linearise([one], [left])
                depth, _ = self._improve(rays, at, depth, left)
            yield one, rays, at, depth

    def _linearise(self, tracks: Sequence[FeatureTracks], residuals: Sequence[Floats | Singles]) -> Iterator[TrackRays]:
        for one, rays in zip(tracks, self.lenses.linearise(tracks, self.lens, residuals, self.turned), strict=True):
            ref = int(one.frames[0])
            wrong = np.array([(ref, src) in self.set_aside for src in one.frames.tolist()])
            # An observation without a ray has no weight.
            rays.src_xy[wrong[one.frame_index]] = np.nan
            yield rays

    def _poses(self, frames: Ints) -> FramePoses:
        return FramePoses(self.placed.rotation[frames], self.placed.centre[frames])

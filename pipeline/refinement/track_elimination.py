"""Eliminates the depths of feature tracks, shard by shard, so that several processes can share the work."""

from __future__ import annotations

import pickle
import uuid
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from pipeline.geometry.arrays import Floats, Ints, Singles
from pipeline.geometry.poses import CameraPose
from pipeline.refinement.feature_tracks import FeatureTracks, TrackShard, load_stored
from pipeline.refinement.lens_calibration import N_CELLS, LensCalibration
from pipeline.refinement.relative_pose import N_REF_CELLS, ref_cells, variance_inflation
from pipeline.refinement.schur_complement import ReducedCameraSystem
from pipeline.refinement.track_kernels import (
    FramePoses,
    TrackRays,
    eliminate_depths,
    improve_inverse_depths,
    offset_gradients,
    triangulate_inverse_depths,
)

_FIRST_DEPTH_STEPS, _DEPTH_STEPS = 6, 2
# Derivatives are outdated if this share of the residuals changed by so many sigmas.
_OUTDATED_SHARE, _OUTDATED_SIGMAS = 0.1, 1.5
# No observation costs more than one that is off by so many robust scales; nor does one behind its camera.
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
    scatters: Sequence[float]  # Factors by which the information seems too large; empty unless asked for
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
    last: bool = False  # Whether to measure the scatter and the residuals of the pairs too
    cost_scales: Sequence[float] = ()  # Robust scales at which the cost is wanted
    set_aside: frozenset[tuple[int, int]] = frozenset()  # Indices of ref and src of the pairs that do not count

    def reduce(self, job: tuple[TrackShard, TrackState | Path]) -> ReducedTracks:
        """Improves the depths of a shard and eliminates them."""
        shard, tracks, state = job[0], job[0].load(), load_stored(job[1])
        state = state if state.depths else TrackState((), [np.zeros_like(one.src_px) for one in tracks])
        found, after = self._reduce(tracks, state)
        if (
            np.mean(np.abs(np.concatenate(after.residuals) - np.concatenate(state.residuals)) > _OUTDATED_SIGMAS)
            > _OUTDATED_SHARE
        ):
            # The derivatives were taken at positions that the step has outdated.
            found, after = self._reduce(tracks, after)
        return replace(found, state=after.beside(shard))

    def _reduce(self, tracks: Sequence[FeatureTracks], state: TrackState) -> tuple[ReducedTracks, TrackState]:
        depths, systems, scatters, left = [], [], [], []
        scales, costs, by_pair = (
            np.array(self.cost_scales),
            np.zeros(len(self.cost_scales)),
            dict[tuple[int, int], float](),
        )
        for i, rays in enumerate(self._linearise(tracks, state.residuals)):
            at = self._poses(tracks[i].frames)
            if state.depths:
                # A step of the poses outdates the depths, so that right matches would look wrong: keep their weights.
                root = 1.0 / np.hypot(1.0, np.linalg.norm(state.residuals[i], axis=1, keepdims=True) / self.scale)
                weighted = rays._replace(whitening=rays.whitening * root[:, :, None], offset=rays.offset * root)
                depth = improve_inverse_depths(weighted, at, state.depths[i], np.inf, _DEPTH_STEPS)
                depth = improve_inverse_depths(rays, at, depth, self.scale, _DEPTH_STEPS)
            else:
                start = triangulate_inverse_depths(rays, at)
                depth = improve_inverse_depths(rays, at, start, self.scale, _FIRST_DEPTH_STEPS)
            cells = ref_cells(tracks[i].ref_px)
            information, by_cell, residual, _, _ = eliminate_depths(rays, at, depth, self.scale, cells, N_REF_CELLS)
            depths.append(depth)
            left.append(residual.astype(np.float32))
            systems.append(ReducedCameraSystem(information, by_cell.sum(axis=0)))
            length = np.linalg.norm(residual, axis=1)
            length[length == 0.0] = np.inf
            costs += 0.5 * scales**2 * np.log1p(np.minimum(length[:, None] / scales, _LOST_SCALES) ** 2).sum(axis=0)
            if self.last and 0.0 < np.trace(information) < np.inf:
                scatters.append(variance_inflation(by_cell, information))
                ref, srcs = int(tracks[i].frames[0]), tracks[i].src_frames
                by_pair |= {(ref, src): float(np.median(length[srcs == src])) for src in np.unique(srcs).tolist()}
        after = TrackState(depths, left)
        return ReducedTracks(systems, scatters, after, costs, by_pair), after

    def _linearise(self, tracks: Sequence[FeatureTracks], residuals: Sequence[Floats | Singles]) -> Iterator[TrackRays]:
        for one, rays in zip(tracks, self.lenses.linearise(tracks, self.lens, residuals, self.turned), strict=True):
            ref = int(one.frames[0])
            wrong = np.array([(ref, src) in self.set_aside for src in one.frames.tolist()])
            # An observation without a ray has no weight.
            rays.src_xy[wrong[one.frame_index]] = np.nan
            yield rays

    def offset_effects(self, job: tuple[TrackShard, TrackState | Path, Sequence[Floats]]) -> Floats:
        """(cells, 2, u) change of the u lens parameters if all positions in a cell of the image are off by 1 px.

        `job` has the covariances (u, p) of the lens parameters with the unknowns of each ref frame's tracks.
        """
        tracks, state, gains = job[0].load(), load_stored(job[1]), job[2]
        out = np.zeros((N_CELLS, 2, len(self.lenses.unknown)))
        linearised = self._linearise(tracks, state.residuals)
        for one, rays, depth, gain in zip(tracks, linearised, state.depths, gains, strict=True):
            at, cells = self._poses(one.frames), ref_cells(one.ref_px)
            _, _, _, cross, of_depth = eliminate_depths(rays, at, depth, self.scale, cells, N_REF_CELLS)
            cells = self.lenses.image_cells(one.src_frames, one.src_px)
            root = one.sqrt_information
            out += offset_gradients(rays, at, depth, self.scale, cross, of_depth, root, cells, N_CELLS) @ gain.T
        return out

    def _poses(self, frames: Ints) -> FramePoses:
        return FramePoses(self.placed.rotation[frames], self.placed.centre[frames])

"""The earlier weight of the matches, from what offsets in cells of the image do to the lens parameters."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np

from pipeline.geometry.arrays import Floats, Ints
from pipeline.refinement.feature_tracks import TrackShard, load_stored
from pipeline.refinement.flight._network import ROBUST_SCALE, AdjustmentState
from pipeline.refinement.flight.bundle_problem import BundleProblem
from pipeline.refinement.flight.error_model import choose_inflation
from pipeline.refinement.flight.lens_calibration import LensCalibration
from pipeline.refinement.flight.track_elimination import TrackEliminator, TrackState
from pipeline.refinement.pair.relative_pose import _CELLS, N_REF_CELLS
from pipeline.refinement.sparse_cholesky import Covariances
from pipeline.refinement.track_kernels import eliminate_depths, offset_gradients


def measure_common_inflation(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> float:
    """The factor by which the information of the matches is too large because all photos are distorted alike."""
    del state, covariances
    return choose_inflation(problem)


def offset_effects(self: BundleProblem, state: AdjustmentState, covariances: Covariances) -> Floats:
    """(2 cells, u) change of the lens parameters if all matches in a cell of the image are off by 1 px."""
    unknown = len(self.lenses.unknown)
    if not unknown or not self.tracks:
        return np.zeros((0, unknown))
    with_lens = covariances.with_key(self.key_of_lens)
    gains = [
        [np.hstack([with_lens[key] for key in self.list_keys(frames)]) for frames in s.frames] for s in self.tracks
    ]
    work = partial(offset_effects_of_shard, self._eliminator(state, ROBUST_SCALE))
    moved = np.sum([*self.run(work, zip(self.tracks, state.tracks, gains, strict=True))], axis=0)
    return moved.reshape(-1, unknown) / self.inflation


def offset_effects_of_shard(
    self: TrackEliminator, job: tuple[TrackShard, TrackState | Path, Sequence[Floats]]
) -> Floats:
    """(cells, 2, u) as `offset_effects`; `job` has the covariances (u, p) of the lenses with each ref's unknowns."""
    tracks, state, gains = job[0].load(), load_stored(job[1]), job[2]
    out = np.zeros((N_REF_CELLS, 2, len(self.lenses.unknown)))
    linearised = self._linearise(tracks, state.residuals)
    for one, rays, depth, gain in zip(tracks, linearised, state.depths, gains, strict=True):
        at, cells = self._poses(one.frames), np.zeros(len(depth), np.int64)
        _, _, _, cross, of_depth = eliminate_depths(rays, at, depth, self.scale, cells, 1)
        cells = image_cells(self.lenses, one.src_frames, one.src_px)
        root = one.sqrt_information
        out += offset_gradients(rays, at, depth, self.scale, cross, of_depth, root, cells, N_REF_CELLS) @ gain.T
    return out


def image_cells(self: LensCalibration, frames: Ints, pixels: Floats) -> Ints:
    """(m,) cell of the image in which each pixel (m, 2) lies."""
    size = np.array([(camera.width, camera.height) for camera in self.cameras])[self.of_frame[frames]]
    column, row = np.clip(((pixels + 0.5) / size * _CELLS).astype(np.int64), 0, np.array(_CELLS) - 1).T
    return column * _CELLS[1] + row

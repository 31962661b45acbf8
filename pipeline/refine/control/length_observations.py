"""Known lengths as observations of the bundle adjustment: each is one equation in the poses that see its ends."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import PixelRays, meet_lines, point_gain, triangulate


@dataclass(frozen=True, slots=True)
class ObservedLength:
    """A known length, with the marks of its ends that fit each other."""

    ends: tuple[GroundControlPoint, GroundControlPoint]  # Their sigmas are infinite
    length_m: float
    sigma_m: float  # Of the measurement and the marks together


@dataclass(frozen=True, slots=True)
class LengthEquation:
    """An observed length among the frames of an adjustment."""

    observed: ObservedLength
    end_frames: tuple[Ints, Ints]  # Indices of the frames of each end's marks

    @property
    def frames(self) -> Ints:
        """(m,) those that see either end, in order."""
        return np.union1d(*self.end_frames)

    def linearise(self, ends: Iterable[tuple[GroundControlPoint, PixelRays, Floats]]) -> tuple[Floats, float]:
        """The derivatives by the poses of `frames`, their turns and the lens parameters, and the residual; in sigmas.

        Each end comes with its rays, and their derivatives by the lens parameters.
        """
        positions, gains = [], []
        turn_size = 0
        for point, rays, by_lens in ends:
            position, _ = triangulate(point, rays, _meet_rays(rays))
            positions.append(position)
            gains.append(point_gain(point, rays, by_lens, position, np.inf)[0])
            turn_size = 0 if rays.xy_by_turn is None else 3
        apart_m = positions[1] - positions[0]
        length_m = float(np.linalg.norm(apart_m))
        by_poses = np.zeros((len(self.frames), 6))
        by_turns = np.zeros((len(self.frames), turn_size))
        by_lenses = []
        for sign, gain, frames in zip((-1.0, 1.0), gains, self.end_frames, strict=True):
            m = len(frames)
            of_poses, of_turns, of_lens = np.split(gain @ (sign * apart_m / length_m), [6 * m, (6 + turn_size) * m])
            rows = np.searchsorted(self.frames, frames)
            np.add.at(by_poses, rows, of_poses.reshape(m, 6))
            np.add.at(by_turns, rows, of_turns.reshape(m, turn_size))
            by_lenses.append(of_lens)
        sigma_m = self.observed.sigma_m
        derivatives = np.concatenate([by_poses, by_turns, sum(by_lenses)], axis=None)
        return derivatives / sigma_m, (length_m - self.observed.length_m) / sigma_m


def _meet_rays(rays: PixelRays) -> Floats:
    """(3,) the point nearest to all rays."""
    directions = np.einsum("mij,mj->mi", rays.rotation, np.column_stack([rays.xy, np.ones(len(rays.xy))]))
    directions /= np.linalg.norm(directions, axis=1, keepdims=True)
    return meet_lines(directions, rays.centre)

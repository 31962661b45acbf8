"""Points from two photos each that must lie on the planes of a reference surface: a cost of the adjustment.

The matches alone say nothing about a point's depth, so this cost uses no measurement twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group, number_groups, rows_by_group
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.sparse_cholesky import ReducedCameraSystem

# More points only take longer: the errors of the reference do not average out.
MOST_POINTS = 20_000
# Sigma of a match on real ground, with what the lens model leaves, in photos of up to 1600 px.
_SIGMA_PX = 0.2
# Sigma of the distance of the pixels of a matched patch from its middle, likewise.
_PATCH_PX = 4.0
# Below this sine of the angle between a ray and a plane, no depth moves a point towards the plane.
_GRAZING = 0.05


@dataclass(frozen=True, slots=True)
class PairPoints:
    """m points, each seen by two photos."""

    frames: Ints  # (m, 2) indices of ref and src
    pixels: Floats  # (m, 2, 2) in both

    @classmethod
    def from_tracks(
        cls, tracks: Sequence[TrackShard], centres: Floats, wrong: frozenset[tuple[int, int]]
    ) -> PairPoints:
        """Tracks from all over the flight, each in its pair with the longest baseline that is not `wrong`."""
        most = 1 + MOST_POINTS // max(sum(len(shard.frames) for shard in tracks), 1)
        frames, pixels = [np.zeros((0, 2), np.int64)], [np.zeros((0, 2, 2))]
        for one in (one for shard in tracks for one in shard.load()):
            right = np.array([(int(one.frames[0]), src) not in wrong for src in one.frames.tolist()])
            baseline_m = (np.linalg.norm(centres[one.frames] - centres[one.frames[0]], axis=1) * right)[one.frame_index]
            rows = argmin_by_group(-baseline_m, one.track)[:: 1 + (len(one.ref_px) - 1) // most]
            rows = rows[baseline_m[rows] > 0.0]
            frames.append(np.column_stack([np.full(len(rows), one.frames[0]), one.src_frames[rows]]))
            pixels.append(np.stack([one.ref_px[one.track[rows]], one.src_px[rows]], axis=1))
        return cls(np.concatenate(frames), np.concatenate(pixels))

    def take(self, rows: Ints) -> PairPoints:
        """Some of the points."""
        return PairPoints(self.frames[rows], self.pixels[rows])

    def measure_patches(self, lenses: LensCalibration, placed: CameraPose, points: Floats, upward: Floats) -> Floats:
        """(m,) sigma of the length of the ground that each match averages, on planes with gradients (m, 3), m."""
        sight = points - placed.centre[self.frames[:, 0]]
        range_m = np.linalg.norm(sight, axis=1)
        sine = np.abs(np.sum(sight * upward, axis=1)) / (range_m * np.linalg.norm(upward, axis=1))
        focal_px = np.array([one.focal_px for one in lenses.cameras])[lenses.of_frame[self.frames[:, 0]]]
        return np.asarray(_PATCH_PX * _measure_pixel(lenses) * range_m / (focal_px * np.maximum(sine, _GRAZING)))

    def lower(self, found: Triangulation, upward: Floats, by_m: Floats) -> PairPoints:
        """The points moved along their rays of ref, until they are (m,) lower over planes with gradients (m, 3)."""
        by_pixel = np.einsum("mi,mik->mk", upward, found.by_pixel)
        square = np.sum(by_pixel**2, axis=1)
        square = np.maximum(square, _GRAZING**2 * np.sum(found.by_pixel**2, axis=(1, 2)))
        pixels = self.pixels.copy()
        pixels[:, 1] -= by_pixel * (by_m / square)[:, None]
        return PairPoints(self.frames, pixels)

    def triangulate(self, lenses: LensCalibration, placed: CameraPose, lens: Floats, turned: Floats) -> Triangulation:
        """The points with the poses and turns of all frames, and the changes of the lens parameters."""
        frames, m = self.frames.T.ravel(), len(self.frames)
        seen = lenses.rays(frames, self.pixels.swapaxes(0, 1).reshape(-1, 2), lens, turned)
        rotation = placed.rotation[frames]
        rays = rotation[:, :, 2] + np.einsum("mij,mj->mi", rotation[:, :, :2], seen.xy)
        (ref, src), (start, end) = np.split(rays, 2), np.split(placed.centre[frames] + seen.shift_m, 2)
        # The ray of ref meets the plane through the ray of src that stands upright on their epipolar plane.
        normal = np.cross(np.cross(end - start, ref), src)
        along_ref = np.sum(normal * ref, axis=1, keepdims=True)
        normal /= np.where(along_ref == 0.0, np.nan, along_ref)
        points = start + ref * np.sum(normal * (end - start), axis=1, keepdims=True)
        away = np.concatenate([points - start, points - end])
        depth = np.sum(away * rotation[:, :, 2], axis=1)
        by_src = ref[:, :, None] * normal[:, None]
        follows = np.concatenate([np.eye(3) - by_src, by_src])
        by_rotation, by_xy = -follows @ skew(away), follows @ rotation[:, :, :2] * depth[:, None, None]
        by_pose = np.dstack([by_rotation, follows])
        by_turn = by_rotation @ rotation @ lenses.turn_axes(frames, seen.row_share, lens, turned)
        by_lens = by_xy @ seen.by_lens + follows @ seen.shift_by_lens
        by_pixel = by_xy[m:] @ np.linalg.inv(seen.pixel_by_xy[m:])
        sigma_px = _SIGMA_PX * _measure_pixel(lenses)
        return Triangulation(
            np.where((np.minimum(depth[:m], depth[m:]) > 0.0)[:, None], points, np.nan),
            sigma_px**2 * by_pixel @ by_pixel.swapaxes(1, 2),
            np.dstack(np.split(by_pose, 2)),
            np.dstack(np.split(by_turn, 2)),
            by_lens[:m] + by_lens[m:],
            by_pixel,
        )


def _measure_pixel(lenses: LensCalibration) -> float:
    """The width of a pixel of the matched images, in pixels of the photos."""
    return max(1.0, max(max(one.width, one.height) for one in lenses.cameras) / 1600.0)


@dataclass(frozen=True, slots=True)
class Triangulation:
    """m points and their derivatives."""

    points: Floats  # (m, 3) ENU, m; NaN behind a camera
    covariance: Floats  # (m, 3, 3) from the pixels
    by_poses: Floats  # (m, 3, 12) of ref and src
    by_turns: Floats  # (m, 3, 6)
    by_lens: Floats  # (m, 3, u)
    by_pixel: Floats = field(default_factory=lambda: np.zeros((0, 3, 2)))  # (m, 3, 2) of src


@dataclass(frozen=True, slots=True)
class SurfaceTies:
    """m points, and the planes on which they must lie."""

    seen: PairPoints
    on_plane_m: Floats  # (m, 3) a point of each plane, ENU
    upward: Floats  # (m, 3) from a shift of a point to its height above the plane, in sigmas
    # (m, k) derivatives of the residuals by further constant errors; see `ReferenceControl`
    by_errors: Floats = field(default_factory=lambda: np.zeros((1, 0)))
    stated_m: float = np.nan  # For their test: the median sigma of a point that fits,
    mean_square: float = np.nan  # and the mean square of such points, in sigmas

    def residuals(self, found: Triangulation, constant: Floats) -> Floats:
        """(m,) in sigmas. The last constant errors (c,) are those of `by_errors`, then the shift of the reference."""
        off = np.sum(self.upward * (found.points - self.on_plane_m - constant[-3:]), axis=1)
        return np.nan_to_num(off + self.by_errors @ constant[-3 - self.by_errors.shape[1] : -3])

    def differentiate(self, found: Triangulation, constant: Floats, *, turning: bool) -> Floats:
        """(m, s) derivatives of the residuals: by both poses, their turns if unknown, constant errors, the lenses."""
        by_constant = np.zeros((len(self.upward), len(constant)))
        by_constant[:, -3 - self.by_errors.shape[1] : -3], by_constant[:, -3:] = self.by_errors, -self.upward
        parts = found.by_poses, *[found.by_turns] * turning, found.by_lens
        *by_frames, by_lens = (np.einsum("mi,mik->mk", self.upward, part) for part in parts)
        rows = np.hstack([*by_frames, by_constant, by_lens])
        rows[np.isnan(found.points[:, 0])] = 0.0
        return rows

    def linearise(
        self, found: Triangulation, constant: Floats, *, turning: bool
    ) -> dict[tuple[int, int], ReducedCameraSystem]:
        """The cost by ref and src, in the unknowns of `differentiate`."""
        rows = self.differentiate(found, constant, turning=turning)
        residuals, frames = self.residuals(found, constant), self.seen.frames
        return {
            tuple(frames[some[0]]): ReducedCameraSystem(rows[some].T @ rows[some], rows[some].T @ residuals[some])
            for some in rows_by_group(number_groups(frames @ (frames.max(initial=0) + 1, 1))).values()
        }

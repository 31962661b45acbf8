"""Matches of an image pair."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import READOUT, Camera, ray_derivatives


@dataclass(frozen=True, slots=True)
class Matches:
    """Matches of a pair in pixels of the images as given."""

    ref_px: Floats  # (n, 2)
    src_px: Floats  # (n, 2)
    covariance_px2: Floats  # (n, 3) uu, uv, vv of the src position; the ref position counts as exact
    score: Floats  # (n,) the matcher's own, 0 to 1
    inlier: Bools  # (n,) whether the match passed every check so far

    def __len__(self) -> int:
        return len(self.ref_px)

    @classmethod
    def isotropic(cls, ref_px: Floats, src_px: Floats, variance_px2: Floats, score: Floats) -> Matches:
        """Unchecked matches with the same variance (n,) along u and v."""
        covariance = np.stack([variance_px2, np.zeros_like(variance_px2), variance_px2], axis=1)
        return cls(ref_px, src_px, covariance, score, np.ones(len(score), np.bool_))

    def take(self, rows: Ints | Bools) -> Matches:
        """Some of the matches."""
        return Matches(
            self.ref_px[rows], self.src_px[rows], self.covariance_px2[rows], self.score[rows], self.inlier[rows]
        )


def convert_matches(given: Any) -> Floats:
    """(2, n, 2) pixels from a user's two arrays (n, 2), or (n, 1, 2) as OpenCV gives them; masked ones become NaN.

    Raises a ValueError that says what was given instead.
    """
    try:
        parts = [np.ma.filled(np.ma.asarray(part, np.float64), np.nan) for part in given]
    except (TypeError, ValueError, RuntimeError) as error:
        raise ValueError(f"{type(given).__name__}: {error}") from error
    is_pixels = all(not part.size or (part.ndim > 1 and part.shape[-1] == 2) for part in parts)
    if len(parts) != 2 or not is_pixels or parts[0].size != parts[1].size:
        raise ValueError(f"{len(parts)} arrays: {', '.join(str(part.shape) for part in parts[:4])}")
    return np.array([part.reshape(-1, 2) for part in parts])


@dataclass(frozen=True, slots=True)
class LensEffects:
    """How the lenses of a pair affect n matches. The six main lens errors are independent and have one sigma."""

    shift_m: Floats  # (n, 3) shift of src minus that of ref while the matched rows were read, on ref's axes
    ref: Floats  # (n, 2, 6) change of the ref rays by each main lens error
    src: Floats  # (n, 2, 6) change of the src rays
    shift: Floats  # (n, 3, 6) change of shift_m, m

    def take(self, rows: Ints | slice) -> LensEffects:
        """Those of some of the matches."""
        return LensEffects(self.shift_m[rows], self.ref[rows], self.src[rows], self.shift[rows])


@dataclass(frozen=True, slots=True)
class SeenLens:
    """The lens of a frame."""

    camera: Camera  # Its parameters
    errors: Floats  # (10, 6) change of the lens parameters by each main lens error
    velocity_m_s: Floats  # (3,) of the camera, ENU

    def ray_changes(self, rays: Floats) -> Floats:
        """(n, 2, 6) change of rays (n, 3) by each main lens error."""
        change = ray_derivatives(self.camera, rays).reshape(-1, READOUT) @ self.errors[:READOUT]
        return change.reshape(len(rays), 2, self.errors.shape[1])


def lens_effects(ref: SeenLens, src: SeenLens, ref_px: Floats, src_px: Floats, cam_from_enu: Floats) -> LensEffects:
    """The effects of the lenses on matches at pixels (n, 2); `cam_from_enu` (3, 3) is that of ref."""
    rows = np.array([-ref.camera.row_shares(ref_px), src.camera.row_shares(src_px)]).T
    velocity = np.array([ref.velocity_m_s, src.velocity_m_s]) @ cam_from_enu.T
    by_errors = velocity[:, :, None] * np.array([ref.errors[READOUT], src.errors[READOUT]])[:, None]
    return LensEffects(
        rows @ (velocity * [[ref.camera.readout_s], [src.camera.readout_s]]),
        ref.ray_changes(ref.camera.rays(ref_px)),
        src.ray_changes(src.camera.rays(src_px)),
        (rows @ by_errors.reshape(2, -1)).reshape(len(rows), *by_errors.shape[1:]),
    )


@dataclass(frozen=True, slots=True)
class MatchRays:
    """Matches of a pair as rays with z = 1, free of lens distortion; all arrays may share leading axes."""

    ref: Floats  # (..., n, 3) in the ref camera frame
    src: Floats  # (..., n, 3) in the src camera frame
    noise: Floats  # (..., n, 3) covariance xx, xy, yy of the matched position, all of it on src's image plane
    # What lens errors and a rolling shutter do to them; None for exact lenses with a global shutter
    lens: LensEffects | None = None

    @classmethod
    def from_pixels(
        cls, ref_px: Floats, src_px: Floats, ref_camera: Camera, src_camera: Camera, covariance_px2: Floats
    ) -> MatchRays:
        """Removes the lens distortion from pixels (n, 2) and from the covariance (n, 3) of the src pixels."""
        src = src_camera.rays(src_px)
        noise = np.ascontiguousarray(src_camera.plane_covariance(src, covariance_px2).T)
        return cls(ref_camera.rays(ref_px), src, noise)

    def take(self, rows: Ints) -> MatchRays:
        """Some of the matches; the leading axes of rows (..., m) become those of the result."""
        lens = None if self.lens is None else self.lens.take(rows)
        # Several times faster than indexing, which only masks need.
        kept = np.arange(len(self.ref))[rows]
        return MatchRays(self.ref.take(kept, 0), self.src.take(kept, 0), self.noise.take(kept, 0), lens)

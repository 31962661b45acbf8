"""Names the two places where the epipolar transfer is degenerate, in the reasons of masked depths."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.depth.checks import NO_PARALLAX
from epitransfer.pipeline.depth.estimation import (
    NEAR_EPIPOLE,
    NEAR_TRIFOCAL_PLANE,
    NO_DEPTH,
    TOO_FAR,
    TOO_UNCERTAIN,
    MethodDepths,
)

# A ray so near to the baseline has a sixth of the parallax of one across it.
_EPIPOLE_RAD = np.radians(10.0)
# A smaller transfer angle more than doubles the error.
_TRIFOCAL_RAD = np.radians(30.0)


def name_trifocal_plane(fixed: MethodDepths, adaptive: MethodDepths) -> MethodDepths:
    """The depths of a fixed virtual view. That view is the cause where the adaptive one can measure the match."""
    rows = _find_masked(fixed, NO_DEPTH, TOO_UNCERTAIN, TOO_FAR)
    is_steep = fixed.transfer_angle_rad[rows] > _TRIFOCAL_RAD
    is_only_far = (adaptive.reason[rows] == TOO_FAR) & (fixed.reason[rows] != TOO_FAR)
    is_measurable = adaptive.kept[rows] | is_only_far
    return _with_reason(fixed, rows[is_measurable & ~is_steep], NEAR_TRIFOCAL_PLANE)


def name_epipole(found: MethodDepths, pixels: Floats, camera: Camera, baseline_m: Floats) -> MethodDepths:
    """The depths at pixels (n, 2) of ref; `baseline_m` (3,) is on its axes."""
    rows = _find_masked(found, NO_DEPTH, TOO_UNCERTAIN, NO_PARALLAX)
    if not len(rows):
        return found
    rays = camera.rays(pixels[rows])
    lengths_m = np.linalg.norm(rays, axis=1) * np.linalg.norm(baseline_m)
    is_near = np.abs(rays @ baseline_m) > np.cos(_EPIPOLE_RAD) * lengths_m
    return _with_reason(found, rows[is_near], NEAR_EPIPOLE)


def _find_masked(found: MethodDepths, *reasons: str) -> Ints:
    rows = np.flatnonzero(~found.kept)
    return rows[np.isin(found.reason[rows], reasons)]


def _with_reason(found: MethodDepths, rows: Ints, text: str) -> MethodDepths:
    reason = found.reason.copy()
    reason[rows] = text
    return replace(found, reason=reason)

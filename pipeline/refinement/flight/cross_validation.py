"""Lets a flight check its own adjustment: each control point against the rest, one linear step from the minimum."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from pipeline.geometry.arrays import Floats
from pipeline.refinement.control.gcp_solver import GcpError, point_gain
from pipeline.refinement.flight.bundle_problem import (
    FAR_SIGMAS,
    ROBUST_SCALE,
    AdjustmentState,
    BundleProblem,
    measure_spread,
)
from pipeline.refinement.flight.self_check import Difference
from pipeline.refinement.sparse_cholesky import Covariances


def leave_out_control(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> list[GcpError]:
    """The error of the map at each control point if that point is left out.

    `covariances` are the inverse of the normal equations as they are. Points that the rest cannot check are missing.
    """
    errors = []
    each = zip(problem.control_rays(state), problem.control_frames, state.points, strict=True)
    for (point, rays, by_lens), frames, position in each:
        gain, own = point_gain(point, rays, by_lens, position, ROBUST_SCALE)
        keys, ends = [*frames.tolist(), problem.key_of_lens], 6 * np.arange(1, len(frames) + 1)
        fitted = own + covariances.of_sums([dict(zip(keys, np.split(row, ends), strict=True)) for row in gain.T])
        sigma = point.sigmas_m
        # The share of an error of the survey that shows in its residual.
        redundancy = np.eye(3) - fitted / np.outer(sigma, sigma)
        if len(frames) > 1 and np.linalg.eigvalsh(redundancy)[0] > 1e-5:
            inverse = np.linalg.inv(redundancy)
            error_m = sigma * (inverse @ ((position - point.surveyed_m) / sigma))
            errors.append(GcpError(point.name, error_m, sigma * np.sqrt(np.diag(inverse)), len(frames), sigma))
    return errors


def compare_control(errors: Sequence[GcpError]) -> Difference | None:
    """The summary of `leave_out_control`, without single mistakes; None for fewer than three points."""
    if len(errors) < 3:
        return None
    error_m, sigma_m = np.array([(one.error_m, one.sigma_m) for one in errors]).swapaxes(0, 1)
    length = np.linalg.norm(error_m / sigma_m, axis=1)
    right = length < FAR_SIGMAS * measure_spread(length)
    return Difference(_rms(error_m[right]), _rms((error_m / sigma_m)[right]), float(right.sum()))


def _rms(values: Floats) -> float:
    return float(np.sqrt(np.mean(values**2)))

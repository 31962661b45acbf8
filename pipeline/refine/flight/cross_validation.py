"""Compares control points with maps that lack them: each against the rest, and all against log and photos."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np
from scipy.linalg import block_diag

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.agreement import Comparison
from epitransfer.pipeline.refine.control.gcp_solver import GcpError, point_gain, triangulate
from epitransfer.pipeline.refine.control.mark_intersection import REFINED_MISS_RAD, intersect_marks
from epitransfer.pipeline.refine.flight.bundle_problem import FAR_SIGMAS, BundleProblem
from epitransfer.pipeline.refine.flight.error_model import FlightErrors
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState, measure_spread
from epitransfer.pipeline.refine.flight.self_check import Difference
from epitransfer.pipeline.refine.sparse_cholesky import Covariances


def leave_out_control(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> list[GcpError]:
    """The error of the map at each control point if that point is left out, one linear step from the minimum.

    `covariances` are the inverse of the normal equations as they are. Points that the rest cannot check are missing.
    """
    errors = []
    each = zip(problem.control_rays(state, with_turns=True), problem.control_frames, state.points, strict=True)
    for (point, rays, by_lens), frames, position in each:
        gain, own = point_gain(point, rays, by_lens, position, ROBUST_SCALE)
        keys = problem.list_keys(frames)
        ends = np.cumsum([6 if key < problem.n_frames else 3 for key in keys[:-1]])
        fitted = own + covariances.of_sums([dict(zip(keys, np.split(row, ends), strict=True)) for row in gain.T])
        sigma = point.sigmas_m
        # The share of an error of the survey that shows in its residual.
        redundancy = np.eye(3) - fitted / np.outer(sigma, sigma)
        if len(frames) > 1 and np.linalg.eigvalsh(redundancy)[0] > 1e-5:
            inverse = np.linalg.inv(redundancy)
            error_m = sigma * (inverse @ ((position - point.surveyed_m) / sigma))
            errors.append(GcpError(point.name, error_m, sigma * np.sqrt(np.diag(inverse)), len(frames), sigma))
    return errors


def compare_points(
    errors: FlightErrors,
    state: AdjustmentState,
    frames: Mapping[str, CameraPose],
    cameras: Mapping[str, Camera],
    points: Sequence[GroundControlPoint],
) -> Comparison | None:
    """Surveyed points beside the places where their marks meet in a map without them; None if no marks meet."""
    index = {name: i for i, name in enumerate(frames)}
    places = ((point, intersect_marks(point, frames, cameras, REFINED_MISS_RAD)) for point in points)
    met = [(place.keep_marks(point), place) for point, place in places if place is not None]
    if not met:
        return None
    seen = [np.array([index[frame] for frame in point.frames]) for point, _ in met]
    free = [replace(point, sigma_m=np.inf, sigma_vertical_m=None) for point, _ in met]
    ours_m, gains, own = [], [], []
    each = zip(replace(errors.problem, control=free, control_frames=seen).control_rays(state), met, strict=True)
    for (loose, rays, by_lens), (point, place) in each:
        # These rays know the rolling shutter.
        ours_m.append(triangulate(loose, rays, place.position)[0])
        gains.append(point_gain(loose, rays, by_lens, ours_m[-1], np.inf)[0])
        own.append(place.covariance + np.diag(point.sigmas_m**2))
    theirs_m, names = np.array([point.surveyed_m for point, _ in met]), [point.name for point, _ in met]
    return Comparison(np.array(ours_m), theirs_m, errors.of_points(seen, gains) + block_diag(*own), names)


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

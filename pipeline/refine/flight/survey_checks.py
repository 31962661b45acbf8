"""Compares a refined flight with its control points and checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import shapely

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.poses import PoseCovariances
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.quality.checkpoints import BOTH_CAUSES, WRONG_SIGMAS, is_vegetated, label_far_checkpoints
from epitransfer.pipeline.refine.control.checkpoint_marks import describe_stray_marks, measure_checkpoints
from epitransfer.pipeline.refine.control.gcp_solver import (
    FEWEST_POINTS,
    GcpError,
    MarkedFlight,
    check_control_points,
    gcp_statistics,
    reprojection_errors_px,
    warn_of_shift,
)
from epitransfer.pipeline.refine.control.limits import ROW_WIDTH
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight

# Points that cover a quarter of a site leave its far corner half its diagonal away.
_FARTHEST_OUTSIDE = 0.3
_LAYOUT_WARNINGS = {
    "in_row": "the control points lie in a row, so the map may tilt about it; add points on both sides",
    "in_corner": "the control points cover only a corner of the map, and errors grow beyond them; add points near its "
    "far edges",
}


def check_gcps(
    points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight, where: str, blunders: Sequence[str] = ()
) -> tuple[dict[str, Any], list[str]]:
    """Statistics and warnings about the control points of a refined flight; raises an error if they do not fit."""
    logged, seen = log.priors, MarkedFlight(points, with_refined_poses(log, refined), blunders)
    errors = PoseCovariances.from_measured_poses(logged, np.zeros((0, 2), np.int64))
    unheld = MarkedFlight(points, replace(log, refined_poses=logged, pose_covariances=errors))
    before_px = reprojection_errors_px(unheld.flight, seen.frames, seen.surveyed_m, seen.pixels)
    residuals, warnings = check_control_points(seen, before_px, np.zeros(3), where, is_held=True, unheld=unheld)
    moved = np.mean([refined.frames[name].placed.centre - pose.centre for name, pose in logged.items()], axis=0)
    sigma = np.median([np.hypot(p.common.position_m, p.own.position_m) for p in logged.values()], axis=0)
    sigma = np.hypot(sigma, np.median([pose.datum_sigma_m for pose in logged.values()], axis=0))
    left_out = {
        one.name: {"error_m": one.error_m.tolist(), "sigma_m": one.sigma_m.tolist()} for one in refined.left_out
    }
    statistics, errors_m = (
        gcp_statistics(residuals),
        {e.name: e.error_m.tolist() for e in seen.position_errors(np.zeros(3))},
    )
    for point in points:
        statistics["by_point"][point.name] |= {
            "position_m": point.surveyed_m.tolist(),
            "error_m": errors_m.get(point.name),
        }
    layout = _judge_layout(seen, statistics["rejected"])
    warnings += [text for key, text in _LAYOUT_WARNINGS.items() if layout[key]]
    return statistics | layout | {"left_out": left_out}, warnings + warn_of_shift("flight", moved, sigma)


def _judge_layout(seen: MarkedFlight, rejected: Sequence[str]) -> dict[str, bool]:
    """`in_row` and `in_corner` of a `ControlFit`. The middles of the photos on the ground stand for the map."""
    places = np.array([point.surveyed_m[:2] for point in seen.points if point.name not in rejected]).reshape(-1, 2)
    if not len(places):
        return dict.fromkeys(_LAYOUT_WARNINGS, False)
    distance_m = float(np.median(np.linalg.norm(seen.surveyed_m - seen.rays.centre, axis=1)))
    middles = np.array(
        [(one.centre + distance_m * one.rotation[:, 2])[:2] for one in seen.flight.refined_poses.values()]
    )
    size_m = float(np.linalg.norm(np.ptp(middles, axis=0))) + distance_m
    outside_m = shapely.distance(shapely.MultiPoint(places).convex_hull, shapely.points(middles))
    across, along = np.sqrt(np.abs(np.linalg.eigvalsh(np.cov(places.T, bias=True))))
    return {
        "in_row": bool(across <= ROW_WIDTH * min(along, distance_m)),
        "in_corner": bool(outside_m.max() > _FARTHEST_OUTSIDE * size_m),
    }


def warn_of_few_points(count: int) -> list[str]:
    """A warning if this number of control points cannot check each other."""
    text = "too few to check each other, so a mistake shows only if the log and the photos rule it out"
    return [] if count > FEWEST_POINTS else [f"{pluralize(count, 'control point')}: {text}. Add more, or checkpoints"]


def checkpoint_errors(points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight) -> list[GcpError]:
    """The errors of a refined flight at surveyed points that it did not use."""
    return measure_checkpoints(points, with_refined_poses(log, refined))


def warn_of_checkpoints(points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight) -> list[str]:
    """Names the checkpoints that are far off or cannot be measured, and the marks that miss the others."""
    flight = with_refined_poses(log, refined)
    errors = measure_checkpoints(points, flight)
    far = [
        (error.name, float(np.linalg.norm(error.error_m)))
        for error in errors
        if np.any(np.abs(error.error_m) > WRONG_SIGMAS * error.sigma_m) and not is_vegetated(error.name)
    ]
    warnings = []
    if far:
        warnings.append(f"checkpoints that are far off count: {', '.join(label_far_checkpoints(far))}; {BOTH_CAUSES}")
    if stray := describe_stray_marks(points, flight):
        warnings.append(f"marks of checkpoints miss their other marks: {stray}. Check image and name")
    if left_out := sorted({point.name for point in points} - {error.name for error in errors}):
        warnings.append(
            f"checkpoints not measured: {', '.join(left_out)}. Mark each in two photos from different places"
        )
    return warnings


def with_refined_poses(log: Flight, refined: RefinedFlight) -> Flight:
    """The flight with the results of its adjustment."""
    placed = {name: frame.placed for name, frame in refined.frames.items()}
    return replace(log, cameras=refined.cameras, refined_poses=placed, pose_covariances=refined.errors)

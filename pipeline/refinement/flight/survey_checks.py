"""Compares a refined flight with its control points and checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pipeline.flight import Flight
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.refinement.control.gcp_solver import (
    GcpError,
    SurveyedFlight,
    check_control_points,
    describe_mistakes,
    gcp_statistics,
    reprojection_errors_px,
    warn_of_shift,
)
from pipeline.refinement.flight.refined_flight import RefinedFlight


def check_gcps(
    points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight, where: str
) -> tuple[dict[str, Any], list[str]]:
    """Statistics and warnings about the control points of a refined flight; raises an error if they do not fit."""
    logged, seen = log.priors, SurveyedFlight(points, _with_refined_poses(log, refined))
    before_px = reprojection_errors_px(replace(log, refined_poses=logged), seen.frames, seen.surveyed_m, seen.pixels)
    residuals, warnings = check_control_points(seen, before_px, np.zeros(3), where)
    moved = np.mean([refined.frames[name].placed.centre - pose.centre for name, pose in logged.items()], axis=0)
    sigma = np.median([np.hypot(p.common.position_m, p.own.position_m) for p in logged.values()], axis=0)
    sigma = np.hypot(sigma, np.median([pose.datum_sigma_m for pose in logged.values()], axis=0))
    left_out = {
        one.name: {"error_m": one.error_m.tolist(), "sigma_m": one.sigma_m.tolist()} for one in refined.left_out
    }
    return gcp_statistics(residuals) | {"left_out": left_out}, warnings + warn_of_shift("flight", moved, sigma)


def checkpoint_errors(points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight) -> list[GcpError]:
    """The errors of a refined flight at surveyed points that it did not use."""
    return SurveyedFlight(points, _with_refined_poses(log, refined)).position_errors(np.zeros(3))


def warn_of_checkpoints(points: Sequence[GroundControlPoint], log: Flight, refined: RefinedFlight) -> list[str]:
    """A warning that names the marks which `checkpoint_errors` leaves out as mistakes."""
    mistakes = describe_mistakes(SurveyedFlight(points, _with_refined_poses(log, refined)), np.zeros(3))
    text = f"marks of checkpoints that are far off do not count in the RMSE: {mistakes}"
    return [f"{text}. Check image, name and coordinates; if they are right, the map is wrong there"] if mistakes else []


def _with_refined_poses(log: Flight, refined: RefinedFlight) -> Flight:
    placed = {name: frame.placed for name, frame in refined.frames.items()}
    return replace(log, cameras=refined.cameras, refined_poses=placed, pose_covariances=refined.errors)

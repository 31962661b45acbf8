"""Measures checkpoints where their marks meet. Their surveyed coordinates have no say in which marks count."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import GcpError, MarkedFlight, describe_mistakes
from epitransfer.pipeline.refine.control.mark_intersection import REFINED_MISS_RAD, intersect_marks


def measure_checkpoints(points: Sequence[GroundControlPoint], flight: Flight) -> list[GcpError]:
    """The map minus the survey, however large that is. Only points without two rays that cross are missing."""
    at_marks = _move_to_marks(points, flight)
    moved_m = {
        point.name: there.surveyed_m - point.surveyed_m for point, there in zip(points, at_marks.points, strict=True)
    }
    errors = at_marks.position_errors(np.zeros(3), keeps_all=True)
    return [replace(error, error_m=error.error_m + moved_m[error.name]) for error in errors]


def describe_stray_marks(points: Sequence[GroundControlPoint], flight: Flight) -> str:
    """The points with a mark that misses the others, each with its worst photo; empty if all meet."""
    return describe_mistakes(_move_to_marks(points, flight), np.zeros(3))


def _move_to_marks(points: Sequence[GroundControlPoint], flight: Flight) -> MarkedFlight:
    """The points at the places where most of their marks meet, or else where all of them come nearest."""
    nearest_m = MarkedFlight(points, flight).intersect_marks()
    moved = []
    for number, point in enumerate(points):
        met = intersect_marks(point, flight.refined_poses, flight.cameras, REFINED_MISS_RAD)
        moved.append(replace(point, surveyed_m=met.position if met else nearest_m.get(number, point.surveyed_m)))
    return MarkedFlight(moved, flight)

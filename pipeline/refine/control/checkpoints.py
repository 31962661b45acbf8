"""Accuracy at surveyed points: the shift that they give the reference, and their errors as checkpoints (ASPRS)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError, MissingInformationError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.quality.checkpoints import is_vegetated
from epitransfer.pipeline.quality.remarks import ASPRS_MIN_CHECKPOINTS
from epitransfer.pipeline.refine.control.checkpoint_marks import measure_checkpoints
from epitransfer.pipeline.refine.control.gcp_solver import (
    FEWEST_POINTS,
    GcpError,
    GcpResiduals,
    MarkedFlight,
    check_control_points,
    gcp_statistics,
    warn_of_shift,
)

# Two lists may give slightly different coordinates for the same point.
_SAME_POINT_M = 1.0
# Largest uncertainty of the shift without a warning, as a share of the distance to the points.
_LOOSE_SHARE = 0.02


@dataclass(frozen=True, slots=True)
class ReferenceShift:
    """The shift of the reference, from control points or from its shape."""

    translation_m: Floats  # (3,) ENU
    covariance: Floats  # (3, 3) m^2
    control_m: Floats  # (p, 3) positions of all control points after the shift, ENU; pixels on them are not scored
    residuals: tuple[GcpResiduals, ...]
    errors: tuple[GcpError, ...]  # of the points that fit, each compared with the shift that the others give
    errors_without: tuple[GcpError, ...]  # same without a shift
    warnings: tuple[str, ...]


def fit_reference_shift(points: Sequence[GroundControlPoint], flight: Flight, where: str = "") -> ReferenceShift:
    """Estimates the constant shift from survey to poses; `where` names the list in error messages."""
    if len(points) < FEWEST_POINTS:
        raise MissingInformationError(
            "E-CONTROL-15", "too few control points", where=where,
            found=f"{len(points)} visible in photos of the flight: {', '.join(point.name for point in points)}",
            expected=f"at least {FEWEST_POINTS} points, each in at least one photo",
            hint="check the photo names in this file; if they are right, add control points "
            f"(at least {FEWEST_POINTS - len(points)} more), spread over the site",
        )  # fmt: skip
    seen = MarkedFlight(points, flight)
    shift, covariance, errors = seen.fit_shift()
    residuals, warnings = check_control_points(seen, seen.errors_px(np.zeros(3)), shift, where, FEWEST_POINTS)
    poses = np.array([np.diag(flight.pose_covariances.between(frame, frame))[3:] for frame in set(seen.frames)])
    warnings += warn_of_shift("reference", shift, np.sqrt(np.median(poses, axis=0) + np.diag(covariance)))
    loose = float(np.sqrt(np.max(np.linalg.eigvalsh(covariance))))
    distance = float(np.median(np.linalg.norm(seen.surveyed_m - seen.rays.centre, axis=1)))
    if loose > _LOOSE_SHARE * distance:
        warnings.append(
            f"the control points determine the shift of the reference only to {loose:.2f} m in one direction: use "
            "points that are farther apart, or measure them in more photos"
        )
    control_m = np.array([point.surveyed_m for point in points]) + shift
    without = tuple(measure_checkpoints(points, flight))
    return ReferenceShift(shift, covariance, control_m, tuple(residuals), tuple(errors), without, tuple(warnings))


def shift_reference(found: tuple[Floats, Floats] | None, spacing_m: float) -> ReferenceShift:
    """The shift (3,) of a map with its covariance, as that of a reference whose returns have this spacing."""
    if found is None:
        raise EmptyResultError(
            "E-SCORE-09", "no shift of the LiDAR was found", where="score.find_shift",
            expected="open ground or roofs that both the map and the LiDAR show",
            hint="check that the tiles show this site; to score without a shift: --set score.find_shift=false",
        )  # fmt: skip
    # An edge lies anywhere between two returns, and all points on it share that error.
    of_edges = np.diag([1.0, 1.0, 0.0]) * spacing_m**2 / 12.0
    return ReferenceShift(found[0], found[1] + of_edges, np.zeros((0, 3)), (), (), (), ())


def control_metrics(
    points: Sequence[GroundControlPoint], shift: ReferenceShift, used_m: Floats, sigma_m: float
) -> tuple[dict[str, Any], dict[str, Any] | None]:
    """`control_points` and `checkpoints` of metrics.json, and `checkpoints` without the shift.

    Points at the positions `used_m` (n, 3), which refine has used, are no checkpoints.
    """
    independent = {point.name for point in independent_points(points, used_m)}
    with_shift, without = (
        [error for error in errors if error.name in independent] for errors in (shift.errors, shift.errors_without)
    )
    metrics = gcp_statistics(shift.residuals)
    metrics |= {"translation_m": shift.translation_m.tolist(), "sigma_m": np.sqrt(np.diag(shift.covariance)).tolist()}
    for point in points:
        # For the map.
        metrics["by_point"][point.name]["position_m"] = point.surveyed_m.tolist()
    checkpoints = checkpoint_metrics(with_shift, sigma_m, independent=False)
    return {"control_points": metrics, "checkpoints": checkpoints}, checkpoint_metrics(without, sigma_m)


def independent_points(marks: Sequence[GroundControlPoint], used_m: Floats) -> list[GroundControlPoint]:
    """The points that refine did not use, told by position, since two lists may name the same point differently."""
    return [mark for mark in marks if not np.any(np.linalg.norm(used_m - mark.surveyed_m, axis=1) < _SAME_POINT_M)]


def checkpoint_metrics(found: Sequence[GcpError], sigma_m: float, *, independent: bool = True) -> dict[str, Any] | None:
    """The object `checkpoints` of metrics.json; None without checkpoints.

    The points are not `independent` if they determined the shift of the reference; each is then compared with the shift
    of the others. The RMSE includes the survey error, as the ASPRS standard requires. Vegetated points are listed,
    but count only if there are no others.
    """
    if not found:
        return None
    survey = np.array([np.full(3, sigma_m) if one.survey_sigma_m is None else one.survey_sigma_m for one in found])
    counted = [row for row, one in enumerate(found) if not is_vegetated(one.name)] or list(range(len(found)))
    error = np.array([one.error_m for one in found])[counted]
    x, y, z = np.mean(error**2 + survey[counted] ** 2, axis=0)
    rmse_h, rmse_v, rmse_3d = (float(np.sqrt(square)) for square in (x + y, z, x + y + z))
    statement = (
        f"RMSE_H {rmse_h:.3f} m, RMSE_V {rmse_v:.3f} m, RMSE_3D {rmse_3d:.3f} m at "
        f"{pluralize(len(counted), 'checkpoint')}, including the survey error, computed as in the ASPRS Positional "
        "Accuracy Standards, Edition 2."
    )
    if not independent:
        statement += (
            " The same points determined the shift of the reference. Each point is compared using the shift of the "
            "others (leave-one-out). They are not independent checkpoints, so this is no statement of compliance."
        )
    elif len(counted) < ASPRS_MIN_CHECKPOINTS:
        statement += (
            f" The standard requires at least {ASPRS_MIN_CHECKPOINTS} checkpoints; "
            f"{ASPRS_MIN_CHECKPOINTS - len(counted)} are missing, so this is no statement of compliance."
        )
    else:
        statement += " No accuracy class or kind of ground cover is tested, so this is no statement of compliance."
    return {
        "n": len(counted),
        "rmse_h_m": rmse_h,
        "rmse_v_m": rmse_v,
        "rmse_3d_m": rmse_3d,
        "mean_m": np.mean(error, axis=0).tolist(),
        "independent": independent,
        "statement": statement,
        "points": [
            {
                "name": one.name,
                "error_m": one.error_m.tolist(),
                "sigma_m": one.sigma_m.tolist(),
                "survey_sigma_m": of_survey.tolist(),
                "rays": one.rays,
                "listed": one.listed and one.listed.to_json(),
            }
            for one, of_survey in zip(found, survey, strict=True)
        ],
    }

"""Fits a model to control points by a similarity, and finds the mistakes that would place it wrongly."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.core.progress import format_length
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import FEWEST_POINTS, rearrange_pixels
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, ROW_WIDTH
from epitransfer.pipeline.refine.control.mark_intersection import FIRST_MISS_RAD, MarkIntersection, intersect_marks

# Of the spread of the points: a smaller error is no mistake, and a larger usual one means that they are other points.
_LEAST_MISTAKE, _MOST_MISFIT = 0.1, 0.25
# Triples among this number of points are tried as a start.
_MOST_TRIED = 14
# Cameras and ground may take a wall for the ground, but never the sky: the cosine of the largest plausible turn.
_UPSIDE_DOWN = -0.5
# A row of points that is steeper does not show the heading: the sine of its slope.
_STEEPEST = 0.9
_MIRROR = np.array([-1.0, 1.0, 1.0])


class TooFewPointsError(MissingInformationError):
    """The control points do not determine a similarity."""


def too_few_points_error(where: str, found: str) -> TooFewPointsError:
    """The error for a list that cannot place a model."""
    return TooFewPointsError(
        "E-CONTROL-21", "too few control points to place photos without positions", where=where, found=found,
        expected=f"at least 2, better {FEWEST_POINTS + 2}, spread over the site; checkpoints (CHK-) place nothing",
        hint="mark more points, or take CHK- off some names; for a map without a place: "
        "--set refine.control_points=none",
    )  # fmt: skip


@dataclass(frozen=True, slots=True)
class ControlPlacement:
    """Where control points put a model."""

    survey_from_model: Similarity
    points: int  # Those that fit
    noise_m: Floats  # (2,) sigma of their errors: horizontal and vertical
    misfit: float  # Their horizontal noise over their spread
    in_row: bool  # Whether the model keeps its own tilt about their line


def fit_survey(points: Sequence[GroundControlPoint], poses: Mapping[str, FirstPose], where: str) -> ControlPlacement:
    """Fits a levelled model to the `surveyed_m` of points; raises an error if they are too few or do not fit."""
    met = _intersect(points, poses)
    _check_marks(points, poses, met, where)
    ours = np.array([one.position for one in met.values()])
    theirs = np.array([points[i].surveyed_m for i in met])
    distance = float(np.median([one.distance for one in met.values()]))
    found = _fit_points(ours, theirs, distance)
    if _is_mirror_image(found, _fit_points(ours, theirs * _MIRROR, distance)):
        raise InputError(
            "E-CONTROL-22", "the control points are a mirror image of those in the photos", where=where,
            expected="x east (or longitude), y north (or latitude), z up, and pixel rows that count from the top",
            hint="swap the columns x and y; if they are right, check the names of the points and their pixel rows",
        )  # fmt: skip
    is_flipped = found.survey_from_model.rotation[2, 2] < _UPSIDE_DOWN
    if (
        is_flipped
        or not np.linalg.norm(found.noise_m) <= _MOST_MISFIT * _spread(theirs)
        or not np.ptp(ours, axis=0).any()
    ):
        raise InputError(
            "E-CONTROL-14", "the control points do not fit the photos", where=where,
            found="they would turn the map upside down" if is_flipped
            else f"turned, shifted and scaled, they are still {format_length(np.hypot(*found.noise_m))} off",
            expected="the same pattern of points as in the photos",
            hint="check the names and coordinates of the points, and the order of x and y",
        )  # fmt: skip
    if found.in_row and abs(_main_axes(theirs)[1][0, 2]) > _STEEPEST:
        raise too_few_points_error(where, "points that lie above each other")
    return found


def _is_mirror_image(found: ControlPlacement, mirrored: ControlPlacement) -> bool:
    """Whether the points fit better when one of their axes is reversed."""
    if not (mirrored.misfit <= _MOST_MISFIT and mirrored.points >= found.points):
        return False
    if found.in_row:
        # A row is its own mirror image, and the points beside it then pass for mistakes.
        is_upright = mirrored.survey_from_model.rotation[2, 2] > -_UPSIDE_DOWN
        return bool(is_upright and not mirrored.in_row and mirrored.points > found.points)
    # Points on flat ground also fit as their mirror image, if the model hangs below them.
    is_flipped = found.survey_from_model.rotation[2, 2] < _UPSIDE_DOWN
    is_better = MISTAKE_SIGMAS * mirrored.noise_m.max() < found.noise_m.max() and found.misfit > FIRST_MISS_RAD
    return bool(is_flipped or is_better)


def _intersect(points: Sequence[GroundControlPoint], poses: Mapping[str, FirstPose]) -> dict[int, MarkIntersection]:
    cameras = {name: pose.camera for name, pose in poses.items()}
    met = (intersect_marks(point, poses, cameras, FIRST_MISS_RAD) for point in points)
    return {i: one for i, one in enumerate(met) if one}


def _check_marks(
    points: Sequence[GroundControlPoint],
    poses: Mapping[str, FirstPose],
    met: Mapping[int, MarkIntersection],
    where: str,
) -> None:
    """Raises an error if most marks do not meet, or those of too few points."""

    def count(found: Mapping[int, MarkIntersection]) -> int:
        return sum(int(one.used.sum()) for one in found.values())

    marks = sum(len(point.frames) for point in points if len(point.frames) > 1)
    if 2 * count(met) < marks:
        cameras = {name: pose.camera for name, pose in poses.items()}
        usual = (text for text, some in rearrange_pixels(points, cameras) if 2 * count(_intersect(some, poses)) > marks)
        raise InputError(
            "E-CONTROL-14", "the control points do not fit the photos", where=where,
            found=f"only {count(met)} of {marks} marks meet another mark of their point",
            expected="marks of the same place in each photo, from different directions",
            hint=next(usual, "check photo, column and row of the marks, and that they belong to these photos"),
        )  # fmt: skip
    if len(met) < 2:
        raise too_few_points_error(where, f"{len(met)} whose marks meet in at least two photos, without checkpoints")


def _fit_points(ours: Floats, theirs: Floats, distance: float) -> ControlPlacement:
    """The similarity of most points (n, 3); `distance` is that of the cameras, in the unit of the model."""

    def errors_m(rows: Ints | Bools) -> Floats:
        return np.linalg.norm(_fit_similarity(ours[rows], theirs[rows]).points(ours) - theirs, axis=1)

    used = np.ones(len(ours), np.bool_)
    if len(ours) > FEWEST_POINTS:
        tried = np.unique(np.linspace(0, len(ours) - 1, _MOST_TRIED).astype(np.int64))
        starts = (errors_m(np.array(rows)) for rows in combinations(tried, FEWEST_POINTS))
        off_m = min(starts, key=lambda some: np.sort(some)[len(ours) // 2])
        for _ in range(2):
            usual_m = np.sort(off_m)[len(ours) // 2]
            used = off_m <= max(MISTAKE_SIGMAS * usual_m, _LEAST_MISTAKE * _spread(theirs[off_m <= usual_m]))
            off_m = errors_m(used)
    ours, theirs, count = ours[used], theirs[used], int(used.sum())
    found = _fit_similarity(ours, theirs)
    (along_m, across_m, _), axes = _main_axes(theirs)
    in_row = bool(across_m <= ROW_WIDTH * min(along_m, found.scale * distance))
    east, north, up = np.sum((found.points(ours) - theirs) ** 2, axis=0)
    level_m2 = (east + north) / max(2 * count - 4, 1)
    # Three points fit any heights, so these count as being as wrong as the level positions once.
    noise_m = np.sqrt([level_m2, (up + level_m2) / max(count - 2, 1)])
    if in_row:
        up = found.rotation[:, 2]
        angle = np.arctan2(np.cross(axes[0], up)[2], up[2] - axes[0, 2] * (axes[0] @ up))
        rotation = rotation_from_vector(angle * axes[0]) @ found.rotation
        found = replace(
            found, rotation=rotation, shift=theirs.mean(axis=0) - found.scale * rotation @ ours.mean(axis=0)
        )
    return ControlPlacement(found, count, noise_m, float(noise_m[0] / _spread(theirs)), in_row)


def _fit_similarity(ours: Floats, theirs: Floats) -> Similarity:
    one, other = ours - ours.mean(axis=0), theirs - theirs.mean(axis=0)
    rotation = best_rotation(one, other)
    scale = float(np.sum(one @ rotation.T * other) / max(np.sum(one**2), 1e-24))
    return Similarity(scale, rotation, theirs.mean(axis=0) - scale * rotation @ ours.mean(axis=0))


def _main_axes(points: Floats) -> tuple[Floats, Floats]:
    """The spread (3,) of points along their main axes, the largest first, and these axes as rows (3, 3)."""
    values, vectors = np.linalg.eigh(np.cov(points.T, bias=True))
    return np.sqrt(np.abs(values[::-1])), vectors.T[::-1]


def _spread(points: Floats) -> float:
    return max(float(np.linalg.norm(points.std(axis=0))), 1e-12)

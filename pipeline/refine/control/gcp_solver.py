"""The solver for ground control points: triangulates them, and finds the mistakes in their list.

`refine` uses it to constrain the poses, `score` to shift its reference.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import ListedPoint
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.control_points import FARTHEST_POINT_M, GroundControlPoint
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Comparison, find_contradictions
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS
from epitransfer.pipeline.refine.sparse_cholesky import ReducedCameraSystem

SIGMA_PX = 1.0
"""One sigma of a measured pixel, by hand or by a detector."""
FEWEST_POINTS = 3
"""The number of points that hold a flight, or one photo."""
_STEPS = 4  # of each least squares
_DONE_SIGMAS = 1e-3  # a smaller step ends a triangulation
_MEDIAN_LENGTH = 0.83  # of an error on two independent axes, in units of its root mean square
LEAST_PARALLAX_RAD = np.radians(1.0)
"""Rays with a smaller angle between them give no position."""
_USUAL_PX = 20.0  # a median error of the marks up to this size is always accepted


@dataclass(frozen=True, slots=True)
class PixelRays:
    """Measured pixels as rays of cameras with known poses, one row each."""

    xy: Floats  # (m, 2) on the image plane
    pixel_by_xy: Floats  # (m, 2, 2) derivative of the pixels by xy, in sigmas of a measured pixel
    rotation: Floats  # (m, 3, 3) enu_from_cam
    centre: Floats  # (m, 3) ENU, m
    # With a rolling shutter, the row of a pixel has its own pose. Its derivatives, if these are unknowns:
    centre_by_lens: Floats | None = None  # (m, 3, u) by the lens parameters, of which one is the readout time
    xy_by_turn: Floats | None = None  # (m, 2, 3) by the turn of the camera during the readout

    @staticmethod
    def of(xy: Floats, cameras: Sequence[Camera], poses: Sequence[CameraPose]) -> PixelRays:
        """The rays xy (m, 2) of m cameras."""
        slopes = np.empty((len(xy), 2, 2))
        for camera in set(cameras):
            rows = [other == camera for other in cameras]
            slopes[rows] = camera.pixel_jacobian(xy[rows])
        rotation, centre = np.array([pose.rotation for pose in poses]), np.array([pose.centre for pose in poses])
        return PixelRays(xy, slopes / SIGMA_PX, rotation, centre)

    def linearise(self, point_m: Floats, scale: float = np.inf) -> tuple[Floats, Floats, Floats, Floats]:
        """Projected minus measured pixels of a point (3,) or one per row (m, 3), in sigmas of a measured pixel.

        Returns them (m, 2), their derivatives by pose (m, 2, 6) and point (m, 2, 3), and their weights (m,), which fall
        beyond `scale` sigmas.
        """
        into_cam = np.swapaxes(self.rotation, 1, 2)
        away = point_m - self.centre
        y = np.einsum("mij,mj->mi", into_cam, away)
        # Ignore points behind the camera: mirrored, they could seem to fit.
        front = y[:, 2] > 0.0
        z = np.where(front, y[:, 2], 1.0)
        x = y[:, :2] / z[:, None]
        residual = np.einsum("mij,mj->mi", self.pixel_by_xy, x - self.xy)
        change = np.concatenate([into_cam @ skew(away), -into_cam, into_cam], axis=2)
        slope = self.pixel_by_xy @ ((change[:, :2] - x[:, :, None] * change[:, 2:]) / z[:, None, None])
        return residual, slope[:, :, :6], slope[:, :, 6:], front / (1.0 + np.sum(residual**2, axis=1) / scale**2)

    def take(self, rows: Ints) -> PixelRays:
        """Some of the rows."""
        columns = (getattr(self, column.name) for column in fields(self))
        return PixelRays(*(column if column is None else column[rows] for column in columns))  # type: ignore[arg-type]


def meet_lines(directions: Floats, starts: Floats) -> Floats:
    """(3,) the point nearest to lines with unit directions (m, 3) through points (m, 3)."""
    across = np.eye(3) - directions[:, :, None] * directions[:, None, :]
    return np.asarray(np.linalg.lstsq(across.sum(axis=0), np.einsum("mij,mj->i", across, starts))[0])


def triangulate(
    point: GroundControlPoint,
    rays: PixelRays,
    start_m: Floats,
    scale: float = np.inf,
    pose_covariance: Floats | None = None,
) -> tuple[Floats, Floats]:
    """Estimates the position (3,) of a point from its survey and pixels, and the covariance (3, 3) of its error.

    Without `pose_covariance` (6 m, 6 m) the poses are exact.
    """
    position, covariance = start_m, np.eye(3)
    for _ in range(_STEPS):
        residual, by_pose, by_point, weight = rays.linearise(position, scale)
        weighted = by_point * weight[:, None, None]
        if pose_covariance is not None:
            poses = _block_diagonal(by_pose).reshape(2 * len(weight), -1)
            weighted = _decorrelate(weighted, weight, poses @ pose_covariance @ poses.T)
        information, gradient = _normal_equations(point, position, residual, by_point, weighted)
        covariance = np.asarray(np.linalg.inv(information))
        position = position - covariance @ gradient
        if gradient @ covariance @ gradient < _DONE_SIGMAS**2:
            break
    return position, covariance


def _decorrelate(weighted: Floats, weight: Floats, covariance: Floats) -> Floats:
    """Weighted derivatives (m, 2, u) if errors of the poses move the pixels too, with a covariance (2 m, 2 m)."""
    noise = np.eye(len(covariance)) + np.repeat(weight, 2)[:, None] * covariance
    return np.asarray(np.linalg.solve(noise, weighted.reshape(len(noise), -1))).reshape(weighted.shape)


def _block_diagonal(by_pose: Floats) -> Floats:
    """(m, 2, k m) derivatives by the k unknowns of all m frames, from those (m, 2, k) by the frame of each row."""
    m, _, k = by_pose.shape
    out = np.zeros((m, 2, m, k))
    out[np.arange(m), :, np.arange(m)] = by_pose
    return out.reshape(m, 2, k * m)


def _stack_derivatives(rays: PixelRays, by_pose: Floats, by_lens: Floats) -> Floats:
    """(m, 2, s) of the residuals: by the m poses, by their turns if `rays` has these, and by the lens parameters."""
    blocks = [_block_diagonal(by_pose)]
    if rays.xy_by_turn is not None:
        blocks.append(_block_diagonal(-rays.pixel_by_xy @ rays.xy_by_turn))
    of_lens = -rays.pixel_by_xy @ by_lens
    if rays.centre_by_lens is not None:
        of_lens += by_pose[:, :, 3:] @ rays.centre_by_lens
    return np.concatenate([*blocks, of_lens], axis=2)


def _normal_equations(
    point: GroundControlPoint, position: Floats, residual: Floats, by_point: Floats, weighted: Floats
) -> tuple[Floats, Floats]:
    """Information (3, 3) and gradient (3,) of a position, from survey and pixels."""
    surveyed = 1.0 / point.sigmas_m**2
    information = surveyed * np.eye(3) + np.einsum("mki,mkj->ij", weighted, by_point)
    return information, surveyed * (position - point.surveyed_m) + np.einsum("mki,mk->i", weighted, residual)


def eliminate_point(
    point: GroundControlPoint, rays: PixelRays, by_lens: Floats, position: Floats, scale: float
) -> ReducedCameraSystem:
    """Eliminates a point, which leaves a system in the poses of its m frames, their turns, and the lens parameters.

    `by_lens` (m, 2, u) is the derivative of `rays.xy`.
    """
    residual, by_pose, by_point, weight = rays.linearise(position, scale)
    jacobian = _stack_derivatives(rays, by_pose, by_lens)
    rows = (jacobian * weight[:, None, None]).reshape(2 * len(residual), -1)
    of_point, gradient = _normal_equations(point, position, residual, by_point, by_point * weight[:, None, None])
    cross = rows.T @ by_point.reshape(-1, 3)
    gain = np.linalg.solve(of_point, cross.T).T
    information = rows.T @ jacobian.reshape(len(rows), -1) - gain @ cross.T
    return ReducedCameraSystem(information, rows.T @ residual.ravel() - gain @ gradient)


def point_gain(
    point: GroundControlPoint, rays: PixelRays, by_lens: Floats, position: Floats, scale: float
) -> tuple[Floats, Floats]:
    """Derivatives (s, 3) of a point by the unknowns of `eliminate_point`; its covariance if these are exact."""
    residual, by_pose, by_point, weight = rays.linearise(position, scale)
    weighted = by_point * weight[:, None, None]
    covariance = np.linalg.inv(_normal_equations(point, position, residual, by_point, weighted)[0])
    jacobian = _stack_derivatives(rays, by_pose, by_lens)
    return -np.einsum("mku,mki->ui", jacobian, weighted) @ covariance, np.asarray(covariance)


def mark_derivatives(
    point: GroundControlPoint, rays: PixelRays, by_lens: Floats, position: Floats, scale: float
) -> tuple[Floats, Floats, Floats]:
    """Residuals (m, 2) of the marks, and their weighted derivatives (2 m, s) as the point follows the poses.

    Also returns the shares (m, 2) of their errors that the point takes up if the poses are exact.
    """
    residual, by_pose, by_point, weight = rays.linearise(position, scale)
    gain, own = point_gain(point, rays, by_lens, position, scale)
    rows = _stack_derivatives(rays, by_pose, by_lens) + by_point @ gain.T
    taken = weight[:, None] * np.sum(by_point @ own * by_point, axis=2)
    return residual, (rows * np.sqrt(weight)[:, None, None]).reshape(residual.size, -1), taken


@dataclass(frozen=True, slots=True)
class GcpResiduals:
    """Distances between a projected control point and its pixels."""

    name: str
    before_px: Floats  # (m,) infinite if the camera does not see the point
    after_px: Floats  # (m,) after the shift or the refinement
    wrong: Bools  # (m,) whether it is a mistake in the list, which is not used


@dataclass(frozen=True, slots=True)
class GcpError:
    """The error of a control point."""

    name: str
    error_m: Floats  # (3,) measured minus surveyed position, ENU
    sigma_m: Floats  # (3,) predicted sigma of this error, from pixels, poses and survey
    rays: int  # number of photos that see the point
    survey_sigma_m: Floats | None = None  # (3,) the part of the sigma that comes from the survey
    listed: ListedPoint | None = None


class MarkedFlight:
    """Control points in the photos of a flight with refined poses. Arrays have one row per pixel."""

    def __init__(self, points: Sequence[GroundControlPoint], flight: Flight, blunders: Sequence[str] = ()) -> None:
        self.points, self.flight = points, flight
        self.frames = [frame for point in points for frame in point.frames]
        self.pixels = np.concatenate([point.pixels for point in points])
        self.point = np.repeat(np.arange(len(points)), [len(point.frames) for point in points])
        self.is_blunder = np.array([point.name in blunders for point in points])[self.point]
        self.surveyed_m = np.array([point.surveyed_m for point in points])[self.point]
        self.sigma_m = np.array([point.sigma_m for point in points])
        self._sigmas_m = np.array([point.sigmas_m for point in points])
        cameras = [flight.cameras[frame] for frame in self.frames]
        rays = np.array([camera.rays(pixel) for camera, pixel in zip(cameras, self.pixels, strict=True)])
        self.rays = PixelRays.of(rays[:, :2], cameras, [flight.refined_poses[frame] for frame in self.frames])
        directions = np.einsum("mij,mj->mi", self.rays.rotation, rays)
        self._directions = directions / np.linalg.norm(directions, axis=1, keepdims=True)
        names, of_frame = np.unique(self.frames, return_inverse=True)
        self._rows_by_frame = [np.flatnonzero(of_frame == k) for k in range(len(names))]
        self._own = _own_covariances(flight.pose_covariances, names.tolist())[of_frame]

    def errors_px(self, shift_m: Floats) -> Floats:
        """(m,) reprojection errors with the survey shifted by (3,) ENU, m."""
        return reprojection_errors_px(self.flight, self.frames, self.surveyed_m + shift_m, self.pixels)

    def expected_px(self, shift_m: Floats, *, with_poses: bool = True) -> Floats:
        """(m,) root mean square of these distances, from the errors of pixels, poses and survey."""
        _, by_pose, by_point, _ = self.rays.linearise(self.surveyed_m + shift_m)
        square = 2.0 + np.sum((by_point * self._sigmas_m[self.point, None]) ** 2, axis=(1, 2))
        return SIGMA_PX * np.sqrt(square + with_poses * np.einsum("mki,mij,mkj->m", by_pose, self._own, by_pose))

    def find_mistakes(self, shift_m: Floats) -> Bools:
        """(m,) which pixels do not fit, because they, their photo or the coordinates of their point are wrong."""
        off = self.errors_px(shift_m) / self.expected_px(shift_m)
        usual = max(1.0, float(np.median(off[~self.is_blunder])) / _MEDIAN_LENGTH)
        return self.is_blunder | ~np.isfinite(off) | (off > MISTAKE_SIGMAS * usual)

    def fit_shift(self) -> tuple[Floats, Floats, list[GcpError]]:
        """The shift (3,) that brings the survey to the poses, ENU m, and its covariance (3, 3), without mistakes.

        Also returns the error of each point that fits, compared with the shift that the others give.
        """
        everything = np.ones(len(self.frames), np.bool_)
        # A mistake could spoil the mean, so start with the shift of the point that suits most of the others.
        groups = [everything, *(self.point == i for i in range(len(self.points)))]
        shift = min((self._nearest_to_rays(rows) for rows in groups), key=self._median_residual)
        for _ in range(_STEPS):
            shift = shift - self._step(shift, everything, OUTLIER_SIGMAS)[0][-1]
        right = ~self.find_mistakes(shift)
        for _ in range(_STEPS):
            steps, covariance = self._step(shift, right)
            shift = shift - steps[-1]
        errors = []
        for i, (point, step) in enumerate(zip(self.points, steps[:-1], strict=True)):
            rows = np.flatnonzero(right & (self.point == i))
            if self._can_triangulate(rows):
                # Without its survey, a point would have this covariance and error.
                surveyed = np.eye(3) / point.sigmas_m**2
                both = covariance[3 * i : 3 * i + 3, 3 * i : 3 * i + 3]
                part = np.asarray(np.linalg.inv(np.linalg.inv(both) - surveyed))
                errors.append(_gcp_error(point, -step - part @ surveyed @ step, part, len(rows)))
        return shift, covariance[-3:, -3:], errors

    def _median_residual(self, shift_m: Floats) -> float:
        residual, _, _, front = self.rays.linearise(self.surveyed_m + shift_m)
        return float(np.median(np.where(front > 0.0, np.linalg.norm(residual, axis=1), np.inf)))

    def _nearest_to_rays(self, rows: Bools) -> Floats:
        return meet_lines(self._directions[rows], self.rays.centre[rows] - self.surveyed_m[rows])

    def _step(self, shift_m: Floats, used: Bools, scale: float = np.inf) -> tuple[Floats, Floats]:
        """One step of the least squares for the errors of the p surveyed positions and the shift.

        Returns the step (p + 1, 3) and the covariance (3 p + 3, 3 p + 3). Each photo's pose has an own error, which
        moves all pixels in it.
        """
        residual, by_pose, by_point, weight = self.rays.linearise(self.surveyed_m + shift_m, scale)
        m, n, weight = len(residual), 3 * len(self.points), weight * used
        by_all = np.zeros((m, 2, n + 3))
        by_all[:, :, n:] = by_point
        for axis in range(3):
            by_all[np.arange(m), :, 3 * self.point + axis] = by_point[:, :, axis]
        weighted = by_all * weight[:, None, None]
        for rows in self._rows_by_frame:
            pose = by_pose[rows].reshape(-1, 6)
            weighted[rows] = _decorrelate(weighted[rows], weight[rows], pose @ self._own[rows[0]] @ pose.T)
        # The shift is not known at all.
        sigma = np.append(self._sigmas_m, np.full(3, FARTHEST_POINT_M))
        covariance = np.linalg.inv(np.diag(sigma**-2) + np.einsum("mku,mkv->uv", weighted, by_all, optimize=True))
        return (covariance @ np.einsum("mku,mk->u", weighted, residual)).reshape(-1, 3), covariance

    def position_errors(self, shift_m: Floats, *, keeps_all: bool = False) -> list[GcpError]:
        """The errors of the points without the shift (3,), which only shows which pixels are mistakes.

        With `keeps_all`, a point whose other marks give no place is measured with its mistakes.
        """
        errors, right = [], ~self.find_mistakes(shift_m)
        for i, point in enumerate(self.points):
            rows = np.flatnonzero(right & (self.point == i))
            if keeps_all and not self._can_triangulate(rows):
                rows = np.flatnonzero(self.point == i)
            if self._can_triangulate(rows):
                covariance = _joint_covariance(self.flight.pose_covariances, [self.frames[row] for row in rows])
                start, free = point.surveyed_m + shift_m, replace(point, sigma_m=np.inf, sigma_vertical_m=None)
                # The marks of another object may have rays that part.
                with suppress(np.linalg.LinAlgError):
                    position, covariance = triangulate(free, self.rays.take(rows), start, pose_covariance=covariance)
                    errors.append(_gcp_error(point, position - point.surveyed_m, covariance, len(rows)))
        return errors

    def intersect_marks(self) -> dict[int, Floats]:
        """Where the rays of each point meet, by its index; ENU m. Points whose rays do not meet are missing."""
        rows = {i: self.point == i for i in range(len(self.points))}
        met = {i: some for i, some in rows.items() if self._can_triangulate(np.flatnonzero(some))}
        return {i: self.points[i].surveyed_m + self._nearest_to_rays(some) for i, some in met.items()}

    @property
    def determines_shift(self) -> bool:
        """Whether the rays have different directions, so that they fix a shift along them too."""
        return self._can_triangulate(np.arange(len(self.frames)))

    def _can_triangulate(self, rows: Ints) -> bool:
        """Whether the ray of any row has another direction than that of the first."""
        sine = np.linalg.norm(np.cross(self._directions[rows], self._directions[rows[:1]]), axis=1)
        return bool(np.max(sine, initial=0.0) > np.sin(LEAST_PARALLAX_RAD))


def reprojection_errors_px(flight: Flight, frames: Sequence[str], places_m: Floats, pixels: Floats) -> Floats:
    """(m,) distances between projected places (m, 3), ENU, and pixels; infinite if a camera does not see the place."""
    out = np.empty(len(frames))
    for row, (frame, place) in enumerate(zip(frames, places_m, strict=True)):
        pose, camera = flight.refined_poses[frame], flight.cameras[frame]
        away = np.linalg.norm(camera.project((place - pose.centre) @ pose.rotation) - pixels[row])
        # Points beside the camera project to any distance.
        out[row] = away if away < camera.width + camera.height else np.inf
    return out


def check_control_points(
    seen: MarkedFlight,
    before_px: Floats,
    shift_m: Floats,
    where: str,
    fewest: int = 0,
    *,
    is_held: bool = False,
    unheld: MarkedFlight | None = None,
) -> tuple[list[GcpResiduals], list[str]]:
    """The errors at each point, and a warning about mistakes; raises an error if most pixels do not fit.

    `before_px` (m,) has the errors before the shift or refinement. At least `fewest` points must fit. If they hold
    the flight, the sigmas of its poses excuse nothing: wrong points make them large. They also twist the flight,
    so the usual mistakes are tried on `unheld`, the flight as logged.
    """
    after, wrong = seen.errors_px(shift_m), seen.find_mistakes(shift_m)
    rows = [np.flatnonzero(seen.point == i) for i in range(len(seen.points))]
    found = [
        GcpResiduals(point.name, before_px[of], after[of], wrong[of])
        for point, of in zip(seen.points, rows, strict=True)
    ]

    def limit_px(one: MarkedFlight, *, with_poses: bool = True) -> float:
        return max(_USUAL_PX, OUTLIER_SIGMAS * float(np.median(one.expected_px(shift_m, with_poses=with_poses))))

    allowed = limit_px(seen, with_poses=not is_held)
    usual = float(np.median(after[~seen.is_blunder]))
    fitting = sum(not one.wrong.all() for one in found)
    if usual > allowed or 3 * np.sum(wrong & ~seen.is_blunder) > len(wrong) or fitting < fewest:
        worst = sorted(range(len(found)), key=lambda i: -float(np.median(found[i].after_px)))[:FEWEST_POINTS]
        raise InputError(
            "E-CONTROL-14", "the control points do not fit the photos", where=where,
            found=f"points {_format_px(usual)} (median); worst: "
            + "; ".join(_describe(seen, i, after, shift_m) for i in worst),
            expected=f"a median error below {allowed:.0f} px, and at most a third of the rows wrong"
            + (f", with at least {fewest} correct points" if fewest else ""),
            hint=_find_usual_mistake(seen, limit_px(seen))
            or (unheld and _find_usual_mistake(unheld, limit_px(unheld)))
            or "check photo, column, row and coordinates of these points, then the CRS and height datum; if the "
            "coordinates come from a map, increase control_sigma_m (their error in metres)",
        )  # fmt: skip
    mistakes = describe_mistakes(seen, shift_m)
    text = f"{pluralize(int(np.sum(wrong)), 'row')} of the control points not used, because they do not fit the others"
    return found, [f"{text}: {mistakes}. Check image, name and coordinates"] if mistakes else []


def describe_mistakes(seen: MarkedFlight, shift_m: Floats) -> str:
    """The points with a mark that does not fit, each with its worst photo; empty if all fit."""
    errors_px, wrong = seen.errors_px(shift_m), np.unique(seen.point[seen.find_mistakes(shift_m)])
    return "; ".join(_describe(seen, number, errors_px, shift_m) for number in wrong.tolist())


def _describe(seen: MarkedFlight, number: int, errors_px: Floats, shift_m: Floats) -> str:
    """A point with its largest error, and another point that fits its pixels."""
    point, errors_px = seen.points[number], errors_px[seen.point == number]
    text = f"{point.name} ({_format_px(float(np.max(errors_px)))} in {point.frames[int(np.argmax(errors_px))]}"
    for other in seen.points:
        places = np.tile(other.surveyed_m + shift_m, (len(point.frames), 1))
        left = np.median(reprojection_errors_px(seen.flight, point.frames, places, point.pixels))
        if left <= _USUAL_PX < np.median(errors_px):
            return f"{text}; its pixels fit {other.name})"
    return f"{text})"


def rearrange_pixels(
    points: Sequence[GroundControlPoint], cameras: Mapping[str, Camera]
) -> Iterator[tuple[str, list[GroundControlPoint]]]:
    """The hint for each common mistake in the pixels of a list, and the points without that mistake."""

    def rearranged(point: GroundControlPoint, swapped: bool) -> GroundControlPoint:
        u, v = point.pixels.T
        height = np.array([cameras[frame].height for frame in point.frames])
        return replace(point, pixels=np.column_stack([v, u] if swapped else [u, height - 1 - v]))

    for swapped, text in (
        (True, "column and row are swapped; write the column first"),
        (False, "the list counts rows from the bottom; count them from the top"),
    ):
        yield text, [rearranged(point, swapped) for point in points]


def _find_usual_mistake(seen: MarkedFlight, allowed_px: float) -> str:
    """The common mistake that explains the errors; "" if there is none."""
    for text, points in rearrange_pixels(seen.points, seen.flight.cameras):
        other = MarkedFlight(points, seen.flight)
        # Pixels outside the photo may have no ray.
        if np.isfinite(other.rays.xy).all() and np.median(other.errors_px(other.fit_shift()[0])) <= allowed_px:
            return text
    return ""


def warn_of_shift(what: str, shift_m: Floats, sigma_m: Floats) -> list[str]:
    """A warning if the control points shift something by more than the sigmas (3,) allow."""
    if not find_contradictions(Comparison.of_shift(shift_m, sigma_m), SAME_DATUMS):
        return []
    moved = ", ".join(f"{m:+.2f} m {axis}" for m, axis in zip(shift_m, ("east", "north", "up"), strict=True))
    sigmas = ", ".join(f"{m:.2f}" for m in sigma_m)
    text = f"the control points shift the {what} by {moved}, more than {MISTAKE_SIGMAS:g} sigmas ({sigmas} m)"
    return [f"{text}. Check the CRS and height datum of flight and control points"]


def gcp_statistics(found: Sequence[GcpResiduals]) -> dict[str, Any]:
    """Reprojection errors of the control points, in total without mistakes."""

    def rms(values: Floats) -> float | None:
        seen = values[np.isfinite(values)]
        return round(float(np.sqrt(np.mean(seen**2))), 3) if len(seen) else None

    def residuals(before_px: Floats, after_px: Floats) -> dict[str, Any]:
        return {"observations": len(after_px), "rms_before_px": rms(before_px), "rms_after_px": rms(after_px)}

    before, after = (
        np.concatenate([getattr(one, name)[~one.wrong] for one in found]) for name in ("before_px", "after_px")
    )
    return {
        "points": sum(not one.wrong.all() for one in found),
        "observations_out_of_sight": int(np.sum(~np.isfinite(before))),
        **residuals(before, after),
        "rejected": [one.name for one in found if 2 * np.sum(one.wrong) >= len(one.wrong)],
        "by_point": {one.name: residuals(one.before_px, one.after_px) for one in found},
    }


def _format_px(off_px: float) -> str:
    return f"{off_px:.0f} px off" if np.isfinite(off_px) else "not visible"


def _gcp_error(point: GroundControlPoint, error_m: Floats, covariance: Floats, rays: int) -> GcpError:
    sigma = np.sqrt(np.diag(covariance) + point.sigmas_m**2)
    return GcpError(point.name, error_m, sigma, rays, point.sigmas_m, point.listed)


def _own_covariances(covariances: PoseCovariances, frames: Sequence[str]) -> Floats:
    """(f, 6, 6) covariances of poses without the position error that the frames share, which a shift removes."""
    own, index = [], np.array([covariances.index[frame] for frame in frames])
    for one, frame in zip(index, frames, strict=True):
        shared = _mean_covariance(*covariances.covariance_blocks(one, index[index != one]))
        shared[:3, :3] = 0.0
        own.append(_nearest_covariance(covariances.between(frame, frame) - shared))
    return np.array(own)


def _joint_covariance(covariances: PoseCovariances, frames: Sequence[str]) -> Floats:
    """(6 m, 6 m) covariance of the poses of different frames."""
    index = np.array([covariances.index[frame] for frame in frames])
    blocks, known = covariances.covariance_blocks(index[:, None], index)
    # Assume that frames without a stored covariance share what the others do.
    blocks[~known] = _mean_covariance(blocks, known & ~np.eye(len(frames), dtype=np.bool_))
    return _nearest_covariance(blocks.swapaxes(1, 2).reshape(6 * len(frames), -1))


def _mean_covariance(blocks: Floats, known: Bools) -> Floats:
    return np.asarray(np.sum(blocks[known], axis=0) / max(np.count_nonzero(known), 1))


def _nearest_covariance(matrix: Floats) -> Floats:
    """The matrix without its negative eigenvalues, which a covariance cannot have."""
    value, vector = np.linalg.eigh(0.5 * (matrix + matrix.T))
    return np.asarray(vector * np.maximum(value, 0.0) @ vector.T)

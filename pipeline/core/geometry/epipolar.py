"""Epipolar geometry of a pair: where a match may lie, and how far it is from where it should be."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar_kernels import fill_intersections, fill_linearised, fill_residuals
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.rotations import cross, cross_components, split_components

# Rays with a wider band lie at the epipole, where matches have no depth. With very uncertain poses, as of a fixed wing,
# all bands are wide; then only rays within 30 deg of the baseline are left out.
_WIDEST_BAND_RAD, _UNCERTAIN_RAD = 0.5, 0.25


@dataclass(frozen=True, slots=True)
class EpipolarTolerance:
    """How far from its epipolar plane, and how near, a match may lie."""

    sigmas: float  # Half the band's width, in standard deviations of the pose and pixel error
    sigma_px: float  # Standard deviation of a feature's position
    nearest_m: float  # Range of the nearest point

    def min_range_m(self, pose: RelativePose) -> float:
        """Nearest range for a pair, at least the baseline: closer points turn by over 60 deg, and features fail."""
        return max(self.nearest_m, float(np.linalg.norm(pose.centre)))


@dataclass(frozen=True, slots=True)
class EpipolarAngles:
    """Rays in polar coordinates; the axis is the baseline from ref to src."""

    azimuth: Floats  # (n,) rad about the baseline; NaN for a ray near the epipole
    polar: Floats  # (n,) rad from the baseline
    azimuth_tolerance: Floats  # (n,) rad
    polar_tolerance: Floats  # (n,) rad


def rays_in_ref(pixels: Floats, camera: Camera, rotation_ref_from_camera: Floats) -> Floats:
    """(n, 3) unit rays of pixels on the ref camera's axes; NaN where the lens model has no solution."""
    rays = camera.rays(pixels) @ rotation_ref_from_camera.T
    return rays / np.linalg.norm(rays, axis=1, keepdims=True)


def epipolar_angles(rays: Floats, pose: RelativePose, band: EpipolarTolerance, pixel_rad: float) -> EpipolarAngles:
    """Angles of unit rays (n, 3) on the ref axes about the baseline, and their tolerances.

    The azimuth error is the turn of the epipolar plane: m . (a + e / range), with m the plane's normal, a the relative
    rotation error and e the shift of src, plus the pixel errors of both images. It grows as 1 / sin(polar) towards the
    epipole.
    """
    # With a zero baseline every angle is NaN.
    with np.errstate(invalid="ignore"):
        axis = pose.centre / np.linalg.norm(pose.centre)
    # Any direction across the baseline can be azimuth zero.
    first = cross(axis, np.eye(3)[int(np.argmin(np.abs(axis)))])
    first /= np.linalg.norm(first)
    second = cross(axis, first)
    azimuth = np.arctan2(rays @ second, rays @ first)
    across = np.hypot(rays @ first, rays @ second)
    polar = np.arctan2(across, rays @ axis)
    safe = np.maximum(across, 1e-6)
    normal = cross(axis, rays) / safe[:, None]
    in_plane = cross(normal, rays)
    pixel = 2.0 * (band.sigma_px * pixel_rad) ** 2
    width, slack = (
        band.sigmas * np.sqrt(_largest_turn_variance(direction, rays, pose, band.min_range_m(pose)) + pixel)
        for direction in (normal, in_plane)
    )
    at_epipole = np.minimum(width, _UNCERTAIN_RAD) / safe >= _WIDEST_BAND_RAD
    return EpipolarAngles(np.where(at_epipole, np.nan, azimuth), polar, width / safe, slack)


def _largest_turn_variance(direction: Floats, rays: Floats, pose: RelativePose, nearest_m: float) -> Floats:
    """Largest variance (rad^2), over all ranges, of the src ray's displacement along unit directions across it.

    It is a convex quadratic of the inverse range, so the largest is at one of the ends.
    """
    turn = cross(rays, direction)
    ends = (np.concatenate([turn, direction * inverse], axis=1) for inverse in (0.0, 1.0 / nearest_m))
    far, near = (np.einsum("ni,ij,nj->n", jacobian, pose.covariance, jacobian) for jacobian in ends)
    return np.maximum(far, near)


@dataclass(frozen=True, slots=True)
class EpipolarBand:
    """Which pixels of src each pixel of ref may match."""

    ref: EpipolarAngles  # Angles of the ref pixels
    src: EpipolarAngles  # Angles of the src pixels
    max_parallax_rad: float  # Largest angle by which a ray turns from ref to src

    @classmethod
    def from_rays(
        cls,
        ref_rays: Floats,
        src_rays: Floats,
        pose: RelativePose,
        band: EpipolarTolerance,
        pixel_rad: tuple[float, float],
    ) -> EpipolarBand:
        """The band of unit rays (n, 3) on the ref axes; `pixel_rad` is the angle of a pixel of ref and of src."""
        half_sine = 0.5 * float(np.linalg.norm(pose.centre)) / band.min_range_m(pose)
        return cls(
            epipolar_angles(ref_rays, pose, band, pixel_rad[0]),
            epipolar_angles(src_rays, pose, band, pixel_rad[1]),
            float(2.0 * np.arcsin(min(1.0, half_sine))),
        )

    def overlapping_src(self, rows: Ints) -> Ints:
        """The src pixels whose band may overlap that of some ref pixels, which are sorted by azimuth."""
        first, last = self.ref.azimuth[rows[0]], self.ref.azimuth[rows[-1]]
        apart = _absolute_angle(self.src.azimuth - 0.5 * (first + last)) - 0.5 * (last - first)
        return np.flatnonzero(apart <= np.maximum(self.src.azimuth_tolerance, self.ref.azimuth_tolerance[rows].max()))

    def allows(self, rows: Ints, columns: Ints) -> Bools:
        """Whether ref pixels may match src pixels; the index arrays are broadcast. Pixels at the epipole match none."""
        ref, src = self.ref, self.src
        turn = _absolute_angle(ref.azimuth[rows] - src.azimuth[columns])
        # The wider band is that of the image whose ray is nearer to the baseline: ref ahead of the epipole, src behind.
        allowed = turn <= np.maximum(ref.azimuth_tolerance[rows], src.azimuth_tolerance[columns])
        rise = src.polar[columns] - ref.polar[rows]
        slack = np.maximum(ref.polar_tolerance[rows], src.polar_tolerance[columns])
        return allowed & (rise >= -slack) & (rise <= self.max_parallax_rad + slack)


def _absolute_angle(angle: Floats) -> Floats:
    size = np.abs(angle)
    return np.minimum(size, 2.0 * np.pi - size)


@dataclass(frozen=True, slots=True)
class AngularResiduals:
    """Epipolar residuals with the error of the pose in their sigma."""

    angle_rad: Floats  # (n,) signed angle of the src ray from the match's epipolar plane
    sigma_rad: Floats  # (n,) its predicted sigma from pose and pixel covariance, at the match's own range


def epipolar_residuals(
    ref_rays: Floats, src_rays: Floats, pose: RelativePose, noise: Floats, shift_m: Floats | None = None
) -> AngularResiduals:
    """The angle between each src ray and the plane of its ref ray and the baseline.

    All rays (n, 3) are on the ref camera's axes. `noise` is the covariance (3, n) of the matched positions, all of it
    on src's image plane; `shift_m` (n, 3) moves the src centre for each match, because of a rolling shutter.
    """
    centre, found = pose.centre, AngularResiduals(*np.empty((2, len(ref_rays))))
    centres = plain(centre[None] if shift_m is None else centre + shift_m)
    matches = plain(ref_rays), plain(src_rays), plain(np.transpose(noise))
    of_pose = float(np.linalg.norm(centre)), plain(pose.rotation), plain(pose.covariance)
    fill_residuals(*matches, centres, *of_pose, found.angle_rad, found.sigma_rad)
    return found


def epipolar_sines(ref_rays: Floats, src_rays: Floats, centre: Floats) -> Floats:
    """(n,) sines of the angles of `epipolar_residuals`; `centre` (3,) or (n, 3) is src's in ref."""
    plane, src = np.array(cross_components(centre.T, ref_rays.T)), split_components(src_rays)
    return _dot(plane, src) / np.sqrt(np.maximum(_dot(plane, plane), 1e-24) * _dot(src, src))


def _dot(a: Floats, b: Floats) -> Floats:
    """Scalar products of vectors (k, n)."""
    return (a * b).sum(axis=0)


def intersect_rays(one: Floats, other: Floats, baseline: Floats) -> tuple[Floats, Floats]:
    """Inverse ranges (n,) from ref, and the angles (n,) by which the rays miss each other in front of the cameras.

    The rays (n, 3) of ref and src, and the baseline (3,) or (n, 3) from ref to src, are on the same axes.
    """
    inverse_range, miss_rad = np.empty((2, len(one)))
    fill_intersections(plain(one), plain(other), plain(baseline).reshape(-1, 3), inverse_range, miss_rad)
    return inverse_range, miss_rad


def epipolar_arc_distance(one: Floats, other: Floats, towards: Floats) -> Floats:
    """Angles between the rays of src and the arc on which it can see the points on the rays of ref.

    The arc goes from the direction of the ref ray (a distant point) to the ref camera. `one` and `other` are (n, 3)
    unit rays of ref and src in ENU; `towards` is the unit vector from src to ref, (3,) or (n, 3).
    """
    return intersect_rays(one, other, -towards)[1]


@dataclass(frozen=True, slots=True)
class EpipolarResiduals:
    """Epipolar residuals with their derivatives by the pose; all arrays may have leading axes, one per pose."""

    sine: Floats  # (..., n) of the signed angle between each src ray and the plane of its ref ray and the baseline
    sigma: Floats  # (..., n) of the sine, by the noise of the matched position alone
    jacobian: Floats  # (..., n, 6) of the sine by src's rotation and the shift of its centre, on ref's axes


def linearise_epipolar(rays: MatchRays, ref_from_src: Floats, centre: Floats) -> EpipolarResiduals:
    """The epipolar residuals of matches and their derivatives; `centre` (..., 3) is src's in ref.

    With d the ref ray, u the unit src ray on ref's axes and c the src centre, the residual is u . m, m the unit normal
    (c x d) / |c x d|. A rotation a of src changes it by a . (u x m), a shift e of its centre by e . (d x u - (u . m) d
    x m) / |c x d|. It does not depend on the baseline's length.
    """
    matches, (*own, n, _) = (rays.ref, rays.src, rays.noise), rays.ref.shape
    leading = tuple(own), ref_from_src.shape[:-2], centre.shape[:-1]
    shape = np.broadcast_shapes(*leading) if any(leading) else ()
    count = math.prod(shape)

    def each(values: Floats, *size: int) -> Floats:
        return plain(np.broadcast_to(values, (*shape, *size)) if shape else values).reshape(count, *size)

    sine, sigma, jacobian = np.empty((count, n)), np.empty((count, n)), np.empty((count, n, 6))
    ref, src, noise = (each(values, n, 3) if own else plain(values)[None] for values in matches)
    fill_linearised(ref, src, noise, each(ref_from_src, 3, 3), each(centre, 3), sine, sigma, jacobian)
    return EpipolarResiduals(sine.reshape(*shape, n), sigma.reshape(*shape, n), jacobian.reshape(*shape, n, 6))


def in_front(rays: MatchRays, ref_from_src: Floats, centre: Floats) -> Bools:
    """(n,) whether the point nearest to both rays is in front of both cameras; `centre` (3,) is src's in ref."""
    src = rays.src @ ref_from_src.T
    # Least squares solution of s ref - t src = centre.
    aa, bb, ab = (np.sum(x * y, axis=1) for x, y in ((rays.ref, rays.ref), (src, src), (rays.ref, src)))
    ac, bc = rays.ref @ centre, src @ centre
    return (bb * ac - ab * bc > 0.0) & (ab * ac - aa * bc > 0.0)

"""Camera models with OpenCV's pixel centre and distortion, their exact inverse, and the parameters a flight can refine.

Pixel (0, 0) is the centre of the top-left pixel. Rays are in the camera's right-down-forward frame (RDF) with z = 1.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache, lru_cache
from importlib import import_module
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import invalid_argument
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, plain
from epitransfer.pipeline.core.geometry.lens_residual import residual_polynomial


@dataclass(frozen=True, slots=True)
class Camera:
    """A camera's intrinsics."""

    # "pinhole", "brown" (k1 k2 p1 p2 k3 [k4 k5 k6], OpenCV's rational form) or "fisheye" (k1..k4, equidistant)
    model: str
    width: int  # px
    height: int  # px
    fx: float  # Focal lengths along rows and columns, px
    fy: float
    cx: float  # Principal point, px
    cy: float
    distortion: tuple[float, ...] = ()  # Coefficients in OpenCV's order
    readout_s: float = 0.0  # Time from the exposure of the first row to that of the last one; 0 for a global shutter
    # Rotation of the camera during this time, on its own axes. Rays are those of the middle row's pose.
    turn_rad: tuple[float, ...] = (0.0, 0.0, 0.0)
    residual_distortion: tuple[float, ...] = ()  # Coefficients of `residual_terms`; empty for none

    def __post_init__(self) -> None:
        # Cameras are keys of caches, but OpenCV and JSON give arrays and lists.
        for name in ("distortion", "turn_rad", "residual_distortion"):
            given = getattr(self, name)
            if not (isinstance(given, tuple) and all(isinstance(term, float) for term in given)):
                object.__setattr__(self, name, _to_tuple(given, name))

    @property
    def focal_px(self) -> float:
        """Geometric mean of both focal lengths."""
        return float(np.sqrt(self.fx * self.fy))

    @property
    def calibration_matrix(self) -> Floats:
        """The calibration matrix K (3, 3)."""
        return np.array([[self.fx, 0.0, self.cx], [0.0, self.fy, self.cy], [0.0, 0.0, 1.0]])

    def project(self, points: Floats) -> Floats:
        """Pixels (..., 2) of points (..., 3) in the camera frame; NaN if behind it or beyond the distortion's fold."""
        flat = plain(points).ravel()
        columns, rows, *room = np.empty((4, len(flat) // 3))
        _kernels().fill_pixels(_numbers(self), flat, columns, rows, *room)
        return np.column_stack([columns, rows]).reshape(*np.shape(points)[:-1], 2)

    def rays(self, pixels: Floats) -> Floats:
        """Rays (..., 3) of pixels (..., 2), undistorted to 1e-9; NaN beyond the distortion's fold."""
        rays = np.empty((*np.shape(pixels)[:-1], 3))
        _kernels().fill_rays(_numbers(self), plain(pixels).reshape(rays.size // 3 * 2), rays.ravel())
        return rays

    def _unit(self) -> Camera:
        """The distortion alone."""
        return Camera(self.model, 1, 1, 1.0, 1.0, 0.0, 0.0, self.distortion)

    def row_times(self, pixels: Floats) -> Floats:
        """Exposure times (...) of pixels (..., 2), in s after the middle row."""
        return self.readout_s * self.row_shares(pixels)

    def row_shares(self, pixels: Floats) -> Floats:
        """Rows (...) of pixels (..., 2) from -0.5 (top) to 0.5 (bottom)."""
        return (np.asarray(pixels, np.float64)[..., 1] + 0.5) / self.height - 0.5

    def undistort(self, target: Floats) -> Floats:
        """Inverts `distort` by Newton's method; NaN for coordinates without a ray on this side of the fold."""
        return self._unit().rays(target)[..., :2].copy()

    def pixel_jacobian(self, rays: Floats) -> Floats:
        """Derivative (..., 2, 2) of the pixel by the ideal image-plane coordinates, at rays (..., 3) with z = 1."""
        return _slopes(self, rays)[1]

    def plane_covariance(self, rays: Floats, covariance: Floats) -> Floats:
        """Converts a pixel covariance (n, 3), uu, uv, vv, to ideal image-plane coordinates (3, n), xx, xy, yy."""
        jacobian = self.pixel_jacobian(rays)
        a, b, c, d = (jacobian[:, i, j] for i, j in ((0, 0), (0, 1), (1, 0), (1, 1)))
        uu, uv, vv = np.asarray(covariance, np.float64).T
        # J^-1 C J^-T, with J^-1 = [[d, -b], [-c, a]] / det.
        return (
            np.stack(
                [
                    d * d * uu - 2.0 * b * d * uv + b * b * vv,
                    (a * d + b * c) * uv - c * d * uu - a * b * vv,
                    c * c * uu - 2.0 * a * c * uv + a * a * vv,
                ]
            )
            / (a * d - b * c) ** 2
        )

    def contains(self, pixels: Floats) -> Bools:
        """Whether pixels (..., 2) are inside the image; False for NaN."""
        pixels = np.asarray(pixels)
        u, v = pixels[..., 0], pixels[..., 1]
        return (u >= -0.5) & (u <= self.width - 0.5) & (v >= -0.5) & (v <= self.height - 0.5)

    def resize(self, width: int, height: int) -> Camera:
        """The camera of the resized image."""
        scaled = self.scale_matrix(width / self.width, height / self.height)
        return replace(scaled, width=width, height=height)

    def scale_matrix(self, across: float, down: float) -> Camera:
        """The camera with the matrix of an enlarged image, and its own image size."""
        cx = (self.cx + 0.5) * across - 0.5
        cy = (self.cy + 0.5) * down - 0.5
        return replace(self, fx=self.fx * across, fy=self.fy * down, cx=cx, cy=cy)


def _to_tuple(given: object, name: str) -> tuple[float, ...]:
    try:
        return () if given is None else tuple(np.asarray(given, np.float64).ravel().tolist())
    except (TypeError, ValueError) as error:
        raise invalid_argument(name, repr(given), "a list or an array of numbers") from error


def find_widest_rays(camera: Camera) -> Floats:
    """(2,) the largest x and y of the rays of the image's corners and sides; NaN if one of these has no ray."""
    border = [(u, v) for u in (-0.5, camera.cx, camera.width) for v in (-0.5, camera.cy, camera.height)]
    return np.abs(camera.rays(np.array(border))[:, :2]).max(axis=0)


def may_be_in_view(camera: Camera, in_cam: Floats) -> Bools:
    """Whether points (3, m) may be in the image; faster than a projection."""
    across, down = find_widest_rays(camera)
    x, y, z = in_cam
    # Limits that are NaN exclude nothing.
    return ~((np.abs(x) > across * z) | (np.abs(y) > down * z))


@cache
def _kernels() -> Any:
    """The compiled loops. Commands that compute no ray do not wait for the import of the compiler."""
    return import_module("epitransfer.pipeline.core.geometry.lens_kernels")


def _numbers(camera: Camera) -> Any:
    """The `Lens` for the compiled loops."""
    fisheye = camera.model == "fisheye"
    given = () if camera.model == "pinhole" else camera.distortion[: 4 if fisheye else 8]
    terms = (*map(float, given), *[0.0] * 8)[:8]
    fold = _fisheye_fold(terms) if fisheye else _brown_fold(terms)
    sizes = map(float, (camera.width, camera.height, camera.fx, camera.fy, camera.cx, camera.cy))
    residual = residual_polynomial(camera.width, camera.height, camera.residual_distortion)
    return _kernels().Lens(fisheye, *sizes, terms, fold, camera.turn_rad, any(camera.residual_distortion), residual)


def _slopes(camera: Camera, rays: Floats, *, by_lens: bool = False) -> tuple[Floats, Floats, Floats]:
    """The results of `fill_slopes`."""
    *shape, size = np.shape(rays)
    flat = plain(rays).reshape(-1, size)
    xy, slope, change = np.empty((*shape, 2)), np.empty((*shape, 2, 2)), np.empty((len(flat) * by_lens, 2, READOUT))
    _kernels().fill_slopes(_numbers(camera), flat, xy.reshape(-1, 2), slope.reshape(-1, 2, 2), change)
    return xy, slope, change


def _first_root(polynomial: np.polynomial.Polynomial) -> float:
    """The smallest positive real root; infinite if there is none."""
    # A tiny leading coefficient only adds roots near infinity, and overflows.
    roots = polynomial.trim(1e-12).roots()
    real = roots[np.abs(roots.imag) < 1e-9 * np.abs(roots)].real
    return float(np.min(real[real > 0.0], initial=np.inf))


@lru_cache(maxsize=64)
def _brown_fold(coefficients: tuple[float, ...]) -> float:
    """Radius where the derivative of r * top / bottom, or bottom, is first 0; both are polynomials in r^2."""
    k1, k2, _, _, k3, k4, k5, k6 = (*coefficients, *([0.0] * 8))[:8]
    top = np.polynomial.Polynomial([1.0, k1, k2, k3])
    bottom = np.polynomial.Polynomial([1.0, k4, k5, k6])
    r2 = np.polynomial.Polynomial([0.0, 1.0])
    slope = top * bottom + 2.0 * r2 * (top.deriv() * bottom - top * bottom.deriv())
    return float(np.sqrt(min(_first_root(slope), _first_root(bottom))))


@lru_cache(maxsize=64)
def _fisheye_fold(coefficients: tuple[float, ...]) -> float:
    """The angle at which theta_d stops growing, at most 90 deg."""
    k1, k2, k3, k4 = (*coefficients, *([0.0] * 4))[:4]
    theta = np.sqrt(_first_root(np.polynomial.Polynomial([1.0, 3.0 * k1, 5.0 * k2, 7.0 * k3, 9.0 * k4])))
    return float(min(theta, 0.5 * np.pi))


LENS_PARAMETERS = ("focal", "aspect", "cx", "cy", "k1", "k2", "k3", "p1", "p2", "readout")
"""Relative change of both focal lengths and of fy alone, px, distortion coefficients, s."""
READOUT = LENS_PARAMETERS.index("readout")
# Place of each coefficient in OpenCV's order.
_PLACES = {"brown": (0, 1, 4, 2, 3), "fisheye": (0, 1, 2, None, None)}


@dataclass(frozen=True, slots=True)
class LensSigmas:
    """Accuracy of a camera as given."""

    focal: float  # Of the focal length, as a share
    aspect: float  # Of fy / fx
    centre_px: float  # Of the principal point, per axis
    distortion_px: float  # Of the distortion at the corner of the image
    readout_s: float  # Of the time between the first and the last row

    def of_parameters(self, camera: Camera) -> Floats:
        """(10,) sigmas of LENS_PARAMETERS; each coefficient alone moves the corner by `distortion_px`."""
        radius = 0.5 * float(np.hypot(camera.width, camera.height)) / camera.focal_px
        moved = self.distortion_px / camera.focal_px
        radial = [moved / radius**power for power in (3, 5, 7)]
        tangential = [0.0, 0.0] if camera.model == "fisheye" else [moved / (3.0 * radius**2)] * 2
        return np.array([self.focal, self.aspect, self.centre_px, self.centre_px, *radial, *tangential, self.readout_s])


def lens_parameters(camera: Camera) -> Floats:
    """(10,) the values of LENS_PARAMETERS; the first two are fx (px) and fy / fx."""
    terms = (*camera.distortion, *([0.0] * 5))
    distortion = [0.0 if place is None else terms[place] for place in _PLACES.get(camera.model, _PLACES["brown"])]
    return np.array([camera.fx, camera.fy / camera.fx, camera.cx, camera.cy, *distortion, camera.readout_s])


def adjust_camera(camera: Camera, change: Floats) -> Camera:
    """A camera with changed parameters; `change` (10,) is in the order of LENS_PARAMETERS."""
    focal, aspect, cx, cy, *distortion, readout = (float(value) for value in change)
    model = "brown" if camera.model == "pinhole" and any(distortion) else camera.model
    terms = list(camera.distortion)
    if model != "pinhole":
        terms += [0.0] * ((5 if model == "brown" else 4) - len(terms))
        for place, value in zip(_PLACES[model], distortion, strict=True):
            if place is not None:
                terms[place] += value
    return replace(
        camera,
        model=model,
        fx=camera.fx * (1.0 + focal),
        fy=camera.fy * (1.0 + focal) * (1.0 + aspect),
        cx=camera.cx + cx,
        cy=camera.cy + cy,
        distortion=tuple(terms),
        readout_s=camera.readout_s + readout,
    )


def lens_change(camera: Camera, changed: Camera) -> Floats:
    """(10,) the change of LENS_PARAMETERS from one camera to another; the inverse of `adjust_camera`."""
    before = lens_parameters(camera)
    change = lens_parameters(changed) - before
    change[:2] /= before[:2]
    return change


def differentiate_rays(camera: Camera, rays: Floats) -> tuple[Floats, Floats]:
    """`Camera.pixel_jacobian` and `ray_derivatives` in one pass."""
    return _slopes(camera, rays, by_lens=True)[1:]


def ray_derivatives(camera: Camera, rays: Floats) -> Floats:
    """Derivatives (n, 2, 9) of the rays (n, 3) of fixed pixels by the parameters, without the readout."""
    return _slopes(camera, rays, by_lens=True)[2]

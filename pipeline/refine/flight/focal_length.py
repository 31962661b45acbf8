"""Decides what is known of a focal length. The orientation, the adjustment and the verdict all ask here.

If all photos look one way from one distance, a longer lens and a deeper scene give the same pixels. A tenth of a pixel
of unmodelled distortion then decides where a free focal length ends, so it must stay as given.

A stated focal length may be a blunder, so its posterior may have two modes. It is computed on a grid, by Bayes' rule.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, lens_parameters
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.significance import RIVAL_SHARE, SYSTEMATIC_SIGMAS, sigma_from_reach
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    DOUBTFUL_FOCAL_SIGMA,
    GUESSED_FOCAL_SIGMA,
    guess_focal_px,
)

# Sigma of the focal length in an EXIF tag, as a share.
TAG_SIGMA = 0.04
# Sigma of the prior of a focal length that is set free.
FREE_SIGMA = 1.0
# Photos determine a lens parameter if they leave less than this share of its prior sigma.
DETERMINED_SHARE = 0.4
# The logarithms of all focal lengths that are tried, over the long side of the image: 7 to 350 mm on 35 mm film.
_GRID = np.linspace(np.log(0.2), np.log(10.0), 800)
# No lens is shorter than this share of a usual one of its model.
_SHORTEST_SHARE = 0.35
# The logarithms of true focal lengths scatter by the first value about the usual one, and false ones by the second.
_TRUE_SCATTER, _FALSE_SCATTER = 0.4, 0.7
# The share of blunders by the stated sigma: that of calibrations, of ordinary tags, and of doubtful ones.
_SIGMAS, _BLUNDER_SHARES = (0.01, TAG_SIGMA, 0.12, DOUBTFUL_FOCAL_SIGMA), (0.005, 0.1, 0.1, 0.4)
# Half of all blunders are a crop of the sensor, with this sigma.
_CROP_SIGMA = 0.15
# The usual distortion over the radius: that of any lens, plus a factor times the squared tangent of its half angle.
_LEAST_DISTORTION, _WIDE_DISTORTION = 0.007, 0.04
# It is measured at this share of the way to the corner, where matches still show it.
_MEASURED_RADIUS = 0.8
_RADIAL = np.isin(LENS_PARAMETERS, ("k1", "k2", "k3"))
# A focal length whose logarithm differs by more is that of another lens, however unsure the stated one is.
_FAR = 0.45
_RAISED_DOUBT = 1.5
_WITHIN_ONE_SIGMA = 0.683
# The grid resolves no smaller sigma.
_LEAST_SIGMA = 0.01
# The noise of the poses passes for turns. So even photos that do not show a focal length claim this sigma for it.
_SPURIOUS_SIGMA = DETERMINED_SHARE * GUESSED_FOCAL_SIGMA
# Degrees of freedom of the error of a free focal length. Along a straight way, it may be off by five sigmas.
_FREE_DEGREES = 4.0
# Wind, heat and a rolling shutter move the free focal length of a steady camera that looks down by this sigma.
_NADIR_BIAS = 0.4
# A camera is steady if its axis tilts by less than the first angle, and moves across it within the second.
_STEADY_RAD = np.radians(2.0)
_ACROSS_RAD = np.radians(25.0)


def is_determined(sigma: ArrayLike, prior_sigma: ArrayLike, share: float = DETERMINED_SHARE) -> Bools:
    """Whether photos determine lens parameters, from their sigmas after and before an adjustment that frees them."""
    return np.less(sigma, np.multiply(share, prior_sigma))


def is_possible(camera: Camera) -> bool:
    """Whether any lens is so wide. A free focal length may run away towards zero, and still claim a small sigma."""
    return camera.fx > _SHORTEST_SHARE * guess_focal_px(camera)


def student_density(error: Floats | float, scale: Floats | float, degrees: float = 2.0) -> Floats:
    """The density of Student's t. Its factor is that of two degrees of freedom, which others exceed by little."""
    return np.asarray((1.0 + (error / scale) ** 2 / degrees) ** (-0.5 * (degrees + 1.0)) / (np.sqrt(8.0) * scale))


def normal_density(error: Floats, sigma: float) -> Floats:
    """The density of the normal distribution."""
    return np.asarray(np.exp(-0.5 * (error / sigma) ** 2) / (np.sqrt(2.0 * np.pi) * sigma))


@dataclass(frozen=True, slots=True)
class FreeFocal:
    """What an adjustment gives for a focal length if that is free."""

    focal_px: float
    sigma: float  # As a share; infinite if no lens has that value
    bias: float = 0.0  # Sigma of an error that does not show in `sigma`, and that more photos do not lessen
    last_step: float = 0.0  # The linear step that led to it, as a logarithm

    @property
    def is_determined(self) -> bool:
        """Whether the photos alone give it."""
        return bool(np.hypot(self.sigma, self.bias) < _SPURIOUS_SIGMA)


def measure_bias(poses: CameraPose) -> float:
    """`FreeFocal.bias` of n cameras. If they move across their axes, as from above, only tilts show a focal length."""
    axes = poses.rotation[:, :, 2]
    mean_axis = axes.mean(axis=0)
    path = poses.centre - poses.centre.mean(axis=0)
    if np.linalg.norm(path @ mean_axis) > np.sin(_ACROSS_RAD) * np.linalg.norm(path):
        return 0.0
    tilt_rad = np.quantile(np.linalg.norm(axes - np.median(axes, axis=0), axis=1), _WITHIN_ONE_SIGMA)
    return float(_NADIR_BIAS * (_STEADY_RAD / np.maximum(tilt_rad, _STEADY_RAD)) ** 2)


@dataclass(frozen=True, slots=True)
class FocalBelief:
    """How likely each focal length of one camera is."""

    focals_px: Floats  # (g,) the values of fx that are tried
    probabilities: Floats  # (g,)
    stated_px: float
    stated_sigma: float  # As a share
    prior_doubt: float = 0.0  # `doubt` before any evidence

    @classmethod
    def of(cls, stated: Camera, sigma: float) -> FocalBelief:
        """From the lenses that exist, and a stated value unless that is a guess."""
        focals_px = max(stated.width, stated.height) * np.exp(_GRID)
        usual_px = guess_focal_px(stated)
        density = student_density(np.log(focals_px / usual_px), _TRUE_SCATTER)
        blunder_share = np.interp(sigma, _SIGMAS, _BLUNDER_SHARES)
        sigma = max(sigma, _LEAST_SIGMA)
        if sigma < GUESSED_FOCAL_SIGMA:
            error = np.log(focals_px / stated.fx)
            of_crop = normal_density(error, np.hypot(sigma, _CROP_SIGMA))
            of_any_value = student_density(np.log(stated.fx / usual_px), _FALSE_SCATTER)
            of_blunder = 0.5 * (of_crop + of_any_value)
            density = density * ((1.0 - blunder_share) * normal_density(error, sigma) + blunder_share * of_blunder)
        prior = cls(focals_px, density / density.sum(), stated.fx, sigma)
        return replace(prior, prior_doubt=prior.doubt)

    def observe(self, likelihood: Floats) -> FocalBelief:
        """The belief after evidence that has this likelihood (g,) for each focal length."""
        density = self.probabilities * likelihood
        return replace(self, probabilities=density / density.sum())

    def observe_photos(self, free: FreeFocal | None) -> FocalBelief:
        """The belief after an adjustment, if there was one.

        Spurious information shortens a linear step, so that it would confirm whichever value it started from.
        """
        if not (free and free.sigma < _SPURIOUS_SIGMA):
            return self
        real_share = 1.0 - (free.sigma / _SPURIOUS_SIGMA) ** 2
        missing_step = free.last_step * (1.0 / real_share - 1.0)
        errors = np.log(self.focals_px / free.focal_px) - missing_step
        scale = max(float(np.hypot(free.sigma / real_share, free.bias)), _LEAST_SIGMA)
        return self.observe(student_density(errors, scale, _FREE_DEGREES))

    def observe_distortion(self, adjusted: Camera) -> FocalBelief:
        """The belief after an adjustment has found this distortion. Only wide lenses have a strong one."""
        if adjusted.model == "fisheye":
            return self
        radius_px = 0.5 * np.hypot(adjusted.width, adjusted.height)
        square = (_MEASURED_RADIUS * radius_px / adjusted.fx) ** 2
        share = float(lens_parameters(adjusted)[_RADIAL] @ square ** np.arange(1, 4))
        usual = _LEAST_DISTORTION + _WIDE_DISTORTION * (radius_px / self.focals_px) ** 2
        return self.observe(student_density(share, usual, degrees=4.0))

    @property
    def likeliest_px(self) -> float:
        """The mode; without the stated value if that is refuted."""
        return float(self.focals_px[np.argmax(self.probabilities * (self._is_far if self.is_refuted else 1.0))])

    @property
    def doubt(self) -> float:
        """The probability that the stated value is off by more than its sigma allows; 0 for a guess."""
        return float(self.probabilities[self._is_far].sum()) if self.stated_sigma < GUESSED_FOCAL_SIGMA else 0.0

    @property
    def _is_far(self) -> Bools:
        limit = min(SYSTEMATIC_SIGMAS * self.stated_sigma, _FAR)
        return np.asarray(np.abs(np.log(self.focals_px / self.stated_px)) > limit)

    @property
    def has_rival(self) -> bool:
        """Whether evidence speaks against the stated value. A rare lens is not doubted for that alone."""
        return self.doubt > max(RIVAL_SHARE, _RAISED_DOUBT * self.prior_doubt)

    @property
    def is_refuted(self) -> bool:
        """Whether the stated value is more likely wrong than right."""
        return self.doubt > 0.5

    def measure_sigma(self, focal_px: float) -> float:
        """The sigma of a value, as a share. It spans the stated value and its rival, unless one is ruled out."""
        errors = np.abs(np.log(self.focals_px / focal_px))
        sigma = float(np.quantile(errors, _WITHIN_ONE_SIGMA, weights=self.probabilities, method="inverted_cdf"))
        if not self.has_rival or self.doubt > 1.0 - RIVAL_SHARE:
            return sigma
        of_rival = self.probabilities * (self._is_far != self.is_refuted)
        return max(sigma, sigma_from_reach(float(np.quantile(errors, 0.5, weights=of_rival, method="inverted_cdf"))))

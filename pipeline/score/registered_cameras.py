"""Places the cameras of a map in its reference, by the similarity of the registration. The depths keep their size."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from scipy.linalg import block_diag

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.datum import SCALE
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.score.point_fits import RegisteredMap
from epitransfer.pipeline.score.reference import FrameView
from epitransfer.pipeline.score.relative_errors import PredictedParts

SIGNIFICANT_SIGMAS = 2.0
_SHIFT = slice(0, 3)
_ROTATION = slice(3, 6)


@dataclass(frozen=True, slots=True)
class FocalError:
    """From above, a focal length that is too long looks like cameras that are too high. No similarity shows it."""

    sigma: float = 0.0  # predicted, as a share
    is_known: bool = True  # whether the lens is calibrated, or the photos have determined it


@dataclass(frozen=True, slots=True)
class CameraPlacement:
    """The map minus the reference, as far as the registration has determined it. All is in ENU."""

    middle_m: Floats  # (3,)
    similarity: Floats  # (7,) about that middle
    covariance: Floats  # (7, 7)
    is_measured: Bools  # (7,) the poses keep their own errors of the other parameters

    @property
    def shift_m(self) -> Floats:
        """(3,) at the middle."""
        return self.similarity[_SHIFT]

    def place(self, view: FrameView) -> FrameView:
        """The frame where the reference has it."""
        survey_from_map = rotation_from_vector(-self.similarity[_ROTATION])
        arm_m = survey_from_map @ (view.pose.centre - self.middle_m) / (1.0 + self.similarity[SCALE])
        pose = CameraPose(survey_from_map @ view.pose.rotation, self.middle_m + arm_m - self.shift_m)
        axes = np.flatnonzero(self.is_measured[_SHIFT])
        return replace_position_error(replace(view, pose=pose), self.covariance[np.ix_(axes, axes)])


def replace_position_error(view: FrameView, covariance: Floats) -> FrameView:
    """The frame with this covariance (k, k) of the last k axes of its position."""
    kept = len(view.covariance) - len(covariance)
    return replace(view, covariance=block_diag(view.covariance[:kept, :kept], covariance))


def place_cameras(registered: RegisteredMap, removed_m: float, parts: PredictedParts | None) -> CameraPlacement | None:
    """In tiles that were raised by so much; None without a fit."""
    if (fit := registered.fit) is None:
        return None
    errors = registered.errors
    has_plan = bool(errors.east_m and errors.north_m)
    has_tilt = bool(errors.tilt_deg)
    has_scale = _shows_scale(registered, parts)
    is_measured = np.array([has_plan, has_plan, True, has_tilt, has_tilt, bool(errors.turn_deg), has_scale])
    similarity = np.where(is_measured, fit.similarity, 0.0)
    # Along what the tiles do not show, this shift has hardly moved the map.
    similarity[_SHIFT] = fit.shift_m - (0.0, 0.0, removed_m)
    covariance = block_diag(fit.shift_covariance, fit.covariance[3:, 3:])
    return CameraPlacement(fit.middle_m, similarity, covariance, is_measured)


def _shows_scale(registered: RegisteredMap, parts: PredictedParts | None) -> bool:
    """A scale that is rougher than that of the flight would only add its noise to all depths, unless it is far off."""
    if (percent := registered.errors.scale_percent) is None:
        return False
    is_better = parts is None or percent.sigma / 100.0 < parts.scale_sigma
    return is_better or abs(percent.value) > SIGNIFICANT_SIGMAS * percent.sigma

"""Weights for control points that are worse than stated, and for the priors of a model that only they hold."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.core.progress import format_length
from epitransfer.pipeline.inputs.control_points import GroundControlPoint

# Sigma of attitudes that come from the control points: so wide that only the positions hold the tilt about a row, rad.
_ATTITUDE_RAD = np.radians(10.0)


def with_noise(points: Sequence[GroundControlPoint], noise_m: Floats) -> list[GroundControlPoint]:
    """The points with sigmas of at least a noise (2,): horizontal and vertical."""
    sigmas_m = (np.maximum(point.sigmas_m[1:], noise_m).tolist() for point in points)
    return [replace(one, sigma_m=level, sigma_vertical_m=up) for one, (level, up) in zip(points, sigmas_m, strict=True)]


def describe_noise(noise_m: Floats) -> str:
    """The warning about control points that are worse than stated."""
    return (
        "most control points are much further off than their sigmas allow, so they get the noise that they show: "
        f"{format_length(noise_m[0])} horizontally and {format_length(noise_m[1])} in height. An error that all of "
        "them share is in the sigmas only as far as the log shows it. Check their coordinates; if they are that rough, "
        "set refine.control_sigma_m"
    )


def loosen_priors(log: Flight, together_m: float) -> Flight:
    """The flight whose positions only steady the search: all together have at least this sigma."""
    own_m, priors = together_m * np.sqrt(len(log.priors)), {}
    for name, pose in log.priors.items():
        own = replace(pose.own, position_m=np.maximum(pose.own.position_m, own_m))
        common = PoseSigmas(np.zeros(3), np.maximum(pose.common.gimbal_rad, _ATTITUDE_RAD))
        priors[name] = replace(pose, own=own, common=common, offsets=None)
    return replace(log, prior_poses=priors)

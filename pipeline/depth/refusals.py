"""Why a flight has no depths, and what to do about it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.progress import format_length
from epitransfer.pipeline.depth.estimation import (
    FAR_UNCONFIRMED,
    NEAR_TRIFOCAL_PLANE,
    RAYS_MISS,
    TOO_FAR,
    TOO_UNCERTAIN,
    DepthLimits,
)

_ADJUST = "adjust all photos together: --set refine.mode=flight"
# A limit in a hint is this many times the usual value, so that most depths pass it.
_ROOM = 2.0


@dataclass(frozen=True, slots=True)
class UsualDepth:
    """Medians over some depths of a flight. The sigmas are shares of the depth, without what all depths share."""

    range_m: float
    matches: float
    poses: float
    lens: float


def explain_no_depths(
    reasons: Mapping[str, int], usual: UsualDepth, limits: DepthLimits, *, is_adjusted: bool
) -> EmptyResultError:
    """The error for a flight whose matches have these numbers of reasons; `is_adjusted` if as a whole."""
    found = f"{sum(reasons.values())} matches" + "".join(f", {count} {why}" for why, count in reasons.items())
    main = max(reasons, key=reasons.__getitem__, default="")
    expected = "rays that meet in front of the cameras, with two pixels of parallax or more"
    hint = "use photos that overlap, and are farther apart (pair.baseline_m)" if is_adjusted else _ADJUST
    if main == TOO_UNCERTAIN:
        part, hint = _explain_sigma(usual, is_adjusted=is_adjusted)
        found += f"; {part}"
        expected = f"a sigma below {100.0 * limits.max_relative_sigma:.3g} % of the depth, besides what all share"
    elif main in (TOO_FAR, FAR_UNCONFIRMED):
        found += f"; the scene is about {format_length(usual.range_m)} away"
        expected = f"a range below {format_length(limits.max_range_m)}"
        hint = f"allow a longer range: --set depth.max_range_m={_ROOM * usual.range_m:.3g}"
    elif main == NEAR_TRIFOCAL_PLANE:
        expected = "a virtual view well outside the epipolar planes; see also depth.virtual_baseline_m"
        hint = "let each point choose its view: --set depth.virtual_view=adaptive --set depth.methods=epitransfer"
    elif main == RAYS_MISS:
        expected = f"rays that miss each other by less than {limits.max_miss_sigmas:g} sigmas"
        hint = "allow a larger miss: --set depth.max_miss_sigmas=4" if limits.max_miss_sigmas < 4.0 else hint
    return EmptyResultError("E-DEPTH-01", "no depth is accurate enough", found=found, expected=expected, hint=hint)


def _explain_sigma(usual: UsualDepth, *, is_adjusted: bool) -> tuple[str, str]:
    """The largest part of the error, and the remedies."""
    parts = {"the matches": usual.matches, "the poses": usual.poses, "the lens": usual.lens}
    name = max(parts, key=parts.__getitem__)
    limit = _ROOM * float(np.linalg.norm([*parts.values()]))
    remedy = "use photos that are farther apart (pair.baseline_m)"
    if name == "the lens":
        remedy = "give a calibration of the camera: --set ingest.camera=FILE"
    elif name == "the poses" and not is_adjusted:
        remedy = _ADJUST
    if limit <= 1.0:
        remedy += f"; or allow larger errors: --set depth.max_relative_sigma={limit:.2g}"
    return f"the largest part of the error is that of {name}, usually {100.0 * parts[name]:.2g} %", remedy

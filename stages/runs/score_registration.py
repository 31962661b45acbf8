"""Registers the points of a run to the tiles that `score` compares them with."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from pipeline.engine.errors import UsageError
from pipeline.engine.facts import MapRegistration, require
from pipeline.engine.stage import Context
from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.evaluation.cloud_comparison import FusedPointIndex
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.map_errors import leave_unregistered, measure_map_errors
from pipeline.evaluation.reference import DepthImages, FrameView, LidarReference
from pipeline.evaluation.registration import Registration, find_own_covariances, register_map
from pipeline.geometry.arrays import Floats
from pipeline.points.geoparquet import PointDataset
from pipeline.refinement.control.reference_surface import FEWEST_POINTS, ReferenceSurface, is_held_out

# More points do not register a map any better: their neighbours have the same errors.
_MOST_POINTS = 12_000
_NO_POINTS = "the run has no points yet"
_NOT_FROM_ABOVE = "the reference is no aerial survey"
_NO_FIT = "too little of the ground and roofs fits the reference"


@dataclass(frozen=True, slots=True)
class RegisteredMap:
    """The points of a run beside the tiles."""

    errors: MapRegistration
    points: Floats | None = None  # (n, 3) ENU, some of those in range; None if the two cannot be compared
    fit: Registration | None = None
    spacing_m: float = 0.0  # of the returns

    def find_shift(self) -> ReferenceShift:
        """The shift of the tiles to the map, for `score.find_shift`."""
        if self.points is None:
            raise UsageError(
                "E-SCORE-10", "score.find_shift needs the points of a flight with GNSS positions",
                where="score.find_shift", hint="run `epitransfer fuse RUN` first, or remove this setting",
            )  # fmt: skip
        found = (self.fit.shift_m, self.fit.shift_covariance) if self.fit else None
        return shift_reference(found, self.spacing_m)


def register_run(
    context: Context,
    reference: LidarReference | DepthImages,
    survey: LidarSurvey | None,
    views: Sequence[FrameView],
    sigma_m: float,
    held_out_block_m: float | None,
) -> RegisteredMap:
    """`sigma_m` is that of the heights of the tiles. Of a tied map, only the blocks that its tie did not use count."""
    if survey is None or not survey.from_above or isinstance(reference, DepthImages):
        return RegisteredMap(leave_unregistered(_NOT_FROM_ABOVE))
    if not (folder := context.input_path("points")).exists():
        return RegisteredMap(leave_unregistered(_NO_POINTS))
    centre_of = {view.frame_id: view.pose.centre for view in views}
    centres = np.array([*centre_of.values()])
    # A quarter of the blocks is held out.
    step = 1 + PointDataset(folder).rows // (_MOST_POINTS * (4 if held_out_block_m else 1))
    index = replace(FusedPointIndex.from_folder(folder, survey), step=step)
    cloud = index.near_cameras(centres, reference.max_range_m)
    nowhere = np.full(3, np.nan)
    seen_from = np.reshape([centre_of.get(name, nowhere) for name in require(cloud.frame_id)], (-1, 3))
    sights = cloud.p_in_enu_m - seen_from
    range_m = np.linalg.norm(sights, axis=1)
    is_used = range_m <= reference.max_range_m
    in_range = cloud.p_in_enu_m[is_used]
    if held_out_block_m:
        is_used &= is_held_out(cloud.p_in_enu_m, held_out_block_m)
    returns = reference.returns.near_cameras(centres, reference.max_range_m + reference.margin_m)
    if min(len(returns), int(is_used.sum())) < FEWEST_POINTS:
        return RegisteredMap(leave_unregistered(_NO_FIT), in_range)
    distance_m = float(np.median(range_m[is_used]))
    surface = ReferenceSurface(returns, sigma_m, distance_m)
    # The covariances of the points are mostly what they share, which is the similarity.
    own = find_own_covariances(sights[is_used], require(cloud.sigma_local_m)[is_used])
    fit = register_map(surface, cloud.p_in_enu_m[is_used], own)
    errors = measure_map_errors(fit, distance_m) if fit else leave_unregistered(_NO_FIT)
    return RegisteredMap(errors, in_range, fit, surface.spacing_m)

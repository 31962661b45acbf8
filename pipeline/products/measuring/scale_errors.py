"""The errors of scale and tilt that all volumes of a map share."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import RunFacts, require
from epitransfer.pipeline.core.flight import relative_poses_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.datum import SCALE, TILT
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.points.geoparquet import PointDataset


@dataclass(frozen=True, slots=True)
class ScaleErrors:
    """What all points share and no mean removes, as shares of the lengths."""

    map: float  # one sigma of all lengths
    heights: float  # one sigma of height differences, from the focal length
    tilt: float = 0.0  # one sigma of the slope of the map

    @classmethod
    def from_flight(cls, relative: Iterable[RelativePose], lens_covariances: Iterable[Floats]) -> ScaleErrors:
        """From the relative poses of the pairs and the covariances (10, 10) of the refined lens parameters."""
        shares = []
        for pose in relative:
            length = float(np.linalg.norm(pose.centre))
            along = pose.centre / length
            shares.append(float(np.sqrt(along @ pose.covariance[3:, 3:] @ along)) / length)
        # The first lens parameter is the focal length, as a share.
        focal = max((float(np.sqrt(covariance[0, 0])) for covariance in lens_covariances), default=0.0)
        return cls(float(np.median(shares)), focal)

    @classmethod
    def from_run(
        cls, relative_poses: pa.Table, refined_cameras: pa.Table, facts: RunFacts, points: PointDataset
    ) -> ScaleErrors:
        """From the datum and the shape of a map; for earlier versions, from its pairs."""
        lenses = (np.reshape(one, (10, 10)) for one in refined_cameras.column("lens_covariance").to_pylist())
        scale = cls.from_flight(relative_poses_from_table(relative_poses).values(), lenses)
        if not ((accuracy := facts.fuse.accuracy) and accuracy.within_m):
            return scale
        # An error of the heights tilts the ground over about a quarter of the map's diagonal.
        lever_m = float(np.linalg.norm(np.subtract(points.box[2:], points.box[:2]) * points.ground_scale()[:2])) / 4.0
        if (datum := points.datum) is None or accuracy.shape_m is None:
            return replace(scale, tilt=accuracy.within_m / lever_m)
        of_shape = (accuracy.shape_m**2 - require(accuracy.local_m) ** 2) / lever_m**2
        variances = np.diag(datum.covariance) + of_shape
        parts = [part.datum for part in facts.fuse.parts if part.datum]
        return replace(
            scale,
            map=max([float(np.sqrt(variances[SCALE])), *(part.scale for part in parts)]),
            tilt=max([float(np.sqrt(variances[TILT].mean())), *(part.tilt_rad for part in parts)]),
        )

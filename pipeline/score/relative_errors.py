"""The predicted errors of a map whose shift a score has taken out. Its sigmas must lack that shift too."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
from scipy.linalg import block_diag

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.datum import SCALE, UP, DatumCovariance, similarity_jacobian
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree
from epitransfer.pipeline.score.cloud_comparison import PointCloud


@dataclass(frozen=True)
class PredictedParts:
    """Datum, shape and local error at any place of a map, from the nearest of some of its points. All is in ENU."""

    datum: DatumCovariance
    points: Floats  # (n, 3)
    shape_m: Floats  # (n,) sigmas of their heights, with the local ones
    local_m: Floats  # (n,)

    @classmethod
    def of(cls, cloud: PointCloud, datum: DatumCovariance | None) -> PredictedParts | None:
        """None for points of earlier versions, which do not tell the parts apart."""
        if datum is None or cloud.sigma_shape_m is None or cloud.sigma_local_m is None or not len(cloud.p_in_enu_m):
            return None
        return cls(datum, cloud.p_in_enu_m, cloud.sigma_shape_m, cloud.sigma_local_m)

    @property
    def scale_sigma(self) -> float:
        """Of the whole map, as a share."""
        return float(np.sqrt(self.datum.covariance[SCALE, SCALE]))

    def without_shift(self, centre: Floats, covariance: Floats) -> PredictedParts:
        """After the shift at a place (3,) was measured with a covariance (k, k), on the last k axes, and removed."""
        return self.without(centre, np.arange(3 - len(covariance), 3), covariance)

    def without(self, centre: Floats, parameters: Ints, covariance: Floats) -> PredictedParts:
        """The same for any parameters (k,) of the similarity about that place."""
        change = np.eye(len(self.datum.covariance))
        change[:3] = similarity_jacobian((centre - self.datum.centre)[None])[0]
        change[parameters] = 0.0
        remaining = change @ self.datum.covariance @ change.T
        remaining[np.ix_(parameters, parameters)] = covariance
        return replace(self, datum=DatumCovariance(centre, remaining))

    def on_rig(self, camera: Floats, mounting: Floats) -> PredictedParts:
        """Against a sensor at a camera (3,): its mounting (6, 6) replaces the rotation and the shift of the map."""
        covariance = block_diag(mounting[3:, 3:], mounting[:3, :3], self.datum.covariance[SCALE, SCALE])
        return replace(self, datum=DatumCovariance(camera, covariance))

    def find_datum_covariances(self, places: Floats) -> Floats:
        """(m, 3, 3) the errors that the datum gives places (m, 3)."""
        jacobian = similarity_jacobian(places - self.datum.centre)
        return jacobian @ self.datum.covariance @ jacobian.swapaxes(1, 2)

    def predict_depths(self, places: Floats, rays: Floats, normals: Floats, pixel_m: Floats) -> tuple[Floats, Floats]:
        """The sigmas of depths against a surface: (k, m) of the shape with the local error, and (m,) of the datum.

        Rays (m, 3) of depth 1 meet it at places with normals (m, 3).
        `pixel_m` (k, m) is the noise of the depths by k methods, or NaN.
        """
        rows = self._find_nearest(places)
        gain = normals / np.sum(normals * rays, axis=1, keepdims=True)
        local_m = np.where(np.isnan(pixel_m), self.local_m[rows] / np.abs(rays[:, UP]), pixel_m)
        shape_m = np.hypot(local_m, np.sqrt(self._shared_m2[rows]) * np.linalg.norm(gain, axis=1))
        datum_m2 = np.einsum("ni,nij,nj->n", gain, self.find_datum_covariances(places), gain)
        return shape_m, np.sqrt(np.abs(datum_m2))

    def predict_cloud(self, cloud: PointCloud) -> PointCloud:
        """Points with these covariances. The shape is predicted only for heights, which stand for each axis."""
        if cloud.sigma_shape_m is None:
            return cloud
        of_shape = cloud.sigma_shape_m[:, None, None] ** 2 * np.eye(3)
        return replace(cloud, covariance=of_shape + self.find_datum_covariances(cloud.p_in_enu_m))

    def _find_nearest(self, places: Floats) -> Ints:
        return np.asarray(self._tree.query(places)[1], np.int64)

    @cached_property
    def _tree(self) -> SurfaceTree:
        return SurfaceTree(self.points, balanced_tree=False)

    @cached_property
    def _shared_m2(self) -> Floats:
        return np.maximum(self.shape_m**2 - self.local_m**2, 0.0)

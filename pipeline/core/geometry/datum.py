"""The datum of a map: the similarity that best fits its errors. What remains is its shape (Baarda's S-transformation).

A similarity has seven parameters: the shift (m), the rotation vector (rad) and the scale (a share).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.rotations import skew

UP, TILT, SCALE = 2, slice(3, 5), 6


def similarity_jacobian(arms_m: Floats) -> Floats:
    """(n, 3, 7) how a similarity moves the places that lie (n, 3) from its centre."""
    shift = np.broadcast_to(np.eye(3), (len(arms_m), 3, 3))
    return np.dstack([shift, -skew(arms_m), arms_m])


def height_jacobian(arms_m: Floats) -> Floats:
    """(n, 7) the same for their heights alone."""
    east, north, up = arms_m.T
    zero = np.zeros(len(arms_m))
    return np.array([zero, zero, zero + 1.0, north, -east, zero, up]).T


@dataclass(frozen=True, slots=True)
class DatumCovariance:
    """The predicted error of a map as a whole."""

    centre: Floats  # (3,)
    covariance: Floats  # (7, 7) of the similarity about it

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> DatumCovariance:
        """From the metadata of the points."""
        return cls(np.array(stored["centre"]), np.array(stored["covariance"]))

    def to_json(self) -> dict[str, Any]:
        """For the metadata of the points."""
        return {"centre": self.centre.tolist(), "covariance": self.covariance.tolist()}

    def add_shift(self, variance_m2: Floats) -> DatumCovariance:
        """With a further error (3,) of the place of the whole map; a negative one takes such an error out."""
        return DatumCovariance(self.centre, self.covariance + np.diag([*variance_m2, 0.0, 0.0, 0.0, 0.0]))

    def convert(self, centre: Floats, jacobian: Floats) -> DatumCovariance:
        """The same error in other coordinates: their centre (3,), and the derivative (3, 3) of their metres."""
        left, _, right = np.linalg.svd(jacobian)
        rotation = left @ right
        change = np.eye(7)
        change[:3, :3] = jacobian
        # On mirrored axes, a rotation has the other sign.
        change[3:6, 3:6] = rotation * np.linalg.det(rotation)
        covariance = change @ self.covariance @ change.T
        return DatumCovariance(centre, (covariance + covariance.T) / 2.0)


@dataclass(frozen=True, slots=True)
class FlightDatum(DatumCovariance):
    """The datum in ENU, and what it has in common with the poses."""

    with_frames: Floats  # (n + 1, 6, 7) covariances with each frame of `PoseCovariances`; the last is LENS

    def height_variances(self, p_in_enu_m: Floats, jacobian: AnyArray, ref: int, src: int) -> Floats:
        """(n,) by how much the variances of heights fall without the datum, m^2.

        `jacobian` (n, 18) has the derivatives of the heights by the errors of ref, of src and of the lenses.
        """
        by_datum = height_jacobian(p_in_enu_m - self.centre)
        with_datum = jacobian @ self.with_frames[[ref, src, -1]].reshape(18, 7)
        return np.einsum("nk,nk->n", 2.0 * with_datum - by_datum @ self.covariance, by_datum)

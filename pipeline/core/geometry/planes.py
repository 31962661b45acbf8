"""Planes through n groups of k neighbouring points each: as heights over a map, or with any normal."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Singles


class HeightPlanes(NamedTuple):
    """The third coordinate as a linear function of the first two."""

    middle: Floats  # (n, 3) mean of the points
    slope: Floats  # (n, 2)
    above: Floats  # (k, n) height of each point above the plane
    scatter: Floats  # (n,) their root mean square, with k - 3 degrees of freedom
    moments: Floats  # (n, 2, 2) of the places about their middle: the information about the slope, for unit noise

    def height_at(self, xy: Floats) -> Floats:
        """(n,) the height of each plane at a place (n, 2), or at one place (2,)."""
        return self.middle[:, 2] + np.sum(self.slope * (xy - self.middle[:, :2]), axis=1)


def fit_heights(near: Floats | Singles, damping: float = 1e-9) -> HeightPlanes:
    """Fits planes to points (n, k, 3). `damping`, a share of the moments, keeps them level across points on a line."""
    # With the groups along the last axis, the sums run over whole rows, which is several times faster.
    points: AnyArray = np.ascontiguousarray(near.T)
    middle = points.mean(axis=1)
    x, y, z = points - middle[:, None]
    xx, xy, yy, xz, yz = (np.einsum("kn,kn->n", *two) for two in ((x, x), (x, y), (y, y), (x, z), (y, z)))
    xx, yy = xx + damping * (xx + yy), yy + damping * (xx + yy)
    slope = np.array([yy * xz - xy * yz, xx * yz - xy * xz]) / np.where(xx > 0.0, xx * yy - xy * xy, np.inf)
    above = z - slope[0] * x - slope[1] * y
    scatter = np.sqrt(np.einsum("kn,kn->n", above, above) / (len(above) - 3))
    return HeightPlanes(middle.T, slope.T, above, scatter, np.array([[xx, xy], [xy, yy]]).T)


def fit_normals(near: Floats) -> tuple[Floats, Floats, Floats]:
    """The middle (n, 3) of points (n, k, 3), their upward normal (n, 3), and their variances (n, 3), smallest first."""
    middle = near.mean(axis=1)
    around = near - middle[:, None]
    variances, axes = np.linalg.eigh(around.swapaxes(1, 2) @ around / near.shape[1])
    return middle, np.where(axes[:, 2:, 0] < 0.0, -axes[:, :, 0], axes[:, :, 0]), np.maximum(variances, 0.0)


def measure_noise(scatter: Floats) -> float:
    """The noise of a survey, from the scatter (n,) of a dozen neighbours about their plane at many places."""
    # A low quantile, since trees may cover most of a site. The factor makes it a sigma.
    return 1.25 * float(np.quantile(scatter, 0.2))

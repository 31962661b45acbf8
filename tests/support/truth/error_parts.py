"""Splits the true errors of a map into datum, shape and local ones, by other means than the product."""

import numpy as np
from scipy.spatial import KDTree

_NEIGHBOURS = 16


def list_moves(arms_m):
    """(n, 3, 7) what shift, rotation vector and scale do to places (n, 3) around their centre."""
    shifts = [np.broadcast_to(axis, arms_m.shape) for axis in np.eye(3)]
    return np.stack([*shifts, *(np.cross(axis, arms_m) for axis in np.eye(3)), arms_m], axis=2)


def fit_similarity(arms_m, off_m):
    """The similarity (7,) in errors (n, 3), without outliers, and the errors (n, 3) that it leaves."""
    moves, used = list_moves(arms_m), np.ones(len(arms_m), bool)
    for _ in range(4):
        found = np.linalg.lstsq(moves[used].reshape(-1, 7), off_m[used].ravel())[0]
        left_m = off_m - moves @ found
        length_m = np.linalg.norm(left_m, axis=1)
        used = length_m < 4.0 * np.median(length_m)
    return found, left_m


def remove_shared(xyz, errors_m):
    """The errors (n,) of points (n, 3) without those of their neighbours."""
    near = KDTree(xyz).query(xyz, _NEIGHBOURS + 1)[1][:, 1:]
    return errors_m - np.median(errors_m[near], axis=1)


def measure_parts(points, off_m, datum):
    """The errors of each part in their stated sigmas. `points` is a data frame in metres; quality 4 is left out."""
    used = np.isfinite(off_m[:, 0]) & (points.quality < 4).to_numpy()
    xyz = points[["x", "y", "z"]].to_numpy()[used]
    found, left_m = fit_similarity(xyz - datum.centre, off_m[used])
    own_m = remove_shared(xyz, left_m[:, 2])
    in_sigmas = found / np.sqrt(np.diag(datum.covariance))
    return {
        "datum": in_sigmas,
        "datum: shift": in_sigmas[:3],
        "datum: rotation": in_sigmas[3:6],
        "datum: scale": in_sigmas[6:],
        "shape": left_m[:, 2] / points.sigma_shape_m.to_numpy()[used],
        "local": own_m / points.sigma_local_m.to_numpy()[used],
    }

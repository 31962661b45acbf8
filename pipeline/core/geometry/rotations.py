"""Rotations: quaternions (w, x, y, z), rotation vectors, and the attitude conventions of drones.

A camera's axes are right-down-forward (RDF); a gimbal's are forward-right-down (FRD) with x along the optical axis,
measured against local north-east-down (NED) in the order yaw, pitch, roll (intrinsic ZYX). World is east-north-up
(ENU).
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

ENU_FROM_NED: Floats = np.array([[0.0, 1.0, 0.0], [1.0, 0.0, 0.0], [0.0, 0.0, -1.0]])
# FRD axes of a camera body written in RDF: forward is z, right is x, down is y.
FRD_FROM_RDF: Floats = np.array([[0.0, 0.0, 1.0], [1.0, 0.0, 0.0], [0.0, 1.0, 0.0]])


def skew(v: Floats) -> Floats:
    """The cross-product matrix (..., 3, 3) of v (..., 3): `skew(v) @ w` is v x w."""
    v = np.asarray(v, np.float64)
    out = np.zeros((*v.shape, 3))
    out[..., 0, 1], out[..., 0, 2], out[..., 1, 2] = -v[..., 2], v[..., 1], -v[..., 0]
    out[..., 1, 0], out[..., 2, 0], out[..., 2, 1] = v[..., 2], -v[..., 1], v[..., 0]
    return out


def split_components(vectors: Floats) -> Floats:
    """(k, ...) contiguous arrays of the components of vectors (..., k)."""
    return vectors.transpose(-1, *range(vectors.ndim - 1)).copy()


def cross(a: Floats, b: Floats) -> Floats:
    """Cross products (..., 3); np.cross takes several times as long for a few hundred vectors."""
    return np.stack(cross_components([a[..., i] for i in range(3)], [b[..., i] for i in range(3)]), axis=-1)


def cross_components(a: Sequence[Floats] | Floats, b: Sequence[Floats] | Floats) -> tuple[Floats, Floats, Floats]:
    """As `cross`, for vectors with one array per component."""
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


def rotation_from_vector(v: Floats) -> Floats:
    """Rotation matrix (..., 3, 3) of a rotation vector (..., 3) in rad (Rodrigues)."""
    v = np.asarray(v, np.float64)
    if v.ndim == 1 and 1e-8 <= (length := math.hypot(*v.tolist())) < math.inf:
        # Fits call this at every step, and arrays of three take ten times as long as numbers.
        (x, y, z), sine, cosine = (v / length).tolist(), math.sin(length), math.cos(length)
        p, q, r, rest = sine * x, sine * y, sine * z, 1.0 - cosine
        return np.array(
            [
                (cosine + rest * x * x, rest * x * y - r, rest * x * z + q),
                (rest * x * y + r, cosine + rest * y * y, rest * y * z - p),
                (rest * x * z - q, rest * y * z + p, cosine + rest * z * z),
            ]
        )
    angle = np.linalg.norm(v, axis=-1)[..., None, None]
    k = skew(v)
    small = angle < 1e-8
    safe = np.where(small, 1.0, angle)
    a = np.where(small, 1.0 - angle**2 / 6.0, np.sin(safe) / safe)
    b = np.where(small, 0.5 - angle**2 / 24.0, (1.0 - np.cos(safe)) / safe**2)
    return np.eye(3) + a * k + b * (k @ k)


def rotation_from_quaternion(q_wxyz: Floats) -> Floats:
    """Rotation matrix (..., 3, 3) of a quaternion (..., 4), w first; normalises it."""
    q = np.asarray(q_wxyz, np.float64)
    q = q / np.linalg.norm(q, axis=-1, keepdims=True)
    w, v = q[..., :1, None], q[..., 1:]
    vv = v[..., :, None] * v[..., None, :]
    dot = np.sum(v * v, axis=-1)[..., None, None]
    return (w**2 - dot) * np.eye(3) + 2.0 * vv + 2.0 * w * skew(v)


def quaternion_from_rotation(rotation: Floats) -> Floats:
    """Unit quaternion (..., 4), w first and not negative, by Shepperd's method, which is well-conditioned."""
    r = np.asarray(rotation, np.float64)
    trace = np.trace(r, axis1=-2, axis2=-1)
    diagonal = np.diagonal(r, axis1=-2, axis2=-1)
    # Rows of 4 q q^T, one per pivot.
    k = np.empty((*r.shape[:-2], 4, 4))
    k[..., 0, 0] = 1.0 + trace
    for i in range(3):
        k[..., i + 1, i + 1] = 1.0 - trace + 2.0 * diagonal[..., i]
    for i, (a, b) in enumerate(((2, 1), (0, 2), (1, 0))):
        k[..., 0, i + 1] = k[..., i + 1, 0] = r[..., a, b] - r[..., b, a]
    for i, j in ((0, 1), (0, 2), (1, 2)):
        k[..., i + 1, j + 1] = k[..., j + 1, i + 1] = r[..., i, j] + r[..., j, i]
    pivot = np.argmax(np.diagonal(k, axis1=-2, axis2=-1), axis=-1)
    q = np.take_along_axis(k, pivot[..., None, None], axis=-2)[..., 0, :]
    q = q / np.linalg.norm(q, axis=-1, keepdims=True)
    return np.where(q[..., :1] < 0.0, -q, q)


def ned_from_frd(yaw_rad: Floats | float, pitch_rad: Floats | float, roll_rad: Floats | float) -> Floats:
    """Attitude (..., 3, 3) of an FRD body in NED.

    Yaw is clockwise from true north, pitch positive nose up, roll positive right side down.
    """
    yaw, pitch, roll = np.broadcast_arrays(*(np.asarray(a, np.float64) for a in (yaw_rad, pitch_rad, roll_rad)))
    cy, sy, cp, sp, cr, sr = np.cos(yaw), np.sin(yaw), np.cos(pitch), np.sin(pitch), np.cos(roll), np.sin(roll)
    rows = (
        (cy * cp, cy * sp * sr - sy * cr, cy * sp * cr + sy * sr),
        (sy * cp, sy * sp * sr + cy * cr, sy * sp * cr - cy * sr),
        (-sp, cp * sr, cp * cr),
    )
    return np.stack([np.stack(row, axis=-1) for row in rows], axis=-2)


def enu_from_cam(yaw_rad: Floats | float, pitch_rad: Floats | float, roll_rad: Floats | float) -> Floats:
    """Attitude (..., 3, 3) of an RDF camera in ENU from the yaw, pitch and roll of its optical axis.

    At pitch -90 deg and yaw 0 the camera looks straight down, with north at the top of the image.
    """
    return ENU_FROM_NED @ ned_from_frd(yaw_rad, pitch_rad, roll_rad) @ FRD_FROM_RDF


def gimbal_angles(rotation_enu_from_cam: Floats) -> Floats:
    """Yaw, pitch and roll (..., 3) in rad of a camera; the inverse of `enu_from_cam` for |pitch| <= 90 deg.

    Yaw and roll are ambiguous for a camera that looks straight up or down; roll is then 0.
    """
    r = ENU_FROM_NED.T @ np.asarray(rotation_enu_from_cam, np.float64) @ FRD_FROM_RDF.T
    pitch = -np.arcsin(np.clip(r[..., 2, 0], -1.0, 1.0))
    level = np.hypot(r[..., 0, 0], r[..., 1, 0])
    vertical = level < 1e-9
    yaw = np.where(vertical, np.arctan2(-r[..., 0, 1], r[..., 1, 1]), np.arctan2(r[..., 1, 0], r[..., 0, 0]))
    roll = np.where(vertical, 0.0, np.arctan2(r[..., 2, 1], r[..., 2, 2]))
    return np.stack([yaw, pitch, roll], axis=-1)


def mount_angles(body_from_sensor: Floats) -> Floats:
    """(3,) yaw, pitch and roll of a sensor on a body, both FRD; the inverse of `ned_from_frd`."""
    return gimbal_angles(ENU_FROM_NED @ body_from_sensor @ FRD_FROM_RDF)


def gimbal_error_axes(rotation_enu_from_cam: Floats) -> Floats:
    """The ENU axes (..., 3, 3), in columns, about which small yaw, pitch and roll errors rotate a camera on a gimbal.

    A drone's gimbal rotates about the vertical, then the level forward axis, then the camera's right axis. Euler angles
    do not work here: for a camera that looks straight down, yaw and roll have the same axis.
    """
    right = np.asarray(rotation_enu_from_cam, np.float64)[..., :, 0]
    down = np.broadcast_to(np.array([0.0, 0.0, -1.0]), right.shape)
    forward = cross(np.array([0.0, 0.0, 1.0]), right)
    # If the camera's right axis is vertical, any level axis works for roll.
    length = np.linalg.norm(forward, axis=-1, keepdims=True)
    forward = np.where(length > 1e-9, forward / np.maximum(length, 1e-9), np.array([0.0, 1.0, 0.0]))
    return np.stack([down, right, forward], axis=-1)


def look_straight_down(rotations_enu_from_cam: Floats) -> bool:
    """Whether four in five of the cameras (n, 3, 3) look down within 7 deg."""
    return bool(np.quantile(-rotations_enu_from_cam[:, 2, 2], 0.2) > np.cos(np.radians(7.0)))


def vector_from_rotation(rotation: Floats) -> Floats:
    """Rotation vector (..., 3) in rad of a matrix (..., 3, 3); the inverse of `rotation_from_vector` below 180 deg."""
    q = quaternion_from_rotation(rotation)
    sine = np.linalg.norm(q[..., 1:], axis=-1, keepdims=True)
    angle = 2.0 * np.arctan2(sine, q[..., :1])
    return np.where(sine > 1e-12, angle / np.maximum(sine, 1e-12), 2.0) * q[..., 1:]

"""The vertical vanishing point of a model, from the straight edges of walls, poles and furniture in its photos.

LSD (Grompone von Gioi et al., PAMI 2010) finds the edges. Each spans a plane with its camera's centre, and the planes
of all vertical edges contain the vertical.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, ImageFile
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.ingest.orientation.links import unit_vectors
from epitransfer.pipeline.inputs.images.cache import read_working_copy
from epitransfer.pipeline.inputs.images.fixed_pattern import shows_scene
from epitransfer.pipeline.inputs.images.reading import resize_quickly, to_full_pixels

# More photos do not change the result.
_MOST_PHOTOS = 10
_LONG_SIDE_PX, _SHORTEST_EDGE_PX = 800, 25.0
# The search goes this far from the assumed vertical, in steps of this size.
_REACH_RAD, _STEP_RAD = np.radians(25.0), np.radians(1.0)
# Sigma of the angle between the vertical and the plane of a vertical edge.
_EDGE_SIGMA_RAD = np.radians(1.0)
# A vanishing point needs edges in this many planes, and this many times the support of the median direction.
_FEWEST_EDGES, _LEAST_CONTRAST = 15.0, 2.5
# Errors of the lens and of the building are the same for many edges. So all count as this many independent ones.
_INDEPENDENT = 20.0
# Sigmas of the result: from a lens without calibration, and from things that lean, such as trees, at a contrast of 1.
_LENS_SIGMA_RAD, _LEAN_SIGMA_RAD = np.radians(2.5), np.radians(15.0)
_ROUNDS = 5


@dataclass(frozen=True, slots=True)
class VanishingPoint:
    """The direction of the vertical edges, in the frame of a model."""

    up: Floats  # (3,) unit vector
    sigma_rad: float


def find_vanishing_point(
    poses: Mapping[str, FirstPose], images: Mapping[str, ImageFile], cache: Path, assumed_up: Floats
) -> VanishingPoint | None:
    """The vanishing point near the direction `assumed_up` (3,); None if the photos show no clear one."""
    names = list(poses)
    rows = np.unique(np.linspace(0, len(names) - 1, _MOST_PHOTOS).round().astype(int))
    normals = []
    for name in (names[row] for row in rows):
        ends_px = _detect_edges(images[name], poses[name].camera, cache)
        rays = poses[name].camera.rays(ends_px.reshape(-1, 2)).reshape(-1, 2, 3)
        normals.append(unit_vectors(np.cross(rays[:, 0], rays[:, 1])) @ poses[name].rotation.T)
    return fit_vanishing_point(np.concatenate(normals), assumed_up)


def fit_vanishing_point(normals: Floats, assumed_up: Floats) -> VanishingPoint | None:
    """As `find_vanishing_point`, from the unit normals (n, 3) of the planes of all edges."""
    normals = normals[np.abs(normals @ assumed_up) < np.sin(2.0 * _REACH_RAD)]
    candidates = _list_directions_around(assumed_up)
    support = _weigh_edges(normals, candidates).sum(axis=0)
    contrast = support.max() / max(float(np.median(support)), 1.0)
    if support.max() < _FEWEST_EDGES or contrast < _LEAST_CONTRAST:
        return None
    up = candidates[np.argmax(support)]
    for _ in range(_ROUNDS):
        weights = _weigh_edges(normals, up[None])
        spread, axes = np.linalg.eigh((weights * normals).T @ normals / weights.sum())
        up = axes[:, 0] * np.sign(axes[:, 0] @ up)
    if _count_planes(normals, up) < _FEWEST_EDGES:
        return None
    # Planes that are nearly the same leave the direction open along them.
    sigma_rad = _EDGE_SIGMA_RAD / np.sqrt(_INDEPENDENT * max(spread[1], 1e-9))
    return VanishingPoint(up, math.hypot(sigma_rad, _LENS_SIGMA_RAD, _LEAN_SIGMA_RAD / contrast))


def _count_planes(normals: Floats, direction: Floats) -> float:
    """How many different planes contain a direction. The pieces of one road share a plane, and any two roads meet."""
    near = normals[np.abs(normals @ direction) < 4.0 * _EDGE_SIGMA_RAD]
    squared_sines = 1.0 - (near @ near.T) ** 2
    pieces = np.exp(-0.5 * squared_sines / _EDGE_SIGMA_RAD**2).sum(axis=1)
    return float(np.sum(_weigh_edges(near, direction[None])[:, 0] / pieces))


def _detect_edges(image: ImageFile, camera: Camera, cache: Path) -> Floats:
    """(n, 2, 2) the pixels at both ends of the straight edges of a photo."""
    full = camera.width, camera.height
    scale = min(1.0, _LONG_SIDE_PX / max(full))
    size = round(scale * full[0]), round(scale * full[1])
    found = cv2.createLineSegmentDetector().detect(resize_quickly(read_working_copy(image, cache), size))[0]
    ends = np.empty((0, 2, 2)) if found is None else np.reshape(found, (-1, 2, 2)).astype(np.float64)
    is_long = np.linalg.norm(ends[:, 0] - ends[:, 1], axis=1) > _SHORTEST_EDGE_PX
    ends_px = to_full_pixels(ends[is_long].reshape(-1, 2), size, full).reshape(-1, 2, 2)
    return ends_px[shows_scene(image, ends_px.mean(axis=1), full)]


def _list_directions_around(middle: Floats) -> Floats:
    """(k, 3) unit vectors within the reach of the search."""
    steps = np.arange(-_REACH_RAD, _REACH_RAD, _STEP_RAD)
    offsets = np.stack(np.meshgrid(steps, steps), axis=-1).reshape(-1, 2)
    offsets = offsets[np.linalg.norm(offsets, axis=1) < _REACH_RAD]
    across = np.linalg.svd(middle[None])[2][1:]
    return unit_vectors(middle + offsets @ across)


def _weigh_edges(normals: Floats, directions: Floats) -> Floats:
    """(n, k) how well each edge fits each direction, from 0 to 1."""
    return np.exp(-0.5 * (normals @ directions.T / _EDGE_SIGMA_RAD) ** 2)

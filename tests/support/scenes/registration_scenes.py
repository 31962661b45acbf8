"""Generated ground with a survey of it, and a map whose neighbouring points share their errors."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

Ground = Callable[[Floats], Floats]
DISTANCE_M, NOISE_M = 40.0, 0.03
_HOUSES = np.array([(-24.0, -19.0), (3.0, -27.0), (26.0, -8.0), (-17.0, 14.0), (14.0, 23.0), (-2.0, -3.0)])
_HALF_M, _ROOF_M, _EAVES_M = 5.0, 6.0, 0.4
_PATCHES = 12


def flat(xy: Floats) -> Floats:
    return np.zeros(len(xy))


def ridges(xy: Floats) -> Floats:
    """They run north."""
    return 1.5 * np.sin(xy[:, 0] / 7.0) + np.sin(xy[:, 0] / 16.0)


def hills(xy: Floats) -> Floats:
    x, y = xy.T
    return 2.5 * np.sin(x / 9.0) * np.cos(y / 11.0) + 1.5 * np.sin((x + 2.0 * y) / 17.0)


def town(xy: Floats, half_m: float = _HALF_M + _EAVES_M) -> Floats:
    """Flat roofs with eaves, on flat ground."""
    return _ROOF_M * np.any(np.abs(xy[:, None] - _HOUSES).max(axis=2) < half_m, axis=1)


def draw_returns(ground: Ground, rng: np.random.Generator, half_m: float = 50.0, count: int = 30_000) -> Floats:
    """(n, 3) from straight above, so without walls."""
    xy = rng.uniform(-half_m, half_m, (count, 2))
    return np.column_stack([xy, ground(xy) + rng.normal(0.0, NOISE_M, count)])


def draw_map(ground: Ground, rng: np.random.Generator, half_m: float = 40.0, count: int = 1200) -> Floats:
    """(n, 3) points. Each has noise, and shares an error of the same size with its patch, as of one photo."""
    xy = rng.uniform(-half_m, half_m, (count, 2))
    points = np.column_stack([xy, ground(xy)])
    if ground is town:
        points[:, 2], walls = town(xy, _HALF_M), count // 4
        outward = rng.choice([(1.0, 0.0), (0.0, 1.0), (-1.0, 0.0), (0.0, -1.0)], walls)
        along = outward[:, ::-1] * rng.uniform(-_HALF_M, _HALF_M, (walls, 1))
        points[:walls, :2] = rng.choice(_HOUSES, walls) + _HALF_M * outward + along
        points[:walls, 2] = rng.uniform(1.0, _ROOF_M - 1.0, walls)
    column, row = np.floor((points[:, :2] / half_m + 1.0) * _PATCHES / 2.0).astype(int).T
    shared_m = rng.normal(0.0, NOISE_M, (_PATCHES, _PATCHES, 3))[column, row]
    return points + shared_m + rng.normal(0.0, NOISE_M, points.shape)

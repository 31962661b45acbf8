"""Errors (n, 3) in metres that a GNSS receiver gives n photos, and the scale of a plain similarity."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

NOISE_M, STEP_M, JUMP_M = 0.04, 0.05, 0.5


def draw_noise(rng: np.random.Generator, n: int) -> Floats:
    """Independent errors."""
    return rng.normal(0.0, NOISE_M, (n, 3))


def draw_walk(rng: np.random.Generator, n: int) -> Floats:
    """Noise, and a random step at each photo."""
    return draw_noise(rng, n) + np.cumsum(rng.normal(0.0, STEP_M, (n, 3)), axis=0)


def draw_jumps(rng: np.random.Generator, n: int) -> Floats:
    """Noise, and two lasting jumps."""
    return draw_noise(rng, n) + (np.arange(n)[:, None] >= rng.integers(1, n, 2)) @ rng.normal(0.0, JUMP_M, (2, 3))


RECEIVERS: dict[str, Callable[[np.random.Generator, int], Floats]] = {
    "walks": draw_walk,
    "jumps": draw_jumps,
    "only noisy": draw_noise,
}


def measure_scale(shape_m: Floats, positions_m: Floats) -> float:
    """The scale of the similarity that fits a shape (n, 3) to positions (n, 3) by least squares."""
    shape_m, positions_m = shape_m - shape_m.mean(axis=0), positions_m - positions_m.mean(axis=0)
    return float(np.linalg.svd(positions_m.T @ shape_m, compute_uv=False).sum() / np.sum(shape_m**2))

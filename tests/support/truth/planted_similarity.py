"""Plants a shift, a turn, a tilt and a scale in the points of a map, and finds them again from the true points."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

PARAMETERS = ("east_m", "north_m", "up_m", "turn_deg", "tilt_deg", "scale_percent")


def draw_similarity(rng: np.random.Generator) -> dict[str, float]:
    """Errors of the size that plain GNSS leaves, and up to three times as large."""
    sizes = (3.0, 3.0, 5.0, 1.0, 1.0, 1.5)
    drawn = {name: rng.uniform(-size, size) for name, size in zip(PARAMETERS, sizes, strict=True)}
    return drawn | {"tilt_deg": abs(drawn["tilt_deg"]), "high_side_deg": rng.uniform(0.0, 360.0)}


def plant_similarity(points: Floats, errors: Mapping[str, float]) -> Floats:
    """(n, 3) points with these errors about their mean; the turn is anticlockwise."""
    east, north, up, turn_deg, tilt_deg, scale_percent = (errors.get(name, 0.0) for name in PARAMETERS)
    around = points - points.mean(axis=0)
    high_side = 1j * np.exp(-1j * np.radians(errors.get("high_side_deg", 0.0)))
    plan = (around[:, 0] + 1j * around[:, 1]) * np.exp(1j * np.radians(turn_deg)) / high_side
    profile = (plan.real + 1j * around[:, 2]) * np.exp(1j * np.radians(tilt_deg))
    plan = (profile.real + 1j * plan.imag) * high_side
    moved = (1.0 + scale_percent / 100.0) * np.column_stack([plan.real, plan.imag, profile.imag])
    return points.mean(axis=0) + moved + (east, north, up)


def measure_similarity(points: Floats, true: Floats, middle: Floats) -> dict[str, float]:
    """The errors of points (n, 3) at a place (3,), by least squares: a plane in the heights, then Helmert's plan."""
    off, mean = points - true, points.mean(axis=0)
    around = points - mean
    terms = np.column_stack([np.ones(len(off)), around[:, :2]])
    # A wrong scale stretches the relief, which is no tilt.
    relief = around[:, 2] - terms @ np.linalg.lstsq(terms, around[:, 2])[0]
    tilted = np.linalg.lstsq(np.column_stack([terms, relief]), off[:, 2])[0][:3]
    ours, theirs = around[:, :2] @ (1, 1j), (true - true.mean(axis=0))[:, :2] @ (1, 1j)
    # The tilt moves high points aside.
    ours = ours + around[:, 2] * (tilted[1:] @ (1, 1j))
    factor = np.vdot(theirs, ours) / np.vdot(theirs, theirs)
    # A larger map of a slope is higher at its upper end, but not tilted.
    slope = tilted[1:] - (1.0 - 1.0 / abs(factor)) * np.linalg.lstsq(terms, around[:, 2])[0][1:]
    aside = middle - mean
    shift = off[:, :2].mean(axis=0) @ (1, 1j) + (1.0 - 1.0 / factor) * (aside[:2] @ (1, 1j))
    return {
        "east_m": shift.real,
        "north_m": shift.imag,
        "up_m": tilted @ (1.0, *aside[:2]),
        "turn_deg": np.angle(factor, deg=True),
        "tilt_deg": np.degrees(np.hypot(*slope)),
        "scale_percent": 100.0 * (abs(factor) - 1.0),
        "horizontal_m": np.median(np.hypot(*off[:, :2].T)),
    }

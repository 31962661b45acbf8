"""How much of a map a measurement speaks for.

Shift, tilt and doming change slowly across a map, so measured places speak for all that lies between them.
Distances count in the map's own spread along each axis: a strip needs places at both ends and on both sides.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

_Places = NDArray[np.float64]

LEAST_SPAN = 0.8
"""A measurement that spans this share of the points stands for the whole map."""
# How far beyond their convex hull places still speak, in standard deviations of the map. A square is 3.5 wide.
CHECKPOINT_MARGIN = 0.75
SURFACE_MARGIN = 0.2
# Keeps the spread of a map that is a line invertible, m².
_LEAST_VARIANCE = 1e-9


def measure_span(measured: _Places, mapped: _Places, margin: float) -> float:
    """The share of the places of a map (n, 2) that lie between the measured ones (m, 2), or within a margin."""
    import shapely  # noqa: PLC0415 - slow, and `status` seldom needs it

    hull = shapely.multipoints(_whiten(measured, mapped)).convex_hull
    return float(np.mean(shapely.contains_xy(hull.buffer(margin), _whiten(mapped, mapped))))


def measure_extrapolation(measured: _Places, mapped: _Places) -> float:
    """The factor by which a tilt about the measured places is larger over the map than at them; at least 1."""
    near = _whiten(measured, mapped)
    middle = near.mean(axis=0)
    of_map = np.mean((_whiten(mapped, mapped) - middle) ** 2)
    of_measured = max(np.mean((near - middle) ** 2), _LEAST_VARIANCE)
    return max(float(np.sqrt(of_map / of_measured)), 1.0)


def format_places(places: _Places) -> str:
    """Places (n, 2) as WKT, which takes one line in the manifest."""
    return f"MULTIPOINT ({', '.join(f'({east:.2f} {north:.2f})' for east, north in places.tolist())})"


def parse_places(text: str) -> _Places:
    """The places (n, 2) that `format_places` wrote."""
    import shapely  # noqa: PLC0415 - as above

    return np.asarray(shapely.get_coordinates(shapely.from_wkt(text)), np.float64)


def _whiten(places: _Places, mapped: _Places) -> _Places:
    covariance = np.cov(mapped.T, bias=True) + _LEAST_VARIANCE * np.eye(2)
    return np.asarray(np.linalg.solve(np.linalg.cholesky(covariance), (places - mapped.mean(axis=0)).T).T, np.float64)

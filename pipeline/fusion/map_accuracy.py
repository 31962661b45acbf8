"""How accurate a map is: of single points, all over the map, and of the map as a whole."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from pipeline.engine.tables import count_rows, read_columns
from pipeline.fusion.covariances import error_factors, error_sources
from pipeline.fusion.depth_observations import DepthObservations
from pipeline.geometry.poses import PoseCovariances
from pipeline.points.selection import WORST_QUALITY

# Places in each pair whose heights are compared.
_PLACES = 5
# Places with so many times the usual sigma do not count as typical.
_UNTYPICAL = 4.0
# The typical error is that of about so many points.
_MOST_POINTS = 1_000_000


def summarize_accuracy(spread: Sequence[DepthObservations], errors: PoseCovariances, points: Path) -> dict[str, float]:
    """One sigma of heights, m: beside their neighbours, within the map, and of the whole map; and the worst share.

    `horizontal_m` is the whole horizontal sigma of the median point. `spread` comes from `spread_places`.
    """
    files = sorted(points.glob("*.parquet"))
    step = 1 + sum(pq.read_metadata(file).num_rows for file in files) // _MOST_POINTS
    names = ["sigma_local_m", "sigma_x_m", "sigma_y_m"]
    tables = (read_columns(file, names) for file in files)
    local, east, north = np.hstack([np.array([table[name].to_numpy()[::step] for name in names]) for table in tables])
    local_m = float(np.median(local))
    quality = count_rows(points, ["quality"])
    bent_m, shared_m = _map_errors(spread, errors)
    return {
        "local_m": local_m,
        "within_m": float(np.hypot(local_m, bent_m)),
        "shared_m": shared_m,
        "horizontal_m": float(np.median(np.hypot(east, north))),
        "worst_share": quality[WORST_QUALITY,] / quality.total(),
    }


def spread_places(observed: Iterable[DepthObservations], pairs: Collection[int]) -> list[DepthObservations]:
    """A few observations of each pair with one of these numbers."""
    return [
        seen.take(np.linspace(0, len(seen) - 1, _PLACES).astype(np.int64))
        for seen in observed
        if int(seen.pair[0]) in pairs
    ]


def _map_errors(spread: Sequence[DepthObservations], errors: PoseCovariances) -> tuple[float, float]:
    """One sigma of the heights relative to their mean, and of this mean, from the errors of poses and lenses, m."""
    if not spread:
        return 0.0, 0.0
    of_height = np.concatenate([error_factors(some.jacobian)[:, :, 2] for some in spread]).reshape(-1, 6)
    source = np.concatenate([error_sources(some, errors) for some in spread]).ravel()
    blocks, _ = errors.covariance_blocks(*np.broadcast_arrays(source[:, None], source[None]))
    covariance = np.einsum("ia,ijab,jb->ij", of_height, blocks, of_height)
    covariance = covariance.reshape(len(source) // 3, 3, -1, 3).sum(axis=(1, 3))
    # A few photos that only the log holds would dominate the mean square.
    variance = np.diag(covariance)
    from_others = np.median(np.abs(variance[:, None] + variance - 2.0 * covariance), axis=1)
    typical = from_others <= _UNTYPICAL**2 * np.median(from_others)
    covariance = covariance[np.ix_(typical, typical)]
    mean_m2 = float(covariance.mean())
    return float(np.sqrt(max(np.trace(covariance) / len(covariance) - mean_m2, 0.0))), float(np.sqrt(mean_m2))

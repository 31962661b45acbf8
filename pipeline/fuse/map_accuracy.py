"""How accurate a map is whose poses an earlier version has refined. It has no datum, so a few pairs stand for it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from epitransfer.pipeline.core.files.tables import count_rows, read_columns
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import PoseCovariances
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.fuse.covariances import error_factors, error_sources
from epitransfer.pipeline.fuse.depth_observations import DepthObservations

# Places in each pair whose heights are compared.
_PLACES = 5
# More places in each pair, out to the edges of its photos, among which the worst ones are found.
_MORE_PLACES = 100
# The share of the places that count as the worst.
_WORST_SHARE = 0.05
# Places with 4 times the usual sigma do not count as typical.
_UNTYPICAL = 4.0
# The typical error is that of about 1,000,000 points.
_MOST_POINTS = 1_000_000


def summarize_accuracy(spread: Sequence[DepthObservations], errors: PoseCovariances, points: Path) -> dict[str, float]:
    """One sigma of heights, m: beside their neighbours, within the map, and of the whole map; and the worst share.

    `horizontal_m` is the whole horizontal sigma of the median point. `worst_m` is two sigmas within the map, where the
    worst 5 % of the places begin. `spread` comes from `spread_places`.
    """
    files = sorted(points.glob("*.parquet"))
    step = 1 + sum(pq.read_metadata(file).num_rows for file in files) // _MOST_POINTS
    names = ["sigma_local_m", "sigma_x_m", "sigma_y_m", "sigma_z_m"]
    tables = (read_columns(file, names) for file in files)
    local, east, north, up = np.hstack(
        [np.array([table[name].to_numpy()[::step] for name in names]) for table in tables]
    )
    local_m = float(np.median(local))
    quality = count_rows(points, ["quality"])
    bent_m, shared_m, each_m = _map_errors(spread, errors)
    # Any point may lie at any place.
    within = np.hypot(np.quantile(local, np.linspace(0.0005, 0.9995, 1000))[:, None], each_m)
    # One weak pair can lead the few places. No point is further from the map's mean than both sigmas allow.
    worst_m = min(np.quantile(within, 1.0 - _WORST_SHARE), np.quantile(up, 1.0 - _WORST_SHARE) + shared_m)
    return {
        "local_m": local_m,
        "within_m": float(np.hypot(local_m, bent_m)),
        "worst_m": 2.0 * float(worst_m),
        "shared_m": shared_m,
        "horizontal_m": float(np.median(np.hypot(east, north))),
        "worst_share": quality[WORST_QUALITY,] / quality.total(),
    }


def spread_places(observed: Iterable[DepthObservations], pairs: Collection[int]) -> list[DepthObservations]:
    """Some observations of each pair with one of these numbers; the first few are also spread over the pair."""
    shares = np.concatenate([np.linspace(0.0, 1.0, count) for count in (_PLACES, _MORE_PLACES)])
    return [seen.take((shares * (len(seen) - 1)).astype(np.int64)) for seen in observed if int(seen.pair[0]) in pairs]


def _map_errors(spread: Sequence[DepthObservations], errors: PoseCovariances) -> tuple[float, float, Floats]:
    """One sigma of heights from the errors of poses and lenses, m.

    Returns that of typical places relative to their mean, that of this mean, and that of each place (n,) against it.
    """
    if not spread:
        return 0.0, 0.0, np.zeros(1)
    places = DepthObservations.concatenate(spread)
    sources, source = np.unique(error_sources(places, errors), return_inverse=True)
    blocks, _ = errors.covariance_blocks(*np.broadcast_arrays(sources[:, None], sources[None]))
    of_sources = blocks.swapaxes(1, 2).reshape(6 * len(sources), -1)
    by_source = np.zeros((len(places), len(sources), 6))
    by_source[np.arange(len(places))[:, None], source.reshape(-1, 3)] = error_factors(places.jacobian)[:, :, 2]
    of_height = by_source.reshape(len(places), -1)
    few = of_height[np.concatenate([np.arange(len(some)) < _PLACES for some in spread])]
    covariance = few @ of_sources @ few.T
    # A few photos that only the log holds would dominate the mean square.
    variance = np.diag(covariance)
    from_others = np.median(np.abs(variance[:, None] + variance - 2.0 * covariance), axis=1)
    typical = few[from_others <= _UNTYPICAL**2 * np.median(from_others)]

    def variances(rows: Floats) -> Floats:
        return np.maximum(np.sum(rows @ of_sources * rows, axis=-1), 0.0)

    mean = typical.mean(axis=0)
    bent_m, shared_m = np.sqrt([variances(typical - mean).mean(), variances(mean)]).tolist()
    return bent_m, shared_m, np.sqrt(variances(of_height - mean))

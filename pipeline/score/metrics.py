"""Metrics from sums over pixels: depth errors with their intervals, predicted sigmas, and positions."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from statistics import NormalDist
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints

DELTA_BASE = 1.25
METRIC_NAMES = ("abs_rel", "sq_rel", "rmse", "rmse_log", "mae", "delta1", "delta2", "delta3")
# RMSE and RMSE log.
_ROOTS = slice(2, 4)


def error_sums(depth_m: Floats, reference_m: Floats, group: Ints | None = None, count: int = 1) -> Floats:
    """(count, 9) sums over groups of pixels; those of several sets of pixels can be added.

    The columns are the number of pixels, and the sums of |d-g|/g, (d-g)^2/g (m), (d-g)^2 (m2), (ln d - ln g)^2, |d-g|
    (m), and max(d/g, g/d) < 1.25^k for k of 1, 2 and 3. Depths d and references g (n,) are finite and > 0. `group` (n,)
    is 0 .. count - 1, or negative for none.

    Source: Eigen, Puhrsch, Fergus, "Depth map prediction from a single image using a multi-scale deep network" (2014),
    section 4.1; Aggarwal et al., "EpiTransfer", section IV.
    """
    if group is None:
        group = np.zeros(len(depth_m), np.int64)
    member = group >= 0
    d, g, group = depth_m[member], reference_m[member], group[member]
    error, ratio = d - g, np.maximum(d / g, g / d)
    terms = (None, np.abs(error) / g, error**2 / g, error**2, np.log(d / g) ** 2, np.abs(error))
    deltas = (ratio < DELTA_BASE**k for k in (1, 2, 3))
    return np.stack([np.bincount(group, term, count) for term in (*terms, *deltas)], axis=-1).astype(np.float64)


def metrics_from_sums(sums: Floats) -> Floats:
    """(..., 8) metrics in the order of `METRIC_NAMES`, from (..., 9) `error_sums`; NaN without pixels."""
    with np.errstate(invalid="ignore", divide="ignore"):
        out: Floats = sums[..., 1:] / sums[..., :1]
    out[..., _ROOTS] = np.sqrt(out[..., _ROOTS])
    return out


def metrics_by_name(sums: Floats) -> dict[str, float | int | None]:
    """Number of pixels, AbsRel, SqRel (m), RMSE (m), RMSE log, MAE (m) and delta 1 to 3; None without pixels."""
    found = metrics_from_sums(sums).tolist() if sums[0] else [None] * len(METRIC_NAMES)
    return {"n": int(sums[0]), **dict(zip(METRIC_NAMES, found, strict=True))}


GROSS_SHARE = 0.25


def is_gross(depth_m: Floats, reference_m: Floats) -> Bools:
    """(n,) whether a depth is off by more than a quarter of its reference."""
    return np.abs(depth_m - reference_m) > GROSS_SHARE * reference_m


def has_depth(depth_m: Floats, kept: Bools) -> Bools:
    """(n,) whether a depth is kept by its method and is a positive number."""
    return kept & np.isfinite(depth_m) & (np.nan_to_num(depth_m) > 0.0)


PARALLAX_EDGES_DEG = (0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, math.inf)
_MOST_RANGES = 10


def range_edges_m(max_range_m: float) -> tuple[float, ...]:
    """Edges of at most ten bins up to the largest range, at multiples of 1, 2 or 5 times a power of ten."""
    power = 10.0 ** math.floor(math.log10(max_range_m / _MOST_RANGES))
    # Rounding must not add an eleventh bin, for example for 0.3 / 0.1.
    counts = ((f * power, math.ceil(max_range_m / (f * power) - 1e-9)) for f in (1.0, 2.0, 5.0, 10.0))
    step, count = next((step, count) for step, count in counts if count <= _MOST_RANGES)
    return (*(k * step for k in range(count)), max_range_m)


def bin_indices(values: Floats, edges: tuple[float, ...]) -> Ints:
    """(n,) bin of each value; -1 outside and for NaN. A bin includes its lower edge, the last one also its upper."""
    count = len(edges) - 1
    place = np.searchsorted(edges, values, side="right") - 1
    place[values == edges[-1]] = count - 1
    # NaN is sorted after the last edge.
    place[place >= count] = -1
    return place


BOOTSTRAP_DRAWS = 2000
# Four clusters have only 35 different samples, too few for a 2.5 % tail; five have 126. Such intervals are still too
# short: they contain the true value in about 80 % of cases with 5 clusters, and in 92 % with 20.
MIN_CLUSTERS = 5
_SEED = 0
_TAILS = (0.025, 0.975)


def bootstrap_counts(clusters: int) -> Floats:
    """(2000, clusters) how often each draw contains each cluster; always the same for the same number of clusters."""
    drawn = np.random.default_rng(_SEED).integers(clusters, size=(BOOTSTRAP_DRAWS, clusters))
    place = drawn + clusters * np.arange(BOOTSTRAP_DRAWS)[:, None]
    counts = np.bincount(place.ravel(), minlength=BOOTSTRAP_DRAWS * clusters)
    return counts.reshape(BOOTSTRAP_DRAWS, clusters).astype(np.float64)


def bootstrap_intervals(clusters: Floats) -> dict[str, list[float]] | None:
    """95 % intervals of the metrics by name, from the `error_sums` (k, 9) of clusters; None with less than 5 clusters.

    Pixels of one cluster share errors (of a pose, or of neighbouring matches), so whole clusters are drawn with
    replacement. Errors that all clusters share, such as a shift of the whole flight, are not included.

    Source: Efron, Tibshirani, "An introduction to the bootstrap" (1993), section 13.3 (percentile interval); Davison,
    Hinkley, "Bootstrap methods and their application" (1997), section 3.8 (clusters).
    """
    full = clusters[:, 0] > 0
    if full.sum() < MIN_CLUSTERS:
        return None
    # Unlike a matrix product, einsum gives the same sum for any number of threads.
    drawn = np.einsum("dk,mk->dm", bootstrap_counts(int(full.sum())), np.ascontiguousarray(clusters[full].T))
    bounds = np.quantile(metrics_from_sums(drawn), _TAILS, axis=0).T
    return dict(zip(METRIC_NAMES, bounds.tolist(), strict=True))


NOMINAL_SHARES = (0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95)
# Limits in sigmas: one, two, and the limit of each nominal share of a Gaussian.
_BOUNDS = (1.0, 2.0, *(NormalDist().inv_cdf(0.5 + 0.5 * p) for p in NOMINAL_SHARES))
# Bins of the predicted relative sigma: ten per decade, at preferred numbers (ISO 3, series R10).
_PREFERRED = (1.0, 1.25, 1.6, 2.0, 2.5, 3.15, 4.0, 5.0, 6.3, 8.0)
SIGMA_EDGES = (0.0, *(x / decade for decade in (1000.0, 100.0, 10.0) for x in _PREFERRED), 1.0, math.inf)


@dataclass(frozen=True, slots=True)
class CalibrationSums:
    """Counts and sums of errors in units of their predicted sigma."""

    n: int  # number of pixels with a predicted sigma
    within: Ints  # (12,) number of errors within one sigma, two sigmas, and the limit of each nominal share
    by_sigma: Floats  # (32, 3) number of pixels and sums of squared relative sigma and error, by relative sigma

    @staticmethod
    def of(depth_m: Floats, sigma_m: Floats, reference_m: Floats, spread_m: Floats) -> CalibrationSums:
        """The sums over pixels (n,); the sigma of the depth and the spread of the reference are added in quadrature."""
        total = np.hypot(sigma_m, spread_m)
        has = np.isfinite(total) & (total > 0.0)
        depth, sigma = depth_m[has], total[has]
        error = np.abs(depth - reference_m[has])
        # Relative to the estimated depth, like the published sigma.
        predicted, observed = sigma / depth, error / depth
        place = np.searchsorted(SIGMA_EDGES, predicted, side="right") - 1
        return CalibrationSums(
            len(depth),
            np.array([np.count_nonzero(error <= bound * sigma) for bound in _BOUNDS], np.int64),
            np.stack(
                [np.bincount(place, sums, len(SIGMA_EDGES) - 1) for sums in (None, predicted**2, observed**2)], axis=1
            ),
        )

    @staticmethod
    def empty() -> CalibrationSums:
        """The sums over no pixel."""
        return CalibrationSums.of(*np.zeros((4, 0)))

    @staticmethod
    def total(parts: Iterable[CalibrationSums]) -> CalibrationSums:
        """The sums of several sets; at least one set."""
        listed = list(parts)
        return CalibrationSums(
            sum(part.n for part in listed),
            np.sum([part.within for part in listed], axis=0),
            np.sum([part.by_sigma for part in listed], axis=0),
        )

    def metrics(self) -> dict[str, object]:
        """The errors compared with their sigmas, in total and by relative sigma; None without pixels."""
        shares = [int(count) / self.n if self.n else None for count in self.within]
        return {
            "n": self.n,
            "within_1_sigma": shares[0],
            "within_2_sigma": shares[1],
            "curve": [{"nominal": p, "observed": share} for p, share in zip(NOMINAL_SHARES, shares[2:], strict=True)],
            "by_sigma": [
                {**edges, "n": int(n), "predicted": math.sqrt(predicted / n), "observed": math.sqrt(observed / n)}
                for edges, (n, predicted, observed) in zip(bin_edges(SIGMA_EDGES), self.by_sigma.tolist(), strict=True)
                if n
            ],
        }


def bin_edges(edges: tuple[float, ...]) -> list[dict[str, float | None]]:
    """`from` and `to` of each bin; `to` is None without an upper edge."""
    return [{"from": low, "to": high if math.isfinite(high) else None} for low, high in pairwise(edges)]


def position_error_sums(depth_m: Floats, reference_m: Floats, rays_in_enu: Floats) -> Floats:
    """(3,) number of points, and sums of squared vertical and horizontal errors, m2, with rays (n, 3) of depth 1, ENU.

    The error is that of the estimated point relative to the reference point on the same ray. Pose errors across the ray
    are not included, because they move both points.
    """
    squares = ((depth_m - reference_m)[:, None] * rays_in_enu) ** 2
    return np.array([len(depth_m), math.fsum(squares[:, 2].tolist()), math.fsum(squares[:, :2].ravel().tolist())])


def describe_errors(error_m: Floats) -> dict[str, Any]:
    """Number, median, robust sigma about it, and RMS of errors (n,), m; None without any."""
    if not len(error_m):
        return {"n": 0, "median_m": None, "sigma_m": None, "rms_m": None}
    median_m = float(np.median(error_m))
    return {
        "n": len(error_m),
        "median_m": median_m,
        "sigma_m": SIGMA_PER_MAD * float(np.median(np.abs(error_m - median_m))),
        "rms_m": float(np.sqrt(np.mean(error_m**2))),
    }


def position_metrics(sums: Floats) -> dict[str, float | int | None]:
    """RMS errors along the viewing rays, m, from `position_error_sums`.

    `rmse_h_m` is the level part of the errors of the depths. It is not the error of the map's position.
    """
    n, vertical, horizontal = sums.tolist()
    rms = [math.sqrt(total / n) if n else None for total in (vertical, horizontal, vertical + horizontal)]
    return {"n": int(n), "rmse_z_m": rms[0], "rmse_h_m": rms[1], "rmse_3d_m": rms[2]}

"""The drift of a thermal camera: one offset for each photo, and the falloff that all share.

Overlaps give the offsets, but for four slopes across a photo: a tilt of the sensor, and ground that looks warmer from
one side, as from that of the sun. Such a slope and offsets that grow along the way give the same overlaps, on ground
with another gradient. Three things tell them apart:

- Turns and crossing strips show the tilt of the sensor.
- A drift follows the time, and a slope follows the way. They differ wherever the drone turns back or slows down.
- A drift is limited to some kelvins, however long the way is.

What remains open counts as a slope. The map then keeps the gradient of the uncorrected one, and gets a sigma for it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, AnyArray, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.robust_fit import find_median
from epitransfer.pipeline.inputs.radiometry.balance import WIDE, Balance, SeenValues, solve_balance
from epitransfer.pipeline.products.rasters.ortho.exposure import find_seen_cells, list_observations
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto

# The falloff is computed at this size, and enlarged to that of a photo.
_FALLOFF_PX = 64
# The first terms of the falloff are its tilt. The slopes are these, and two more on the axes of the map.
_TILT, _SLOPES = 2, 4
# Prior sigmas, K: of the drift during a flight, and of a slope from the middle of a photo to its edge.
_DRIFT_K, _SLOPE_K = 4.0, 1.2
# The rate of the drift is a polyline with this many corners.
_RATES = 5
# A longer pause counts as this many usual steps. Without times, so may a step between two bends by this angle.
_LONGEST_STEPS, _TURN_RAD = 10.0, np.radians(45.0)
# The least sigma of a temperature in a photo, and of a step between two photos, K. A few fit better by chance.
_NOISE_K, _STEP_K = 0.05, 0.15
# A step by this many sigmas has half the weight. It may be a jump, as when the camera closes its shutter.
_JUMP_SIGMAS = 1.5
_ROUNDS, _DRAWS = 12, 32


@dataclass(frozen=True, slots=True)
class Drift:
    """By how much the photos read too warm, K."""

    offsets: Mapping[str, float]  # by the location of the photo; their median is 0
    factors: Floats  # of the terms of the falloff, which is 0 in the middle of a photo
    tilts: Mapping[str, Floats] = field(default_factory=dict)  # (2,) that each photo adds, by the side it looks from
    noise_k: float = 0.0  # how much the corrected photos still differ on the same ground
    # (rows, columns) for the cells of the site: the sigma of the gradient that is open; NaN where no photo sees them
    ramp_k: Singles = field(default_factory=lambda: np.zeros((0, 0), np.float32))

    @property
    def corners_k(self) -> float:
        """The mean falloff in the four corners, a tenth of the photo from its edges."""
        return float(np.mean(_list_terms(0.1 + 0.8 * np.mgrid[:2, :2].T) @ self.factors))

    def remove_from(self, read: Callable[[ImageFile], Singles], image: ImageFile) -> Singles:
        """The temperatures (height, width, 1) that `read` gives for a photo, without the drift."""
        celsius = np.atleast_3d(read(image))
        shares = (np.mgrid[:_FALLOFF_PX, :_FALLOFF_PX].T + 0.5) / _FALLOFF_PX
        errors = cv2.resize(self.predict(image.location, shares), celsius.shape[1::-1])
        return np.asarray(celsius - errors[..., None], np.float32)

    def predict(self, location: str, shares: AnyArray) -> Floats:
        """The errors (...) of a photo at some places (..., 2), whose x and y are shares of its size."""
        terms = _list_terms(shares)
        own = terms[..., :_TILT] @ self.tilts.get(location, np.zeros(_TILT))
        return np.asarray(terms @ self.factors + own + self.offsets[location])


def estimate_drift(site: CoarseSite, samples: Sequence[Singles]) -> Drift:
    """From (rows, columns, 3) for each view: its temperatures, and x and y of their pixels as shares of the photo."""
    seen = list_observations(site, samples, find_seen_cells(site))
    axes = np.array([_find_axes(view.measuring_photo) for view in site.views])
    terms = _list_terms(seen.values[:, 1:])
    tilt = terms[:, :_TILT]
    columns = np.column_stack([seen.values[:, 0], tilt, np.einsum("nij,nj->ni", axes[seen.photos], tilt)])
    first = solve_balance(replace(seen, values=columns[:, :1], terms=terms), len(samples), WIDE)
    # Damped steps reach the falloff in the corners slowly, so the second balance goes on from the first.
    falloff = first.factors[_TILT:, 0]
    columns[:, 0] -= terms[:, _TILT:] @ falloff
    # The balance is linear, so that of any slopes follows from those of these columns.
    seen = replace(seen, values=columns, weights=first.weights, terms=terms[:, _TILT:])
    balance = solve_balance(seen, len(samples), WIDE, is_robust=False)
    overlaps = _list_overlap_residuals(seen, balance)
    slopes, covariance = _fit_slopes(overlaps, balance.offsets, [view.photo for view in site.views])
    without = np.append(1.0, -slopes)
    offsets = balance.offsets @ without
    locations = [view.measuring_photo.image.location for view in site.views]
    return Drift(
        dict(zip(locations, (offsets - np.median(offsets)).tolist(), strict=True)),
        np.append(slopes[:_TILT], falloff + balance.factors @ without),
        dict(zip(locations, slopes[_TILT:] @ axes, strict=True)),
        _measure_noise(overlaps[0] @ without),
        _spread_sigma(site, seen, balance, covariance),
    )


def _find_axes(photo: PlacedPhoto) -> Floats:
    """(2, 2) from a place in a photo, -1 to 1 along each side, to east and north in halves of its longer side."""
    sides = np.array([photo.camera.width, photo.camera.height])
    map_from_cam = photo.cam_from_map.T / np.linalg.norm(photo.cam_from_map[:, 0])
    return np.asarray(map_from_cam[:2, :2] * sides / sides.max())


def _list_overlap_residuals(seen: SeenValues, balance: Balance) -> tuple[Floats, Floats]:
    """Where photos overlap: what a balance leaves of each column (n, 5), and weights (n,) that sum to one per photo.

    The errors within one photo are alike, so all its cells count as one measurement.
    """
    residuals = seen.values - balance.agreed - balance.offsets[seen.photos] - np.asarray(seen.terms) @ balance.factors
    is_shared = np.bincount(seen.places)[seen.places] > 1
    weights = seen.weights[is_shared]
    return residuals[is_shared], weights * len(balance.offsets) / max(weights.sum(), 1e-9)


def _fit_slopes(
    overlaps: tuple[Floats, Floats], offsets: Floats, photos: Sequence[PlacedPhoto]
) -> tuple[Floats, Floats]:
    """The slopes (4,) that fit the overlaps, and leave offsets that change steadily with time; and their covariance.

    `offsets` (photos, 5) are those of the temperatures, and of each slope.
    """
    order, durations, spreads = _time_steps(photos)
    steps = np.diff(offsets[order], axis=0)
    corners = np.linspace(0.0, len(steps) - 1.0, _RATES)
    shares = np.column_stack([np.interp(np.arange(len(steps)), corners, row) for row in np.eye(_RATES)])
    steps = np.column_stack([steps, durations[:, None] * shares]) / spreads[:, None]
    rate_sigma = _DRIFT_K * np.sqrt(_RATES) / max(durations.sum(), 1.0)
    priors = np.repeat([_SLOPE_K, rate_sigma], [_SLOPES, _RATES]) ** -2.0
    residuals, weights = overlaps
    moments = np.pad(residuals.T @ (weights[:, None] * residuals), (0, _RATES))

    def fit(counts: Floats) -> tuple[Floats, Floats]:
        """With each step counted so many times."""
        without = np.append(1.0, np.zeros(len(priors)))
        for _ in range(_ROUNDS):
            left = steps @ without
            sigma_k = max(_measure_noise(left), _STEP_K)
            weighted = steps.T * counts / (sigma_k**2 + (left / _JUMP_SIGMAS) ** 2)
            of_overlaps = max(without @ moments @ without / max(weights.sum(), 1.0), _NOISE_K**2)
            normal = weighted @ steps + moments / of_overlaps
            covariance = np.linalg.inv(normal[1:, 1:] + np.diag(priors))
            without[1:] = -covariance @ normal[1:, 0]
        return -without[1 : 1 + _SLOPES], covariance[:_SLOPES, :_SLOPES]

    slopes, covariance = fit(np.ones(len(steps)))
    # A few turns decide, and they have more jumps than other steps. A Bayesian bootstrap shows if they disagree.
    draws = np.random.default_rng(0).exponential(size=(_DRAWS, len(steps)))
    apart = np.array([fit(counts)[0] for counts in draws]) - slopes
    return slopes, covariance + apart.T @ apart / _DRAWS


def _time_steps(photos: Sequence[PlacedPhoto]) -> tuple[Ints, Floats, Floats]:
    """The order of the photos; and the duration and the sigma (n,) of each step, as multiples of the usual ones."""
    times_s = np.array([photo.time_s for photo in photos])
    if not (np.isfinite(times_s).all() and np.ptp(times_s)):
        ways = np.diff([complex(*photo.centre[:2]) for photo in photos])
        angles = np.abs(np.angle(ways[1:] * np.conj(ways[:-1])))
        is_bend = np.pad(angles > _TURN_RAD, 1, constant_values=True)
        is_turn = (is_bend[1:] & is_bend[:-1])[: len(ways)]
        return np.arange(len(photos)), np.ones(len(ways)), np.where(is_turn, _LONGEST_STEPS, 1.0)
    order = np.argsort(times_s, kind="stable")
    steps_s = np.diff(times_s[order])
    usual_s = max(find_median(steps_s), steps_s.mean() / _LONGEST_STEPS)
    durations = np.clip(steps_s / usual_s, 0.5, _LONGEST_STEPS)
    # The errors of a random walk grow with the root of the time.
    return order, durations, np.sqrt(durations)


def _measure_noise(residuals: Floats) -> float:
    """Their sigma, without outliers."""
    return float(np.fmax(SIGMA_PER_MAD * find_median(np.abs(residuals)), _NOISE_K))


def _spread_sigma(site: CoarseSite, seen: SeenValues, balance: Balance, covariance: Floats) -> Singles:
    """See `Drift.ramp_k`. Errors of the slopes leave the mean of the map as it is."""
    cells, first = np.unique(seen.places, return_index=True)
    by_slopes = balance.agreed[first, 1:] - balance.agreed[first, 1:].mean(axis=0)
    sigma_k = np.full(site.grid.shape, np.nan, np.float32)
    sigma_k.flat[cells] = np.sqrt(np.sum(by_slopes @ covariance * by_slopes, axis=1))
    return sigma_k


def _list_terms(shares: AnyArray) -> Floats:
    """(..., 6) of places (..., 2) in a photo: a tilt, an oval, and three powers of the distance from the middle."""
    x, y = np.moveaxis(2.0 * shares - 1.0, -1, 0)
    square = 0.5 * (x**2 + y**2)
    return np.stack([x, y, x**2 - y**2, square, square**2, square**3], axis=-1)

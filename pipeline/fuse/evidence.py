"""What a point's own pairs, further photos and neighbours say about its depth: a sigma, and the quality from it."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import sum_by_group
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.depth.checks import JUMP
from epitransfer.pipeline.fuse.depth_observations import DepthObservations


@dataclass(frozen=True, slots=True)
class _EvidenceOptions:
    """Lengths and sigmas are shares of the depth. They were set on kitti."""

    # Sigma of a point from one pair, over its distance from its neighbours' plane. It falls with the number of pairs.
    of_off_side: float = 1.75
    # A point that is farther from that plane lies on another surface, such as a pole. The distance says nothing more.
    largest_off_side: float = 0.05
    # Beside a jump of the depth, a corner may slide along an outline. The sigma for one pair, which falls with the
    # square of their number; and the smallest jump for one pair.
    of_jump: float = 0.12
    lone_jump: float = 0.08
    # Sigma of a point far in front of its background. Oncoming traffic at the camera's speed has half its true depth.
    of_far_ahead: float = 0.5
    # A photo that should show a point, and does not, outweighs so many pairs. Then the sigma of a refuted point.
    objection: int = 2
    of_refuted: float = 0.03
    # The largest sigmas of the qualities 1, 2 and 3.
    quality_limits: tuple[float, ...] = (0.006, 0.012, 0.04)
    # With a larger sigma of its height, a point from fewer than three pairs would be a spike in the surface.
    spike: float = 0.01
    # The errors of quality 4 have long tails. This factor brings nine of ten within two sigmas; set on panda_front.
    of_worst: float = 1.3


_OPTIONS = _EvidenceOptions()
_PAIRS_OF_BEST_QUALITY = 3


@dataclass(frozen=True, slots=True)
class Evidence:
    """One row for each point."""

    sigma: Floats  # of its depth, as a share; the error model does not predict this part
    quality: Ints


def weigh_evidence(observed: DepthObservations, track: Ints, best: Ints, n_pairs: Ints, is_on_pole: Bools) -> Evidence:
    """For points with these best observations (m,), and so many pairs (m,). No point's result depends on another's.

    A pole has another background in each photo, so neither that nor a photo's objection speaks against its points.
    """
    is_refuted = (_OPTIONS.objection * observed.n_objections[best] >= n_pairs) & ~is_on_pole
    variance = _measure_excess_variance(observed, track, best)
    variance += _compare_with_neighbours(observed, best, n_pairs) * ~is_on_pole
    variance += is_refuted * _OPTIONS.of_refuted**2

    # Errors of the poses move all points of a photo, and make none worse than the others.
    of_match = np.trace(observed.independent[best], axis1=1, axis2=2) / observed.depth_m[best] ** 2
    local_sigma = np.sqrt(of_match + observed.patch_sigma[best] ** 2 + variance)
    height_sigma = local_sigma * np.abs(observed.sight[best, 2])
    is_spike = (height_sigma > _OPTIONS.spike) & (n_pairs < _PAIRS_OF_BEST_QUALITY)
    quality = _grade(local_sigma, n_pairs, is_refuted | is_spike)
    return Evidence(np.sqrt(variance) * np.where(quality == WORST_QUALITY, _OPTIONS.of_worst, 1.0), quality)


def _measure_excess_variance(observed: DepthObservations, track: Ints, best: Ints) -> Floats:
    """(m,) by how much more the depths of each point vary than its match and its poses explain."""
    count = np.bincount(track)
    mean = sum_by_group(observed.xyz, track) / count[:, None]
    sight_m = observed.sight * observed.depth_m[:, None]
    along_m2 = np.einsum("ni,ni->n", observed.xyz - mean.take(track, 0), sight_m)
    share = along_m2 / np.einsum("ni,ni->n", sight_m, sight_m)
    found = np.bincount(track, share**2) / count
    # All pairs share the error of the patch.
    explained = (observed.sigma_m[best] / observed.depth_m[best]) ** 2 - observed.patch_sigma[best] ** 2
    return np.asarray(np.maximum(found - np.maximum(explained, 0.0), 0.0))


def _compare_with_neighbours(observed: DepthObservations, best: Ints, n_pairs: Ints) -> Floats:
    """(m,) the variance that the neighbours of each point show."""
    off_side = observed.off_side[best]
    off_plane = _OPTIONS.of_off_side * np.clip(off_side, 0.0, _OPTIONS.largest_off_side) / n_pairs
    off_plane[np.isinf(off_side)] = _OPTIONS.of_far_ahead
    is_at_jump = observed.off_surface[best] > np.where(n_pairs == 1, _OPTIONS.lone_jump, JUMP)
    at_jump = is_at_jump * _OPTIONS.of_jump / n_pairs**2
    return np.asarray(off_plane**2 + at_jump**2)


def _grade(local_sigma: Floats, n_pairs: Ints, is_doubtful: Bools) -> Ints:
    """A sigma does not show a wrong match, but further pairs do. So quality 2 needs two, and quality 1 three."""
    by_sigma = 1 + np.searchsorted(_OPTIONS.quality_limits, local_sigma)
    by_pairs = WORST_QUALITY - np.minimum(n_pairs, _PAIRS_OF_BEST_QUALITY)
    return np.where(is_doubtful, WORST_QUALITY, np.maximum(by_sigma, by_pairs))

"""Resolves the planar ambiguity of relative orientations by the logged positions.

Two poses explain two views of a plane. But the angle between two baselines of one photo is known from the positions,
whatever its attitude. Wrong poses nearly agree with each other, so all pairs are decided together.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from scipy.sparse import coo_array, diags_array
from scipy.sparse.linalg import spsolve

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.ingest.orientation.links import Link, unit_vectors
from epitransfer.pipeline.ingest.orientation.view_graph import link_ends

# Sigma of the direction of a baseline in a turn, with a lens that is not calibrated.
_DIRECTION_SIGMA_RAD = np.radians(10.0)
# Weight of the pose that a link has so far. It decides only where the positions say nothing.
_PRIOR_WEIGHT = 0.01


def choose_poses_by_positions(links: Sequence[Link], centres_m: Floats, sigma_m: float) -> list[Link]:
    """The links, each with that of its two poses which fits the centres (n, 3); these may be NaN."""
    ambiguous = np.flatnonzero([link.twin is not None for link in links])
    chosen = list(links)
    if not len(ambiguous):
        return chosen
    neighbours, costs = _compare_baseline_angles(links, centres_m, sigma_m)
    for row in ambiguous[_relax_choices(len(links), neighbours, costs)[ambiguous] < 0.0]:
        link = links[row]
        chosen[row] = replace(link.twin or link, n_matches=link.n_matches, twin=replace(link, twin=None))
    return chosen


def _compare_baseline_angles(links: Sequence[Link], centres_m: Floats, sigma_m: float) -> tuple[Ints, Floats]:
    """The links (p, 2) with a common photo, in both orders, and the cost (p, 2, 2) of each choice of their poses."""
    ends = link_ends(links)
    # Each link has two sides: as ref sees it, and as src does.
    seen = np.array([[_list_directions(pose) for pose in (link, link.twin or link)] for link in links])
    seen = seen.swapaxes(1, 2).reshape(-1, 2, 3)
    logged_m = (centres_m[ends[:, ::-1]] - centres_m[ends]).reshape(-1, 3)
    sigma_rad = np.hypot(_DIRECTION_SIGMA_RAD, sigma_m / np.maximum(np.linalg.norm(logged_m, axis=1), 1e-9))
    of_photos = rows_by_group(ends.ravel()).values()
    sides = np.vstack([rows[np.argwhere(~np.eye(len(rows), dtype=np.bool_))] for rows in of_photos])
    first, second = sides.T
    seen_rad = _measure_angles(seen[first, :, None], seen[second, None])
    logged_rad = _measure_angles(logged_m[first], logged_m[second])
    squares = ((seen_rad.T - logged_rad) / np.hypot(sigma_rad[first], sigma_rad[second])).T ** 2
    # Geman-McClure's loss: a wrong position fits neither pose, and decides nothing.
    return sides // 2, np.nan_to_num(squares / (1.0 + squares))


def _list_directions(link: Link) -> tuple[Floats, Floats]:
    """From ref to src and from src to ref, each on the axes of the photo where it starts."""
    return link.direction, -link.direction @ link.ref_from_src


def _measure_angles(first: Floats, second: Floats) -> Floats:
    cosines = np.sum(unit_vectors(first) * unit_vectors(second), axis=-1)
    return np.arccos(np.clip(cosines, -1.0, 1.0))


def _relax_choices(n_links: int, neighbours: Ints, costs: Floats) -> Floats:
    """(m,) positive for a link that keeps its pose. The choices of 1 or -1 are relaxed to a linear least squares."""
    first, second = neighbours.T
    gain_of_keeping = costs[:, 1].sum(axis=1) - costs[:, 0].sum(axis=1)
    gain_of_same_choice = costs[:, 0, 1] + costs[:, 1, 0] - costs[:, 0, 0] - costs[:, 1, 1]
    weights = np.bincount(first, np.abs(gain_of_keeping) + np.abs(gain_of_same_choice), n_links)
    coupling = coo_array((gain_of_same_choice, (first, second)), shape=(n_links, n_links))
    normal_matrix = diags_array(weights + _PRIOR_WEIGHT) - coupling
    evidence = np.bincount(first, gain_of_keeping, n_links) + _PRIOR_WEIGHT
    return np.atleast_1d(spsolve(normal_matrix.tocsc(), evidence))

"""Rotation averaging (Chatterjee and Govindu, ICCV 2013): the rotations of all photos from their relative ones."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.sparse import csr_matrix
from scipy.sparse.csgraph import breadth_first_order, minimum_spanning_tree

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector, vector_from_rotation
from epitransfer.pipeline.ingest.orientation.graph_averaging import (
    ROBUST_SCALE,
    SCHEDULE,
    fit_differences,
    weigh_robustly,
)
from epitransfer.pipeline.ingest.orientation.link_checks import count_votes
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.view_graph import link_ends

# Of a link's rotation and direction, with a lens that is not calibrated.
LINK_SIGMA_RAD = np.radians(2.0)


@dataclass(frozen=True, slots=True)
class GlobalRotations:
    """Of the n photos of a connected part with m links."""

    rotation: Floats  # (n, 3, 3) to the axes of the free network
    residuals: Floats  # (m,) of the links' rotations, in sigmas
    weights: Floats  # (m,) see `count_votes`; less for a link whose rotation disagrees


def average_relative_rotations(links: Sequence[Link], options: OrientationOptions = ALL_RULES) -> GlobalRotations:
    """The rotations of a connected part, whose links count the photos from 0."""
    ends = link_ends(links)
    ref, src = ends.T
    rotation = chain_rotations(ends, links)
    relative = np.array([link.ref_from_src for link in links])
    votes = count_votes(links, options)
    residuals = np.zeros(len(links))
    for is_convex in SCHEDULE:
        turn = vector_from_rotation(rotation[ref] @ relative @ rotation[src].swapaxes(1, 2))
        residuals = np.linalg.norm(turn, axis=1) / LINK_SIGMA_RAD
        weights = votes * weigh_robustly(residuals, is_convex=is_convex)
        rotation = rotation_from_vector(fit_differences(ends, turn, weights)) @ rotation
    return GlobalRotations(rotation, residuals, votes * weigh_robustly(residuals, is_convex=False))


def chain_rotations(ends: Ints, links: Sequence[Link]) -> Floats:
    """(n, 3, 3) rotations to the axes of the first camera, along a tree of links.

    Links that close a loop of three photos come first, those that fail to last; among equals, those with most matches.
    """
    count = int(ends.max()) + 1
    pairs = ends.tolist()
    steps: list[dict[int, Floats]] = [{} for _ in range(count)]
    for (ref, src), link in zip(pairs, links, strict=True):
        steps[ref][src], steps[src][ref] = link.ref_from_src, link.ref_from_src.T
    least_trace = 1.0 + 2.0 * np.cos(ROBUST_SCALE * LINK_SIGMA_RAD)
    lengths = []
    for (ref, src), link in zip(pairs, links, strict=True):
        third = steps[ref].keys() & steps[src].keys()
        closes = any(np.vdot(steps[ref][src] @ steps[src][k], steps[ref][k]) > least_trace for k in third)
        lengths.append((0.0 if closes else 2.0 if third else 1.0) + 1.0 / (1.0 + link.n_matches))
    tree = minimum_spanning_tree(csr_matrix((lengths, tuple(ends.T)), (count, count)))
    order, parent = breadth_first_order(tree, 0, directed=False)
    rotation = np.tile(np.eye(3), (count, 1, 1))
    for photo in order[1:].tolist():
        rotation[photo] = rotation[parent[photo]] @ steps[parent[photo]][photo]
    return rotation

"""The second pass: joins the photos and parts that the first model leaves over, with its lenses, poses and points.

Only links of the same features share points. So the photos on both sides of a joint are matched again with large ones.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

import numpy as np

from pipeline._released.resection import resect_photo, triangulate_links
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.orientation.links import LinkedPhoto, move_like_neighbours
from pipeline.orientation.pair_search import bridge_parts
from pipeline.orientation.view_graph import ViewGraph

# Each photo at a joint is tied to this many of its own part.
_TIES = 2
# A photo is resected against those with which it has this many matches that move like their neighbours.
_FEWEST_SEEDS = 4

_Matched = tuple[LinkedPhoto, Floats, Floats]


def join_left_over(graph: ViewGraph, part: Ints, is_posed: Bools) -> bool:
    """Adds links between the parts (n,) of a model, and replaces weak ones; returns whether it changed any.

    The photos of the graph have the lenses of the model, and its poses where `is_posed` (n,).
    """
    if not is_posed.any() or not np.ptp(part):
        return False
    before = dict(graph.links)
    bridge_parts(graph, part)
    is_main = part == np.argmax(np.bincount(part[is_posed]))
    matches = {k: _find_matches(graph, k, is_main) for k in np.flatnonzero(~is_main).tolist()}
    # The other photos of a part follow its joint.
    matches = {k: some for k, some in matches.items() if some and np.count_nonzero(part == part[k]) == 1}
    joints = (pair for pair in graph.list_large_links() if part[pair[0]] != part[pair[1]])
    anchors = {other.index for some in matches.values() for other, _, _ in some}
    _tie_to_own_part(graph, part, anchors.union(*joints))
    inside = (graph.links[pair] for pair in graph.list_large_links() if is_main[list(pair)].all())
    points = triangulate_links(inside, graph.photos)
    for k, some in matches.items():
        if links := resect_photo(graph.photos[k], some, points, graph.options):
            # Its earlier links with the model were too weak to trust against this pose.
            graph.links = {
                pair: link for pair, link in graph.links.items() if k not in pair or not is_main[sum(pair) - k]
            }
            graph.links |= {(link.ref, link.src): link for link in links}
    return any(link is not before.get(pair) for pair, link in graph.links.items())


def _find_matches(graph: ViewGraph, photo: int, is_main: Bools) -> list[_Matched]:
    """The photos of the main part that a photo seems to overlap, each with the pixels of the photo and its own."""
    found = []
    for other, own_px, other_px in graph.read_large_matches(photo):
        seeds = move_like_neighbours(own_px, other_px, graph.options.shared_neighbours)
        if is_main[other.index] and np.count_nonzero(seeds) >= _FEWEST_SEEDS:
            found.append((other, own_px, other_px))
    return found


def _tie_to_own_part(graph: ViewGraph, part: Ints, photos: Iterable[int]) -> None:
    strongest = sorted(graph.links, key=lambda pair: -graph.links[pair].n_matches)
    within = [pair for pair in strongest if part[pair[0]] == part[pair[1]]]
    graph.link_again(pair for k in photos for pair in islice((pair for pair in within if k in pair), _TIES))

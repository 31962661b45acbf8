"""Finds the pairs that a reconstruction still lacks: those that it predicts to overlap, and those between its parts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from heapq import nlargest
from itertools import islice
from operator import itemgetter

import numpy as np
from scipy.sparse import csr_array, eye_array
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.ingest.orientation.guided_matching import PredictedPair
from epitransfer.pipeline.ingest.orientation.links import FEWEST_POINTS, LARGEST_TURN_RAD, Link
from epitransfer.pipeline.ingest.orientation.model_checks import select_agreeing
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, WEAK_MATCHES, ViewGraph, link_ends

# A photo is tried with up to `_GUIDED` of its `_NEAREST` neighbours, if they see `_LEAST_OVERLAP` of it.
_GUIDED, _NEAREST, _LEAST_OVERLAP = 2, 16, 0.04
_GRID = np.stack(np.meshgrid(*[np.linspace(0.05, 0.95, 8)] * 2), axis=-1).reshape(-1, 2)
# Large features get this many pairs for each photo outside the largest part, and at most this many times the first.
_PER_PHOTO, _MOST_TIMES = 6, 3
# Each photo offers this many candidates.
_CANDIDATES = 24
# Two parts are joined once this many pairs link them. With fewer, each photo there tries `_PARTNERS` of the other's.
_JOINING, _PARTNERS = 3, 3
# A photo that a single one is matched with gets large features in this many of its own links.
_TIES = 2


def match_predicted(graph: ViewGraph, model: Reconstruction) -> list[Link]:
    """New links between photos that overlap under their poses, but that only a long path of links joins, or none."""
    if not graph.options.predicted_pairs or not model.poses:
        return []
    graph.update_photos(model.cameras, model.poses)
    ranked = _rank_predicted_pairs(graph, model)
    n_probes = int(min(graph.options.probed_pairs, len(ranked)))
    links = graph.link_guided(ranked[:n_probes])
    rest = ranked[n_probes:]
    if not links:
        # Within a part, pairs with less overlap will fail too.
        rest = [pair for pair in rest if model.parts[pair.ref.index] != model.parts[pair.src.index]]
    links += graph.link_guided(rest)
    return select_agreeing(links, model.poses)


def _rank_predicted_pairs(graph: ViewGraph, model: Reconstruction) -> list[PredictedPair]:
    """The best new pairs of each photo, those with the largest overlap first."""
    best: dict[tuple[int, int], tuple[float, PredictedPair]] = {}
    for photo, others in _list_loose_neighbours(model):
        guides = (_guide(graph, model, photo, other) for other in others if graph.can_guide(photo, other))
        overlaps = [(_measure_overlap(pair), pair) for pair in guides if pair]
        for overlap, pair in nlargest(_GUIDED, overlaps, key=itemgetter(0)):
            if overlap >= _LEAST_OVERLAP:
                best[pair.ref.index, pair.src.index] = overlap, pair
    return [pair for _, pair in sorted(best.values(), key=itemgetter(0), reverse=True)]


def _list_loose_neighbours(model: Reconstruction) -> Iterator[tuple[int, list[int]]]:
    """Each photo, and those of its frame that look at the same place the same way, without a short path to it."""
    photos = np.array(sorted(model.poses))
    axes = np.array([model.poses[k].rotation[:, 2] for k in photos.tolist()])
    distances = np.array([model.poses[k].distance_m for k in photos.tolist()])
    places = np.array([model.poses[k].centre for k in photos.tolist()]) + distances[:, None] * axes
    frame = model.frames[photos]
    tied = _find_tied(model)
    _, nearest = cKDTree(places).query(places, list(range(1, min(_NEAREST, len(photos)) + 1)))
    for row, (photo, others) in enumerate(zip(photos.tolist(), np.asarray(nearest), strict=True)):
        is_tied = np.isin(photos[others], tied.indices[tied.indptr[photo] : tied.indptr[photo + 1]])
        is_alike = (frame[others] == frame[row]) & (axes[others] @ axes[row] > np.cos(LARGEST_TURN_RAD))
        yield photo, photos[others[is_alike & ~is_tied]].tolist()


def _find_tied(model: Reconstruction) -> csr_array:
    """(n, n) has an entry for each two photos that a link joins, or a path of up to three strong links."""
    count = len(model.names)

    def connect(links: Sequence[Link]) -> csr_array:
        one_way = csr_array((np.ones(len(links)), tuple(link_ends(links).T)), shape=(count, count))
        return csr_array(one_way + one_way.T)

    step = connect([link for link in model.links if link.n_matches >= WEAK_MATCHES]) + eye_array(count)
    return csr_array(step @ step @ step + connect(model.links))


def _guide(graph: ViewGraph, model: Reconstruction, one: int, other: int) -> PredictedPair | None:
    ref, src = max(one, other), min(one, other)
    ties = model.list_tie_points(ref)
    if len(ties) < FEWEST_POINTS:
        return None
    return PredictedPair(graph.photos[ref], graph.photos[src], ties[:: 1 + len(ties) // 100])


def _measure_overlap(pair: PredictedPair) -> float:
    pixels: Floats = _GRID * (pair.ref.camera.width, pair.ref.camera.height)
    return float(np.mean(pair.src.camera.contains(pair.predict(pixels))))


def match_left_over(graph: ViewGraph, model: Reconstruction) -> Reconstruction:
    """Tries the most promising pairs across the parts with large features, and adds their links to the graph.

    Returns the reconstruction with those of its own links that were matched anew.
    """
    graph.update_photos(model.cameras, model.poses)
    part = model.parts
    if not graph.options.second_pass or not np.ptp(part) or graph.is_exhausted:
        return model
    is_main = part == np.argmax(np.bincount(part))
    joints_before = _count_joints(graph, is_main)
    part = bridge_parts(graph, _join_unposed(graph, model))
    graph.link_again(islice(_list_transitive_pairs(graph, part), graph.count_large_pairs()))
    graph.link_again(_list_anchor_pairs(graph, model))
    # Only photos that can now join the largest part may lead to others.
    graph.is_exhausted = _count_joints(graph, is_main) == joints_before
    return model.with_links([graph.links.get(link.pair, link) for link in model.links])


def _join_unposed(graph: ViewGraph, model: Reconstruction) -> Ints:
    """(n,) the parts. The photos of a hover count as one: larger features would give them no baseline."""
    strong = (link for link in graph.links.values() if link.n_matches >= graph.options.full_vote_matches)
    ends = link_ends(link for link in strong if link.spread <= LEAST_SPREAD and not model.poses.keys() & link.pair)
    return label_components(model.parts[ends], len(model.parts))[model.parts]


def bridge_parts(graph: ViewGraph, part: Ints) -> Ints:
    """Tries one pair for each part (n,), round by round; returns the parts that few links or none join."""
    outside = len(part) - np.bincount(part).max()
    left = min(_PER_PHOTO * outside, _MOST_TIMES * graph.count_large_pairs())
    idle = 0
    while idle < graph.options.idle_rounds and (pairs := graph.find_bridges(part, (), _CANDIDATES)[:left]):
        graph.link_again(pairs)
        idle = 0 if any(pair in graph.links for pair in pairs) else idle + 1
        left -= len(pairs)
        joints = Counter(tuple(sorted(part[list(pair)])) for pair in graph.list_large_links())
        firm = np.array([both for both, count in joints.items() if count >= _JOINING], np.int64).reshape(-1, 2)
        part = label_components(firm, len(part))[part]
    return part


def _list_anchor_pairs(graph: ViewGraph, model: Reconstruction) -> list[tuple[int, int]]:
    """The best links of the photos that a single one is matched with. Its resection needs points at large features."""
    alone = (k for k in range(len(model.names)) if k not in model.poses)
    anchors = {other.index for k in alone for other, _, _ in graph.read_promising_matches(k)} & model.poses.keys()
    strongest = sorted(model.links, key=lambda link: -link.n_matches)
    return [link.pair for k in anchors for link in islice((one for one in strongest if k in one.pair), _TIES)]


def _count_joints(graph: ViewGraph, is_main: Bools) -> int:
    return sum(is_main[ref] != is_main[src] for ref, src in graph.links)


def _list_transitive_pairs(graph: ViewGraph, part: Ints) -> Iterator[tuple[int, int]]:
    """Each photo of a link between two parts (n,), with the best partners of the other photo."""
    strongest = sorted(graph.links.values(), key=lambda link: -link.n_matches)
    for link in strongest:
        if part[link.ref] != part[link.src]:
            for own, other in (link.pair, link.pair[::-1]):
                partners = (one.partner(other) for one in strongest if other in one.pair)
                yield from ((own, k) for k in islice((k for k in partners if part[k] == part[other]), _PARTNERS))

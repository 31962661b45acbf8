"""Matches the photos of a repeated scene under their logged poses.

Over an orchard or a solar park, a feature may look more like the next tree than like itself from aside. All links can
then be false together. The log tells them apart, once the distance of the ground is known. A plane sweep finds it.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.orientation.guided_matching import PredictedPair, match_guided
from epitransfer.pipeline.ingest.orientation.links import SMALL_FEATURES
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph

# The sweep takes this many pairs.
_SAMPLE = 12
# Its baselines over the distance of the ground. A step moves the features by less than the window of the matching.
_SPREADS = np.arange(0.1, 0.9, 0.04)
# The log holds if this share of the linked pairs also has a link near the places that it predicts.
_LEAST_SHARE = 0.6
# A camera sees level ground if its axis points down by at least this sine.
_LEAST_DOWN = 0.8
_CORNERS = np.array([(0.1, 0.1), (0.9, 0.1), (0.1, 0.9), (0.9, 0.9), (0.5, 0.5)])


def match_by_log(graph: ViewGraph) -> bool:
    """Replaces all links by those near the logged poses, if most pairs have one; returns whether it did."""
    poses = [photo.logged for photo in graph.photos]
    is_usable = [np.isfinite(pose.centre).all() and -pose.rotation[2, 2] > _LEAST_DOWN for pose in poses]
    pairs = [pair for pair in sorted(graph.links) if is_usable[pair[0]] and is_usable[pair[1]]]
    if not pairs or len(pairs) < _LEAST_SHARE * len(graph.links):
        return False
    height_m = _sweep_ground(graph, pairs[:: 1 + len(pairs) // _SAMPLE])
    before = dict(graph.links)
    links = graph.link_guided([_guide_by_ground(graph, pair, height_m) for pair in pairs])
    is_confirmed = len(links) >= _LEAST_SHARE * len(pairs)
    graph.links = {link.pair: link for link in links} if is_confirmed else before
    return is_confirmed


def _sweep_ground(graph: ViewGraph, pairs: Sequence[tuple[int, int]]) -> float:
    """The height of the cameras above the ground at which the largest share of the features has its best match, m."""
    centres = np.array([photo.logged.centre for photo in graph.photos])
    baseline_m = float(np.median(np.linalg.norm(np.diff(centres[np.array(pairs)], axis=1), axis=2)))
    heights_m: Floats = max(baseline_m, 1e-3) / _SPREADS
    votes, seen = np.zeros((2, len(heights_m)))
    for both in pairs:
        ref, src = (SMALL_FEATURES.read(graph.photos[k], graph.context.cache) for k in both)
        similarity = np.zeros((len(heights_m), len(ref.pixels)))
        for row, height_m in enumerate(heights_m.tolist()):
            pair = _guide_by_ground(graph, both, height_m)
            in_ref, _, cosines = match_guided(pair, ref, src)
            similarity[row, in_ref] = cosines
            seen[row] += np.count_nonzero(pair.src.camera.contains(pair.predict(ref.pixels)))
        votes += np.count_nonzero((similarity > 0.0) & (similarity == similarity.max(axis=0)), axis=1)
    return float(heights_m[np.argmax(votes / np.maximum(seen, 1.0))])


def _guide_by_ground(graph: ViewGraph, pair: tuple[int, int], height_m: float) -> PredictedPair:
    ref, src = (graph.photos[k] for k in pair)
    pixels = _CORNERS * (ref.camera.width, ref.camera.height)
    down = -(ref.camera.rays(pixels) @ ref.logged.rotation.T)[:, 2]
    return PredictedPair(ref, src, np.column_stack([pixels, height_m / np.fmax(down, 0.1)]))

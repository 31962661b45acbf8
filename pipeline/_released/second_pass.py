"""The second pass of the orientation, by today's steps 4 and 5."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from pipeline.flight import FirstPose, Flight
from pipeline.geometry.arrays import Bools, Ints
from pipeline.geometry.poses import MeasuredPose, PoseSigmas
from pipeline.orientation.links import Link, LinkedPhoto
from pipeline.orientation.pair_search import match_left_over
from pipeline.orientation.reconstruction import Reconstruction
from pipeline.orientation.resection import resect_photos
from pipeline.orientation.view_graph import ViewGraph


def join_left_over(graph: ViewGraph, part: Ints, is_posed: Bools) -> bool:
    """Adds links between the parts (n,) of a model, and replaces weak ones; returns whether it changed any.

    The photos of the graph have the lenses of the model, and its poses where `is_posed` (n,).
    """
    before = dict(graph.links)
    inner = [link for (ref, src), link in before.items() if part[ref] == part[src] and is_posed[[ref, src]].all()]
    if not inner:
        return False
    resect_photos(graph, match_left_over(graph, build_model(graph.photos, inner)), [])
    return any(link is not before.get(pair) for pair, link in graph.links.items())


def build_model(photos: Sequence[LinkedPhoto], links: Sequence[Link]) -> Reconstruction:
    """The reconstruction of the linked photos, whose `logged` poses are those of the model."""
    cameras = {str(photo.index): photo.camera for photo in photos}
    sigmas = PoseSigmas(np.ones(3), np.ones(3))
    unknown = MeasuredPose(np.full((3, 3), np.nan), np.full(3, np.nan), sigmas, sigmas)
    log = Flight(dict.fromkeys(cameras), cameras, dict.fromkeys(cameras, unknown))
    poses = {one.index: FirstPose(one.logged.rotation, one.logged.centre, one.camera, 1.0) for one in photos}
    return Reconstruction(log, poses, [], {}).with_links(links)

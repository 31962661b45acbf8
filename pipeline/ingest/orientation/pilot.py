"""Orients a few photos of a flight, to try a doubtful lens on. A wrong one would cost more orientations of all."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.model import Orientation, fit_model
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph


def orient_pilot(work: Work, log: Flight, options: OrientationOptions) -> Orientation | None:
    """The successive photos near the start that match best; None if there are too few. Their matches are kept."""
    n_photos = options.pilot_photos
    names = list(log.logged_poses)[: 3 * n_photos]
    if not n_photos or len(names) < 2 * n_photos:
        return None
    sequence = ViewGraph.of(work, log.subset(names), options)
    sequence.link_in_sequence()
    n_matches = [link.n_matches if (link := sequence.links.get((k, k - 1))) else 0 for k in range(1, len(names))]
    weakest = np.lib.stride_tricks.sliding_window_view(n_matches, n_photos - 1).min(axis=1)
    if not weakest.any():
        return None
    pilot = log.subset(names[int(np.argmax(weakest)) :][:n_photos])
    graph = ViewGraph.of(work, pilot, options)
    graph.link_in_sequence(steps=(1, 2))
    return fit_model(work, pilot, graph.list_links(), replace(options, vertical_edges=False))

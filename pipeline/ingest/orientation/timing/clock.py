"""Matches photos that follow each other, so that their times in a log can be tested."""

from __future__ import annotations

from functools import partial

import numpy as np

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.camera_clock import PhotoTimes
from epitransfer.pipeline.ingest.georeferencing.clock_tests import PairRays
from epitransfer.pipeline.ingest.orientation.links import SMALL_FEATURES, LinkedPhoto, link_photos
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.inputs.readers.remote_copies import find_copy

_CLOCK_SHARD = 8
_MOST_PAIRS = 60


def match_successive_photos(context: Work, photos: PhotoTimes, options: OrientationOptions) -> list[PairRays]:
    """The rays of some pairs of photos that follow each other."""
    unknown = CameraPose(np.full((3, 3), np.nan), np.zeros(3))
    usable = {
        k: LinkedPhoto(
            k, ImageFile(find_copy(record.location, context.cache), record.sha256), record.camera.camera, unknown
        )
        for k, record in enumerate(photos.records)
        if record.camera is not None and not record.image_problem
    }
    steps = [(a, b) for skip in (1, 2) for a, b in zip(usable, list(usable)[skip:], strict=False)]
    chosen = np.unique(np.linspace(0, len(steps) - 1, min(len(steps), _MOST_PAIRS)).astype(int)).tolist()
    tried = [(usable[ref], usable[src]) for ref, src in sorted(steps[k] for k in chosen)]
    work = partial(link_photos, context.cache, SMALL_FEATURES, options=options)
    return [
        (link.ref, link.src, *link.rays(usable[link.ref].camera, usable[link.src].camera))
        for shard in context.map(work, tried, shard=_CLOCK_SHARD, label="clock")
        for link in shard
    ]

"""Measures how the camera moves between successive photos, so that their times in a log can be tested."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.photo_motion import Step, Steps
from epitransfer.pipeline.ingest.orientation.links import SMALL_FEATURES, Link, LinkedPhoto, link_photos
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.inputs.images.image_files import ImageFolders
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

_SHARD = 8
# A shorter step is a hover, as a share of the scene's distance.
_SHORTEST = 0.005


def measure_steps(
    work: Work,
    photos: Sequence[PhotoRecord],
    pairs: Sequence[tuple[str, str]],
    frames: Path,
    rules: OrientationOptions,
) -> Steps:
    """The steps of some pairs of photos, by their locations. The folder `frames` has the images of bags and videos."""
    unknown = CameraPose(np.full((3, 3), np.nan), np.zeros(3))
    folders = ImageFolders("", frames, work.cache)
    steps: dict[tuple[str, str], Step | None] = dict.fromkeys(pairs)
    wanted = {name for pair in pairs for name in pair}
    linked = {
        one.location: LinkedPhoto(row, folders.find(one.location, one.sha256, "", {}), one.camera.camera, unknown)
        for row, one in enumerate(photos)
        if one.location in wanted and one.camera and not one.image_problem
    }
    tried = [(linked[later], linked[earlier]) for earlier, later in steps if {earlier, later} <= linked.keys()]
    link = partial(link_photos, work.cache, SMALL_FEATURES, options=rules)
    for one in (one for shard in work.map(link, tried, shard=_SHARD, label="clock") for one in shard):
        steps[photos[one.src].location, photos[one.ref].location] = _read_step(one)
    return steps


def _read_step(link: Link) -> Step:
    """Flat ground fits two poses. The false one turns by the angle of the parallax, so the smaller turn counts."""
    pose = max(filter(None, [link, link.twin]), key=lambda one: np.trace(one.ref_from_src))
    return Step(vector_from_rotation(pose.ref_from_src), pose.direction, max(abs(pose.spread), _SHORTEST))

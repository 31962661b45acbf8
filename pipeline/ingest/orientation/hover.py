"""Refuses photos that were all taken from one place: without a baseline, they give no depth."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.parts import NOT_MOVED, has_pose, stack_poses

# A drone hovers if its logged positions stay within this share of its height above take-off.
_HOVER_SHARE = 0.05
# In a turn on the spot, lens and rolling shutter imitate a baseline of up to this share of the scene's distance.
_IMITATED_SHARE = 0.25


def check_baseline(frames: Sequence[Frame], found: Orientation) -> None:
    """Raises an error if the camera did not move. With whole poses in the log, `pair` decides that."""
    flight = found.flight
    if flight.first_poses:
        is_hover = found.loose is not None and _is_logged_hover(frames, found)
    else:
        is_hover = set(found.undetermined.values()) == {NOT_MOVED}
        is_hover = is_hover and not has_pose(stack_poses(flight.logged_poses)).any()
    if is_hover:
        raise EmptyResultError(
            "E-PAIR-01",
            "the photos have no baseline, so they give no depth",
            found=f"the camera did not move between {pluralize(len(flight.logged_poses), 'photo')}, or only turned",
            expected="photos from places that are about a tenth of the scene's distance apart",
            hint="add photos from other places. "
            "If an object turns before a still camera, mask the background: --set ingest.masks=FILE",
        )


def _is_logged_hover(frames: Sequence[Frame], found: Orientation) -> bool:
    """A receiver may repeat an old fix, and a wall may be near. The model then shows a long baseline."""
    first = found.flight.first_poses
    height_m = np.median([frame.above_takeoff_m or 0.0 for frame in frames if frame.frame_id in first])
    distance = np.median([pose.distance_m for pose in first.values()])
    is_logged = _measure_extent(found.flight.logged_poses) < _HOVER_SHARE * height_m
    return bool(is_logged and _measure_extent(first) < _IMITATED_SHARE * distance)


def _measure_extent(poses: Mapping[str, CameraPose]) -> float:
    return float(np.linalg.norm(np.ptp(stack_poses(poses).centre, axis=0)))

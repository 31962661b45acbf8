"""The match of a camera's clock to a single log."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from pipeline.engine.work import Work
from pipeline.geometry.arrays import Floats
from pipeline.georeferencing._clock_tests import can_test_clock, measure_pair_errors, refine_clock_offset
from pipeline.georeferencing.camera_clock import ClockMatch, PhotoTimes, expect_offset, find_clock_matches
from pipeline.georeferencing.clock_choice import ClockCandidate, choose_clock
from pipeline.georeferencing.log_streams import LogStreams
from pipeline.georeferencing.photo_poses import GeoreferencedPhotos
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.timing.clock import match_successive_photos
from pipeline.readers.photos.photo_records import PhotoRecord


def match_clock(photos: PhotoTimes, streams: LogStreams, stated_s: float | None) -> ClockMatch | str:
    """Matches a camera's clock to a log's, or says why not; `stated_s` is the user's UTC minus camera time."""
    found = find_clock_matches(photos, streams, stated_s)
    if isinstance(found, str):
        return found
    candidates = [ClockCandidate(streams, match) for match in found]
    choice = choose_clock(photos, candidates, expected=expect_offset(photos, stated_s))
    return choice.chosen[0].match if choice.chosen else choice.reason


def measure_candidates(
    context: Work, photos: PhotoTimes, candidates: Sequence[ClockCandidate], options: OrientationOptions = ALL_RULES
) -> Floats:
    """How far the poses of c candidates miss the matches of p pairs of photos, (c, p) rad; NaN without poses."""
    pairs = match_successive_photos(context, photos, options)
    return np.array([measure_pair_errors(pairs, one.streams, one.match) for one in candidates])


def correct_clock_offset(
    context: Work, photos: PhotoTimes, streams: LogStreams, match: ClockMatch, options: OrientationOptions = ALL_RULES
) -> ClockMatch:
    """As `refine_clock_offset`; matches the photos first."""
    pairs = match_successive_photos(context, photos, options) if can_test_clock(streams, match) else []
    return refine_clock_offset(pairs, streams, match)


def group_by_clock(self: GeoreferencedPhotos) -> dict[tuple[str, int], list[PhotoRecord]]:
    """The images of each clock, by its name and the index of the log that they come from, or -1."""
    groups = {}
    for name, photos in self.list_clocks():
        stamp = self.stamps.get(photos[0].location)
        groups[name, stamp.log_index if stamp else -1] = photos
    return groups

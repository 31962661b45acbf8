"""Looks for what is fixed in the photos of each camera, so that no matcher sees it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.inputs.images import pattern_search as search
from epitransfer.pipeline.inputs.images.cache import read_luminance
from epitransfer.pipeline.inputs.images.fixed_pattern import FixedPattern, subtract_offsets
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.photos.image_decoding import halve_to

# Among fewer places, edges of the ground agree by chance.
_FEWEST_PLACES = 12
# The search for fixed content compares this many places; more would only cost time.
_SEARCH_PLACES = 16
# A pattern is the mean of at most this many photos. A seventh of their noise stays in it.
_PATTERN_PLACES = 48
# With fewer places between two calibrations of a sensor, their mean holds too much of the ground.
_FEWEST_OF_STRETCH = 8
# Photos are from one place if they are nearer than this many sigmas of their positions.
_APART_SIGMAS = 3.0
# The search halves the photos as often as their longer side keeps this many pixels.
_SEARCH_PX = 480
_SHARD = 16


@dataclass(frozen=True, slots=True)
class _CameraPhotos:
    """The usable photos of a camera, in order of time."""

    files: Sequence[ImageFile]
    centres_m: Floats  # (n, 3)
    apart_m: float
    cache: Path

    def choose_places(self, rows: Ints, most: int) -> list[ImageFile]:
        """Those of some photos that are farthest apart, in order of time; only one of each place."""
        chosen, distance_m = list[int](), np.full(len(rows), np.inf)
        while len(chosen) < most and distance_m.max(initial=0.0) > self.apart_m:
            chosen.append(int(rows[np.argmax(distance_m)]))
            distance_m = np.fmin(distance_m, np.linalg.norm(self.centres_m[rows] - self.centres_m[chosen[-1]], axis=1))
        return [self.files[row] for row in sorted(chosen)]

    def estimate_offsets(self, rows: Ints) -> Singles:
        """The sensor's pattern in some photos."""
        files = self.choose_places(rows, _PATTERN_PLACES)
        return search.estimate_offsets(lambda: (read_luminance(file, self.cache) for file in files))


def find_fixed_patterns(
    work: Work, log: LoggedFlight, folder: Path, options: OrientationOptions = ALL_RULES
) -> tuple[dict[str, str], list[str]]:
    """The `fixed_pattern` of each frame that has one, and a warning for each such camera.

    `folder` is `images` of the run, and gets the files.
    """
    frames = log.list_usable()
    names = np.array([frame.frame_id for frame in frames])
    cameras = np.array([frame.camera_id for frame in frames])
    centres_m = np.array([frame.centre_m for frame in frames])
    sigmas_m = np.nan_to_num([frame.own_sigmas[:2] for frame in frames])
    if np.isnan(centres_m).any():
        # Each photo then counts as another place.
        centres_m = np.outer(np.arange(len(names), dtype=np.float64), (1.0, 0.0, 0.0))
        sigmas_m = np.zeros_like(sigmas_m)
    patterns: dict[str, str] = {}
    warnings = []
    for camera_id in sorted(set(cameras.tolist())):
        own = cameras == camera_id
        if not options.fixed_content or np.count_nonzero(own) < _FEWEST_PLACES:
            continue
        apart_m = _APART_SIGMAS * float(np.median(sigmas_m[own]))
        photos = _CameraPhotos([log.images[name] for name in names[own]], centres_m[own], apart_m, work.cache)
        # The orientation reports photos that cannot be read.
        with suppress(InputError):
            if found := _search_camera(work, photos, options):
                for rows, pattern in found:
                    patterns |= dict.fromkeys(names[own][rows].tolist(), RUN_IMAGES + pattern.save(folder))
                warnings.append(_describe(camera_id, [pattern for _, pattern in found]))
    return patterns, warnings


def _search_camera(work: Work, photos: _CameraPhotos, options: OrientationOptions) -> list[tuple[Ints, FixedPattern]]:
    """Groups of photos, each with what is fixed in them; empty if nothing is."""
    rows = np.arange(len(photos.files))
    if len(files := photos.choose_places(rows, _SEARCH_PLACES)) < _FEWEST_PLACES:
        return []
    sample = [halve_to(read_luminance(file, photos.cache), _SEARCH_PX) for file in files]
    if not search.can_search(sample):
        return []
    usual = np.median(search.correlate_in_turn(sample), axis=0)
    obstacles = search.find_obstacles(sample, usual)
    if not search.shows_pattern(usual):
        return [] if obstacles is None else [(rows, FixedPattern(None, obstacles))]
    found = _find_stretches(work, photos) if options.pattern_stretches else [(rows, photos.estimate_offsets(rows))]
    return [(some, FixedPattern(offsets, obstacles)) for some, offsets in found]


def _find_stretches(work: Work, photos: _CameraPhotos) -> list[tuple[Ints, Singles]]:
    """Groups of photos with their offsets. A thermal camera calibrates itself in flight, which changes them.

    Successive photos that share a pattern even without that of the whole flight get their own.
    """
    rows = np.arange(len(photos.files))
    common = photos.estimate_offsets(rows)
    shards = [photos.files[start : start + _SHARD + 1] for start in range(0, len(rows) - 1, _SHARD)]
    shared = np.concatenate(list(work.map_each(partial(_compare_rests, photos.cache, common), shards, "pattern")))
    stretches = np.split(rows, 1 + np.flatnonzero([not search.shows_pattern(one) for one in shared]))
    own = [some for some in stretches if len(photos.choose_places(some, _FEWEST_OF_STRETCH)) == _FEWEST_OF_STRETCH]
    if not own:
        return [(rows, common)]
    found = [(some, photos.estimate_offsets(some)) for some in own]
    if len(rest := np.setdiff1d(rows, np.concatenate(own))):
        is_enough = len(photos.choose_places(rest, _FEWEST_OF_STRETCH)) == _FEWEST_OF_STRETCH
        found.append((rest, photos.estimate_offsets(rest) if is_enough else common))
    return found


def _compare_rests(cache: Path, offsets: Singles, files: Sequence[ImageFile]) -> Floats:
    """The correlations of each photo and the next, without the offsets."""

    def read(file: ImageFile) -> Bytes:
        return halve_to(subtract_offsets(read_luminance(file, cache), offsets), _SEARCH_PX)

    return search.correlate_in_turn(map(read, files))


def _describe(camera_id: str, patterns: Sequence[FixedPattern]) -> str:
    parts, obstacles = [], patterns[0].obstacles
    if patterns[0].offsets is not None:
        parts.append("a pattern of the sensor, which is subtracted before matching")
    if obstacles is not None:
        height, width = (np.argwhere(obstacles).mean(axis=0) + 0.5) / obstacles.shape
        parts.append(
            f"something that stays in place, such as a leg, a text or a far sky, in {100.0 * np.mean(obstacles):.1f} % "
            f"of the image (around {100.0 * width:.0f} % from the left and {100.0 * height:.0f} % from the top); "
            "it is left out like a mask"
        )
    return f"the photos of {camera_id} show {', and '.join(parts)}"

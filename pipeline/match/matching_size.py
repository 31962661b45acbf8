"""Chooses the size at which the tracker matches each stretch of a flight.

A patch of a noisy or blurred photo holds too little detail to be found again. In a smaller image, it covers more
ground and has less noise. Fine texture looks like noise in one photo, so trial matches decide.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.cache import write_cache_file
from epitransfer.pipeline.match.guides import GuidedPair

if TYPE_CHECKING:
    from epitransfer.pipeline.match.tracker import Tracker

# The light changes during a flight, so about this many successive pairs share a size.
_STRETCH_PAIRS = 60
# The places in a stretch of the pairs that are tried. Both must gain, since one may show only water or a tree.
_TRIAL_PLACES = (0.3, 0.7)
# A size has enough detail if this share of the corners is matched.
_ENOUGH_MATCHED = 0.1
# Matches at half the size are less accurate, so they must be this many times as many.
_LEAST_GAIN = 2.0
# Longer side of the smallest image, px.
_SMALLEST_PX = 400


def choose_matching_sizes(work: Work, tracker: Tracker, pairs: Sequence[GuidedPair], method: str) -> list[GuidedPair]:
    """The pairs of a flight, in order of time, each with its `halvings`; `method` is a digest of the tracker."""
    if not any(_count_possible_halvings(tracker, pair) for pair in pairs):
        return list(pairs)
    count = max(1, round(len(pairs) / _STRETCH_PAIRS))
    stretches = [[pairs[row] for row in rows] for rows in np.array_split(np.arange(len(pairs)), count)]
    trials = [_select_trial_pairs(stretch) for stretch in stretches]
    choices = work.map_each(partial(_choose_halvings, tracker, method, work.cache), trials, "trials", total=count)
    sized = []
    for stretch, halvings in zip(stretches, choices, strict=True):
        sized += [replace(pair, halvings=min(halvings, _count_possible_halvings(tracker, pair))) for pair in stretch]
    return sized


def _select_trial_pairs(stretch: Sequence[GuidedPair]) -> list[GuidedPair]:
    strongest = [pair for pair in stretch if pair.is_needed] or stretch
    return [strongest[int(place * len(strongest))] for place in _TRIAL_PLACES]


def _count_possible_halvings(tracker: Tracker, pair: GuidedPair) -> int:
    sides_px = [max(image.camera.width, image.camera.height) for image in (pair.ref, pair.src)]
    return max(0, int(np.log2(min(tracker.max_image_px, *sides_px) / _SMALLEST_PX)))


def _choose_halvings(tracker: Tracker, method: str, cache: Path, trial_pairs: Sequence[GuidedPair]) -> int:
    """The choice is cached, so that a run which reuses all matches reads no photo."""
    images = [image.digest() for pair in trial_pairs for image in (pair.ref, pair.src)]
    file = cache / "sizes" / digest_json([method, images])
    with suppress(OSError, ValueError):
        return int(file.read_bytes())
    halvings = min(_count_possible_halvings(tracker, pair) for pair in trial_pairs)
    for pair in trial_pairs:
        if halvings:
            halvings = _find_best_halvings(tracker, cache, pair, halvings)
    write_cache_file(file, str(halvings).encode())
    return halvings


def _find_best_halvings(tracker: Tracker, cache: Path, pair: GuidedPair, most: int) -> int:
    best_halvings = 0
    best_count = 0
    for halvings in range(most + 1):
        # A blurred photo looks alike all around each corner, and is more accurate at a size at which it does not.
        trial = replace(tracker, halvings=halvings, full_size=False, relief=None, trusts_prediction=False)
        ref = trial.load(pair.ref, cache)
        matches = trial.match(ref, trial.load(pair.src, cache, is_ref=False))
        count = int(np.count_nonzero(matches.inlier))
        if count > _LEAST_GAIN * best_count and not trial.is_lost(ref, matches):
            best_halvings = halvings
            best_count = count
        if best_count > _ENOUGH_MATCHED * len(ref.corners):
            break
    return best_halvings

"""The one interface through which a flight is matched: pairs of posed photos in, matches out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import numpy as np

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import relative_pose
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.core.workers.executors import release_freed_memory
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.pipeline.match.features import store_features
from epitransfer.pipeline.match.guides import GuidedPair
from epitransfer.pipeline.match.matcher import SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions
from epitransfer.pipeline.match.pair_matching import PosedImage, drop_hidden_matches, load_pair_images, match_pair

if TYPE_CHECKING:
    from epitransfer.pipeline.match.tracker import TrackedPhoto, Tracker

TRACK, SIFT = "track", "sift"
# Items per shard. Dense matchers take seconds per pair, and a shard should not take minutes.
FEATURE_SHARD, PAIR_SHARD, DENSE_SHARD = 8, 20, 4
# Each process prepares the photos of its shards, so these grow with the flight, once many cores have enough of them.
TRACKER_SHARD, _ENOUGH_SHARDS = (6, 80), 64
# Prepared photos that a worker keeps for the next pairs.
TRACKED_PHOTOS = 24


class PairMatcher(Protocol):
    """Matches pairs of a flight; small, because every worker gets a copy."""

    def shard_size(self, n_pairs: int) -> int:
        """Pairs per call of `match`, in a flight with so many."""

    def match(self, pairs: Sequence[GuidedPair]) -> Iterator[tuple[Matches, str]]:
        """The matches of each pair, and the name of the matcher that found them."""


@dataclass(frozen=True, slots=True)
class BandMatcher:
    """Matches descriptors or optical flow within the epipolar band."""

    options: MatcherOptions
    limits: SearchLimits
    subpixel: bool
    cache: Path
    notes: list[str] = field(default_factory=list)  # Receives messages for the user

    def extract(self, images: Sequence[ImageFile]) -> None:
        """Caches the features of photos, so that no two shards find the same ones."""
        if (extractor := self.options.build(self.notes).extractor) is not None:
            store_features(images, extractor, self.cache)

    def shard_size(self, n_pairs: int) -> int:
        """See `PairMatcher.shard_size`."""
        del n_pairs
        return PAIR_SHARD if self.options.has_features else DENSE_SHARD

    def match(self, pairs: Sequence[GuidedPair]) -> Iterator[tuple[Matches, str]]:
        """See `PairMatcher.match`."""
        matcher = self.options.build(self.notes)
        images = load_pair_images([(pair.ref, pair.src) for pair in pairs], matcher, self.cache)
        for pair, (ref, src) in zip(pairs, images, strict=True):
            pose, up = relative_pose(pair.ref.pose, pair.src.pose), pair.ref.pose.rotation[2]
            found = match_pair(matcher, ref, src, pose, self.limits, up_in_ref=up, subpixel=self.subpixel)
            count_item()
            yield drop_hidden_matches(found, pair.ref, pair.src), self.options.name


@dataclass(frozen=True, slots=True)
class TrackMatcher:
    """The tracker, with a second matcher for lost pairs that the flight needs."""

    tracker: Tracker
    fallback: PairMatcher
    cache: Path
    _photos: RecentPhotos[TrackedPhoto] = field(
        default_factory=lambda: RecentPhotos(TRACKED_PHOTOS), init=False, repr=False, compare=False
    )

    def shard_size(self, n_pairs: int) -> int:
        """See `PairMatcher.shard_size`."""
        return int(np.clip(-(-n_pairs // _ENOUGH_SHARDS), *TRACKER_SHARD))

    def match(self, pairs: Sequence[GuidedPair]) -> Iterator[tuple[Matches, str]]:
        """See `PairMatcher.match`."""
        for halvings, alike in groupby(pairs, lambda pair: pair.halvings):
            yield from self._track(replace(self.tracker, halvings=halvings), list(alike))

    def _load_pair(self, tracker: Tracker, pair: GuidedPair) -> tuple[TrackedPhoto, TrackedPhoto]:
        """A photo gets its corners when it is first a ref."""

        def load(image: PosedImage) -> TrackedPhoto:
            key = image.file, image.camera, tracker.halvings
            photo = self._photos.get(key, partial(tracker.load, image, self.cache, is_ref=False))
            if image is pair.ref and not len(photo.corners):
                photo = self._photos.put(key, tracker.add_corners(photo))
            return replace(photo, pose=image.pose, tie_points=image.tie_points)

        return load(pair.ref), load(pair.src)

    def _track(self, tracker: Tracker, pairs: Sequence[GuidedPair]) -> Iterator[tuple[Matches, str]]:
        for pair in pairs:
            ref, src = self._load_pair(tracker, pair)
            tracked = tracker.match(ref, src)
            found = [(drop_hidden_matches(tracked, pair.ref, pair.src), TRACK)]
            if pair.is_needed and tracker.is_lost(ref, found[0][0]):
                # SIFT's pyramid takes as much memory as all the rest of a run.
                release_freed_memory()
                found += self.fallback.match([pair])
                release_freed_memory()
            else:
                count_item()
            yield max(found, key=lambda one: np.count_nonzero(one[0].inlier))

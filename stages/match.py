"""match: finds matching points in both images of every selected pair, guided by the first poses."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, Any

import cv2
import numpy as np
import pyarrow as pa

from pipeline.engine.digests import digest_json
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import count_item, pluralize
from pipeline.engine.stage import Context, resolve_distance
from pipeline.engine.tables import count_rows
from pipeline.flight import Flight, ImageFile, places_from_table, select
from pipeline.geometry.epipolar import EpipolarTolerance
from pipeline.geometry.matches import Matches
from pipeline.geometry.poses import relative_pose
from pipeline.matching.earlier_matches import EarlierMatches, add_keys
from pipeline.matching.features import store_features
from pipeline.matching.matcher import SearchLimits
from pipeline.matching.matcher_factory import (
    DENSE_MATCHERS,
    MatcherOptions,
    choose_matcher_device,
)
from pipeline.matching.pair_matching import PosedImage, load_pair_images, load_pairs, match_pair, matches_table
from pipeline.matching.weights import find_matcher_weights
from pipeline.pairing import round_coarsely
from stages.settings import MatchConfig

if TYPE_CHECKING:
    from pipeline.matching.tracker import Tracker

# Items per shard. Dense matchers take seconds per pair, and a shard should not take minutes.
FEATURE_SHARD, PAIR_SHARD, DENSE_SHARD = 8, 20, 4
# The tracker prepares each photo once per shard, so shards grow with the flight.
TRACKER_SHARD = 12, 80
# Prepared photos that a worker keeps for the next pairs.
TRACKED_PHOTOS = 16
TRACK, SIFT = "track", "sift"


@dataclass(frozen=True, slots=True)
class _PairJob:
    pair_id: str
    ref: PosedImage
    src: PosedImage
    key: str  # Digest of all that the matches depend on


@dataclass(frozen=True, slots=True)
class _MatchInputs:
    matcher: MatcherOptions
    tracker: Tracker | None  # None with another matcher
    limits: SearchLimits
    subpixel: bool
    cache: Path
    notes: list[str]
    earlier: EarlierMatches


def run(config: MatchConfig, context: Context) -> str:
    """Extracts the features of each image, matches the pairs and writes `matches`."""
    flight = Flight.load(context, "cameras", "pairs", "images").with_orientation(context).at_start()
    setting, pairs = _match_inputs(config, context, flight)
    new = [pair for pair in pairs if pair.key not in setting.earlier.locations]
    if len(new) < len(pairs):
        context.print_message(f"match: {len(pairs) - len(new)} of {len(pairs)} pairs reused from the last run")
    # Several processes would only wait for the one device.
    here = setting.matcher.device != "cpu"
    if setting.tracker is None and setting.matcher.name not in DENSE_MATCHERS:
        wanted = dict.fromkeys(image.file for pair in new for image in (pair.ref, pair.src))
        for _ in context.map(
            partial(_extract_features, setting), wanted, shard=FEATURE_SHARD, label="images", here=here
        ):
            pass
    shard = DENSE_SHARD if setting.matcher.name in DENSE_MATCHERS else PAIR_SHARD
    if setting.tracker is not None:
        shard = int(np.clip(len(pairs) // 8, *TRACKER_SHARD))
    context.map_to_dataset("matches", partial(_match_shard, setting), pairs, shard=shard, label="pairs", here=here)
    for note in dict.fromkeys(setting.notes):
        context.warn(note)
    counts = count_rows(context.output_path("matches"), ("pair_id", "matcher", "inlier"))
    found, inliers = counts.total(), sum(number for (_, _, inlier), number in counts.items() if inlier)
    empty = len(pairs) - len({pair_id for pair_id, _, inlier in counts if inlier})
    by_sift = len({pair_id for pair_id, matcher, _ in counts if matcher == SIFT}) if setting.tracker is not None else 0
    context.record_item_counts(len(pairs), empty)
    if not inliers and context.facts("ingest").get("orientation", {}).get("overlaps") == 0:
        raise EmptyResultError(
            "E-MATCH-01",
            "the photos do not show the same ground from different places",
            found=f"no overlap between any two photos; {found} matches in {len(pairs)} pairs, none fits",
            expected="overlapping photos of one flight",
            hint="check that the photos belong together, and that they show more than water, snow or sky",
        )
    if not inliers:
        raise EmptyResultError(
            "E-MATCH-01",
            "no match fits the camera poses in the log",
            found=f"{found} matches in {len(pairs)} pairs, none fits",
            expected="matches that fit the camera positions and angles in the log",
            hint="if there are few matches: --set match.matcher=sift; if there are many, check the gimbal angles "
            "(epitransfer inspect PHOTOS), then allow larger pose errors: --set match.band_sigmas=10",
        )
    context.record_fact("pairs_by_sift", by_sift)
    notes = f", {by_sift} matched by SIFT" if by_sift else ""
    notes += f", {empty} without inliers" if empty else ""
    return f"{inliers} inliers of {found} matches in {pluralize(len(pairs), 'pair')}{notes}"


def _match_inputs(config: MatchConfig, context: Context, flight: Flight) -> tuple[_MatchInputs, list[_PairJob]]:
    from pipeline.matching.tracker import Tracker  # noqa: PLC0415 - numba is slow to import

    weights = find_matcher_weights(config.matcher, config.weights)
    device = choose_matcher_device(config.matcher, config.device)
    digests = [found.sha256 for found in weights]
    context.record_fact("device", device)
    context.record_fact("weights", digests)
    places = places_from_table(context.read("frames"))
    facts = context.facts("pair")
    scene_m, ground_m = facts["distances"]["scene_m"], facts["ground_height_m"]
    if flight.first_poses:
        # First poses depend on all photos, and stay on the axes of the flight.
        places = {name: (None, pose.rotation) for name, pose in flight.logged_poses.items()}
        if ground_m is not None and (origin := context.facts("ingest")["origin"]):
            ground_m -= origin["height_m"]
    points = select(flight.tie_points, flight.first_poses)
    images = {
        name: PosedImage(file, flight.cameras[name], flight.logged_poses[name], *places[name], points.get(name))
        for name, file in flight.images.items()
    }
    tracker = Tracker(
        config.max_image_px,
        config.spacing_px,
        config.subpixel,
        config.band_sigmas,
        round_coarsely(scene_m, scene_m),
        None if ground_m is None else round_coarsely(ground_m, scene_m),
    )
    limits = SearchLimits(
        EpipolarTolerance(
            config.band_sigmas, config.sigma_px, resolve_distance(config.nearest_m, context, "nearest_m")
        ),
        config.consensus_px,
        config.max_image_px,
    )
    # The tracker leaves difficult pairs to SIFT.
    name = SIFT if config.matcher == TRACK else config.matcher
    matcher = MatcherOptions(name, config.max_image_px, config.max_features, weights, device)
    method = digest_json(
        [
            context.stage.version,
            [cv2.__version__, version("numba"), version("torch") if digests else ""],
            # The file of the weights may move.
            config.model_dump(mode="json", exclude={"weights", "max_failed_share"}),
            digests,
            device,
            tracker.scene_m,
            tracker.ground_m,
            limits.band.nearest_m,
        ]
    )
    photos = {name: image.digest() for name, image in images.items()}
    pairs = [
        _PairJob(
            pair.pair_id,
            images[pair.ref],
            images[pair.src],
            digest_json([method, photos[pair.ref], photos[pair.src]]),
        )
        for pair in flight.pairs.values()
    ]
    inputs = _MatchInputs(
        matcher,
        tracker if config.matcher == TRACK else None,
        limits,
        config.subpixel,
        context.cache,
        [],
        EarlierMatches.open(context.earlier_files("matches"), (pair.key for pair in pairs)),
    )
    return inputs, pairs


def _extract_features(setting: _MatchInputs, images: Sequence[ImageFile]) -> int:
    matcher = setting.matcher.build(setting.notes)
    if matcher.extractor is not None:
        store_features(images, matcher.extractor, setting.cache)
    return len(images)


def _match_shard(setting: _MatchInputs, pairs: Sequence[_PairJob]) -> pa.Table:
    keys = {pair.pair_id: pair.key for pair in pairs}
    tables = setting.earlier.read(keys)
    for _ in tables:
        count_item()
    new = [pair for pair in pairs if pair.pair_id not in tables]
    found = (
        _match_by_descriptors(setting, new) if setting.tracker is None else _track_pairs(setting, setting.tracker, new)
    )
    tables |= {pair.pair_id: matches_table(pair.pair_id, *matches) for pair, matches in zip(new, found, strict=True)}
    return add_keys(pa.concat_tables([tables[pair.pair_id] for pair in pairs]).combine_chunks(), keys)


def _track_pairs(setting: _MatchInputs, tracker: Tracker, pairs: Sequence[_PairJob]) -> list[tuple[Matches, str]]:
    sources = [(pair.ref, pair.src) for pair in pairs]
    found: dict[str, tuple[Matches, str]] = {}
    lost = []
    for pair, (one, other), images in zip(
        pairs, sources, load_pairs(sources, tracker.load, TRACKED_PHOTOS), strict=True
    ):
        ref, src = (
            replace(image, pose=source.pose_near(one)) for image, source in zip(images, (one, other), strict=True)
        )
        matches = tracker.match(ref, src)
        found[pair.pair_id] = matches, TRACK
        if tracker.is_lost(ref, matches):
            lost.append(pair)
        else:
            count_item()
    for pair, (matches, name) in zip(lost, _match_by_descriptors(setting, lost), strict=True):
        if matches.inlier.sum() > found[pair.pair_id][0].inlier.sum():
            found[pair.pair_id] = matches, name
    return [found[pair.pair_id] for pair in pairs]


def _match_by_descriptors(setting: _MatchInputs, pairs: Sequence[_PairJob]) -> Iterator[tuple[Matches, str]]:
    if not pairs:
        return
    matcher = setting.matcher.build(setting.notes)
    sources = [(pair.ref, pair.src) for pair in pairs]
    for (one, other), (ref, src) in zip(sources, load_pair_images(sources, matcher, setting.cache), strict=True):
        ref_pose, src_pose = (image.pose_near(one) for image in (one, other))
        pose, up_in_ref = relative_pose(ref_pose, src_pose), ref_pose.rotation[2]
        matches = match_pair(matcher, ref, src, pose, setting.limits, up_in_ref=up_in_ref, subpixel=setting.subpixel)
        yield matches, setting.matcher.name
        count_item()


def preflight(config: MatchConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the weights and the device of the matcher are available."""
    del setting, facts
    find_matcher_weights(config.matcher, config.weights)
    choose_matcher_device(config.matcher, config.device)

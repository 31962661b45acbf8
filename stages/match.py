"""match: finds matching points in both images of every selected pair, guided by the first poses."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.metadata import version
from statistics import median_low
from typing import Any

import cv2
import pyarrow as pa

from pipeline.engine.digests import digest_json
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.facts import IngestFacts, MatchFacts, PairFacts, require
from pipeline.engine.progress import count_item, pluralize
from pipeline.engine.stage import Context
from pipeline.engine.tables import count_rows
from pipeline.flight import Flight, places_from_table, remove_geoid_slope
from pipeline.geometry.epipolar import EpipolarTolerance
from pipeline.matching._matching_size import choose_matching_sizes
from pipeline.matching.earlier_matches import EarlierMatches, add_keys
from pipeline.matching.guides import GuidedPair, guide_pairs
from pipeline.matching.matcher import SearchLimits
from pipeline.matching.matcher_factory import DENSE_MATCHERS, MatcherOptions, choose_matcher_device
from pipeline.matching.networks.weights import find_matcher_weights
from pipeline.matching.pair_matchers import FEATURE_SHARD, SIFT, TRACK, BandMatcher, PairMatcher, TrackMatcher
from pipeline.matching.pair_matching import matches_table
from pipeline.pairing import round_coarsely
from stages.runs.loading import add_orientation, load_flight, read_overlaps, resolve_nearest
from stages.runs.settings import MatchConfig


def run(config: MatchConfig, context: Context) -> str:
    """Extracts the features of each image, matches the pairs and writes `matches`."""
    flight = add_orientation(context, load_flight(context, "cameras", "pairs", "images"))
    pairs = _guide_pairs(context, flight)
    matcher, band, method = _build_matcher(config, context)
    if isinstance(matcher, TrackMatcher):
        pairs = choose_matching_sizes(context, matcher.tracker, pairs, method)
    keyed = [(pair, _digest_pair(method, pair)) for pair in pairs]
    earlier = EarlierMatches.open(context.earlier_files("matches"), (key for _, key in keyed))
    new = [pair for pair, key in keyed if key not in earlier.locations]
    if len(new) < len(pairs):
        context.print_message(f"match: {len(pairs) - len(new)} of {len(pairs)} pairs reused from the last run")
    # Several processes would only wait for the one device.
    here = band.options.device != "cpu"
    if config.matcher not in (TRACK, *DENSE_MATCHERS):
        wanted = dict.fromkeys(image.file for pair in new for image in (pair.ref, pair.src))
        list(context.map(band.extract, wanted, shard=FEATURE_SHARD, label="images", here=here))
    work = partial(_match_shard, matcher, earlier)
    context.map_to_dataset("matches", work, keyed, shard=matcher.shard_size(len(pairs)), label="pairs", here=here)
    for note in dict.fromkeys(band.notes):
        context.warn(note)
    counts = count_rows(context.output_path("matches"), ("pair_id", "matcher", "inlier"))
    found, inliers = counts.total(), sum(number for (_, _, inlier), number in counts.items() if inlier)
    empty = len(pairs) - len({pair_id for pair_id, _, inlier in counts if inlier})
    by_sift = len({pair_id for pair_id, name, _ in counts if name == SIFT}) if config.matcher == TRACK else 0
    context.record_item_counts(len(pairs), empty)
    if not inliers and (oriented := context.facts_of(IngestFacts).orientation) and oriented.overlaps == 0:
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
    weights = [one.sha256 for one in band.options.weights]
    matching_px = config.max_image_px >> median_low(pair.halvings for pair in pairs)
    context.record_facts(
        MatchFacts(device=band.options.device, weights=weights, pairs_by_sift=by_sift, matching_px=matching_px)
    )
    notes = f", {by_sift} matched by SIFT" if by_sift else ""
    if smaller := sum(pair.halvings > 0 for pair in pairs):
        notes += f", {smaller} at a smaller size for lack of fine detail"
    notes += f", {empty} without inliers" if empty else ""
    return f"{inliers} inliers of {found} matches in {pluralize(len(pairs), 'pair')}{notes}"


def _digest_pair(method: str, pair: GuidedPair) -> str:
    return digest_json([method, pair.ref.digest(), pair.src.digest(), pair.is_needed, pair.halvings])


def _guide_pairs(context: Context, flight: Flight) -> list[GuidedPair]:
    ground_m = context.facts_of(PairFacts).ground_height_m
    if not (overlaps := read_overlaps(context, flight)):
        return guide_pairs(flight, places_from_table(remove_geoid_slope(context.read("frames"))), ground_m, {})
    # First poses depend on all photos, and stay on the axes of the flight.
    places = {name: (None, pose.rotation) for name, pose in flight.start_poses().items()}
    if ground_m is not None and (origin := context.facts_of(IngestFacts).origin):
        ground_m -= origin.height_m
    return guide_pairs(flight, places, ground_m, overlaps)


def _build_matcher(config: MatchConfig, context: Context) -> tuple[PairMatcher, BandMatcher, str]:
    """The matcher, its part that works in the epipolar band, and a digest of all that changes its results."""
    from pipeline.matching.tracker import Tracker  # noqa: PLC0415 - numba is slow to import

    weights = find_matcher_weights(config.matcher, config.weights)
    device = choose_matcher_device(config.matcher, config.device)
    digests = [found.sha256 for found in weights]
    facts = context.facts_of(PairFacts)
    scene_m, ground_m = require(require(facts.distances).scene_m), facts.ground_height_m
    tracker = Tracker(
        config.max_image_px,
        config.spacing_px,
        config.subpixel,
        config.band_sigmas,
        round_coarsely(scene_m, scene_m),
        None if ground_m is None else 0.0,
    )
    limits = SearchLimits(
        EpipolarTolerance(config.band_sigmas, config.sigma_px, resolve_nearest(context, config.nearest_m)),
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
    band = BandMatcher(matcher, limits, config.subpixel, context.cache)
    return TrackMatcher(tracker, band, context.cache) if config.matcher == TRACK else band, band, method


def _match_shard(matcher: PairMatcher, earlier: EarlierMatches, keyed: Sequence[tuple[GuidedPair, str]]) -> pa.Table:
    keys = {pair.pair_id: key for pair, key in keyed}
    tables = earlier.read(keys)
    for _ in tables:
        count_item()
    if new := [pair for pair, _ in keyed if pair.pair_id not in tables]:
        for pair, found in zip(new, matcher.match(new), strict=True):
            tables[pair.pair_id] = matches_table(pair.pair_id, *found)
    return add_keys(pa.concat_tables([tables[pair_id] for pair_id in keys]).combine_chunks(), keys)


def preflight(config: MatchConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the weights and the device of the matcher are available."""
    del setting, facts
    find_matcher_weights(config.matcher, config.weights)
    choose_matcher_device(config.matcher, config.device)

"""Step 3: finds the same points in both photos of each pair, guided by the initial poses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from statistics import median_low
from typing import TYPE_CHECKING

import cv2
import pyarrow as pa

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import IngestFacts, MatchFacts, PairFacts, require
from epitransfer.pipeline.core.files.datasets import map_to_dataset
from epitransfer.pipeline.core.files.digests import digest_file, digest_json
from epitransfer.pipeline.core.files.tables import count_rows
from epitransfer.pipeline.core.flight import Flight, places_from_table, remove_geoid_slope
from epitransfer.pipeline.core.geometry.epipolar import EpipolarTolerance
from epitransfer.pipeline.core.progress import count_item
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.match.earlier_matches import EarlierMatches, add_keys
from epitransfer.pipeline.match.guides import GuidedPair, guide_pairs
from epitransfer.pipeline.match.matcher import SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions, choose_matcher_device
from epitransfer.pipeline.match.matching_size import choose_matching_sizes
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.match.pair_matchers import FEATURE_SHARD, SIFT, TRACK, BandMatcher, PairMatcher, TrackMatcher
from epitransfer.pipeline.match.pair_matching import matches_table
from epitransfer.pipeline.match.settings import MatchConfig
from epitransfer.pipeline.pair.pairing import round_coarsely

if TYPE_CHECKING:
    from epitransfer.pipeline.match.tracker import Tracker


@dataclass(frozen=True, slots=True)
class MatchInputs:
    """The selected pairs, and what is known of their scene."""

    frames: pa.Table
    flight: Flight  # with pairs and images
    ingested: IngestFacts
    paired: PairFacts
    overlaps: Mapping[tuple[str, str], int] = field(default_factory=dict)  # tie points by ref and src
    earlier_matches: Sequence[Path] = ()  # their pairs are copied, if photos, poses, config and `version` are the same
    version: int = 0


@dataclass(frozen=True, slots=True)
class MatchedPairs:
    """What the dataset of matches holds."""

    n_pairs: int
    n_reused: int  # of the pairs, as the next two
    n_reduced: int  # matched at a smaller size
    n_without_inliers: int
    n_matches: int
    n_inliers: int
    notes: Sequence[str]  # of the matcher
    facts: MatchFacts


def match_pairs(inputs: MatchInputs, config: MatchConfig, folder: Path, work: Work) -> MatchedPairs:
    """Guided matching along the epipolar lines, with a geometric verification. Writes `matches` into the folder."""
    pairs = _predict_epipolar_geometry(inputs)
    tracker, band = _build_matchers(inputs.paired, config, work.cache)
    method = _digest_method(inputs.version, config, tracker, band)
    matcher: PairMatcher = band
    if config.matcher == TRACK:
        matcher = TrackMatcher(tracker, band, work.cache)
        pairs = choose_matching_sizes(work, tracker, pairs, method)

    keyed = [(pair, _digest_pair(method, pair, config)) for pair in pairs]
    earlier = EarlierMatches.open(inputs.earlier_matches, (key for _, key in keyed))
    new = [pair for pair, key in keyed if key not in earlier.locations]
    # On a GPU, several processes would only wait for each other.
    here = band.options.device != "cpu"
    if config.matcher != TRACK and band.options.has_features:
        _extract_features(band, new, work, here=here)
    search = partial(_match_shard, matcher, earlier)
    map_to_dataset(
        work, folder, "matches", search, keyed, shard=matcher.shard_size(len(pairs)), label="pairs", here=here
    )

    matched = _count_matches(folder, pairs, len(new), band, config)
    if not matched.n_inliers:
        raise _explain_no_inliers(matched, inputs.ingested, config)
    return matched


def _predict_epipolar_geometry(inputs: MatchInputs) -> list[GuidedPair]:
    ground_m = inputs.paired.ground_height_m
    if not inputs.overlaps:
        return guide_pairs(inputs.flight, places_from_table(remove_geoid_slope(inputs.frames)), ground_m, {})
    # Initial poses from the photos are on the axes of the flight, whose heights count from its origin.
    places = {name: (None, pose.rotation) for name, pose in inputs.flight.start_poses().items()}
    if ground_m is not None and inputs.ingested.origin:
        ground_m -= inputs.ingested.origin.height_m
    return guide_pairs(inputs.flight, places, ground_m, inputs.overlaps)


def _build_matchers(paired: PairFacts, config: MatchConfig, cache: Path) -> tuple[Tracker, BandMatcher]:
    """The tracker of corners, and the matcher that searches the epipolar band."""
    from epitransfer.pipeline.match.tracker import Tracker  # noqa: PLC0415 - numba is slow to import

    distances = require(paired.distances)
    scene_m = require(distances.scene_m)
    tracker = Tracker(
        max_image_px=config.max_image_px,
        spacing_px=config.spacing_px,
        full_size=config.subpixel,
        band_sigmas=config.band_sigmas,
        scene_m=round_coarsely(scene_m, scene_m),
        ground_m=None if paired.ground_height_m is None else 0.0,
    )
    nearest_m = distances.nearest_m if config.nearest_m == "auto" else float(config.nearest_m)
    tolerance = EpipolarTolerance(config.band_sigmas, config.sigma_px, nearest_m)
    limits = SearchLimits(tolerance, config.consensus_px, config.max_image_px)
    weights = find_matcher_weights(config.matcher, config.weights)
    device = choose_matcher_device(config.matcher, config.device)
    # The tracker leaves difficult pairs to SIFT.
    name = SIFT if config.matcher == TRACK else config.matcher
    features = MatcherOptions(name, config.max_image_px, config.max_features, weights, device)
    if user := config.user_function:
        digest = digest_json([digest_file(file) for file in config.source_files()])
        features = replace(features, name=user.name, user=user, user_digest=digest)
    return tracker, BandMatcher(features, limits, config.subpixel, cache)


def _digest_method(step_version: int, config: MatchConfig, tracker: Tracker, band: BandMatcher) -> str:
    """Of all that changes the matches of any pair."""
    weights = [file.sha256 for file in band.options.weights]
    libraries = [cv2.__version__, version("numba"), version("torch") if weights else ""]
    of_user = [band.options.user_digest] if band.options.user else []
    # Weights count by their content, because their file may move.
    settings = config.model_dump(exclude={"weights", "matcher_files", "max_failed_share"})
    scene = [tracker.scene_m, tracker.ground_m, band.limits.band.nearest_m]
    return digest_json([step_version, libraries, settings, weights, band.options.device, *scene, *of_user])


def _digest_pair(method: str, pair: GuidedPair, config: MatchConfig) -> str:
    # The user's matcher may look its matches up by the names of the frames.
    names = [pair.pair_id] if config.user_function else []
    return digest_json([method, pair.ref.digest(), pair.src.digest(), pair.is_needed, pair.halvings, *names])


def _extract_features(band: BandMatcher, pairs: Sequence[GuidedPair], work: Work, *, here: bool) -> None:
    """Into the cache, once for each photo."""
    images = dict.fromkeys(image.file for pair in pairs for image in (pair.ref, pair.src))
    list(work.map(band.extract, images, shard=FEATURE_SHARD, label="images", here=here))


def _match_shard(matcher: PairMatcher, earlier: EarlierMatches, keyed: Sequence[tuple[GuidedPair, str]]) -> pa.Table:
    keys = {pair.pair_id: key for pair, key in keyed}
    tables = earlier.read(keys)
    for _ in tables:
        count_item()
    if new := [pair for pair, _ in keyed if pair.pair_id not in tables]:
        for pair, matches in zip(new, matcher.match(new), strict=True):
            tables[pair.pair_id] = matches_table(pair.pair_id, *matches)
    return add_keys(pa.concat_tables([tables[pair_id] for pair_id in keys]).combine_chunks(), keys)


def _count_matches(
    folder: Path, pairs: Sequence[GuidedPair], n_new: int, band: BandMatcher, config: MatchConfig
) -> MatchedPairs:
    counts = count_rows(folder, ("pair_id", "matcher", "inlier"))
    with_inliers = {pair_id for pair_id, _, is_inlier in counts if is_inlier}
    by_sift = {pair_id for pair_id, name, _ in counts if name == SIFT}
    return MatchedPairs(
        n_pairs=len(pairs),
        n_reused=len(pairs) - n_new,
        n_reduced=sum(pair.halvings > 0 for pair in pairs),
        n_without_inliers=len(pairs) - len(with_inliers),
        n_matches=counts.total(),
        n_inliers=sum(count for (_, _, is_inlier), count in counts.items() if is_inlier),
        notes=list(dict.fromkeys(band.notes)),
        facts=MatchFacts(
            device=band.options.device,
            weights=[file.sha256 for file in band.options.weights],
            pairs_by_sift=len(by_sift) if config.matcher == TRACK else 0,
            matching_px=config.max_image_px >> median_low(pair.halvings for pair in pairs),
        ),
    )


def _explain_no_inliers(matched: MatchedPairs, ingested: IngestFacts, config: MatchConfig) -> EmptyResultError:
    counts = f"{matched.n_matches} matches in {matched.n_pairs} pairs, none fits"
    if ingested.orientation and ingested.orientation.overlaps == 0:
        return EmptyResultError(
            "E-MATCH-01",
            "the photos do not show the same ground from different places",
            found=f"no overlap between any two photos; {counts}",
            expected="overlapping photos of one flight",
            hint="check that the photos belong together, and that they show more than water, snow or sky",
        )
    if user := config.user_function:
        return EmptyResultError(
            "E-MATCH-01",
            f"no match of {user.name} fits the photos and their poses",
            found=counts,
            expected="columns and rows in the photos as given: first those in ref, then those in src",
            hint="to see whether the flight can be matched at all: --set match.matcher=track",
        )
    return EmptyResultError(
        "E-MATCH-01",
        "no match fits the camera poses in the log",
        found=counts,
        expected="matches that fit the camera positions and angles in the log",
        hint="if there are few matches: --set match.matcher=sift; if there are many, check the gimbal angles "
        "(epitransfer inspect PHOTOS), then allow larger pose errors: --set match.band_sigmas=10",
    )

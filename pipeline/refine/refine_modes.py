"""The three modes of `refine`: the poses as logged, each pair alone, or the whole flight."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import ClassVar

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import IngestFacts, ModelPlacement, PlacedBy, RefineFacts
from epitransfer.pipeline.core.flight import Flight, select
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.refine.feature_tracks import PairInliers, TrackShard
from epitransfer.pipeline.refine.flight.bundle_adjustment import AdjustmentInputs, adjust_flight, logged_flight
from epitransfer.pipeline.refine.flight.datum_fit import PLACES, with_logged_datum
from epitransfer.pipeline.refine.flight.final_checks import find_contested_frames, restore_log
from epitransfer.pipeline.refine.flight.observations import Observations
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight, covisible_pairs
from epitransfer.pipeline.refine.flight.surface_ties import MOST_POINTS
from epitransfer.pipeline.refine.flight.survey_checks import with_refined_poses
from epitransfer.pipeline.refine.flight_tracks import FlightTracks
from epitransfer.pipeline.refine.match_shards import MatchShard, PairRefiner
from epitransfer.pipeline.refine.pair.refined_pair import FLIGHT, NONE, PAIR, RefinedFrame, RefinedPair
from epitransfer.pipeline.refine.pair.relative_pose import best_frame_poses
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.survey import Survey, SurveyedFlight, SurveyFit, adjust_to_survey, compare_with_survey
from epitransfer.pipeline.refine.tie_matches import TieMatches, build_tie_tracks, find_lost_ties


@dataclass(frozen=True, slots=True)
class RefineInputs:
    """The matches of a flight, and all else that is observed of it."""

    frames: pa.Table
    log: Flight  # with pairs and initial poses
    matches: Path  # the folder of this dataset
    ingested: IngestFacts
    tie_matches: Iterable[TieMatches] = ()  # of the initial orientation
    overruled: Mapping[str, CameraPose] = field(default_factory=dict)  # the logged poses that it has replaced
    # A survey in a site grid can only be placed by the map. So a function may make it, and ask for the free network.
    survey: Survey | Callable[[Callable[[], Flight]], Survey] = field(default_factory=Survey)
    further: Sequence[Observations] = ()  # of any other kind
    distance_m: float | None = None  # of the usual scene from the photos
    rules: AdjustmentOptions = DEFAULT_OPTIONS


@dataclass(frozen=True, slots=True)
class FlightOrientation:
    """The poses and lenses of all frames, before the pairs get their relative poses."""

    flight: RefinedFlight
    fit: SurveyFit = field(default_factory=SurveyFit)
    facts: RefineFacts = field(default_factory=lambda: RefineFacts(joints=[]))


@dataclass(frozen=True)
class LoggedMode:
    """Keeps the logged poses. The other modes replace some of its steps."""

    inputs: RefineInputs
    config: RefineConfig
    work: Work
    adjusts_flight: ClassVar[bool] = False

    def orient_flight(self, joined: FlightTracks, tracks: Sequence[TrackShard]) -> FlightOrientation:
        """The log, with the errors that it gives the map."""
        del tracks
        if self.inputs.further or (isinstance(self.inputs.survey, Survey) and self.inputs.survey != Survey()):
            raise ValueError(f"only the mode {FLIGHT!r} uses a survey or further observations")
        log = self.inputs.log
        flight = logged_flight(log, covisible_pairs(log))
        errors, parts = with_logged_datum(log, joined.sample(PLACES, self.work.map_each), flight.errors)
        return FlightOrientation(replace(flight, errors=errors, separate_parts=parts))

    def plan_pairs(self, flight: RefinedFlight, shards: Sequence[MatchShard]) -> Iterator[PairRefiner]:
        """What gives the pairs of each shard their relative poses."""
        del flight
        return (PairRefiner(shard, NONE, None, {}) for shard in shards)

    def place_frames(
        self, flight: RefinedFlight, pairs: Sequence[tuple[PairInliers, RefinedPair]]
    ) -> Mapping[str, RefinedFrame]:
        """The final pose of each frame."""
        del pairs
        return flight.frames


class _PairMode(LoggedMode):
    """Relative orientation of each pair alone, with the log as prior."""

    def plan_pairs(self, flight: RefinedFlight, shards: Sequence[MatchShard]) -> Iterator[PairRefiner]:
        lens_errors = {name: errors.main for name, errors in flight.lens_errors.items()}
        lenses = replace(self.inputs.log, lens_errors=lens_errors).lenses()
        scale_sigma = _find_scale_sigma(self.config, self.inputs.ingested)
        return (PairRefiner(one, PAIR, None, select(lenses, one.log.logged_poses), scale_sigma) for one in shards)

    def place_frames(
        self, flight: RefinedFlight, pairs: Sequence[tuple[PairInliers, RefinedPair]]
    ) -> Mapping[str, RefinedFrame]:
        return best_frame_poses(flight.frames, pairs)


class _FlightMode(LoggedMode):
    """One bundle adjustment of the whole flight."""

    adjusts_flight = True

    def orient_flight(self, joined: FlightTracks, tracks: Sequence[TrackShard]) -> FlightOrientation:
        log = self.inputs.log
        wide_pairs, wide_tracks = self._track_wide_pairs(joined)
        # A pair with both kinds of tracks is judged by those that come last.
        free = AdjustmentInputs(log, [*wide_tracks, *tracks], covisible_pairs(log), further=self.inputs.further)
        survey = self.inputs.survey
        if callable(survey):
            survey = survey(lambda: with_refined_poses(log, self._adjust(free)))
        tilt_sigma_rad, heading_sigma_rad = _find_turn_sigmas_rad(self.inputs.ingested.placement)
        observed = replace(
            free,
            tie_tracks=joined.sample(MOST_POINTS, self.work.map_each) if survey.surface else (),
            sources=_name_sources(self.inputs.frames),
            scale_sigma=_find_scale_sigma(self.config, self.inputs.ingested),
            tilt_sigma_rad=tilt_sigma_rad,
            heading_sigma_rad=heading_sigma_rad,
        )
        surveyed, facts = self._adjust_and_check_log(observed, survey)
        flight = replace(surveyed.flight, rejected_pairs=joined.rejected)
        facts |= RefineFacts(joints=[list(pair) for pair in wide_pairs if pair not in flight.set_aside])
        return FlightOrientation(flight, compare_with_survey(surveyed, log, self.inputs.ingested.placement), facts)

    def plan_pairs(self, flight: RefinedFlight, shards: Sequence[MatchShard]) -> Iterator[PairRefiner]:
        return (PairRefiner(shard, FLIGHT, flight.subset(shard.log.logged_poses), {}) for shard in shards)

    def _adjust(self, observed: AdjustmentInputs) -> RefinedFlight:
        return adjust_flight(observed, self.inputs.rules, self.work.map_each, self.work.threads)

    def _track_wide_pairs(self, joined: FlightTracks) -> tuple[list[tuple[str, str]], list[TrackShard]]:
        """The pairs of the initial orientation that the matches lack, and the tracks through them."""
        frames = self.inputs.log.logged_poses
        ties = [pair for pair in self.inputs.tie_matches if pair.ref in frames and pair.src in frames]
        lost = find_lost_ties(ties, joined.inliers)
        tracks = build_tie_tracks(ties, list(frames), self.work.scratch, through=lost)
        return [(pair.ref, pair.src) for pair in lost], [replace(shard, is_wide=True) for shard in tracks]

    def _adjust_and_check_log(self, observed: AdjustmentInputs, survey: Survey) -> tuple[SurveyedFlight, RefineFacts]:
        """Adjusts the flight, and does so again if it confirms logged values that the orientation has overruled."""
        placement = self.inputs.ingested.placement
        adjust = partial(adjust_to_survey, self._adjust, survey=survey, placement=placement, options=self.inputs.rules)
        surveyed = adjust(observed)
        facts = RefineFacts()
        restored = restore_log(observed.log, self.inputs.overruled, surveyed.flight)
        if restored.attitudes or restored.positions:
            surveyed = adjust(replace(observed, log=restored.log))
            facts = RefineFacts(attitudes_restored=restored.attitudes, positions_restored=restored.positions)
        if contested := find_contested_frames(observed.log, self.inputs.overruled, surveyed.flight):
            facts |= RefineFacts(frames_contested=contested)
        return surveyed, facts


MODES = {NONE: LoggedMode, PAIR: _PairMode, FLIGHT: _FlightMode}


def _name_sources(frames: pa.Table) -> dict[str, str]:
    """By frame, the sources of its logged pose, without what the photos have replaced."""
    sources = frames["logged_source"].fill_null("")
    return dict(zip(frames["frame_id"].to_pylist(), sources.to_pylist(), strict=True))


def _find_scale_sigma(config: RefineConfig, ingested: IngestFacts) -> float:
    """The sigma of the scale of all prior positions, as a share; 0 if the adjustment knows it, or without a unit."""
    if ingested.placement:
        return ingested.placement.scale_sigma
    return config.trajectory_scale_sigma if ingested.world == LOCAL_WORLD else 0.0


def _find_turn_sigmas_rad(placement: ModelPlacement | None) -> tuple[float, float]:
    """Of the tilt and the heading of a model which noisy positions have placed; one control point only shifts it."""
    if placement is None or placement.by is not PlacedBy.POSITIONS:
        return 0.0, 0.0
    return float(np.radians(placement.tilt_sigma_deg)), float(np.radians(placement.heading_sigma_deg))

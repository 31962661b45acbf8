"""Step 4: refines the logged poses with the matches. The adjustment is `adjust_flight`, in `bundle_adjustment.py`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path

import pyarrow as pa

from epitransfer.pipeline.core.facts import RefineFacts
from epitransfer.pipeline.core.files.tables import parquet_files, write_batches
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.refine.attitude_noise import find_noise_factor, measure_attitude_noise, scale_attitude_noise
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.flight_tracks import FlightTracks, estimate_shutter_errors
from epitransfer.pipeline.refine.match_shards import PairRefiner, match_shards
from epitransfer.pipeline.refine.pair.refined_pair import NONE, RefinedPair
from epitransfer.pipeline.refine.refine_modes import MODES, RefineInputs
from epitransfer.pipeline.refine.refined_poses import cameras_table, covariances_table, poses_table
from epitransfer.pipeline.refine.refinement_summary import STATISTICS, measure_refinement
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.survey import Survey, SurveyFit
from epitransfer.schemas import RELATIVE_POSES

__all__ = ["RefineInputs", "RefineOutputs", "RefinedPoses", "Survey", "refine_poses"]


@dataclass(frozen=True, slots=True)
class RefineOutputs:
    """Where the tables go that may not fit into memory."""

    features: Path  # a folder
    relative_poses: Path  # a file


@dataclass(frozen=True, slots=True)
class RefinedPoses:
    """The oriented flight."""

    flight: RefinedFlight
    fit: SurveyFit
    facts: RefineFacts

    def tabulate(self, frames: pa.Table, cameras: pa.Table) -> dict[str, pa.Table]:
        """Its tables by name, from those of `ingest`."""
        return {
            "poses": poses_table(self.flight.frames, self.flight.cameras),
            "pose_covariances": covariances_table(self.flight.errors),
            "refined_cameras": cameras_table(cameras, frames, self.flight.cameras, self.flight.lens_errors),
        }


def refine_poses(inputs: RefineInputs, config: RefineConfig, outputs: RefineOutputs, work: Work) -> RefinedPoses:
    """Track building, the orientation of the flight (by default a bundle adjustment), and that of each pair."""
    if config.mode == NONE:
        inputs = replace(inputs, log=_weigh_attitudes(inputs, work))
    mode = MODES[config.mode](inputs, config, work)
    shards = match_shards(inputs.log, parquet_files(inputs.matches))
    joined = FlightTracks.build(list(inputs.log.logged_poses), shards, work.scratch, work.map_each)
    if inputs.distance_m:
        joined = replace(joined, shutter_px=estimate_shutter_errors(inputs.log, inputs.distance_m))
    outputs.features.mkdir(parents=True, exist_ok=True)
    tracks = joined.write(outputs.features, work.map_each, for_adjustment=mode.adjusts_flight)

    oriented = mode.orient_flight(joined, tracks)
    refiners = mode.plan_pairs(oriented.flight, shards)
    residuals, pairs = _orient_pairs(refiners, len(shards), outputs.relative_poses, work)
    flight = replace(oriented.flight, frames=dict(mode.place_frames(oriented.flight, pairs)))

    facts = measure_refinement(residuals, flight if mode.adjusts_flight else None)
    facts |= RefineFacts(separate_parts=flight.separate_parts)
    return RefinedPoses(flight, oriented.fit, facts | oriented.facts | oriented.fit.facts)


def _weigh_attitudes(inputs: RefineInputs, work: Work) -> Flight:
    """The log with the noise of its attitudes that the matches show. An adjustment finds that by itself."""
    shards = match_shards(inputs.log, parquet_files(inputs.matches))
    ratios = chain.from_iterable(work.map_each(measure_attitude_noise, shards, "shards", total=len(shards)))
    factor = find_noise_factor(list(ratios))
    return scale_attitude_noise(inputs.log, factor) if factor < 1.0 else inputs.log


def _orient_pairs(
    refiners: Iterable[PairRefiner], count: int, file: Path, work: Work
) -> tuple[pa.Table, list[tuple[PairInliers, RefinedPair]]]:
    """Writes `relative_poses`. Returns its columns STATISTICS, and the pairs that were refined alone."""
    statistics: list[pa.Table] = []
    pairs: list[tuple[PairInliers, RefinedPair]] = []

    def make_rows() -> Iterator[pa.Table]:
        for rows, refined in work.map_each(PairRefiner.refine_shard, refiners, "shards", total=count):
            RELATIVE_POSES.check(rows)
            statistics.append(rows.select(STATISTICS))
            pairs.extend(refined)
            yield rows

    write_batches(file, RELATIVE_POSES.arrow_schema(), make_rows())
    return pa.concat_tables(statistics), pairs

"""Step 7: compares the map with LiDAR or depth images. The metrics are defined in `metrics.py`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import (
    BaselineModel,
    CheckpointErrors,
    HeightModel,
    RoughConversion,
    ScoreFacts,
    require,
)
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.refine.control.limits import LEVEL_PER_VERTICAL
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.registration import USUAL_LIDAR_M
from epitransfer.pipeline.score.baseline_models import BaselineOptions
from epitransfer.pipeline.score.cloud_comparison import FusedPointIndex
from epitransfer.pipeline.score.comparison import DepthComparison, measure_depths, measure_heights
from epitransfer.pipeline.score.coverage import TileAccount, measure_coverage
from epitransfer.pipeline.score.depth_samples import MapSampleSource
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.map_errors import add_conversion_error
from epitransfer.pipeline.score.point_fits import RegisteredMap
from epitransfer.pipeline.score.reference import DepthImages, FrameView, LidarReference
from epitransfer.pipeline.score.registered_cameras import FocalError, place_cameras
from epitransfer.pipeline.score.registration import (
    DeliveredMap,
    join_heights,
    lacks_zero,
    load_predicted_parts,
    register_points,
)
from epitransfer.pipeline.score.scoring import ScoringJob, reference_metrics, run_metrics, score_run, share_behind
from epitransfer.pipeline.score.settings import ScoreConfig

__all__ = ["DeliveredMap", "DenseResults", "MapScore", "ScoreInputs", "score_map"]

# Frames in one shard share the index of an aerial survey. Slow frames get small shards, so that progress is shown.
_AERIAL_PER_SHARD = 64
_FEWEST_PER_SHARD = 4
_MOST_PER_SHARD = 20
_SHARDS = 8
_SLOW_PER_SHARD = 2
# A shard holds all points within range of its frames.
_DENSE_PER_TILE = 100_000


@dataclass(frozen=True, slots=True)
class DenseResults:
    """Depth maps and dense points, which get the same metrics."""

    depth_maps: Path
    points: Path
    views: Sequence[FrameView]


@dataclass(frozen=True, slots=True)
class ScoreInputs:
    """A map and its reference."""

    job: ScoringJob  # the depths, and the reference at its stated place
    views: Sequence[FrameView]
    delivered: DeliveredMap
    tiles: LidarSurvey | None = None  # None for depth images
    account: TileAccount | None = None  # of the files of these tiles; None for the sweeps of a bag
    shared_depth_sigma: float | None = None  # predicted, of the scale of all depths
    focal: FocalError = field(default_factory=FocalError)
    # The entries of metrics.json for surveyed points: with the shift of `job`, and without it
    at_control: Mapping[str, Any] = field(default_factory=dict)
    unshifted_checkpoints: Mapping[str, Any] | None = None
    dense: DenseResults | None = None
    tied_kind: HeightModel | None = None  # of these tiles, if the map is tied to them
    rough_conversion: RoughConversion | None = None


@dataclass(frozen=True, slots=True)
class MapScore:
    """The errors of a map."""

    metrics: dict[str, Any]  # as in metrics.json
    facts: ScoreFacts
    job: ScoringJob  # with the reference at its final place
    share_behind: float  # of the depths, far behind the reference


@dataclass(frozen=True, slots=True)
class _AlignedReference:
    job: ScoringJob
    registered: RegisteredMap
    facts: ScoreFacts


def score_map(inputs: ScoreInputs, config: ScoreConfig, folder: Path, work: Work) -> MapScore:
    """Register, compare and summarise. Writes the compared pixels into the folder."""
    alignment = _register(inputs, config)
    comparison = _compare(inputs, config, alignment.job, folder, work)
    score = _summarise(inputs, config, alignment, comparison)
    if inputs.dense:
        dense = _score_dense(inputs.dense, alignment.job, _size_shards(inputs, config), work)
        score = replace(score, metrics={**score.metrics, "dense": dense})
    return score


def _register(inputs: ScoreInputs, config: ScoreConfig) -> _AlignedReference:
    """Fits a similarity between points and reference, and gives both one zero of the heights."""
    reference = inputs.job.reference
    shift = inputs.job.shift
    registered = register_points(
        inputs.delivered.points,
        reference,
        inputs.tiles,
        inputs.views,
        config.lidar_sigma_m,
        inputs.job.held_out_block_m,
        inputs.tied_kind if config.lidar_kind == "auto" else HeightModel(config.lidar_kind),
    )
    if inputs.rough_conversion:
        registered = replace(registered, errors=add_conversion_error(registered.errors, inputs.rough_conversion))
    facts = ScoreFacts(registration=registered.errors, shared_depth_sigma=inputs.shared_depth_sigma)
    if isinstance(reference, LidarReference) and inputs.tiles:
        if lacks_zero(registered, inputs.tiles):
            registered = replace(registered, ground=OpenGround.nowhere())
        facts |= ScoreFacts(
            lidar_kind=registered.kind.value if inputs.account else None,
            covered_share=registered.covered_share if registered.ground else None,
            rough_conversion=inputs.rough_conversion,
        )
        facts |= join_heights(inputs.delivered, registered, reference, inputs.tiles, inputs.views, shift)
        reference = reference.raised(facts.height_removed_m)
    if config.find_shift:
        shift = registered.find_shift()
        shift = replace(shift, translation_m=shift.translation_m - (0.0, 0.0, facts.height_removed_m))
    job = _align_job(replace(inputs.job, reference=reference, shift=shift), registered, facts, inputs.views)
    return _AlignedReference(job, registered, facts)


def _align_job(
    job: ScoringJob, registered: RegisteredMap, heights: ScoreFacts, views: Sequence[FrameView]
) -> ScoringJob:
    """The job with what the registration takes out of the errors, and with the means to take it out of the sigmas."""
    # Without a fit, the sigma of the height is the scatter of the very errors that are tested.
    height_sigma_m = require(registered.above_m).sigma if registered.fit else 0.0
    parts = load_predicted_parts(job.cloud, views)
    return replace(
        job,
        height_sigma_m=height_sigma_m if heights.height_removed_m else None,
        registered=place_cameras(registered, heights.height_removed_m, parts),
        parts=parts,
        middle_m=registered.fit.middle_m if registered.fit else None,
        cameras_m=np.mean([view.pose.centre for view in views], axis=0),
        shared_depth_sigma=heights.shared_depth_sigma or 0.0,
        ground=registered.ground,
        false_ground=registered.false_ground,
    )


def _compare(inputs: ScoreInputs, config: ScoreConfig, job: ScoringJob, folder: Path, work: Work) -> DepthComparison:
    """Projects the reference into each photo, and compares the depths of all methods on the same pixels."""
    folder.mkdir(parents=True, exist_ok=True)
    comparison = DepthComparison.of(job, score_run(work, job, inputs.views, folder, _size_shards(inputs, config)))
    if not (comparison.n_scored or job.ground or job.registered):
        n_visible = sum(frame.n_visible for frame in comparison.at_control.frames)
        raise _no_reference_error(config, job.reference, comparison.n_matches, n_visible)
    return comparison


def _size_shards(inputs: ScoreInputs, config: ScoreConfig) -> int:
    if inputs.job.baselines.names or config.correspondence == "dense":
        return _SLOW_PER_SHARD
    if inputs.tiles and inputs.tiles.from_above:
        return _AERIAL_PER_SHARD
    return min(max(len(inputs.views) // _SHARDS, _FEWEST_PER_SHARD), _MOST_PER_SHARD)


def _no_reference_error(
    config: ScoreConfig, reference: LidarReference | DepthImages, n_matches: int, n_visible: int
) -> EmptyResultError:
    hint = "check that the tiles cover the map, and check their coordinate system (score.lidar_crs)"
    if isinstance(reference, DepthImages):
        hint = "check that the depth images fit the photos pixel by pixel, and check score.depth_units_per_m"
    return EmptyResultError(
        "E-SCORE-04",
        "no matched point has a reference depth to compare with",
        found=f"{n_matches:,} matched points; the photos see {n_visible:,} points of the reference",
        expected=f"reference points up to {reference.max_range_m:g} m from the camera (score.max_range_m)",
        hint=hint if config.max_range_m == "auto" else f"--set score.max_range_m=auto; or {hint}",
    )


def _summarise(
    inputs: ScoreInputs, config: ScoreConfig, alignment: _AlignedReference, comparison: DepthComparison
) -> MapScore:
    job = alignment.job
    frames = comparison.at_control.frames
    along_rays = measure_depths(comparison, alignment.registered, inputs.focal)
    alignment = replace(alignment, facts=alignment.facts | along_rays)
    metrics = _list_metrics(inputs, config, alignment, comparison, along_rays)
    lidar_sigma_m = config.lidar_sigma_m or USUAL_LIDAR_M
    # Without a common zero, the reference may lie out of sight.
    has_zero = bool(comparison.n_scored)
    facts = ScoreFacts(
        correspondence=config.correspondence,
        baselines={model.baseline: BaselineModel.of(model.provenance) for model in job.baselines.models} or None,
        matches=comparison.n_matches,
        matches_with_reference=comparison.n_scored,
        frames_that_see_no_truth=[frame.frame_id for frame in frames if not frame.n_visible and has_zero],
        heights=measure_heights(comparison.delivered, comparison.registered, alignment.registered),
        within_2_sigma=(metrics["registered"] or metrics)["calibration"]["within_2_sigma"],
        reference_sigma_m=[LEVEL_PER_VERTICAL * lidar_sigma_m, lidar_sigma_m],
        scored_share=metrics["coverage"]["scored_share"] if job.cloud else None,
        no_reference_share=metrics["coverage"]["no_reference_share"],
    )
    if (checked := inputs.unshifted_checkpoints) and checked["n"]:
        errors = CheckpointErrors.of({key: checked[key] for key in CheckpointErrors.model_fields})
        by_point = inputs.at_control["control_points"]["by_point"]
        places_m = {point.name: by_point[point.name]["position_m"] for point in errors.points}
        facts |= ScoreFacts(checkpoints=errors, checkpoint_places_m=places_m)
    return MapScore(metrics=metrics, facts=facts | alignment.facts, job=job, share_behind=share_behind(frames))


def _list_metrics(
    inputs: ScoreInputs,
    config: ScoreConfig,
    alignment: _AlignedReference,
    comparison: DepthComparison,
    along_rays: ScoreFacts,
) -> dict[str, Any]:
    zero = alignment.facts.height_zero
    metrics = {
        **comparison.list_metrics(),
        "truth": _describe_truth(inputs, config, alignment, comparison),
        "registration": require(alignment.facts.registration).to_json(),
        "along_rays": along_rays.to_json(),
        "height_zero_m": zero.value if zero else None,
        "height_zero_sigma_m": zero.sigma if zero else None,
        **(inputs.at_control or {"control_points": None, "checkpoints": None}),
    }
    if config.find_shift:
        shift = alignment.registered.find_shift()
        sigma_m = np.sqrt(np.diag(shift.covariance))
        metrics["found_shift"] = {"translation_m": shift.translation_m.tolist(), "sigma_m": sigma_m.tolist()}
    metrics["coverage"] = _measure_coverage(inputs, alignment, metrics)
    if alignment.job.shift is not None:
        delivered = run_metrics(alignment.job, comparison.delivered)
        metrics["without_control"] = {**delivered, "checkpoints": inputs.unshifted_checkpoints}
    return metrics


def _describe_truth(
    inputs: ScoreInputs, config: ScoreConfig, alignment: _AlignedReference, comparison: DepthComparison
) -> dict[str, Any]:
    job = alignment.job
    source = "tiles" if inputs.account else "sweeps" if inputs.tiles else "depth images"
    truth = {
        "kind": alignment.facts.lidar_kind or source,
        "source": source,
        "correspondence": config.correspondence,
        "max_range_m": job.reference.max_range_m,
        "height_removed_m": alignment.facts.height_removed_m,
        "shared_depth_sigma": alignment.facts.shared_depth_sigma,
        "n_matches": comparison.n_matches,
        "n_with_reference": comparison.n_scored,
        "error": reference_metrics(job.accuracy, comparison.at_control.frames),
    }
    if job.held_out_block_m:
        truth["held_out_block_m"] = job.held_out_block_m
    return truth


def _measure_coverage(inputs: ScoreInputs, alignment: _AlignedReference, metrics: Mapping[str, Any]) -> dict[str, Any]:
    job = alignment.job
    tiles = []
    if inputs.account and isinstance(job.reference, LidarReference):
        tiles = inputs.account.list_tiles(job.reference.returns, alignment.registered.points)
    n_points = PointDataset(inputs.delivered.points).rows if job.cloud else None
    return measure_coverage(metrics, n_points, tiles)


def _score_dense(dense: DenseResults, sparse_job: ScoringJob, shard: int, work: Work) -> dict[str, Any]:
    cloud = sparse_job.cloud
    if cloud is not None:
        index = FusedPointIndex.from_folder(dense.points, cloud.points.survey).thin(_DENSE_PER_TILE)
        cloud = replace(cloud, points=replace(index, classify=cloud.points.classify))
    job = replace(
        sparse_job,
        samples=MapSampleSource(dense.depth_maps),
        baselines=BaselineOptions.resolve((), None, "cpu"),
        cloud=cloud,
        parts=load_predicted_parts(cloud, dense.views),
    )
    comparison = DepthComparison.of(job, score_run(work, job, dense.views, work.scratch, shard))
    metrics = comparison.list_metrics()
    if job.shift:
        metrics["without_control"] = run_metrics(job, comparison.delivered)
    # A depth map comes from many photos, so its pixels have no one parallax.
    for entry in filter(None, (metrics, metrics["registered"], metrics.get("without_control"))):
        del entry["methods"]["dense"]["by_parallax"]
    return metrics

"""score: compares the depths of every method with LiDAR or depth images, on the same pixels."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError, run_checks
from epitransfer.pipeline.core.facts import (
    NO_GROUND,
    DepthFacts,
    IngestFacts,
    RefineFacts,
    RunFacts,
    ScoreFacts,
    require,
)
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH, DENSE_POINTS
from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.inputs.control_points import load_surveyed_points, with_expected_datum
from epitransfer.pipeline.inputs.readers.files import DEPTH_IMAGE_SUFFIXES, find_files
from epitransfer.pipeline.inputs.readers.flight_log import MM_PER_M
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.quality.findings import has_known_focal_length
from epitransfer.pipeline.quality.references import SWEEPS
from epitransfer.pipeline.quality.registration_words import describe_open_ground
from epitransfer.pipeline.quality.score_bases import (
    METRICS_FILE,
    Basis,
    choose_leading_basis,
    read_common_scores,
    read_scores,
    split_bases,
    split_dense_bases,
)
from epitransfer.pipeline.refine.control.checkpoints import ReferenceShift
from epitransfer.pipeline.score.baseline_models import BaselineOptions
from epitransfer.pipeline.score.class_scores import summarize_classes
from epitransfer.pipeline.score.coverage import TileAccount, summarize_coverage
from epitransfer.pipeline.score.depth_samples import distinct_values
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.ray_errors import find_mounting_covariance
from epitransfer.pipeline.score.reference import (
    DepthImages,
    FrameView,
    LidarReference,
    check_datums,
    check_lidar_transforms,
    is_local,
)
from epitransfer.pipeline.score.reference_error import ReferenceAccuracy, measure_accuracy
from epitransfer.pipeline.score.registered_cameras import FocalError
from epitransfer.pipeline.score.scoring import ScoringJob, summarize_scores, to_json
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.pipeline.score.step import DeliveredMap, DenseResults, MapScore, ScoreInputs, score_map
from epitransfer.stages.engine.loading import load_flight, load_map_facts
from epitransfer.stages.engine.results import has_dense_points
from epitransfer.stages.engine.score_inputs import (
    evaluate_control_points,
    find_tied_kind,
    load_cloud_scoring,
    load_dense_samples,
    load_depth_images,
    load_frame_views,
    load_lidar_reference,
    load_match_samples,
    load_rough_conversion,
    read_tiles,
    resolve_range,
)
from epitransfer.stages.engine.stage import Context

# Shares of the depths far behind the reference that point to wrong units, and to things that moved.
_BEHIND_IMAGES = 0.5
_BEHIND_SCANS = 0.05
# For a shift that is still to be found, returns are read so much further around the map, as a share of the range.
_SHIFT_SHARE = 0.25


def run(config: ScoreConfig, context: Context) -> str:
    """Compares `depths` with the reference; writes the folder `scores`."""
    inputs = _load(config, context)
    folder = context.output_path("scores")
    score = score_map(inputs, config, folder, context)
    (folder / METRICS_FILE).write_text(to_json(score.metrics), encoding="utf-8")
    write_table(folder / "scores.parquet", read_scores(folder))
    write_table(folder / "common_scores.parquet", read_common_scores(folder))
    context.record_facts(score.facts)
    context.record_item_counts(len(inputs.views), 0)
    for warning in _list_warnings(score, len(inputs.views)):
        context.warn(warning)
    return _summarise(score)


def _load(config: ScoreConfig, context: Context) -> ScoreInputs:
    views = _load_views(context)
    shift = None
    at_control: dict[str, Any] = {}
    checkpoints = None
    if config.control_points is not None:
        shift, at_control, checkpoints = evaluate_control_points(
            context, config.control_points, config.control_height_datum, config.control_sigma_m
        )
    account = read_tiles(context, config.lidar, config.lidar_height_datum, config.lidar_crs) if config.lidar else None
    reference, tiles = _load_reference(config, context, views, account, shift)
    return ScoreInputs(
        job=_scoring_job(config, context, reference, tiles, shift),
        views=views,
        delivered=DeliveredMap(
            context.input_path("points"), load_map_facts(context), context.setting("ingest.height_datum")
        ),
        tiles=tiles,
        account=account,
        shared_depth_sigma=context.facts_of(DepthFacts).scale_sigma,
        focal=_load_focal_error(context),
        at_control=at_control,
        unshifted_checkpoints=checkpoints,
        dense=_load_dense(context),
        tied_kind=find_tied_kind(context, tiles),
        rough_conversion=load_rough_conversion(context, tiles),
    )


def _load_focal_error(context: Context) -> FocalError:
    refined = context.facts_of(RefineFacts)
    percent = max((focal.sigma for focal in refined.focal_lengths), default=0.0)
    return FocalError(percent / 100.0, has_known_focal_length(RunFacts(refine=refined)))


def _load_views(context: Context) -> list[FrameView]:
    depths = context.input_path("depths")
    if views := load_frame_views(context, distinct_values(depths, "depths", "frame_id")):
        return views
    raise EmptyResultError(
        "E-SCORE-05",
        "all depths were rejected",
        where=str(depths),
        hint="to see why: epitransfer run --out RUN --from depth --to depth",
    )


def _load_reference(
    config: ScoreConfig,
    context: Context,
    views: Sequence[FrameView],
    account: TileAccount | None,
    shift: ReferenceShift | None,
) -> tuple[LidarReference | DepthImages, LidarSurvey | None]:
    range_m = resolve_range(context, config.max_range_m)
    if config.depth_images is not None:
        return load_depth_images(context, config.depth_images, config.depth_units_per_m, range_m), None
    if config.lidar is None and context.facts_of(IngestFacts).depth_images:
        return load_depth_images(context, str(context.input_path("sweeps") / "depth"), MM_PER_M, range_m), None
    margin_m = float(np.hypot(*shift.translation_m[:2])) if shift else _SHIFT_SHARE * range_m * config.find_shift
    return load_lidar_reference(
        context, config.lidar, config.lidar_height_datum, views, range_m, margin_m, config.lidar_crs,
        config.lidar_classes, account, config.lidar_kind,
    )  # fmt: skip


def _scoring_job(
    config: ScoreConfig,
    context: Context,
    reference: LidarReference | DepthImages,
    tiles: LidarSurvey | None,
    shift: ReferenceShift | None,
) -> ScoringJob:
    dense = config.correspondence == "dense"
    baselines = BaselineOptions.resolve(config.baselines, config.models, context.setting("match.device"))
    accuracy = ReferenceAccuracy()
    if isinstance(reference, DepthImages):
        pairs = [(pair.ref, pair.src) for pair in load_flight(context, "pairs").pairs.values()]
        accuracy = measure_accuracy(reference, load_frame_views(context, set(reference.images)), pairs)
    is_placed_by_poses = tiles is not None and config.lidar is None
    return ScoringJob(
        reference=reference,
        samples=load_dense_samples(context, config.dense_matcher) if dense else load_match_samples(context),
        max_range_m=reference.max_range_m,
        baselines=baselines,
        images=load_flight(context, "images").images if config.baselines else {},
        shift=shift,
        cloud=load_cloud_scoring(context, tiles, reference.max_range_m, config.lidar_sigma_m),
        accuracy=accuracy.with_stated(config.registration_sigma_px, config.lidar_sigma_m),
        held_out_block_m=_find_held_out_block(context, tiles),
        mounting_covariance=find_mounting_covariance(require(SWEEPS.mounting)) if is_placed_by_poses else None,
    )


def _find_held_out_block(context: Context, tiles: LidarSurvey | None) -> float | None:
    """The width of the blocks that the tie to a reference did not use; None without a tie."""
    return tie.block_m if tiles and (tie := context.facts_of(RefineFacts).reference) else None


def _load_dense(context: Context) -> DenseResults | None:
    folder = context.input_path("dense")
    if not (has_dense_points(context.folder.root) and folder.exists()):
        return None
    depth_maps = folder / DENSE_DEPTH
    frames = {path.relative_to(depth_maps).as_posix().removesuffix(".tif") for path in depth_maps.rglob("*.tif")}
    return DenseResults(depth_maps, folder / DENSE_POINTS, load_frame_views(context, frames))


def _list_warnings(score: MapScore, n_frames: int) -> Iterator[str]:
    if blind := score.facts.frames_that_see_no_truth:
        yield (
            f"{len(blind)} of {n_frames} frames show no part of the reference data and "
            f"are not scored, for example {blind[0]}"
        )
    for code in score.job.false_ground:
        yield (
            f"LiDAR class {code} is ground by the standard, but many of its returns stand above class 2. "
            "They count as unclassified"
        )
    reference = score.job.reference
    behind = f"{100.0 * score.share_behind:.0f} % of the depths lie far behind the reference; the scores include them"
    if isinstance(reference, DepthImages):
        if score.share_behind > _BEHIND_IMAGES:
            yield f"{behind}. Check score.depth_units_per_m"
    elif score.share_behind > _BEHIND_SCANS and not (reference.from_above or reference.per_photo):
        yield f"{behind}. If things moved, set score.lidar to one scan per photo, named like the photo"


def _summarise(score: MapScore) -> str:
    metrics = score.metrics
    if not score.facts.matches_with_reference:
        problem = require(score.facts.registration).problem or NO_GROUND
        return f"nothing is scored: {problem}{_describe_kind(score.facts)}"
    basis = choose_leading_basis(metrics)
    summary = summarize_scores(split_bases(metrics)[basis]) + _describe_basis(metrics, basis, score.facts)
    if dense := split_dense_bases(metrics):
        summary += f"; depth maps: {summarize_scores(dense[basis])}"
    finest = metrics.get("dense", metrics)
    summary += summarize_classes((finest["registered"] or finest)["by_class"])
    coverage = summarize_coverage(metrics["coverage"])
    return f"{summary}; {coverage}{_describe_kind(score.facts)}{_describe_reference(score.job)}"


def _describe_kind(facts: ScoreFacts) -> str:
    if not facts.is_terrain:
        return "; the reference is a surface" if facts.lidar_kind else ""
    return ": ".join(filter(None, ("; the reference is terrain", describe_open_ground(require(facts.registration)))))


def _describe_basis(metrics: Mapping[str, Any], basis: Basis, facts: ScoreFacts) -> str:
    """From which cameras the AbsRel is; then that from the delivered ones, if these have heights to compare."""
    if basis is Basis.DELIVERED and not facts.height_removed_m:
        return ", in the delivered map"
    text = ", after the cameras are placed in the reference"
    if facts.shared_depth_sigma:
        text += f", which may hide a common error of {facts.shared_depth_sigma:.4f}"
    delivered = split_bases(metrics)[Basis.DELIVERED]["methods"][metrics["calibration"]["method"]]["all"]
    if delivered["n"] and not facts.height_removed_m:
        text += f"; with the map's shift it is {delivered['abs_rel']:.4f}"
    return text


def _describe_reference(job: ScoringJob) -> str:
    text = "; only in the blocks that refine.reference did not use" if job.held_out_block_m else ""
    if job.shift and not job.shift.residuals:
        text += "; to fit it, the LiDAR is shifted by {:+.2f} m east, {:+.2f} m north, {:+.2f} m up".format(
            *job.shift.translation_m
        )
    elif job.shift:
        text += f"; the map is {np.linalg.norm(job.shift.translation_m):.2f} m off at the control points"
    return text


def preflight(config: ScoreConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that baselines, matcher, reference and control points are available and fit the flight."""
    geoid = setting("ingest.geoid")
    ingested = IngestFacts.of(facts)
    check_unit(ingested, "a comparison with a reference", "[score]")

    def check_networks() -> None:
        BaselineOptions.resolve(config.baselines, config.models, setting("match.device"))
        if config.correspondence == "dense":
            find_matcher_weights(config.dense_matcher, setting("match.weights"))

    def check_reference() -> None:
        if config.depth_images is not None:
            find_files(config.depth_images, DEPTH_IMAGE_SUFFIXES)
        else:
            check_lidar_transforms(
                config.lidar, config.lidar_height_datum, with_expected_datum(setting, ingested), geoid, config.lidar_crs
            )

    def check_control() -> None:
        if config.control_points is not None:
            expected = with_expected_datum(setting, ingested)
            if not is_local(expected):
                check_datums([MapDatum.from_facts(expected).frame_heights])
            load_surveyed_points(config.control_points, config.control_height_datum, expected, geoid, "score")

    run_checks(check_networks, check_reference, check_control)

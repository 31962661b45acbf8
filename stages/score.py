"""score: compares the depths of every method with LiDAR or depth images, on the same pixels."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pipeline.engine._references import DEPTH_IMAGES, SWEEPS
from pipeline.engine.errors import EmptyResultError, run_checks
from pipeline.engine.facts import (
    BaselineModel,
    CheckpointErrors,
    DepthFacts,
    HeightErrors,
    IngestFacts,
    RefineFacts,
    ScoreFacts,
    require,
)
from pipeline.engine.lengths import check_unit
from pipeline.engine.run_folder import DENSE_DEPTH, DENSE_POINTS
from pipeline.engine.stage import Context
from pipeline.evaluation._ray_errors import RayErrors, find_mounting_covariance, measure_from_above, measure_on_rig
from pipeline.evaluation.baseline_models import BaselineOptions
from pipeline.evaluation.checkpoints import ReferenceShift
from pipeline.evaluation.class_scores import summarize_classes
from pipeline.evaluation.cloud_comparison import FusedPointIndex
from pipeline.evaluation.coverage import TileAccount, measure_coverage, summarize_coverage
from pipeline.evaluation.depth_samples import MapSampleSource, distinct_values
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.reference import (
    DepthImages,
    FrameView,
    LidarReference,
    check_datums,
    check_lidar_transforms,
    is_local,
)
from pipeline.evaluation.reference_error import ReferenceAccuracy, measure_accuracy
from pipeline.evaluation.scoring import (
    WRONG_M,
    Scores,
    ScoringJob,
    height_accuracy,
    reference_metrics,
    run_metrics,
    score_run,
    share_behind,
    summarize_scores,
    to_json,
)
from pipeline.geodesy.map_datum import MapDatum
from pipeline.geometry.arrays import Floats
from pipeline.georeferencing.control_points import load_surveyed_points, with_expected_datum
from pipeline.matching.networks.weights import find_matcher_weights
from pipeline.points.geoparquet import PointDataset
from pipeline.readers.files import DEPTH_IMAGE_SUFFIXES, find_files
from pipeline.readers.flight_log import MM_PER_M
from pipeline.refinement.control.limits import LEVEL_PER_VERTICAL
from pipeline.refinement.control.registration import USUAL_LIDAR_M
from stages.runs.loading import load_flight
from stages.runs.results import has_dense_points
from stages.runs.score_inputs import (
    evaluate_control_points,
    load_cloud_scoring,
    load_dense_samples,
    load_depth_images,
    load_frame_views,
    load_lidar_reference,
    load_match_samples,
    read_tiles,
    resolve_range,
)
from stages.runs.score_registration import RegisteredMap, join_heights, load_predicted_parts, register_run
from stages.runs.settings import ScoreConfig

# Frames in one shard share the index of an aerial survey. Slow frames get small shards, so that progress is shown.
_AERIAL_PER_SHARD, _FEWEST_PER_SHARD, _MOST_PER_SHARD, _SHARDS, _SLOW_PER_SHARD = 64, 4, 20, 8, 2
# Shares of the depths far behind the reference that point to wrong units, and to things that moved.
_BEHIND_IMAGES, _BEHIND_SCANS = 0.5, 0.05
# For a shift that is still to be found, returns are read so much further around the map, as a share of the range.
_SHIFT_SHARE = 0.25
# A shard holds all points within range of its frames.
_DENSE_PER_TILE = 100_000


def run(config: ScoreConfig, context: Context) -> str:
    """Compares `depths` with the reference; writes `scores/metrics.json` and `scores/pixels.parquet`."""
    depths, folder = context.input_path("depths"), context.output_path("scores")
    views = load_frame_views(context, distinct_values(depths, "depths", "frame_id"))
    if not views:
        raise EmptyResultError(
            "E-SCORE-05",
            "all depths were rejected",
            where=str(depths),
            hint="to see why: epitransfer run --out RUN --from depth --to depth",
        )
    at_control: dict[str, Any] = {"control_points": None, "checkpoints": None}
    shift, checkpoints = None, None
    if config.control_points is not None:
        datum, sigma_m = config.control_height_datum, config.control_sigma_m
        shift, at_control, checkpoints = evaluate_control_points(context, config.control_points, datum, sigma_m)
    account = read_tiles(context, config.lidar, config.lidar_height_datum, config.lidar_crs) if config.lidar else None
    reference, tiles = _load_reference(config, context, views, account, shift)
    lidar_sigma_m = config.lidar_sigma_m or USUAL_LIDAR_M
    registered = register_run(
        context, reference, tiles, views, config.lidar_sigma_m, _find_held_out_block(context, tiles)
    )
    heights = ScoreFacts(registration=registered.errors, shared_depth_sigma=context.facts_of(DepthFacts).scale_sigma)
    if isinstance(reference, LidarReference) and tiles:
        heights |= join_heights(context, registered, reference, tiles, views, shift)
        reference = reference.raised(heights.height_removed_m)
    if config.find_shift:
        shift = registered.find_shift()
        sigma = np.sqrt(np.diag(shift.covariance))
        at_control["found_shift"] = {"translation_m": shift.translation_m.tolist(), "sigma_m": sigma.tolist()}
        shift = replace(shift, translation_m=shift.translation_m - (0.0, 0.0, heights.height_removed_m))
    job = _align_job(_scoring_job(config, context, reference, tiles, shift), registered, heights, views)
    shard = _size_shards(config, tiles, len(views))
    found = score_run(context, job, views, folder, shard)
    n_matches, n_visible, n_scored = (
        sum(getattr(score, name) for score in found[0].frames) for name in ("n_matches", "n_visible", "n_scored")
    )
    blind = _find_blind_frames(context, views, found[0])
    if not n_scored:
        raise _no_reference_error(config, reference, n_matches, n_visible)
    _warn_if_behind(context, reference, share_behind(found[0].frames))
    along_rays = _measure_depths(job, found, registered)
    metrics = {
        **run_metrics(job, found[0]),
        "registered": _list_registered(job, found),
        "truth": {
            "kind": "tiles" if config.lidar else "sweeps" if tiles else "depth images",
            "correspondence": config.correspondence,
            "max_range_m": reference.max_range_m,
            "height_removed_m": heights.height_removed_m,
            "shared_depth_sigma": heights.shared_depth_sigma,
            "n_matches": n_matches,
            "n_with_reference": n_scored,
            "error": reference_metrics(job.accuracy, found[0].frames),
            **({"held_out_block_m": job.held_out_block_m} if job.held_out_block_m else {}),
        },
        "registration": require(heights.registration).to_json(),
        "along_rays": along_rays.to_json(),
        "height_zero_m": heights.height_zero.value if heights.height_zero else None,
        "height_zero_sigma_m": heights.height_zero.sigma if heights.height_zero else None,
        **at_control,
    }
    metrics["coverage"] = _measure_coverage(context, job, metrics, account, registered.points)
    if shift is not None:
        metrics["without_control"] = {**run_metrics(job, found[1]), "checkpoints": checkpoints}
    facts = ScoreFacts(
        correspondence=config.correspondence,
        baselines={model.baseline: BaselineModel.of(model.provenance) for model in job.baselines.models} or None,
        matches=n_matches,
        matches_with_reference=n_scored,
        frames_that_see_no_truth=blind,
        heights=_measure_heights(found[bool(shift)], found[-1], registered),
        within_2_sigma=(metrics["registered"] or metrics)["calibration"]["within_2_sigma"],
        reference_sigma_m=[LEVEL_PER_VERTICAL * lidar_sigma_m, lidar_sigma_m],
        scored_share=metrics["coverage"]["scored_share"] if job.cloud else None,
        no_reference_share=metrics["coverage"]["no_reference_share"],
    )
    if (checked := metrics.get("without_control", metrics)["checkpoints"]) and checked["n"]:
        facts |= ScoreFacts(
            checkpoints=CheckpointErrors.of({key: checked[key] for key in CheckpointErrors.model_fields})
        )
    context.record_facts(facts | heights | along_rays)
    context.record_item_counts(len(views), 0)
    summary = summarize_scores(metrics) + _describe_alignment(metrics, heights)
    if has_dense_points(context.folder.root) and context.input_path("dense").exists():
        metrics["dense"] = _score_dense(context, job, shard)
        summary += f"; depth maps: {summarize_scores(metrics['dense'])}"
    (folder / "metrics.json").write_text(to_json(metrics), encoding="utf-8")
    finest = metrics.get("dense", metrics)
    summary += summarize_classes((finest["registered"] or finest)["by_class"])
    return f"{summary}; {summarize_coverage(metrics['coverage'])}{_describe_reference(job)}"


def _align_job(
    job: ScoringJob, registered: RegisteredMap, heights: ScoreFacts, views: Sequence[FrameView]
) -> ScoringJob:
    """The job with what the registration takes out of the errors, and with the means to take it out of the sigmas."""
    # Without a fit, the sigma of the height is the scatter of the very errors that are tested.
    height_sigma_m = require(registered.above_m).sigma if registered.fit else 0.0
    return replace(
        job,
        height_sigma_m=height_sigma_m if heights.height_removed_m else None,
        registered=registered.find_own_shift(heights.height_removed_m),
        parts=load_predicted_parts(job.cloud, views),
        middle_m=registered.fit.middle_m if registered.fit else None,
        cameras_m=np.mean([view.pose.centre for view in views], axis=0),
        shared_depth_sigma=heights.shared_depth_sigma or 0.0,
    )


def _measure_depths(job: ScoringJob, found: Sequence[Scores], registered: RegisteredMap) -> ScoreFacts:
    """The errors along the rays, as far as the reference shows them."""
    rays = [RayErrors.join([require(frame.rays) for frame in scores.frames]) for scores in found]
    smooth = [some.select_smooth() for some in rays]
    frames = found[-1].frames
    scored_share = sum(frame.n_scored for frame in frames) / max(sum(frame.n_matches for frame in frames), 1)
    smooth_share = len(smooth[-1].error) / max(len(rays[-1].error), 1)
    facts = _check_depths(job, smooth[bool(job.shift)], smooth[-1], registered)
    return facts | ScoreFacts(measured_depths_share=scored_share * smooth_share)


def _check_depths(job: ScoringJob, delivered: RayErrors, moved: RayErrors, registered: RegisteredMap) -> ScoreFacts:
    if isinstance(job.reference, DepthImages):
        return measure_on_rig(delivered, require(DEPTH_IMAGES.mounting))
    if job.reference.per_photo or job.mounting_covariance is not None:
        return measure_on_rig(delivered, require(SWEEPS.mounting))
    if not job.reference.from_above:
        return ScoreFacts(depth=delivered.check())
    if registered.errors.without_datum_m is None:
        return ScoreFacts()
    return measure_from_above(delivered if job.height_sigma_m is None else None, moved)


def _list_registered(job: ScoringJob, found: Sequence[Scores]) -> dict[str, Any] | None:
    """The entry `registered` of metrics.json."""
    if job.registered is None:
        return None
    metrics = run_metrics(job, found[-1])
    return {key: metrics[key] for key in ("methods", "calibration", "map", "by_class")}


def _measure_heights(delivered: Scores, moved: Scores, registered: RegisteredMap) -> HeightErrors:
    """The shift is that of the delivered map. The other figures leave it out, on all three axes."""
    has_no_ground = registered.fit and registered.errors.without_shift_m is None
    if has_no_ground or not (shifted := height_accuracy(delivered.frames)):
        return HeightErrors()
    errors = shifted | height_accuracy(moved.frames) | {"shift_m": shifted["shift_m"]}
    if registered.fit and len(above_m := registered.fit.over_planes_m):
        # The ray of a depth may pass a crown or an edge that only one of both shows. The place of a point does not.
        wrong_share = float(np.mean(np.abs(above_m - np.median(above_m)) > WRONG_M))
        errors |= {"sigma_m": require(registered.errors.without_shift_m), "wrong_share": wrong_share}
    return HeightErrors.of(errors)


def _describe_alignment(metrics: Mapping[str, Any], heights: ScoreFacts) -> str:
    """What follows AbsRel in the line of the stage."""
    text = " after the heights were aligned" if heights.height_removed_m else ""
    if registered := metrics["registered"]:
        error = registered["methods"][metrics["calibration"]["method"]]["all"]["abs_rel"]
        text += "" if error is None else f", {error:.4f} after the registration"
    if text and heights.shared_depth_sigma:
        text += f"; that leaves out the error which all depths share (predicted: {heights.shared_depth_sigma:.4f})"
    return text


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
        config.lidar_classes, account,
    )  # fmt: skip


def _size_shards(config: ScoreConfig, tiles: LidarSurvey | None, frames: int) -> int:
    if config.baselines or config.correspondence == "dense":
        return _SLOW_PER_SHARD
    if tiles and tiles.from_above:
        return _AERIAL_PER_SHARD
    return min(max(frames // _SHARDS, _FEWEST_PER_SHARD), _MOST_PER_SHARD)


def _no_reference_error(
    config: ScoreConfig, reference: LidarReference | DepthImages, n_matches: int, n_visible: int
) -> EmptyResultError:
    hint = "check that the tiles cover the map, and check their coordinate system (score.lidar_crs)"
    if isinstance(reference, DepthImages):
        hint = "check that the depth images fit the photos pixel by pixel, and check score.depth_units_per_m"
    return EmptyResultError(
        "E-SCORE-04", "no matched point has a reference depth to compare with",
        found=f"{n_matches:,} matched points; the photos see {n_visible:,} points of the reference",
        expected=f"reference points up to {reference.max_range_m:g} m from the camera (score.max_range_m)",
        hint=hint if config.max_range_m == "auto" else f"--set score.max_range_m=auto; or {hint}",
    )  # fmt: skip


def _measure_coverage(
    context: Context, job: ScoringJob, metrics: Mapping[str, Any], account: TileAccount | None, points: Floats | None
) -> dict[str, Any]:
    """`points` (n, 3) stand for the map."""
    tiles = []
    if account and isinstance(job.reference, LidarReference):
        tiles = account.list_tiles(job.reference.returns, points)
    n_points = PointDataset(context.input_path("points")).rows if job.cloud else None
    return measure_coverage(metrics, n_points, tiles)


def _find_held_out_block(context: Context, tiles: LidarSurvey | None) -> float | None:
    """The width of the blocks that the tie to a reference did not use; None without a tie."""
    return tie.block_m if tiles and (tie := context.facts_of(RefineFacts).reference) else None


def _describe_reference(job: ScoringJob) -> str:
    text = "; only in the blocks that refine.reference did not use" if job.held_out_block_m else ""
    if job.shift and not job.shift.residuals:
        text += "; LiDAR shifted by {:+.2f} m east, {:+.2f} m north, {:+.2f} m up".format(*job.shift.translation_m)
    elif job.shift:
        text += (
            f"; all without the map's shift of {np.linalg.norm(job.shift.translation_m):.2f} m at the control points"
        )
    return text


def _score_dense(context: Context, job: ScoringJob, shard: int) -> dict[str, Any]:
    """The same metrics for the depth maps and the dense points."""
    maps, points = (context.input_path("dense") / name for name in (DENSE_DEPTH, DENSE_POINTS))
    cloud = job.cloud
    if cloud is not None:
        index = FusedPointIndex.from_folder(points, cloud.points.survey).thin(_DENSE_PER_TILE)
        cloud = replace(cloud, points=replace(index, classify=cloud.points.classify))
    job = replace(job, samples=MapSampleSource(maps), baselines=BaselineOptions.resolve((), None, "cpu"), cloud=cloud)
    mapped = {path.relative_to(maps).as_posix().removesuffix(".tif") for path in maps.rglob("*.tif")}
    views = load_frame_views(context, mapped)
    job = replace(job, parts=load_predicted_parts(cloud, views))
    found = score_run(context, job, views, context.scratch, shard)
    metrics, *unshifted = (run_metrics(job, scores) for scores in found[: 1 + bool(job.shift)])
    metrics["registered"] = _list_registered(job, found)
    for one in filter(None, (metrics, metrics["registered"], *unshifted)):
        del one["methods"]["dense"]["by_parallax"]
    return metrics | ({"without_control": unshifted[0]} if unshifted else {})


def _warn_if_behind(context: Context, reference: LidarReference | DepthImages, share: float) -> None:
    found = f"{100.0 * share:.0f} % of the depths lie far behind the reference; the scores include them"
    if isinstance(reference, DepthImages):
        if share > _BEHIND_IMAGES:
            context.warn(f"{found}. Check score.depth_units_per_m")
    elif share > _BEHIND_SCANS and not (reference.from_above or reference.per_photo):
        context.warn(f"{found}. If things moved, set score.lidar to one scan per photo, named like the photo")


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
        reference,
        load_dense_samples(context, config.dense_matcher) if dense else load_match_samples(context),
        reference.max_range_m,
        baselines,
        load_flight(context, "images").images if config.baselines else {},
        shift,
        load_cloud_scoring(context, tiles, reference.max_range_m, config.lidar_sigma_m),
        accuracy.with_stated(config.registration_sigma_px, config.lidar_sigma_m),
        _find_held_out_block(context, tiles),
        mounting_covariance=find_mounting_covariance(require(SWEEPS.mounting)) if is_placed_by_poses else None,
    )


def _find_blind_frames(context: Context, views: Sequence[FrameView], found: Scores) -> list[str]:
    """The frames that show no part of the reference; warns of them."""
    blind = [view.frame_id for view, score in zip(views, found.frames, strict=True) if not score.n_visible]
    if blind:
        context.warn(
            f"{len(blind)} of {len(views)} frames show no part of the reference data and "
            f"are not scored, for example {blind[0]}"
        )
    return blind


def preflight(config: ScoreConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that baselines, matcher, reference and control points are available and fit the flight."""
    geoid, ingested = setting("ingest.geoid"), IngestFacts.of(facts)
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

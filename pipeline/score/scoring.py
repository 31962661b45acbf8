"""Scores the frames of a run and builds metrics.json."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.tables import open_writer
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.datum import SCALE
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.pipeline.quality.score_bases import PIXELS_FILE, REGISTERED_PIXELS_FILE
from epitransfer.pipeline.refine.control.checkpoints import ReferenceShift
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.reference_surface import is_held_out
from epitransfer.pipeline.score.baseline_models import BaselineOptions
from epitransfer.pipeline.score.class_scores import class_metrics, sample_class_errors
from epitransfer.pipeline.score.cloud_comparison import (
    CloudScoring,
    CloudSums,
    PointCloud,
    RandomSample,
    fit_nearby_surfaces,
    m3c2_metrics,
)
from epitransfer.pipeline.score.depth_samples import DenseSampleSource, DepthSamples, MapSampleSource, MatchSampleSource
from epitransfer.pipeline.score.lidar_depth import NEIGHBOURS, ReferenceDepths
from epitransfer.pipeline.score.metrics import (
    PARALLAX_EDGES_DEG,
    CalibrationSums,
    bin_edges,
    bin_indices,
    bootstrap_intervals,
    error_sums,
    is_gross,
    metrics_by_name,
    position_error_sums,
    position_metrics,
    range_edges_m,
)
from epitransfer.pipeline.score.ray_errors import RayErrors
from epitransfer.pipeline.score.reference import (
    DepthImages,
    FrameReference,
    FrameReturns,
    FrameView,
    LidarReference,
    NearbyReturns,
)
from epitransfer.pipeline.score.reference_error import ReferenceAccuracy
from epitransfer.pipeline.score.registered_cameras import CameraPlacement, replace_position_error
from epitransfer.pipeline.score.relative_errors import PredictedParts
from epitransfer.schemas import PIXELS

# The pixels that a method keeps, and those that every method keeps: the second axis of the sums below.
PIXEL_SETS = ("all", "common")


@dataclass(frozen=True, slots=True)
class ScoredPixels:
    """The pixels of a frame that have a reference."""

    samples: DepthSamples  # depths by every method, the published one first
    reference: ReferenceDepths  # reference at the same pixels; all valid
    pose_sigma_m: Floats  # (n,) sigma of the reference depth from the pose error
    rays_in_enu: Floats  # (n, 3) rays of the pixels, scaled to depth 1
    own_sigma_m: Floats | float = 0.0  # (n,) sigma of the reference depth beside its scatter and the pose error


# Enough for medians.
_HEIGHTS_PER_FRAME = 500
# A point with a larger height error is wrong.
WRONG_M = 1.0


@dataclass(frozen=True, slots=True)
class FrameScore:
    """The scores of one frame. The first two axes of its sums are the method and `PIXEL_SETS`."""

    n_matches: int  # number of pixels, with or without a reference
    n_visible: int  # number of reference measurements that the frame sees
    n_scored: int  # number of pixels with a reference
    errors: Floats  # (m, 2, 9) `error_sums`
    by_range: Floats  # (m, 2, r, 9) the same by distance from the camera
    by_parallax: Floats  # (m, 2, p, 9) the same by the angle between the two rays
    frame_id: str
    calibration: CalibrationSums  # errors of the published method against their sigma, including the pose error
    calibration_alone: CalibrationSums  # same without the pose error
    positions: Floats  # `position_error_sums` of the published method
    height_errors_m: Floats  # (h,) some of its height errors, evenly spaced
    calibration_bare: CalibrationSums = field(default_factory=CalibrationSums.empty)  # with an exact reference
    gross: Ints | None = None  # (m, 2) number of gross errors
    n_behind: int = 0  # number of gross errors of the published method that lie behind the reference
    # (h, 3) some relative sigmas of the reference: scatter, pose and total
    reference_shares: Floats = field(default_factory=lambda: np.zeros((0, 3)))
    rays: RayErrors | None = None  # of some depths of the published method

    @staticmethod
    def of(frame_id: str, scored: ScoredPixels, max_range_m: float, n_matches: int, n_visible: int) -> FrameScore:
        """The scores of a frame."""
        samples, reference = scored.samples, scored.reference.depth_m
        methods = range(len(samples.methods))
        # Rounding must not move a pixel beyond the last bin.
        distance = np.minimum(reference * np.linalg.norm(scored.rays_in_enu, axis=1), max_range_m)
        common: Bools = np.asarray(samples.kept.all(axis=1))
        sets = [[samples.kept[:, m], common] for m in methods]

        ranges = range_edges_m(max_range_m)
        # One pass fills all bins. On each axis, the first has the pixels beyond the edges.
        shape = 2, len(ranges), len(PARALLAX_EDGES_DEG)
        bins = 1 + bin_indices(distance, ranges), 1 + bin_indices(samples.parallax_deg, PARALLAX_EDGES_DEG)
        cell = np.ravel_multi_index((common, *bins), shape)
        sums = np.array(
            [
                error_sums(samples.depth_m[of, m], reference[of], cell[of], math.prod(shape)).reshape(*shape, -1)
                for m, (of, _) in enumerate(sets)
            ]
        )
        # From "not common" and "common" to `PIXEL_SETS`.
        sums[:, 0] += sums[:, 1]

        kept = samples.kept[:, 0]
        depth, sigma, true = samples.depth_m[kept, 0], samples.sigma_m[kept, 0], reference[kept]
        spread, pose = scored.reference.spread_m[kept], scored.pose_sigma_m[kept]
        own = np.hypot(scored.reference.spread_m, scored.own_sigma_m)[kept]
        total, some = np.hypot(own, pose), slice(None, None, max(len(depth) // _HEIGHTS_PER_FRAME, 1))
        return FrameScore(
            n_matches=n_matches,
            n_visible=n_visible,
            n_scored=len(reference),
            errors=sums.sum(axis=(2, 3)),
            by_range=sums[:, :, 1:].sum(axis=3),
            by_parallax=sums[:, :, :, 1:].sum(axis=2),
            frame_id=frame_id,
            calibration=CalibrationSums.of(depth, sigma, true, total),
            calibration_alone=CalibrationSums.of(depth, sigma, true, own),
            positions=position_error_sums(depth, true, scored.rays_in_enu[kept]),
            height_errors_m=((depth - true) * scored.rays_in_enu[kept][:, 2])[some],
            calibration_bare=CalibrationSums.of(depth, sigma, true, np.zeros(len(true))),
            gross=np.array(
                [[is_gross(samples.depth_m[of, m], reference[of]).sum() for of in sets[m]] for m in methods]
            ),
            n_behind=int(np.sum(is_gross(depth, true) & (depth > true))),
            reference_shares=(np.column_stack([spread, pose, total]) / true[:, None])[some],
        )


def _metrics(errors: Floats, n_scored: int) -> dict[str, Any]:
    """`all`, `common` and `kept_share` from the sums (2, 9) of a method."""
    found = {name: metrics_by_name(sums) for name, sums in zip(PIXEL_SETS, errors, strict=True)}
    return {**found, "kept_share": float(errors[0, 0]) / n_scored if n_scored else None}


def depth_metrics(methods: Sequence[str], scores: Sequence[FrameScore], max_range_m: float) -> dict[str, Any]:
    """`methods`, `calibration` and `map` of metrics.json, the published method first; null without pixels."""
    n_scored = sum(score.n_scored for score in scores)
    errors = np.stack([score.errors for score in scores], axis=2)
    by_range, by_parallax = (np.sum([getattr(s, name) for s in scores], axis=0) for name in ("by_range", "by_parallax"))
    gross, counts = np.zeros((2, len(methods), len(PIXEL_SETS)))
    for score in scores:
        if score.gross is not None:
            gross, counts = gross + score.gross, counts + score.errors[..., 0]
    entries: dict[str, Any] = {}
    for m, name in enumerate(methods):
        entries[name] = {
            **_metrics(errors[m].sum(axis=1), n_scored),
            "gross_share": {
                which: float(gross[m, i] / counts[m, i]) if counts[m, i] else None for i, which in enumerate(PIXEL_SETS)
            },
            "interval_95": {
                which: bootstrap_intervals(sums) for which, sums in zip(PIXEL_SETS, errors[m], strict=True)
            },
            "by_range": _binned_metrics(range_edges_m(max_range_m), by_range[m]),
            "by_parallax": _binned_metrics(PARALLAX_EDGES_DEG, by_parallax[m]),
            "per_frame": [
                {"frame_id": score.frame_id, "n_scored": score.n_scored, **_metrics(score.errors[m], score.n_scored)}
                for score in scores
            ],
        }
    with_pose, alone, bare = (
        CalibrationSums.total(getattr(score, name) for score in scores).metrics()
        for name in ("calibration", "calibration_alone", "calibration_bare")
    )
    return {
        "methods": entries,
        "calibration": {"method": methods[0], **with_pose, "without_pose": alone, "without_reference": bare},
        "map": {"method": methods[0], **position_metrics(np.sum([score.positions for score in scores], axis=0))},
    }


def reference_metrics(accuracy: ReferenceAccuracy, scores: Sequence[FrameScore]) -> dict[str, Any]:
    """`truth.error` of metrics.json: what was used, and the median sigmas of the reference as shares of its depth."""
    shares = np.concatenate([score.reference_shares for score in scores])
    medians = np.median(shares, axis=0).tolist() if len(shares) else [None] * 3
    return {**accuracy.metrics(), "median_share": dict(zip(("scatter", "pose", "total"), medians, strict=True))}


def share_behind(scores: Sequence[FrameScore]) -> float:
    """The share of the published depths that lie more than a quarter behind the reference."""
    return sum(score.n_behind for score in scores) / max(sum(float(score.errors[0, 0, 0]) for score in scores), 1.0)


def height_accuracy(scores: Sequence[FrameScore]) -> dict[str, float]:
    """Median height error, one sigma of the scatter around it, and the share that is farther off; empty without any."""
    errors = np.concatenate([score.height_errors_m for score in scores])
    if not len(errors):
        return {}
    shift = float(np.median(errors))
    off = np.abs(errors - shift)
    return {"shift_m": shift, "sigma_m": float(np.median(off)) / 0.6745, "wrong_share": float(np.mean(off > WRONG_M))}


def _binned_metrics(edges: tuple[float, ...], sums: Floats) -> list[dict[str, Any]]:
    """`from`, `to`, `all` and `common` of each bin, from the sums (2, k, 9) of a method."""
    return [
        {**span, **{name: metrics_by_name(sums[i, k]) for i, name in enumerate(PIXEL_SETS)}}
        for k, span in enumerate(bin_edges(edges))
    ]


@dataclass(frozen=True, slots=True)
class _RemovedShift:
    """What a score has taken out of its errors."""

    parts: PredictedParts | None  # the prediction without it; None without points
    scale_sigma: float = 0.0  # predicted, of a scale that has left the poses and stays in the depths


@dataclass(frozen=True, slots=True)
class ScoringJob:
    """Settings for all frames; sent to other processes."""

    reference: LidarReference | DepthImages
    samples: MatchSampleSource | DenseSampleSource | MapSampleSource
    max_range_m: float  # largest distance from the camera that is scored
    baselines: BaselineOptions  # methods that estimate depth from a single image
    images: Mapping[str, ImageFile]  # images by frame_id, for the baselines
    shift: ReferenceShift | None  # shift from the control points, if there are any
    cloud: CloudScoring | None  # compares the points, if they are scored
    accuracy: ReferenceAccuracy = field(default_factory=ReferenceAccuracy)
    held_out_block_m: float | None = None  # if a reference has tied the map: only its unused blocks are scored
    height_sigma_m: float | None = None  # of the height of the reference, if it was moved to that of the map
    registered: CameraPlacement | None = None
    parts: PredictedParts | None = None
    middle_m: Floats | None = None  # (3,) where the registration gives the shift; by default the centre of the datum
    cameras_m: Floats | None = None  # (3,) the middle of all frames
    shared_depth_sigma: float = 0.0  # predicted, of the scale of all depths
    mounting_covariance: Floats | None = None  # (6, 6) replaces that of the poses, if these place the reference too
    ground: OpenGround | None = None  # if only that is scored
    false_ground: tuple[int, ...] = ()  # see `list_false_ground`

    @property
    def methods(self) -> tuple[str, ...]:
        """Every method, the published one first."""
        return self.samples.methods + self.baselines.names


@dataclass(frozen=True, slots=True)
class Scores:
    """Scores of some frames against one position of the reference."""

    frames: list[FrameScore]
    cloud: list[CloudSums]  # accuracy and completeness of the points, one per shard; empty if the points are not scored
    m3c2: list[RandomSample]  # distances of the points, one per shard; empty without a covariance of the returns
    pixels: pa.Table | None = None  # rows of the table `pixels`; None if they are written
    by_class: list[RandomSample] = field(default_factory=list)  # one per shard; empty if the returns have no classes


def _score_near(
    job: ScoringJob, views: Sequence[FrameView], near: NearbyReturns | DepthImages, at_control: NearbyReturns | None
) -> list[Scores]:
    if job.mounting_covariance is not None:
        views = [replace(view, covariance=job.mounting_covariance) for view in views]
    without_height = None
    if job.height_sigma_m is not None:
        of_height = np.array([[job.height_sigma_m**2]])
        views = [replace_position_error(view, of_height) for view in views]
        without_height = _remove_shift(job, of_height, job.middle_m)
    points = job.cloud.near_frames(views) if job.cloud else None
    shard = _FrameShard(job, job.samples.for_frames(views), points, _depth_maps(job, views))
    if job.shift is None or at_control is None:
        return shard.score(near, views, without_height, job.registered)
    delivered = shard.score(near, views, without_height, job.registered, has_table=False)
    # The shift removes the position error that all frames share, which is by far the larger part.
    shifted = [replace_position_error(view, job.shift.covariance) for view in views]
    # Control points are fitted to the rays of the photos. That places the cameras, and leaves the scale of the map.
    middle_m = job.cameras_m if len(job.shift.control_m) else job.middle_m
    removed = _remove_shift(job, job.shift.covariance, middle_m)
    return [*shard.score(at_control, shifted, removed), *delivered]


@dataclass(frozen=True, slots=True)
class _FrameShard:
    """What the scores of some frames share, wherever the reference is placed."""

    job: ScoringJob
    samples: DepthSamples | DenseSampleSource | MapSampleSource
    points: PointCloud | None
    maps: list[dict[str, Singles]]  # of the baselines, by frame

    def score(
        self,
        near: NearbyReturns | DepthImages,
        views: Sequence[FrameView],
        removed: _RemovedShift | None,
        registered: CameraPlacement | None = None,
        *,
        has_table: bool = True,
    ) -> list[Scores]:
        """Against one place of the reference; then those of the `registered` map."""
        job = self.job
        seen = [near.seen_by(view) for view in views]
        mine = [self.samples.for_frame(view, reference) for view, reference in zip(views, seen, strict=True)]
        out = self._score_depths(views, views, seen, mine, removed, has_table=has_table)
        if not (job.cloud and self.points and isinstance(near, NearbyReturns)):
            return [out]
        parts = removed.parts if removed else None
        if job.mounting_covariance is not None and job.parts:
            parts = job.parts.on_rig(views[len(views) // 2].pose.centre, job.mounting_covariance)
        # Only M3C2 reads the covariances of the points.
        points = parts.predict_cloud(self.points) if parts and job.cloud.survey_covariance is not None else self.points
        returns = [one for one in seen if isinstance(one, FrameReturns)]
        is_own = job.cloud.find_own(points, returns, job.held_out_block_m)
        own = points.select(is_own)
        surface = fit_nearby_surfaces(own.p_in_enu_m, near)
        cloud, m3c2 = job.cloud.score(points, is_own, surface, near, returns, job.held_out_block_m, job.ground)
        out.cloud.append(cloud)
        out.m3c2.extend([m3c2] if m3c2 else [])
        if job.ground:
            is_ground = job.ground.contains(own.p_in_enu_m)
            own = own.select(is_ground)
            surface = surface and surface.select(is_ground)
        out.by_class.extend(filter(None, [sample_class_errors(own, near, surface)]))
        if registered is None:
            return [out]
        # The cameras move, so that the returns keep their indexes.
        placed = [registered.place(view) for view in views]
        moved = [replace(one, frame=view) for one, view in zip(returns, placed, strict=True)]
        without = self._score_depths(views, placed, moved, mine, _remove_similarity(job, registered), has_table=True)
        own = replace(own, p_in_enu_m=own.p_in_enu_m - registered.shift_m)
        without.by_class.extend(filter(None, [sample_class_errors(own, near)]))
        return [out, without]

    def _score_depths(
        self,
        delivered: Sequence[FrameView],
        placed: Sequence[FrameView],
        seen: Sequence[FrameReference],
        mine: Sequence[DepthSamples],
        removed: _RemovedShift | None,
        *,
        has_table: bool,
    ) -> Scores:
        """The frames see the reference from where they are `placed`; their points lie where they are `delivered`."""
        frames = []
        tables = []
        for view, in_reference, reference, own, maps in zip(delivered, placed, seen, mine, self.maps, strict=True):
            scored = _scored_pixels(self.job, in_reference, reference, _select_judged(self.job, view, own), maps)
            if removed:
                scored = _reduce_sigmas(scored, view, removed)
            frame = FrameScore.of(view.frame_id, scored, self.job.max_range_m, len(own.pixels), len(reference.depth_m))
            frames.append(replace(frame, rays=_sample_rays(scored, view)))
            if has_table:
                tables.append(_table(scored))
        return Scores(frames, [], [], pa.concat_tables(tables) if has_table else None)


def _remove_shift(job: ScoringJob, covariance: Floats, middle_m: Floats | None) -> _RemovedShift:
    if job.parts is None:
        return _RemovedShift(None)
    centre = job.parts.datum.centre if middle_m is None else middle_m
    return _RemovedShift(job.parts.without_shift(centre, covariance))


def _remove_similarity(job: ScoringJob, placement: CameraPlacement) -> _RemovedShift:
    if job.parts is None:
        return _RemovedShift(None)
    measured = np.flatnonzero(placement.is_measured)
    parts = job.parts.without(placement.middle_m, measured, placement.covariance[np.ix_(measured, measured)])
    if not placement.is_measured[SCALE]:
        return _RemovedShift(parts)
    # The error of the measured scale moves the cameras, and so acts like one of all depths.
    return _RemovedShift(parts, math.hypot(job.parts.scale_sigma, math.sqrt(placement.covariance[SCALE, SCALE])))


def _reduce_sigmas(scored: ScoredPixels, view: FrameView, removed: _RemovedShift) -> ScoredPixels:
    """The pixels with sigmas that lack the shift, as their errors do. Much of it is the error that all depths share."""
    samples = scored.samples
    if removed.parts is None:
        return replace(scored, samples=replace(samples, sigma_m=samples.own_sigma_m))
    places = view.pose.centre + scored.reference.depth_m[:, None] * scored.rays_in_enu
    normals = scored.reference.planes(view.camera, samples.pixels) @ view.pose.rotation.T
    shape_m, datum_m = removed.parts.predict_depths(places, scored.rays_in_enu, normals, samples.pixel_sigma_m.T)
    own_sigma_m = np.where(np.isfinite(samples.sigma_m), shape_m.T, np.nan)
    sigma_m = np.hypot(own_sigma_m, removed.scale_sigma * samples.depth_m)
    return replace(scored, samples=replace(samples, sigma_m=sigma_m, own_sigma_m=own_sigma_m), pose_sigma_m=datum_m)


def _sample_rays(scored: ScoredPixels, view: FrameView) -> RayErrors:
    rows = np.flatnonzero(scored.samples.kept[:, 0])
    rows = rows[:: 1 + len(rows) // _HEIGHTS_PER_FRAME]
    samples = scored.samples.select(rows)
    true_m = scored.reference.depth_m[rows]
    planes = scored.reference.select(rows).planes(view.camera, samples.pixels)
    rays = view.camera.rays(samples.pixels)
    in_cam = true_m[:, None] * rays
    # On a smooth surface, the plane averages the noise of its returns.
    of_plane_m = scored.reference.spread_m / np.sqrt(NEIGHBOURS)
    return RayErrors(
        error=samples.depth_m[:, 0] / true_m - 1.0,
        sigma=samples.sigma_m[:, 0] / true_m,
        own_sigma=samples.own_sigma_m[:, 0] / true_m,
        pose_sigma=scored.pose_sigma_m[rows] / true_m,
        reference_sigma=np.hypot(of_plane_m, scored.own_sigma_m)[rows] / true_m,
        roughness=scored.reference.spread_m[rows] / (true_m**2 * np.linalg.norm(planes, axis=1)),
        by_mounting=np.hstack([np.cross(in_cam, planes), planes]),
        place=view.pose.centre + (samples.depth_m[:, :1] * rays) @ view.pose.rotation.T,
        by_height=planes @ view.pose.rotation[2],
    )


def _depth_maps(job: ScoringJob, views: Sequence[FrameView]) -> list[dict[str, Singles]]:
    if not job.baselines.models:
        return [{} for _ in views]
    from epitransfer.pipeline.score.baselines import predict_depth_maps  # noqa: PLC0415 - torch and transformers take seconds

    return [predict_depth_maps(job.baselines, job.images[view.frame_id]) for view in views]


def _select_judged(job: ScoringJob, view: FrameView, mine: DepthSamples) -> DepthSamples:
    """The pixels that the kind of the reference can judge. The first method with a depth gives their place."""
    if job.ground is None:
        return mine
    depth_m = np.take_along_axis(mine.depth_m, np.isfinite(mine.depth_m).argmax(axis=1)[:, None], axis=1)
    places = view.pose.centre + (depth_m * view.camera.rays(mine.pixels)) @ view.pose.rotation.T
    return mine.select(job.ground.contains(places))


def _scored_pixels(
    job: ScoringJob, view: FrameView, seen: FrameReference, mine: DepthSamples, maps: Mapping[str, Singles]
) -> ScoredPixels:
    reference = seen.depths_at(mine.pixels)
    valid = reference.valid
    if job.shift is not None:
        valid = valid & ~on_control_points(mine.pixels, view, job.shift.control_m)
    if job.held_out_block_m:
        in_cam = view.camera.rays(mine.pixels) * reference.depth_m[:, None]
        valid = valid & is_held_out(
            np.nan_to_num(view.pose.centre + in_cam @ view.pose.rotation.T), job.held_out_block_m
        )
    has = np.flatnonzero(valid)
    samples = mine.select(has).with_own_sigmas(job.shared_depth_sigma)
    reference = reference.select(has)
    if maps:
        from epitransfer.pipeline.score.baselines import sample_bilinear  # noqa: PLC0415 - as above

        names = job.baselines.names
        depth_m = np.stack([sample_bilinear(maps[name], samples.pixels) for name in names], axis=1)
        samples = samples.with_methods(names, depth_m)
    rays: Floats = view.camera.rays(samples.pixels) @ view.pose.rotation.T
    pose_sigma_m = seen.pose_sigma(samples.pixels, reference)
    return ScoredPixels(
        samples, reference, pose_sigma_m, rays, job.accuracy.sigma_m(view.camera, samples.pixels, reference)
    )


# Radius of the excluded disc around a control point on the ground. A distant one is smaller than the pose errors.
_RADIUS_M, _LEAST_PX = 1.0, 10.0


def on_control_points(pixels: Floats, view: FrameView, control_m: Floats) -> Bools:
    """(n,) whether pixels (n, 2) lie on one of the control points (p, 3), ENU m."""
    in_cam = (control_m - view.pose.centre) @ view.pose.rotation
    in_cam = in_cam[in_cam[:, 2] > 0.0]
    radius = np.maximum(view.camera.focal_px * _RADIUS_M / in_cam[:, 2], _LEAST_PX)
    across, down = pixels.T[:, None] - view.camera.project(in_cam).T[..., None]
    return np.any(across**2 + down**2 <= radius[:, None] ** 2, axis=0)


def _table(scored: ScoredPixels) -> pa.Table:
    """One row per pixel and method, the methods of a pixel together."""
    samples, reference = scored.samples, scored.reference
    count = len(samples.methods)
    depth, sigma = samples.depth_m.ravel(), samples.sigma_m.ravel()
    pixel, method = np.divmod(np.arange(len(depth)), count)
    return PIXELS.from_columns(
        {
            "pair_id": _take_texts(samples.pair_id, pixel),
            "frame_id": _take_texts(samples.frame_id, pixel),
            "u": np.repeat(samples.pixels[:, 0], count),
            "v": np.repeat(samples.pixels[:, 1], count),
            "method": _take_texts(samples.methods, method),
            "depth_m": pa.array(depth, mask=~np.isfinite(depth)),
            "sigma_depth_m": pa.array(sigma, mask=~np.isfinite(sigma)),
            "parallax_deg": np.repeat(samples.parallax_deg, count).astype(np.float32),
            "reference_m": np.repeat(reference.depth_m, count),
            "reference_spread_m": np.repeat(reference.spread_m, count).astype(np.float32),
            "reference_sigma_m": np.repeat(np.hypot(scored.pose_sigma_m, scored.own_sigma_m), count).astype(np.float32),
            "kept": samples.kept.ravel(),
        }
    )


def _take_texts(texts: Sequence[str] | AnyArray, rows: Ints) -> pa.ChunkedArray:
    """Arrow repeats texts much faster than it converts them."""
    return pa.chunked_array([pa.array(texts, pa.string()).take(rows)])


# The frames of a group share the index of an aerial survey. With fewer groups than this, several workers build each.
_ENOUGH_SHARDS = 8


def score_run(context: Work, job: ScoringJob, views: Sequence[FrameView], folder: Path, shard: int) -> list[Scores]:
    """Scores the frames of a run, up to `shard` at once, and writes their pixels.

    With a shift, the first scores and the pixels are those with it, the second scores those without it.
    Those of the `registered` map come last, and their pixels have a file of their own.
    """
    found = [Scores([], [], []) for _ in range(1 + bool(job.shift) + bool(job.registered))]
    matcher_device = job.samples.matcher.device if isinstance(job.samples, DenseSampleSource) else "cpu"
    # Several processes would only wait for the one GPU.
    here = {job.baselines.device, matcher_device} != {"cpu"}
    groups = [views[first : first + shard] for first in range(0, len(views), shard)]
    if isinstance(job.reference, LidarReference) and job.reference.area:
        groups = job.reference.split_frames(views, shard)
    is_aerial = isinstance(job.reference, LidarReference) and job.reference.from_above
    n_shards = -(-_ENOUGH_SHARDS // max(len(groups), 1)) if is_aerial else 1
    shards = [(group, rows) for group in groups for rows in _split_group(len(group), n_shards)]
    score = partial(_score_shard, job, RecentPhotos(1))
    files = {0: PIXELS_FILE, -1: REGISTERED_PIXELS_FILE} if job.registered else {0: PIXELS_FILE}
    schema = PIXELS.arrow_schema()
    # A dictionary of numbers is slow to write, and larger than the numbers.
    texts = [column.name for column in schema if pa.types.is_string(column.type)]
    with ExitStack() as stack:
        writers = {
            row: stack.enter_context(open_writer(folder / name, schema, use_dictionary=texts))
            for row, name in files.items()
        }
        for parts in context.map(score, shards, shard=1, label="groups of frames", here=here):
            for row, writer in writers.items():
                PIXELS.check(parts[row].pixels)
                writer.write_table(parts[row].pixels)
            for whole, part in zip(found, parts, strict=True):
                whole.frames.extend(part.frames)
                whole.cloud.extend(part.cloud)
                whole.m3c2.extend(part.m3c2)
                whole.by_class.extend(part.by_class)
    order = {view.frame_id: number for number, view in enumerate(views)}
    for whole in found:
        whole.frames.sort(key=lambda frame: order[frame.frame_id])
    return found


def _split_group(n_frames: int, n_shards: int) -> list[slice]:
    size = -(-n_frames // n_shards)
    return [slice(first, first + size) for first in range(0, n_frames, size)]


def _score_shard(
    job: ScoringJob, recent: RecentPhotos[Any], shard: Sequence[tuple[Sequence[FrameView], slice]]
) -> list[Scores]:
    ((group, rows),) = shard
    return _score_near(job, group[rows], *recent.get(group[0].frame_id, partial(_load_group, job, group)))


def _load_group(
    job: ScoringJob, group: Sequence[FrameView]
) -> tuple[NearbyReturns | DepthImages, NearbyReturns | None]:
    """The reference near some frames, and that with the shift. All shards of the group share the indexes of both."""
    near = job.reference.near_frames(group)
    # Depth images move with their camera, so control points cannot shift them.
    return near, near.shifted(job.shift.translation_m) if job.shift and isinstance(near, NearbyReturns) else None


def run_metrics(job: ScoringJob, found: Scores) -> dict[str, Any]:
    """`methods`, `calibration`, `map`, `cloud`, `m3c2_ep` and `by_class` of metrics.json."""
    cloud = CloudSums.total(found.cloud)
    has_classes = bool(job.cloud and job.cloud.has_classes)
    return {
        **depth_metrics(job.methods, found.frames, job.max_range_m),
        "cloud": cloud and cloud.metrics(),
        "m3c2_ep": m3c2_metrics(found.m3c2),
        "by_class": class_metrics(found.by_class, has_own_classes=has_classes, false_ground=job.false_ground),
    }


def to_json(value: dict[str, Any]) -> str:
    """JSON with sorted keys and 12 significant digits, so that equal scores give equal bytes on every machine."""
    return json.dumps(_round_floats(value), indent=1, sort_keys=True, allow_nan=False) + "\n"


def _round_floats(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _round_floats(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_round_floats(item) for item in value]
    # Sums are exact to about 15 digits.
    return float(f"{value:.12g}") if isinstance(value, float) else value


def summarize_scores(metrics: Mapping[str, Any]) -> str:
    """One line with the AbsRel of each method on its own pixels, the published method first."""
    published = metrics["calibration"]["method"]
    parts = []
    for name in (published, *(name for name in metrics["methods"] if name != published)):
        scores, kept_share = metrics["methods"][name]["all"], metrics["methods"][name]["kept_share"]
        error = f"{scores['abs_rel']:.4f} ({scores['n']:,} pixels, {100.0 * kept_share:.0f} %)" if scores["n"] else ""
        parts.append(f"{name} {error or 'keeps nothing'}")
    return "AbsRel " + ", ".join(parts)

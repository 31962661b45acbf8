"""Step 6: merges the depths of all pairs into georeferenced points, each with its covariance."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import Conversion, DepthFacts, FuseFacts, MapAccuracy, SeparateParts, require
from epitransfer.pipeline.core.files.tables import count_rows, distinct_texts, parquet_files, read_columns
from epitransfer.pipeline.core.flight import Flight, numpy_column, pair_poses_from_table
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.conversion_record import estimate_conversion_error, record_conversion
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform, MetricTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.stac import TileFile, build_stac_item
from epitransfer.pipeline.core.points.tiling import choose_tile_size, enlarge_tiles
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Map, Work
from epitransfer.pipeline.depth.completion.views import label_places
from epitransfer.pipeline.fuse.changed_ground import check_sorties_agree
from epitransfer.pipeline.fuse.depth_observations import DepthObservations
from epitransfer.pipeline.fuse.error_parts import label_datum, predict_depth_error, sample_points, summarize_errors
from epitransfer.pipeline.fuse.flight_fusion import FusionFolders, fuse_depths
from epitransfer.pipeline.fuse.map_accuracy import summarize_accuracy
from epitransfer.pipeline.fuse.map_parts import describe_parts
from epitransfer.pipeline.fuse.observations import FusionInputs
from epitransfer.pipeline.fuse.tile_fusion import FusionCounts, FusionLimits


@dataclass(frozen=True, slots=True)
class FuseInputs:
    """The depths of a flight, and its place on earth."""

    flight: Flight  # with pairs, images and the covariances of its poses
    relative_poses: pa.Table
    depths: Path  # the folder of this dataset, as the next two
    further_depths: Path
    features: Path
    depth_facts: DepthFacts
    crs_from_enu: FrameTransform
    method: str = "epitransfer"  # whose depths are fused
    label: FlightLabel | None = None  # where the points come from
    separate_parts: SeparateParts | None = None
    control_conversion: Conversion | None = None


@dataclass(frozen=True, slots=True)
class FusedPoints:
    """The written tiles."""

    tiles: Sequence[TileFile]
    counts: FusionCounts
    stac_item: Mapping[str, Any]
    facts: FuseFacts


def fuse_points(inputs: FuseInputs, limits: FusionLimits, folders: FusionFolders, work: Work) -> FusedPoints:
    """Back-projection, a weighted mean for each track, outlier removal, and the accuracy of the whole map."""
    scene = _georeference(inputs, work.cache)
    for folder in (folders.points, folders.observations, folders.ghosts):
        folder.mkdir(parents=True, exist_ok=True)
    tiles, counts, spread = fuse_depths(scene, parquet_files(inputs.depths), limits, folders, work)
    if not any(tile.rows for tile in tiles):
        raise _explain_no_points(counts, limits)
    transform = inputs.crs_from_enu
    points = PointDataset(folders.points)
    if distance_m := inputs.depth_facts.distance_m:
        check_sorties_agree(points, inputs.flight.time_ns.values(), distance_m)
    sample = _leave_out_unproven(sample_points(points), folders.ghosts)
    facts = FuseFacts(
        crs=transform.crs.name,
        heights=transform.height_note,
        conversion=Conversion.of(record_conversion(transform)) if isinstance(transform, CrsTransform) else None,
        conversion_sigma_m=scene.transform.sigma_m,
        tile_m=limits.tile_m,
        near_m=inputs.depth_facts.near_m,
        accuracy=_predict_accuracy(inputs, points, sample, spread, partial(work.map_each, label="shards")),
        parts=describe_parts(sample, inputs.separate_parts, transform),
        **asdict(counts),
    )
    title = "Points by epipolar transfer, with covariance"
    return FusedPoints(tiles, counts, build_stac_item(tiles, scene.transform.crs, "points", title, scene.label), facts)


def _leave_out_unproven(sample: pa.Table, ghosts: Path) -> pa.Table:
    """Their doubt is their own, and says nothing about the accuracy of the map."""
    for file in parquet_files(ghosts):
        sample = sample.filter(~np.isin(numpy_column(sample, "x"), numpy_column(read_columns(file, ["x"]), "x")))
    return sample


def propose_tile_sizes(inputs: FuseInputs, run: Map = map) -> tuple[int, int]:
    """The edge of the tiles that suits the number of depths, and the smaller one that suits only their distance."""
    facts = inputs.depth_facts
    # Without far depths, the range is only a limit.
    farthest_m = require(facts.range_m) if facts.near_m else 0.0
    least_m = choose_tile_size(facts.distance_m, farthest_m)
    counts = count_rows(inputs.depths, ("frame_id", "method", "kept"), run)
    by_photo = {frame: count for (frame, method, kept), count in counts.items() if kept and method == inputs.method}
    if not by_photo:
        return least_m, least_m
    centres_m = np.array([inputs.flight.refined_poses[frame].centre[:2] for frame in by_photo])
    return enlarge_tiles(least_m, centres_m, fmean(by_photo.values())), least_m


def _georeference(inputs: FuseInputs, cache: Path) -> FusionInputs:
    """The cameras with their errors, and the way from their frame to the CRS."""
    flight = inputs.flight
    sigma_m = estimate_conversion_error(inputs.crs_from_enu, inputs.control_conversion)
    transform = MetricTransform(inputs.crs_from_enu, tuple(sigma_m.tolist()))
    return FusionInputs(
        flight=flight,
        lenses=flight.lenses(),
        placed=pair_poses_from_table(inputs.relative_poses),
        transform=transform,
        method=inputs.method,
        cache=cache,
        features={frame: file for file in parquet_files(inputs.features) for frame in distinct_texts(file, "frame_id")},
        label=None if inputs.label is None else label_datum(inputs.label, flight.pose_covariances.datum, transform),
        further_depths=inputs.further_depths if parquet_files(inputs.further_depths) else None,
        places=label_places(flight),
        scale_sigma=inputs.depth_facts.scale_sigma or 0.0,
    )


def _predict_accuracy(
    inputs: FuseInputs, points: PointDataset, sample: pa.Table, spread: list[DepthObservations], run: Map
) -> MapAccuracy:
    covariances = inputs.flight.pose_covariances
    if covariances.datum and inputs.label is not None:
        accuracy = summarize_errors(points, sample, inputs.separate_parts)
    else:
        accuracy = MapAccuracy.of(summarize_accuracy(spread, covariances, points.files[0].parent))
    return accuracy.model_copy(update={"depth": predict_depth_error(inputs.depths, inputs.method, run)})


def _explain_no_points(counts: FusionCounts, limits: FusionLimits) -> EmptyResultError:
    listed = ", ".join(f"{count} {name.replace('_', ' ')}" for name, count in asdict(counts).items())
    return EmptyResultError(
        "E-FUSE-01",
        "no points are left after merging the depths",
        found=f"depths and removed points: {listed}",
        expected=f"points observed by at least {pluralize(limits.min_observations, 'pair')}",
        hint="if fuse.min_observations is above 1: --set fuse.min_observations=1",
    )

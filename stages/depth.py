"""depth: computes the depth of every match, with its sigma."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np

from pipeline.depth.estimation import DepthLimits, count_hinged_photos, measure_parts
from pipeline.depth.refusals import UsualDepth, explain_no_depths
from pipeline.depth.strips import measure_beside_share, measure_distances
from pipeline.depth.tables import DepthInputs, estimate_shards, survey_depths
from pipeline.engine.facts import DepthFacts, RefineFacts
from pipeline.engine.stage import Context
from pipeline.engine.tables import count_rows, parquet_files
from pipeline.flight import Flight, numpy_column, relative_poses_from_table
from pipeline.geometry.transfer import VirtualView
from pipeline.refinement.pair.refined_pair import FLIGHT
from stages.runs.loading import load_flight, resolve_farthest
from stages.runs.settings import DepthConfig


def run(config: DepthConfig, context: Context) -> str:
    """Computes the depths of all inliers and writes `depths`."""
    relative = context.read("relative_poses")
    errors_px = numpy_column(relative, "median_after_px")
    flight = load_flight(context, "refined_cameras", "poses", "pairs")
    max_range_m = resolve_farthest(context, config.max_range_m)
    inputs = DepthInputs(
        config.methods,
        VirtualView(config.virtual_view),
        config.virtual_baseline_m,
        DepthLimits(config.max_relative_sigma, max_range_m, config.max_miss_sigmas),
        flight,
        flight.lenses(),
        relative_poses_from_table(relative),
        dict(zip(numpy_column(relative, "pair_id"), errors_px, strict=True)),
        FLIGHT in numpy_column(relative, "mode"),
    )
    files = parquet_files(context.input_path("matches"))
    common, usual = survey_depths(inputs, files)
    inputs = replace(inputs, limits=replace(inputs.limits, common=common))
    shards = [inputs.subset(file) for file in files]
    context.map_to_dataset("depths", estimate_shards, shards, shard=1, label="shards")
    summary = _summary(context.output_path("depths"), inputs, usual)
    context.record_facts(
        _collect_facts(context, flight, config.methods[0]) | DepthFacts(scale_sigma=round(common.sigma, 6))
    )
    return summary


def _collect_facts(context: Context, flight: Flight, method: str) -> DepthFacts:
    """How much of the flight became a map, how its photos lie, and the image size that residuals refer to."""
    counts = count_rows(context.output_path("depths"), ("pair_id", "method", "kept"))
    kept = {(pair.ref, pair.src): counts[name, method, True] for name, pair in flight.pairs.items()}
    joints = context.facts_of(RefineFacts).joints
    parts = measure_parts(kept, joints)
    distances_m = measure_distances(context.output_path("depths"), method)
    cameras = [flight.cameras[pair.src] for pair in flight.pairs.values()]
    long_side_px = int(np.median([max(camera.width, camera.height) for camera in cameras]))
    return DepthFacts(
        photos=context.read("frames").num_rows,
        mapped=sum(parts),
        parts=parts,
        hinged=count_hinged_photos(kept, joints),
        long_side_px=long_side_px,
        distance_m=round(float(np.median([*distances_m.values()])), 3),
        beside_share=round(measure_beside_share(flight, kept, distances_m, joints), 3),
    )


def _summary(folder: Path, inputs: DepthInputs, usual: UsualDepth) -> str:
    counts = count_rows(folder, ("method", "reason", "kept"))
    first = {(reason, kept): number for (method, reason, kept), number in counts.items() if method == inputs.methods[0]}
    total, kept = sum(first.values()), sum(number for (_, kept), number in first.items() if kept)
    if not kept:
        reasons = {reason: number for (reason, _), number in first.items()}
        raise explain_no_depths(reasons, usual, inputs.limits, is_adjusted=inputs.cross_checked)
    return f"{kept} of {total} depths kept ({inputs.methods[0]}, {inputs.view.value} virtual view)"

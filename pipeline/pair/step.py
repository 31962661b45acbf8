"""Step 2: chooses the pairs of frames that can give depth. The rules themselves are in `pairing.py`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import Distances, MeasuredScene, PairFacts, require
from epitransfer.pipeline.core.flight import Flight, capture_order, numpy_column, select
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.pair.pair_table import explain_exceptions, explain_no_pairs, tabulate_pairs
from epitransfer.pipeline.pair.pairing import (
    LEAST_OVERLAP,
    PairCandidates,
    PairingFrames,
    PairRules,
    add_connecting_pairs,
    add_next_frames,
    allow_short_baselines,
    flight_distances,
    is_forward_flight,
    join_separate_parts,
    keep_best_pairs,
    keep_consecutive_pairs,
    pair_lone_frames,
    select_by_own_motion,
    select_for_any_motion,
    shortest_baseline,
    two_digits,
)
from epitransfer.pipeline.pair.scene_extent import (
    ASSUMED_ABOVE_GROUND_M,
    SceneExtent,
    cover_tie_points,
    find_own_scales,
    find_scene,
    pairing_frames,
)
from epitransfer.pipeline.pair.settings import PairConfig

_FORWARD = "the camera moves towards the scene"
# The limits suit frames that are up to this factor nearer or farther than most. So hills change no pair of a survey.
_USUAL_SCALES = 1.5


@dataclass(frozen=True, slots=True)
class PairInputs:
    """The oriented photos."""

    frames: pa.Table
    flight: Flight  # of `order_usable_frames`
    scene: MeasuredScene = field(default_factory=MeasuredScene)
    overlaps: Mapping[tuple[str, str], int] = field(default_factory=dict)  # tie points by ref and src


@dataclass(frozen=True, slots=True)
class ChosenPairs:
    """The selected pairs, and the rejected candidates."""

    table: pa.Table
    scene: SceneExtent
    n_frames: int
    facts: PairFacts
    refusal: EmptyResultError | None = None  # if no pair is selected


def choose_pairs(inputs: PairInputs, config: PairConfig, run: Map = map) -> ChosenPairs:
    """View selection by baseline, viewing angle, overlap and epipole."""
    usable = order_usable_frames(inputs.frames)
    above_ground_m = None if config.above_ground_m == "auto" else float(config.above_ground_m)
    scene = find_scene(usable, inputs.flight, inputs.scene, above_ground_m)
    distances = _scale_distances(inputs.flight, scene)
    views = pairing_frames(inputs.flight, scene, run)
    scales = _scale_frames(inputs.flight, scene, config)
    range_factors = _scale_ranges(inputs.flight, distances, scales)
    rules = _set_limits(inputs.flight, views, scene, distances, config)
    rules = replace(
        rules,
        baseline_factors=scales if config.baseline_m == "auto" else None,
        range_factors=range_factors if config.max_range_m == "auto" else None,
    )
    relaxed = _relax_limits(rules, config)

    if config.consecutive:
        candidates, is_forward = select_for_any_motion(views, rules, relaxed.epipole_margin_px)
        candidates = keep_consecutive_pairs(candidates)
        causes = _label_selected(candidates, _FORWARD)
    else:
        candidates = select_by_own_motion(views, rules, relaxed.epipole_margin_px)
        is_forward = is_forward_flight(candidates, rules, usable.num_rows)
        nearer_m = scene.distance_m * np.minimum(scales[candidates.ref], scales[candidates.src])
        candidates = keep_best_pairs(candidates, views.centre, nearer_m, config.per_photo)
        candidates, causes = _connect_view_graph(candidates, inputs, views, relaxed)
        if causes:
            candidates = pair_lone_frames(candidates, views, _widen_limits(rules, inputs.flight, views, config))
            causes = _label_selected(candidates, "one of its photos has no other pair") | causes
    refusal = None
    if not np.any(candidates.reason == ""):
        candidates = add_next_frames(candidates, views, rules)
        problems = inputs.frames.filter(pc.invert(inputs.frames["usable"]))["problem"].to_pylist()
        refusal = explain_no_pairs(candidates, views, rules, scene, problems)

    ids = numpy_column(usable, "frame_id")
    table = tabulate_pairs(candidates, ids, explain_exceptions(candidates, rules, causes))
    ground_m = numpy_column(usable, "height_m") - scene.above_ground_m
    facts = PairFacts(
        assumed_above_ground_m=ASSUMED_ABOVE_GROUND_M if scene.is_assumed else None,
        distances=distances,
        baseline_limits_m=rules.baseline_m,
        ground_height_m=float(np.median(ground_m)) if np.isfinite(ground_m).any() else None,
        forward_motion=is_forward or None,
    )
    if own := {name: factor for name, factor in zip(ids, range_factors.tolist(), strict=True) if factor != 1.0}:
        facts |= PairFacts(range_factors=own)
    return ChosenPairs(table, scene, usable.num_rows, facts, refusal)


def order_usable_frames(frames: pa.Table) -> pa.Table:
    """The rows of the usable frames, in the order in which they were taken."""
    usable = frames.filter(frames["usable"])
    return usable.take(capture_order(usable))


def _scale_distances(flight: Flight, scene: SceneExtent) -> Distances:
    """The baselines and ranges that suit the distance of the scene."""
    usual = flight_distances(scene.distance_m)
    return Distances.of(cover_tie_points(usual, flight) if flight.first_poses and flight.tie_points else usual)


def _scale_frames(flight: Flight, scene: SceneExtent, config: PairConfig) -> Floats:
    """(n,) the factor of each frame's own distances. It is 1 for most, and for all if the user has set the height."""
    if config.consecutive or config.above_ground_m != "auto":
        return np.ones(len(scene.above_ground_m))
    scales = find_own_scales(flight, scene)
    is_usual = (scales > 1.0 / _USUAL_SCALES) & (scales < _USUAL_SCALES)
    return np.where(is_usual, 1.0, [*map(two_digits, scales)])


def _scale_ranges(flight: Flight, distances: Distances, scales: Floats) -> Floats:
    """(n,) the factor of each frame's own range. That of the flight may be widened for the farthest frame."""
    factors = np.ones(len(scales))
    names = list(flight.logged_poses)
    for row in np.flatnonzero(scales != 1.0):
        own = flight_distances(scales[row] * require(distances.scene_m))
        if ties := select(flight.tie_points, [names[row]]):
            own = cover_tie_points(own, replace(flight, tie_points=ties))
        factors[row] = two_digits(own["farthest_m"] / distances.farthest_m)
    return factors


def _set_limits(
    flight: Flight, views: PairingFrames, scene: SceneExtent, distances: Distances, config: PairConfig
) -> PairRules:
    rules = PairRules(
        baseline_m=require(distances.baseline_m) if config.baseline_m == "auto" else config.baseline_m,
        max_view_angle_rad=float(np.radians(config.max_view_angle_deg)),
        min_overlap=config.min_overlap,
        epipole_margin_px=config.epipole_margin_px,
        region=config.roi,
        max_range_m=distances.farthest_m if config.max_range_m == "auto" else config.max_range_m,
        scene_m=scene.distance_m,
    )
    if config.baseline_m != "auto" or not views.cameras:
        return rules
    shortest_m = shortest_baseline(scene.distance_m, flight.logged_poses.values(), views.cameras[0].focal_px)
    return allow_short_baselines(views, rules, shortest_m)


def _relax_limits(rules: PairRules, config: PairConfig) -> PairRules:
    """For pairs that the flight cannot do without: only the limits that the user changed stay."""
    default = PairConfig()
    if config.baseline_m == "auto":
        rules = replace(rules, baseline_m=(0.5 * rules.baseline_m[0], np.inf))
    if config.max_view_angle_deg == default.max_view_angle_deg:
        rules = replace(rules, max_view_angle_rad=0.5 * np.pi)
    if config.min_overlap == default.min_overlap:
        rules = replace(rules, min_overlap=0.0)
    if (config.roi, config.epipole_margin_px) == (default.roi, default.epipole_margin_px):
        rules = replace(rules, epipole_margin_px=-np.inf)
    return rules


def _widen_limits(rules: PairRules, flight: Flight, views: PairingFrames, config: PairConfig) -> PairRules:
    """For a photo without a pair: whatever a flight of only its neighbours might allow. The user's limits stay."""
    wider = replace(rules, epipole_margin_px=_relax_limits(rules, config).epipole_margin_px)
    if config.min_overlap == PairConfig().min_overlap:
        wider = replace(wider, min_overlap=rules.min_overlap / _USUAL_SCALES)
    if config.baseline_m != "auto":
        return wider
    # As a share of the distance, the farthest frame can use the shortest baseline.
    scale = float(require(rules.baseline_factors).max())
    shortest_m = shortest_baseline(
        scale * require(rules.scene_m), flight.logged_poses.values(), views.cameras[0].focal_px
    )
    # The scale of the flight and that of the neighbours may each differ from its own. The overlap limits long ones.
    return replace(wider, baseline_m=(min(rules.baseline_m[0], shortest_m / scale) / _USUAL_SCALES**2, np.inf))


def _connect_view_graph(
    candidates: PairCandidates, inputs: PairInputs, views: PairingFrames, relaxed: PairRules
) -> tuple[PairCandidates, dict[tuple[int, int], str]]:
    """Adds the pairs without which the flight would fall apart. Also returns why each may break a limit."""
    causes = _label_selected(candidates, _FORWARD)
    if inputs.overlaps:
        index = {name: k for k, name in enumerate(inputs.flight.logged_poses)}
        overlaps = {(index[ref], index[src]): count for (ref, src), count in inputs.overlaps.items()}
        candidates = add_connecting_pairs(candidates, views, relaxed, overlaps)
        causes = _label_selected(candidates, "its overlap holds the flight together") | causes
    if inputs.flight.tie_points:
        candidates = join_separate_parts(candidates, len(views.centre), max(relaxed.min_overlap, LEAST_OVERLAP))
        causes = _label_selected(candidates, "it joins separate parts of the flight") | causes
    return candidates, causes


def _label_selected(candidates: PairCandidates, cause: str) -> dict[tuple[int, int], str]:
    is_selected = candidates.reason == ""
    return dict.fromkeys(
        zip(candidates.ref[is_selected].tolist(), candidates.src[is_selected].tolist(), strict=True), cause
    )

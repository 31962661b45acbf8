"""pair: selects the pairs of frames that can give depth."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.facts import Distances, IngestFacts, MeasuredScene, PairFacts, require
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.flight import Flight, capture_order, numpy_column
from pipeline.orientation.scene_extent import (
    ASSUMED_ABOVE_GROUND_M,
    SceneExtent,
    cover_tie_points,
    find_scene,
    pairing_frames,
)
from pipeline.pairing import (
    LEAST_OVERLAP,
    PairCandidates,
    PairingFrames,
    PairRules,
    add_connecting_pairs,
    allow_short_baselines,
    broken_limits,
    flight_distances,
    join_separate_parts,
    keep_best_pairs,
    keep_consecutive_pairs,
    select_for_any_motion,
    shortest_baseline,
    suggest_limits,
    two_digits,
)
from schemas import PAIRS
from stages.runs.loading import add_orientation, read_overlaps
from stages.runs.settings import PairConfig


def run(config: PairConfig, context: Context) -> str:
    """Checks all candidate pairs and writes `pairs`."""
    frames = context.read("frames")
    usable = frames.filter(frames.column("usable"))
    usable = usable.take(capture_order(usable))
    start = add_orientation(context, Flight.from_tables({"frames": usable, "cameras": context.read("cameras")}))
    given_m = None if config.above_ground_m == "auto" else float(config.above_ground_m)
    scene = find_scene(usable, start, context.facts_of(IngestFacts).scene or MeasuredScene(), given_m)
    if scene.warning:
        context.warn(scene.warning)
    usual = flight_distances(scene.distance_m)
    distances = Distances.of(cover_tie_points(usual, start) if start.first_poses and start.tie_points else usual)
    flight = pairing_frames(start, scene)
    rules = PairRules(
        require(distances.baseline_m) if config.baseline_m == "auto" else config.baseline_m,
        float(np.radians(config.max_view_angle_deg)),
        config.min_overlap,
        config.epipole_margin_px,
        config.roi,
        distances.farthest_m if config.max_range_m == "auto" else config.max_range_m,
        scene.distance_m,
    )
    if config.baseline_m == "auto" and flight.cameras:
        shortest_m = shortest_baseline(scene.distance_m, start.logged_poses.values(), flight.cameras[0].focal_px)
        rules = allow_short_baselines(flight, rules, shortest_m)
    wider = _wider_rules(rules, config)
    found, is_forward = select_for_any_motion(flight, rules, wider.epipole_margin_px)
    found = (
        keep_consecutive_pairs(found) if config.consecutive else keep_best_pairs(found, flight.centre, scene.distance_m)
    )
    # A pair has the cause of the first step that selects it.
    causes = _label_selected(found, "the camera moves towards the scene")
    if not config.consecutive and (by_name := read_overlaps(context, start)):
        index = {name: k for k, name in enumerate(start.logged_poses)}
        overlaps = {(index[ref], index[src]): count for (ref, src), count in by_name.items()}
        found = add_connecting_pairs(found, flight, wider, overlaps)
        causes = _label_selected(found, "its overlap holds the flight together") | causes
    if not config.consecutive and start.tie_points:
        found = join_separate_parts(found, usable.num_rows, max(wider.min_overlap, LEAST_OVERLAP))
        causes = _label_selected(found, "it joins separate parts of the flight") | causes
    table = _pairs_table(found, numpy_column(usable, "frame_id"), _explain_exceptions(found, rules, causes))
    selected = pc.sum(table.column("selected")).as_py() or 0
    if not selected:
        unusable = frames.filter(pc.invert(frames.column("usable"))).column("problem").to_pylist()
        raise _no_pairs_error(found, flight, rules, scene, unusable)
    context.write("pairs", table)
    below = numpy_column(usable, "height_m") - scene.above_ground_m
    facts = PairFacts(
        assumed_above_ground_m=ASSUMED_ABOVE_GROUND_M if scene.is_assumed else None,
        distances=distances,
        ground_height_m=float(np.median(below)) if np.isfinite(below).any() else None,
        forward_motion=is_forward or None,
    )
    context.record_facts(facts)
    baselines_m = found.baseline_m[found.reason == ""]
    span_m = two_digits(baselines_m.min()), two_digits(baselines_m.max())
    return (
        f"{pluralize(selected, 'pair')} of {pluralize(usable.num_rows, 'frame')}, "
        f"{_format_range(span_m)} apart; {scene} ({table.num_rows - selected} candidates rejected)"
    )


def _wider_rules(rules: PairRules, config: PairConfig) -> PairRules:
    """The rules for a second try: only the limits that the user changed stay."""
    default = PairConfig.model_validate({})
    if config.baseline_m == "auto":
        rules = replace(rules, baseline_m=(0.5 * rules.baseline_m[0], np.inf))
    if config.max_view_angle_deg == default.max_view_angle_deg:
        rules = replace(rules, max_view_angle_rad=0.5 * np.pi)
    if config.min_overlap == default.min_overlap:
        rules = replace(rules, min_overlap=0.0)
    if (config.roi, config.epipole_margin_px) == (default.roi, default.epipole_margin_px):
        rules = replace(rules, epipole_margin_px=-np.inf)
    return rules


def _label_selected(found: PairCandidates, cause: str) -> dict[tuple[int, int], str]:
    is_selected = found.reason == ""
    return dict.fromkeys(zip(found.ref[is_selected].tolist(), found.src[is_selected].tolist(), strict=True), cause)


def _explain_exceptions(found: PairCandidates, rules: PairRules, causes: Mapping[tuple[int, int], str]) -> list[str]:
    """For each selected pair beyond the limits, which ones it breaks and why; "" for the others."""
    broken = broken_limits(found, rules)
    texts = [""] * len(found.ref)
    for row in np.flatnonzero(found.reason == ""):
        if keys := [f"pair.{key}" for key, is_broken in broken.items() if is_broken[row]]:
            texts[row] = f"{causes[found.ref[row], found.src[row]]}, though it is beyond {' and '.join(keys)}"
    return texts


def _format_range(limits_m: tuple[float, float]) -> str:
    return f"{limits_m[0]:g} .. {limits_m[1]:g} m"


def _pairs_table(found: PairCandidates, ids: Any, exceptions: Sequence[str]) -> pa.Table:
    finite = np.isfinite(found.epipole_px).all(axis=1)
    ref, src = ids[found.ref], ids[found.src]
    return PAIRS.from_columns(
        {
            "pair_id": [f"{a}~{b}" for a, b in zip(ref, src, strict=True)],
            "ref_frame_id": ref,
            "src_frame_id": src,
            "baseline_m": found.baseline_m,
            "epipole_u": pa.array(found.epipole_px[:, 0], mask=~finite),
            "epipole_v": pa.array(found.epipole_px[:, 1], mask=~finite),
            "epipole_margin_px": pa.array(found.margin_px, mask=np.isnan(found.margin_px)),
            "view_angle_deg": np.degrees(found.view_angle_rad),
            "overlap": pa.array(found.overlap, mask=np.isnan(found.overlap)),
            "selected": found.reason == "",
            "reason": found.reason,
            "chosen_because": exceptions,
        }
    )


def _no_pairs_error(
    found: PairCandidates, flight: PairingFrames, rules: PairRules, scene: SceneExtent, unusable: Sequence[str]
) -> EmptyResultError:
    broken = broken_limits(found, rules)
    # Each pair counts for the first limit that it breaks.
    counts = Counter(list(broken)[k] for k in np.argmax(list(broken.values()), axis=0))
    rejected = ", ".join(f"{count} by pair.{key}" for key, count in counts.most_common())
    n_frames = len(flight.centre)
    if n_frames < 2:
        hint = "add photos: one is not enough"
        if unusable:
            problem, count = Counter(unusable).most_common(1)[0]
            hint = (
                f"{pluralize(len(unusable), 'photo')} not usable{', for example' * (count < len(unusable))}: {problem}"
            )
    elif settings := suggest_limits(flight, rules, scene.distance_m):
        hint = " ".join(f"--set pair.{key}='{json.dumps(value)}'" for key, value in settings.items())
    else:
        hint = (
            "other limits do not help: the camera must move between photos, and they must see the same ground. If the "
            "height is wrong: --set pair.above_ground_m=HEIGHT"
        )
    return EmptyResultError(
        "E-PAIR-01",
        "no pair of frames can give depth",
        found=f"{pluralize(n_frames, 'usable frame')}, {pluralize(len(found.ref), 'rejected pair')}"
        + (f" ({rejected}); {scene}" if rejected else ""),
        expected=f"two frames {_format_range(rules.baseline_m)} apart that show the same ground",
        hint=hint,
    )

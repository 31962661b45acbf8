"""pair: selects the pairs of frames that can give depth."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.flight import Flight, numpy_column, select
from pipeline.geometry.arrays import Floats
from pipeline.pairing import (
    LEAST_OVERLAP,
    PairCandidates,
    PairingFrames,
    PairRules,
    add_connecting_pairs,
    flight_distances,
    join_separate_parts,
    keep_best_pairs,
    scene_inverse_depths,
    select_pairs,
    suggest_limits,
    two_digits,
)
from schemas import PAIRS
from stages.settings import PairConfig

# Typical height of a mapping flight, used if neither log nor photos tell it.
ASSUMED_ABOVE_GROUND_M = 50.0
# The photos replace a logged height that differs by more than this factor, if their own error is below this share.
_CONTRADICTION, _CERTAIN = 1.5, 0.15
# The setting behind each reason.
_SETTINGS = {
    "baseline": "baseline_m",
    "view angle": "max_view_angle_deg",
    "epipole margin": "epipole_margin_px",
    "overlap": "min_overlap",
}


def run(config: PairConfig, context: Context) -> str:
    """Checks all candidate pairs and writes `pairs`."""
    frames = context.read("frames")
    usable = frames.filter(frames.column("usable"))
    usable = usable.take(pc.sort_indices(usable, sort_keys=[("time", "ascending"), ("frame_id", "ascending")]))
    start = Flight.from_tables({"frames": usable, "cameras": context.read("cameras")}).with_orientation(context)
    scene = _find_scene(usable, context, config, start)
    distances = flight_distances(scene.distance_m)
    if start.first_poses and start.tie_points:
        distances = _cover_tie_points(distances, start)
    context.record_fact("distances", distances)
    below = numpy_column(usable, "height_m") - scene.above_ground_m
    context.record_fact("ground_height_m", float(np.median(below)) if np.isfinite(below).any() else None)
    flight = _pairing_frames(start.at_start(), scene)
    rules = PairRules(
        distances["baseline_m"] if config.baseline_m == "auto" else config.baseline_m,
        float(np.radians(config.max_view_angle_deg)),
        config.min_overlap,
        config.epipole_margin_px,
        config.roi,
        distances["farthest_m"] if config.max_range_m == "auto" else config.max_range_m,
        scene.distance_m,
    )
    found, wider = select_pairs(flight, rules), _wider_rules(rules, config)
    if wider.epipole_margin_px < rules.epipole_margin_px and _count_paired(found) < 0.5 * usable.num_rows:
        # The camera moves towards the scene. The sigma of each depth masks the surroundings of the epipole.
        forward = select_pairs(flight, replace(rules, epipole_margin_px=wider.epipole_margin_px))
        if _count_paired(forward) > 2 * _count_paired(found):
            context.record_fact("forward_motion", True)
            found = forward
    found = keep_best_pairs(found, flight.centre, distances["scene_m"])
    if start.first_poses:
        index = {name: k for k, name in enumerate(start.logged_poses)}
        rows = context.read("overlaps").to_pylist()
        overlaps = {(index[row["frame_id"]], index[row["other_frame_id"]]): row["n_tie_points"] for row in rows}
        found = add_connecting_pairs(found, flight, wider, overlaps)
    if start.tie_points:
        found = join_separate_parts(found, usable.num_rows, max(wider.min_overlap, LEAST_OVERLAP))
    table = _pairs_table(found, numpy_column(usable, "frame_id"))
    selected = pc.sum(table.column("selected")).as_py() or 0
    if not selected:
        unusable = frames.filter(pc.invert(frames.column("usable"))).column("problem").to_pylist()
        raise _no_pairs_error(table, flight, rules, scene, unusable)
    context.write("pairs", table)
    return (
        f"{pluralize(selected, 'pair')} of {pluralize(usable.num_rows, 'frame')}, "
        f"{_format_range(rules.baseline_m)} apart; {scene} ({table.num_rows - selected} candidates rejected)"
    )


def _count_paired(found: PairCandidates) -> int:
    return len(np.union1d(found.ref[found.reason == ""], found.src[found.reason == ""]))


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


def _cover_tie_points(distances: dict[str, Any], start: Flight) -> dict[str, Any]:
    """Widens the ranges for frames that are much nearer to the scene than most, or much further from it."""
    depths_m = [float(np.median(points[:, 2])) for points in start.tie_points.values()]
    return distances | {
        "nearest_m": min(distances["nearest_m"], two_digits(0.5 * min(depths_m))),
        "farthest_m": max(distances["farthest_m"], two_digits(1.5 * max(depths_m))),
    }


@dataclass(frozen=True, slots=True)
class _Scene:
    """Where the scene is."""

    above_ground_m: Floats  # (n,) height of each frame; infinite without level ground
    distance_m: float  # Typical height above ground; without level ground, the distance of the scene
    source: str  # Where they come from

    def __str__(self) -> str:
        what = "ground" if np.isfinite(self.above_ground_m).any() else "scene"
        return f"{what} {two_digits(self.distance_m):g} m away ({self.source})"


def _find_scene(usable: pa.Table, context: Context, config: PairConfig, start: Flight) -> _Scene:
    """The height above ground from the configuration, the first poses, the log or the photos, in this order."""
    logged, up = (numpy_column(usable, name).astype(np.float64) for name in ("above_takeoff_m", "up_m"))
    measured = context.facts("ingest").get("scene") or {}
    distance_m, ground_m = measured.get("distance_m"), measured.get("above_ground_m")
    known = logged > 0.0
    median_m = float(np.median(logged[known])) if known.any() else 0.0
    if config.above_ground_m != "auto":
        above, source = np.full(len(up), float(config.above_ground_m)), "pair.above_ground_m"
    elif start.first_poses and distance_m and not ground_m:
        return _Scene(np.full(len(up), np.inf), distance_m, "measured from the photos")
    elif ground_m and (start.first_poses or _contradicts(median_m, ground_m, measured["relative_error"])):
        # A frame near the ground, for example before take-off, still needs a height.
        above, source = np.maximum(up - np.median(up) + ground_m, 0.1 * ground_m), "measured from the photos"
        if median_m and not start.first_poses:
            context.warn(
                f"height above ground: {ground_m:g} m from the photos is used, not {two_digits(median_m):g} m above "
                "the take-off point. To change it: --set pair.above_ground_m=HEIGHT"
            )
    elif median_m:
        above, source = np.where(known, logged, median_m), "height above take-off"
    elif distance_m:
        return _Scene(np.full(len(up), np.inf), distance_m, "measured from the photos")
    else:
        context.record_fact("assumed_above_ground_m", ASSUMED_ABOVE_GROUND_M)
        if len(up):
            context.warn(
                f"the height above ground is unknown, and {ASSUMED_ABOVE_GROUND_M:g} m is assumed. To change it: "
                "--set pair.above_ground_m=HEIGHT"
            )
        above, source = np.full(len(up), ASSUMED_ABOVE_GROUND_M), "assumed"
    typical_m = float(np.median(above)) if len(above) else ASSUMED_ABOVE_GROUND_M
    # Before a facade, the scene is nearer than the ground.
    return _Scene(above, typical_m if ground_m or not distance_m else min(typical_m, distance_m), source)


def _contradicts(logged_m: float, measured_m: float, relative_error: float) -> bool:
    """Whether a measured height replaces the logged one; always if nothing is logged."""
    if not logged_m:
        return True
    return relative_error < _CERTAIN and not 1.0 / _CONTRADICTION < logged_m / measured_m < _CONTRADICTION


def _pairing_frames(start: Flight, scene: _Scene) -> PairingFrames:
    cameras = {name: replace(camera, turn_rad=(0.0, 0.0, 0.0)) for name, camera in start.cameras.items()}
    different, poses = tuple(dict.fromkeys(cameras.values())), start.logged_poses.values()
    # Where the photos confirm the log, they also confirm level ground.
    points = select(start.tie_points, start.first_poses)
    return PairingFrames(
        np.array([pose.rotation for pose in poses]).reshape(-1, 3, 3),
        np.array([pose.centre for pose in poses]).reshape(-1, 3),
        scene.above_ground_m,
        np.array([different.index(camera) for camera in cameras.values()], np.int64),
        different,
        np.array([scene_inverse_depths(points.get(name), camera) for name, camera in cameras.items()]),
    )


def _format_range(limits_m: tuple[float, float]) -> str:
    return f"{limits_m[0]:g} .. {limits_m[1]:g} m"


def _pairs_table(found: PairCandidates, ids: Any) -> pa.Table:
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
        }
    )


def _no_pairs_error(
    table: pa.Table, flight: PairingFrames, rules: PairRules, scene: _Scene, unusable: Sequence[str]
) -> EmptyResultError:
    reasons = table.column("reason").to_pylist()
    counts = Counter(key for rule, key in _SETTINGS.items() for reason in reasons if reason.startswith(rule))
    rejected = ", ".join(f"{count} by pair.{key}" for key, count in counts.most_common())
    n_frames = len(flight.centre)
    if n_frames < 2:
        hint = "add photos: one is not enough"
        if unusable:
            problem, count = Counter(unusable).most_common(1)[0]
            hint = f"{pluralize(count, 'photo')} not usable: {problem}"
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
        found=f"{pluralize(n_frames, 'usable frame')}, {pluralize(table.num_rows, 'rejected pair')}"
        + (f" ({rejected}); {scene}" if rejected else ""),
        expected=f"two frames {_format_range(rules.baseline_m)} apart that show the same ground",
        hint=hint,
    )

"""Depth errors caused by errors that are added to the logged pose."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.files.tables import open_dataset, table_errors
from epitransfer.pipeline.core.flight import Flight, FramePair, numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PairPoses,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.depth.estimation import NO_DEPTH
from epitransfer.pipeline.pair.pairing import epipoles
from epitransfer.pipeline.quality.score_bases import find_leading_pixels
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.pair.refined_pair import RefinedPair, keep_logged_pose
from epitransfer.pipeline.refine.pair.relative_pose import refine_pair
from epitransfer.pipeline.score.depth_samples import DepthOptions, distinct_values, evenly_spaced_rows

ALONG, ACROSS, UP = "translation_along", "translation_across", "translation_up"
# In the order of `MeasuredPose.error_axes`.
GIMBAL = ("yaw", "pitch", "roll")
UNITS: Mapping[str, str] = {ALONG: "m", ACROSS: "m", UP: "m", "yaw": "deg", "pitch": "deg", "roll": "deg"}
# An almost vertical baseline has no horizontal direction.
_UPRIGHT = 1e-6


@dataclass(frozen=True, slots=True)
class InjectedError:
    """An error that is added to a pose."""

    kind: str  # one of UNITS
    value: float  # m or deg


NO_ERROR = InjectedError(ALONG, 0.0)


def injected_errors(values: Mapping[str, Sequence[float]]) -> tuple[InjectedError, ...]:
    """All errors, m or deg, starting with no error, which is listed once."""
    return NO_ERROR, *(InjectedError(kind, value) for kind, some in values.items() for value in some if value)


def apply_error(ref: MeasuredPose, src: MeasuredPose, error: InjectedError) -> MeasuredPose:
    """The pose of src with an error: ALONG the baseline, ACROSS it to the right, UP, or a rotation."""
    if error.kind in GIMBAL:
        vector = src.error_axes[:, GIMBAL.index(error.kind)] * np.radians(error.value)
        return replace(src, rotation=rotation_from_vector(vector) @ src.rotation)
    baseline = src.centre - ref.centre
    axis, otherwise = {
        ALONG: (baseline, ref.rotation[:, 0]),
        ACROSS: (np.array([baseline[1], -baseline[0], 0.0]), np.array([1.0, 0.0, 0.0])),
        UP: (np.array([0.0, 0.0, 1.0]), baseline),
    }[error.kind]
    length = float(np.linalg.norm(axis))
    return replace(src, centre=src.centre + error.value * (axis / length if length > _UPRIGHT else otherwise))


# Without and with refinement.
REFINED = (False, True)


@dataclass(frozen=True, slots=True)
class PairErrors:
    """Depth errors of a pair for c injected errors and m methods, without and with refinement."""

    # (c, 2, m, n) |depth - reference| / reference; NaN for pixels that the method rejects without an injected error
    relative: Singles
    epipole_inside: Bools  # (c,) whether an epipole is inside the ref or src image


def pair_errors(
    log: Flight,
    pair: FramePair,
    matched: PairInliers,
    sampled: MatchRays,
    reference_m: Floats,
    options: DepthOptions,
    cases: Sequence[InjectedError],
) -> PairErrors:
    """The depth errors of a pair, from its logged poses; the first of the `cases` is no error.

    All pixels that the method keeps without an injected error are compared, whatever their predicted sigma. Otherwise a
    mask would hide the errors. Depths behind a camera, invalid depths and depths beyond `max_range_m` count as
    `max_range_m`.
    """
    relative = np.empty((len(cases), len(REFINED), len(options.methods), len(reference_m)), np.float32)
    counted = np.tile(reference_m <= _largest_depth(sampled, options), (len(options.methods), 1))
    inside = np.empty(len(cases), np.bool_)
    for c, case in enumerate(cases):
        wrong = with_error(log, pair, case)
        inside[c] = epipole_inside(wrong, pair)
        for r, refine in enumerate(REFINED):
            found = refine_pair(wrong, matched) if refine else keep_logged_pose(wrong, matched)
            for m, method in enumerate(options.methods):
                depth, kept = estimate_pair_depths(method, sampled, found, log.cameras[pair.src], options)
                relative[c, r, m] = np.abs(depth - reference_m) / reference_m
                if c == r == 0:
                    counted[m] &= kept
    relative[:, :, ~counted] = np.nan
    return PairErrors(relative, inside)


def with_error(log: Flight, pair: FramePair, error: InjectedError) -> Flight:
    """The flight with an error in the logged pose of the pair's src frame."""
    ref, src = (log.logged_poses[name] for name in (pair.ref, pair.src))
    return replace(log, logged_poses={**log.logged_poses, pair.src: apply_error(ref, src, error)})


def estimate_pair_depths(
    method: str, rays: MatchRays, found: RefinedPair, src_camera: Camera, options: DepthOptions
) -> tuple[Floats, Bools]:
    """(n,) depths of matches, limited to the range, and (n,) whether they are kept."""
    error_rad = (found.after.median_px or 0.0) / src_camera.focal_px
    ref, src = found.placed.ref, found.placed.src
    jacobian = relative_jacobian(ref, src)
    pose = relative_pose_with_covariance(ref, src, jacobian @ found.covariance @ jacobian.T)
    # An injected error may move src onto ref, which leaves no epipolar planes.
    with np.errstate(divide="ignore", invalid="ignore", over="ignore"):
        by = options.estimate(method, rays, pose, error_rad)
    depth = np.where(by.reason == NO_DEPTH, np.inf, by.depths.depth_m)
    return np.minimum(depth, _largest_depth(rays, options)), by.kept


def _largest_depth(rays: MatchRays, options: DepthOptions) -> Floats:
    """(n,) the depth at which a ref ray reaches the largest range."""
    return options.max_range_m / np.linalg.norm(rays.ref, axis=1)


def epipole_inside(log: Flight, pair: FramePair) -> bool:
    """Whether an epipole is inside the image of either frame."""
    ref, src = (
        CameraPose(pose.rotation[None], pose.centre[None])
        for pose in (log.logged_poses[pair.ref], log.logged_poses[pair.src])
    )
    for one, other, camera in ((ref, src, log.cameras[pair.ref]), (src, ref, log.cameras[pair.src])):
        undistorted = (epipoles(one, other, camera)[0] - (camera.cx, camera.cy)) / (camera.fx, camera.fy)
        if camera.contains(camera.project(np.append(undistorted, 1.0))):
            return True
    return False


SCORED_REFERENCE, RUN_DEPTHS = "the reference of score", "the run's own depths"


@dataclass(frozen=True, slots=True)
class ReferenceTable:
    """Reference depths at the pixels of the matches."""

    kind: str
    place: Path
    name: str  # name of the table, for messages
    value: str  # name of the depth column
    where: pc.Expression

    @classmethod
    def of(cls, scores: Path, depths: Path, method: str, *, dense: bool = False) -> ReferenceTable:
        """The reference of score, unless it is at `dense` pixels, or else the run's own depths by a method."""
        own = pc.field("method") == method
        pixels = find_leading_pixels(scores)
        if pixels.exists() and not dense:
            return cls(SCORED_REFERENCE, pixels, "pixels", "reference_m", own)
        return cls(RUN_DEPTHS, depths, "depths", "depth_m", own & pc.field("kept"))

    def pairs(self) -> set[str]:
        """The pairs with a reference."""
        return distinct_values(self.place, self.name, "pair_id", self.where)

    def rows(self, pair_ids: Iterable[str]) -> pa.Table:
        """The rows of some pairs."""
        chosen = self.where & pc.field("pair_id").isin(pa.array(list(pair_ids), pa.string()))
        with table_errors(self.place, self.name):
            return open_dataset(self.place).to_table(columns=["pair_id", "u", "v", self.value], filter=chosen)

    def at(self, rows: pa.Table, pixels: Floats) -> Floats:
        """(n,) reference depths of a pair at pixels (n, 2) of ref; NaN for none."""
        known, wanted = (uv[:, 0] + 1j * uv[:, 1] for uv in (numpy_columns(rows, ("u", "v")), pixels))
        if not known.size:
            return np.full(len(wanted), np.nan)
        order = np.argsort(known, kind="stable")
        place = order[np.minimum(np.searchsorted(known, wanted, sorter=order), len(known) - 1)]
        return np.where(known[place] == wanted, np.asarray(numpy_column(rows, self.value), np.float64)[place], np.nan)


# Shorter steps, as a share of the median, are hovering and have no direction.
_HOVER = 0.25
# Larger than position noise between two close photos, smaller than the turns of a survey.
_TURN_RAD = np.radians(60.0)


def split_flight_lines(flight: Flight) -> list[list[FramePair]]:
    """The pairs of each straight part of the flight; all pairs if no part contains one."""
    names, time = list(flight.refined_poses), flight.time_s
    if all(np.isfinite(time[name]) for name in names):
        names.sort(key=lambda name: time[name])
    steps = np.diff([flight.refined_poses[name].centre for name in names], axis=0)
    length = np.linalg.norm(steps, axis=1)
    line, course, line_of = 0, np.zeros(3), dict.fromkeys(names[:1], 0)
    for name, step, moving in zip(names[1:], steps, length > _HOVER * np.median(length), strict=True):
        turn_rad = np.arctan2(np.linalg.norm(np.cross(course, step)), course @ step)
        if moving and np.any(course) and turn_rad > _TURN_RAD:
            line, course = line + 1, np.zeros(3)
        elif moving:
            course = course + step
        line_of[name] = line
    pairs = list(flight.pairs.values())
    lines = [[pair for pair in pairs if line_of[pair.ref] == line_of[pair.src] == k] for k in range(line + 1)]
    return [some for some in lines if some] or [pairs]


# Largest number of pixels per pair; enough for a mean over a few pairs.
_MOST_PIXELS = 1000


@dataclass(frozen=True, slots=True)
class SensitivityJob:
    """Settings for all pairs; sent to other processes."""

    matches: Path  # dataset `matches`
    reference: ReferenceTable
    flight: Flight  # only the logged sigmas and the refined cameras are used
    lenses: Mapping[str, SeenLens]  # by frame
    placed: Mapping[str, PairPoses]  # refined poses by pair_id
    options: DepthOptions
    cases: tuple[InjectedError, ...]

    def run_pairs(self, pairs: Sequence[FramePair]) -> list[PairErrors]:
        """The depth errors of some pairs."""
        names = [pair.pair_id for pair in pairs]
        inlier = pc.field("inlier") & pc.field("pair_id").isin(pa.array(names, pa.string()))
        with table_errors(self.matches, "matches"):
            matches = open_dataset(self.matches).to_table(filter=inlier)
        reference, found = self.reference.rows(names), []
        for pair in pairs:
            mine, rows = (
                table.filter(pc.equal(table.column("pair_id"), pair.pair_id)).combine_chunks()
                for table in (matches, reference)
            )
            matched = PairInliers.from_table(pair, mine, self.flight.cameras)
            rays = self.flight.match_rays(pair, matched.ref_px, matched.src_px, matched.covariance_px2, self.lenses)
            reference_m = self.reference.at(rows, matched.ref_px)
            known = np.flatnonzero(np.isfinite(reference_m))
            chosen = known[evenly_spaced_rows(len(known), _MOST_PIXELS)]
            log, sampled = self._log(pair), rays.take(chosen)
            found.append(pair_errors(log, pair, matched, sampled, reference_m[chosen], self.options, self.cases))
        return found

    def _log(self, pair: FramePair) -> Flight:
        """The two frames with refined poses and the sigmas of the log."""
        placed, logged = self.placed[pair.pair_id], self.flight.logged_poses
        poses = {
            name: replace(logged[name], rotation=at.rotation, centre=at.centre)
            for name, at in ((pair.ref, placed.ref), (pair.src, placed.src))
        }
        cameras = {name: self.flight.cameras[name] for name in poses}
        return Flight(dict.fromkeys(poses), cameras, poses, pairs={pair.pair_id: pair})


# Threshold for AbsRel if the run's own depths are the reference: their error is 0 and cannot double.
_OWN_THRESHOLD = 0.05

Row = dict[str, Any]


def curve_rows(
    take: str,
    pairs: Sequence[PairErrors],
    values: Mapping[str, Sequence[float]],
    cases: Sequence[InjectedError],
    methods: Sequence[str],
) -> Iterator[Row]:
    """Depth errors of one flight line; `cases` and `methods` are in the order of `pairs`."""
    case_of = {case: c for c, case in enumerate(cases)}
    relative = np.concatenate([pair.relative for pair in pairs], axis=-1)
    inside = np.stack([pair.epipole_inside for pair in pairs])
    injected = [(kind, value) for kind, some in values.items() for value in some]
    for (kind, value), (m, method), (r, refined) in product(injected, enumerate(methods), enumerate(REFINED)):
        c = case_of[InjectedError(kind, value) if value else NO_ERROR]
        errors = relative[c, r, m][np.isfinite(relative[c, r, m])].astype(np.float64)
        yield {
            "take": take,
            "kind": kind,
            "unit": UNITS[kind],
            "injected": value,
            "method": method,
            "refined": refined,
            "n": len(errors),
            "abs_rel": float(errors.mean()) if len(errors) else None,
            "marked": bool(inside[:, c].any()),
        }


def error_tolerance(rows: Sequence[Row], method: str, reference: str) -> dict[str, Any]:
    """The smallest error of each kind at which AbsRel doubles, or reaches 0.05 against the depths of the run."""
    own = [row for row in rows if row["method"] == method and row["n"]]
    kinds = list(dict.fromkeys(row["kind"] for row in own))
    curves = {(kind, refined): _mean_curve(own, kind, refined) for kind in kinds for refined in REFINED}
    zero = curves[kinds[0], False][0.0]
    threshold = 2.0 * zero if reference == SCORED_REFERENCE else _OWN_THRESHOLD
    return {
        "abs_rel": zero,
        "threshold": threshold,
        "by_kind": {
            kind: {
                "unit": UNITS[kind],
                "largest": max(curves[kind, False]),
                "injected": _threshold_crossing(curves[kind, False], threshold),
                "refined": _threshold_crossing(curves[kind, True], threshold),
            }
            for kind in kinds
        },
    }


def _mean_curve(rows: Sequence[Row], kind: str, refined: bool) -> dict[float, float]:
    """AbsRel of all flight lines together, by injected error."""
    sums: dict[float, tuple[float, int]] = {}
    for row in rows:
        if (row["kind"], row["refined"]) == (kind, refined):
            total, n = sums.get(row["injected"], (0.0, 0))
            sums[row["injected"]] = total + row["abs_rel"] * row["n"], n + row["n"]
    return {value: total / n for value, (total, n) in sums.items()}


def _threshold_crossing(curve: Mapping[float, float], threshold: float) -> float | None:
    """The smallest absolute error at which a curve reaches a threshold."""
    found = []
    for side in (1.0, -1.0):
        tried = sorted(value * side for value in curve if value * side >= 0.0)
        for near, far in pairwise(tried):
            low, high = curve[near * side], curve[far * side]
            if high >= threshold:
                found.append(near if low >= threshold else near + (far - near) * (threshold - low) / (high - low))
                break
    return min(found, default=None)


def summarize_tolerance(method: str, found: Mapping[str, Any]) -> str:
    """One line with the tolerances."""
    parts = []
    for kind, entry in found["by_kind"].items():
        injected, refined = (
            f"over {entry['largest']:g} {entry['unit']}" if entry[key] is None else f"{entry[key]:.2g} {entry['unit']}"
            for key in ("injected", "refined")
        )
        parts.append(f"{kind.replace('_', ' ')} {injected} (refined {refined})")
    return f"AbsRel of {method} rises from {found['abs_rel']:.4f} to {found['threshold']:.4f} at " + ", ".join(parts)

"""The released checks of logged poses with matches between neighbours. Runs use `pipeline.orientation`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline._released.orientation import MatchedRays, measure_pair
from pipeline.engine.errors import MissingInformationError
from pipeline.engine.stage import Context
from pipeline.flight import Flight
from pipeline.geometry._significance import BLUNDER_SIGMAS
from pipeline.geometry.arrays import Floats, Ints
from pipeline.geometry.cameras import Camera
from pipeline.geometry.epipolar import epipolar_arc_distance
from pipeline.geometry.robust_fit import best_rotation
from pipeline.geometry.rotations import (
    vector_from_rotation,
)
from pipeline.georeferencing.log_streams import Mount
from pipeline.images.image_files import ImageFile, image_files
from pipeline.orientation.graph_averaging import SCHEDULE, weigh_robustly
from pipeline.orientation.links import LinkedPhoto, fit_link
from pipeline.orientation.log_checks import _WRONG_RAD, LogVerdict, suggest_mount
from pipeline.orientation.rotation_averaging import LINK_SIGMA_RAD
from pipeline.orientation.scene_distance import combine_pairs
from pipeline.orientation.view_graph import ViewGraph

# Largest error of a correct rotation: a few degrees, from the attitude of a fixed wing.
_LARGEST_MISS_RAD = np.radians(8.0)
_FLOOR_RAD = np.radians(0.3)
# A rotation counts if the logged attitude has an error larger by this factor and this amount.
_LEAST_ERROR_RATIO, _LEAST_ERROR_GAIN_RAD = 4.0, np.radians(1.0)
# Cost of a rotated photo, so that photos only count as rotated with evidence.
_ROTATION_COST = 0.5


def compare_neighbours(
    context: Context, frames: pa.Table, cameras: pa.Table, root: str, mount: Mount
) -> tuple[pa.Table, dict[str, float | None] | None]:
    """Matches neighbouring photos; returns `frames` and the distance of the scene, None if unknown.

    Photos are marked as not usable if they were rotated after capture or cannot be decoded. Raises an error if all
    attitudes are wrong by the same rotation.
    """
    files = image_files(frames, root, context.output_path("images"), context.cache)
    flight = Flight.from_tables({"frames": frames, "cameras": cameras})
    # In order of time, so that neighbours show the same ground.
    order = pc.sort_indices(frames, sort_keys=[("time", "ascending")])
    names = [name for name in frames.column("frame_id").take(order).to_pylist() if name in files]
    graph = ViewGraph.of(context, replace(flight, images=files).subset(names))
    graph.link_in_sequence()
    found, pairs = {names[k]: problem for k, problem in graph.undecoded.items()}, list[MatchedRays | None]()
    for earlier, later in pairwise(graph.photos):
        link, poses = graph.links.get((later.index, earlier.index)), flight.logged_poses
        ends = poses[names[earlier.index]], poses[names[later.index]]
        pairs.append(MatchedRays(*link.rays(later.camera, earlier.camera)[::-1], *ends) if link else None)
    turns = estimate_quarter_turns([epipolar_errors_by_turn(pair) if pair else None for pair in pairs])
    upright = [pair for pair, (a, b) in zip(pairs, pairwise(turns), strict=True) if pair and not (a or b)]
    sources = dict(zip(*(frames.column(name).to_pylist() for name in ("frame_id", "time_source")), strict=True))
    of_log = {name: sources[name].startswith("log ") for name in names}
    check_attitudes([pair.sample() for pair in upright], mount, of_log=any(of_log.values()))
    for name, turn in zip(names, turns.tolist(), strict=False):
        if turn:
            fix = "correct ingest.mount" if of_log[name] else "rotate it back with a tool that keeps the tags"
            found[name] = (
                f"its pixels are rotated by {90 * turn} deg against its logged attitude, as neighbouring photos show: "
                f"use the original file, or {fix}"
            )
    ids, usable, problems = (frames.column(name).to_pylist() for name in ("frame_id", "usable", "problem"))
    changes = {
        "usable": [good and name not in found for name, good in zip(ids, usable, strict=True)],
        "problem": [found.get(name, other) for name, other in zip(ids, problems, strict=True)],
    }
    for name, values in changes.items():
        field = frames.schema.field(name)
        frames = frames.set_column(frames.schema.get_field_index(name), field, pa.array(values, field.type))
    return frames, combine_pairs([*filter(None, map(measure_pair, upright))])


# --- photos that were rotated after capture


def estimate_quarter_turns(misses: Sequence[Floats | None]) -> Ints:
    """Quarter turns clockwise of each photo in a row, (len(misses) + 1,); 0 if the logged attitudes fit.

    `misses` has, for each photo and the next, (4, 4) ray errors, rad, for the turns of both; None if unknown.
    """
    # Finds the cheapest row of turns by dynamic programming, so that connected photos are judged together.
    prior = np.array([0.0, _ROTATION_COST, _ROTATION_COST, _ROTATION_COST])
    total, came_from = prior, []
    for miss in misses:
        cost = np.zeros((4, 4)) if miss is None else np.log((miss + _FLOOR_RAD) / (miss.min() + _FLOOR_RAD))
        through = total[:, None] + cost
        came_from.append(np.argmin(through, axis=0))
        total = through.min(axis=0) + prior
    turns = [int(np.argmin(total))]
    for best in came_from[::-1]:
        turns.append(int(best[turns[-1]]))
    turns.reverse()
    # The relative turn of matching neighbours is certain. One pair with depth then decides for the whole group.
    row = np.cumsum([0, *(miss is None for miss in misses)])
    contradicted = {
        row[k]
        for k, miss in enumerate(misses)
        if miss is not None and miss[0, 0] > _LEAST_ERROR_RATIO * miss[turns[k], turns[k + 1]] + _LEAST_ERROR_GAIN_RAD
    }
    return np.where([of in contradicted for of in row], turns, 0)


def epipolar_errors_by_turn(pair: MatchedRays) -> Floats | None:
    """Median error, rad, for each clockwise quarter turn of ref and src, (4, 4); None if no turn fits."""
    ones, others = (
        [np.stack(turned, axis=1) @ pose.rotation.T for turned in ((x, y, z), (y, -x, z), (-x, -y, z), (-y, x, z))]
        for (x, y, z), pose in ((pair.in_ref.T, pair.ref), (pair.in_src.T, pair.src))
    )
    out = np.array([[np.median(epipolar_arc_distance(one, other, pair.towards)) for other in others] for one in ones])
    return out if out.min() < _LARGEST_MISS_RAD else None


# --- attitudes that are all off by the same rotation, as with a wrong mount

_FEWEST_OFFSET_PAIRS = 4
# Turns rays into the pixels that a link needs.
_ANY_CAMERA = Camera("pinhole", 640, 480, 500.0, 500.0, 319.5, 239.5)


@dataclass(frozen=True, slots=True)
class AttitudeOffset:
    """The rotation between the logged and the true attitudes of all photos."""

    # (3, 3) logged_from_true, both camera axes: the logged attitude (enu_from_cam) times this is the true one
    rotation: Floats
    certain: bool  # whether the logged attitudes are wrong, and not only noisy
    complete: bool  # whether the photos show all three angles; in straight flight, the one about the path is weak

    @property
    def angle_deg(self) -> float:
        """The angle of the rotation."""
        return float(np.degrees(np.linalg.norm(vector_from_rotation(self.rotation))))


def check_attitudes(pairs: Sequence[MatchedRays], mount: Mount, *, of_log: bool) -> None:
    """Raises an error if all attitudes, `of_log` or of the photos' tags, are off by the same large rotation."""
    offset = estimate_attitude_offset(pairs)
    if offset is None or not offset.certain:
        return
    hint = "the attitudes in the photos are not those of the camera: add the flight log with --set ingest.logs=FILE"
    if of_log and mount.body_from_sensor is None:
        hint = "is this the log of these photos? If so, set the angles of the camera on the drone in ingest.mount"
    elif of_log and offset.complete:
        verdict = LogVerdict(yaw=True, tilt=True, position=False, logged_from_true=offset.rotation, off_m=0.0)
        hint = f"these camera angles fit to a few degrees: {suggest_mount([verdict], mount)}"
    elif of_log:
        hint = "correct the angles in ingest.mount (pitch_deg: 0 forward, -90 down; yaw_deg: 0 forward, 90 right)"
    raise MissingInformationError(
        "E-ATTITUDE-02", "the attitudes do not fit the photos", where="ingest.mount" if of_log else "ingest.photos",
        found=f"all attitudes are off by about {offset.angle_deg:.0f} deg, as matches between neighbouring photos show",
        expected=f"less than {np.degrees(_WRONG_RAD):.0f} deg", hint=hint,
    )  # fmt: skip


def estimate_attitude_offset(pairs: Sequence[MatchedRays]) -> AttitudeOffset | None:
    """The rotation of all cameras that turns the baselines of the photos onto the logged ones; None with few pairs."""
    both = [(seen, -pair.towards @ pair.ref.rotation) for pair in pairs if (seen := _see_baseline(pair)) is not None]
    if len(both) < _FEWEST_OFFSET_PAIRS:
        return None
    seen, logged = np.array(both).swapaxes(0, 1)
    # In straight flight, the least rotation is taken.
    weights = np.ones((len(seen), 1))
    prior = LINK_SIGMA_RAD * np.eye(3)
    for is_convex in SCHEDULE:
        rotation = best_rotation(np.vstack([weights * seen, prior]), np.vstack([logged, prior]))
        misses = np.linalg.norm(seen @ rotation.T - logged, axis=1)
        weights = weigh_robustly(misses / LINK_SIGMA_RAD, is_convex=is_convex)[:, None]
    sigma_rad = max(float(np.median(misses)), LINK_SIGMA_RAD)
    turn = vector_from_rotation(rotation)
    information = (len(seen) * np.eye(3) - seen.T @ seen) / sigma_rad**2
    is_large = np.linalg.norm(turn) > max(_WRONG_RAD, BLUNDER_SIGMAS * sigma_rad)
    return AttitudeOffset(
        rotation,
        certain=bool(is_large and turn @ information @ turn > BLUNDER_SIGMAS**2),
        complete=bool(np.linalg.eigvalsh(information)[0] > _WRONG_RAD**-2),
    )


def _see_baseline(pair: MatchedRays) -> Floats | None:
    """(3,) the direction from ref to src on the true axes of ref, by their relative orientation."""
    ref, src = (LinkedPhoto(0, ImageFile("", ""), _ANY_CAMERA, pose) for pose in (pair.ref, pair.src))
    link = fit_link(ref, src, _ANY_CAMERA.project(pair.in_ref), _ANY_CAMERA.project(pair.in_src))
    return link.direction if link else None

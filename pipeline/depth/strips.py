"""Whether the photos of a map lie in one strip, or in several that hold one another."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
from scipy.spatial import KDTree

from epitransfer.pipeline.core.files.tables import open_parquet, parquet_files, row_runs
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.depth.estimation import label_parts
from epitransfer.pipeline.refine.control.gcp_solver import meet_lines

# Photos overlap if the middles of their views are nearer than this share of the long side of a view.
_OVERLAP_REACH = 0.7
# The same as a share of the distance. The rim of a wider lens is too oblique to tie strips together.
_LONGEST_REACH = 0.9
# Cameras nearer to one another than this share of the distance add no view of their own: a hover, or a second pass.
_LEAST_BASELINE = 0.05
# A camera lies beside a strip if it is this far from its direction. The bends of one strip stay below it.
_BESIDE_RAD = np.radians(45.0)


def measure_distances(depths: Path, method: str, run: Map = map) -> dict[str, float]:
    """The median kept depth of each ref frame, m; reads one file at a time."""
    return dict(chain.from_iterable(run(partial(_measure_distances_in_file, method), parquet_files(depths))))


def _measure_distances_in_file(method: str, file: Path) -> list[tuple[str, float]]:
    table = open_parquet(file).read(["frame_id", "method", "kept", "depth_m"], use_threads=False)
    kept = table.filter(pc.and_(table.column("kept"), pc.equal(table.column("method"), method)))
    depth_m = kept.column("depth_m").to_numpy()
    return [(frame, float(np.median(depth_m[rows]))) for frame, rows in row_runs(kept, "frame_id")]


def measure_beside_share(
    flight: Flight,
    kept_by_pair: Mapping[tuple[str, str], int],
    distances_m: Mapping[str, float],
    joints: Sequence[Sequence[str]] = (),
) -> float:
    """The share of the mapped photos that overlap with a photo of another strip in the same part of the map.

    It uses only where the cameras are and look, not their order, so it also holds for orbits and façades.
    """
    part_of = label_parts(kept_by_pair, joints)
    if not part_of:
        return 0.0
    usual_m = float(np.median([*distances_m.values()]))
    distance = np.array([distances_m.get(name, usual_m) for name in part_of])
    poses, cameras = [flight.refined_poses[name] for name in part_of], [flight.cameras[name] for name in part_of]
    centres, part = np.array([pose.centre for pose in poses]), np.array([*part_of.values()])
    axes = np.array([pose.rotation[:, 2] for pose in poses])
    middles = centres + distance[:, None] * axes
    # The median depth of an orbit is often that of the background. Its photos overlap at what they circle.
    # Parallel axes meet nowhere.
    target = np.full(3, np.nan) if np.allclose(axes, axes[0]) else meet_lines(axes, centres)
    for i, (pose, camera) in enumerate(zip(poses, cameras, strict=True)):
        seen = (target - pose.centre) @ pose.rotation
        if 0.0 < seen[2] < distance[i] and camera.contains(camera.project(seen[None]))[0]:
            middles[i] = centres[i] + seen[2] * axes[i]
    widths = np.array([max(camera.width, camera.height) / camera.focal_px for camera in cameras])
    reach, tree = distance * np.minimum(_OVERLAP_REACH * widths, _LONGEST_REACH), KDTree(middles)
    beside = 0
    for i, middle in enumerate(middles):
        near = np.array(tree.query_ball_point(middle, reach[i], return_sorted=True))
        beside += _leave_line(centres[near[part[near] == part[i]]] - centres[i], _LEAST_BASELINE * distance[i])
    return beside / len(part_of)


def _leave_line(baselines_m: Floats, least_m: float) -> bool:
    """Whether one of the baselines (n, 3) from a camera leaves the line that most of them follow."""
    length = np.linalg.norm(baselines_m, axis=1)
    directions = baselines_m[length > least_m] / length[length > least_m, None]
    if len(directions) < 2:
        return False
    # A baseline itself: the mean direction of two crossing strips lies between them.
    along = directions[np.argmax(np.sum(directions @ (directions.T @ directions) * directions, axis=1))]
    return bool(np.abs(directions @ along).min() < np.cos(_BESIDE_RAD))

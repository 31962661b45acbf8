"""Converts kept depths to observations of points in the output CRS, and groups them by tile."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.files.tables import read_table, row_runs
from epitransfer.pipeline.core.flight import Flight, FramePair, numpy_column, numpy_columns, select
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.crs import MetricTransform
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import PairPoses, PoseCovariances
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.core.points.tiling import rows_by_tile
from epitransfer.pipeline.depth.checks import fit_surface
from epitransfer.pipeline.depth.own_side import measure_off_side
from epitransfer.pipeline.fuse.depth_observations import DepthObservations, world_points
from epitransfer.pipeline.fuse.point_tracks import assign_features
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.images.reading import read_colour

# Observations near a tile belong to it too, so that it contains whole tracks. The distance is three sigmas,
# within these limits, m.
_NEAREST_M, _FARTHEST_M = 1.0, 10.0
_COLUMNS = (
    "u", "v", "src_u", "src_v", "normal_x", "normal_y", "normal_z", "depth_m", "sigma_pixel_m", "sigma_own_m",
    "parallax_deg", "n_objections",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class FusionInputs:
    """Everything that fusion needs besides depths."""

    flight: Flight  # The order of frames in `pose_covariances` defines their indices
    lenses: Mapping[str, SeenLens]  # By frame
    placed: Mapping[str, PairPoses]  # Final poses by pair
    transform: MetricTransform  # From ENU to the output CRS
    method: str  # The method whose points are published
    cache: Path | None = None  # Of the run, with small copies of the photos for the colours
    features: Mapping[str, Path] = field(default_factory=dict)  # By frame, the file of `features` that has it
    label: FlightLabel | None = None
    further_depths: Path | None = None  # Their folder, with a part for each part of `depths`
    places: Mapping[str, int] = field(default_factory=dict)  # From `label_places`; else each frame has its own
    scale_sigma: float = 0.0  # Of all depths together, as a share

    def subset(self, frames: Iterable[str], pairs: Iterable[FramePair] = ()) -> FusionInputs:
        """The inputs for some frames and pairs."""
        names, of_pairs = list(frames), list(pairs)
        return replace(
            self,
            flight=self.flight.subset(names, of_pairs),
            lenses=select(self.lenses, names),
            placed=select(self.placed, (pair.pair_id for pair in of_pairs)),
            features=select(self.features, (pair.ref for pair in of_pairs)),
        )


def pair_number(errors: PoseCovariances, pair: FramePair) -> int:
    """The number of a pair, which is the same in each part of the flight, and with ref and src swapped."""
    earlier, later = sorted((errors.index[pair.ref], errors.index[pair.src]))
    return later * len(errors.index) + earlier


def make_observations(
    scene: FusionInputs, depths: pa.Table, further: pa.Table | None = None
) -> list[DepthObservations]:
    """Converts the kept depths of the published method to points in the output CRS, one record per pair.

    `further` are the rows of `further_depths` for the same ref frames.
    """
    by_ref: dict[str, dict[FramePair, Floats]] = defaultdict(dict)
    kept, values = _read_kept(depths, scene.method, "pair_id")
    for pair_id, rows in row_runs(kept, "pair_id"):
        pair = scene.flight.pairs[pair_id]
        by_ref[pair.ref][pair] = values[:, rows]
    if further is not None:
        kept, values = _read_kept(further, scene.method, "frame_id", "src_frame_id")
        for ref, of_ref in row_runs(kept, "frame_id"):
            for src, rows in row_runs(kept[of_ref], "src_frame_id"):
                by_ref[ref][FramePair("", ref, src)] = values[:, of_ref][:, rows]
    features = {
        frame: table[rows]
        for table in (read_table(file, "features") for file in set(scene.features.values()))
        for frame, rows in row_runs(table, "frame_id")
    }
    return [one for ref, pairs in by_ref.items() for one in _of_frame(scene, pairs, features.get(ref))]


def _read_kept(depths: pa.Table, method: str, *keys: str) -> tuple[pa.Table, Floats]:
    """The kept rows of one method, and their `_COLUMNS` (12, n)."""
    used = pc.and_(depths.column("kept"), pc.equal(depths.column("method"), method))
    # Earlier versions did not tell a depth's own error from that of the flight.
    own_m = pc.coalesce(depths.column("sigma_own_m"), depths.column("sigma_depth_m"))
    depths = depths.drop_columns("sigma_own_m").append_column("sigma_own_m", own_m)
    kept = depths.select([*keys, *_COLUMNS]).filter(used)
    return kept, np.array([numpy_column(kept, name) for name in _COLUMNS], np.float64)


def _find_poses(scene: FusionInputs, pair: FramePair) -> PairPoses:
    """A further photo has no row in `relative_poses`; it was adjusted with the flight."""
    poses = scene.flight.refined_poses
    return scene.placed.get(pair.pair_id) or PairPoses.from_camera_poses(poses[pair.ref], poses[pair.src])


def _of_frame(
    scene: FusionInputs, pairs: Mapping[FramePair, Floats], features: pa.Table | None
) -> Iterator[DepthObservations]:
    """The observations of the pairs of one ref frame, from their `_COLUMNS` (12, n) and its rows of `features`."""
    first, errors = next(iter(pairs)), scene.flight.pose_covariances
    # The Jacobian hardly changes over one frame's view, so use the one at its camera.
    to_crs = scene.transform.jacobian(_find_poses(scene, first).ref.centre)
    points = []
    for pair, values in pairs.items():
        ref_px, src_px, normal = values[:2].T, values[2:4].T, values[4:7].T
        lenses, placed = (scene.lenses[pair.ref], scene.lenses[pair.src]), _find_poses(scene, pair)
        points.append(world_points(ref_px, src_px, values[7], normal, values[8], lenses, placed, to_crs))
    every, end = np.hstack([*pairs.values()]), 0
    xyz = scene.transform.crs_from_enu(np.concatenate([some.p_in_enu_m for some in points]))
    ref_px = every[:2].T.copy()
    src_px = every[2:4].T.copy()
    depth_m, _, sigma_m, parallax_deg, n_objections = every[7:].copy()
    rgb, surface = _colours(scene, first.ref, ref_px), fit_surface(ref_px, depth_m, every[8])
    off_side = measure_off_side(ref_px, depth_m, every[8], surface.distance)
    track = np.full(len(ref_px), -1)
    if features is not None:
        feature, _ = nearest_pixels(numpy_columns(features, ("u", "v")), ref_px, 0.0)
        track = np.append(numpy_column(features, "track"), -1)[feature]
    for pair, some in zip(pairs, points, strict=True):
        n = len(some.sight)
        rows, end = slice(end, end + n), end + n
        frames = errors.index[pair.ref], errors.index[pair.src]
        jacobian = some.jacobian.astype(np.float32)
        yield DepthObservations(
            xyz[rows],
            jacobian,
            some.independent,
            np.full(n, pair_number(errors, pair)),
            np.tile(frames, (n, 1)),
            ref_px[rows],
            src_px[rows],
            sigma_m[rows],
            depth_m[rows],
            some.sight,
            depth_m[rows] / scene.flight.cameras[pair.ref].focal_px,
            parallax_deg[rows],
            rgb[rows],
            surface.distance[rows],
            surface.patch_sigma[rows],
            track[rows],
            errors.datum.height_variances(some.p_in_enu_m, jacobian[:, 2], *frames) if errors.datum else np.zeros(0),
            off_side[rows],
            np.nan_to_num(n_objections[rows]).astype(np.int8),
        )


def read_picture(scene: FusionInputs, frame: str) -> Bytes:
    """A frame in red, green and blue; its small copy if there is a cache."""
    image = scene.flight.images[frame]
    return read_colour(image) if scene.cache is None else read_preview(image, scene.cache)


def _colours(scene: FusionInputs, frame: str, pixels: Floats) -> Bytes:
    """(n, 3) red, green and blue at pixels (n, 2) of a frame."""
    camera = scene.flight.cameras[frame]
    picture = read_picture(scene, frame)
    sides = zip(pixels.T, (camera.width, camera.height), picture.shape[1::-1], strict=True)
    column, row = (np.clip(((at + 0.5) * (size / whole)).astype(np.int64), 0, size - 1) for at, whole, size in sides)
    return picture[row, column]


def write_by_tile(parts: Sequence[DepthObservations], folder: Path, name: str, tile_m: int) -> dict[str, Ints]:
    """Writes observations to FOLDER/TILE/NAME for each tile that they may belong to; returns the frames by tile."""
    frames: dict[str, Ints] = {}
    if not parts:
        return frames
    observed = DepthObservations.concatenate(parts)
    for tile, rows in rows_by_tile(*_boxes(observed), tile_m):
        place = folder / tile / name
        place.parent.mkdir(parents=True, exist_ok=True)
        temporary = place.with_suffix(".tmp")
        observed.take(rows).save(temporary)
        temporary.replace(place)
        frames[tile] = np.flatnonzero(np.bincount(observed.frames.take(rows, 0).ravel()))
    return frames


def split_into_strips(files: Sequence[Path], most: int) -> Iterator[tuple[float, float, DepthObservations]]:
    """West, east and the observations of strips with about `most` of them, from the files of a tile.

    As with tiles, those near a strip belong to it too.
    """
    x = np.concatenate([np.load(file)[:, 0].copy() for file in files])
    if len(x) <= most:
        yield -np.inf, np.inf, DepthObservations.load_all(files)
        return
    limits = np.quantile(x, np.linspace(0.0, 1.0, math.ceil(len(x) / most) + 1)[1:-1])
    boxes = [_boxes(DepthObservations.load(file)) for file in files]
    for west, east in pairwise([-np.inf, *limits.tolist(), np.inf]):
        rows = [np.flatnonzero((high[:, 0] >= west) & (low[:, 0] <= east)) for low, high in boxes]
        yield west, east, DepthObservations.load_all(files, rows)


def _boxes(observed: DepthObservations) -> tuple[Floats, Floats]:
    """Corners of boxes that contain each observation and all others of its feature, which must stay together."""
    margin, feature = np.clip(3.0 * observed.sigma_m, _NEAREST_M, _FARTHEST_M), assign_features(observed)
    low, high = (np.full((2, feature.max() + 1), start) for start in (np.inf, -np.inf))
    for axis in range(2):
        np.minimum.at(low[axis], feature, observed.xyz[:, axis] - margin)
        np.maximum.at(high[axis], feature, observed.xyz[:, axis] + margin)
    return low.take(feature, 1).T, high.take(feature, 1).T

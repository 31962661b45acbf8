"""What is known of real photos beside their logs: exact poses, measured depths, ground points; errors against it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pycolmap
from pyproj import CRS, Transformer
from scipy.optimize import least_squares

from benchmarks.flights.real_runs import model_poses
from benchmarks.support.colmap_side import colmap_observations
from pipeline.engine.tables import read_table
from pipeline.flight import Flight, camera_poses_from_table, numpy_column, numpy_columns
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import AnyArray, Bools, Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose, RelativePose
from pipeline.geometry.rotations import vector_from_rotation
from pipeline.simulation.flight_truth import facts, sampled

# How many times larger the photos were that the ground points were clicked in.
CLICKED_AT = 5.0


@dataclass(frozen=True, slots=True)
class Depths:
    """The depths of a run by the published method, all its matches in the table's order."""

    pair_id: AnyArray  # (n,) names
    frame_id: AnyArray  # (n,) names of ref
    ref_px: Floats  # (n, 2)
    src_px: Floats  # (n, 2)
    depth: Floats  # (n,) m
    sigma: Floats  # (n,) m
    kept: Bools  # (n,)

    @classmethod
    def of(cls, run: Path) -> Depths:
        """What the stage `depth` wrote."""
        table = ds.dataset(run / "depths", format="parquet").to_table()
        table = table.filter(pc.equal(table.column("method"), "epitransfer"))
        return cls(
            numpy_column(table, "pair_id"),
            numpy_column(table, "frame_id"),
            numpy_columns(table, ("u", "v")),
            numpy_columns(table, ("src_u", "src_v")),
            np.asarray(numpy_column(table, "depth_m"), np.float64),
            np.asarray(numpy_column(table, "sigma_depth_m"), np.float64),
            np.asarray(numpy_column(table, "kept"), bool),
        )


def cameras(run: Path) -> Mapping[str, Camera]:
    """By frame, as refined."""
    names = ("frames", "refined_cameras")
    return Flight.from_tables({name: read_table(run / f"{name}.parquet", name) for name in names}).cameras


def placed(run: Path) -> dict[str, CameraPose]:
    """Every frame as refined."""
    return camera_poses_from_table(read_table(run / "poses.parquet", "poses"))


def measured_depths(folder: Path, frame_id: AnyArray, ref_px: Floats) -> Floats:
    """(n,) m from depth maps of 16 bit millimetres, 0 where none was measured; NaN there and at outlines."""
    out = np.full(len(ref_px), np.nan)
    for name in np.unique(frame_id):
        rows = np.flatnonzero(frame_id == name)
        stored = cv2.imread(str(folder / f"{name}.png"), cv2.IMREAD_UNCHANGED)
        if stored is not None:
            out[rows] = sampled(np.where(stored > 0, stored / 1000.0, np.nan), ref_px[rows])
    return out


def pose_errors(found: Sequence[RelativePose], exact: Sequence[RelativePose]) -> Floats:
    """(p, 3) of relative poses: turn (deg), direction of the baseline (deg), its length (share)."""
    return np.array([_pose_error(one, true) for one, true in zip(found, exact, strict=True)]).reshape(-1, 3)


def _pose_error(found: RelativePose, true: RelativePose) -> tuple[float, float, float]:
    turn = float(np.linalg.norm(vector_from_rotation(found.rotation @ true.rotation.T)))
    length, true_length = float(np.linalg.norm(found.centre)), float(np.linalg.norm(true.centre))
    across = float(np.linalg.norm(np.cross(found.centre, true.centre)))
    direction = float(np.arctan2(across, float(found.centre @ true.centre)))
    return float(np.degrees(turn)), float(np.degrees(direction)), abs(length / true_length - 1.0)


def unexplained(relative: Floats, sigma: Floats, share: float = 0.68) -> float:
    """The relative error of the truth that, added in quadrature to the sigmas (n,), makes them cover that share."""
    low, high = 0.0, 1.0
    for _ in range(30):
        middle = 0.5 * (low + high)
        covered = float(np.mean(np.abs(relative) <= np.hypot(sigma, middle)))
        low, high = (middle, high) if covered < share else (low, middle)
    return high


def squares(found: Sequence[RelativePose], exact: Sequence[RelativePose]) -> Floats:
    """(p,) of the errors of relative poses in units of their covariances; 6 is to be expected."""
    out = []
    for one, true in zip(found, exact, strict=True):
        turn = vector_from_rotation(one.rotation.T @ true.rotation)
        error = np.concatenate([turn, one.centre - true.centre])
        out.append(float(error @ np.linalg.solve(one.covariance, error)))
    return np.array(out)


@dataclass(frozen=True, slots=True)
class GroundPoints:
    """Ground points clicked in photos."""

    point: AnyArray  # (m,) number of the point of each click
    frame_id: AnyArray  # (m,) names
    pixels: Floats  # (m, 2) of the photos at hand
    enu: Floats  # (k, 3) m, of the list; off by one shift in all, for the heights are not tied to the photos'

    @classmethod
    def of(cls, file: Path, run: Path) -> GroundPoints:
        """From a list in ODM's form: a CRS, then x y z u v photo."""
        head, *lines = file.read_text(encoding="utf-8").splitlines()
        rows = [line.split() for line in lines if line.strip()]
        numbers = np.array([row[:5] for row in rows], np.float64)
        places, point = np.unique(numbers[:, :3], axis=0, return_inverse=True)
        to_degrees = Transformer.from_crs(CRS.from_user_input(head), "EPSG:4326", always_xy=True)
        longitude, latitude = to_degrees.transform(places[:, 0], places[:, 1])
        origin = EnuFrame(**facts(run, "ingest")["origin"])
        enu = origin.enu_from_geodetic(latitude, longitude, places[:, 2])
        # The list's pixels count from the corner of the first, 0.5 before its centre.
        pixels = numbers[:, 3:5] / CLICKED_AT - 0.5
        return cls(point.reshape(-1), np.array([Path(row[5]).stem for row in rows], object), pixels, enu)

    def off(self, poses: Mapping[str, CameraPose], lenses: Mapping[str, Camera], enu: Floats) -> Floats:
        """(m, 2) px by which points (k, 3) miss their clicks."""
        out = np.empty((len(self.point), 2))
        for i, (point, name) in enumerate(zip(self.point, self.frame_id, strict=True)):
            pose = poses[name]
            out[i] = lenses[name].project(((enu[point] - pose.centre) @ pose.rotation)[None])[0] - self.pixels[i]
        return out

    def figures(
        self, poses: Mapping[str, CameraPose], lenses: Mapping[str, Camera]
    ) -> tuple[float, float, float, Floats]:
        """How well poses fit the clicks.

        Returns root mean square (px) with the list shifted as a whole; of each point's clicks about their mean in that,
        so that the list's own errors leave no trace; with every point where the clicks themselves put it; and the shift
        (3,) m.
        """
        whole = least_squares(lambda t: self.off(poses, lenses, self.enu + t).ravel(), [0.0, 0.0, -60.0])
        off = whole.fun.reshape(-1, 2)
        about = off - np.stack([off[self.point == i].mean(axis=0) for i in range(len(self.enu))])[self.point]
        start = self.enu + whole.x
        free = least_squares(lambda x: self.off(poses, lenses, x.reshape(-1, 3)).ravel(), start.ravel())
        return _rms(off), _rms(about), _rms(free.fun.reshape(-1, 2)), whole.x


def _rms(off: Floats) -> float:
    return float(np.sqrt(np.mean(np.sum(off**2, axis=1))))


def agreement(found: Depths, rows: Bools) -> tuple[int, float, float]:
    """How depths of one ref pixel by different pairs agree.

    Returns pixels seen by several pairs, the median of their depths' spread (standard deviation over mean), and the
    median of the spread in units of what the sigmas promise to the depths one by one.
    """
    frame = pa.array(found.frame_id[rows]).dictionary_encode().indices.to_numpy()
    keys = np.column_stack([frame, found.ref_px[rows]])
    _, pixel = np.unique(keys, axis=0, return_inverse=True)
    pixel = pixel.reshape(-1)
    depth, sigma = found.depth[rows], found.sigma[rows]
    n = np.bincount(pixel)
    mean = np.bincount(pixel, depth) / n
    variance = np.bincount(pixel, (depth - mean[pixel]) ** 2) / np.maximum(n - 1, 1)
    promised = np.bincount(pixel, sigma**2) / n
    several = n > 1
    if not np.any(several):
        return 0, float("nan"), float("nan")
    spread = np.sqrt(variance[several])
    return (
        int(several.sum()),
        float(np.median(spread / mean[several])),
        float(np.median(spread / np.sqrt(promised[several]))),
    )


_MODEL_LINE = "COLMAP"
# The drone turned by 180 deg between these photos.
_TURN = "DJI_0140~DJI_0130"


def sheffield(folder: Path, runs: Mapping[str, Path], model: pycolmap.Reconstruction | None) -> Iterator[str]:
    """How far the clicks of the ground points are missed."""
    run = runs["none"]
    points = GroundPoints.of(folder / "gcp_file.txt", run)
    poses = {mode: placed(of_mode) for mode, of_mode in runs.items()}
    if model is not None:
        poses[_MODEL_LINE] = model_poses(model, run)
    clicks = f"{len(points.enu)} ground points, {len(points.point)} clicks in {len(set(points.frame_id))} photos"
    yield f"{clicks}; px of the photos at hand, root mean square, and m per px on the ground about 0.14"
    yield f"{'':12}{'one shift':>10}{'about mean':>12}{'free':>8}   shift east, north, up (m)"
    for mode, some in poses.items():
        if not set(points.frame_id) <= set(some):
            yield f"  {mode:10}lacks a photo of these"
            continue
        one, about, free, shift = points.figures(some, cameras(runs.get(mode, run)))
        yield f"  {mode:10}{one:10.2f}{about:12.2f}{free:8.2f}   " + " ".join(f"{value:+.2f}" for value in shift)
    yield (
        "One shift: the list moved as a whole; its points are read off a map, a metre or so each. About mean: every\n"
        "point's clicks about their own mean, so that the list's errors drop out and the spread between photos is\n"
        "left. Free: every point where its clicks put it; the clicks' own error is in it. One of the photos is of\n"
        "another strip, 22 m beside.\n"
        "Wide: flight, with pairs to 45 m and an overlap of 0.3. COLMAP matches all pairs; its\n"
        "camera is ours as given."
    )


def mirafiori(folder: Path, runs: Mapping[str, Path], model: pycolmap.Reconstruction | None) -> Iterator[str]:
    """How the depths of one pixel by several pairs agree, and how high the camera flew by every pair's depths."""
    del folder
    found = {mode: Depths.of(run) for mode, run in runs.items()}
    # The wide pairs are others, so that their rows are; the modes' are the same.
    shared_by = [depths.kept for depths in found.values() if len(depths.kept) == len(found["none"].kept)]
    everywhere: Bools = np.logical_and.reduce(shared_by)
    yield f"{'':12}{'pixels':>8}{'spread':>9}{'in sigmas':>11}{'height m':>10}{'of pairs':>10}{'turn: height m':>16}"
    for mode, depths in found.items():
        turning: Bools = depths.pair_id == _TURN
        rows = everywhere if len(depths.kept) == len(everywhere) else depths.kept
        several, spread, sigmas = agreement(depths, rows & ~turning)
        medians = _medians(depths, depths.kept & ~turning)
        after = _medians(depths, depths.kept & turning)
        said = f"{np.median(after):16.1f}" if after.size else f"{'-':>16}"
        yield (
            f"  {mode:10}{several:8,}{spread:9.3%}{sigmas:11.2f}{np.median(medians):10.2f}{np.std(medians):10.2f}{said}"
        )
    if model is not None:
        observed, _ = colmap_observations(model, runs["none"])
        yield f"  {_MODEL_LINE:10}{'':28}{np.median(observed.depth_m):10.2f}"
    yield (
        "Wide: flight, with pairs to 30 m, on its own kept pixels.\n"
        "Straight down over flat ground: the median depth of a pair is the height flown at, 44.5 m above take-off by\n"
        "the log. Of pairs: its standard deviation over them. Steps of 3 m at 48 m: the length of a baseline is known\n"
        "to the positions' sigma alone, so pairs refined by themselves disagree where a flight's do not."
    )


def _medians(depths: Depths, rows: Bools) -> Floats:
    names = np.unique(depths.pair_id[rows].astype(str))
    return np.array([np.median(depths.depth[rows & (depths.pair_id == name)]) for name in names])


def brighton(folder: Path, runs: Mapping[str, Path], model: pycolmap.Reconstruction | None) -> Iterator[str]:
    """The scores against the model that others made of the same flight's photos."""
    del folder, model
    yield f"{'':12}{'scored':>8}{'AbsRel':>9}{'d / g':>9}{'AbsRel without':>16}{'sigma':>8}"
    for mode, run in runs.items():
        table = read_table(run / "scores" / "pixels.parquet", "pixels")
        ratio = np.asarray(numpy_column(table, "depth_m"), np.float64) / numpy_column(table, "reference_m")
        relative = numpy_column(table, "sigma_depth_m") / numpy_column(table, "depth_m")
        middle = float(np.median(ratio))
        cells = f"{np.mean(np.abs(ratio - 1.0)):9.2%}{middle:9.4f}{np.mean(np.abs(ratio / middle - 1.0)):16.3%}"
        yield f"  {mode:10}{len(ratio):8,}{cells}{np.median(relative):8.2%}"
    yield (
        "One usable pair: the length of its baseline is the log's, and scales all depths alike. d / g is the median\n"
        "ratio of depth to model; without: that ratio divided out. Sigma: the median predicted one over depth. The\n"
        "model is of the same flight's photos, and so no independent truth of its own height below the cameras.\n"
    )

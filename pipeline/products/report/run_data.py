"""Reads the tables and records of a run for the report."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import shapely

from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.facts import PlacedBy, RunFacts, UnmappedPhoto
from epitransfer.pipeline.core.files.layout import DENSE_POINTS, find_cache
from epitransfer.pipeline.core.files.tables import count_rows, open_dataset, parquet_files, read_table, table_errors
from epitransfer.pipeline.core.flight import Flight, ImageFile, numpy_column, numpy_columns, selected_pairs
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, map_geoid, with_map_datum
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.tiling import USUAL_TILE_M, choose_tile_size
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.products.rasters.ortho.views import mapped_frames, sample_points
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report.overlays import Overlay
from epitransfer.pipeline.quality.accept_limits import AcceptConfig
from epitransfer.pipeline.quality.acceptance import Acceptance
from epitransfer.pipeline.quality.checkpoints import find_far_checkpoints, label_far_checkpoints
from epitransfer.pipeline.quality.score_bases import Basis, split_bases
from epitransfer.pipeline.quality.verdict import Judgement, judge_run
from epitransfer.schemas import POINTS, TABLES


@dataclass(frozen=True)
class RunData:
    """The contents of a run folder."""

    paths: Mapping[str, Path]  # file of each table and folder of each dataset that exists, by name
    records: Mapping[str, Mapping[str, Any]]  # manifest's record of each finished stage
    temperature: TemperatureConfig = field(default_factory=TemperatureConfig)
    surface: Surface | None = None  # that of the stage; without it, the map computes its own
    orthophoto: Path | None = None  # likewise; without it, the map draws a preview
    area: shapely.Geometry | None = None  # in the CRS of the points; nothing beyond it may be shown
    overlays: Sequence[Overlay] = ()
    accept: AcceptConfig | None = None
    acceptance: Acceptance | None = None  # the result of these limits
    stop: RunStop | None = None
    given_offset_s: float = 0.0  # `ingest.clock_offset_s`

    @cached_property
    def recorded(self) -> RunFacts:
        """The facts that the stages recorded."""
        return RunFacts.from_records(self.records)

    @cached_property
    def judgement(self) -> Judgement | None:
        """The verdict on the map; None without points."""
        judgement = judge_run(self.recorded)
        return judgement and replace(judgement, acceptance=self.acceptance)

    @cached_property
    def frames(self) -> pa.Table:
        """The table `frames`, with logged poses."""
        return self._table("frames")

    @cached_property
    def poses(self) -> pa.Table:
        """The refined poses; none before `refine`."""
        return self._table("poses")

    @cached_property
    def cameras(self) -> pa.Table:
        """The refined cameras; before `refine`, the given ones."""
        return self._table("refined_cameras" if "refined_cameras" in self.paths else "cameras")

    @cached_property
    def timeline(self) -> pa.Table:
        """The photos and logs as they were read; empty in runs of earlier versions."""
        return self._optional_table("timeline")

    @cached_property
    def pairs(self) -> pa.Table:
        """The candidate pairs."""
        return self._table("pairs")

    @cached_property
    def relative_poses(self) -> pa.Table:
        """The relative poses of the pairs."""
        return self._table("relative_poses")

    @cached_property
    def metrics(self) -> dict[str, Any] | None:
        """The object of `scores/metrics.json`."""
        return self._object("scores", "metrics.json")

    @cached_property
    def sensitivity_results(self) -> dict[str, Any] | None:
        """The object of `sensitivity/sensitivity.json`."""
        return self._object("sensitivity", "sensitivity.json")

    @cached_property
    def flight(self) -> Flight:
        """The usable frames with their refined cameras and poses."""
        return Flight.from_tables({"frames": self.frames, "refined_cameras": self.cameras, "poses": self.poses})

    @cached_property
    def oriented(self) -> Flight:
        """The usable frames as `pair` has seen them; use its `start_poses` and `start_cameras`."""
        cameras = self._optional_table("cameras")
        flight = Flight.from_tables({"frames": self.frames, "cameras": cameras if cameras.num_rows else self.cameras})
        first = map(self._optional_table, ("first_poses", "first_cameras", "tie_points"))
        return flight.with_first_poses(self.frames, *first)

    @cached_property
    def best_poses(self) -> Mapping[str, CameraPose]:
        """Of each usable frame: the refined one, or else the first."""
        return {**self.oriented.start_poses(), **self.flight.refined_poses}

    @cached_property
    def images(self) -> dict[str, ImageFile]:
        """The image of every usable frame, by frame_id."""
        root = self.recorded.ingest.photo_root or ""
        return image_files(self.frames, root, self.paths.get("images", Path("images")), self.cache)

    @property
    def cache(self) -> Path:
        """The cache of the run, with the previews of its photos."""
        return find_cache((self.paths.get("images") or self.paths["frames"]).parent.absolute())

    @cached_property
    def points(self) -> PointDataset | None:
        """The sparse points; None if there are none."""
        folder = self.paths.get("points")
        return PointDataset(folder) if folder is not None and any(folder.glob("*.parquet")) else None

    @cached_property
    def dense_points(self) -> PointDataset | None:
        """The dense points; None if there are none."""
        if "dense" not in self.records:
            return None
        return PointDataset(self.paths["dense"] / DENSE_POINTS, self.recorded.dense.correlation_m)

    @cached_property
    def point_sample(self) -> pa.Table:
        """An even sample of the points, for all figures."""
        return sample_points(self.points, _POINT_COLUMNS, _MOST_SAMPLED) if self.points else POINTS.empty_table()

    @cached_property
    def map_frame(self) -> MapFrame:
        """The coordinate frame of the maps."""
        return map_frame(self)

    @cached_property
    def depth_counts(self) -> dict[Path, Counter[tuple[Any, ...]]]:
        """The numbers of depths in each file, by frame_id, pair_id, method and reason."""
        files = parquet_files(self.paths["depths"]) if "depths" in self.paths else []
        return {file: count_rows(file, ("frame_id", "pair_id", "method", "reason")) for file in files}

    @cached_property
    def mapped(self) -> list[str]:
        """The frames that gave depths."""
        kept: Counter[tuple[Any, ...]] = Counter()
        for counts in self.depth_counts.values():
            kept.update({(pair, method, True): n for (_, pair, method, reason), n in counts.items() if not reason})
        return mapped_frames(kept, {pair.pair_id: pair for pair in selected_pairs(self.pairs)})

    @property
    def published_method(self) -> str:
        """The method that gives the points."""
        return str((self.setting("depth", "methods") or ["epitransfer"])[0])

    @property
    def is_local(self) -> bool:
        """Whether the run has a local frame without a position on earth."""
        return self.recorded.ingest.world == LOCAL_WORLD

    @property
    def has_place(self) -> bool:
        """Whether the origin and the heading of the frame mean anything; if not, neither does the error of a place."""
        placement = self.recorded.ingest.placement
        return placement is None or placement.by not in (PlacedBy.NOTHING, PlacedBy.DISTANCES)

    def setting(self, stage: str, key: str) -> Any:
        """The value of a setting in the last run of a stage; None if there is none."""
        return self.records.get(stage, {}).get("config", {}).get(key, {}).get("value")

    def is_default(self, stage: str, key: str) -> bool:
        """Whether the user has left a setting as it is."""
        return bool(self.records.get(stage, {}).get("config", {}).get(key, {}).get("from", "default") == "default")

    def _table(self, name: str) -> pa.Table:
        """An empty one if its stage has not run."""
        return read_table(self.paths[name], name) if name in self.paths else TABLES[name].empty_table()

    def _optional_table(self, name: str) -> pa.Table:
        """Also empty if it is gone."""
        return self._table(name) if self.paths.get(name, Path()).is_file() else TABLES[name].empty_table()

    def _object(self, folder: str, name: str) -> dict[str, Any] | None:
        """The object of a JSON file; None if its stage did not run."""
        path = self.paths.get(folder, Path()) / name
        return json.loads(path.read_text(encoding="utf-8")) if path.is_file() else None


def sample_rows(path: Path, name: str, columns: Sequence[str], most: int, rows: Any = None) -> pa.Table:
    """At most `most` rows of a table or dataset, evenly spaced; `rows` is a filter."""
    with table_errors(path, name):
        dataset = open_dataset(path)
        step, first = max(-(-dataset.count_rows(filter=rows) // most), 1), 0
        found = [dataset.schema.empty_table().select(list(columns))]
        for batch in dataset.to_batches(columns=list(columns), filter=rows):
            found.append(pa.Table.from_batches([batch]).take(np.arange(first, batch.num_rows, step)))
            first = (first - batch.num_rows) % step
        return pa.concat_tables(found)


def thin_rows(table: pa.Table, most: int) -> pa.Table:
    """At most `most` rows, evenly spaced."""
    return table if len(table) <= most else table.take(np.arange(most) * len(table) // most)


def rows_by_value(table: pa.Table, name: str) -> dict[str, Ints]:
    """The rows of each value of a text column."""
    column = table.column(name).combine_chunks().dictionary_encode()
    codes = np.asarray(column.indices.to_numpy(), np.int64)
    return {value: np.flatnonzero(codes == code) for code, value in enumerate(column.dictionary.to_pylist())}


# Cells with a point count as covered area. Their size in a usual scene, and in a room whose size was not recorded.
CELL_M, ROOM_CELL_M = 2.0, 0.25
_POINT_COLUMNS = (
    "sigma_x_m", "sigma_y_m", "sigma_z_m", "sigma_local_m", "depth_m", "u", "v", "frame_id", "n_pairs",
    "red", "green", "blue", "sigma_shape_m",
)  # fmt: skip
_MOST_SAMPLED = 200_000
# Enough for quantiles that are good to 0.5 %.
_MOST_RANKED = 20_000


def count_depths_by_reason(run: RunData) -> dict[str, dict[str, int]]:
    """The number of depths by method and rejection reason; "" for kept depths."""
    found: dict[str, Counter[str]] = {}
    for counts in run.depth_counts.values():
        for (_, _, method, reason), number in counts.items():
            found.setdefault(method, Counter())[reason] += number
    return {method: dict(sorted(reasons.items())) for method, reasons in sorted(found.items())}


def track_statistics(run: RunData) -> dict[str, float | None]:
    """Duration and length of the path through the usable frames."""
    usable = run.frames.filter(run.frames.column("usable"))
    times = usable.column("time").cast(pa.int64())
    placed = numpy_columns(usable, ("east_m", "north_m", "up_m"))
    if usable.num_rows < 2 or times.null_count:
        return {"duration_s": None, "distance_m": None}
    seconds = np.asarray(times.to_numpy(), np.float64) * 1e-9
    steps = np.linalg.norm(np.diff(placed[np.argsort(seconds, kind="stable")], axis=0), axis=1)
    return {"duration_s": float(seconds.max() - seconds.min()), "distance_m": float(steps.sum())}


def covered_area_m2(run: RunData) -> float:
    """The area of all ground cells with a point."""
    points = run.points
    if points is None:
        return 0.0
    distance_m = run.recorded.depth.distance_m
    is_room = not distance_m and run.is_local and not run.recorded.ingest.placement
    cell_m = ROOM_CELL_M if is_room else CELL_M * choose_tile_size(distance_m) / USUAL_TILE_M
    cell = cell_m / metres_per_unit(points.crs)[0]
    cells: set[int] = set()
    for table in [run.point_sample] if run.point_sample.num_rows == points.rows else points.within(None, ()):
        column, row = (np.floor(numpy_column(table, axis) / cell).astype(np.int64) for axis in "xy")
        cells.update(((column << 32) + row).tolist())
    return float(len(cells) * cell**2 * points.ground_scale()[:2].prod())


def point_quantiles(run: RunData) -> dict[str, dict[str, float | None]]:
    """Quantiles of the sigmas of the points, and of depth, camera height and GSD in their best view, m."""
    names = ("sigma_h_m", "sigma_z_m", "range_m", "above_ground_m", "gsd_m")
    if run.points is None:
        return {name: {"p05": None, "median": None, "p95": None} for name in names}
    table = thin_rows(run.point_sample, _MOST_RANKED)
    sigma, pixels = numpy_columns(table, ("sigma_x_m", "sigma_y_m", "sigma_z_m")), numpy_columns(table, ("u", "v"))
    depth = np.asarray(numpy_column(table, "depth_m"), np.float64)
    above, gsd = np.empty(len(depth)), np.empty(len(depth))
    for frame, rows in rows_by_value(table, "frame_id").items():
        camera, pose = run.flight.cameras[frame], run.flight.refined_poses[frame]
        above[rows] = -depth[rows] * (camera.rays(pixels[rows]) @ pose.rotation[2])
        gsd[rows] = depth[rows] / camera.focal_px
    values = np.stack([np.hypot(sigma[:, 0], sigma[:, 1]), sigma[:, 2], depth, above, gsd])
    found = np.nanquantile(values, (0.05, 0.5, 0.95), axis=1).T
    return {
        name: dict(zip(("p05", "median", "p95"), row.tolist(), strict=True))
        for name, row in zip(names, found, strict=True)
    }


def delivered_checkpoints(run: RunData) -> Mapping[str, Any] | None:
    """The errors of the points as delivered: without the shift that control points give the reference."""
    metrics = run.metrics or {}
    found: Mapping[str, Any] | None = split_bases(metrics).get(Basis.DELIVERED, {}).get("checkpoints")
    of_refine = run.recorded.refine.checkpoints
    return found or (of_refine.to_json() if of_refine else None)


def list_unmapped(run: RunData) -> Mapping[str, UnmappedPhoto]:
    """Why each usable photo without depths has none; earlier versions did not record it."""
    return run.recorded.depth.unmapped or {}


def left_out_photos(run: RunData) -> pa.Table:
    """The photos that have a position and are not mapped: frame_id, problem, and x, y, z in the frame of the maps."""
    logged = numpy_columns(run.frames, ("east_m", "north_m", "up_m"))
    names, problems = (run.frames.column(name).to_pylist() for name in ("frame_id", "problem"))
    later = dict(zip(*(run.poses.column(name).to_pylist() for name in ("frame_id", "problem")), strict=True))
    used = run.mapped if "depths" in run.paths else list(run.best_poses)
    rows = np.flatnonzero(np.isfinite(logged).all(axis=1) & ~np.isin(names, used))
    poses = run.flight.refined_poses
    centres = np.array([poses[names[row]].centre if names[row] in poses else logged[row] for row in rows])
    at = run.map_frame.from_enu(centres) if len(rows) else np.empty((0, 3))
    later |= {name: "; ".join(filter(None, (one.text, later.get(name)))) for name, one in list_unmapped(run).items()}
    why = [
        "; ".join(filter(None, (later.get(names[row]), problems[row]))) or "none of its pairs gave depths"
        for row in rows
    ]
    texts = {"frame_id": pa.array([names[row] for row in rows], pa.string()), "problem": pa.array(why, pa.string())}
    return pa.table(texts | dict(zip("xyz", np.round(at.T, 3), strict=True)))


def control_point_places(run: RunData) -> dict[str, Floats]:
    """The place of each control point by its name, (3,) in the frame of the maps."""
    of_score = ((run.metrics or {}).get("control_points") or {}).get("by_point", {})
    checked = run.recorded.score.checkpoint_places_m
    of_refine = fit.by_point if (fit := run.recorded.refine.control_points) else {}
    control = {name: point["position_m"] for name, point in of_score.items() if name not in checked}
    control |= {name: point.position_m for name, point in of_refine.items() if point.position_m}
    return _place_on_maps(run, control)


def checkpoint_places(run: RunData) -> dict[str, Floats]:
    """The same for the checkpoints, as surveyed."""
    return _place_on_maps(run, run.recorded.checkpoint_places_m)


def label_checkpoints(run: RunData) -> dict[str, str]:
    """What tables and maps show instead of the name of each far-off checkpoint."""
    far = find_far_checkpoints(run.recorded)
    return dict(zip(far, label_far_checkpoints(far.items()), strict=True))


def _place_on_maps(run: RunData, in_enu: Mapping[str, Sequence[float]]) -> dict[str, Floats]:
    places = zip(in_enu, run.map_frame.from_enu(np.array([*in_enu.values()])), strict=True) if in_enu else ()
    return {name: at for name, at in places if run.area is None or shapely.contains_xy(run.area, *at[:2])}


def count_values(table: pa.Table, name: str) -> list[dict[str, Any]]:
    """The values of a text column with their number of rows, the most common first."""
    return [{"value": value, "n": n} for value, n in Counter(sorted(table.column(name).to_pylist())).most_common()]


_LOCAL_AXES = ("east of the origin (m)", "north of the origin (m)", "height above the origin (m)")


@dataclass(frozen=True, slots=True)
class MapFrame:
    """The coordinate frame of the maps."""

    transform: CrsTransform | None  # from the run's local frame; None if the maps use that frame
    axes: tuple[str, str, str]  # titles of the axes: east, north, up

    def from_enu(self, p_in_enu_m: Floats) -> Floats:
        """(..., 3) points of the local frame, m, in the frame of the maps."""
        p = np.asarray(p_in_enu_m, np.float64)
        return p if self.transform is None else self.transform.crs_from_enu(p)

    @property
    def offset_m(self) -> Floats:
        """(3,) a round offset near the local origin, m; coordinates minus this offset fit single precision."""
        east, north, _ = np.round(self.from_enu(np.zeros(3)), -2)
        return np.array([east, north, 0.0])


def map_frame(run: RunData) -> MapFrame:
    """The CRS of the points as map frame; the local frame for a local run or without points."""
    points = None if run.is_local else run.points
    if points is None:
        return MapFrame(None, _LOCAL_AXES if run.has_place else ("x (m)", "y (m)", _LOCAL_AXES[2]))
    facts, crs = with_map_datum(run.recorded.ingest, run.recorded.fuse.map_datum), points.crs
    transform = CrsTransform(
        crs,
        frame_at(facts.origin),
        MapDatum.from_facts(facts).frame_heights,
        map_geoid(run.setting("ingest", "geoid"), facts),
    )
    horizontal, vertical = (part.name for part in crs.sub_crs_list) if crs.is_compound else (crs.name, "ellipsoidal")
    level, up = unit_symbols(crs)
    axes = f"easting ({level}), {horizontal}", f"northing ({level}), {horizontal}", f"height ({up}), {vertical}"
    return MapFrame(transform, axes)

"""The points of the web map: one script for each node of their octree, and the legends of their colours."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.geodesy.units import extra_decimals, metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.points.class_codes import CLASS_COLUMNS, Classifier, PointClass
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.octree import NodeKey, Octree, append_records
from epitransfer.pipeline.core.points.selection import map_tables
from epitransfer.pipeline.products.exports.las import SCALE_M
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.report.figures import DIVERGING_COLORMAP, SEQUENTIAL_COLORMAP, colour_limits
from epitransfer.pipeline.products.report.web_distances import LidarDistances
from epitransfer.pipeline.products.report.web_layers import Entry, WebLayers, compress_data, describe_scale
from epitransfer.pipeline.score.reference import build_tree

# A node has 128 cells along an edge, so one of level ground has 16,000 points.
_NODE_BITS = 7
# Children of a node with fewer points would be tiny files.
_LEAF_POINTS = 30_000
_BRANCH_POINTS = 500_000
# For the legends.
_SAMPLED_POINTS = 100_000
# For the spacing.
_ASKED_POINTS, _NEIGHBOURS = 1000, 16
# Sigmas and distances are whole millimetres. A ray has this length.
_STEPS_PER_M, _RAY_STEPS = 1000, 64
# Larger ones are cut, so that the difference of two fits into 31 bits.
_MOST_STEPS = 1 << 29
# The colours of the heights span these shares; roofs and trees may be a hundredth of the points.
_HEIGHT_SHARES = (0.002, 0.998)
# The colours of the distances span this share of them.
_DISTANCE_SHARE = 0.9
_COLOURS = ("red", "green", "blue")
_SIGMAS = ("sigma_x", "sigma_y", "sigma_z", "sigma_local", "sigma_shape")
_RAY = ("ray_x", "ray_y", "ray_z")


@dataclass(frozen=True, slots=True)
class CloudSource:
    """What the points of a page need beside their table."""

    photos: Mapping[str, PlacedPhoto]  # by frame_id; a point's own error lies along its ray
    classify: Classifier | None = None
    lidar: LidarDistances | None = None


@dataclass(frozen=True, slots=True)
class _Recorder:
    """Turns tables into records of whole numbers; sent to other processes."""

    layout: np.dtype[np.void]
    origin: Floats  # (3,) in the CRS
    step: float  # of X, Y and Z, in the units of the CRS
    units_m: Floats  # (3,)
    frame_ids: pa.Array
    centres_m: Floats  # (f, 3) of the photos, on the axes of the CRS
    focals_px: Floats  # (f,)
    classify: Classifier | None
    lidar: LidarDistances | None

    def record(self, table: pa.Table) -> AnyArray:
        """One for each row."""
        records = np.zeros(table.num_rows, self.layout)
        xyz = np.array([table.column(axis).to_numpy() for axis in "xyz"])
        for axis, values, low in zip("XYZ", xyz, self.origin, strict=True):
            records[axis] = np.rint((values - low) / self.step)
        for name in (*_COLOURS, "quality"):
            records[name] = table.column(name).to_numpy()
        if self.classify:
            records["class"] = self.classify(table)[0]
        if self.lidar:
            above_m = self.lidar.measure(xyz.T)
            records["has_distance"] = np.isfinite(above_m)
            records["distance"] = _count_steps(np.nan_to_num(above_m))
        if "pixel" in (self.layout.names or ()):
            self._add_errors(records, table, xyz)
        return records

    def _add_errors(self, records: AnyArray, table: pa.Table, xyz: Floats) -> None:
        for name in _SIGMAS:
            # Earlier versions have no sigma of the shape; the page takes 0 for that.
            records[name] = _count_steps(np.nan_to_num(table.column(f"{name}_m").to_numpy()))
        frame = pc.index_in(table.column("frame_id"), self.frame_ids).to_numpy()
        sights_m = xyz * self.units_m[:, None] - self.centres_m.T.take(frame, axis=1)
        range_m = np.sqrt(np.einsum("in,in->n", sights_m, sights_m))
        for name, along_m in zip(_RAY, sights_m, strict=True):
            records[name] = np.rint(_RAY_STEPS * along_m / range_m)
        records["pixel"] = _count_steps(range_m / self.focals_px[frame])
        records["frame"] = frame


def write_cloud(points: PointDataset, source: CloudSource, web: WebLayers, *, has_sigmas: bool) -> Entry:
    """Writes the points for web_octree.js. Memory holds a row group or a branch, whatever the size of the site."""
    recorder = _make_recorder(points, source, has_sigmas=has_sigmas)
    octree = _plan_octree(points, recorder)
    columns = (*CLASS_COLUMNS, *_COLOURS, *(f"{name}_m" for name in _SIGMAS), "frame_id")
    sample_step = math.ceil(points.rows / _SAMPLED_POINTS)
    branches: dict[NodeKey, Path] = {}
    samples = []
    codes: set[int] = set()
    with TemporaryDirectory(dir=web.work.scratch) as scratch:
        for records in map_tables(recorder.record, points, columns, web.work):
            samples.append(records[::sample_step].copy())
            if source.classify:
                codes.update(np.flatnonzero(np.bincount(records["class"])).tolist())
            for key, some in octree.branches(records):
                append_records(branches.setdefault(key, Path(scratch, f"{key}.branch")), some)
        nodes = _write_nodes(octree, recorder.layout, list(branches.values()), Path(scratch), web)
    sample = np.concatenate(samples)
    return {
        "nodes": web.write_json("cloud", nodes), "columns": recorder.layout.names,
        "origin": recorder.origin.tolist(), "step": recorder.step, "steps_per_m": _STEPS_PER_M,
        "cell": octree.edge / 2**_NODE_BITS, "spacing": _measure_spacing(sample, recorder.step, points.rows),
        "count": points.rows, "is_dense": points.is_dense,
        "colourings": _list_colourings(sample, codes, points, recorder),
    }  # fmt: skip


def _make_recorder(points: PointDataset, source: CloudSource, *, has_sigmas: bool) -> _Recorder:
    fields = [*((axis, "<i4") for axis in "XYZ"), *((name, "u1") for name in (*_COLOURS, "quality"))]
    if source.classify:
        fields += [("class", "u1")]
    if source.lidar:
        fields += [("has_distance", "u1"), ("distance", "<i4")]
    if has_sigmas:
        fields += [*((name, "<i4") for name in (*_SIGMAS, "pixel", "frame")), *((name, "i1") for name in _RAY)]
    units_m, photos = metres_per_unit(points.crs), source.photos.values()
    return _Recorder(
        layout=np.dtype(fields),
        origin=np.floor(points.bounds[:3]),
        step=SCALE_M / 10 ** extra_decimals(points.crs),
        units_m=units_m,
        frame_ids=pa.array(list(source.photos)),
        centres_m=np.array([photo.centre for photo in photos]) * units_m[0],
        focals_px=np.array([photo.camera.focal_px for photo in photos]),
        classify=source.classify,
        lidar=source.lidar,
    )


def _count_steps(lengths_m: AnyArray) -> AnyArray:
    """An unknown length counts as the largest."""
    return np.fmin(np.rint(lengths_m.astype(np.float64) * _STEPS_PER_M), _MOST_STEPS).clip(min=-_MOST_STEPS)


def _plan_octree(points: PointDataset, recorder: _Recorder) -> Octree:
    edge = float(np.max(points.bounds[3:] - recorder.origin)) + recorder.step
    # A corridor fills little of its cube, so its branches must be smaller.
    covered = np.prod(points.boxes[:, 3:5] - points.boxes[:, :2] + recorder.step, axis=1).sum()
    in_full_cube = points.rows * edge**2 / covered
    depth = math.ceil(math.log(in_full_cube / _BRANCH_POINTS, 4))
    return Octree(np.zeros(3), edge / recorder.step, min(max(depth, 0), _NODE_BITS), _NODE_BITS, _LEAF_POINTS)


def _write_nodes(
    octree: Octree, layout: np.dtype[np.void], branches: list[Path], scratch: Path, web: WebLayers
) -> list[Entry]:
    """Writes the nodes of each branch, and then those that several branches share."""
    nodes = []
    shared: dict[NodeKey, Path] = {}

    def write(node: Entry, packed: bytes) -> None:
        name = "_".join(map(str, ("cloud", *node["key"])))
        nodes.append(node | {"name": web.place_script(name, packed)})

    for own, upper in web.work.map_each(partial(_pack_branch, octree, layout), branches, "points of the web map"):
        for node, packed in own:
            write(node, packed)
        for key, some in upper:
            append_records(shared.setdefault(key, scratch / f"{key}.node"), some)
    for key, file in shared.items():
        write(*_pack_node(key, np.fromfile(file, layout)))
    return sorted(nodes, key=lambda node: node["key"])


def _pack_branch(
    octree: Octree, layout: np.dtype[np.void], file: Path
) -> tuple[list[tuple[Entry, bytes]], list[tuple[NodeKey, AnyArray]]]:
    """The packed nodes of a branch, and its records in the nodes above it."""
    nodes = list(octree.nodes(np.fromfile(file, layout)))
    own = [_pack_node(key, some) for key, some in nodes if key[0] >= octree.branch_depth]
    return own, [(key, some) for key, some in nodes if key[0] < octree.branch_depth]


def _pack_node(key: NodeKey, records: AnyArray) -> tuple[Entry, bytes]:
    """What the page knows of a node before it loads it, and its data."""
    columns = {name: records[name].astype(np.int32) for name in records.dtype.names or ()}
    low, high = ([int(end(columns[axis])) for axis in "XYZ"] for end in (np.min, np.max))
    packed = compress_data(b"".join(map(_encode_column, columns.values())))
    return {"key": key, "count": len(records), "low": low, "high": high}, packed


def _encode_column(values: AnyArray) -> bytes:
    """The differences of int32 values, which are small between neighbours, with the sign in the lowest bit.

    The first byte tells how many bytes each value has. The lowest bytes of all values follow, then the next ones.
    """
    steps = values.copy()
    steps[1:] -= values[:-1]
    codes = ((steps << 1) ^ (steps >> 31)).view(np.uint32)
    width = (int(codes.max()).bit_length() + 7) // 8
    return bytes([width]) + b"".join((codes >> 8 * byte).astype(np.uint8).tobytes() for byte in range(width))


def _measure_spacing(sample: AnyArray, step: float, count: int) -> float:
    """The usual gap between `count` points in the plan, in the unit of the CRS."""
    places = np.column_stack([sample["X"], sample["Y"]]).astype(np.float64)
    neighbours = min(_NEIGHBOURS, len(places))
    asked = places[:: math.ceil(len(places) / _ASKED_POINTS)]
    radius = np.median(build_tree(places).query(asked, k=[neighbours])[0])
    return step * max(float(radius) * math.sqrt(math.pi / neighbours * len(places) / count), 1.0)


def _list_colourings(sample: AnyArray, codes: set[int], points: PointDataset, recorder: _Recorder) -> list[Entry]:
    """Those that these points have, each with its legend."""
    heights = sample["Z"] * recorder.step + recorder.origin[2]
    quantity = f"height ({unit_symbols(points.crs)[1]})"
    lowest, highest = np.quantile(heights, _HEIGHT_SHARES).tolist()
    limits = (lowest, max(highest, lowest + recorder.step))
    legend = describe_scale(quantity, limits, SEQUENTIAL_COLORMAP, float(recorder.units_m[2]))
    colourings: list[Entry] = [
        {"key": "photo", "name": "Photo", "caption": "Each point has its colour in the photos."},
        {"key": "height", "name": "Height", "legend": legend, "caption": ""},
    ]
    if codes:
        named = [{"code": one.value, "label": one.label, "colour": one.colour} for one in PointClass if one in codes]
        caption = "Found automatically, so some are wrong."
        colourings.append({"key": "class", "name": "Class", "classes": named, "caption": caption})
    if "sigma_local" in (sample.dtype.names or ()):
        low, high = colour_limits(np.log(sample["sigma_local"].clip(min=1) / _STEPS_PER_M))
        legend = describe_scale(
            "own vertical sigma (m)", (math.exp(low), math.exp(high)), SEQUENTIAL_COLORMAP, 1.0, is_logarithmic=True
        )
        caption = "Without what neighbours share."
        colourings.append({"key": "sigma", "name": "Sigma", "legend": legend, "caption": caption})
    if recorder.lidar and (known := sample["distance"][sample["has_distance"] > 0]).size:
        colourings.append(_describe_distances(known / _STEPS_PER_M, is_tied=recorder.lidar.is_tied))
    return colourings


def _describe_distances(above_m: Floats, *, is_tied: bool) -> Entry:
    """The colours lie around the median: a map that is too high as a whole would else have only one."""
    median_m = float(np.median(above_m))
    reach_m = max(float(np.quantile(np.abs(above_m - median_m), _DISTANCE_SHARE)), 0.01)
    limits = (median_m - reach_m, median_m, median_m + reach_m)
    legend = describe_scale("distance above the LiDAR (m)", limits, DIVERGING_COLORMAP, 1.0)
    caption = "The middle of the scale is the median. Dark points have no LiDAR to compare with."
    caption += " The map was tied to LiDAR, so this is no independent check." * is_tied
    return {"key": "distance", "name": "Distance to LiDAR", "legend": legend, "caption": caption}

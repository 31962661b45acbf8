"""The sparse depths of each photo, as arrays or as images in the format of KITTI's depth completion.

Source: Uhrig et al., "Sparsity Invariant CNNs", 3DV 2017, and its development kit.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import shapely

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, quote
from epitransfer.pipeline.core.files.tables import distinct_texts, parquet_files, read_table, row_runs
from epitransfer.pipeline.core.flight import Flight, numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.groups import argmin_by_group
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.colmap_model import ModelPoints, describe_georeference
from epitransfer.pipeline.products.exports.files import Provenance, new_folder
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields

_COLUMNS = ("u", "v", "depth_m", "sigma_depth_m")
_UNITS_PER_M = 256
_LARGEST_VALUE = 2**16 - 1


class SparseDepths(NamedTuple):
    """The n points that were measured in a photo."""

    pixels: Floats  # (n, 2) column and row in the photo as given
    depth_m: Floats  # (n,) along the optical axis
    sigma_m: Floats  # (n,)


def read_sparse_depths(run: Path, frame_id: str) -> SparseDepths:
    """The depths of one photo; raises an InputError if it is not mapped."""
    files = [file for file in _list_observations(run) if frame_id in distinct_texts(file, "frame_id")]
    if not files:
        raise InputError(
            "E-API-02", f"{frame_id} has no depths", where=str(run), expected="the frame_id of a mapped photo"
        )
    tables = (_read_observations(run, file) for file in files)
    seen = pa.concat_tables(table.filter(pc.equal(table.column("frame_id"), frame_id)) for table in tables)
    return _split_columns(numpy_columns(seen, _COLUMNS))


def write_depth_images(
    run: Path,
    folder: Path,
    mapped: ModelPoints,
    *,
    overwrite: bool,
    verdict: Judgement | None = None,
    provenance: Provenance | None = None,
    max_depth_m: float | None = None,
) -> tuple[int, int]:
    """Writes depth/, sigma/ and cameras.json; returns the numbers of photos and of depths."""
    tables = {name: read_table(run / f"{name}.parquet", name) for name in ("frames", "refined_cameras", "poses")}
    flight = Flight.from_tables(tables)
    images = dict(zip(*(numpy_column(tables["frames"], name) for name in ("frame_id", "image")), strict=True))
    count = 0
    with (
        new_folder(folder, overwrite=overwrite, provenance=provenance, parents=False) as output,
        TemporaryDirectory(dir=output) as scratch,
    ):
        files, deepest_m = _sort_by_frame(run, mapped, Path(scratch), max_depth_m or np.inf)
        units_per_m = _choose_units(deepest_m)
        for frame, file in files.items():
            depths = _split_columns(np.fromfile(file).reshape(-1, len(_COLUMNS)))
            count += _write_images(output, frame, flight.cameras[frame], depths, units_per_m)
        description = {
            "units_per_m": units_per_m,
            "frames": {frame: _describe_frame(flight, frame, images[frame]) for frame in sorted(files)},
            "georeference": describe_georeference(mapped),
            **verdict_fields(verdict),
        }
        (output / "cameras.json").write_text(json.dumps(description, indent=1) + "\n", encoding="utf-8")
    return len(files), count


def _split_columns(values: Floats) -> SparseDepths:
    return SparseDepths(values[:, :2], values[:, 2], values[:, 3])


def _list_observations(run: Path) -> list[Path]:
    if not (files := parquet_files(run / "observations")):
        raise _outdated_error(run)
    return files


def _read_observations(run: Path, file: Path) -> pa.Table:
    table = read_table(file, "observations")
    if table.column("depth_m").null_count:
        raise _outdated_error(run)
    return table


def _outdated_error(run: Path) -> InputError:
    return InputError(
        "E-EXPORT-60", "the run does not store the depths of its points in each photo", where=str(run),
        found="a run of an earlier version, or one without the folder observations",
        hint=f"epitransfer run --out {quote(run)}",
    )  # fmt: skip


def _sort_by_frame(run: Path, mapped: ModelPoints, scratch: Path, max_depth_m: float) -> tuple[dict[str, Path], float]:
    """Writes the `_COLUMNS` of each frame to a file, so that only one tile is in memory; also the largest depth."""
    files: dict[str, Path] = {}
    deepest_m = 0.0
    n_all = n_far = 0
    for frame, all_values in _read_by_tile(run, mapped):
        values = all_values[all_values[:, 2] <= max_depth_m]
        n_all += len(all_values)
        n_far += len(all_values) - len(values)
        with files.setdefault(frame, scratch / str(len(files))).open("ab") as stream:
            stream.write(values.tobytes())
        deepest_m = max(deepest_m, float(values[:, 2].max(initial=0.0)))
    if n_far and n_far == n_all:
        raise EmptyResultError("E-EXPORT-62", f"all depths are beyond {max_depth_m:g} m", hint="leave out --max-depth")
    if n_far:
        say(f"note: left out {n_far} of {n_all} depths, which are beyond {max_depth_m:g} m")
    return files, deepest_m


def _read_by_tile(run: Path, mapped: ModelPoints) -> Iterator[tuple[str, Floats]]:
    tiles = {path.name: path for path in mapped.points.files}
    for file in _list_observations(run):
        points = pa.concat_tables(mapped.points.file_tables(tiles[file.name], ()))
        is_wanted = numpy_column(points, "quality") <= (mapped.max_quality or WORST_QUALITY)
        if mapped.area is not None:
            is_wanted &= shapely.intersects_xy(mapped.area, coordinates(points)[:, :2])
        seen = _read_observations(run, file).sort_by("frame_id")
        values = numpy_columns(seen, _COLUMNS)
        is_used = is_wanted[numpy_column(seen, "point")]
        for frame, rows in row_runs(seen, "frame_id"):
            yield frame, values[rows][is_used[rows]]


def _choose_units(deepest_m: float) -> float:
    """KITTI's, or a smaller power of two that holds the largest depth."""
    if deepest_m * _UNITS_PER_M <= _LARGEST_VALUE:
        return _UNITS_PER_M
    units_per_m = 2.0 ** math.floor(math.log2(_LARGEST_VALUE / deepest_m))
    say(
        f"warning: depths reach {deepest_m:.0f} m, so units_per_m is {units_per_m:g}, and not KITTI's {_UNITS_PER_M}. "
        "To keep that unit, and leave out the farther depths: --max-depth 255"
    )
    return units_per_m


def _write_images(folder: Path, frame: str, camera: Camera, depths: SparseDepths, units_per_m: float) -> int:
    """Returns the number of pixels with a depth. Of two points on one pixel, the nearer hides the other."""
    columns, rows = np.clip(np.rint(depths.pixels), 0, (camera.width - 1, camera.height - 1)).astype(np.int64).T
    shown = argmin_by_group(depths.depth_m, rows * camera.width + columns)
    for name, values_m in (("depth", depths.depth_m), ("sigma", depths.sigma_m)):
        image = np.zeros((camera.height, camera.width), np.uint16)
        image[rows[shown], columns[shown]] = np.clip(np.rint(values_m[shown] * units_per_m), 1, _LARGEST_VALUE)
        file = folder / name / f"{frame}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(cv2.imencode(".png", image)[1].tobytes())
    return len(shown)


def _describe_frame(flight: Flight, frame: str, image: str) -> dict[str, object]:
    pose = flight.refined_poses[frame]
    model_from_cam = np.eye(4)
    model_from_cam[:3, :3] = pose.rotation
    model_from_cam[:3, 3] = pose.centre
    return {"image": image, "camera": asdict(flight.cameras[frame]), "model_from_cam": model_from_cam.tolist()}

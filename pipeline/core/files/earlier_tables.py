"""Gives the tables of earlier versions today's columns, in memory. Their files never change.

A new nullable column needs nothing here: it is null in earlier tables. Any other change needs a step in `_STEPS`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.schemas import TABLES, SchemaError

_VERSION = b"epitransfer:version"
# A point and its eight nearest neighbours: six more than a plane needs.
_NEIGHBOURS = 9
# Keeps weights finite where points lie exactly in a plane.
_LEAST_SIGMA_M = 1e-4
_REPLACED = re.compile(r"(?:^|, )(\w+) from matches between photos")

_Columns = dict[str, Any]


def _cameras(table: pa.Table) -> _Columns:
    """Lenses counted as exact, and shutters as global."""
    names = ("readout_s", "sigma_focal", "sigma_aspect", "sigma_centre_px", "sigma_distortion_px", "sigma_readout_s")
    return dict.fromkeys(names, np.zeros(len(table)))


def _refined_cameras(table: pa.Table) -> _Columns:
    return _cameras(table) | {"lens_errors": [[0.0] * 60] * len(table), "lens_covariance": [[0.0] * 100] * len(table)}


def _frames(table: pa.Table) -> _Columns:
    """Only the words of `pose_source` said what the photos had replaced."""
    sources = table.column("pose_source").to_pylist()
    return {
        "logged_source": [_REPLACED.sub("", source) for source in sources],
        "position_replaced": ["position" in _REPLACED.findall(source) for source in sources],
    }


def _poses(table: pa.Table) -> _Columns:
    return dict.fromkeys(("turn_right_deg", "turn_down_deg", "turn_forward_deg"), np.zeros(len(table)))


def _relative_poses(table: pa.Table) -> _Columns:
    """The gain had no columns for the six lens errors."""
    gains = table.column("gain").to_pylist()
    return {"gain": [gain and np.pad(np.reshape(gain, (12, 12)), ((0, 0), (0, 6))).ravel() for gain in gains]}


def _pose_covariances(table: pa.Table) -> _Columns:
    """Adds the rows of the lens errors, on which no pose depended."""
    frames = table.column("frame_id").unique().to_pylist()
    added: _Columns = {
        "frame_id": [*frames, ""],
        "other_frame_id": [""] * (len(frames) + 1),
        "cov": [*np.zeros((len(frames), 36)), np.eye(6).ravel()],
    }
    return {
        name: pa.chunked_array([*table.column(name).chunks, pa.array(values, table.column(name).type)])
        for name, values in added.items()
    }


def _points(table: pa.Table) -> _Columns:
    """The local error was not predicted, so it is measured: the scatter of the neighbours about their plane."""
    sigma_m = table.column("sigma_z_m").to_numpy()
    if len(table) >= _NEIGHBOURS:
        from scipy.spatial import KDTree  # noqa: PLC0415 - slow to import

        xyz = np.stack([table.column(axis).to_numpy() for axis in "xyz"], axis=-1)
        near = xyz[KDTree(xyz[:, :2]).query(xyz[:, :2], _NEIGHBOURS)[1]]
        near -= near.mean(axis=1, keepdims=True)
        across, up = near[..., :2], near[..., 2:]
        residuals = up - across @ (np.linalg.pinv(across) @ up)
        scatter_m = np.sqrt((residuals**2).sum(axis=(1, 2)) / (_NEIGHBOURS - 3))
        sigma_m = np.clip(scatter_m, _LEAST_SIGMA_M, sigma_m)
    quality = 4 - np.clip(table.column("n_pairs").to_numpy(), 1, 3)
    return {"sigma_local_m": sigma_m.astype(np.float32), "quality": quality}


# The columns to add or replace, by table and stored version.
_STEPS: Mapping[tuple[str, int], Callable[[pa.Table], _Columns]] = {
    ("cameras", 1): _cameras,
    ("refined_cameras", 1): _refined_cameras,
    **{("frames", version): _frames for version in range(1, 8)},
    ("matches", 2): lambda table: {"matcher": [""] * len(table)},
    ("poses", 2): _poses,
    ("relative_poses", 2): _relative_poses,
    ("pose_covariances", 1): _pose_covariances,
    ("points", 2): _points,
}


def upgrade_table(table: pa.Table, name: str) -> pa.Table:
    """A stored table with today's columns; raises a SchemaError if it is damaged or from a later version."""
    schema, metadata = TABLES[name], table.schema.metadata or {}
    text = metadata.get(_VERSION, b"")
    version = int(text) if text.isdigit() else 0
    if 0 < version <= schema.version and (version < schema.version or table.num_columns < len(schema.columns)):
        step = _STEPS.get((name, version))
        try:
            table = _with_columns(table, step(table) if step else {}, schema.arrow_schema())
        except (KeyError, TypeError, ValueError) as error:
            raise SchemaError(f"not version {version} of the table: {error}") from error
        table = table.replace_schema_metadata({**metadata, _VERSION: str(schema.version).encode()})
    schema.check_schema(table.schema)
    return table


def add_later_columns(stored: pa.Schema) -> pa.Schema:
    """For a dataset that is read in pieces. The columns that its version did not write are null."""
    schema = TABLES.get((stored.metadata or {}).get(b"epitransfer:table", b"").decode())
    added = [field for field in schema.arrow_schema() if field.name not in stored.names] if schema else []
    return pa.schema([*stored, *(field.with_nullable(True) for field in added)], stored.metadata)


def _with_columns(table: pa.Table, new: _Columns, wanted: pa.Schema) -> pa.Table:
    """The wanted columns: new, as stored, or null. Those that cannot be null stay missing."""
    columns = {field.name: (field, table.column(field.name)) for field in table.schema}
    for name, values in new.items():
        field = wanted.field(name)
        columns[name] = field, values if isinstance(values, pa.ChunkedArray) else pa.array(values, field.type)
    rows = max((len(values) for _, values in columns.values()), default=0)
    columns = {field.name: (field, pa.nulls(rows, field.type)) for field in wanted if field.nullable} | columns
    fields, arrays = zip(*(columns[name] for name in wanted.names if name in columns), strict=True)
    return pa.Table.from_arrays(list(arrays), schema=pa.schema(fields))

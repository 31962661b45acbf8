"""The photos of all flights of a dataset, with their poses in its CRS.

The file names the state of each flight that its rows belong to. So rows never outlive their points, and a flight whose
rows a stopped command has not written gets them when it is collected again.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyproj import CRS

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.files.storage import open_file
from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.crs_texts import split_height_axis
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from epitransfer.pipeline.core.points.geoparquet import GEO_VERSION, encode_wkb_column
from epitransfer.schemas.photos import PHOTOS
from epitransfer.schemas.points import GEOMETRY

PHOTOS_FILE = "photos.parquet"
_STATES_KEY = b"epitransfer:flights"


def tabulate_photos(flight_id: str, frames: pa.Table, poses: pa.Table, transform: FrameTransform) -> pa.Table:
    """The rows of one flight; `transform` leads from its local frame to the CRS of the dataset."""
    pose_by_frame = camera_poses_from_table(poses)
    centres_m = np.array([pose.centre for pose in pose_by_frame.values()])
    enu_from_cam = np.array([pose.rotation for pose in pose_by_frame.values()])
    centres = transform.crs_from_enu(centres_m)
    crs_from_cam = transform.jacobian(centres_m) @ enu_from_cam

    # The nearest rotation, which lacks the scale of the grid.
    left, _, right = np.linalg.svd(metres_per_unit(transform.crs)[:, None] * crs_from_cam)
    quaternions = quaternion_from_rotation(left @ right)
    is_mirrored = np.linalg.det(crs_from_cam) < 0.0
    placed = pa.table({
        **dict(zip("xyz", centres.T, strict=True)),
        **{f"q{part}": pa.array(values, mask=is_mirrored) for part, values in zip("wxyz", quaternions.T, strict=True)},
        "camera_from_crs": np.linalg.inv(crs_from_cam).reshape(-1, 9).tolist(),
        GEOMETRY: encode_wkb_column(centres),
    })  # fmt: skip
    placed = placed.take(pc.index_in(frames["frame_id"], poses["frame_id"].combine_chunks()))
    return PHOTOS.from_columns({
        "flight_id": pa.repeat(flight_id, len(frames)),
        "sha256": frames["image_sha256"],
        **{name: frames[name] for name in ("frame_id", "image", "time", "camera_id")},
        **{name: placed[name] for name in placed.column_names},
    })  # fmt: skip


class DatasetPhotos:
    """Keeps new rows until `write`. A flight's state is the key of its points."""

    def __init__(self, folder: OutputFolder) -> None:
        self._folder = folder
        self._new: dict[str, tuple[str, pa.Table]] = {}

    def has(self, flight_id: str, state: str) -> bool:
        """Whether the file has the rows of a flight in this state."""
        return self._states.get(flight_id) == state

    def add(self, flight_id: str, state: str, rows: pa.Table) -> None:
        """Replaces the rows of a flight."""
        self._new[flight_id] = state, rows

    def write(self, states: Mapping[str, str], crs: CRS, scratch: Path) -> None:
        """Stores the rows of the flights that are in these states, and drops all others."""
        if not self._new and self._states.items() <= states.items():
            return
        # Another machine may have added a flight meanwhile.
        stored_states, stored = self._read(with_rows=True)
        kept = [name for name, state in stored_states.items() if states.get(name) == state and name not in self._new]
        new = {name: rows for name, (state, rows) in self._new.items() if states.get(name) == state}
        is_kept = pc.is_in(stored["flight_id"], pa.array(kept, pa.string()))
        table = pa.concat_tables([stored.filter(is_kept), *new.values()]).sort_by("flight_id")

        self._states = {name: states[name] for name in sorted([*kept, *new])}
        column = {"encoding": "WKB", "geometry_types": ["Point Z"], "crs": split_height_axis(crs).to_json_dict()}
        geo = {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}
        tags = {**PHOTOS.arrow_schema().metadata, b"geo": json.dumps(geo), _STATES_KEY: json.dumps(self._states)}
        pq.write_table(table.replace_schema_metadata(tags), scratch / PHOTOS_FILE, compression="zstd")
        self._folder.put(scratch / PHOTOS_FILE, PHOTOS_FILE)
        self._new.clear()

    def remove(self) -> None:
        """Deletes the file."""
        if self._states:
            self._folder.remove(PHOTOS_FILE)
        self._states = {}

    @cached_property
    def _states(self) -> dict[str, str]:
        return self._read(with_rows=False)[0]

    def _read(self, *, with_rows: bool) -> tuple[dict[str, str], pa.Table]:
        location = self._folder.locate(PHOTOS_FILE)
        try:
            with open_file(location) as stream:
                file = pq.ParquetFile(stream, arrow_extensions_enabled=False)
                states = json.loads(file.metadata.metadata[_STATES_KEY])
                rows = file.read(use_threads=False) if with_rows else PHOTOS.empty_table()
                return states, rows.cast(PHOTOS.arrow_schema())
        except FileNotFoundError:
            return {}, PHOTOS.empty_table()
        except (ValueError, KeyError, TypeError) as error:
            raise foreign_file_error(location) from error


def foreign_file_error(location: str) -> UsageError:
    """For a file in one of the places that a dataset needs."""
    return UsageError(
        "E-COLLECT-01", "a file in the dataset is damaged, or collect did not write it", where=location,
        hint="move it away, or choose another folder",
    )  # fmt: skip

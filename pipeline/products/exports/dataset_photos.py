"""The photos of all flights of a dataset, with their poses in its CRS.

The file names the state of each flight that its rows belong to. So rows never outlive their points, and a flight whose
rows are missing gets them when it is collected again. Each flight is one row group, so damage costs no other its rows.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePath
from typing import BinaryIO

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyproj import CRS

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.files.storage import open_file
from epitransfer.pipeline.core.files.tables import DAMAGE_ERRORS, open_parquet, open_writer, row_runs
from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.crs_texts import split_height_axis
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from epitransfer.pipeline.core.points.geoparquet import GEO_VERSION, encode_wkb_column
from epitransfer.pipeline.core.progress import list_first, say
from epitransfer.schemas.photos import PHOTOS
from epitransfer.schemas.points import GEOMETRY

PHOTOS_FILE = "photos.parquet"
_STATES_KEY = b"epitransfer:flights"


def hide_folders(frames: pa.Table, root: str, sources: Sequence[str]) -> pa.Table:
    """Lets the path of each image begin with the name of its source, or with as many folders as its id has.

    The `root` of several sources may lie far above them, so that the paths would show the user's own folders.
    """
    if len(sources) < 2:
        return frames
    images = []
    for frame_id, image in zip(frames["frame_id"].to_pylist(), frames["image"].to_pylist(), strict=True):
        location = PurePath(root, image)
        source = next(filter(location.is_relative_to, sources), location.parent)
        depth = max(len(location.relative_to(source).parts), frame_id.count("/")) + 1
        images.append("/".join(image.split("/")[-depth:]))
    return frames.set_column(frames.schema.get_field_index("image"), "image", pa.array(images, pa.string()))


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
    """Keeps new rows until `write`. A flight's state is the key of its points.

    Only in a folder that `is_dataset`, a file that cannot be read counts as damaged. Elsewhere, it is the user's.
    """

    def __init__(self, folder: OutputFolder, *, is_dataset: bool) -> None:
        self._folder = folder
        self._is_dataset = is_dataset
        self._is_damaged = False
        self._new: dict[str, tuple[str, pa.Table]] = {}
        self._states = self._read()[0]

    def has(self, flight_id: str, state: str) -> bool:
        """Whether the file has the rows of a flight in this state."""
        return self._states.get(flight_id) == state

    def add(self, flight_id: str, state: str, rows: pa.Table) -> None:
        """Replaces the rows of a flight."""
        self._new[flight_id] = state, rows

    def write(self, states: Mapping[str, str], crs: CRS, scratch: Path) -> None:
        """Stores the rows of the flights that are in these states, and drops all others."""
        if not (self._new or self._is_damaged) and self._states.items() <= states.items():
            return
        # Another machine may have added a flight meanwhile.
        stored_states, stored = self._read()
        kept = [name for name, state in stored_states.items() if states.get(name) == state and name not in self._new]
        new = {name: rows for name, (state, rows) in self._new.items() if states.get(name) == state}
        is_kept = pc.is_in(stored["flight_id"], pa.array(kept, pa.string()))
        table = pa.concat_tables([stored.filter(is_kept), *new.values()]).sort_by("flight_id")

        self._states = {name: states[name] for name in sorted([*kept, *new])}
        column = {"encoding": "WKB", "geometry_types": ["Point Z"], "crs": split_height_axis(crs).to_json_dict()}
        geo = {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}
        tags = {**PHOTOS.arrow_schema().metadata, b"geo": json.dumps(geo), _STATES_KEY: json.dumps(self._states)}
        with open_writer(scratch / PHOTOS_FILE, table.schema.with_metadata(tags)) as writer:
            for _, rows in row_runs(table, "flight_id"):
                writer.write_table(table[rows])
        self._folder.put(scratch / PHOTOS_FILE, PHOTOS_FILE)
        if self._is_damaged:
            missing = list_first(sorted(states.keys() - self._states.keys()))
            advice = f". To add the photos of {missing}, collect their runs again" if missing else ""
            say(f"warning: {self._folder.locate(PHOTOS_FILE)} was damaged, and is written again{advice}")
        self._is_damaged = False
        self._new.clear()

    def remove(self) -> None:
        """Deletes the file."""
        if self._states or self._is_damaged:
            self._folder.remove(PHOTOS_FILE)
        self._states = {}

    def _read(self) -> tuple[dict[str, str], pa.Table]:
        """The states and the rows of the flights that are whole."""
        location = self._folder.locate(PHOTOS_FILE)
        with suppress(FileNotFoundError), open_file(location) as stream:
            try:
                return self._read_groups(stream)
            except (KeyError, TypeError) as error:
                raise foreign_file_error(location) from error
            except DAMAGE_ERRORS as error:
                if not self._is_dataset:
                    raise foreign_file_error(location) from error
                self._is_damaged = True
        return {}, PHOTOS.empty_table()

    def _read_groups(self, stream: BinaryIO) -> tuple[dict[str, str], pa.Table]:
        file = open_parquet(stream)
        tags = file.metadata.metadata
        states = json.loads(tags[_STATES_KEY])
        json.loads(tags[b"geo"])  # no checksum covers the footer
        groups = []
        for number in range(file.num_row_groups):
            with suppress(*DAMAGE_ERRORS):
                groups.append(file.read_row_group(number, use_threads=False).cast(PHOTOS.arrow_schema()))
        rows = pa.concat_tables([PHOTOS.empty_table(), *groups])
        if len(rows) != file.metadata.num_rows:
            self._is_damaged = True
            states = {name: states[name] for name in rows["flight_id"].unique().to_pylist()}
        return states, rows


def foreign_file_error(location: str) -> UsageError:
    """For a file in one of the places that a dataset needs."""
    return UsageError(
        "E-COLLECT-01", "a file in the dataset is damaged, or collect did not write it", where=location,
        hint="move it away, or choose another folder",
    )  # fmt: skip

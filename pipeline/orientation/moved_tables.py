"""Moves the tables of an oriented model into another frame."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline.flight import REPLACED, FirstPose, Flight, camera_pose_row
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import Floats
from pipeline.geometry.groups import label_components
from pipeline.orientation.log_checks import write_angles
from pipeline.orientation.parts import move_pose
from pipeline.orientation.placement import Similarity
from schemas import FIRST_POSES, FRAMES, TIE_POINTS

_Tables = Mapping[str, pa.Table]
_POSITION = ("east_m", "north_m", "up_m")
_PLACE = ("latitude_deg", "longitude_deg", "height_m")


def load_model(tables: _Tables) -> dict[str, FirstPose]:
    """The first poses of the largest connected part, by frame. No similarity places two parts."""
    first = Flight.from_tables(tables).with_first_poses(
        *(tables[name] for name in ("frames", "first_poses", "first_cameras", "tie_points"))
    )
    number = {name: k for k, name in enumerate(first.first_poses)}
    ends = zip(*tables["overlaps"].select(["frame_id", "other_frame_id"]).to_pydict().values(), strict=True)
    links = np.array([(number[one], number[other]) for one, other in ends if {one, other} <= number.keys()], np.int64)
    parts = label_components(links, len(number))
    largest = np.argmax(np.bincount(parts))
    return {name: pose for name, pose in first.first_poses.items() if parts[number[name]] == largest}


def move_tables(
    tables: _Tables,
    model: Mapping[str, FirstPose],
    moved: Similarity,
    origin: EnuFrame | None,
    heights: str,
    noise_m: Floats,
) -> dict[str, pa.Table]:
    """The tables with the poses of `model` in a frame on earth or a local one; other frames become unusable.

    `heights` is the datum of that frame, and `noise_m` (3,) the error of the place of the whole model.
    """
    poses, rows = {name: move_pose(pose, moved) for name, pose in model.items()}, tables["frames"].to_pylist()
    for row in rows:
        if (pose := poses.get(row["frame_id"])) is None:
            if row["usable"]:
                row.update(usable=False, problem="it is not joined to the largest part of the photos")
            row.update(dict.fromkeys((*_PLACE, *_POSITION)), geoid_m=None, height_datum=heights)
            continue
        place = map(float, origin.geodetic_from_enu(pose.centre)) if origin else (None, None, float(pose.centre[2]))
        row.update(zip(_PLACE, place, strict=True), geoid_m=None, height_datum=heights, **camera_pose_row(pose))
        write_angles(row, pose.rotation, origin)
        for column, common_m in zip(_POSITION, noise_m, strict=True):
            own_m = moved.scale * row[f"own_sigma_{column}"]
            row.update({f"own_sigma_{column}": own_m, f"sigma_{column}": float(np.hypot(own_m, common_m))})
    first = FIRST_POSES.from_rows(
        {"frame_id": name, **camera_pose_row(pose), "distance_m": pose.distance_m, **dict.fromkeys(REPLACED, True)}
        for name, pose in poses.items()
    )
    names = pa.array([*poses])
    ties, overlaps = (
        tables[name].filter(pc.is_in(tables[name]["frame_id"], names)) for name in ("tie_points", "overlaps")
    )
    columns = {name: ties[name] for name in ties.column_names}
    ties = TIE_POINTS.from_columns(columns | {"depth_m": np.float32(moved.scale) * ties["depth_m"].to_numpy()})
    return {**tables, "frames": FRAMES.from_rows(rows), "first_poses": first, "tie_points": ties, "overlaps": overlaps}

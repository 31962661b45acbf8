"""Moves the tables of an oriented model into another frame. Runs move a `SurveyedModel` before there are tables."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline._released.ingest_rows import read_frame
from pipeline.flight import REPLACED, FirstPose, Flight, camera_pose_row
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import Floats
from pipeline.geometry.groups import label_components
from pipeline.georeferencing.ingest_tables import tabulate_frames
from pipeline.orientation._surveyed_model import SurveyedModel
from pipeline.orientation.parts import move_pose
from pipeline.orientation.placement import Similarity
from schemas import FIRST_POSES, TIE_POINTS

_Tables = Mapping[str, pa.Table]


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
    surveyed = SurveyedModel(model, moved, origin, heights, noise_m)
    frames = tabulate_frames([surveyed.move_frame(read_frame(row)) for row in tables["frames"].to_pylist()])
    poses = {name: move_pose(pose, moved) for name, pose in model.items()}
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
    return {**tables, "frames": frames, "first_poses": first, "tie_points": ties, "overlaps": overlaps}

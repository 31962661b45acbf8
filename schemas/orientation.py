"""What the photos say before they are matched in full: first poses and lenses, overlaps and tie points."""

from dataclasses import replace

import pyarrow as pa

from epitransfer.schemas.cameras import CAMERAS
from epitransfer.schemas.columns import Column, TableSchema, count, flag, float32, float64, text
from epitransfer.schemas.frames import pose_columns

_OVERRULED_POSE = tuple(
    replace(column, name=f"overruled_{column.name}", meaning=f"The logged {column.name}, if the photos overruled it.")
    for column in pose_columns()
)

FIRST_POSES = TableSchema(
    "first_poses",
    2,
    "Poses that pair, match and refine start from. A frame without a row starts from its logged pose.",
    (
        text("frame_id", "The frame in `frames`."),
        *pose_columns(),
        float64("distance_m", "m", "Median depth of the frame's tie points."),
        flag("yaw_replaced", "Whether the yaw in `frames` comes from the photos, and so is no measurement."),
        flag("tilt_replaced", "The same for pitch and roll."),
        flag("position_replaced", "The same for the position."),
        *_OVERRULED_POSE,
    ),
)

FIRST_CAMERAS = TableSchema("first_cameras", 1, "The lenses that belong to `first_poses`.", CAMERAS.columns)

OVERLAPS = TableSchema(
    "overlaps",
    1,
    "Frames whose features show that they overlap.",
    (
        text("frame_id", "The later frame."),
        text("other_frame_id", "The earlier frame."),
        count("n_tie_points", "Number of their common tie points."),
    ),
)

TIE_MATCHES = TableSchema(
    "tie_matches",
    1,
    "The matches of `overlaps`. A feature has the same pixel in all rows of its frame.",
    (
        text("frame_id", "The later frame."),
        text("other_frame_id", "The earlier frame."),
        Column("pixels", pa.list_(pa.float32()), "Of each match: column and row in both frames.", "px", "image"),
        float32("sigma_px", "px", "One sigma of a match."),
    ),
)

TIE_POINTS = TableSchema(
    "tie_points",
    1,
    "Coarse depths all over each frame, under the poses that the later stages start from.",
    (
        text("frame_id", "The frame in `frames`."),
        float32("u", "px", "Column.", frame="image"),
        float32("v", "px", "Row.", frame="image"),
        float32("depth_m", "m", "Distance along the optical axis."),
    ),
)

"""One row per usable frame: the refined pose with its covariance."""

from epitransfer.schemas.columns import COVARIANCE_6X6, Column, TableSchema, flag, float64, text
from epitransfer.schemas.frames import pose_columns, sigma_columns

POSES = TableSchema(
    "poses",
    3,
    "Refined poses; with refine.mode = none, the logged poses.",
    (
        text("frame_id", "The frame in `frames`."),
        *pose_columns(),
        *(
            float64(f"turn_{axis}_deg", "deg", f"Rotation about the camera's {axis} axis while the image was read.")
            for axis in ("right", "down", "forward")
        ),
        *sigma_columns(),
        Column(
            "cov",
            COVARIANCE_6X6,
            "Row-major 6x6 covariance of the total error: rotation vector (rad), then centre (m).",
            "rad2, rad m, m2",
            "ENU",
        ),
        flag("refined", "Whether matches were used for this pose."),
        text("problem", "A possible problem; empty if there is none."),
    ),
)

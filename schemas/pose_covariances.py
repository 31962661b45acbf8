"""One row per two frames that may see the same points, with the covariance of their pose errors."""

import pyarrow as pa

from epitransfer.schemas.columns import COVARIANCE_6X6, Column, TableSchema, text

POSE_COVARIANCES = TableSchema(
    "pose_covariances",
    3,
    "Covariances of the pose errors, for each frame with itself and with its neighbours in the graph of pairs. With "
    "refine.mode = pair they describe the logged poses, and `relative_poses` has the refined pairs.",
    (
        text("frame_id", "The frame in `poses`."),
        text(
            "other_frame_id",
            "Another frame, or the same one. Two frames have one row; the reverse order is its transpose. Empty: the "
            "six `lens_errors` of `refined_cameras`.",
        ),
        Column(
            "cov",
            COVARIANCE_6X6,
            "Row-major 6x6: rotation vector (rad) and centre (m); rows for frame_id, columns for other_frame_id.",
            "rad2, rad m, m2",
            "ENU",
        ),
        *(
            Column(name, pa.list_(pa.float64()), meaning, unit, "ENU", nullable=True)
            for name, unit, meaning in (
                ("with_datum", "m, rad, 1", "Row-major 6x7 covariance with the map's datum, where both ids are equal."),
                (
                    "datum_cov",
                    "m, rad, 1",
                    "Row-major 7x7: shift, rotation vector and scale of the map. In the last row.",
                ),
                ("datum_centre_m", "m", "The centre of that rotation and scale. In the last row."),
            )
        ),
    ),
)

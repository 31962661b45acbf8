"""One row per pair: its relative pose with covariance and residuals."""

import pyarrow as pa

from epitransfer.schemas.columns import COVARIANCE_6X6, Column, TableSchema, count, float64, text

_MATRIX_12X12, _MATRIX_12X18 = pa.list_(pa.float64(), 144), pa.list_(pa.float64(), 216)


def _camera_pose_columns(role: str) -> tuple[Column, ...]:
    """The pose of one camera of the pair."""
    return (
        float64(f"{role}_east_m", "m", f"Camera centre of {role}, used for the points of this pair.", frame="ENU"),
        *(float64(f"{role}_{axis}_m", "m", f"As {role}_east_m.", frame="ENU") for axis in ("north", "up")),
        float64(f"{role}_qw", "1", f"Attitude enu_from_cam of {role}, scalar part.", frame="ENU from camera RDF"),
        *(float64(f"{role}_{name}", "1", f"As {role}_qw.", frame="ENU from camera RDF") for name in ("qx", "qy", "qz")),
    )


RELATIVE_POSES = TableSchema(
    "relative_poses",
    4,
    "Relative pose src_from_ref of each pair, with the residuals of its matches.",
    (
        text("pair_id", "The pair in `pairs`."),
        float64("qw", "1", "Rotation src_from_ref, scalar part.", frame="src RDF from ref RDF"),
        *(float64(name, "1", "Rotation src_from_ref.", frame="src RDF from ref RDF") for name in ("qx", "qy", "qz")),
        *(float64(name, "m", "Translation src_from_ref.", frame="src RDF") for name in ("tx", "ty", "tz")),
        Column(
            "cov",
            COVARIANCE_6X6,
            "Row-major 6x6 covariance of the src camera's pose error seen from ref, on the ref camera's axes: rotation "
            "vector (rad), then centre (m).",
            "rad2, rad m, m2",
            "ref RDF",
        ),
        Column(
            "cov_lens",
            COVARIANCE_6X6,
            "Row-major 6x6 covariance of that error with the six `lens_errors` of `refined_cameras`; null for none.",
            "rad, m",
            "ref RDF",
            nullable=True,
        ),
        *_camera_pose_columns("ref"),
        *_camera_pose_columns("src"),
        Column(
            "gain",
            _MATRIX_12X18,
            "Row-major 12x18: pose errors of this pair (rotation and centre of ref, then of src) per pose error of its "
            "two frames in `pose_covariances` and per lens error in `refined_cameras`; null for the identity matrix.",
            "1",
            "ENU",
            nullable=True,
        ),
        Column(
            "noise",
            _MATRIX_12X12,
            "Row-major 12x12 covariance of the pose errors that belong to this pair only; null if there are none.",
            "rad2, rad m, m2",
            "ENU",
            nullable=True,
        ),
        count("n_matches", "Number of matches."),
        count("n_inliers", "Number of inliers."),
        float64(
            "rms_before_px",
            "px",
            "Root mean square epipolar residual of the inliers under the logged pose.",
            nullable=True,
        ),
        float64(
            "median_before_px",
            "px",
            "Median absolute epipolar residual of the inliers under the logged pose.",
            nullable=True,
        ),
        float64("rms_after_px", "px", "The same root mean square under the pose of this row.", nullable=True),
        float64("median_after_px", "px", "The same median under the pose of this row.", nullable=True),
        float64(
            "moved_sigmas",
            "1",
            "Mahalanobis distance between this pose and the logged one, by the covariance of the logged pose.",
            nullable=True,
        ),
        text("mode", "Refinement used: flight, pair, or none (logged pose; also if refinement failed)."),
        text("problem", "Why the logged pose is used, or a possible problem; empty if there is none."),
    ),
)

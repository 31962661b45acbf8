"""One row per match and method: the depth in the ref frame with its sigma."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, flag, float32, float64, text

DEPTHS = TableSchema(
    "depths",
    5,
    "Depths of the matches for every method.",
    (
        text("pair_id", "The pair in `pairs`."),
        text("frame_id", "The ref frame; the depth is in this frame."),
        float64("u", "px", "Column in the original ref image.", frame="image"),
        float64("v", "px", "Row in the original ref image.", frame="image"),
        float64("src_u", "px", "Column of the match in the original src image.", frame="image"),
        float64("src_v", "px", "Row of the match in the original src image.", frame="image"),
        text(
            "method",
            "epitransfer (the virtual view of the configuration), epitransfer-lateral, epitransfer-vertical, dlt.",
        ),
        float64(
            "depth_m",
            "m",
            "Distance along the optical axis of the ref camera; null if there is no finite depth.",
            frame="ref RDF",
            nullable=True,
        ),
        float64("sigma_depth_m", "m", "One sigma from pixel and pose covariance.", frame="ref RDF", nullable=True),
        float64(
            "sigma_pixel_m",
            "m",
            "The part of sigma_depth_m that comes from the pixel positions.",
            frame="ref RDF",
            nullable=True,
        ),
        float32(
            "sigma_own_m",
            "m",
            "sigma_depth_m without the error of scale that all depths of the flight share. Filters use it.",
            frame="ref RDF",
            nullable=True,
        ),
        float32("parallax_deg", "deg", "Angle between the two rays."),
        float32(
            "transfer_angle_deg",
            "deg",
            "Tilt about the src ray between the plane used and the epipolar plane: 90 is best, 0 the trifocal plane.",
            nullable=True,
        ),
        float32(
            "normal_x",
            "1",
            "Change of the depth per metre of displacement of the src ray at the point.",
            frame="ref RDF",
            nullable=True,
        ),
        float32("normal_y", "1", "As normal_x.", frame="ref RDF", nullable=True),
        float32("normal_z", "1", "As normal_x.", frame="ref RDF", nullable=True),
        flag("kept", "Whether the depth is used for points."),
        text("reason", "Why the depth is not kept; empty if kept."),
        Column(
            "n_objections",
            pa.int8(),
            "Further photos that should show the pixel at its depth, and do not; at least 1 if none confirms it, and "
            "the scene has moved within its pair. Null unless refine.mode is flight.",
            "1",
            nullable=True,
        ),
    ),
)

FURTHER_DEPTHS = TableSchema(
    "further_depths",
    1,
    "Depths of pixels in `depths` from further photos, by the first method.",
    (text("src_frame_id", "The further photo."), *DEPTHS.columns[1:]),
)

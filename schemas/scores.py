"""The tables in the folder `scores`: the errors of each method, and the compared pixels."""

from dataclasses import replace

from epitransfer.schemas.columns import TableSchema, count, flag, float32, float64, text

SCORES = TableSchema(
    "scores",
    1,
    "Depth errors, one row for each method and basis, on the pixels that the method keeps; in scores/scores.parquet.",
    (
        text("method", "The method, as in `depths`; a network; or `dense` for the depth maps."),
        text(
            "basis",
            "delivered: the map as it is. registered: its depths, from cameras that are fitted to the reference. "
            "control: without its shift at the control points.",
        ),
        count("n", "Number of pixels."),
        float64("kept_share", "1", "Their share of the pixels that have a reference.", nullable=True),
        float64("abs_rel", "1", "Mean of |depth - reference| / reference.", nullable=True),
        float64("sq_rel", "m", "Mean of (depth - reference)² / reference.", nullable=True),
        float64("rmse", "m", "Root mean square of depth - reference.", nullable=True),
        float64("rmse_log", "1", "The same of their logarithms.", nullable=True),
        float64("mae", "m", "Mean of |depth - reference|.", nullable=True),
        float64("delta1", "1", "Share of the depths within a factor of 1.25 of the reference.", nullable=True),
        float64("delta2", "1", "The same for 1.25².", nullable=True),
        float64("delta3", "1", "The same for 1.25³.", nullable=True),
    ),
)

COMMON_SCORES = replace(
    SCORES,
    name="common_scores",
    meaning="The same errors on the pixels that all methods keep, as in the paper; in scores/common_scores.parquet. "
    "It lacks the depth maps, which have other pixels.",
)

PIXELS = TableSchema(
    "pixels",
    3,
    "Estimated and reference depths of the same pixels; scores/registered_pixels.parquet has the basis `registered`.",
    (
        text("pair_id", "The pair in `pairs`."),
        text("frame_id", "The ref frame."),
        float64("u", "px", "Column in the ref image.", frame="image"),
        float64("v", "px", "Row in the ref image.", frame="image"),
        text("method", "The method, as in `depths`."),
        float64("depth_m", "m", "Estimated depth.", frame="ref RDF", nullable=True),
        float64(
            "sigma_depth_m",
            "m",
            "Its predicted sigma, without a shift that the score has taken out.",
            frame="ref RDF",
            nullable=True,
        ),
        float32("parallax_deg", "deg", "Angle between the rays of the match.", nullable=True),
        float64("reference_m", "m", "Reference depth at the pixel.", frame="ref RDF"),
        float32("reference_spread_m", "m", "Scatter of the reference points around their local surface."),
        float32("reference_sigma_m", "m", "One sigma of the reference depth beside its scatter, with the pose error."),
        flag("kept", "Whether the method keeps the depth."),
    ),
)

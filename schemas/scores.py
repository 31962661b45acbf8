"""One row per compared pixel and method: estimated and reference depth."""

from epitransfer.schemas.columns import TableSchema, flag, float32, float64, text

SCORES = TableSchema(
    "pixels",
    3,
    "Estimated and reference depths of the same pixels.",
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

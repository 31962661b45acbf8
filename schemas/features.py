"""The tracks of a flight: one row per matched pixel of a ref frame."""

from epitransfer.schemas.columns import TableSchema, count, float64, text

FEATURES = TableSchema(
    "features",
    1,
    "Pixels at which matches begin, joined to tracks across pairs and strips.",
    (
        text("frame_id", "The ref frame."),
        float64("u", "px", "Column in the original image, as ref_u in `matches`.", frame="image"),
        float64("v", "px", "Row in the original image, as ref_v in `matches`.", frame="image"),
        count("track", "The same number for all features that matches connect."),
    ),
)

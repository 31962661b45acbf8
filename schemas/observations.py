"""The track of each point: one row per photo that shows it."""

from epitransfer.schemas.columns import TableSchema, count, float32, text

OBSERVATIONS = TableSchema(
    "observations",
    2,
    "Where the photos show each point; one file per tile of `points`.",
    (
        text("tile", "The tile of the point in `points`."),
        count("point", "Row of the point in its tile, from 0."),
        text("frame_id", "A frame that shows the point."),
        float32("u", "px", "Column in the original image.", frame="image"),
        float32("v", "px", "Row in the original image.", frame="image"),
        float32("depth_m", "m", "Of the point, along the optical axis; null in earlier runs.", nullable=True),
        float32("sigma_depth_m", "m", "One sigma of it, with the evidence; null in earlier runs.", nullable=True),
    ),
)

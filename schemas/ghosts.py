"""What fits its photos at a place where nothing is: one row per photo that shows it."""

from epitransfer.schemas.columns import TableSchema, count, float32, float64, text

GHOSTS = TableSchema(
    "ghosts",
    1,
    "The points that `fuse` has refuted, or cannot tell from such; one file per tile that has some.",
    (
        text("tile", "Its tile, as in `points`."),
        count("ghost", "Its number in the tile, from 0."),
        text("cause", "`mirror image`, `vehicle` or `drift`; or `unproven`, which stays in `points`."),
        float32("doubt", "1", "What an unproven point adds to its sigma, as a share of its depth.", nullable=True),
        *(float64(axis, "m", "As in `points`, in the unit of their CRS.", frame="dataset CRS") for axis in "xyz"),
        text("frame_id", "A frame that shows it."),
        float32("u", "px", "Column in the original image, as in `depths`.", frame="image"),
        float32("v", "px", "Row in the original image.", frame="image"),
        float32("depth_m", "m", "Along the optical axis."),
    ),
)

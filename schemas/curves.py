"""One row per flight line, injected error and method: what the error does to the depths."""

from dataclasses import replace

from epitransfer.schemas.columns import TableSchema, count, flag, float64, text

CURVES = TableSchema(
    "curves",
    1,
    "Errors of depths against injected pose errors, as in sensitivity/curves.parquet of run folders of format 1. "
    "Its successor is `sensitivity`.",
    (
        text("take", "The flight line."),
        text("kind", "The error: translation_along, translation_across, translation_up, yaw, pitch or roll."),
        text("unit", "Unit of `injected`: m or deg."),
        float64("injected", "m or deg", "The injected error."),
        text("method", "The method, as in `depths`."),
        flag("refined", "Whether the pair was refined from the pose with the error."),
        count("n", "Number of compared pixels."),
        float64("abs_rel", "1", "Mean of |depth - reference| / reference.", nullable=True),
        float64("median_rel", "1", "Median of the same.", nullable=True),
        float64("kept_share", "1", "Share of the pixels that are still kept.", nullable=True),
        float64("epipole_inside_share", "1", "Share of the pairs with an epipole inside an image."),
        flag("marked", "Whether any pair has an epipole inside an image."),
        count("n_pairs", "Number of pairs."),
    ),
)

_ONLY_IN_CURVES = ("median_rel", "kept_share", "epipole_inside_share", "n_pairs")
SENSITIVITY = replace(
    CURVES,
    name="sensitivity",
    meaning="Errors of depths against injected pose errors; the list `curves` in sensitivity/sensitivity.json.",
    columns=tuple(column for column in CURVES.columns if column.name not in _ONLY_IN_CURVES),
)

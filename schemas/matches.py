"""One row per match between two images of a pair."""

from epitransfer.schemas.columns import TableSchema, flag, float32, float64, text

MATCHES = TableSchema(
    "matches",
    3,
    "Matches, in pixels of the original (distorted) images.",
    (
        text("pair_id", "The pair in `pairs`."),
        float64("ref_u", "px", "Column in the ref image.", frame="image"),
        float64("ref_v", "px", "Row in the ref image.", frame="image"),
        float64("src_u", "px", "Column in the src image.", frame="image"),
        float64("src_v", "px", "Row in the src image.", frame="image"),
        text("matcher", "The matcher that found it; pairs with few matches of `track` are matched by `sift`."),
        float32("score", "1", "Score of the matcher from 0 to 1; higher is better."),
        float32("cov_uu", "px^2", "Variance of src_u for fixed ref_u and ref_v.", frame="image"),
        float32("cov_uv", "px^2", "Covariance of src_u and src_v.", frame="image"),
        float32("cov_vv", "px^2", "Variance of src_v.", frame="image"),
        flag(
            "inlier",
            "Whether the match fits the image patches, the logged pose and the epipolar geometry of the other matches.",
        ),
    ),
)

"""One row per candidate pair of frames, selected or rejected."""

from epitransfer.schemas.columns import TableSchema, flag, float64, text

PAIRS = TableSchema(
    "pairs",
    2,
    "Selected and rejected pairs of frames.",
    (
        text("pair_id", "ref_frame_id~src_frame_id."),
        text("ref_frame_id", "The frame that gets the depth (I_t)."),
        text("src_frame_id", "The other frame (I_{t-1})."),
        float64("baseline_m", "m", "Distance between the camera centres."),
        float64(
            "epipole_u",
            "px",
            "Column of the epipole in ref, undistorted pixels; null at infinity.",
            frame="image",
            nullable=True,
        ),
        float64(
            "epipole_v",
            "px",
            "Row of the epipole in ref, undistorted pixels; null at infinity.",
            frame="image",
            nullable=True,
        ),
        float64(
            "epipole_margin_px",
            "px",
            "Distance from the epipole to the region of interest; negative inside it. Earlier runs have neither it "
            "nor the epipole for a pair that baseline or view angle rejected.",
            nullable=True,
        ),
        float64("view_angle_deg", "deg", "Angle between the optical axes."),
        float64(
            "overlap",
            "1",
            "Share of the ground in the ref image that src sees too; null if an earlier rule rejected the pair.",
            nullable=True,
        ),
        flag("selected", "Whether the pair is used."),
        text("reason", "Why the pair is rejected, with value and limit; empty if selected."),
        text(
            "chosen_because", "Why a selected pair may break a limit; else empty. Null in earlier runs.", nullable=True
        ),
    ),
)

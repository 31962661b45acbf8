"""One row per photo, camera event and sample of a log, as the files have them."""

from epitransfer.schemas.columns import TableSchema, float64, text, time_ns

TIMELINE = TableSchema(
    "timeline",
    1,
    "Times and places as they were read, before any clock is matched.",
    (
        text("kind", "photo, event (an exposure in a log), or log (one of up to 1,000 samples of its track)."),
        text("source", "The photo as `frames.image` names it, or the log."),
        time_ns("time", "By the clock of the source, read as UTC.", nullable=True),
        float64("latitude_deg", "deg", "Position, WGS 84.", nullable=True),
        float64("longitude_deg", "deg", "Position, WGS 84.", nullable=True),
    ),
)

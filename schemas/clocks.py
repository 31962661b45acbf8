"""One row per clock, with its offset to UTC."""

from epitransfer.schemas.columns import TableSchema, count, float64, text

CLOCKS = TableSchema(
    "clocks",
    1,
    "Clocks of the sources and their offsets to UTC.",
    (
        text("clock_id", "Name of the clock: a camera or a log file."),
        text("source", "Data with this clock: photos or images (a camera), mrk, or the format of a log."),
        text(
            "method",
            "How the offset was found: anchors in the log; for a camera: event intervals, positions, or a set value.",
        ),
        float64("offset_s", "s", "UTC minus the time of this clock."),
        float64("sigma_s", "s", "One sigma of the offset.", nullable=True),
        float64("drift_ppm", "1e-6", "Drift of the clock against UTC."),
        float64("residual_s", "s", "Root mean square residual of the anchors.", nullable=True),
        count("anchors", "Number of events used for the offset."),
        text("problem", "A possible problem; empty if there is none."),
    ),
)

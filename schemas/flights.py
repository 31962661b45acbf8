"""The table of the flights in a dataset of `epitransfer collect`."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, count, float64, text, time_ns
from epitransfer.schemas.points import BBOX, GEOMETRY

FLIGHTS = TableSchema(
    "flights",
    7,
    "One row for each flight of a dataset.",
    (
        text("flight_id", "As in its points."),
        text("product", "points or dense."),
        count("points", "Number of points."),
        time_ns("first_time", "Earliest exposure that gave a point.", nullable=True),
        time_ns("last_time", "Latest exposure that gave a point.", nullable=True),
        text("verdict", "good, check or unusable."),
        text("verdict_reasons", "A list in JSON."),
        float64("horizontal_error_m", "m", "Of a typical point, with the shift of the whole map.", nullable=True),
        text("horizontal_source", "checkpoints, reference or prediction; empty without the figure."),
        float64("vertical_error_m", "m", "Of a typical point, with the shift of the whole map.", nullable=True),
        text("vertical_source", "Likewise."),
        float64("within_error_m", "m", "Of a typical height within the sparse map.", nullable=True),
        text("within_source", "Likewise."),
        *(
            float64(side.name, "m", "Bound of the points, in the unit of the CRS.", frame="dataset CRS")
            for side in BBOX
        ),
        text("crs", "Of the dataset."),
        text("height_datum", "Of the dataset. With takeoff, local or unknown, each flight has its own zero."),
        text("version", "Of EpiTransfer, when it made the points."),
        text("settings", "An object in JSON."),
        text("inputs", "A list in JSON, with the name and the SHA-256 of each."),
        text("file", "Of its points, below the folder of the dataset."),
        count("bytes", "Size of that file."),
        text("key", "Changes with the points, their verdict and their errors."),
        float64("shape_error_m", "m", "Of a typical height, without the datum of the sparse map.", nullable=True),
        Column("shape_source", pa.string(), "As `within_source`; null for flights of earlier versions.", nullable=True),
        Column("clock", pa.string(), "Of all its times: utc, or local if the time zone is unknown.", nullable=True),
        Column("accepted", pa.bool_(), "Whether the map meets `[accept]`; null without that section.", nullable=True),
        Column("acceptance", pa.string(), "The limits, with the figures that decided.", nullable=True),
        Column("name", pa.string(), "Of its card in a season, as `flight` in flights.csv; else null.", nullable=True),
        Column(GEOMETRY, pa.binary(), "The footprint of its points: a MultiPolygon as WKB.", frame="dataset CRS"),
        Column("caution", pa.string(), "Why it is delivered only with --no-strict; else null.", nullable=True),
        text("checksum", "Of its file: the SHA-256, or in object storage the store's own.", nullable=True),
        float64("takeoff_altitude_m", "m", "Of heights above take-off: their zero by the drone's tags.", nullable=True),
    ),
)

_OF_FLIGHTS = {column.name: column for column in FLIGHTS.columns}
_COPIED = (
    *("crs", "height_datum", "verdict", "verdict_reasons", "accepted", "acceptance", "caution"),
    *("points", "first_time", "last_time", "clock", "horizontal_error_m", "vertical_error_m", "within_error_m"),
)

CATALOGUE = TableSchema(
    "catalogue",
    1,
    "One row for each flight in the datasets of a season: `flights.parquet` in its folder.",
    (
        _OF_FLIGHTS["flight_id"],
        _OF_FLIGHTS["name"],
        text("dataset", "Its folder below the season, or its URL; of a folder elsewhere, only the name."),
        text("path", "Of its points; it begins with `dataset`."),
        *(_OF_FLIGHTS[name] for name in _COPIED),
        Column(
            GEOMETRY, pa.binary(), "The footprint of its points: a MultiPolygon as WKB; null in a local frame.",
            frame="OGC:CRS84", nullable=True,
        ),
    ),
)  # fmt: skip

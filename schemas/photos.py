"""The table of the photos in a dataset of `epitransfer collect`."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, float64, text, time_ns
from epitransfer.schemas.points import GEOMETRY

_CRS = "dataset CRS"

PHOTOS = TableSchema(
    "photos",
    1,
    "One row for each photo of a dataset. The pose is null if the map did not use the photo.",
    (
        text("flight_id", "As in the points."),
        text("frame_id", "As in the points of that flight."),
        text("image", "Path of the file, below the photos of its flight; with several sources, from its own."),
        text("sha256", "Of the file."),
        time_ns("time", "Of the exposure.", nullable=True),
        text("camera_id", "Its lens in `refined_cameras` of the run."),
        *(float64(axis, "m", "Camera centre, in the unit of the CRS.", frame=_CRS, nullable=True) for axis in "xyz"),
        *(
            float64(
                name, "1", "Attitude: turns the camera's right, down and forward onto x, y and z; null if these are "
                "left-handed.", frame=_CRS, nullable=True,
            )
            for name in ("qw", "qx", "qy", "qz")
        ),
        Column(
            "camera_from_crs", pa.list_(pa.float64()),
            "Row-major 3x3. Times a point less the centre, it gives metres along the camera's right, down and forward. "
            "It includes the units and the scale of the grid.", nullable=True,
        ),
        Column(GEOMETRY, pa.binary(), "The camera centre: a point with z as WKB.", frame=_CRS, nullable=True),
    ),
)  # fmt: skip

"""The result: one row per fused point, with its covariance."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, count, float32, float64, text, time_ns

GEOMETRY = "geometry"
BBOX = pa.struct([(name, pa.float64()) for name in ("xmin", "ymin", "zmin", "xmax", "ymax", "zmax")])

POINTS = TableSchema(
    "points",
    4,
    "Fused points in the output CRS (x east, y north, z up). Coordinates have its units, sigmas are in metres.",
    (
        Column(GEOMETRY, pa.binary(), "Point Z as WKB.", "m", "dataset CRS"),
        float64("x", "m", "Easting or x.", frame="dataset CRS"),
        float64("y", "m", "Northing or y.", frame="dataset CRS"),
        float64("z", "m", "Height.", frame="dataset CRS"),
        float32("sigma_x_m", "m", "One sigma along x, including common errors of the flight.", frame="dataset CRS"),
        float32("sigma_y_m", "m", "One sigma along y, including common errors of the flight.", frame="dataset CRS"),
        float32(
            "sigma_z_m",
            "m",
            "One sigma along z, including common errors of the flight. With the height datum unknown or takeoff, it "
            "lacks the offset of that zero.",
            frame="dataset CRS",
        ),
        float32("cov_xy", "m2", "Covariance of x and y.", frame="dataset CRS"),
        float32("cov_xz", "m2", "Covariance of x and z.", frame="dataset CRS"),
        float32("cov_yz", "m2", "Covariance of y and z.", frame="dataset CRS"),
        float32("sigma_local_m", "m", "One sigma of the height, without what neighbours share.", frame="dataset CRS"),
        Column(
            "quality",
            pa.uint8(),
            "Keep 1 to 3. 1: from three pairs or more; 2: from two; 3: from one; worse if the sigma of its depth is "
            "large. 4: doubtful.",
            "1",
        ),
        count("n_pairs", "Number of pairs that observe the point."),
        count("n_frames", "Number of frames that observe the point."),
        text("frame_id", "The ref frame of the best observation."),
        float32("u", "px", "Column of the best observation.", frame="image"),
        float32("v", "px", "Row of the best observation.", frame="image"),
        float32("depth_m", "m", "Depth of the best observation.", frame="ref RDF"),
        float32("parallax_deg", "deg", "Parallax of the best observation."),
        *(Column(name, pa.uint8(), "Colour in the best observation.", "1") for name in ("red", "green", "blue")),
        time_ns("time", "Exposure time of the best observation; local if the metadata `clock` says so.", nullable=True),
        text("tile", "Tile that contains the point."),
        Column("bbox", BBOX, "Bounding box of the geometry, for spatial filters.", "m", "dataset CRS"),
        Column("flight_id", pa.string(), "The flight; see ingest.flight_id.", nullable=True),
        float32(
            "sigma_shape_m",
            "m",
            "One sigma of the height, without the shift, rotation and scale of the whole map. Includes sigma_local_m.",
            frame="dataset CRS",
            nullable=True,
        ),
    ),
)

CLASSIFIED_POINTS = TableSchema(
    "classified_points",
    # Not 2: an export also opens as `points`, whose version 2 had no local sigmas.
    3,
    POINTS.meaning,
    (
        *POINTS.columns,
        Column("classification", pa.uint8(), "Class by the codes of the ASPRS: 2 ground, 6 building, and so on.", "1"),
        float32("height_above_ground_m", "m", "Height above the terrain; null without one.", nullable=True),
    ),
)
"""The points as they are exported."""

"""The points of a second flight, with the change of the surface since the first; written by `epitransfer compare`."""

from epitransfer.schemas.columns import Column, TableSchema, flag, float32, float64
from epitransfer.schemas.points import BBOX, GEOMETRY, POINTS

CHANGES = TableSchema(
    "changes",
    1,
    "Points of the second flight and how much the surface has changed there.",
    (
        *(column for column in POINTS.columns if column.name == GEOMETRY),
        float64("x", "m", "Easting or x.", frame="dataset CRS"),
        float64("y", "m", "Northing or y.", frame="dataset CRS"),
        float64("z", "m", "Height.", frame="dataset CRS"),
        float32("change_m", "m", "Height above the surface of the first flight, without the shift between the maps."),
        float32("sigma_change_m", "m", "One sigma of change_m."),
        flag("changed", "Whether the point is in an area that has changed significantly."),
        Column("bbox", BBOX, "Bounding box of the geometry, for spatial filters.", "m", "dataset CRS"),
    ),
)

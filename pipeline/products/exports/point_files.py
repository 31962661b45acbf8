"""Exports points as LAZ, LAS, PLY, GeoPackage, CSV or Parquet."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from epitransfer.pipeline.core.geodesy.crs_texts import crs_label
from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geodesy.units import extra_decimals
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.points.class_codes import Classifier, leave_unclassified
from epitransfer.pipeline.core.points.geoparquet import ROW_GROUP, PointDataset, PointsWriter
from epitransfer.pipeline.products.classes.points import read_classified
from epitransfer.pipeline.products.exports.formats import VERDICT_FILE
from epitransfer.pipeline.products.exports.spreadsheets import escape_formulas
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields, verdict_lines, verdict_tags
from epitransfer.schemas.points import CLASSIFIED_POINTS, GEOMETRY

# 0.1 mm, less than the sigma of any point.
_COORDINATE_DECIMALS = 4
_COORDINATES = ("x", "y", "z")
# Arrow type to PLY type; PLY has neither text nor times.
_PLY_TYPES = {"double": "double", "float": "float", "uint8": "uchar", "int64": "int"}
_PLY_DTYPES = {"double": "<f8", "float": "<f4", "uchar": "u1", "int": "<i4"}
# MeshLab and Open3D fail on long lines, such as the WKT of a CRS.
_PLY_LINE = 250


def write_csv(
    points: PointDataset, path: Path, verdict: Judgement | None = None, classify: Classifier = leave_unclassified
) -> None:
    """Writes a dataset as CSV without geometry: coordinates to 0.1 mm, times in ISO 8601.

    Texts that a spreadsheet would read as a formula, such as `=1+3` from a photo's name, get a leading apostrophe.
    The verdict goes into a file beside it, because many readers would take a comment for a row.
    """
    if verdict:
        VERDICT_FILE.beside(path).write_text(json.dumps(verdict_fields(verdict), indent=1) + "\n", encoding="utf-8")
    stored = [field for field in CLASSIFIED_POINTS.arrow_schema() if field.name not in (GEOMETRY, "bbox")]
    schema = pa.schema({one.name: pa.string() if pa.types.is_timestamp(one.type) else one.type for one in stored})
    decimals = _COORDINATE_DECIMALS + extra_decimals(points.crs)
    with csv.CSVWriter(path, schema, write_options=csv.WriteOptions(quoting_style="needed")) as writer:
        for table in read_classified(points, classify):
            columns = [_csv_column(name, table.column(name), decimals) for name in schema.names]
            writer.write_table(pa.Table.from_arrays(columns, schema=schema))


def write_parquet(
    points: PointDataset, path: Path, verdict: Judgement | None = None, classify: Classifier = leave_unclassified
) -> None:
    """Writes a dataset as one GeoParquet file; joins small row groups."""
    with PointsWriter(
        path,
        points.crs,
        points.bounds,
        CLASSIFIED_POINTS,
        verdict_tags(verdict),
        epoch=points.epoch,
        is_portable=True,
        label=points.label,
    ) as writer:
        for table in join_row_groups(read_classified(points, classify)):
            writer.write(table)


def join_row_groups(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Joins small tables, up to the size of a row group."""
    waiting: list[pa.Table] = []
    for table in tables:
        if waiting and sum(map(len, waiting)) + len(table) > ROW_GROUP:
            yield pa.concat_tables(waiting)
            waiting = []
        waiting.append(table)
    yield pa.concat_tables(waiting)


def write_ply(
    points: PointDataset, path: Path, verdict: Judgement | None = None, classify: Classifier = leave_unclassified
) -> None:
    """Writes a dataset as binary PLY: coordinates, sigmas, covariances, colours and classes of each vertex.

    Source: Turk, "The PLY Polygon File Format" (1994).
    """
    fields = [
        (field.name, _PLY_TYPES[str(field.type)])
        for field in CLASSIFIED_POINTS.arrow_schema()
        if str(field.type) in _PLY_TYPES
    ]
    layout = np.dtype([(name, _PLY_DTYPES[kind]) for name, kind in fields])
    comments = [
        label_lengths(
            "EpiTransfer points; sigmas in metres, covariances in square metres", has_unit=has_unit(points.crs)
        ),
        *verdict_lines(verdict),
        f"crs {crs_label(points.crs)}",
    ]
    header = [
        "ply",
        "format binary_little_endian 1.0",
        *(f"comment {' '.join(line.split())}"[:_PLY_LINE] for line in comments),
        f"element vertex {points.rows}",
        *(f"property {kind} {name}" for name, kind in fields),
        "end_header",
    ]
    with path.open("wb") as stream:
        stream.write(("\n".join(header) + "\n").encode("ascii", "replace"))
        for table in read_classified(points, classify):
            vertices = np.empty(table.num_rows, layout)
            for name, _ in fields:
                vertices[name] = table.column(name).to_numpy()
            stream.write(vertices.tobytes())


def _csv_column(name: str, column: pa.ChunkedArray, decimals: int) -> pa.ChunkedArray:
    if name in _COORDINATES:
        return pc.round(column, decimals)
    if pa.types.is_timestamp(column.type):
        # Arrow's strftime needs a database of time zones, which Windows may lack.
        text = column.cast(pa.timestamp(column.type.unit)).cast(pa.string())
        return pc.binary_join_element_wise(pc.replace_substring(text, " ", "T"), "Z", "")
    return escape_formulas(column)

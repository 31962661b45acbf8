"""Writes points and lines as GeoPackage."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.crs_texts import split_height_axis
from epitransfer.pipeline.core.points.class_codes import Classifier, leave_unclassified
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.classes.points import read_classified
from epitransfer.pipeline.products.exports.styles import add_styles
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags
from epitransfer.schemas.points import CLASSIFIED_POINTS, GEOMETRY

UNDATED = "1970-01-01T00:00:00.000Z"


def write_gpkg(
    points: PointDataset, path: Path, verdict: Judgement | None = None, classify: Classifier = leave_unclassified
) -> None:
    """Writes a dataset as a new GeoPackage with one layer and its styles, one row group at a time."""
    schema = pa.schema([field for field in CLASSIFIED_POINTS.arrow_schema() if field.name != "bbox"])
    stopped: list[BaseException] = []

    def batches() -> Iterator[pa.RecordBatch]:
        try:
            for table in read_classified(points, classify):
                yield from table.select(schema.names).cast(schema).to_batches()
        except BaseException as error:
            stopped.append(error)
            raise

    # A GeoPackage stores its time of change; the time of the last photo keeps the bytes reproducible.
    last = points.last_time_ns
    changed = UNDATED if last is None else f"{np.datetime_as_string(np.datetime64(last, 'ns'), unit='ms')}Z"
    rows = pa.RecordBatchReader.from_batches(schema, batches())
    try:
        write_layer(rows, path, "points", "Point Z", points.crs, CLASSIFIED_POINTS.meaning, changed, verdict)
        add_styles(path, "points", GEOMETRY, points, changed)
    except (sqlite3.Error, OSError) as error:
        # GDAL hides the cause of an error in `batches`.
        raise (stopped[0] if stopped else OSError(str(error))) from error


def write_layer(
    rows: pa.Table | pa.RecordBatchReader,
    path: Path,
    layer: str,
    kind: str,
    crs: CRS,
    meaning: str,
    changed: str,
    verdict: Judgement | None = None,
) -> None:
    """Writes a new GeoPackage with one layer; `kind` is the type of its geometry, `changed` a time in ISO 8601."""
    import pyogrio  # noqa: PLC0415 - imports pandas, which takes a second

    pyogrio.set_gdal_config_options({"OGR_CURRENT_DATE": changed})
    try:
        pyogrio.write_arrow(
            rows,
            path,
            layer=layer,
            driver="GPKG",
            geometry_name=GEOMETRY,
            geometry_type=kind,
            crs=split_height_axis(crs).to_wkt("WKT2_2019"),
            # QGIS of Debian 12 warns of later versions.
            dataset_options={"CRS_WKT_EXTENSION": "YES", "VERSION": "1.3"},
            layer_options={"GEOMETRY_NAME": GEOMETRY, "DESCRIPTION": meaning},
            layer_metadata=verdict_tags(verdict) or None,
        )
        # GDAL creates the spatial index last, and reports no error if the disk is full.
        indexed = pyogrio.read_info(path, layer=layer)["capabilities"]["fast_spatial_filter"]
    except RuntimeError as error:
        raise OSError(str(error)) from error
    finally:
        pyogrio.set_gdal_config_options({"OGR_CURRENT_DATE": None})
    if not indexed:
        raise OSError("no disk space for the spatial index")

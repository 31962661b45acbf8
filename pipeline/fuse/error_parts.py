"""The typical errors of a map, from what its points say: their datum, their shape and their local errors."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.facts import LoosePiece, MapAccuracy, SeparateParts, require
from epitransfer.pipeline.core.files.tables import count_rows, parquet_files, read_columns
from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.crs import MetricTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats, Singles
from epitransfer.pipeline.core.geometry.datum import SCALE, UP, DatumCovariance, height_jacobian
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.fuse.map_parts import find_part_datum, select_large_parts, split_into_parts

_COLUMNS = ("sigma_x_m", "sigma_y_m", "sigma_local_m", "sigma_shape_m", "depth_m", "frame_id")
_MOST_POINTS = 200_000
_DEPTH_STEP = 10  # one in so many is enough for a median
# A tilt moves all points at once. If it is one sigma, this share of them must be within the stated error.
_ONE_SIGMA = 0.683
# The share of the points that count as the worst.
_WORST_SHARE = 0.05
# The ground of a photo is loose if the poses give its shape this many times the sigma of the median point.
_LOOSE = 5.0
# Fewer points are no piece of a map.
_FEWEST_LOOSE = 30


def label_datum(label: FlightLabel, datum: DatumCovariance | None, transform: MetricTransform) -> FlightLabel:
    """The label with a datum from ENU, in the CRS of the points."""
    if datum is None:
        return label
    in_crs = datum.convert(transform.native.crs_from_enu(datum.centre), transform.jacobian(datum.centre))
    return replace(label, datum=in_crs.add_shift(np.square(transform.sigma_m)).to_json())


def sample_points(points: PointDataset) -> pa.Table:
    """Points from all over a map, with the columns that `summarize_errors` needs."""
    step = 1 + points.rows // _MOST_POINTS
    return pa.concat_tables(table.take(np.arange(0, len(table), step)) for table in points.within(None, _COLUMNS))


def summarize_errors(points: PointDataset, sample: pa.Table, separate: SeparateParts | None = None) -> MapAccuracy:
    """The predicted errors of points that have a datum. Of a map in parts, the worst large part gives them."""
    parts = select_large_parts(split_into_parts(sample, separate))
    part_scales = [own.scale for rows in parts if (own := find_part_datum(sample, rows, separate))]
    n_worst = count_rows(points.files[0].parent, ["quality"])[WORST_QUALITY,]
    east_m, north_m, local_m, shape_m = (numpy_column(sample, name).astype(np.float64) for name in _COLUMNS[:4])
    datum = require(points.datum)
    by_datum = height_jacobian((coordinates(sample) - datum.centre) * metres_per_unit(points.crs))
    by_datum[:, UP] = 0.0
    within_m = np.sqrt(shape_m**2 + np.sum(by_datum @ datum.covariance * by_datum, axis=1))
    horizontal_m = np.hypot(east_m, north_m)
    return MapAccuracy(
        local_m=float(np.median(local_m)),
        shape_m=max(float(np.median(shape_m[rows])) for rows in parts),
        within_m=max(float(np.quantile(within_m[rows], _ONE_SIGMA)) for rows in parts),
        worst_m=2.0 * float(np.quantile(within_m, 1.0 - _WORST_SHARE)),
        shared_m=float(np.sqrt(datum.covariance[UP, UP])),
        horizontal_m=max(float(np.median(horizontal_m[rows])) for rows in parts),
        worst_share=n_worst / points.rows,
        loose=_find_loose_piece(sample, shape_m, local_m, 1 + points.rows // _MOST_POINTS),
        scale=max([float(np.sqrt(datum.covariance[SCALE, SCALE])), *part_scales]),
    )


def predict_depth_error(depths: Path, method: str, run: Map = map) -> float:
    """The median sigma of the kept depths of a method, as a share."""
    return float(np.median(np.concatenate(list(run(partial(_sample_depth_errors, method), parquet_files(depths))))))


def _sample_depth_errors(method: str, file: Path) -> Singles:
    table = read_columns(file, ["method", "kept", "depth_m", "sigma_depth_m"])
    kept = table.filter(pc.field("kept") & (pc.field("method") == method))
    share = numpy_column(kept, "sigma_depth_m") / numpy_column(kept, "depth_m")
    return np.asarray(share[::_DEPTH_STEP], np.float32)


def _find_loose_piece(sample: pa.Table, shape_m: Floats, local_m: Floats, step: int) -> LoosePiece | None:
    """Every `step`-th point is in the sample. Far or noisy ground is uncertain too, but not loose."""
    depth_m = numpy_column(sample, "depth_m")
    usual_m = np.maximum(np.median(shape_m) * np.maximum(depth_m / np.median(depth_m), 1.0), local_m)
    photo = sample.column("frame_id").combine_chunks().dictionary_encode()
    loose = {
        photo.dictionary[number].as_py(): rows
        for number, rows in rows_by_group(photo.indices.to_numpy()).items()
        if len(rows) * step >= _FEWEST_LOOSE and np.median(shape_m[rows] / usual_m[rows]) > _LOOSE
    }
    if not loose:
        return None
    rows = np.concatenate([*loose.values()])
    return LoosePiece(photos=sorted(loose), share=len(rows) / len(sample), sigma_m=float(np.median(shape_m[rows])))

"""Checks of the tiles that `score` now makes before it compares."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
import pyarrow.parquet as pq

from pipeline.engine.facts import IngestFacts, RefineFacts
from pipeline.engine.stage import Context
from pipeline.engine.work import Work
from pipeline.evaluation.height_gap import explain_gap, hides_errors
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.reference import FrameView
from pipeline.flight import numpy_column, numpy_columns
from pipeline.geodesy.map_datum import with_map_datum
from pipeline.readers.lidar.tiles import LidarTile, overrule_header

_MOST_ROWS = 100_000
_COLUMNS = ["frame_id", "u", "v", "depth_m", "reference_m"]


def has_other_crs(tile: LidarTile, crs: str) -> bool:
    """Whether a tile has a CRS of its own that contradicts the one that the user states."""
    return bool(overrule_header(tile, None, crs).overruled)


def check_heights(context: Context, survey: LidarSurvey, views: Sequence[FrameView], pixels: Path) -> None:
    """As `compare_heights`, with the datum of the run."""
    facts = with_map_datum(context.facts_of(IngestFacts), context.facts_of(RefineFacts).map_datum)
    compare_heights(context, survey, views, pixels, facts)


def compare_heights(
    work: Work, survey: LidarSurvey, views: Sequence[FrameView], pixels: Path, facts: IngestFacts
) -> None:
    """Warns if the points lie far above or below the LiDAR; `facts` come from `with_map_datum`."""
    above_m, height_m = median_height_difference(views, pixels)
    if survey.frame and hides_errors(above_m, 0.0, height_m):
        cause = explain_gap(above_m, survey, None if facts.map_datum else facts.height_datum)
        work.warn(f"the points lie {above_m:+.1f} m above the LiDAR (median); the likely cause is {cause}")


def median_height_difference(views: Sequence[FrameView], pixels: Path) -> tuple[float, float]:
    """How far the points lie above the reference, and the cameras above the points, m; medians, 0 without points."""
    table = pq.read_table(pixels, columns=_COLUMNS, filters=pc.field("kept"))
    table = table.take(np.arange(0, table.num_rows, table.num_rows // _MOST_ROWS + 1))
    names, frame_of = np.unique(numpy_column(table, "frame_id").astype(str), return_inverse=True)
    uv, (depth, reference) = numpy_columns(table, ("u", "v")), numpy_columns(table, ("depth_m", "reference_m")).T
    by_name = {view.frame_id: view for view in views}
    # Height lost per metre of depth.
    drop = np.zeros(table.num_rows)
    for number, name in enumerate(names.tolist()):
        rows, view = frame_of == number, by_name[name]
        drop[rows] = -(view.camera.rays(uv[rows]) @ view.pose.rotation[2])
    above = (reference - depth) * drop
    if not np.isfinite(above).any():
        return 0.0, 0.0
    return float(np.nanmedian(above)), float(np.nanmedian(depth * drop))

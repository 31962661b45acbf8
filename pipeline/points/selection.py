"""Views of a points dataset, which change or select its rows while they are read."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyproj import CRS

from pipeline.engine.errors import EmptyResultError
from pipeline.geometry.arrays import Bools
from pipeline.points.geoparquet import PointDataset, bounds_of


class PointView(PointDataset):
    """Counts the rows that `file_tables` of a subclass yields, and finds their bounds."""

    def __init__(self, points: PointDataset, crs: CRS) -> None:
        self._points, self.crs = points, crs
        self.last_time_ns, self.correlation_m = points.last_time_ns, points.correlation_m
        self.files, self.rows, boxes = [], 0, []
        for path in points.files:
            parts = np.array([(table.num_rows, *bounds_of(table)) for table in self.file_tables(path, ())])
            if len(parts):
                self.files.append(path)
                self.rows += int(parts[:, 0].sum())
                boxes.append([*parts[:, 1:4].min(axis=0), *parts[:, 4:].max(axis=0)])
        if boxes:
            self._set_boxes(np.array(boxes))


class SelectedPoints(PointView):
    """The points that a function accepts; it sees x, y, z and quality. There may be none."""

    def __init__(self, points: PointDataset, accept: Callable[[pa.Table], Bools]) -> None:
        self._accept = accept
        super().__init__(points, points.crs)

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """As `PointDataset.file_tables`."""
        for table in self._points.file_tables(path, columns, box):
            if (accepted := self._accept(table)).any():
                yield table.filter(accepted)


def select_quality(points: PointDataset, max_quality: int | None) -> PointDataset:
    """The points of a quality or a better one; raises an error if there are none."""
    if max_quality is None:
        return points
    selected = SelectedPoints(points, partial(_has_quality, max_quality))
    if not selected.rows:
        best = min(table.column("quality").to_numpy().min() for table in points.within(None, ()))
        raise EmptyResultError(
            "E-EXPORT-09", f"no point has quality {max_quality} or better",
            found=f"the best of {points.rows} points have quality {best}", hint=f"--max-quality {best}",
        )  # fmt: skip
    return selected


def _has_quality(max_quality: int, table: pa.Table) -> Bools:
    return table.column("quality").to_numpy() <= max_quality


# The worst points would show as spikes.
WORST_QUALITY = 4

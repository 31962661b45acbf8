"""Views of a points dataset, which change or select its rows while they are read."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Self, TypeVar

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.core.points.geoparquet import PointDataset, bounds_of
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work

Result = TypeVar("Result")
# Row groups in a shard.
_GROUPS = 4


class PointView(PointDataset):
    """Counts the rows that `file_tables` of a subclass yields, and finds their bounds."""

    def __init__(self, points: PointDataset, crs: CRS) -> None:
        self._points, self.crs = points, crs
        self.area = points.area if self.area is None else self.area
        self.epoch = points.epoch
        self.label = points.label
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

    def with_group(self, group: int) -> Self:
        """As `PointDataset.with_group`."""
        limited = super().with_group(group)
        limited._points = self._points.with_group(group)  # noqa: SLF001
        return limited


class SelectedPoints(PointView):
    """The points that a function accepts; it sees x, y, z, quality and `columns`. There may be none."""

    def __init__(self, points: PointDataset, accept: Callable[[pa.Table], Bools], columns: Sequence[str] = ()) -> None:
        self._accept = accept
        self._columns = columns
        super().__init__(points, points.crs)

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """As `PointDataset.file_tables`."""
        for table in self._points.file_tables(path, None if columns is None else (*columns, *self._columns), box):
            if (accepted := self._accept(table)).any():
                yield table.filter(accepted)


class NearPoints(SelectedPoints):
    """The points up to a depth. A few far ones would stretch a raster over ground that nothing has measured."""

    def __init__(self, points: PointDataset, depth_m: float) -> None:
        self.with_far = points
        super().__init__(points, partial(_is_near, depth_m), ("depth_m",))


def _is_near(depth_m: float, table: pa.Table) -> Bools:
    return np.asarray(table.column("depth_m").to_numpy() <= depth_m)


class AreaPoints(PointView):
    """The points in an area and up to `margin` around it, in the unit of the CRS. Reads only the row groups there.

    The margin is for products that need to know the surroundings. Their writers cut them to `area`.
    """

    def __init__(self, points: PointDataset, area: shapely.Geometry, margin: float = 0.0) -> None:
        self.area, self._region = area, area.buffer(margin, quad_segs=2) if margin else area
        self._near = set(points.files_within(self._region.bounds))
        super().__init__(points, points.crs)

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """As `PointDataset.file_tables`."""
        # Its index does not travel to the workers.
        shapely.prepare(self._region)
        for table in self._points.file_tables(path, columns, box or self._region.bounds) if path in self._near else ():
            x, y = (table.column(axis).to_numpy() for axis in "xy")
            if self._region.contains(shapely.box(x.min(), y.min(), x.max(), y.max())):
                yield table
            elif (inside := shapely.intersects_xy(self._region, x, y)).any():
                yield table.filter(inside)


def map_tables(
    function: Callable[[pa.Table], Result], points: PointDataset, columns: Sequence[str], work: Work | None = None
) -> Iterator[Result]:
    """Applies a function to each table of `points.within(None, columns)`, in the workers if there is a `work`."""
    if work is None:
        return map(function, points.within(None, columns))
    read, groups = partial(_apply_to_groups, function, points, columns), points.list_groups()
    return chain.from_iterable(work.map(read, groups, shard=_GROUPS, label="points", here=len(groups) <= _GROUPS))


def _apply_to_groups(
    function: Callable[[pa.Table], Result],
    points: PointDataset,
    columns: Sequence[str],
    groups: Sequence[tuple[Path, int]],
) -> list[Result]:
    tables = (table for path, group in groups for table in points.with_group(group).file_tables(path, columns))
    return [function(table) for table in tables if table.num_rows]


def select_area(points: PointDataset, area: shapely.Geometry | None, margin: float = 0.0) -> PointDataset:
    """The points in an area and its margin; raises an error if there are none."""
    if area is None:
        return points
    selected = AreaPoints(points, area, margin)
    if not selected.rows:
        raise empty_area_error("no point lies there")
    return selected


def empty_area_error(found: str) -> EmptyResultError:
    """The error for an export that would be empty."""
    return EmptyResultError(
        "E-EXPORT-40", "the map has nothing in this area", where="--area", found=found,
        hint="draw a larger outline, on ground that the map covers",
    )  # fmt: skip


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


def select_sigma(points: PointDataset, max_sigma_m: float | None) -> PointDataset:
    """The points whose heights have at most this sigma; raises an error if there are none."""
    if max_sigma_m is None:
        return points
    selected = SelectedPoints(points, partial(has_sigma, max_sigma_m), ("sigma_z_m",))
    if not selected.rows:
        least_m = min(float(table["sigma_z_m"].to_numpy().min()) for table in points.within(None, ("sigma_z_m",)))
        enough_m = np.ceil(1000.0 * least_m) / 1000.0
        raise EmptyResultError(
            "E-EXPORT-09", f"no point has a sigma_z_m of {max_sigma_m:g} or less",
            found=f"the best of {points.rows} points has {enough_m:g} m, with the shift of the whole map",
            hint=f"--max-sigma {enough_m:g}",
        )  # fmt: skip
    return selected


def has_sigma(max_sigma_m: float, table: pa.Table) -> Bools:
    """Whether each height has at most this sigma."""
    return np.asarray(table["sigma_z_m"].to_numpy() <= max_sigma_m)


def filter_points(
    points: PointDataset, area: shapely.Geometry | None, max_quality: int | None, max_sigma_m: float | None
) -> PointDataset:
    """Applies the filters of an export in turn, and says how many points each has kept."""
    for option, select in (
        ("--area", partial(select_area, area=area)),
        ("--max-quality", partial(select_quality, max_quality=max_quality)),
        ("--max-sigma", partial(select_sigma, max_sigma_m=max_sigma_m)),
    ):
        if (kept := select(points)) is not points:
            say(f"{option} kept {kept.rows} of {points.rows} points")
            points = kept
    return points


# The worst points would show as spikes.
WORST_QUALITY = 4


def describe_points(points: PointDataset) -> str:
    """Their number and their kind."""
    return f"{points.rows} {'dense ' if points.is_dense else ''}points"

"""Gives points their classes while they are read."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import partial

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.core.points.class_codes import CLASS_COLUMNS, Classifier
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints
from epitransfer.pipeline.core.points.selection import SelectedPoints
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.schemas.points import CLASSIFIED_POINTS


def make_classifier(classes: ClassMap, points: PointDataset) -> Classifier:
    """For the points of the run that has these classes. They keep them in another CRS."""
    if isinstance(points, ReprojectedPoints):
        return partial(_classify_stored, classes, points)
    return classes.classify


def _classify_stored(classes: ClassMap, points: ReprojectedPoints, table: pa.Table) -> tuple[AnyArray, Singles]:
    return classes.classify(points.restore(table))


def read_classified(points: PointDataset, classify: Classifier) -> Iterator[pa.Table]:
    """Yields the row groups as tables of CLASSIFIED_POINTS."""
    for table in points.tables():
        classes, height_m = classify(table)
        columns = [*table.columns, pa.array(classes), pa.array(height_m, mask=np.isnan(height_m))]
        yield pa.Table.from_arrays(columns, schema=CLASSIFIED_POINTS.arrow_schema())


def select_classes(points: PointDataset, classify: Classifier, wanted: Collection[int]) -> PointDataset:
    """The points of some classes. There may be none."""
    return SelectedPoints(points, partial(_has_class, classify, tuple(wanted)), CLASS_COLUMNS)


def _has_class(classify: Classifier, wanted: tuple[int, ...], table: pa.Table) -> Bools:
    return np.isin(classify(table)[0], wanted)

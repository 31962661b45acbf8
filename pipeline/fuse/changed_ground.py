"""Refuses a map of several sorties whose common ground has changed between them: it would be right for none."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from itertools import combinations, pairwise, product

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.core.geometry.paths import LONGEST_PAUSE_S
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates

# A cell with this share of the scene's distance as its edge has about six points of a sortie.
_CELL_SHARE = 1.0 / 16.0
_FEWEST_POINTS = 2
_WORST_QUALITY = 3
# A cell has changed if its mean heights differ by more than grass bends, plus the scatter within it.
_LEAST_GAP_M = 0.2
# A parked lorry covers less.
_LEAST_AREA_M2 = 50.0
# Among trees and towers, some single cells differ. Their share, times this number, is the size of a patch by chance.
_CHANCE_CELLS = 300.0
_CELL = ("column", "row")
_SUMS = ("z", "zz", "n")
_BLOCK = tuple(product((0, 1), repeat=2))


def check_sorties_agree(points: PointDataset, times_ns: Iterable[int | None], distance_m: float) -> None:
    """Raises an error if they do not. `times_ns` are those of the photos, and `distance_m` is that of the scene."""
    known_ns = sorted(time_ns for time_ns in times_ns if time_ns is not None)
    # Sorties that were in the air together saw the same ground, and count as one.
    starts_ns = known_ns[:1] + [end for start, end in pairwise(known_ns) if end - start > 1e9 * LONGEST_PAUSE_S]
    if len(starts_ns) < 2:
        return
    cell_m = _CELL_SHARE * distance_m
    scale = points.ground_scale()
    sums = pa.concat_tables(_sum_heights(table, scale, cell_m, starts_ns) for table in points.tables())
    cells = _average_heights(sums)
    sorties = [cells.filter(numpy_column(cells, "sortie") == sortie) for sortie in range(len(starts_ns))]
    for pair in combinations(range(len(sorties)), 2):
        one, other = (sorties[number] for number in pair)
        area_m2 = cell_m**2 * max(_count_raised_cells(one, other), _count_raised_cells(other, one))
        if area_m2 >= _LEAST_AREA_M2:
            first, second = (f"{datetime.fromtimestamp(starts_ns[number] / 1e9, UTC):%F %R}" for number in pair)
            raise MissingInformationError(
                "E-FUSE-02",
                "the photos are of sorties whose ground differs, and one map would blend them",
                found=f"between the sorties of {first} and {second}, heights have changed on {area_m2:.0f} m² or more",
                expected="photos of one state of the site",
                hint="give each sortie its own run: name only its folders or files in ingest.photos (--photos)",
            )


def _sum_heights(points: pa.Table, scale: Floats, cell_m: float, starts_ns: Sequence[int]) -> pa.Table:
    """For each cell and sortie: the sums of the heights and of their squares, and their number."""
    points = points.filter(points["time"].is_valid())
    points = points.filter(numpy_column(points, "quality") <= _WORST_QUALITY)
    places_m = coordinates(points) * scale
    column, row = np.floor(places_m[:, :2] / cell_m).astype(np.int64).T
    sortie = np.searchsorted(starts_ns, points["time"].cast(pa.int64()).to_numpy(), side="right") - 1
    z = places_m[:, 2]
    return _sum_cells(
        pa.table({"column": column, "row": row, "sortie": sortie, "z": z, "zz": z**2, "n": np.ones(len(z))})
    )


def _sum_cells(cells: pa.Table) -> pa.Table:
    summed = cells.group_by([*_CELL, "sortie"], use_threads=False).aggregate([(name, "sum") for name in _SUMS])
    return summed.rename_columns({f"{name}_sum": name for name in _SUMS})


def _average_heights(sums: pa.Table) -> pa.Table:
    """The mean height of each cell and sortie, with their variance. That is large at walls, lorries and crowns."""
    cells = _sum_cells(sums)
    cells = cells.filter(numpy_column(cells, "n") >= _FEWEST_POINTS)
    z, zz, n = numpy_columns(cells, _SUMS).T
    variance_m2 = np.maximum(zz / n - (z / n) ** 2, 0.0)
    return pa.table({**{name: cells[name] for name in (*_CELL, "sortie")}, "mean": z / n, "variance": variance_m2})


def _count_raised_cells(lower: pa.Table, higher: pa.Table) -> int:
    """Of the largest patch in which one sortie is above another; 0 if chance explains it."""
    both = lower.join(higher, [*_CELL], join_type="inner", right_suffix="_higher")
    scatter_m = np.sqrt(numpy_columns(both, ("variance", "variance_higher")).sum(axis=1))
    is_raised = numpy_column(both, "mean_higher") - numpy_column(both, "mean") > _LEAST_GAP_M + scatter_m
    sizes = _measure_patches(numpy_columns(both, _CELL)[is_raised].astype(np.int64))
    stray_share = (is_raised.sum() - sizes.sum()) / max(len(both), 1)
    largest = int(sizes.max(initial=0))
    return largest if largest >= len(_BLOCK) + _CHANCE_CELLS * stray_share else 0


def _measure_patches(cells: Ints) -> Ints:
    """The sizes of the patches of cells (n, 2).

    Only blocks of two by two count, since two sorties may see a wall from different sides.
    """
    numbers = {(column, row): number for number, (column, row) in enumerate(cells.tolist())}
    blocks = ([numbers.get((column + east, row + north), -1) for east, north in _BLOCK] for column, row in numbers)
    whole = np.array([block for block in blocks if -1 not in block], np.int64).reshape(-1, len(_BLOCK))
    ends = np.column_stack([whole[:, :1].repeat(len(_BLOCK)), whole.ravel()])
    patches = label_components(ends, len(numbers))[np.unique(whole)]
    return np.bincount(patches)

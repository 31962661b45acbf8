"""How high anything may stand in the gaps between sparse points: below the rays by which these were seen."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY, map_tables
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.grid import Grid

Eyes = Mapping[str, Floats]
"""The centre (3,) of each photo in the CRS of the points, by frame_id."""

# A ray is followed over so many cells from its point.
_REACH_CELLS = 24
# Where no ray passes, nothing reaches above this share of the way to the photos: a pilot keeps clear of it.
_HIGHEST_SHARE = 0.5


def locate_eyes(flight: Flight, transform: FrameTransform) -> Eyes:
    """Those of the photos with a refined pose."""
    in_enu_m = np.array([pose.centre for pose in flight.refined_poses.values()]).reshape(-1, 3)
    return dict(zip(flight.refined_poses, transform.crs_from_enu(in_enu_m), strict=True))


def find_lowest_rays_m(points: PointDataset, eyes: Eyes, grid: Grid, height_m: Singles, work: Work) -> Singles:
    """(rows, columns) the height of the lowest ray above each cell of a surface, m."""
    unit_m = metres_per_unit(points.crs)[2]
    eye_m = unit_m * np.median([centre[2] for centre in eyes.values()])
    lowest_m = (height_m + _HIGHEST_SHARE * np.maximum(eye_m - height_m, 0.0)).astype(np.float32).ravel()
    for cells, heights in map_tables(partial(_follow_rays, eyes, grid), points, ("frame_id",), work):
        lowest_m[cells] = np.minimum(lowest_m[cells], unit_m * heights)
    return lowest_m.reshape(grid.shape)


def _follow_rays(eyes: Eyes, grid: Grid, table: pa.Table) -> tuple[Ints, Floats]:
    """The cells (n,) that the rays of some points pass, and the height of the lowest one in each."""
    photos = table.column("frame_id").combine_chunks().dictionary_encode()
    centres = np.array([eyes.get(name, np.full(3, np.nan)) for name in photos.dictionary.to_pylist()])
    xyz = coordinates(table)
    to_eye = centres[photos.indices.to_numpy()] - xyz
    way_cells = np.hypot(to_eye[:, 0], to_eye[:, 1]) / grid.cell
    rows = np.flatnonzero(table.column("quality").to_numpy() < WORST_QUALITY)
    box = (*xyz[:, :2].min(axis=0), *xyz[:, :2].max(axis=0))
    window = grid.overlap(Grid.covering(box, grid.cell).padded(_REACH_CELLS))
    lowest = np.full(window.rows * window.columns, np.inf)
    for step in range(1, _REACH_CELLS + 1):
        rows = rows[way_cells[rows] > step]
        places = xyz[rows] + to_eye[rows] * (step / way_cells[rows, None])
        cells, inside = window.cell_numbers(places)
        np.minimum.at(lowest, cells, places[inside, 2])
    passed = np.flatnonzero(np.isfinite(lowest))
    row, column = np.divmod(passed, window.columns)
    top, left = (part.start for part in grid.slices(window))
    return (row + top) * grid.columns + column + left, lowest[passed]

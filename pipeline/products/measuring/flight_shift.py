"""The horizontal shift between the maps of two flights, and whether it rests on one object that may have moved."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.reference_surface import STEP_SHARE, ReferenceSurface
from epitransfer.pipeline.refine.control.registration import Registration, fit_map
from epitransfer.pipeline.refine.control.surface_shift import fit_bend

_FEWEST_POINTS = 50
# So many points of the first map and of the second are registered.
_MOST_OF_SURFACE, _MOST_REGISTERED = 1_000_000, 4_000
# A lone object has over this share of the cells that show the shift, on under this share of the site.
_LEAST_SUPPORT, _LARGEST_OBJECT = 0.5, 0.5
_MARGIN_CELLS = 2
_MOST_FITTED = 200_000


@dataclass(frozen=True, slots=True)
class LoneObject:
    """Such as a pile in a flat yard."""

    cells: Bools  # (rows, columns) where it stands in either map
    rise_m: float  # the sum over the cells that rise if it is moved by the shift


def register_flights(
    before: PointDataset, after: PointDataset, grid: Grid, left_out: Bools | None = None
) -> tuple[Floats, Floats]:
    """The shift (2,) of the second map and its sigma (2,), in the unit of the CRS; no shift if nothing fits."""
    origin, metres = np.array([grid.west, grid.north, 0.0]), before.ground_scale()

    def sample(points: PointDataset, most: int) -> tuple[Floats, Floats]:
        xyz, sigma_m = _sample_points(points, most)
        is_used = np.ones(len(xyz), np.bool_)
        if left_out is not None:
            cell, inside = grid.cell_numbers(xyz)
            is_used[inside] = ~left_out.ravel()[cell]
        return (xyz[is_used] - origin) * metres, sigma_m[is_used]

    first, _ = sample(before, _MOST_OF_SURFACE)
    if len(first) < _FEWEST_POINTS:
        return np.zeros(2), np.full(2, np.inf)
    # A step of the search is a cell.
    surface = ReferenceSurface(first, None, grid.cell * metres[0] / STEP_SHARE)

    def fit(points: PointDataset, *, is_placed: bool) -> Registration | None:
        xyz, sigma_m = sample(points, _MOST_REGISTERED)
        found = fit_map(surface, xyz, sigma_m[:, None, None] ** 2 * np.eye(3), is_placed=is_placed)
        return found and replace(found, shift_m=found.shift_m - surface.search_finely(xyz - found.shift_m))

    # Sparse points show edges from one side only. The first map, fitted to itself, measures that bias.
    found, bias = fit(after, is_placed=False), fit(before, is_placed=True)
    if found is None or bias is None:
        return np.zeros(2), np.full(2, np.inf)
    return ((found.shift_m - bias.shift_m) / metres)[:2], (np.sqrt(np.diag(found.shift_covariance)) / metres)[:2]


def find_lone_object(first_m: Floats, difference_m: Floats, shift_cells: Floats) -> LoneObject | None:
    """The one object that supports a shift (2,), from the first surface and the difference that the shift leaves."""
    is_known = np.isfinite(difference_m)
    if is_known.sum() < _FEWEST_POINTS:
        return None
    rows, columns = (np.asarray(axis, np.float64) for axis in np.ogrid[: len(first_m), : first_m.shape[1]])
    relief_m = first_m - fit_bend(columns, rows, first_m, thin_cells(is_known.copy()))[0]
    least_m = OUTLIER_SIGMAS * SIGMA_PER_MAD * np.nanmedian(np.abs(relief_m))
    east, north = shift_cells
    rise_m = ndimage.shift(relief_m, (-north, east), order=1, cval=np.nan) - relief_m
    supports = np.abs(rise_m) > np.abs(difference_m - np.nanmedian(difference_m)) + least_m
    objects, _ = ndimage.label(np.abs(relief_m) > least_m)
    support = np.bincount(objects[supports & (objects > 0)], minlength=1)
    if support.max() <= _LEAST_SUPPORT * support.sum():
        return None
    cells = ndimage.distance_transform_edt(objects != support.argmax()) <= _MARGIN_CELLS + np.hypot(east, north)
    if np.sum(cells & is_known) > _LARGEST_OBJECT * is_known.sum():
        return None
    return LoneObject(cells, float(np.nansum(np.abs(rise_m[cells]))) / 2.0)


def thin_cells(used: Bools) -> Bools:
    """Leaves as many of the used cells as a fit needs."""
    used[used] = np.arange(used.sum()) % (1 + used.sum() // _MOST_FITTED) == 0
    return used


def _sample_points(points: PointDataset, most: int) -> tuple[Floats, Floats]:
    """Good points (n, 3) from all over a map, and their own sigmas (n,), m."""
    parts = []
    for table in points.within(None, ("sigma_local_m",)):
        rows = np.flatnonzero(table.column("quality").to_numpy() < WORST_QUALITY)[:: 1 + points.rows // most]
        parts.append(np.column_stack([coordinates(table), table.column("sigma_local_m").to_numpy()])[rows])
    sample = np.concatenate(parts)
    return sample[:, :3], sample[:, 3]

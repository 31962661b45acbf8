"""Traces the contours of the terrain model."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial

import contourpy
import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS
from scipy.ndimage import gaussian_filter

from pipeline.engine.errors import EmptyResultError, UsageError
from pipeline.engine.export_settings import ContourInterval
from pipeline.engine.progress import say
from pipeline.engine.work import Work
from pipeline.geodesy.units import metres_per_unit, unit_symbols
from pipeline.rasters.grid import round_up
from pipeline.rasters.terrain import TerrainModel

# 90 % of the heights must be right to half an interval (US National Map Accuracy Standards).
_SIGMAS_PER_INTERVAL = 2.0 * 1.645
_USUAL_LEVELS, _MOST_LEVELS, _INDEX_EVERY = 40, 2000, 5
# Lines are smoothed by this much, shorter ones are noise, and corners that matter less are dropped; in cells.
_SMOOTHING, _SHORTEST, _TOLERANCE = 0.7, 8.0, 0.05
_FOOT_M = 0.3048


@dataclass(frozen=True, slots=True)
class Contours:
    """Lines of equal height."""

    lines: pa.Table  # geometry (WKB with z), elevation, label, is_index, sigma_m, filled_share
    crs: CRS
    interval: str  # with its unit


@dataclass(frozen=True, slots=True)
class _Levels:
    step: float
    unit: str
    z_per_step: float  # in the CRS
    numbers: range  # their heights, in steps


def trace_contours(terrain: TerrainModel, interval: ContourInterval | None, cell: float | None, work: Work) -> Contours:
    """The contours, as smooth as on cells of that size. The default interval suits relief and accuracy."""
    levels, cell = _choose_levels(terrain, interval), max(cell or 0.0, terrain.grid.cell)
    cells = min(_SMOOTHING * cell / terrain.grid.cell, max(terrain.grid.shape))
    height = np.ma.array(gaussian_filter(terrain.height, cells, mode="nearest"), mask=~terrain.mapped)
    tracer = contourpy.contour_generator(*terrain.grid.centres(), height, line_type="Separate")
    trace = partial(_trace_level, terrain, tracer, levels, cell)
    lines = [line for some in work.map_each(trace, levels.numbers, "contour levels", here=True) for line in some]
    if not lines:
        raise EmptyResultError(
            "E-EXPORT-13", "no contour crosses the terrain",
            found=f"heights from {height.min():.2f} to {height.max():.2f} {unit_symbols(terrain.crs)[1]}",
            expected=f"ground above and below a multiple of {levels.step:g} {levels.unit}",
            hint="choose a smaller --interval" + (", or a smaller --cell" if cell > terrain.grid.cell else ""),
        )  # fmt: skip
    return Contours(pa.Table.from_pylist(lines), terrain.crs, f"{levels.step:g} {levels.unit}")


def _choose_levels(terrain: TerrainModel, interval: ContourInterval | None) -> _Levels:
    z_m = float(metres_per_unit(terrain.crs)[2])
    # A CRS in feet decides which foot is meant.
    crs_in_feet = math.isclose(z_m, _FOOT_M, rel_tol=1e-4)
    in_feet = crs_in_feet if interval is None else interval.in_feet
    unit, unit_m = ("ft", z_m if crs_in_feet else _FOOT_M) if in_feet else ("m", 1.0)
    low, high = np.quantile(terrain.height[terrain.mapped], (0.0, 1.0)) * z_m / unit_m
    sigma = float(np.median(terrain.sigma_local_m[terrain.mapped])) / unit_m
    finest = _SIGMAS_PER_INTERVAL * sigma
    usual = round_up(max(finest, (high - low) / _USUAL_LEVELS))
    step = usual if interval is None else interval.size
    if high - low > _MOST_LEVELS * step:
        raise UsageError(
            "E-EXPORT-12", "too many contours", found=f"{high - low:.1f} {unit} of relief in steps of {step:g} {unit}",
            expected=f"at most {_MOST_LEVELS} levels", hint=f"--interval {usual:g}{unit}",
        )  # fmt: skip
    if step < finest:
        say(
            f"warning: an interval of {step:g} {unit} is finer than the heights allow: the terrain is good to "
            f"{sigma:.2g} {unit} (one sigma), so lines show noise. Use --interval {round_up(finest):g}{unit} or more"
        )
    return _Levels(step, unit, step * unit_m / z_m, range(math.ceil(low / step), math.floor(high / step) + 1))


def _trace_level(
    terrain: TerrainModel, tracer: contourpy.ContourGenerator, levels: _Levels, cell: float, number: int
) -> list[dict[str, object]]:
    z = round(number * levels.z_per_step, 9)
    return [
        {
            "geometry": shapely.to_wkb(shapely.force_3d(line.simplify(_TOLERANCE * cell), z), flavor="iso"),
            "elevation": z,
            "label": f"{number * levels.step:.10g} {levels.unit}",
            "is_index": number % _INDEX_EVERY == 0,
            "sigma_m": round(float(terrain.sample(terrain.sigma_m, xy).mean()), 3),
            "filled_share": round(1.0 - float(terrain.sample(terrain.measured, xy).mean()), 2),
        }
        for xy in map(np.asarray, tracer.lines(z))
        if (line := shapely.LineString(xy)).length >= _SHORTEST * cell
    ]

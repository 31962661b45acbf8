"""Reads the delivered surface at the checkpoints. Their marks in the photos are more accurate than it is."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from pipeline.engine._checkpoints import is_vegetated
from pipeline.engine._rounding import format_metres
from pipeline.engine.progress import pluralize
from pipeline.geodesy.units import metres_per_unit
from pipeline.rasters.grid import Grid
from pipeline.report.run_data import RunData, checkpoint_places


def measure_surface_errors(run: RunData) -> dict[str, float]:
    """The height of the surface minus the surveyed one, m, at each checkpoint where the surface has a height."""
    if run.surface is None:
        return {}
    surface = replace(run.surface, recent={})
    cell = surface.grid.cell
    unit_m = metres_per_unit(surface.points.crs)[2]
    errors_m = {}
    for name, (x, y, z) in checkpoint_places(run).items():
        cells = surface.read(Grid(x - cell / 2.0, y + cell / 2.0, cell, 1, 1))
        if cells.is_known.item():
            errors_m[name] = float(cells.height_m.item() - z * unit_m)
    return errors_m


def describe_surface_errors(run: RunData) -> Iterator[tuple[str, str]]:
    """A line below the table of accuracy, whose checkpoints are measured at their marks; none without any."""
    if errors_m := [error_m for name, error_m in measure_surface_errors(run).items() if not is_vegetated(name)]:
        rmse = format_metres(math.hypot(*errors_m) / math.sqrt(len(errors_m)))
        found = f"The delivered surface (DSM) has an RMSE of {rmse} at {pluralize(len(errors_m), 'checkpoint')}"
        yield "DSM", f"{found}. The figures above are those of their marks in the photos."

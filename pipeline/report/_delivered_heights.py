"""Reads the delivered surface at the checkpoints. Their marks in the photos are more accurate than it is."""

from __future__ import annotations

from dataclasses import replace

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

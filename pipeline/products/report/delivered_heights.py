"""Reads the delivered surface at the checkpoints. Their marks in the photos are more accurate than it is."""

from __future__ import annotations

from collections.abc import Iterator

from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.products.report.run_data import RunData, checkpoint_places
from epitransfer.pipeline.quality.checkpoints import measure_open_rmse
from epitransfer.pipeline.quality.rounding import format_metres


def measure_surface_errors(run: RunData) -> dict[str, float]:
    """The height of the surface minus the surveyed one, m, at each checkpoint where the surface has a height."""
    return run.surface.measure_errors(checkpoint_places(run)) if run.surface else {}


def describe_surface_errors(run: RunData) -> Iterator[tuple[str, str]]:
    """A line below the table of accuracy, whose checkpoints are measured at their marks; none without any."""
    if measured := measure_open_rmse(measure_surface_errors(run)):
        rmse_m, count = measured
        rmse = format_metres(rmse_m)
        found = f"The delivered surface (DSM) has an RMSE of {rmse} at {pluralize(count, 'checkpoint')}"
        yield "DSM", f"{found}. In the table, a figure at checkpoints is that of their marks in the photos."

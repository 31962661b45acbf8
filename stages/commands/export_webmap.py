"""Chooses the layers with measured values that the web map of a run gets."""

from __future__ import annotations

from contextlib import suppress

from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.engine.export_settings import Product
from pipeline.radiometry.bands import open_band
from pipeline.radiometry.indices import INDEX_COLOURS
from pipeline.radiometry.temperature import find_measurement
from pipeline.rasters.grid import Grid
from pipeline.report.map_layers import MapLayer
from pipeline.report.run_data import RunData


def list_value_layers(run: RunData, grid: Grid, index: str) -> dict[Product, MapLayer]:
    """The name and the colours of each product that the photos may give."""
    example, layers = run.images[run.mapped[0]], {}
    if any(map(open_band, example.other_lenses)):
        layers[Product.INDEX] = MapLayer(index.upper(), grid, quantity=index.upper(), colours=INDEX_COLOURS)
    with suppress(InputError, MissingInformationError):
        find_measurement(run.temperature, example)
        layers[Product.TEMPERATURE] = MapLayer("Temperature", grid, quantity="temperature (°C)")
    return layers

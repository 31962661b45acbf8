"""Writes the map of temperatures, with its style and its sigmas."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.formats import SIGMA_FILE
from epitransfer.pipeline.products.exports.styles import write_ramp_style
from epitransfer.pipeline.products.rasters.clipping import clip_tiles
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_cog
from epitransfer.pipeline.products.rasters.gridding import disc
from epitransfer.pipeline.products.rasters.ortho.orthophoto import write_orthophoto
from epitransfer.pipeline.products.rasters.ortho.temperatures import survey_temperatures
from epitransfer.pipeline.products.rasters.ortho.views import outline_surface
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.quality.verdict import Judgement

_SIGMA_BAND = RasterBand(
    "sigma_temperature", "K, one sigma, relative to the calibration of the camera and the emissivity"
)


def write_temperature(
    flight: Flight,
    points: PointDataset,
    transform: FrameTransform,
    path: Path,
    sigma_path: Path | None,
    cell: float | None,
    work: Work,
    cache: Path,
    verdict: Judgement | None = None,
    *,
    lossless: bool = False,
    surface: Surface,
    settings: TemperatureConfig,
) -> str:
    """As `write_orthophoto`, in degrees Celsius. The summary says how far the photos drift.

    The sigmas of the temperatures go beside the map, unless `sigma_path` takes that name for those of the positions.
    """
    survey = survey_temperatures(outline_surface(flight, transform, points, surface, work), settings, work)
    for warning in survey.warnings:
        say(f"warning: {warning}")
    summary = write_orthophoto(
        flight, points, transform, path, sigma_path, cell, work, cache, verdict, lossless=lossless, surface=surface,
        values=survey.values, site=survey.site,
    )  # fmt: skip
    if survey.sigma_k is not None and sigma_path != SIGMA_FILE.beside(path):
        site = survey.site
        tiles = [RasterTile(site.grid, np.where(cv2.dilate(site.overlap, disc(1)) > 0.0, survey.sigma_k, np.nan)[None])]
        shown = clip_tiles(tiles, points.area, touching=True)
        write_cog(SIGMA_FILE.beside(path), points.crs, site.grid, [_SIGMA_BAND], shown, verdict=verdict)
    write_ramp_style(path, survey.colours, survey.values.unit)
    return f"{summary}; mostly {survey.colours[0][0]:g} to {survey.colours[-1][0]:g} {survey.values.meaning}"

"""Writes the maps of a multispectral camera: its bands, or an index of them with its style."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from epitransfer.pipeline.core.export_settings import Index
from epitransfer.pipeline.core.facts import PanelReading
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.index_maps import write_index_style
from epitransfer.pipeline.products.rasters.ortho.orthophoto import write_orthophoto
from epitransfer.pipeline.products.rasters.ortho.spectral import survey_bands
from epitransfer.pipeline.products.rasters.ortho.views import outline_surface
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.quality.verdict import Judgement


def write_bands(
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
    panels: Sequence[PanelReading] = (),
    reflectance: float | Mapping[str, float] | None = None,
    index: Index | None = None,
) -> str:
    """As `write_orthophoto`, with all bands or with an index; `reflectance` is that of the panel."""
    survey = survey_bands(outline_surface(flight, transform, points, surface, work), panels, reflectance, work, index)
    for warning in survey.warnings:
        say(f"warning: {warning}")
    summary = write_orthophoto(
        flight, points, transform, path, sigma_path, cell, work, cache, verdict, lossless=lossless, surface=surface,
        values=survey.values, site=survey.site,
    )  # fmt: skip
    if index:
        write_index_style(path)
    names = "" if index else f"{', '.join(survey.values.names)}: "
    return f"{names}{survey.values.meaning}; {summary}"

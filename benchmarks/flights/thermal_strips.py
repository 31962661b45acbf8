"""Do the strips of a thermal flight agree? Compares the photos of its two directions on the same ground.

usage: python -m benchmarks.flights.thermal_strips RUN

The figures are the median and the 90th percentile of the differences, after their median is removed. "Apart" corrects
each direction without the other one, so it is an independent test.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.ortho.exposure import sample_values
from epitransfer.pipeline.products.rasters.ortho.temperatures import ThermalSurvey, survey_temperatures
from epitransfer.pipeline.products.rasters.ortho.views import GroundView, outline_surface
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_mapped_photos, load_transform, open_surface


def _draw_mosaic(survey: ThermalSurvey, views: Sequence[GroundView]) -> Floats:
    """Each coarse cell from its best photo."""
    grid = survey.site.grid
    celsius, best = np.full(grid.shape, np.nan), np.zeros(grid.shape)
    for view in views:
        at, values = grid.slices(view.window), sample_values(view, survey.values.read(view.photo.image))
        is_better = view.merit * (view.inset > 0.0) > best[at]
        celsius[at][is_better], best[at][is_better] = np.atleast_3d(values)[is_better, 0], view.merit[is_better]
    return celsius


def main() -> None:
    """Prints one row for each way to correct."""
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    run, work = RunFolder(Path(sys.argv[1])), Work()
    points = open_points(run.root)
    surface = open_surface(run, points, work)
    site = outline_surface(load_mapped_photos(run), load_transform(run, points), points, surface, work)
    ways = np.gradient([view.photo.centre[:2] for view in site.views], axis=0)
    is_forth = ways @ np.linalg.svd(ways, full_matrices=False)[2][0] > 0.0
    halves = [tuple(site.views[k] for k in np.flatnonzero(is_forth == way)) for way in (True, False)]
    corrected = TemperatureConfig()
    surveys = {
        "none": [survey_temperatures(site, TemperatureConfig(correct_drift=False), work)] * 2,
        "together": [survey_temperatures(site, corrected, work)] * 2,
        "apart": [survey_temperatures(replace(site, views=views), corrected, work) for views in halves],
    }
    print("| correction | median, K | 90 %, K | median sigma, K |\n|---|---|---|---|")
    for name, both in surveys.items():
        apart = np.subtract(*map(_draw_mosaic, both, halves))
        median, most = np.nanquantile(np.abs(apart - np.nanmedian(apart)), (0.5, 0.9))
        sigmas = np.sqrt(sum(np.asarray(one.sigma_k) ** 2 for one in both))
        print(f"| {name} | {median:.2f} | {most:.2f} | {np.median(sigmas[np.isfinite(apart)]):.2f} |")


if __name__ == "__main__":
    main()

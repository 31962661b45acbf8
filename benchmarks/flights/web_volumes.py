"""Volumes of a web map in Chromium, beside those of `epitransfer volume`, for ten random outlines and each base.

    python -m benchmarks.flights.web_volumes RUN FOLDER

FOLDER is the web map of RUN.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import shapely

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.export_settings import GroundBase, VolumeBase
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.products.rasters.ortho.views import sample_points
from epitransfer.stages.commands.run_volumes import measure_run
from epitransfer.stages.engine.results import open_points
from tests.support.browser import chromium, opened
from tests.support.web_page import WebPage

_OUTLINES, _CORNERS = 10, 7
# Radii of the outlines, as shares of the width of the map.
_RADII = (0.02, 0.08)


def compare(run: Path, page: WebPage, file: Path) -> None:
    """Prints one line for each outline and base."""
    points, rng, done = open_points(run, dense=None), np.random.default_rng(0), 0
    sample, crs = sample_points(points, (), 1000), {"type": "name", "properties": {"name": page.tab.value("site.crs")}}
    for x, y, z in rng.permutation(np.column_stack([sample.column(axis).to_numpy() for axis in "xyz"])):
        angles = (np.arange(_CORNERS) + rng.uniform(0.0, 0.7, _CORNERS)) * 2.0 * np.pi / _CORNERS
        radii = rng.uniform(*_RADII) * (points.box[2] - points.box[0]) * rng.uniform(0.7, 1.0, _CORNERS)
        polygon = shapely.Polygon(np.column_stack([x + radii * np.cos(angles), y + radii * np.sin(angles)]))
        feature = {"type": "Feature", "properties": {}, "geometry": polygon.__geo_interface__}
        file.write_text(json.dumps({"type": "FeatureCollection", "crs": crs, "features": [feature]}))
        bases: list[VolumeBase] = [*GroundBase, round(float(z), 1)]
        try:
            volumes = [measure_run(run, file, base).areas[0] for base in bases]
        except EmptyResultError:
            print("refused by the command; the page says:", page.measure(polygon, "plane").get("problem"))
            continue
        for base, one in zip(bases, volumes, strict=True):
            found = page.measure(polygon, base if isinstance(base, float) else str(base))
            wanted = np.array([one.volume_m3, one.cut_m3, one.fill_m3])
            sigmas = np.maximum([one.sigma_m3, one.sigma_cut_m3, one.sigma_fill_m3], 1e-3)
            off = np.abs(found["values"] - wanted) / sigmas
            ratios = np.maximum(found["sigmas"], 1e-3) / sigmas
            print(
                f"{done} {base!s:8} net {wanted[0]:9.2f} ± {sigmas[0]:8.2f} m3; net, cut and fill are off by "
                f"{off.round(3)} sigmas; ratios of sigmas {ratios.round(2)}; "
                f"warnings {bool(one.warning)} {bool(found['warnings'])}"
            )
        if (done := done + 1) == _OUTLINES:
            return


def main() -> None:
    """Compares the volumes of a run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path)
    parser.add_argument("folder", type=Path)
    options = parser.parse_args()
    with opened(require(chromium())) as tab, TemporaryDirectory() as scratch:
        page = WebPage(tab, (options.folder / "index.html").resolve().as_uri())
        print(f"first view: {page.loaded_bytes() / 1e6:.2f} MB")
        compare(options.run, page, Path(scratch) / "outline.geojson")


if __name__ == "__main__":
    main()

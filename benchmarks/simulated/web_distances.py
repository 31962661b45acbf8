"""Are the sigmas true that the web map gives to the distance between two points? Measures in Chromium.

    python -m benchmarks.simulated.web_distances OUT

OUT has the flights of `autopilot_sigmas`. The page's constant was set on those whose number is a multiple of 4,
which have their own sites; they are left out.
"""

from __future__ import annotations

import argparse
import json
from collections import defaultdict
from dataclasses import asdict
from importlib import resources
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pandas as pd

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.placed_photos import place_photos
from epitransfer.pipeline.products.report.web_cloud import CloudSource, write_cloud
from epitransfer.pipeline.products.report.web_layers import WebLayers
from epitransfer.pipeline.products.report.web_pages import FILES, describe_map, write_scripts
from epitransfer.stages.commands.run_volumes import load_scale_errors
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_posed_photos, load_transform
from tests.support.browser import chromium, opened
from tests.support.scenes.autopilot_flights import CopterFlight
from tests.support.web_cloud import compare_offsets, draw_pairs

# As `autopilot_sigmas` numbers its flights and their sites.
_PER_SEED, _SITES = 1000, 4
_PAIRS = 300


def _write_points(run: Path, folder: Path) -> None:
    """Only this part of a web map."""
    opened_run, points = RunFolder(run), PointDataset(run / "points")
    flight = require(load_posed_photos(opened_run))
    photos = dict(zip(flight.refined_poses, place_photos(flight, load_transform(opened_run, points)), strict=True))
    (folder / FILES).mkdir()
    cloud = write_cloud(
        points, CloudSource(photos), WebLayers(folder / FILES, Grid.covering(points.box, 1.0)), has_sigmas=True
    )
    errors = asdict(load_scale_errors(opened_run, points))
    write_scripts(folder / FILES, describe_map(points, has_sigmas=True) | {"cloud": cloud, "errors": errors})


def main() -> None:
    """Prints the shares of the errors within one and two sigmas."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path)
    parser.add_argument("--every", type=int, default=1, help="take only every so many flights")
    options = parser.parse_args()
    flights = json.loads((options.out / "rows.json").read_text(encoding="utf-8"))
    found = defaultdict(list)
    with opened(require(chromium())) as tab:
        tab.value(
            (resources.files("epitransfer.pipeline.products.report") / "web_offsets.js").read_text(encoding="utf-8")
        )
        for row in [one for one in flights if not one["exit"] and one["seed"] % _SITES][:: options.every]:
            run, (seed, number) = options.out / str(row["seed"]) / "run", divmod(row["seed"], _PER_SEED)
            off_m, _ = CopterFlight.fly(row["layout"], _SITES * seed + number % _SITES).measure_errors(run)
            xyz = pd.read_parquet(run / "points").sort_values("frame_id", kind="stable")[["x", "y", "z"]].to_numpy()
            with TemporaryDirectory() as folder:
                _write_points(run, Path(folder))
                for kind, pairs in draw_pairs(xyz - off_m, _PAIRS).items():
                    found[row["layout"], kind].append(compare_offsets(tab, Path(folder), xyz, xyz - off_m, pairs))
    print("| layout | flights | second point | distance, % in 1 / 2 sigmas | horizontal length | rise |")
    for (layout, kind), parts in found.items():
        one, two = (100.0 * np.mean(np.concatenate(parts) < limit, axis=0) for limit in (1.0, 2.0))
        shares = " | ".join(f"{a:.0f} / {b:.0f}" for a, b in zip(one, two, strict=True))
        print(f"| {layout} | {len(parts)} | {kind} | {shares} |")


if __name__ == "__main__":
    main()

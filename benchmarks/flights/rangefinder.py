"""The depth in the middle of each photo, against the laser rangefinder that a Zenmuse H20T writes into its tags.

usage: python -m benchmarks.flights.rangefinder RUN      a run of the flight h20t

Our depth is the median of the points of quality 1 to 3 that lie within 1 m of the optical axis.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.stages.engine.run_folder import RunFolder

_BEAM_M, _FEWEST_POINTS = 1.0, 3


def main() -> None:
    """Prints the differences beside the stated error."""
    folder = RunFolder(Path(sys.argv[1]))
    names = ("frames", "refined_cameras", "poses", "points", "images")
    run = RunData({name: folder.output_path(name) for name in names}, folder.manifest["stages"])
    points = run.point_sample.filter(run.point_sample["quality"].to_numpy() < WORST_QUALITY)
    in_enu_m = require(run.map_frame.transform).enu_from_crs(coordinates(points))
    compared = []
    for frame, pose in run.flight.refined_poses.items():
        tag = re.search(rb'LRFTargetDistance="([\d.]+)', Path(run.images[frame].location).read_bytes())
        in_camera_m = (in_enu_m - pose.centre) @ pose.rotation
        depths_m = in_camera_m[np.linalg.norm(in_camera_m[:, :2], axis=1) < _BEAM_M, 2]
        if tag and float(tag[1]) and len(depths_m) >= _FEWEST_POINTS:
            compared.append((float(tag[1]), np.median(depths_m)))
    laser_m, ours_m = np.transpose(compared)
    low_m, median_m, high_m = np.quantile(ours_m - laser_m, (0.25, 0.5, 0.75))
    print(f"{len(compared)} photos, {np.median(laser_m):.0f} m away")
    print(f"ours minus the laser: {median_m:+.2f} m (median); half lie between {low_m:+.2f} and {high_m:+.2f} m")
    print(f"stated error of a depth: {assess(folder.facts).predicted['depth']}")


if __name__ == "__main__":
    main()
